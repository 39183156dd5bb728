//! HOTKEYS on a node with so few requests that it samples all of them.

use std::io::{BufRead, Write};

use crate::support::cluster::{ask, until};
use crate::support::connection::TestConnection;
use crate::support::NodeProcess;

/// The strings and integers in the reply to HOTKEYS GET.
fn results(client: &mut TestConnection) -> Vec<String> {
    let request = b"HOTKEYS GET\r\nPING\r\n";
    client.0.get_mut().write_all(request).expect("it is open");
    let lines = (&mut client.0).lines().map(|line| line.expect("a line"));
    let lines = lines.take_while(|line| line != "+PONG");
    lines.filter(|line| !line.starts_with(['*', '$'])).collect()
}

#[test]
fn a_session_counts_the_values_that_are_read_and_ends_after_its_duration() {
    let node = NodeProcess::start(&[]);
    let mut client = node.connect();
    ask(&mut client, &["SET", "large", &"x".repeat(10_000)]);
    let start = ["HOTKEYS", "START", "METRICS", "1", "NET", "DURATION", "3"];
    assert_eq!(ask(&mut client, &start), "+OK");
    ask(&mut client, &["SET", "small", &"x".repeat(100)]);
    ask(&mut client, &["GET", "large"]);
    until("the session ends", || results(&mut client)[1] == ":0");
    let stopped = results(&mut client);
    let ranking = ["by-net-bytes", "large", ":10029", "small", ":136"];
    assert_eq!(stopped[stopped.len() - ranking.len()..], ranking);
}
