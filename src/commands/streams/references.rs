//! The policies for deleting entries that consumer groups still reference (KEEPREF, DELREF, ACKED).

use ringfort_store::{StreamBound, StreamId, StreamLog};

use crate::Call;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum References {
    /// Delete the entry, but leave it in the pending lists.
    Keep,
    /// Also remove it from the pending lists.
    Delete,
    /// Delete it only if every group has read and acknowledged it.
    Acked,
}

impl References {
    /// Parses the option at argument `at`, if there is one.
    pub fn parse(call: &Call, at: usize) -> Option<Self> {
        match () {
            () if call.is_word(at, "KEEPREF") => Some(References::Keep),
            () if call.is_word(at, "DELREF") => Some(References::Delete),
            () if call.is_word(at, "ACKED") => Some(References::Acked),
            () => None,
        }
    }

    /// Whether an entry may be deleted.
    pub fn allows(self, stream: &StreamLog, id: StreamId) -> bool {
        self != References::Acked || !is_wanted(stream, id)
    }

    /// Applies the policy to the pending lists. Call this when an entry is deleted.
    pub fn release(self, stream: &mut StreamLog, id: StreamId) {
        if self == References::Delete {
            stream.groups_mut().for_each(|group| {
                group.acknowledge(id);
            });
        }
    }

    /// Like [`StreamLog::trim`], but entry by entry. A non-zero `at_most` bounds the work: trimming stops before a node
    /// that might exceed it.
    pub fn trim(self, stream: &mut StreamLog, bound: StreamBound, at_most: usize) -> usize {
        let mut trimmed = 0;
        let mut from = Some(StreamId::MIN);
        while let Some((node, ids)) = from.and_then(|from| stream.ids_of_node(from)) {
            if at_most > 0 && trimmed + ids.len() > at_most {
                break;
            }
            for id in ids {
                let is_reached = match bound {
                    StreamBound::Length(length) => stream.len() <= length,
                    StreamBound::First(first) => id >= first,
                };
                if is_reached {
                    return trimmed;
                }
                if self.allows(stream, id) {
                    stream.delete(id);
                    self.release(stream, id);
                    trimmed += 1;
                }
            }
            from = node.next();
        }
        trimmed
    }
}

/// Whether any group has yet to read or acknowledge an entry.
fn is_wanted(stream: &StreamLog, id: StreamId) -> bool {
    let mut groups = stream.groups();
    groups.any(|(_, group)| group.last_id < id || group.is_pending(id))
}
