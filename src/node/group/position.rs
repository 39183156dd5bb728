//! RF.POSITION: a place in a group's log that covers every acknowledged write. A replica that has reached it may serve
//! a linearizable read of the whole group, as with Raft's ReadIndex.

use ringfort_cluster::{Index, ReplicaId, SlotSet, Term};
use ringfort_commands::Call;
use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::Reply;
use ringfort_search::Clock;
use ringfort_store::Timestamp;

use super::GroupReplica;

#[derive(Clone, Copy)]
pub struct Position {
    applied: (Index, Term),
    /// Indexes start over when a group is reset, but replica IDs do not.
    leader: ReplicaId,
    /// Only the leader's clock decides what has expired.
    pub clock: Clock,
}

impl Position {
    /// `None` for an error reply.
    pub fn read(reply: &[u8]) -> Option<Self> {
        let mut reader = ReplyReader::new(reply);
        reader.array()?;
        let mut next = || reader.int().map(|it| it as u64);
        Some(Self {
            applied: (Index(next()?), Term(next()?)),
            leader: ReplicaId(next()?),
            clock: Clock {
                shard: Timestamp(next()?),
                wall: Timestamp(next()?),
            },
        })
    }
}

impl GroupReplica {
    /// Valid at a leader that may read, and has no decided transaction to apply. `now` is the group's time.
    pub(crate) fn position(&self, now: Timestamp) -> Position {
        let clock = Clock {
            shard: now,
            wall: self.databases.wall_at(now),
        };
        Position {
            applied: self.applied,
            leader: self.replica.id(),
            clock,
        }
    }

    pub(super) fn reply_with_position(&self, call: &Call, reply: &mut Reply) {
        let Position {
            applied: (index, term),
            leader,
            clock,
        } = self.position(call.now);
        reply.array(5);
        for number in [index.0, term.0, leader.0, clock.shard.0, clock.wall.0] {
            reply.int(number as i64);
        }
    }

    /// Returns whether the position has committed more entries here. The leader would say so only with its next message.
    pub(crate) fn learn_commit(&mut self, position: &Position) -> bool {
        self.standing.is_held && self.replica.learn_commit(position.leader, position.applied)
    }

    pub(crate) fn has_reached(&self, position: &Position) -> bool {
        let is_same_log =
            [Some(self.replica.id()), self.replica.leader()].contains(&Some(position.leader));
        self.standing.is_held
            && is_same_log
            && self.applied.0 >= position.applied.0
            && !self.is_paused()
    }

    /// Whether its data has the keys of exactly these slots.
    pub(crate) fn has_keys_of(&self, slots: &SlotSet) -> bool {
        self.slots() == slots && self.frozen_for().is_none() && self.taken_by().is_none()
    }
}
