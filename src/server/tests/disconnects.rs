//! Clients that reset their connections while the node still has work for them.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use socket2::SockRef;

use super::harness::{both_ways, until, TestNode};

/// Waits until the node serves a new connection, sends `requests`, and resets the connection.
fn send_and_reset(node: &TestNode, requests: &str) {
    let mut stream = TcpStream::connect(("127.0.0.1", node.port)).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    SockRef::from(&stream)
        .set_linger(Some(Duration::ZERO))
        .unwrap();
    stream.write_all(b"GET page\r\n").unwrap();
    let mut reply = [0; 10];
    stream.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"$4\r\ntext\r\n");
    stream.write_all(requests.as_bytes()).unwrap();
}

/// Regression: the reply was sent after the connection had been closed, which aborted the node.
#[test]
fn a_reset_during_a_read_ends_only_that_connection() {
    both_ways([1, 1, 1], |nodes| {
        assert_eq!(nodes[0].client().ask("SET page text"), "+OK");
        for node in &nodes {
            (0..100).for_each(|_| send_and_reset(node, "GET page\r\n"));
            assert_eq!(node.client().ask("GET page"), "text");
            until("the connections are gone", || {
                node.shared().clients.all().is_empty()
            });
        }
    });
}
