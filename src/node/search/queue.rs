//! What an index has yet to apply, and for which slots it is complete. Knows no threads.

use std::collections::BTreeMap;

use ringfort_cluster::SlotSet;
use ringfort_store::SharedDocument;

pub(super) type Documents = Vec<(Box<[u8]>, Option<SharedDocument>)>;
/// Only the latest value of each key, so that it stays bounded when indexing lags.
type Latest = BTreeMap<Box<[u8]>, Option<SharedDocument>>;

#[derive(Default)]
pub(super) struct Queue {
    /// Applied all at once, so that no query sees a part of a log entry.
    changes: Latest,
    /// The slots whose documents are to be hidden after `changes`.
    to_hide: SlotSet,
    /// Their slots overlap neither each other nor `complete`.
    scans: Vec<Scan>,
    /// The slots for which the index lacks only `changes`.
    complete: SlotSet,
}

/// The documents that a scan has found. They are applied in slices, so that queries of other slots go on.
pub(super) struct Scan {
    token: u64,
    slots: SlotSet,
    documents: Latest,
    found: usize,
    /// The share of the keyspace that it has visited.
    visited: f64,
}

/// To be applied in the order of the fields.
pub(super) struct Batch {
    pub changes: Latest,
    pub to_hide: SlotSet,
    pub scanned: Documents,
}

impl Queue {
    pub fn push_changes(&mut self, documents: Documents) {
        for (key, document) in documents {
            let mut queue = &mut self.changes;
            if let Some(scan) = self.scans.iter_mut().find(|it| it.slots.contains_key(&key)) {
                scan.documents.remove(&key);
                if self.to_hide.contains_key(&key) {
                    queue = &mut scan.documents;
                }
            }
            queue.insert(key, document);
        }
    }

    /// Drops what it knows of these slots. Returns the scans that this ends, which may take long to free.
    pub fn forget(&mut self, slots: &SlotSet) -> Vec<Scan> {
        self.complete = self.complete.without(slots);
        self.to_hide = self.to_hide.union(slots);
        for scan in &mut self.scans {
            scan.slots = scan.slots.without(slots);
        }
        self.scans
            .extract_if(.., |it| it.slots.is_empty())
            .collect()
    }

    /// The slots must have been [forgotten](Queue::forget).
    pub fn begin_scan(&mut self, token: u64, slots: SlotSet) {
        self.scans.push(Scan {
            token,
            slots,
            documents: Latest::new(),
            found: 0,
            visited: 0.0,
        });
    }

    pub fn push_scanned(&mut self, token: u64, mut documents: Documents, visited: f64) {
        if let Some(scan) = self.scans.iter_mut().find(|it| it.token == token) {
            documents.retain(|it| scan.slots.contains_key(&it.0));
            (scan.found, scan.visited) = (scan.found + documents.len(), visited);
            scan.documents.extend(documents);
        }
    }

    pub fn is_complete(&self, slots: &SlotSet) -> bool {
        self.complete.includes(slots)
    }

    /// Those of the slots that no scan has visited to its end.
    pub fn unscanned(&self, slots: &SlotSet) -> SlotSet {
        let ended = self.scans.iter().filter(|it| it.has_ended());
        ended.fold(slots.without(&self.complete), |rest, it| {
            rest.without(&it.slots)
        })
    }

    /// The number of scanned documents that must be applied before these slots are complete.
    pub fn backlog(&self, slots: &SlotSet) -> usize {
        let scans = self.scans.iter().filter(|it| it.slots.overlaps(slots));
        scans.map(|it| it.documents.len()).sum()
    }

    /// The slots that are complete or being scanned.
    pub fn slots(&self) -> SlotSet {
        self.scans
            .iter()
            .fold(self.complete.clone(), |all, it| all.union(&it.slots))
    }

    /// How many of these slots are indexed. Those of a scan count in part.
    pub fn indexed(&self, slots: &SlotSet) -> f64 {
        let common = |other| (slots.len() - slots.without(other).len()) as f64;
        let in_part = self.scans.iter().map(|it| {
            let applied = it.found.saturating_sub(it.documents.len()) as f64;
            common(&it.slots) * it.visited * applied / (it.found + 1) as f64
        });
        common(&self.complete) + in_part.sum::<f64>()
    }

    pub fn is_hiding(&self) -> bool {
        !self.to_hide.is_empty()
    }

    pub fn has_scans(&self) -> bool {
        !self.scans.is_empty()
    }

    pub fn has_batch(&self) -> bool {
        let has_scanned = |it: &Scan| it.has_ended() || !it.documents.is_empty();
        !self.changes.is_empty() || self.is_hiding() || self.scans.iter().any(has_scanned)
    }

    /// Takes all changes, and up to `scanned_max` documents from the scans of `slots`.
    pub fn take(&mut self, slots: &SlotSet, mut scanned_max: usize) -> Batch {
        let mut scanned = Documents::new();
        for scan in self.scans.iter_mut().filter(|it| it.slots.overlaps(slots)) {
            let count = scan.documents.len().min(scanned_max);
            let taken = std::iter::from_fn(|| scan.documents.pop_first()).take(count);
            scanned.extend(taken.filter(|it| scan.slots.contains_key(&it.0)));
            scanned_max -= count;
        }
        for scan in self
            .scans
            .extract_if(.., |it| it.has_ended() && it.documents.is_empty())
        {
            self.complete = self.complete.union(&scan.slots);
        }
        Batch {
            changes: std::mem::take(&mut self.changes),
            to_hide: std::mem::take(&mut self.to_hide),
            scanned,
        }
    }
}

impl Scan {
    fn has_ended(&self) -> bool {
        self.visited == 1.0
    }
}
