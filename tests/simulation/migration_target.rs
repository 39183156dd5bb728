//! A server outside the cluster for MIGRATE. It only remembers the names of the keys, and refuses those that end with `refused`.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;

use crate::clients::Reply;
use crate::cluster::CLIENT_HOST;
use crate::context::Context;
use crate::kernel::{self, SocketId};
use crate::network::Received;

pub const ADDRESS: SocketAddrV4 = SocketAddrV4::new(CLIENT_HOST, 6379);

#[derive(Default)]
pub struct MigrationTarget {
    listener: Option<SocketId>,
    /// The input of each connection.
    connections: BTreeMap<SocketId, Vec<u8>>,
    /// In the order of their arrival.
    pub restored: Vec<String>,
}

impl MigrationTarget {
    /// Only on demand, because a further socket changes the ports of all later ones.
    pub fn listen(&mut self) {
        self.listener.get_or_insert_with(|| {
            kernel::with(|it| {
                let listener = it.new_socket(*ADDRESS.ip());
                it.bind(listener, ADDRESS.port());
                it.listen(listener);
                listener
            })
        });
    }

    /// To be called when something has arrived at any socket.
    pub fn serve(&mut self, socket: SocketId, context: &mut Context) {
        let Some(listener) = self.listener else {
            return;
        };
        while let Ok(accepted) = kernel::with(|it| it.accept(listener)) {
            self.connections.insert(accepted, Vec::new());
        }
        let Some(mut input) = self.connections.remove(&socket) else {
            return;
        };
        while let Some(received) = context.read(socket) {
            let Received::Bytes(bytes) = received else {
                return;
            };
            input.extend(bytes);
            while let Some(Reply::Array(words)) = Reply::take_from(&mut input) {
                context.write(socket, self.answer(&words).into());
            }
        }
        self.connections.insert(socket, input);
    }

    fn answer(&mut self, words: &[Reply]) -> &'static str {
        match words {
            [Reply::Text(name), Reply::Text(key), ..] if name == "RESTORE" => {
                if key.ends_with("refused") {
                    return "-BUSYKEY Target key name already exists.\r\n";
                }
                self.restored.push(key.clone());
                "+OK\r\n"
            }
            _ => "+OK\r\n",
        }
    }
}
