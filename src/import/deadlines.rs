//! Defers TTLs while an append-only file is replayed. A later command may need a key that has already expired: for a
//! renewed session, the file has the old expiry time before the new one. Redis expires no keys while it loads its own
//! file. Here such expiry times are shifted a thousand years ahead, and restored after the last command.

use std::io::Read;

use ringfort_store::Limits;

use crate::commands::CommandReader;
use crate::link::put_command;

pub const SHIFT_MS: i64 = Limits::DEFERRAL_MS as i64;
/// An expiry time this close may pass while the commands are replayed.
const NEAR_MS: i64 = 24 * 3600 * 1000;

/// Selects the expiry times to defer.
pub struct DeadlineShift {
    before_ms: i64,
}

impl DeadlineShift {
    pub fn new(now_ms: i64) -> Self {
        Self {
            before_ms: now_ms.saturating_add(NEAR_MS),
        }
    }

    /// Defers all expiry times. Used for a live source, which alone decides when a key expires.
    pub fn of_all() -> Self {
        Self {
            before_ms: i64::MAX - SHIFT_MS,
        }
    }

    pub fn is_of_all(&self) -> bool {
        self.before_ms == Self::of_all().before_ms
    }

    pub fn apply(&self, deadline_ms: i64) -> i64 {
        // A time that looks shifted must be shifted too, or restoring would move it a thousand years back.
        let looks_shifted = deadline_ms > SHIFT_MS && deadline_ms < i64::MAX - SHIFT_MS;
        match deadline_ms < self.before_ms || looks_shifted {
            true => deadline_ms.max(1) + SHIFT_MS,
            false => deadline_ms,
        }
    }

    /// The command with its expiry time shifted, if it has one that must be deferred.
    pub fn command<R: Read>(&self, command: &CommandReader<R>) -> Option<Vec<u8>> {
        let words_max = SET_WORDS_MAX.saturating_add(options_from(command).unwrap_or(0));
        let words: Vec<&[u8]> = command.arguments().take(words_max).collect();
        let number =
            |at: usize| -> Option<i64> { std::str::from_utf8(words.get(at)?).ok()?.parse().ok() };
        let (at, unit_ms, shifted) = match deadline_at(command, &words) {
            Some((at, unit_ms)) => {
                let deadline_ms = number(at)?.checked_mul(unit_ms)?;
                let shifted = self.apply(deadline_ms);
                if shifted == deadline_ms {
                    return None;
                }
                (at, unit_ms, shifted)
            }
            // A TTL relative to the time of execution. Zero or less deletes the key.
            None => {
                let (at, unit_ms) = duration_at(command, &words)?;
                let duration_ms = number(at)?.checked_mul(unit_ms)?;
                if duration_ms <= 0 || !self.is_of_all() {
                    return None;
                }
                (at, unit_ms, duration_ms.checked_add(SHIFT_MS)?)
            }
        };
        let shifted = (shifted / unit_ms).to_string();
        let mut words: Vec<&[u8]> = command.arguments().collect();
        words[at] = shifted.as_bytes();
        let mut out = Vec::new();
        put_command(&mut out, &words);
        Some(out)
    }
}

/// SET has fewer arguments than this, even with all its options.
const SET_WORDS_MAX: usize = 16;

/// The index of the argument that holds an absolute expiry time, and its unit in milliseconds.
fn deadline_at<R: Read>(command: &CommandReader<R>, words: &[&[u8]]) -> Option<(usize, i64)> {
    if command.is_named("PEXPIREAT") {
        return Some((2, 1));
    }
    if command.is_named("EXPIREAT") {
        return Some((2, 1000));
    }
    if command.is_named("RESTORE") {
        // 0 means that the key has no expiry.
        let has_deadline = words.get(2).is_some_and(|at| **at != *b"0");
        let at = option(words, "ABSTTL", 4).filter(|_| has_deadline);
        return at.map(|_| (2, 1));
    }
    if command.is_named("RF.KEEP") {
        return words.get(4).filter(|at| **at != b"0").map(|_| (4, 1));
    }
    let from = options_from(command)?;
    let ms = option(words, "PXAT", from).map(|at| (at + 1, 1));
    ms.or_else(|| option(words, "EXAT", from).map(|at| (at + 1, 1000)))
}

/// Like [`deadline_at`], for a relative TTL, which servers before 7.0 propagate.
fn duration_at<R: Read>(command: &CommandReader<R>, words: &[&[u8]]) -> Option<(usize, i64)> {
    for (name, unit_ms) in [
        ("PEXPIRE", 1),
        ("EXPIRE", 1000),
        ("SETEX", 1000),
        ("PSETEX", 1),
        ("RESTORE", 1),
    ] {
        if command.is_named(name) {
            return Some((2, unit_ms));
        }
    }
    let from = options_from(command)?;
    let ms = option(words, "PX", from).map(|at| (at + 1, 1));
    ms.or_else(|| option(words, "EX", from).map(|at| (at + 1, 1000)))
}

/// The index of the first option, for commands whose options may include an expiry.
fn options_from<R: Read>(command: &CommandReader<R>) -> Option<usize> {
    if command.is_named("MSETEX") {
        let pairs = std::str::from_utf8(command.arguments().nth(1)?).ok()?;
        return pairs.parse::<usize>().ok()?.checked_add(1)?.checked_mul(2);
    }
    match command.is_named("SET") {
        true => Some(3),
        false => command.is_named("GETEX").then_some(2),
    }
}

fn option(words: &[&[u8]], name: &str, from: usize) -> Option<usize> {
    let mut behind = words.iter().skip(from);
    let at = behind.position(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    at.map(|at| from + at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::ByteSource;

    fn shifted(words: &[&str]) -> Option<String> {
        shifted_by(&DeadlineShift::new(1_000_000_000), words)
    }

    fn shifted_by(shift: &DeadlineShift, words: &[&str]) -> Option<String> {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        let mut bytes = Vec::new();
        put_command(&mut bytes, &words);
        let mut reader = CommandReader::new(ByteSource::new(&bytes[..]));
        reader.advance().unwrap();
        let command = shift.command(&reader)?;
        let mut reader = CommandReader::new(ByteSource::new(&command[..]));
        reader.advance().unwrap();
        let words: Vec<_> = reader.arguments().map(String::from_utf8_lossy).collect();
        Some(words.join(" "))
    }

    /// Regression: a key that expires in the year 3000 was deleted at the end of the import.
    #[test]
    fn every_expiry_time_is_restored_unchanged() {
        let year_3000 = 32_503_680_000_000;
        for shift in [DeadlineShift::new(1_000_000_000), DeadlineShift::of_all()] {
            for ms in [
                5,
                9_000_000_000,
                SHIFT_MS,
                SHIFT_MS + 1,
                year_3000,
                8 * SHIFT_MS,
            ] {
                let stored = shift.apply(ms);
                assert_eq!(stored - SHIFT_MS * i64::from(stored > SHIFT_MS), ms);
            }
        }
    }

    #[test]
    fn deadlines_that_are_near_or_past_are_put_off() {
        for (words, expected) in [
            (&["PEXPIREAT", "k", "5"][..], "PEXPIREAT k 31556952000005"),
            (&["expireat", "k", "5"], "expireat k 31556952005"),
            (
                &["SET", "PXAT", "v", "pxat", "7"],
                "SET PXAT v pxat 31556952000007",
            ),
            (
                &["SET", "k", "v", "NX", "EXAT", "7"],
                "SET k v NX EXAT 31556952007",
            ),
            (
                &["MSETEX", "2", "a", "1", "PXAT", "5", "PXAT", "7"],
                "MSETEX 2 a 1 PXAT 5 PXAT 31556952000007",
            ),
            (&["GETEX", "k", "PXAT", "7"], "GETEX k PXAT 31556952000007"),
            (
                &["RESTORE", "k", "7", "x", "ABSTTL"],
                "RESTORE k 31556952000007 x ABSTTL",
            ),
        ] {
            assert_eq!(shifted(words).as_deref(), Some(expected));
        }
        for words in [
            &["PEXPIREAT", "k", "9000000000"][..],
            &["SET", "k", "PXAT"],
            &["SET", "k", "v", "PXAT", "x"],
            &["HSET", "k", "PXAT", "7"],
            &["RESTORE", "k", "7", "x"],
            &["RESTORE", "k", "0", "x", "ABSTTL"],
        ] {
            assert_eq!(shifted(words), None);
        }
    }
    /// Servers before 7.0 tell their replicas how long a key has, not until when.
    #[test]
    fn of_a_server_that_goes_on_all_deadlines_are_put_off() {
        for (words, expected) in [
            (
                &["PEXPIREAT", "k", "9000000000"][..],
                "PEXPIREAT k 31565952000000",
            ),
            (&["EXPIRE", "k", "60"], "EXPIRE k 31556952060"),
            (&["pexpire", "k", "60"], "pexpire k 31556952000060"),
            (&["SETEX", "k", "60", "v"], "SETEX k 31556952060 v"),
            (&["PSETEX", "k", "60", "v"], "PSETEX k 31556952000060 v"),
            (&["SET", "k", "v", "px", "60"], "SET k v px 31556952000060"),
            (&["GETEX", "k", "EX", "60"], "GETEX k EX 31556952060"),
            (&["RESTORE", "k", "60", "x"], "RESTORE k 31556952000060 x"),
        ] {
            let of_all = DeadlineShift::of_all();
            assert_eq!(shifted_by(&of_all, words).as_deref(), Some(expected));
            if words[0] != "PEXPIREAT" {
                assert_eq!(shifted(words), None, "it is no moment");
            }
        }
        for words in [
            &["EXPIRE", "k", "-1"][..],
            &["RESTORE", "k", "0", "x"],
            &["SET", "k", "v"],
            &["SETEX", "k"],
        ] {
            assert_eq!(shifted_by(&DeadlineShift::of_all(), words), None);
        }
    }
}
