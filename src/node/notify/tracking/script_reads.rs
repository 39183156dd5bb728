//! Tracks the keys that scripts read without declaring them. These are known only after the script has run, perhaps on another node,
//! which then reports them. Meanwhile they may have changed, so the client's worker keeps the latest changes to compare them with.

use std::collections::VecDeque;
use std::sync::Arc;

use ringfort_cluster::NodeId;
use ringfort_commands::tally::ScriptReads;

use super::KeyChanges;
use crate::notify::wire::NotifyRecord;
use crate::notify::{run_actions, NotifyHost};
use crate::reply::io::ChangedBy;

/// The memory for recent changes. If more happen during a script, all keys that it has read are invalidated at once.
const RECENT_BYTES_MAX: usize = 2 << 20;
/// What a changed key, or a batch of them, takes in addition to the names.
const OVERHEAD_BYTES: usize = 48;

/// The last batches of changes that a worker was notified of. A *position* counts batches.
#[derive(Default)]
pub(super) struct RecentChanges {
    /// Each with its size.
    batches: VecDeque<(Arc<KeyChanges>, usize)>,
    bytes: usize,
    dropped: u64,
}

impl RecentChanges {
    pub fn position(&self) -> u64 {
        self.dropped + self.batches.len() as u64
    }

    pub fn push(&mut self, changes: &Arc<KeyChanges>) {
        let names = changes.keys.iter().map(|it| it.0.len() + OVERHEAD_BYTES);
        let bytes = OVERHEAD_BYTES + names.sum::<usize>();
        self.batches.push_back((changes.clone(), bytes));
        self.bytes += bytes;
        while self.bytes > RECENT_BYTES_MAX {
            self.bytes -= self.batches.pop_front().map_or(self.bytes, |it| it.1);
            self.dropped += 1;
        }
    }

    /// The changes after a position. `None` if some are forgotten.
    pub fn since(&self, position: u64) -> Option<impl Iterator<Item = &(Box<[u8]>, ChangedBy)>> {
        let kept = position.checked_sub(self.dropped)? as usize;
        let later = (kept <= self.batches.len()).then(|| self.batches.range(kept..))?;
        Some(later.flat_map(|it| &it.0.keys))
    }
}

/// Reports the reads of the scripts that have run here to their clients' workers.
#[cold]
pub(crate) fn report(worker: &mut impl NotifyHost) {
    for reads in std::mem::take(&mut worker.cx_mut().io.queues.script_reads) {
        let (_, links) = worker.notifier();
        let (client, since) = (reads.reader.client, reads.reader.since);
        if client.node == links.cx.shared.node_id().0 {
            deliver(worker, reads);
        } else if let Some(peers) = links.peers {
            let records = reads.keys.iter().map(|key| NotifyRecord::Read {
                client: client.id,
                since,
                key,
            });
            // A node that misses these invalidates everything.
            peers.push_changes(NodeId(client.node), reads.are_too_many, records);
            links.cx.flush_wanted = true;
        }
    }
    run_actions(worker);
}

/// Passes the reads of a client of this node to its worker.
pub(in crate::notify) fn deliver(worker: &mut impl NotifyHost, reads: ScriptReads) {
    let Some(client) = worker.cx().shared.clients.get(reads.reader.client.id) else {
        return;
    };
    worker.task(client.worker, move |there| {
        let (notifier, links) = there.notifier();
        notifier.caches.note_script_reads(&reads, &links.cx.io);
        run_actions(there);
    });
    worker.cx_mut().flush_wanted = true;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_since_a_position_are_all_known_or_not_at_all() {
        let batch = |key: &[u8]| {
            let keys = vec![(key.into(), ChangedBy::Anybody)];
            Arc::new(KeyChanges { keys, all: false })
        };
        let mut recent = RecentChanges::default();
        recent.push(&batch(b"before"));
        let position = recent.position();
        recent.push(&batch(b"after"));
        let keys = Vec::from_iter(recent.since(position).unwrap().map(|it| &it.0[..]));
        assert_eq!(keys, [b"after"]);
        recent.push(&batch(&vec![0; RECENT_BYTES_MAX]));
        assert!(recent.since(position).is_none());
        assert_eq!(recent.since(recent.position()).unwrap().count(), 0);
    }
}
