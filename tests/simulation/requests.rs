//! Blocking requests to a node: the simulation runs while the caller waits.

use ringfort_cluster::sim::Micros;

use crate::clients::{encode, Reply};
use crate::kernel::SocketId;
use crate::network::Received;
use crate::plan::SECOND;
use crate::simulation::Simulation;

const READ_US_MAX: Micros = 30 * SECOND;

impl Simulation {
    pub fn run_for(&mut self, duration_us: Micros) {
        let until = self.context.now() + duration_us;
        while self.context.now() < until {
            self.step();
        }
    }

    /// The next bytes from a socket that has no owner. `None` once it is closed.
    pub fn wait_for_bytes(&mut self, socket: SocketId) -> Option<Vec<u8>> {
        let deadline = self.context.now() + READ_US_MAX;
        loop {
            match self.context.read(socket) {
                Some(Received::Bytes(bytes)) => return Some(bytes),
                Some(Received::Closed { .. }) => return None,
                None => assert!(self.context.now() < deadline, "no reply on {socket:?}"),
            }
            self.step();
        }
    }

    /// Sends a command on a new connection. `None` if that is refused or closed.
    pub fn call(&mut self, machine: usize, port: u16, words: &[&str]) -> Option<Reply> {
        let (socket, mut bytes) = (self.context.connect(machine, port, None), Vec::new());
        encode(words, &mut bytes);
        self.context.write(socket, std::mem::take(&mut bytes));
        loop {
            bytes.extend(self.wait_for_bytes(socket)?);
            if let Some(reply) = Reply::take_from(&mut bytes) {
                self.context.close(socket);
                return Some(reply);
            }
        }
    }

    /// Sends a request such as `GET /path`. Returns the status and the body.
    pub fn http(
        &mut self,
        machine: usize,
        port: u16,
        request: &str,
        body: &str,
    ) -> Option<(u16, String)> {
        let socket = self.send_http(machine, port, request, body);
        let response = std::iter::from_fn(|| self.wait_for_bytes(socket)).flatten();
        let response = String::from_utf8(response.collect()).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, body.into()))
    }

    /// Does not wait for the response.
    pub fn send_http(&mut self, machine: usize, port: u16, request: &str, body: &str) -> SocketId {
        let socket = self.context.connect(machine, port, None);
        let (host, length) = (crate::cluster::host_of(machine), body.len());
        let request = format!(
            "{request} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        self.context.write(socket, request.into_bytes());
        socket
    }
}
