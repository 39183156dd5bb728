//! What a group stores so that transactions stay whole after a power cut (docs/design/power-cuts.md): the parts that other groups may
//! still lose, and three numbers. They are in an internal keyspace, so they are replicated like any key. The commands define the encoding.

use std::borrow::Cow;

use super::transactions::FENCE;
use super::{Databases, Deadline, Timestamp};

/// Nothing here expires, so the time does not matter.
const ANY_TIME: Timestamp = Timestamp(0);
/// The group's id (u32, little-endian) follows.
const PARTS: &[u8] = b"parts";

/// Each starts at 0, and only rises.
#[derive(Clone, Copy)]
pub enum RedoNumber {
    /// The serial number of the group's last vote.
    LastVote,
    /// Votes with a lower number were open when another group asked for its lost parts.
    TrustedFrom,
    /// A Raft term in which the group lacked no part.
    WholeIn,
}

impl RedoNumber {
    fn key(self) -> &'static [u8] {
        match self {
            Self::LastVote => b"votes",
            Self::TrustedFrom => b"trusted",
            Self::WholeIn => b"whole",
        }
    }
}

fn key_of(group: u32) -> Vec<u8> {
    [PARTS, &group.to_le_bytes()].concat()
}

impl Databases {
    pub fn redo_number(&self, which: RedoNumber) -> u64 {
        self.number(which.key())
    }

    pub fn raise_redo_number(&mut self, which: RedoNumber, to: u64) {
        self.raise_number(which.key(), to);
    }

    pub(super) fn raise_number(&mut self, key: &[u8], to: u64) {
        if to > self.number(key) {
            (self.wall).set_int(key, to as i64, Deadline::None, ANY_TIME);
        }
    }

    /// Records that the group lacks no part in this term. Its fence rises above all that it can have had, and lost, before.
    pub fn set_whole_in(&mut self, term: u64) {
        let terms = term.saturating_sub(self.redo_number(RedoNumber::WholeIn));
        self.raise_redo_number(RedoNumber::WholeIn, term);
        self.raise_number(FENCE, self.fence() + (u64::from(terms as u16) << 24));
    }

    /// The groups whose parts it keeps, in ascending order, each with their size.
    pub fn groups_with_parts(&self) -> Vec<(u32, usize)> {
        let mut groups = Vec::new();
        self.wall.for_each(ANY_TIME, |key, value, _| {
            let id = key.strip_prefix(PARTS).and_then(|it| it.try_into().ok());
            groups.extend(id.map(|it| (u32::from_le_bytes(it), value.bytes())));
        });
        groups.sort_unstable();
        groups
    }

    pub fn parts_of(&self, group: u32) -> Cow<'_, [u8]> {
        let found = self.wall.peek_str(&key_of(group), ANY_TIME).ok().flatten();
        found.map(|it| it.to_bytes()).unwrap_or_default()
    }

    pub fn add_parts(&mut self, group: u32, parts: &[u8]) {
        let key = key_of(group);
        let added = (self.wall).edit_str(&key, ANY_TIME, |it| it.extend_from_slice(parts));
        added.expect("parts are a string");
    }

    pub fn drop_parts(&mut self, group: u32) {
        self.wall.remove(&key_of(group), ANY_TIME);
    }
}
