//! Batches string keys by slot. One command for hundreds of keys of one shard takes a third of the
//! server time of one command per key across all shards.

use ringfort_cluster::slot_of;

use crate::link::{put_number, put_word};

/// The number of groups of adjacent slots. It equals a cluster's default number of shards.
const GROUPS: usize = 64;
const SLOTS_EACH: usize = 16_384 / GROUPS;
/// The limits of one command: large enough to amortize nearly all per-command overhead, and small enough not to stall
/// other clients.
const KEYS_MAX: u32 = 500;
const BYTES_MAX: usize = 64 << 10;

/// Keys and values, encoded as command arguments.
#[derive(Default)]
struct KeyGroup {
    words: Vec<u8>,
    keys: u32,
}

/// Strings that wait to be batched with others of the same slot range.
pub struct KeyGroups {
    groups: Vec<KeyGroup>,
}

impl Default for KeyGroups {
    fn default() -> Self {
        Self {
            groups: std::iter::repeat_with(KeyGroup::default)
                .take(GROUPS)
                .collect(),
        }
    }
}

/// The index of a group that is ready to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FullGroup(usize);

impl KeyGroups {
    /// Adds a string. If that fills its group, returns the group, which the caller must now [write](Self::write).
    pub fn add(&mut self, key: &[u8], string: &[u8]) -> Option<FullGroup> {
        let at = usize::from(slot_of(key).0) / SLOTS_EACH;
        let group = &mut self.groups[at];
        put_word(&mut group.words, key);
        put_word(&mut group.words, string);
        group.keys += 1;
        (group.keys >= KEYS_MAX || group.words.len() >= BYTES_MAX).then_some(FullGroup(at))
    }

    /// Any non-empty group.
    pub fn any(&self) -> Option<FullGroup> {
        self.groups
            .iter()
            .position(|group| group.keys > 0)
            .map(FullGroup)
    }

    /// How many keys a group has.
    pub fn keys(&self, FullGroup(at): FullGroup) -> u32 {
        self.groups[at].keys
    }

    /// Appends the command for a group, and empties the group. Without `replaces`, the command sets none of its keys if
    /// any of them exists.
    pub fn write(&mut self, FullGroup(at): FullGroup, replaces: bool, out: &mut Vec<u8>) {
        let group = &mut self.groups[at];
        put_number(out, b'*', 1 + 2 * group.keys as usize);
        put_word(out, if replaces { b"MSET" } else { b"MSETNX" });
        out.extend_from_slice(&group.words);
        group.words.clear();
        group.words.shrink_to(2 * BYTES_MAX);
        group.keys = 0;
    }
}
