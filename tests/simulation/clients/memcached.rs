//! Sends the commands of the register workload in memcached's text protocol, and reads the responses
//! as the replies that Redis would give. Both ports thus share one history per key.

use ringfort_cluster::sim::SimRng;

use super::Reply;

/// Each is refused. A response would shift all later ones.
const QUIET_MISTAKES: [&str; 4] = [
    "incr counter nonsense noreply",
    "touch counter nonsense noreply",
    "delete counter 5 noreply",
    "set counter nonsense 0 0 noreply",
];

/// Appends GET, SET, SETNX, DEL, or LIST for a listing of all keys.
pub fn encode(words: &[String], rng: &mut SimRng, out: &mut Vec<u8>) {
    let store = |name: &str| format!("{name} {} 0 0 {}\r\n{}", words[1], words[2].len(), words[2]);
    let request = match &*words[0] {
        "GET" => format!("get {}", words[1]),
        "DEL" => format!("delete {}", words[1]),
        "LIST" => "stats cachedump 1 0".into(),
        "SET" => store("set"),
        "SETNX" => store("add"),
        other => panic!("memcached has no {other}"),
    };
    let mistake = QUIET_MISTAKES.get(rng.index(8 * QUIET_MISTAKES.len()));
    for line in mistake.into_iter().chain([&&*request]) {
        out.extend(format!("{line}\r\n").as_bytes());
    }
}

/// Takes the response to `command` off the front, if it is complete. No value has a line break.
pub fn take_reply(command: &str, input: &mut &[u8]) -> Option<Reply> {
    let mut rest = std::str::from_utf8(input).expect("text");
    let mut next_line = || {
        let line;
        (line, rest) = rest.split_once("\r\n")?;
        Some(line)
    };
    let (mut line, mut listed) = (next_line()?, Vec::new());
    while let Some((key, _)) = line.strip_prefix("ITEM ").and_then(|it| it.split_once(' ')) {
        listed.push(Reply::Text(key.into()));
        line = next_line()?;
    }
    let reply = match (command, line) {
        ("LIST", "END") => Reply::Array(listed),
        ("GET", "END") => Reply::Nil,
        ("GET", line) if line.starts_with("VALUE ") => {
            let value = next_line()?;
            assert_eq!(next_line()?, "END");
            Reply::Text(value.into())
        }
        ("SET", "STORED") => Reply::Status("OK".into()),
        ("SETNX", "STORED") | ("DEL", "DELETED") => Reply::Int(1),
        ("SETNX", "NOT_STORED") | ("DEL", "NOT_FOUND") => Reply::Int(0),
        (_, "SERVER_ERROR out of memory storing object") => Reply::Error("OOM".into()),
        (_, line) => Reply::Error(match line.strip_prefix("SERVER_ERROR ") {
            // This protocol omits the generic error code.
            Some(text) if text.starts_with(char::is_lowercase) => format!("ERR {text}"),
            text => text.unwrap_or(line).into(),
        }),
    };
    *input = rest.as_bytes();
    Some(reply)
}
