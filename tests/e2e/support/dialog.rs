//! Single commands to a node and what it replies. Starts no node.

use std::io::{BufRead, Write};
use std::thread::sleep;

use super::connection::{TestConnection, POLL_INTERVAL};

/// So many looks are enough on a slow machine, too.
const POLLS_MAX: u32 = 3000;

/// The first line of the reply to a command, or the text that it is.
pub fn ask(client: &mut TestConnection, command: &str) -> String {
    let line = format!("{command}\r\n");
    let sent = client.0.get_mut().write_all(line.as_bytes());
    sent.expect("the node listens");
    let mut reply = String::new();
    client.0.read_line(&mut reply).expect("a reply");
    if reply.starts_with('$') && !reply.starts_with("$-1") {
        reply.clear();
        client.0.read_line(&mut reply).expect("a text");
    }
    reply.trim_end().to_string()
}

/// Waits for this reply.
pub fn until(client: &mut TestConnection, command: &str, reply: &str) {
    for _ in 0..POLLS_MAX {
        if ask(client, command) == reply {
            return;
        }
        sleep(POLL_INTERVAL);
    }
    panic!("{command} is not answered with {reply}");
}
