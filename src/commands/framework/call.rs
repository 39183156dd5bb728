//! One invocation of a command: its arguments, and the time and random seed it may use.

use ringfort_cluster::Old;
use ringfort_protocol::{Args, Proto};
use ringfort_store::{Rng, Timestamp};

use crate::CommandError;

thread_local! {
    /// Whether the commands that this thread runs are called by a script.
    pub(crate) static IS_IN_SCRIPT: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// The input of a handler, other than the data it works on.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// The whole argument vector; `args[0]` is the command's name, for a subcommand `args[1]` too.
    pub args: Args<'a>,
    /// The log entry's timestamp, or the node's clock for a read. Never older than the group's last timestamp.
    pub now: Timestamp,
    /// Seed of this command's random choices; the same on every replica.
    pub seed: u64,
    /// The selected database.
    pub database: u16,
    pub proto: Proto,
    /// The semantics version under which the log entry was written. Without an entry, the newest version in effect
    /// here.
    pub semantics: u16,
}

impl<'a> Call<'a> {
    /// The first semantics version, which every release supports.
    pub const SEMANTICS_FIRST: u16 = 1;
    /// The newest semantics version that the handlers support.
    pub const SEMANTICS_NEWEST: u16 = 12;

    /// Whether it comes from an entry with this old behavior.
    #[inline(always)]
    pub fn has(&self, old: Old) -> bool {
        old.is_in(self.semantics)
    }

    #[inline]
    pub fn arg(&self, index: usize) -> &'a [u8] {
        self.args.at(index)
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.args.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.args.is_empty()
    }

    /// The deterministic random number generator of this call.
    #[inline]
    pub fn rng(&self) -> Rng {
        Rng::new(self.seed)
    }

    /// Whether argument `index` exists and equals `word`, ignoring case.
    pub fn is_word(&self, index: usize, word: &str) -> bool {
        self.args
            .get(index)
            .is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Argument `index` as a signed 64-bit integer in Redis' strict notation.
    pub fn int(&self, index: usize) -> Result<i64, CommandError> {
        ringfort_store::canonical_int(self.arg(index)).ok_or(CommandError::NotAnInteger)
    }

    /// As [`Call::int`], within bounds.
    pub fn int_within(&self, index: usize, min: i64, max: i64) -> Result<i64, CommandError> {
        let value = self.int(index)?;
        if value < min || value > max {
            return Err(CommandError::new(format!(
                "ERR value is out of range, value must between {min} and {max}"
            )));
        }
        Ok(value)
    }

    /// Like [`Call::int`], but fails with `message` if the argument is below `min` or is not an integer.
    pub fn int_at_least(
        &self,
        index: usize,
        min: i64,
        message: &'static str,
    ) -> Result<i64, CommandError> {
        match self.int(index) {
            Ok(value) if value >= min => Ok(value),
            _ => Err(CommandError::new(message)),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::TestGroup;

    /// Scripts and transactions can depend on any reply, and nodes of the previous release run them too.
    #[test]
    fn answers_stay_while_nodes_of_the_last_release_are_left() {
        let mut old = TestGroup::new();
        old.semantics = 1;
        let mut new = TestGroup::new();
        new.semantics = 3;
        for group in [&mut old, &mut new] {
            group.run("ZADD z 1 a 20 b");
            group.run("HSET h f v");
            group.run("RPUSH l 0x10 3");
        }
        for (line, before, now) in [
            ("BITCOUNT none 1", ":0", "-ERR syntax error"),
            ("BITPOS none 0 1 2 what", ":0", "-ERR syntax error"),
            ("BITCOUNT h -1 -2 x", WRONG_TYPE, "-ERR syntax error"),
            (
                "ZREMRANGEBYSCORE z 0x10 30",
                ":1",
                "-ERR min or max is not a float",
            ),
            (
                "SORT l",
                "*2 $1 3 $4 0x10",
                "-ERR One or more scores can't be converted into double",
            ),
            ("HSCAN h 0 NOVALUES", "-ERR syntax error", "*2 $1 0 *1 $1 f"),
        ] {
            assert_eq!(old.run(line), before, "{line}");
            assert_eq!(new.run(line), now, "{line}");
        }
    }

    #[test]
    fn corrections_of_version_6_wait_until_all_nodes_have_them() {
        let invalid_id = "-ERR Invalid stream ID specified as stream command argument";
        for (line, before, now) in [
            ("XGROUP SETID s g +", invalid_id, "+OK"),
            ("XACKDEL s none IDS 1 x", invalid_id, "*1 :-1"),
            (
                "GEOSEARCH none FROMLONLAT 1 1 FROMLONLAT 1 1 BYRADIUS 1 m",
                "-ERR syntax error",
                "*0",
            ),
        ] {
            for (semantics, reply) in [(3, before), (6, now)] {
                let mut group = TestGroup::new();
                group.semantics = semantics;
                group.run("XGROUP CREATE s g 0 MKSTREAM");
                assert_eq!(group.run(line), reply, "{line} in version {semantics}");
            }
        }
    }

    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
}
