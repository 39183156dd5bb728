//! Keeps a forwarded write from taking effect after a later command of its connection.
//!
//! A leader logs no write that it refuses, for example with `OOM`. If such a reply is lost, the write has no record, like one that never
//! arrived. It must not be sent again if the leader has gone on to apply a write that belongs after it.

use std::collections::BTreeSet;

use super::Sent;

/// Whether each of `lost`, which are in submission order, is such a write. Each comes with whether
/// it may have been applied.
pub(super) fn overtaken<'a>(lost: impl DoubleEndedIterator<Item = (&'a Sent, bool)>) -> Vec<bool> {
    let (mut writers, mut has_anchor, mut overtaken) = (BTreeSet::new(), false, Vec::new());
    for (Sent { held, record, .. }, may_be_applied) in lost.rev() {
        let is_write = held.is_write() && record.is_some();
        if is_write && may_be_applied {
            writers.extend(held.connection());
            has_anchor |= held.is_anchor();
        }
        let must_follow = match held.connection() {
            // Other clients' writes pass it at the leader, and its own connection waits for it.
            _ if held.may_block() => false,
            Some(connection) => has_anchor || writers.contains(&connection),
            None => held.is_anchor() && (has_anchor || !writers.is_empty()),
        };
        overtaken.push(is_write && !may_be_applied && must_follow);
    }
    overtaken.reverse();
    overtaken
}
