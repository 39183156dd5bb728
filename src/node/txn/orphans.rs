//! Recovers transactions whose coordinator has died. Their locks expire, and the leaders of the
//! groups that hold a record of them drive them to completion. Every step is idempotent.

use std::collections::BTreeMap;

use ringfort_cluster::GroupId;
use ringfort_store::{TransactionId, TxnRecord};

use super::coordinator::Coordinator;
use super::driver::{self, RunningTransaction, Transactions};
use super::{steps, TxnHost};
use crate::group::GroupReplica;

/// The interval between two scans for orphans.
pub const SCAN_MS: u64 = 100;
/// The interval at which locks expire and waiting RF.FORGET steps are sent.
pub const CLEAN_UP_MS: u64 = 500;
/// A prepare or stage record is an orphan after this many scans. Keys wait for it, so it is retried often.
const PREPARED_SCANS_MIN: u32 = 6;
const PREPARED_RETRY_SCANS: u32 = 10;
/// A new leader waits only this many scans, because the keys have already waited for the election.
const INHERITED_SCANS_MIN: u32 = 2;
/// A commit record is an orphan only after this many: for as long as its coordinator may send
/// RF.OUTCOME or RF.RESOLVE, a missing record must mean that there was no commit.
const COMMITTED_SCANS_MIN: u32 = 70;
const COMMITTED_RETRY_SCANS: u32 = 40;
/// For this long after sending RF.COMMIT or RF.STAGE, a coordinator can rely on that.
pub(super) const OUTCOME_KNOWN_US: u64 = 4_000_000;
const _: () = assert!((COMMITTED_SCANS_MIN as u64 - 1) * SCAN_MS * 1000 > OUTCOME_KNOWN_US * 3 / 2);

/// The number of scans that have seen each record, by group and transaction.
pub(super) type Orphans = BTreeMap<(GroupId, TransactionId), u32>;

impl Transactions {
    /// Call when a group starts to be led here.
    pub(crate) fn inherit_records(&mut self, group: &GroupReplica) {
        for (id, record) in group.databases.txn_records() {
            if !matches!(record, TxnRecord::Committed { .. }) {
                let scans = PREPARED_SCANS_MIN - INHERITED_SCANS_MIN;
                self.orphans.insert((group.id, id), scans);
            }
        }
    }

    /// Scans the groups that are led here, and returns the records to recover now.
    fn find_orphans<'a>(
        &mut self,
        led: impl Iterator<Item = &'a GroupReplica>,
    ) -> Vec<(GroupId, TransactionId, TxnRecord)> {
        let (before, mut found) = (std::mem::take(&mut self.orphans), Vec::new());
        for group in led.filter(|group| group.databases.has_txn_records()) {
            for (id, record) in group.databases.txn_records() {
                let scans = before.get(&(group.id, id)).unwrap_or(&0) + 1;
                self.orphans.insert((group.id, id), scans);
                let (min, retry) = match record {
                    TxnRecord::Committed { .. } => (COMMITTED_SCANS_MIN, COMMITTED_RETRY_SCANS),
                    _ => (PREPARED_SCANS_MIN, PREPARED_RETRY_SCANS),
                };
                let is_due = scans >= min && (scans - min) % retry == 0;
                // A transaction that is coordinated here is merely slow.
                let is_it =
                    |it: &RunningTransaction| it.request.is_some() && it.coordinator.id == id;
                if is_due && !self.running.values().any(is_it) {
                    found.push((group.id, id, record));
                }
            }
        }
        found
    }
}

/// Drops old commit records, renews the locks that are in use, and expires stale ones. To be called every [`CLEAN_UP_MS`].
pub(crate) fn clean_up(host: &mut impl TxnHost) {
    while let Some((&group, _)) = host.transactions().forgets.first_key_value() {
        driver::send_forgets(host, group);
    }
    driver::renew_locks(host);
    let cx = host.cx_mut();
    for at in 0..cx.active.places().len() {
        let place = cx.active.places()[at];
        if cx.groups[place].leads() {
            steps::expire_locks(cx, place);
        }
    }
}

/// Takes over orphans. To be called every [`SCAN_MS`].
pub(crate) fn recover(host: &mut impl TxnHost) {
    let (transactions, cx) = host.transactions_and_cx();
    for (group, id, record) in transactions.find_orphans(cx.active_groups().filter(|it| it.leads()))
    {
        let (coordinator, steps) = match record {
            TxnRecord::Committed { others } => Coordinator::after_commit(id, group, &others),
            TxnRecord::Prepared { decider, .. } => {
                Coordinator::in_doubt(id, GroupId(decider), group)
            }
            TxnRecord::Staged { participants, .. } => {
                Coordinator::unresolved(id, group, &participants)
            }
        };
        driver::run(host, coordinator, None, steps);
    }
}
