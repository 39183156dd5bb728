//! Audit records of commands: whether a command changes users, settings or the replication source, and its arguments
//! with passwords redacted. The node identifies the caller and writes the record.

use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::{canonical_int, Timestamp};

use super::internal::slot_flush::PURGE_SLOTS;
use super::items::FLUSH_ONCE;
use super::monitor::redacted;
use super::state::script_callers::ScriptCaller;
use super::{Call, Registered};

/// The maximum length of the command text in an audit line.
const TEXT_BYTES_MAX: usize = 1024;

/// The category that a command changes and its redacted text, or `None` if it makes no such change.
pub fn change_of(command: &Registered, args: &Args) -> Option<(&'static str, String)> {
    match command.full_name.as_str() {
        "acl|setuser" => {
            let rules = args.from(3).map(without_secret);
            let words = args.from(0).take(3).chain(rules);
            Some(("users", text_of_words(words)))
        }
        "acl|deluser" | "acl|load" => Some(("users", text_of_words(args.from(0)))),
        "replicaof" | "slaveof" => Some(("masters", text_of_words(args.from(0)))),
        "config|set" => {
            let hidden = redacted(command, args);
            let args = hidden.as_ref().map_or(*args, OwnedArgs::as_args);
            Some(("settings", text_of_words(args.from(0))))
        }
        _ => None,
    }
}

/// Whether a command of this name empties or exchanges whole databases.
pub fn is_flush(name: &[u8]) -> bool {
    let names = ["FLUSHALL", "FLUSHDB", "SWAPDB", FLUSH_ONCE, PURGE_SLOTS];
    (names.iter()).any(|known| known.as_bytes().eq_ignore_ascii_case(name))
}

/// The text of a FLUSHALL, FLUSHDB or SWAPDB whose arguments are valid on a node with this many databases.
pub fn flush_of(command: &Registered, args: &Args, databases: u32) -> Option<String> {
    let is_mode =
        |word: &[u8]| word.eq_ignore_ascii_case(b"SYNC") || word.eq_ignore_ascii_case(b"ASYNC");
    let is_database =
        |word: &[u8]| canonical_int(word).is_some_and(|it| (0..databases.into()).contains(&it));
    let is_valid = match command.command.name {
        "FLUSHALL" | "FLUSHDB" => args.len() <= 2 && args.from(1).all(is_mode),
        "SWAPDB" => args.from(1).all(is_database),
        FLUSH_ONCE => return Some("FLUSHDB".into()),
        _ => false,
    };
    let name = std::iter::once(command.command.name.as_bytes());
    is_valid.then(|| text_of_words(name.chain(args.from(1))))
}

/// A flush that a script has run. The node that leads the group logs it.
#[derive(Clone, Debug)]
pub struct ScriptFlush {
    pub command: String,
    pub database: u16,
    /// The timestamp of its log entry.
    pub at: Timestamp,
    /// Both are empty while the cluster has nodes of an older version.
    pub user: Vec<u8>,
    pub from: String,
}

impl ScriptFlush {
    /// `caller`: an encoded [`ScriptCaller`].
    pub fn of(command: &Registered, call: &Call, caller: Option<&[u8]>) -> Option<Self> {
        let caller = caller.and_then(ScriptCaller::decode);
        let (from, user) = caller.map(|it| (it.address, it.user)).unwrap_or_default();
        Some(Self {
            command: flush_of(command, &call.args, u32::MAX)?,
            database: call.database,
            at: call.now,
            from: String::from_utf8_lossy(from).into(),
            user: user.to_vec(),
        })
    }
}

/// An ACL SETUSER rule, with any secret redacted except for its prefix.
fn without_secret(rule: &[u8]) -> &[u8] {
    match rule.first() {
        Some(b'>') => b">(redacted)",
        Some(b'<') => b"<(redacted)",
        Some(b'#') => b"#(redacted)",
        Some(b'!') => b"!(redacted)",
        _ => rule,
    }
}

/// Formats untrusted arguments as one escaped line of bounded length.
pub fn text_of_words<'a>(words: impl Iterator<Item = &'a [u8]>) -> String {
    let mut text = String::new();
    for word in words {
        let left = TEXT_BYTES_MAX.saturating_sub(text.len());
        if left == 0 {
            return text + " ...";
        }
        if !text.is_empty() {
            text.push(' ');
        }
        let shown = &word[..word.len().min(left)];
        text.extend(shown.escape_ascii().map(char::from));
        if shown.len() < word.len() {
            return text + "...";
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry;

    fn change(line: &str) -> Option<(&'static str, String)> {
        let args = OwnedArgs::new(line.split(' '));
        let command = registry().resolve(&args.as_args()).unwrap();
        change_of(command, &args.as_args())
    }

    #[test]
    fn changes_are_told_without_secrets() {
        for (line, what, text) in [
            (
                "ACL SETUSER u on >pw #00 ~k* <pw",
                "users",
                "ACL SETUSER u on >(redacted) #(redacted) ~k* <(redacted)",
            ),
            ("acl deluser a b", "users", "acl deluser a b"),
            (
                "CONFIG SET timeout 5 requirepass pw",
                "settings",
                "CONFIG SET timeout 5 requirepass (redacted)",
            ),
        ] {
            assert_eq!(change(line), Some((what, text.into())));
        }
        let followed = change("REPLICAOF old 6379");
        assert_eq!(followed, Some(("masters", "REPLICAOF old 6379".into())));
        assert_eq!(change("CONFIG GET timeout"), None);
        assert_eq!(change("SET k v"), None);
    }

    #[test]
    fn a_text_is_one_line_and_bounded() {
        assert_eq!(text_of_words([&b"a\nb"[..], b"c"].into_iter()), "a\\nb c");
        let long = vec![b'x'; 10_000];
        assert!(text_of_words([&long[..], b"y"].into_iter()).len() < TEXT_BYTES_MAX + 10);
    }
}
