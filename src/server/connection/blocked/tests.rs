//! A connection without the event loop: the test ends turns and sends replies.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::LocalSet;

use crate::arrival::{NewClient, Port};
use crate::connection::{self, ClientThread};
use crate::event_loop::turn;
use ringfort_node::testing::{Alone, FakeClient};
use ringfort_node::Local;
use ringfort_node::{PendingIo, SharedWorker};

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < Duration::from_secs(20), "{what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Regression: a connection that resumed in the middle of a turn stayed marked as blocked for
/// CLIENT LIST, CLIENT UNBLOCK and `timeout`.
#[test]
fn a_client_answered_mid_turn_is_no_longer_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let alone = Alone::start(dir.path(), "everysec");
    let local = ClientThread::new(
        Local::new(Arc::new(SharedWorker::new(alone.worker, 1)), 0),
        Vec::new(),
    );
    let runtime = ringfort_node::os::tasks::runtime().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        stream.set_nonblocking(true).unwrap();
        let permit = local.shared.connection_permit().unwrap();
        let address = stream.peer_addr().unwrap();
        connection::take_over(&local, NewClient::new(stream, address, Port::Plain, permit));
        let seen = local.shared.clients.all().remove(0);
        client.write_all(b"BLPOP queue 0\r\n").unwrap();
        until("the command waits", || seen.is_blocked()).await;
        {
            let worker = &mut *local.worker.lock();
            FakeClient::of(worker).send(worker, &["RPUSH", "queue", "a"]);
            worker.flush();
        }
        client.write_all(b"PING\r\n").unwrap();
        let conn = seen.conn().unwrap();
        let out = || {
            local
                .worker
                .lock()
                .cx
                .io
                .outbox_of(conn)
                .unwrap()
                .out
                .clone()
        };
        until("the next command is run", || out().ends_with(b"+PONG\r\n")).await;
        turn::end_turn(&local, &mut PendingIo::default());
        assert!(!seen.is_blocked());
        let mut received = [0; 29];
        client.read_exact(&mut received).unwrap();
        assert_eq!(&received, b"*2\r\n$5\r\nqueue\r\n$1\r\na\r\n+PONG\r\n");
    });
}
