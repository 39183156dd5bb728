//! The steps of a transaction between groups and their answers, as types (docs/design/transactions.md).
//!
//! They travel and are logged as commands and replies, whose bytes must not change.
//!
//! ```text
//! RF.LOCK id mode[:options] database key...
//! RF.LOCKALL id mode map-version[:slots] key...
//! RF.STAGE id head item...          the items are those of RF.EXEC
//! RF.RESOLVE id query
//! RF.SEAL id receipts [sync | copies]
//! RF.PREPARE id decider effect...   also RF.TAKE
//! RF.COMMIT id others[;receipts] effect...
//! RF.FINISH id ending [sync | copies]
//! RF.RELEASE id                     also RF.OUTCOME and RF.FORGET
//! ```
//!
//! [`redo`](crate::internal::redo) has the copies, and the words of RF.SYNC, RF.TRIM and RF.REDO.

use ringfort_protocol::replies::integer;
use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::{canonical_int, group_ids, Timestamp, TransactionId};
use smallvec::SmallVec;

/// The command of a step. [`Step`] describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    Lock,
    LockAll,
    Release,
    Stage,
    Resolve,
    Seal,
    Prepare,
    Take,
    Commit,
    Outcome,
    Finish,
    Forget,
    Sync,
    Trim,
    Redo,
}

impl StepKind {
    const ALL: [Self; 15] = [
        Self::Stage,
        Self::Finish,
        Self::Forget,
        Self::Lock,
        Self::Release,
        Self::Seal,
        Self::LockAll,
        Self::Resolve,
        Self::Prepare,
        Self::Take,
        Self::Commit,
        Self::Outcome,
        Self::Sync,
        Self::Trim,
        Self::Redo,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Lock => "RF.LOCK",
            Self::LockAll => "RF.LOCKALL",
            Self::Release => "RF.RELEASE",
            Self::Stage => "RF.STAGE",
            Self::Resolve => "RF.RESOLVE",
            Self::Seal => "RF.SEAL",
            Self::Prepare => "RF.PREPARE",
            Self::Take => "RF.TAKE",
            Self::Commit => "RF.COMMIT",
            Self::Outcome => "RF.OUTCOME",
            Self::Finish => "RF.FINISH",
            Self::Forget => "RF.FORGET",
            Self::Sync => "RF.SYNC",
            Self::Trim => "RF.TRIM",
            Self::Redo => "RF.REDO",
        }
    }

    /// `None` for any other command. Where a command is resolved, [`Registered::step`](crate::Registered::step) has the result.
    #[inline]
    pub fn named(name: &[u8]) -> Option<Self> {
        name.starts_with(b"RF.").then_some(())?;
        Self::ALL
            .into_iter()
            .find(|it| it.name().as_bytes() == name)
    }

    /// A step of this kind, with `words` after its id.
    pub fn args(self, id: TransactionId, words: &[&[u8]]) -> OwnedArgs {
        let head = [self.name().as_bytes(), &id.0];
        OwnedArgs::new(head.into_iter().chain(words.iter().copied()))
    }
}

/// What a step asks of its group, apart from its keys and effects.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Lock keys, and return their values.
    Lock(LockMode),
    /// Lock the whole group.
    LockAll(LockMode),
    /// Drop the locks, and say whether they have held.
    Release,
    /// Vote for the transaction, in parallel commit.
    Stage(StageHead),
    /// Say how it has voted. If it has not, it never will.
    Resolve(Query),
    /// Turn a tentative [`Step::Stage`] into the commit.
    Seal,
    /// Store effects that another group decides, in two-phase commit.
    Prepare,
    /// The same for keys that are not locked yet.
    Take,
    /// Decide the transaction.
    Commit,
    /// Say whether it has committed. If it has not, it never will.
    Outcome,
    /// Apply or discard what is staged or prepared.
    Finish(Ending),
    /// Drop the record of the commit.
    Forget,
    /// Sync the log, and say which transactions have ended in it.
    Sync,
    /// Drop the parts that other groups have synced.
    Trim,
    /// Apply the parts that were lost in a power cut.
    Redo,
}

impl Step {
    /// Parses a step and the id of its transaction. `None` if it is malformed.
    pub fn parse(kind: StepKind, args: &Args) -> Option<(TransactionId, Self)> {
        let step = match kind {
            StepKind::Lock => Self::Lock(LockMode::parse(args.get(2)?)?),
            StepKind::LockAll => Self::LockAll(LockMode::parse(args.get(2)?)?),
            StepKind::Release => Self::Release,
            StepKind::Stage => Self::Stage(StageHead::of(args)?),
            StepKind::Resolve => Self::Resolve(Query::parse(args.get(2)?)),
            StepKind::Seal => Self::Seal,
            StepKind::Prepare => Self::Prepare,
            StepKind::Take => Self::Take,
            StepKind::Commit => Self::Commit,
            StepKind::Outcome => Self::Outcome,
            StepKind::Finish => Self::Finish(Ending::parse(args.get(2)?)),
            StepKind::Forget => Self::Forget,
            StepKind::Sync => Self::Sync,
            StepKind::Trim => Self::Trim,
            StepKind::Redo => Self::Redo,
        };
        Some((id_of(args)?, step))
    }

    /// The same for any command.
    #[inline]
    pub fn of(args: &Args) -> Option<(TransactionId, Self)> {
        Self::parse(StepKind::named(args.get(0)?)?, args)
    }

    /// Whether its caller wants the replies of the transaction's commands in place of [`STAGED`].
    pub fn wants_replies(&self) -> bool {
        match self {
            Self::Stage(head) => head.wants_replies,
            step => matches!(step, Self::Resolve(Query::Replies | Query::Withdraw)),
        }
    }
}

const YES: &[u8] = b"1";
const NO: &[u8] = b"0";
/// The last word of an RF.FINISH or RF.SEAL whose reply waits until it is on disk.
pub const AFTER_SYNC: &[u8] = b"sync";

/// The id of a step's transaction.
pub fn id_of(step: &Args) -> Option<TransactionId> {
    step.get(1)?.try_into().ok().map(TransactionId)
}

/// What a [`Step::Resolve`] asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Query {
    /// The vote, which is then *confirmed*: the caller may commit because of it.
    Vote,
    /// The same, with the replies of the commands.
    Replies,
    /// The vote, which may still be withdrawn.
    Peek,
    /// Abort, unless the vote is confirmed. Otherwise it is like [`Query::Replies`].
    Withdraw,
}

impl Query {
    const WORDS: [&[u8]; 4] = [NO, YES, b"peek", b"withdraw"];

    pub fn parse(word: &[u8]) -> Self {
        let mut others = [Self::Replies, Self::Peek, Self::Withdraw].into_iter();
        let found = others.find(|it| Self::WORDS[*it as usize] == word);
        found.unwrap_or(Self::Vote)
    }
}

/// The arguments of a [`Step::Resolve`].
pub fn resolve_args(id: TransactionId, query: Query) -> OwnedArgs {
    StepKind::Resolve.args(id, &[Query::WORDS[query as usize]])
}

/// A position in the lock queues of all groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

impl Ticket {
    /// Stands for the end of the queue. A transaction that waits at only one group needs no reservation.
    pub const NONE: Self = Self(0);
}

/// How a step locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMode {
    /// Fails on a conflict, unless the other locks are about to end.
    Try,
    /// Waits at this position.
    Queue(Ticket),
    /// Only reserves a place in the queue. The reply is its ticket.
    Reserve,
    /// Adds keys to the locks of its transaction.
    More,
    /// Renews the locks of a transaction whose command is running.
    Running,
    /// Renews those of one that waits for other locks.
    Waiting,
    /// Locks nothing, and only shows that the group is available.
    Probe,
    /// Runs KEYS for the transaction that holds the lock. A database and a pattern take the place of the keys. To list only
    /// some, two positions in the order of hashes follow, or the number of keys to draw.
    List,
    /// Returns the log position at which that transaction searches.
    Position,
}

impl LockMode {
    const QUEUE: &[u8] = b"QUEUE";
    const WORDS: [(Self, &[u8]); 8] = [
        (Self::Try, b"TRY"),
        (Self::Reserve, b"RESERVE"),
        (Self::More, b"MORE"),
        (Self::Running, b"RUNNING"),
        (Self::Waiting, b"WAITING"),
        (Self::Probe, b"PROBE"),
        (Self::List, b"LIST"),
        (Self::Position, b"POSITION"),
    ];

    pub fn encode(self) -> Vec<u8> {
        if let Self::Queue(Ticket(number)) = self {
            return [Self::QUEUE, itoa::Buffer::new().format(number).as_bytes()].concat();
        }
        let word = Self::WORDS.iter().find(|it| it.0 == self);
        word.expect("every other mode is a word").1.to_vec()
    }

    /// Splits the third argument of a step into its mode and the options, which begin with a colon.
    pub fn split(word: &[u8]) -> (&[u8], &[u8]) {
        word.split_at(memchr::memchr(b':', word).unwrap_or(word.len()))
    }

    fn parse(word: &[u8]) -> Option<Self> {
        let mode = Self::split(word).0;
        match mode.strip_prefix(Self::QUEUE) {
            Some(digits) => Some(Self::Queue(Ticket(canonical_int(digits)?.try_into().ok()?))),
            None => Some(Self::WORDS.iter().find(|it| it.1 == mode)?.0),
        }
    }
}

/// How a [`Step::Finish`] ends its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Commit,
    Abort,
    /// Its outcome was lost with one of its groups. Applying it could show a write that was refused, and discarding it a value that
    /// was overwritten. So the keys that it changes are deleted, as they are in the group that has restarted.
    Void,
}

impl Ending {
    const VOID: &[u8] = b"void";

    pub fn of(commits: bool) -> Self {
        if commits {
            Self::Commit
        } else {
            Self::Abort
        }
    }

    pub fn parse(word: &[u8]) -> Self {
        match word {
            Self::VOID => Self::Void,
            word => Self::of(word == YES),
        }
    }

    /// The arguments of its step.
    pub fn args(self, id: TransactionId) -> OwnedArgs {
        let word = match self {
            Self::Commit => YES,
            Self::Abort => NO,
            Self::Void => Self::VOID,
        };
        StepKind::Finish.args(id, &[word])
    }
}

/// The options of an RF.STAGE.
#[derive(Debug, PartialEq, Eq)]
pub struct StageHead {
    /// The group's fence, as far as the coordinator knows it.
    pub fence: u64,
    /// The wall-clock time at which the commands ran on unlocked copies, or 0. It comes from the
    /// coordinator's replicas, whose clocks may be wrong.
    pub ran_at: Timestamp,
    /// The transaction has locked its keys earlier, and fails if it has lost them.
    pub is_locked: bool,
    pub wants_replies: bool,
    /// Its commands were sent one by one, so the leader must refuse it if it has no room for one of them.
    pub is_run: bool,
    /// One of these may use a key that an earlier one has pushed to. Blocked clients would have to be served in between.
    pub follows_push: bool,
    /// The reply waits until the vote is on disk.
    pub awaits_sync: bool,
    /// The coordinator has messages, so the reply waits for those of the group's earlier commits.
    pub publishes: bool,
    /// The coordinator also publishes the keyspace events of the commands, which it gets with their replies.
    pub wants_events: bool,
    pub participants: SmallVec<[u32; 8]>,
}

impl StageHead {
    /// The fence and the time (u64 each), a byte of flags, and the participants ([`group_ids`]), all
    /// little-endian.
    pub fn encode(&self) -> Vec<u8> {
        let mut head = [self.fence, self.ran_at.0].map(u64::to_le_bytes).concat();
        head.push(
            u8::from(self.is_locked)
                | u8::from(self.wants_replies) << 1
                | u8::from(self.is_run) << 2
                | u8::from(self.follows_push) << 3
                | u8::from(self.awaits_sync) << 4
                | u8::from(self.publishes) << 5
                | u8::from(self.wants_events) << 6,
        );
        head.extend(group_ids::words(&self.participants).flatten());
        head
    }

    pub fn of(step: &Args) -> Option<Self> {
        let (fence, rest) = step.get(2)?.split_first_chunk()?;
        let (ran_at, rest) = rest.split_first_chunk()?;
        let (flags, shards) = rest.split_first()?;
        Some(Self {
            fence: u64::from_le_bytes(*fence),
            ran_at: Timestamp(u64::from_le_bytes(*ran_at)),
            is_locked: flags & 1 != 0,
            wants_replies: flags & 2 != 0,
            is_run: flags & 4 != 0,
            follows_push: flags & 8 != 0,
            awaits_sync: flags & 16 != 0,
            publishes: flags & 32 != 0,
            wants_events: flags & 64 != 0,
            participants: group_ids::read(shards).collect(),
        })
    }
}

// The replies of steps. RF.STAGE may also reply with the group's fence, as an integer.
/// The group has voted for the transaction. The replies of its commands may be sent instead of this one.
pub const STAGED: &[u8] = b"+STAGED\r\n";
/// The group has applied the transaction.
pub const COMMITTED: &[u8] = b"+COMMITTED\r\n";
/// The group has not voted and never will, or has finished the transaction long ago.
pub const ABORTED: &[u8] = b"+ABORTED\r\n";
/// A key differs from the copy that the commands ran on.
pub const CHANGED: &[u8] = b"+CHANGED\r\n";
/// A key was written since WATCH.
pub const WATCHED: &[u8] = b"+WATCHED\r\n";
/// The sender of a forwarded write has given up on it, so the transaction has aborted.
pub const SETTLED: &[u8] = b"+SETTLED\r\n";

/// Ends a vote that has a serial number. Any other reply ends with a line feed.
const SERIAL_MARK: u8 = b'#';

/// Appends the serial number (u64, little-endian) to the reply of a group that has voted. It may be that of a later vote.
pub fn put_serial(serial: u64, reply: &mut Vec<u8>) {
    reply.extend(serial.to_le_bytes());
    reply.push(SERIAL_MARK);
}

/// A reply without its serial number, and that number.
pub fn split_serial(reply: &[u8]) -> (&[u8], Option<u64>) {
    match (reply.strip_suffix(&[SERIAL_MARK])).and_then(<[u8]>::split_last_chunk) {
        Some((vote, serial)) => (vote, Some(u64::from_le_bytes(*serial))),
        None => (reply, None),
    }
}

// The coordinators of 0.6.0 compare the whole text of these errors.
/// See [`StepError::Lost`].
pub const LOST: &str = "RF.LOST the locks of the transaction are gone";
/// See [`StepError::Taken`].
pub const TAKEN: &str = "RF.TAKEN another transaction has locked a key";
/// [`StepError::Taken`] for a run, if waiting is probably futile.
pub const STALLED: &str = "RF.TAKEN a stalled transaction has locked a key";
/// See [`StepError::Forgotten`].
pub const FORGOTTEN: &str = "RF.FORGOTTEN a shard of the transaction has restarted empty";

/// Why a step has failed, by the code with which its error begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepError {
    /// The locks have expired or were lost with the leadership. The step did nothing.
    Lost,
    /// An attempt to lock without waiting has met a conflict.
    Taken,
    /// The group cannot know its vote: it has restarted empty since the transaction began, or has [voided](Ending::Void) it.
    Forgotten,
    /// The step did nothing, and may succeed later.
    TryAgain,
    /// It may have run.
    Unknown,
    /// It has not reached the group's locks, and the client is told so.
    Unavailable,
    /// Any other error, which is for the client too.
    Other,
}

/// The kind of a step's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// [`STAGED`], or an array: of values, names, or the replies of staged commands.
    Data,
    Committed,
    Aborted,
    Changed,
    Watched,
    Settled,
    /// A ticket, a fence, or 0 and 1 for a question.
    Number(i64),
    Error(StepError),
    /// Anything else, such as `+OK`.
    Done,
}

impl Answer {
    pub fn of(reply: &[u8]) -> Self {
        match reply {
            STAGED | [b'*', ..] => Self::Data,
            COMMITTED => Self::Committed,
            ABORTED => Self::Aborted,
            CHANGED => Self::Changed,
            WATCHED => Self::Watched,
            SETTLED => Self::Settled,
            [b'-', text @ ..] => Self::Error(match text.split(u8::is_ascii_whitespace).next() {
                Some(b"RF.LOST") => StepError::Lost,
                Some(b"RF.TAKEN") => StepError::Taken,
                Some(b"RF.FORGOTTEN") => StepError::Forgotten,
                Some(b"TRYAGAIN") => StepError::TryAgain,
                Some(b"UNKNOWN") => StepError::Unknown,
                Some(b"CLUSTERDOWN" | b"BUSY") => StepError::Unavailable,
                _ => StepError::Other,
            }),
            _ => integer(reply).map_or(Self::Done, Self::Number),
        }
    }

    pub fn error(self) -> Option<StepError> {
        match self {
            Self::Error(error) => Some(error),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: TransactionId = TransactionId(*b"0123456789abcdef");

    /// Logs and the nodes of 0.6.0 depend on these bytes.
    #[test]
    fn steps_keep_their_words() {
        let lock = |mode: LockMode| (StepKind::Lock.args(ID, &[&mode.encode()]), Step::Lock(mode));
        let finish = |ending: Ending| (ending.args(ID), Step::Finish(ending));
        let cases = [
            (lock(LockMode::Try), "RF.LOCK TRY"),
            (lock(LockMode::Queue(Ticket(7))), "RF.LOCK QUEUE7"),
            (lock(LockMode::Reserve), "RF.LOCK RESERVE"),
            (finish(Ending::Commit), "RF.FINISH 1"),
            (finish(Ending::Abort), "RF.FINISH 0"),
            (finish(Ending::Void), "RF.FINISH void"),
            (
                (
                    resolve_args(ID, Query::Replies),
                    Step::Resolve(Query::Replies),
                ),
                "RF.RESOLVE 1",
            ),
        ];
        for ((args, step), text) in cases {
            let args = args.as_args();
            assert_eq!([args.at(0), args.at(2)].join(&b' '), text.as_bytes());
            assert_eq!(Step::of(&args), Some((ID, step)));
        }
    }

    #[test]
    fn a_malformed_step_is_none() {
        for kind in StepKind::ALL {
            assert_eq!(
                crate::registry().find(kind.name().as_bytes()).unwrap().step,
                Some(kind)
            );
            assert_eq!(
                Step::of(&OwnedArgs::new([kind.name(), "short", "TRY"]).as_args()),
                None
            );
        }
        for mode in ["", "WAIT", "QUEUE", "QUEUE-1", "try"] {
            assert_eq!(
                Step::of(&StepKind::Lock.args(ID, &[mode.as_bytes()]).as_args()),
                None
            );
        }
        assert_eq!(
            Step::of(&StepKind::Stage.args(ID, &[b"short"]).as_args()),
            None
        );
    }

    #[test]
    fn an_error_is_known_by_its_code() {
        let error = |text: &str| Answer::of(format!("-{text}\r\n").as_bytes()).error();
        let known = [StepError::Lost, StepError::Taken, StepError::Forgotten].map(Some);
        assert_eq!([LOST, TAKEN, FORGOTTEN].map(error), known);
        assert_eq!(error("UNKNOWN"), Some(StepError::Unknown));
        assert_eq!(error("BUSYKEY UNKNOWN"), Some(StepError::Other));
    }
}
