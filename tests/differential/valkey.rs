//! The differences between Valkey 9.1 and Redis 8.8, in which ringfort follows Redis. README.md lists them.

use crate::command::GeneratedCommand;
use crate::differences::{encodings, error, Difference};

/// Whether Valkey stands in for Redis.
pub fn is_valkey(program: &str) -> bool {
    let file = program.rsplit('/').next().unwrap_or_default();
    file.starts_with("valkey-server")
}

/// Commands that Valkey lacks.
const MISSING_COMMANDS: [&str; 3] = ["DELEX", "DIGEST", "INCREX"];

/// Options that Valkey lacks, after the commands that have them.
const MISSING_OPTIONS: [(&str, &str); 3] = [
    ("SET", "IFNE IFDEQ IFDNE"),
    ("BITOP", "DIFF DIFF1 ANDOR ONE"),
    ("ZUNION ZINTER ZUNIONSTORE ZINTERSTORE", "COUNT"),
];

/// Whether the two servers could hold different data after a command, so that it must not be sent.
pub fn diverges(command: &GeneratedCommand) -> bool {
    let (name, args) = (command.name(), &command.args[1..]);
    let has = |word: &str| {
        args.iter()
            .any(|it| it.eq_ignore_ascii_case(word.as_bytes()))
    };
    let is_missing = |it: &&str| *it == name || name == "COMMAND" && has(it);
    let lacks_option = |(names, options): &(&str, &str)| {
        names.split(' ').any(|it| it == name) && options.split(' ').any(has)
    };
    let is_hexadecimal = |it: &Vec<u8>| it.starts_with(b"0x") || it.starts_with(b"(0x");
    let is_negative_offset =
        |it: &[Vec<u8>]| it[0].eq_ignore_ascii_case(b"LIMIT") && it[1].starts_with(b"-");
    let has_score_range = name.starts_with('Z') && (name.contains("RANGE") || name == "ZCOUNT");
    MISSING_COMMANDS.iter().any(is_missing)
        || has_score_range && args.iter().any(|it| it.starts_with(b" "))
        || MISSING_OPTIONS.iter().any(lacks_option)
        || args.iter().any(is_hexadecimal)
        || name.contains("RANGE") && args.windows(2).any(is_negative_offset)
}

pub const DIFFERENCES: &[Difference] = &[
    Difference {
        id: "valkey-errors",
        explains: |case| case.redis.is_error() && case.ringfort.is_error(),
    },
    Difference {
        id: "valkey-embstr",
        explains: |case| encodings(case, b"string", "embstr", "raw"),
    },
    Difference {
        id: "valkey-getex",
        explains: |case| {
            let is_about_time = error(case.redis, "ERR invalid expire time in 'getex' command")
                || error(case.redis, "ERR value is not an integer or out of range");
            case.command.name() == "GETEX" && is_about_time && case.ringfort.is_null()
        },
    },
    Difference {
        id: "valkey-bitcount",
        explains: |case| {
            let command = case.command;
            command.name() == "BITCOUNT" && command.args.len() == 3 && case.ringfort.is_error()
        },
    },
];
