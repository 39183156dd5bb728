//! An EXEC with commands that cannot be part of its commit, and how their replies are put in place. Plain data.

use super::orders::MigrateOrder;
use std::collections::BTreeMap;
use std::ops::Range;

use ringfort_protocol::replies::elements;
use ringfort_protocol::{OwnedArgs, Proto, ReplyLimit, GROWN_FROM_BYTES};

use crate::framework::session::ReplyMode;
use crate::Topic;

/// What the connection has to run for an EXEC, in this order. Nothing in `after` runs unless `commit` has succeeded.
#[derive(Clone, Debug)]
pub struct Steps {
    pub before: Vec<Aside>,
    /// All guards and all commands on keys. Its reply has a placeholder for each aside.
    pub commit: Packed,
    /// Whether `commit` has scripts that were prepared while one group had all keys.
    pub has_scripts_for_one_group: bool,
    /// The commands in `commit` that the connection completes while that is paused, in order.
    pub paused_for: Vec<PausedFor>,
    pub after: Vec<Aside>,
    /// Whether one of `before` may change something. EXEC then has to report that, whatever becomes of `commit`.
    pub changes_before: bool,
    /// Whether commands on keys follow a CLIENT TRACKING, which does not cover them.
    pub has_untracked_keys: bool,
    /// The subscriptions that are registered ahead of their commands.
    pub reservations: Vec<Reservation>,
    /// The number of elements in the reply.
    pub replies: usize,
    /// It has one command, which the client has sent without MULTI.
    pub is_bare: bool,
    /// The connection's database, protocol and CLIENT REPLY mode after the transaction.
    pub database: u16,
    pub proto: Proto,
    pub mode: ReplyMode,
    /// For MONITOR, if a guard can still abort the transaction.
    pub report: Option<Report>,
}

/// A command that [pauses](super::pauses) the commit.
#[derive(Clone, Debug)]
pub enum PausedFor {
    Search(Aside),
    /// With its index in the reply of EXEC.
    Migration(usize, Box<MigrateOrder>),
    /// The [mark](crate::transactions::messages) at this index.
    Messages(usize),
}

/// A channel or pattern that a transaction subscribes to.
#[derive(Clone, Debug)]
pub struct Reservation {
    pub topic: Topic,
    pub name: Vec<u8>,
    /// False if a later command of the transaction unsubscribes.
    pub stays: bool,
}

/// A command of a transaction that runs by itself, before or after the commit.
#[derive(Clone, Debug)]
pub struct Aside {
    /// Its index in the reply of EXEC.
    pub place: usize,
    pub database: u16,
    pub args: OwnedArgs,
    pub task: AsideTask,
}

/// What the connection does for an [`Aside`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AsideTask {
    Run,
    /// It is a flush. The commit removes the keys, and only the search indexes are left to drop.
    DropIndexes,
    /// It is an EVAL in the commit, whose script is left to be cached.
    KeepScript,
}

/// The replies of the asides that have run.
pub struct AsideReplies {
    /// One block, whose pages are released as soon as it is freed.
    bytes: Vec<u8>,
    by_place: BTreeMap<usize, Range<usize>>,
    /// What is left for further ones.
    room: ReplyLimit,
}

impl AsideReplies {
    pub fn within(room: ReplyLimit) -> Self {
        Self {
            bytes: Vec::new(),
            by_place: BTreeMap::new(),
            room,
        }
    }

    pub fn add(&mut self, aside: &Aside, reply: Vec<u8>) {
        let reply = self.room.charge(reply);
        // CLIENT REPLY OFF has no reply, but the array needs an element.
        self.put(
            aside.place,
            if reply.is_empty() { b"+OK\r\n" } else { &reply },
        );
    }

    /// Adds replies by their places.
    pub fn extend(&mut self, replies: BTreeMap<usize, Vec<u8>>) {
        for (place, reply) in replies {
            self.put(place, &reply);
        }
    }

    fn put(&mut self, place: usize, reply: &[u8]) {
        let range = self.bytes.len()..self.bytes.len() + reply.len();
        if range.end > self.bytes.capacity().max(GROWN_FROM_BYTES) {
            // Each doubling would leave the old pages resident. Without the room, it grows as usual.
            let _ = (self.bytes).try_reserve(self.room.bytes().saturating_add(GROWN_FROM_BYTES));
        }
        self.bytes.extend_from_slice(reply);
        self.by_place.insert(place, range);
    }

    pub fn has(&self, aside: &Aside) -> bool {
        self.by_place.contains_key(&aside.place)
    }
}

impl Steps {
    /// Whether the reply of `commit` says that its commands have run.
    pub fn has_committed(commit_reply: &[u8]) -> bool {
        commit_reply.starts_with(b"*") && !commit_reply.starts_with(b"*-")
    }

    /// The reply of EXEC.
    pub fn reply(&self, commit_reply: Vec<u8>, asides: &AsideReplies) -> Vec<u8> {
        let committed = Self::has_committed(&commit_reply).then(|| elements(&commit_reply));
        let committed = committed.flatten();
        if committed.is_none() && !self.changes_before {
            return commit_reply;
        }
        let mut out = match self.is_bare {
            true => Vec::new(),
            false => format!("*{}\r\n", self.replies).into_bytes(),
        };
        out.reserve(commit_reply.len() + asides.bytes.len());
        for place in 0..self.replies {
            let packed = committed.as_ref().and_then(|it| it.get(place).copied());
            let own = asides
                .by_place
                .get(&place)
                .map(|it| &asides.bytes[it.clone()]);
            out.extend_from_slice(own.or(packed).unwrap_or(&commit_reply));
        }
        out
    }
}

/// The lines of an EXEC.
#[derive(Clone, Debug)]
pub struct Report {
    /// Those of its commands and its own.
    pub committed: Vec<Vec<u8>>,
    /// Its own, in the database in which it began.
    pub aborted: Vec<u8>,
    /// Whether it runs scripts, whose calls have to follow these lines.
    pub has_scripts: bool,
}

/// An RF.EXEC or one of its variants.
#[derive(Clone, Debug)]
pub struct Packed {
    pub database: u16,
    pub args: OwnedArgs,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply_of(changes_before: bool, commit_reply: &str) -> String {
        let args = OwnedArgs::default();
        let aside = Aside {
            place: 1,
            database: 0,
            args: args.clone(),
            task: AsideTask::Run,
        };
        let mut asides = AsideReplies::within(ReplyLimit::NONE);
        asides.add(&aside, b":7\r\n".to_vec());
        let steps = Steps {
            before: vec![aside],
            commit: Packed { database: 0, args },
            has_scripts_for_one_group: false,
            paused_for: Vec::new(),
            after: Vec::new(),
            changes_before,
            has_untracked_keys: false,
            reservations: Vec::new(),
            proto: Proto::Resp2,
            replies: 3,
            is_bare: false,
            database: 0,
            mode: ReplyMode::On,
            report: None,
        };
        let reply = steps.reply(commit_reply.replace(' ', "\r\n").into(), &asides);
        String::from_utf8(reply).unwrap().replace("\r\n", " ")
    }

    #[test]
    fn asides_keep_their_places_and_a_failure_hides_only_those_that_changed_nothing() {
        assert_eq!(reply_of(false, "*3 *1 :1 + :2 "), "*3 *1 :1 :7 :2 ");
        for failure in ["-UNKNOWN ", "*-1 ", "_ "] {
            assert_eq!(reply_of(false, failure), failure);
        }
        assert_eq!(reply_of(true, "-UNKNOWN "), "*3 -UNKNOWN :7 -UNKNOWN ");
    }
}
