//! Shared code of the blocking commands: what they wait for, and for how long. The handlers never block. They reply
//! null if they find no data, as they do in a transaction or script, and the node retries them when a key may be ready.

use ringfort_protocol::{parse_f64, parse_f64_loosely, Args, LongDouble};
use ringfort_store::{Keyspace, Timestamp, ValueRef};

use super::{Call, CommandError};
use crate::framework::spec::{Command, CommandFamily, KeyFlags};

/// What a client blocks on when its command finds no data.
#[derive(Clone, Copy, Debug)]
pub struct BlockingWait {
    pub kind: BlockingType,
    /// The client blocks on the keys that have this flag.
    pub keys: KeyFlags,
    pub timeout: TimeoutAt,
}

/// A type of value for which commands wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockingType {
    List,
    ZSet,
    Stream,
}

impl BlockingType {
    /// The type to which a command adds elements. Blocked clients are retried immediately after such a command. Values
    /// created by any other command are noticed when it is applied.
    pub fn added_by(command: &Command) -> Option<BlockingType> {
        match command.family {
            CommandFamily::Stream if command.name == "XADD" => Some(BlockingType::Stream),
            CommandFamily::List => Some(BlockingType::List),
            CommandFamily::SortedSet => Some(BlockingType::ZSet),
            CommandFamily::Generic
            | CommandFamily::String
            | CommandFamily::Set
            | CommandFamily::Hash
            | CommandFamily::Bitmap
            | CommandFamily::HyperLogLog
            | CommandFamily::Connection
            | CommandFamily::Server
            | CommandFamily::Cluster
            | CommandFamily::Transactions
            | CommandFamily::PubSub
            | CommandFamily::Scripting
            | CommandFamily::Stream
            | CommandFamily::Array
            | CommandFamily::Geo
            | CommandFamily::Json
            | CommandFamily::Search
            | CommandFamily::Bloom
            | CommandFamily::VectorSet => None,
        }
    }

    /// The internal command that blocks on a group's leader until a key holds this type, without consuming anything.
    pub fn announced_by(self) -> &'static str {
        match self {
            BlockingType::List => "RF.LISTS",
            BlockingType::ZSet => "RF.ZSETS",
            BlockingType::Stream => "RF.STREAMS",
        }
    }
}

/// The position of the timeout among the arguments.
#[derive(Clone, Copy, Debug)]
pub enum TimeoutAt {
    /// Directly after the command name.
    First,
    Last,
    /// After BLOCK, without which the command does not block.
    Block(fn(&Args) -> Option<usize>),
}

/// The state of a key on which a client is blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockingKeyState {
    Nothing,
    /// Up to this many blocked clients can be served, each with at least one element.
    Elements(BlockingType, usize),
    /// A value of a type that no command blocks on.
    Other,
}

impl BlockingKeyState {
    pub fn at(keyspace: &Keyspace, key: &[u8], now: Timestamp) -> Self {
        match keyspace.peek(key, now) {
            None => BlockingKeyState::Nothing,
            Some(ValueRef::List(list)) => {
                BlockingKeyState::Elements(BlockingType::List, list.len())
            }
            // Reads do not consume stream entries, so each blocked client is checked individually.
            Some(ValueRef::Stream(_)) => BlockingKeyState::Elements(BlockingType::Stream, 0),
            Some(ValueRef::ZSet(zset)) => {
                BlockingKeyState::Elements(BlockingType::ZSet, zset.len())
            }
            Some(_) => BlockingKeyState::Other,
        }
    }
}

impl BlockingWait {
    /// Blocks on a list to pop from, with the timeout as the last argument.
    pub const LIST: BlockingWait = BlockingWait {
        kind: BlockingType::List,
        keys: KeyFlags::DELETE,
        timeout: TimeoutAt::Last,
    };
    /// The same for a sorted set.
    pub const ZSET: BlockingWait = BlockingWait {
        kind: BlockingType::ZSet,
        keys: KeyFlags::DELETE,
        timeout: TimeoutAt::Last,
    };

    /// Waits at the keys that it reads.
    pub const fn reading(self) -> BlockingWait {
        BlockingWait {
            keys: KeyFlags::ACCESS,
            ..self
        }
    }

    /// With the timeout as the first argument.
    pub const fn timeout_first(self) -> BlockingWait {
        BlockingWait {
            timeout: TimeoutAt::First,
            ..self
        }
    }

    /// The call's timeout in milliseconds; `None` means no timeout.
    ///
    /// # Errors
    /// As [`timeout_ms`].
    pub fn timeout_ms(&self, call: &Call) -> Result<Option<u64>, CommandError> {
        match self.timeout {
            TimeoutAt::First => timeout_ms(call, 1),
            TimeoutAt::Last => timeout_ms(call, call.len() - 1),
            TimeoutAt::Block(block_at) => match block_at(&call.args) {
                Some(at) => timeout_in_ms(call, at),
                None => Ok(None),
            },
        }
    }

    /// Whether a call waits at all.
    pub fn is_wanted(&self, args: &Args) -> bool {
        !matches!(self.timeout, TimeoutAt::Block(block_at) if block_at(args).is_none())
    }
}

/// Parses argument `at` as seconds and returns milliseconds. 0 yields `None`, which means no timeout.
///
/// # Errors
/// If the timeout is not a number, is negative, or would overflow the timestamp.
pub fn timeout_ms(call: &Call, at: usize) -> Result<Option<u64>, CommandError> {
    let text = call.arg(at);
    if LongDouble::parse(text).is_none() {
        return Err(CommandError::new(
            "ERR timeout is not a float or out of range",
        ));
    }
    // Values that only Redis' long double can represent are treated as infinite or as nearly zero.
    let beyond = || match (text.starts_with(b"-"), parse_f64_loosely(text)) {
        (true, Some(0.0)) => -f64::MIN_POSITIVE,
        (false, Some(0.0)) => f64::MIN_POSITIVE,
        (true, _) => f64::NEG_INFINITY,
        (false, _) => f64::INFINITY,
    };
    let ms = (parse_f64(text).unwrap_or_else(beyond) * 1000.0).ceil();
    let far = CommandError::new("ERR timeout is out of range");
    if ms >= i64::MAX as f64 {
        return Err(far);
    }
    checked_ms(ms as i64, call.now, far)
}

/// The milliseconds at argument `at`, as [`timeout_ms`].
///
/// # Errors
/// If the timeout is not an integer, is negative, or would overflow the timestamp.
pub fn timeout_in_ms(call: &Call, at: usize) -> Result<Option<u64>, CommandError> {
    let ms = call
        .int(at)
        .map_err(|_| CommandError::new("ERR timeout is not an integer or out of range"))?;
    let far = CommandError::new("ERR timeout is out of range");
    checked_ms(ms, call.now, far)
}

fn checked_ms(ms: i64, now: Timestamp, far: CommandError) -> Result<Option<u64>, CommandError> {
    let ms = u64::try_from(ms).map_err(|_| CommandError::new("ERR timeout is negative"))?;
    if now.0.saturating_add(ms) > i64::MAX as u64 {
        return Err(far);
    }
    Ok(Some(ms).filter(|ms| *ms > 0))
}

#[cfg(test)]
mod tests {
    use super::super::testing::TestGroup;

    #[test]
    fn a_timeout_is_a_number_of_seconds_that_can_be() {
        let mut group = TestGroup::new();
        for good in ["0", "0.001", "1", "1e3", "-0.0000001", "0x10", "1e-400"] {
            assert_eq!(group.run(&format!("BLPOP k {good}")), "*-1", "{good}");
        }
        for (bad, error) in [
            ("x", "-ERR timeout is not a float or out of range"),
            ("", "-ERR timeout is not a float or out of range"),
            ("nan", "-ERR timeout is not a float or out of range"),
            ("-1", "-ERR timeout is negative"),
            ("-inf", "-ERR timeout is negative"),
            ("inf", "-ERR timeout is out of range"),
            ("1e400", "-ERR timeout is out of range"),
            ("9223372036854775", "-ERR timeout is out of range"),
        ] {
            assert_eq!(group.run(&format!("BLPOP k {bad}")), error, "{bad}");
        }
    }

    #[test]
    fn whoever_finds_something_takes_it_without_waiting() {
        let mut group = TestGroup::new();
        group.run("RPUSH l a b c d");
        assert_eq!(group.run("BLPOP none l 0"), "*2 $1 l $1 a");
        assert_eq!(group.run("BRPOP l 0"), "*2 $1 l $1 d");
        assert_eq!(group.run("BLMOVE l m LEFT RIGHT 0"), "$1 b");
        assert_eq!(group.run("BRPOPLPUSH none m 0"), "$-1");
        assert_eq!(group.run("BLMPOP 0 2 l m RIGHT COUNT 9"), "*2 $1 l *1 $1 c");
        group.run("ZADD z 1 a 2 b 3 c 4 d");
        assert_eq!(group.run("BZPOPMIN none z 0"), "*3 $1 z $1 a $1 1");
        assert_eq!(group.run("BZPOPMAX z 0"), "*3 $1 z $1 d $1 4");
        assert_eq!(
            group.run("BZMPOP 0 1 z MIN COUNT 9"),
            "*2 $1 z *2 *2 $1 b $1 2 *2 $1 c $1 3"
        );
        assert_eq!(group.run("BZMPOP 0 1 z MIN"), "*-1");
        group.run("SET s 1");
        assert!(group.run("BLPOP none s 0").starts_with("-WRONGTYPE"));
        assert!(group
            .run("BLMOVE m s LEFT LEFT 0")
            .starts_with("-WRONGTYPE"));
        assert_eq!(group.run("LLEN m"), ":1");
    }
}
