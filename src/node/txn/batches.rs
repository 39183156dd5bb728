//! Batches: requests that arrive while others hold their keys, and then run as one transaction, in
//! order. Otherwise each would wait for the Raft rounds of every earlier one. Requests on other
//! keys do not wait.
//!
//! [Runs](super::runs) need no values, so all of them share a batch, whatever their keys.

use std::collections::BTreeMap;

use ringfort_cluster::{Monotonic, Slot, SLOTS};
use ringfort_protocol::Proto;

use super::request::{run_weight_max, weight, Claim, TransactionRequest, WEIGHT_MAX};
use super::{driver, TxnHost};
use crate::context::Context;

/// After this long a batch starts even though its keys are claimed: a group of the transaction that
/// claims them may have no leader.
const WAIT_US_MAX: u64 = 200_000;

/// What the members of a batch must have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Kind {
    is_run: bool,
    proto: Proto,
    untouched: bool,
    author: u32,
}

impl Kind {
    fn of(member: &TransactionRequest) -> Self {
        Self {
            is_run: member.is_run,
            proto: member.target.proto,
            untouched: member.target.untouched,
            author: member.target.author,
        }
    }
}

struct Batch {
    kind: Kind,
    members: Vec<TransactionRequest>,
    /// See [`TransactionRequest::seal_tag`].
    seal_tag: Option<u16>,
    weight: usize,
    since: Monotonic,
}

/// A value for each slot. It takes no memory until one is set.
#[derive(Default)]
pub(super) struct BySlot<T>(Vec<T>);

impl<T: Copy + Default> BySlot<T> {
    #[inline]
    pub fn get(&self, slot: Slot) -> T {
        self.0.get(usize::from(slot.0)).copied().unwrap_or_default()
    }

    #[inline]
    pub fn of(&mut self, slot: Slot) -> &mut T {
        if self.0.is_empty() {
            self.0 = vec![T::default(); SLOTS.into()];
        }
        &mut self.0[usize::from(slot.0)]
    }
}

/// The waiting batches of a worker, and the slots that running ones have claimed.
#[derive(Default)]
pub(crate) struct Batches {
    /// By number, so the oldest is first.
    waiting: BTreeMap<u64, Batch>,
    last_number: u64,
    /// The newest batch on copies for each slot. It may have started.
    by_slot: BySlot<u64>,
    /// How often running transactions claim each slot, and the sum.
    claimed: BySlot<u32>,
    claims: usize,
    /// When the last transaction that claims each slot has started.
    claimed_at: BySlot<Monotonic>,
}

impl Batches {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether any batch is waiting or running.
    pub(super) fn is_busy(&self) -> bool {
        !self.is_empty() || self.claims > 0
    }

    /// Adds requests to a batch with a common key, or to a new one.
    fn add(&mut self, mut members: Vec<TransactionRequest>, cx: &Context) {
        let kind = Kind::of(&members[0]);
        let weight: usize = members.iter().map(|it| weight(&it.invocation())).sum();
        let slots = members.iter().flat_map(|it| &it.claims).map(|it| it.slot);
        let weight_max = if kind.is_run {
            run_weight_max(cx)
        } else {
            WEIGHT_MAX
        };
        let seal_tag = members.iter().find_map(TransactionRequest::seal_tag);
        let has_room = |number: &u64| {
            self.waiting.get(number).is_some_and(|batch| {
                let has_one_seal = batch.seal_tag.zip(seal_tag).is_none_or(|(a, b)| a == b);
                batch.kind == kind && batch.weight + weight <= weight_max && has_one_seal
            })
        };
        let found = match kind.is_run {
            true => self.waiting.keys().rev().copied().find(has_room),
            false => slots.clone().map(|it| self.by_slot.get(it)).find(has_room),
        };
        let number = found.unwrap_or(self.last_number + 1);
        self.last_number = self.last_number.max(number);
        if !kind.is_run {
            slots.for_each(|it| *self.by_slot.of(it) = number);
        }
        let batch = self.waiting.entry(number).or_insert_with(|| Batch {
            kind,
            members: Vec::new(),
            seal_tag: None,
            weight: 0,
            since: cx.monotonic(),
        });
        batch.weight += weight;
        batch.seal_tag = batch.seal_tag.or(seal_tag);
        batch.members.append(&mut members);
    }

    /// The oldest batch after `after` that may start.
    pub(super) fn next_due(&self, after: u64, now: Monotonic) -> Option<u64> {
        let is_due = |batch: &Batch| {
            let claims = batch.members.iter().flat_map(|it| &it.claims);
            let mut began = (claims.filter(|it| self.claimed.get(it.slot) > 0))
                .map(|it| self.claimed_at.get(it.slot));
            // While the claims change hands, the queue is moving.
            began.all(|it| now.since_us(batch.since.max(it)) > WAIT_US_MAX)
                || now.since_us(batch.since) > 10 * WAIT_US_MAX
        };
        let mut waiting = self.waiting.range(after + 1..);
        waiting.find(|(_, batch)| is_due(batch)).map(|it| *it.0)
    }

    fn take(&mut self, number: u64) -> TransactionRequest {
        let batch = self.waiting.remove(&number).expect("it is due");
        TransactionRequest::batch(batch.members)
    }

    /// Records the claims of a transaction that starts.
    pub(super) fn claim(&mut self, claims: &[Claim], now: Monotonic) {
        self.claims += claims.len();
        for claim in claims {
            *self.claimed.of(claim.slot) += 1;
            *self.claimed_at.of(claim.slot) = now;
        }
    }

    pub(super) fn release(&mut self, claims: &[Claim]) {
        self.claims -= claims.len();
        claims.iter().for_each(|it| *self.claimed.of(it.slot) -= 1);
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
    transactions.batches.add(members, cx);
    cx.flush_wanted = true;
}

#[cfg(test)]
pub(super) mod tests;
