//! Recovers transactions whose coordinator has died. Their locks expire, and the leaders of the
//! groups that hold a record of them drive them to completion. Every step is idempotent.

use std::collections::BTreeMap;

use ringfort_cluster::timers;
use ringfort_cluster::GroupId;
use ringfort_store::{TransactionId, TxnRecord};

use super::coordinator::Coordinator;
use super::driver::{self, RunningTransaction, Transactions};
use super::{plan, steps, TxnHost};
use crate::group::GroupReplica;

/// The number of scans that have seen each record, by group and transaction.
pub(super) type Orphans = BTreeMap<(GroupId, TransactionId), u32>;

impl Transactions {
    /// Call when a group starts to be led here.
    pub(crate) fn inherit_records(&mut self, group: &GroupReplica) {
        for (id, record) in group.databases.txn_records() {
            if !matches!(record, TxnRecord::Committed { .. }) {
                let scans = timers::cycles(timers::PREPARED_ORPHAN)
                    - timers::cycles(timers::INHERITED_ORPHAN);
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
                    TxnRecord::Committed { .. } => (
                        timers::cycles(timers::COMMITTED_ORPHAN),
                        timers::cycles(timers::COMMITTED_ORPHAN_RETRY),
                    ),
                    _ => (
                        timers::cycles(timers::PREPARED_ORPHAN),
                        timers::cycles(timers::PREPARED_ORPHAN_RETRY),
                    ),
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

/// Drops old commit records, and releases the locks that are no longer in use. To be called every [`timers::LOCK_CHECK`].
pub(crate) fn clean_up(host: &mut impl TxnHost) {
    while let Some((&group, _)) = host.transactions().forgets.first_key_value() {
        driver::send_forgets(host, group);
    }
    super::pause::abort_deserted(host);
    let cx = host.cx_mut();
    for at in 0..cx.active.places().len() {
        let place = cx.active.places()[at];
        if cx.groups[place].leads() {
            steps::expire_locks(cx, place);
        }
    }
}

/// Renews the locks that are in use, ends stalled batches, attends to power cuts, and takes over orphans. To be called once per cycle.
pub(crate) fn recover(host: &mut impl TxnHost) {
    driver::renew_locks(host);
    super::stalls::end_stalled(host);
    super::power_cuts::on_cycle(host);
    let (transactions, cx) = host.transactions_and_cx();
    let protection = plan::protection(cx);
    for (group, id, record) in transactions.find_orphans(cx.active_groups().filter(|it| it.leads()))
    {
        let (coordinator, steps) = match record {
            TxnRecord::Committed { others } => {
                Coordinator::after_commit(id, group, &others, protection)
            }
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
