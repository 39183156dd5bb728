//! The commands that are not available over HTTP, where requests are stateless: blocking commands, and commands that
//! change or depend on connection state.

use ringfort_protocol::Args;

use super::{CommandError, Registered};

/// Full names, sorted for binary search.
const OF_CONNECTIONS: &[&str] = &[
    "asking",
    "auth",
    "client|caching",
    "client|no-evict",
    "client|no-touch",
    "client|reply",
    "client|tracking",
    "hello",
    "monitor",
    "psubscribe",
    "psync",
    "punsubscribe",
    "quit",
    "readonly",
    "readwrite",
    "replconf",
    "reset",
    "select",
    "ssubscribe",
    "subscribe",
    "sunsubscribe",
    "sync",
    "unsubscribe",
    "unwatch",
    "wait",
    "waitaof",
    "watch",
];

/// The error for a call that is not available over HTTP, or `None` if it is allowed.
pub fn http_refusal(command: &Registered, args: &Args) -> Option<CommandError> {
    let name = command.full_name.as_str();
    let waits = command.command.waits.as_ref();
    let why = match OF_CONNECTIONS.binary_search(&name) {
        Ok(_) => "needs a persistent connection",
        Err(_) if waits.is_some_and(|waits| waits.is_wanted(args)) => "may block",
        Err(_) => return None,
    };
    let name = name.replace('|', " ").to_uppercase();
    Some(CommandError::new(format!(
        "ERR {name} {why}, so it is not available over HTTP; use the Redis port"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry;
    use ringfort_protocol::OwnedArgs;

    fn refusal(line: &str) -> Option<String> {
        let args = OwnedArgs::new(line.split(' '));
        let command = registry().resolve(&args.as_args()).unwrap();
        http_refusal(command, &args.as_args()).map(|error| error.text().to_string())
    }

    #[test]
    fn what_waits_or_belongs_to_a_connection_is_refused() {
        assert!(OF_CONNECTIONS.is_sorted());
        for name in OF_CONNECTIONS {
            let mut all = registry().by_id.iter();
            assert!(all.any(|command| command.full_name == *name), "{name}");
        }
        for line in [
            "SUBSCRIBE a",
            "CLIENT REPLY OFF",
            "BLPOP a 1",
            "XREAD BLOCK 0 STREAMS a $",
        ] {
            let refusal = refusal(line);
            assert!(
                refusal.is_some_and(|text| text.contains("not available over HTTP")),
                "{line}"
            );
        }
        for line in [
            "GET a",
            "XREAD STREAMS a 0",
            "LPOP a",
            "CLIENT LIST",
            "EXEC",
        ] {
            assert_eq!(refusal(line), None, "{line}");
        }
    }
}
