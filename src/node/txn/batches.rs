//! Batches: requests that arrive while others hold their keys, and then run as one transaction, in
//! order. Otherwise each would wait for the Raft rounds of every earlier one. Requests on other
//! keys do not wait.
//!
//! MSETs need no values and no replies, so all of them share a batch, whatever their keys.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};

use ringfort_cluster::{GroupId, Monotonic};
use ringfort_protocol::Proto;

use super::request::{weight, Claim, TransactionRequest};
use super::{driver, TxnHost};
use crate::reply::sequencer::WEIGHT_MAX;

/// After this long a batch starts even though its keys are claimed: a group of the transaction that
/// claims them may have no leader.
const WAIT_US_MAX: u64 = 200_000;

/// The [weight](super::request::weight) of a batch of MSETs. Other batches have at most that of one connection's deferred commands.
const MSETS_WEIGHT_MAX: usize = 16 * WEIGHT_MAX;
/// All MSETs claim this in place of their keys, so one batch of them runs at a time.
const MSET_CLAIM: Claim = Claim {
    hash: 0,
    group: GroupId(0),
};

/// What the members of a batch must have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Kind {
    /// The database, if all are MSETs.
    mset: Option<u16>,
    proto: Proto,
    untouched: bool,
    author: u32,
}

impl Kind {
    fn of(members: &[TransactionRequest]) -> Self {
        let (database, target) = (members[0].database, members[0].target);
        let are_msets = (members.iter()).all(|it| it.is_blind_write() && it.database == database);
        Self {
            mset: are_msets.then_some(database),
            proto: target.proto,
            untouched: target.untouched,
            author: target.author,
        }
    }
}

struct Batch {
    kind: Kind,
    members: Vec<TransactionRequest>,
    /// See [`TransactionRequest::seal_tag`].
    seal_tag: Option<u16>,
    weight: usize,
    /// The hashes of its members' claims.
    keys: Vec<u64>,
    since: Monotonic,
}

/// The waiting batches of a worker, and the keys that running ones have claimed.
#[derive(Default)]
pub(crate) struct Batches {
    /// By number, so the oldest is first.
    waiting: BTreeMap<u64, Batch>,
    last_number: u64,
    /// The newest waiting batch for each key.
    by_key: HashMap<u64, u64>,
    /// How many running transactions claim each key, and when the last of them started.
    claimed: HashMap<u64, (u32, Monotonic)>,
}

impl Batches {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Adds requests to a batch with a common key, or to a new one.
    fn add(&mut self, mut members: Vec<TransactionRequest>, now: Monotonic) {
        let kind = Kind::of(&members);
        let weight: usize = members.iter().map(|it| weight(&it.invocation())).sum();
        if kind.mset.is_some() {
            members[0].claims = vec![MSET_CLAIM];
        }
        let keys = members.iter().flat_map(|it| &it.claims).map(|it| it.hash);
        let weight_max = kind.mset.map_or(WEIGHT_MAX, |_| MSETS_WEIGHT_MAX);
        let seal_tag = members.iter().find_map(TransactionRequest::seal_tag);
        let has_room = |batch: &Batch| {
            let has_one_seal = batch.seal_tag.zip(seal_tag).is_none_or(|(a, b)| a == b);
            batch.kind == kind && batch.weight + weight <= weight_max && has_one_seal
        };
        let mut numbers = keys
            .clone()
            .filter_map(|key| self.by_key.get(&key).copied());
        let found = numbers.find(|number| has_room(&self.waiting[number]));
        let number = found.unwrap_or(self.last_number + 1);
        self.last_number = self.last_number.max(number);
        let batch = self.waiting.entry(number).or_insert_with(|| Batch {
            kind,
            members: Vec::new(),
            seal_tag: None,
            weight: 0,
            keys: Vec::new(),
            since: now,
        });
        for key in keys {
            if self.by_key.insert(key, number) != Some(number) {
                batch.keys.push(key);
            }
        }
        batch.weight += weight;
        batch.seal_tag = batch.seal_tag.or(seal_tag);
        batch.members.append(&mut members);
    }

    /// The oldest batch after `after` that may start.
    pub(super) fn next_due(&self, after: u64, now: Monotonic) -> Option<u64> {
        let is_due = |batch: &Batch| {
            let mut claims = batch.keys.iter().filter_map(|key| self.claimed.get(key));
            // While the claims change hands, the queue is moving.
            claims.all(|(_, began)| now.since_us(batch.since.max(*began)) > WAIT_US_MAX)
                || now.since_us(batch.since) > 10 * WAIT_US_MAX
        };
        let mut waiting = self.waiting.range(after + 1..);
        waiting.find(|(_, batch)| is_due(batch)).map(|it| *it.0)
    }

    fn take(&mut self, number: u64) -> TransactionRequest {
        let batch = self.waiting.remove(&number).expect("it is due");
        for key in &batch.keys {
            if self.by_key.get(key) == Some(&number) {
                self.by_key.remove(key);
            }
        }
        TransactionRequest::batch(batch.members)
    }

    /// Records the claims of a transaction that starts.
    pub(super) fn claim(&mut self, claims: &[Claim], now: Monotonic) {
        for claim in claims {
            let (count, began) = self.claimed.entry(claim.hash).or_insert((0, now));
            (*count, *began) = (*count + 1, now);
        }
    }

    pub(super) fn release(&mut self, claims: &[Claim]) {
        for claim in claims {
            if let Entry::Occupied(mut entry) = self.claimed.entry(claim.hash) {
                entry.get_mut().0 -= 1;
                if entry.get().0 == 0 {
                    entry.remove();
                }
            }
        }
    }
}

/// Starts the batches that may start. Called in every turn.
#[inline]
pub(crate) fn begin_due(host: &mut impl TxnHost) {
    if host.transactions().batches.is_empty() {
        return;
    }
    let (now, mut last) = (host.cx().monotonic(), 0);
    while let Some(number) = host.transactions().batches.next_due(last, now) {
        let request = host.transactions().batches.take(number);
        driver::begin(host, request);
        last = number;
    }
}

/// Runs requests in order, in one transaction. One that is not batchable must be alone.
pub(super) fn add(host: &mut impl TxnHost, mut members: Vec<TransactionRequest>) {
    if !members[0].is_batchable {
        return driver::begin(host, members.remove(0));
    }
    let (transactions, cx) = host.transactions_and_cx();
    transactions.batches.add(members, cx.monotonic());
    cx.flush_wanted = true;
}

#[cfg(test)]
pub(super) mod tests;
