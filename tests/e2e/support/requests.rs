//! Commands and admin requests. The simulator's scenarios use this file too, with their own connections.

use std::io::{BufRead, Read, Write};

use super::{exchange, until, TestConnection};

/// Sends a command and gives its reply: a line, or the text of a string.
pub fn ask(connection: &mut TestConnection, words: &[&str]) -> String {
    let mut request = format!("*{}\r\n", words.len());
    for word in words {
        request += &format!("${}\r\n{word}\r\n", word.len());
    }
    let sent = connection.0.get_mut().write_all(request.as_bytes());
    sent.expect("the node listens");
    next_reply(connection)
}

/// The next line that a node has sent, or the text of a string.
pub fn next_reply(connection: &mut TestConnection) -> String {
    let mut line = String::new();
    connection.0.read_line(&mut line).expect("a reply");
    let line = line.trim_end();
    match line.strip_prefix('$').and_then(|len| len.parse().ok()) {
        None => line.into(),
        Some(len) => {
            let mut text = vec![0; len];
            connection.0.read_exact(&mut text).expect("a whole reply");
            connection.0.read_line(&mut String::new()).expect("its end");
            String::from_utf8(text).expect("text")
        }
    }
}

impl TestConnection {
    /// A figure of a section of INFO.
    pub fn stat(&mut self, section: &str, name: &str) -> u64 {
        let command = format!("INFO {section}\r\n");
        let sent = self.0.get_mut().write_all(command.as_bytes());
        sent.expect("the node reads");
        let mut length = String::new();
        self.0.read_line(&mut length).expect("the node answers");
        let length: usize = length.trim_end()[1..].parse().expect("a bulk string");
        let mut text = vec![0; length + 2];
        self.0.read_exact(&mut text).expect("all of it");
        let text = String::from_utf8_lossy(&text).into_owned();
        let value = text.lines().find_map(|line| {
            let value = line.strip_prefix(name)?.strip_prefix(':')?;
            value.trim_end().parse().ok()
        });
        value.unwrap_or_else(|| panic!("INFO {section} has no {name}:\n{text}"))
    }
}

/// The status and the text of a page of an HTTP port.
pub fn page(port: u16, path: &str) -> Option<(u16, String)> {
    exchange(port, &format!("GET {path}"), "")
}

/// Splits a shard through a node's HTTP port, and waits until that node knows that the split is complete. Returns the new shard.
/// Without `at`, the cluster chooses the slot.
pub fn split_shard(http_port: u16, shard: u64, mut at: Option<u64>) -> u64 {
    let (request, mut child) = (format!("POST /v1/shards/{shard}/split"), None);
    until("the shard is split", || {
        let body = serde_json::json!({ "at": at }).to_string();
        let Some((status, text)) = exchange(http_port, &request, &body) else {
            return false;
        };
        let is_early = status == 503 || text.contains("try again") || text.contains("retry");
        assert!(status == 200 || is_early, "{status} {text}");
        let split: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
        // With the same slot, a repeated request waits for the same split.
        (at, child) = (at.or(split["at"].as_u64()), split["child"].as_u64());
        split["done"] == true
    });
    child.expect("the number of the new shard")
}

/// The cluster as an operator sees it through a node.
pub fn view(http_port: u16) -> serde_json::Value {
    let page = page(http_port, "/v1/cluster").unwrap_or_default();
    serde_json::from_str(&page.1).unwrap_or_default()
}

/// Whether three nodes vote in this many shards each, and there is no problem.
pub fn has_all_votes(view: &serde_json::Value, shards: u64) -> bool {
    let nodes = view["nodes"].as_array().map_or(&[][..], Vec::as_slice);
    nodes.len() == 3
        && nodes.iter().all(|node| node["votes"] == shards)
        && view["problems"].as_array().is_some_and(Vec::is_empty)
}
