//! The differences to Redis 8.8 that are meant.
//! README.md in this directory explains each one; a difference that is not there does not pass.

use crate::command::{Check, GeneratedCommand};
use crate::resp::RespValue;
use crate::valkey;

/// What is known about one reply of the stream.
pub struct Case<'a> {
    pub command: &'a GeneratedCommand,
    /// The type of the key, for OBJECT ENCODING.
    pub kind: Option<&'a [u8]>,
    pub redis: &'a RespValue,
    pub ringfort: &'a RespValue,
}

/// A meant difference: its heading in README.md, and the replies it explains.
pub struct Difference {
    pub id: &'static str,
    pub explains: fn(&Case) -> bool,
}

pub const DIFFERENCES: &[Difference] = &[
    Difference {
        id: "sort-skiplist",
        explains: |case| encodings(case, b"zset", "skiplist", "listpack"),
    },
    Difference {
        id: "embstr",
        explains: |case| encodings(case, b"string", "raw", "embstr"),
    },
    Difference {
        id: "negative-zero",
        explains: |case| {
            case.command.check == Check::Scores
                && without_sign(case.redis) == without_sign(case.ringfort)
        },
    },
    Difference {
        id: "getkeys-pfmerge",
        explains: |case| {
            let words = &case.command.args;
            let is_merge = |word: &Vec<u8>| word.eq_ignore_ascii_case(b"PFMERGE");
            case.command.name() == "COMMAND"
                && words.len() == 4
                && words.get(2).is_some_and(is_merge)
                && error(case.redis, "ERR Invalid arguments specified for command")
        },
    },
    Difference {
        id: "getkeys-arity",
        explains: |case| {
            let texts = ["getkeys", "getkeysandflags"]
                .map(|name| format!("ERR wrong number of arguments for 'command|{name}' command"));
            case.command.args.len() == 3 && texts.iter().any(|text| error(case.ringfort, text))
        },
    },
    Difference {
        id: "list-nodes",
        explains: |case| {
            encodings(case, b"list", "listpack", "quicklist")
                || encodings(case, b"list", "quicklist", "listpack")
        },
    },
    Difference {
        id: "set-order",
        explains: |case| {
            encodings(case, b"set", "listpack", "hashtable")
                || encodings(case, b"set", "hashtable", "listpack")
        },
    },
    Difference {
        id: "sort-errno",
        explains: |case| {
            let text = "ERR One or more scores can't be converted into double";
            ["SORT", "SORT_RO"].contains(&case.command.name().as_str())
                && error(case.redis, text)
                && !case.ringfort.is_error()
        },
    },
];

/// The reply with every score of -0 written as 0.
fn without_sign(reply: &RespValue) -> RespValue {
    let all = |items: &[RespValue]| items.iter().map(without_sign).collect();
    match reply {
        RespValue::Bulk(text) if text == b"-0" => RespValue::Bulk(b"0".to_vec()),
        RespValue::Double(text) if text == "-0" => RespValue::Double("0".into()),
        RespValue::Array(items) => RespValue::Array(all(items)),
        RespValue::Map(items) => RespValue::Map(all(items)),
        other => other.clone(),
    }
}

pub fn error(reply: &RespValue, text: &str) -> bool {
    matches!(reply, RespValue::Error(error) if error == text)
}

/// Explained where the command tables are compared (table.rs).
pub const COMMAND_TABLE: &str = "command-table";

/// The id of the meant difference that this is, if it is one.
pub fn explain(case: &Case, is_valkey: bool) -> Option<&'static str> {
    DIFFERENCES
        .iter()
        .chain(valkey::DIFFERENCES.iter().filter(|_| is_valkey))
        .find(|difference| (difference.explains)(case))
        .map(|difference| difference.id)
}

/// Every difference of the code has its heading in README.md, and the other way round.
pub fn assert_documented() {
    let readme = include_str!("README.md");
    let mut documented: Vec<&str> = readme
        .lines()
        .filter_map(|line| line.strip_prefix("### `")?.strip_suffix('`'))
        .collect();
    let mut coded: Vec<&str> = DIFFERENCES
        .iter()
        .chain(valkey::DIFFERENCES)
        .map(|known| known.id)
        .collect();
    coded.push(COMMAND_TABLE);
    documented.sort();
    coded.sort();
    assert_eq!(documented, coded, "README.md and differences.rs disagree");
}

pub fn encodings(case: &Case, kind: &[u8], redis: &str, ringfort: &str) -> bool {
    case.kind == Some(kind)
        && case.redis.text() == Some(redis.as_bytes())
        && case.ringfort.text() == Some(ringfort.as_bytes())
}
