//! The replies to the latest changes that clients have made to the topology. A node that gets no answer from the meta
//! leader sends its change again, and the next leader finds here whether it was applied.

use std::collections::VecDeque;

use bincode::{Decode, Encode};

use crate::types::Epoch;

/// The oldest receipts are dropped beyond this number, or this total size of their replies.
const RECEIPTS_MAX: usize = 256;
const REPLY_BYTES_MAX: usize = 64 * 1024;

/// Identifies a change across all attempts to make it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ChangeId {
    /// Random.
    pub number: u64,
    /// An epoch from before the first attempt.
    pub after: Epoch,
}

/// The proof that a change was applied.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Receipt {
    /// [`ChangeId::number`].
    pub number: u64,
    /// The epoch in which the change took effect.
    pub epoch: Epoch,
    pub reply: Vec<u8>,
}

/// What a topology knows about a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeState<'a> {
    Applied(&'a Receipt),
    NotApplied,
    /// Its receipt may have been dropped, so it must not be applied.
    TooOld,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Receipts {
    /// Oldest first.
    kept: VecDeque<Receipt>,
    /// The epoch of the newest receipt that was dropped.
    dropped_up_to: Epoch,
}

impl Receipts {
    #[must_use]
    pub fn state_of(&self, id: ChangeId) -> ChangeState<'_> {
        match self.kept.iter().find(|it| it.number == id.number) {
            Some(receipt) => ChangeState::Applied(receipt),
            None if id.after < self.dropped_up_to => ChangeState::TooOld,
            None => ChangeState::NotApplied,
        }
    }

    pub(crate) fn add(&mut self, receipt: Receipt) {
        self.kept.push_back(receipt);
        let mut bytes: usize = self.kept.iter().map(|it| it.reply.len()).sum();
        while self.kept.len() > RECEIPTS_MAX || bytes > REPLY_BYTES_MAX {
            let oldest = self.kept.pop_front().expect("no receipts exceed no limit");
            bytes -= oldest.reply.len();
            self.dropped_up_to = oldest.epoch;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_whose_receipt_was_dropped_is_not_taken_for_new() {
        let id = |number: u64| ChangeId {
            number,
            after: Epoch(number - 1),
        };
        for (reply_bytes, kept) in [(5, RECEIPTS_MAX as u64), (REPLY_BYTES_MAX / 2, 2)] {
            let mut receipts = Receipts::default();
            let receipt = |number| Receipt {
                number,
                epoch: Epoch(number),
                reply: vec![0; reply_bytes],
            };
            (1..=kept + 1).for_each(|it| receipts.add(receipt(it)));
            assert_eq!(receipts.state_of(id(1)), ChangeState::TooOld);
            assert_eq!(receipts.state_of(id(2)), ChangeState::Applied(&receipt(2)));
            assert_eq!(receipts.state_of(id(kept + 2)), ChangeState::NotApplied);
        }
    }
}
