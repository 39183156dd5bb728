//! The record with which a feed announces a new group. It follows the parent's entry that caused the
//! split, and precedes the child's entries, so a reader needs no topology to follow a split.
//!
//! It is an empty entry of the child, with the index and term at which the child begins:
//!
//! ```text
//! data     "split of" | parent, in the encoding of `wide`
//! ```

use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::{wide, GroupId, Index, LogEntry, Term};

use super::feed::FedEntry;

const PREFIX: &[u8] = b"split of";

/// A group was split off its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitRecord {
    pub parent: GroupId,
    pub child: GroupId,
    /// The parent's entry that caused the split. The child's log continues after it.
    pub index: Index,
    pub term: Term,
}

impl SplitRecord {
    /// `None` for an entry of a log.
    pub fn of(fed: &FedEntry) -> Option<Self> {
        let entry = &fed.entry;
        let mut rest = entry.data.strip_prefix(PREFIX)?;
        let parent = GroupId(wide::take(&mut rest).filter(|_| rest.is_empty())?);
        (entry.kind == EntryKind::Empty && parent < fed.group).then_some(Self {
            parent,
            child: fed.group,
            index: entry.index,
            term: entry.term,
        })
    }

    /// The entry, which belongs to the child.
    pub fn to_entry(self) -> LogEntry {
        let mut data = PREFIX.to_vec();
        wide::put(&mut data, self.parent.0);
        LogEntry {
            index: self.index,
            term: self.term,
            kind: EntryKind::Empty,
            data: data.into(),
        }
    }
}
