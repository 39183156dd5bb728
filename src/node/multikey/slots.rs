//! CLUSTER COUNTKEYSINSLOT, GETKEYSINSLOT and SLOT-STATS. Groups are walked in slices, so that a
//! large one does not stall other clients.

use std::collections::BTreeMap;

use ringfort_cluster::{slot_of, GroupId, GroupMap, Slot};
use ringfort_commands::cluster::SlotRange;
use ringfort_commands::search::POSITION;

use ringfort_commands::cluster::SlotStatsQuery;
use ringfort_protocol::{OwnedArgs, Proto, Reply};
use ringfort_store::Timestamp;

use crate::context::{Context, Dispatcher};
use crate::group::position::Position;
use crate::group::GroupReplica;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;

/// Keys per slice, rounded up to a whole segment.
const SLICE_KEYS: usize = 8_192;

/// A query about slots that runs in slices.
pub trait SlotQuery: Send + 'static {
    /// The group of the next slice; `None` at the end.
    fn next_group(&mut self, map: &GroupMap) -> Option<GroupId>;

    /// Runs one slice on that group. A key that exists throughout the walk is seen exactly once.
    fn step(&mut self, group: &GroupReplica, map: &GroupMap, now: Timestamp);

    fn reply(self) -> Vec<u8>;
}

/// Asks for the position that a follower of `group` must have reached before a walk. `then` gets the reply.
pub fn ask_position(
    host: &mut impl Dispatcher,
    group: GroupId,
    then: impl FnOnce(&[u8]) + Send + 'static,
) {
    let (args, target) = (
        OwnedArgs::new([POSITION]),
        host.cx_mut().io.call_back(Box::new(then)),
    );
    host.send(
        &Invocation::for_reply(&target, CommandLine::of(args.as_args()), 0),
        group,
        target,
    );
}

/// Whether the replica at `place` has every write that was acknowledged before that reply.
pub fn has_reached(cx: &mut Context, place: usize, reply: &[u8]) -> bool {
    Position::read(reply).is_some_and(|position| {
        if cx.groups[place].learn_commit(&position) {
            cx.mark_ready(place);
        }
        cx.groups[place].has_reached(&position)
    })
}

/// A walk over the keys of a slot.
pub struct SlotWalk {
    slot: u16,
    database: u16,
    /// `None` if the keys are only counted.
    keys_max: Option<usize>,
    /// The hash at which to resume; `None` at the end.
    cursor: Option<u64>,
    found: usize,
    keys: Vec<u8>,
}

impl SlotWalk {
    /// Lists at most `keys_max` keys of a slot, or counts them.
    pub fn new(slot: u16, database: u16, keys_max: Option<usize>) -> Self {
        Self {
            slot,
            database,
            keys_max,
            cursor: Some(0),
            found: 0,
            keys: Vec::new(),
        }
    }

    fn is_full(&self) -> bool {
        self.keys_max.is_some_and(|keys_max| self.found >= keys_max)
    }

    fn take(&mut self, key: &[u8]) {
        if self.is_full() || slot_of(key).0 != self.slot {
            return;
        }
        self.found += 1;
        if self.keys_max.is_some() {
            Reply::new(&mut self.keys, Proto::Resp2).bulk(key);
        }
    }
}

impl SlotQuery for SlotWalk {
    fn reply(self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Proto::Resp2);
        match self.keys_max {
            None => reply.int(self.found as i64),
            Some(_) => {
                reply.array(self.found);
                reply.raw(&self.keys);
            }
        }
        out
    }

    fn next_group(&mut self, map: &GroupMap) -> Option<GroupId> {
        let is_done = self.cursor.is_none() || self.is_full();
        (!is_done).then(|| map.group_of(Slot(self.slot)))
    }

    fn step(&mut self, group: &GroupReplica, map: &GroupMap, now: Timestamp) {
        // The group may just have been split.
        let is_owner = map.group_of(Slot(self.slot)) == group.id;
        let Some(cursor) = self.cursor.filter(|_| is_owner) else {
            return;
        };
        let keyspace = group.databases.keyspace(self.database);
        let now = group.read_clock(now);
        self.cursor = keyspace.scan(cursor, SLICE_KEYS, now, |key, _| self.take(key));
    }
}

/// A walk over the keys of many slots, group by group.
pub struct SlotCounts {
    query: SlotStatsQuery,
    group: GroupId,
    /// The position in `group`; `None` before its first slice.
    cursor: Option<u64>,
    /// The key count of each requested slot of which this node is the master.
    keys: BTreeMap<u16, u32>,
}

impl SlotCounts {
    pub fn new(query: SlotStatsQuery, own: &[SlotRange]) -> Self {
        let slots = own
            .iter()
            .flat_map(|it| it.first.max(query.first)..=it.last.min(query.last));
        let keys = slots.map(|slot| (slot, 0)).collect();
        Self {
            query,
            group: GroupId(0),
            cursor: None,
            keys,
        }
    }
}

impl SlotQuery for SlotCounts {
    fn reply(self) -> Vec<u8> {
        self.query.answer(self.keys.into_iter().collect())
    }

    fn next_group(&mut self, map: &GroupMap) -> Option<GroupId> {
        let is_requested = |group| {
            let mut ranges = map.slots(group).into_iter().flat_map(|it| it.ranges());
            ranges.any(|&(first, last)| self.keys.range(first..=last).next().is_some())
        };
        self.group = map
            .serving()
            .iter()
            .copied()
            .find(|&group| group >= self.group && is_requested(group))?;
        Some(self.group)
    }

    fn step(&mut self, group: &GroupReplica, _: &GroupMap, now: Timestamp) {
        let keyspace = group.databases.keyspace(self.query.database);
        let now = group.read_clock(now);
        let cursor = self.cursor.unwrap_or(0);
        let keys = &mut self.keys;
        self.cursor = keyspace.scan(cursor, SLICE_KEYS, now, |key, _| {
            if let Some(count) = keys.get_mut(&slot_of(key).0) {
                *count += 1;
            }
        });
        if self.cursor.is_none() {
            self.group = self.group.next();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_walk_takes_the_keys_of_its_slot_up_to_the_limit() {
        let map = GroupMap::new(16384).unwrap();
        let is_done = |walk: &mut SlotWalk| walk.next_group(&map).is_none();
        let mut walk = SlotWalk::new(12182, 0, Some(2));
        for key in [&b"foo"[..], b"bar", b"{foo}1", b"{foo}2"] {
            walk.take(key);
        }
        assert!(is_done(&mut walk));
        assert_eq!(walk.reply(), b"*2\r\n$3\r\nfoo\r\n$6\r\n{foo}1\r\n");
        let mut walk = SlotWalk::new(12182, 0, None);
        for key in [&b"foo"[..], b"bar", b"{foo}1"] {
            walk.take(key);
        }
        assert!(!is_done(&mut walk));
        assert_eq!(walk.reply(), b":2\r\n");
        assert_eq!(SlotWalk::new(1, 0, Some(0)).reply(), b"*0\r\n");
        assert!(is_done(&mut SlotWalk::new(1, 0, Some(0))));
    }
}
