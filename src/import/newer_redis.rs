//! Translates the writes in an AOF or a replication stream that would have another result if a client
//! sent them: idempotent XADD, and the creation of Bloom filters.

use std::io::Read;

use ringfort_commands::internal::REPLAY;

use crate::commands::CommandReader;

/// How a command is translated.
#[derive(Debug, PartialEq, Eq)]
pub enum Wording<'a> {
    Same,
    Other(Vec<&'a [u8]>),
    /// The command is dropped, because it changes nothing here.
    Nothing,
}

/// Translates a command into the form that ringfort needs.
pub fn in_our_words<R: Read>(command: &CommandReader<R>) -> Wording<'_> {
    let words = command.arguments();
    match () {
        () if command.is_named("XADD") => added(words),
        () if command.is_named("BF.INSERT") => replayed(words, 2),
        () if command.is_named("BF.RESERVE") => replayed(words, usize::MAX),
        () => Wording::Same,
    }
}

/// Inserts [`REPLAY`] at index `at`, or at the end if that is out of range.
fn replayed<'a>(words: impl Iterator<Item = &'a [u8]>, at: usize) -> Wording<'a> {
    let mut words: Vec<_> = words.collect();
    words.insert(at.min(words.len()), REPLAY.as_bytes());
    Wording::Other(words)
}

fn is_one_of(word: &[u8], names: &[&str]) -> bool {
    let mut names = names.iter();
    names.any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

fn added<'a>(words: impl Iterator<Item = &'a [u8]> + Clone) -> Wording<'a> {
    let (mut at, mut is_idempotent) = (2, false);
    let word = |at: usize| words.clone().nth(at).unwrap_or_default();
    loop {
        is_idempotent |= is_one_of(word(at), &["IDMP", "IDMPAUTO"]);
        at += match word(at) {
            option if is_one_of(option, &["IDMP"]) => 3,
            option if is_one_of(option, &["IDMPAUTO", "LIMIT"]) => 2,
            option if is_one_of(option, &["MAXLEN", "MINID"]) => {
                2 + usize::from(matches!(word(at + 1), b"=" | b"~"))
            }
            option if is_one_of(option, &["NOMKSTREAM", "KEEPREF", "DELREF", "ACKED"]) => 1,
            _ => break,
        };
    }
    match is_idempotent {
        false => Wording::Same,
        // A new entry comes with its id, so this is a duplicate. It must add nothing, even if its
        // idempotent id has expired by now.
        true if word(at) == b"*" => Wording::Nothing,
        true => replayed(words, 2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::put_command;
    use crate::source::ByteSource;

    fn worded(text: &str) -> String {
        let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
        let mut bytes = Vec::new();
        put_command(&mut bytes, &words);
        let mut reader = CommandReader::new(ByteSource::new(&bytes[..]));
        reader.advance().unwrap();
        match in_our_words(&reader) {
            Wording::Same => "same".into(),
            Wording::Nothing => "nothing".into(),
            Wording::Other(words) => {
                let words: Vec<_> = words.into_iter().map(String::from_utf8_lossy).collect();
                words.join(" ")
            }
        }
    }

    #[test]
    fn bloom_filters_are_created_as_on_the_source() {
        assert_eq!(worded("BF.RESERVE f 0.1 9"), "BF.RESERVE f 0.1 9 RF.REPLAY");
        assert_eq!(
            worded("bf.insert f ITEMS a"),
            "bf.insert f RF.REPLAY ITEMS a"
        );
    }

    /// Redis 8.6 tells replicas of entries with the ids that these have for their producers. The whole entry was refused for that, and a stream that was
    /// followed lacked it.
    #[test]
    fn idempotent_entries_are_replayed_and_duplicates_are_not() {
        for (text, expected) in [
            (
                "XADD s IDMP p i1 7-0 a b",
                "XADD s RF.REPLAY IDMP p i1 7-0 a b",
            ),
            (
                "xadd s NOMKSTREAM idmpauto p MAXLEN = 6 7-0 a b",
                "xadd s RF.REPLAY NOMKSTREAM idmpauto p MAXLEN = 6 7-0 a b",
            ),
            (
                "XADD s ACKED MINID 5 LIMIT 9 IDMP idmp * 7-0 IDMP b",
                "XADD s RF.REPLAY ACKED MINID 5 LIMIT 9 IDMP idmp * 7-0 IDMP b",
            ),
            ("XADD s IDMP p i1 * a b", "nothing"),
            ("XADD s IDMPAUTO p MAXLEN 10 * a b", "nothing"),
            ("XADD s MAXLEN ~ 5 * IDMP b", "same"),
            ("XADD s IDMP", "XADD s RF.REPLAY IDMP"),
            ("XADD", "same"),
            ("XCFGSET s IDMP-DURATION 50", "same"),
            ("SET s IDMP", "same"),
        ] {
            assert_eq!(worded(text), expected, "{text}");
        }
    }
}
