//! Watches and replaces the node that Sentinel clients are sent to.
//!
//! Every node with a Sentinel port probes the master, and names it only while it is ready. The meta
//! leader replaces a master that fails its own probes, and otherwise keeps it. A wrong choice cannot
//! affect consistency, because any node can serve any command.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ringfort_cluster::NodeId;
use ringfort_node::membership::sentinel::{Fitness, Member, Roster};
use ringfort_node::raft::meta::Proposed;
use ringfort_node::{monotonic_clock, planted};
use tokio::time::{sleep, timeout, Instant};

use super::ControlPlane;
use crate::wire::{ControlRequest, Response};

/// A master that does not answer a probe within this time is replaced.
pub const DOWN_AFTER: Duration = Duration::from_secs(1);
/// How long a replaced master keeps its clients, so that the other nodes and the subscribers of
/// `+switch-master` learn of the change first.
pub const SUCCESSOR_LINGER: Duration = Duration::from_millis(500);
pub const NO_SUCCESSOR: &[u8] = b"-NOGOODSLAVE No suitable replica to promote\r\n";

const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// In a large cluster, all but the meta leader probe less often: this many probes per interval.
const PROBES_PER_INTERVAL_MAX: usize = 10;
/// How long beyond the interval a successful probe vouches for the master.
const PROBE_GRACE: Duration = Duration::from_millis(400);
/// A timeout that fires this late shows that this node was stalled, not the master.
const STALL: Duration = Duration::from_millis(250);
/// How often a node whose master has failed checks whether it has become the meta leader.
const LEADER_POLL: Duration = Duration::from_millis(25);
/// By then a replaced master has exited or counts as down, unless it has recovered.
const FORMER_MASTER_TIMEOUT: Duration = Duration::from_secs(10);

impl ControlPlane {
    pub(super) async fn sentinel_master_loop(self: Rc<Self>) {
        loop {
            let roster = self.shared.roster();
            if roster.members().next().is_none() {
                self.shared.topology.newer_than(roster.epoch()).await;
                continue;
            }
            let master = roster.master().map(|master| master.id);
            let has_failed = Cell::new(master.is_none() && !planted!(SentinelMasterNotChosen));
            tokio::select! {
                biased;
                () = self.master_changes(master) => {}
                () = self.probe_master(master, &has_failed) => {}
                () = self.replace_master(&has_failed) => {}
                () = self.probe_former_master() => {}
            }
            self.shared.sentinel_master.set_former(master);
        }
    }

    /// A replaced master is probably stopping or hung, although its links are still open. It is not
    /// offered as a replica until it is ready. Never returns.
    async fn probe_former_master(&self) {
        let check = &self.shared.sentinel_master;
        if let Some(former) = check.former() {
            let recovery = async {
                while self.fitness_of(former).await != Some(Fitness::Ready) {
                    sleep(PROBE_INTERVAL).await;
                }
            };
            let _ = timeout(FORMER_MASTER_TIMEOUT, recovery).await;
            check.set_former(None);
        }
        std::future::pending().await
    }

    async fn master_changes(&self, master: Option<NodeId>) {
        loop {
            let roster = self.shared.roster();
            if roster.master().map(|it| it.id) != master || roster.members().next().is_none() {
                return;
            }
            self.shared.topology.newer_than(roster.epoch()).await;
        }
    }

    /// Never returns.
    async fn probe_master(&self, master: Option<NodeId>, has_failed: &Cell<bool>) {
        let Some(master) = master else {
            return std::future::pending().await;
        };
        let check = &self.shared.sentinel_master;
        loop {
            let rounds = match self.is_leader() {
                true => 1,
                false => (self.topology().nodes.len()).div_ceil(PROBES_PER_INTERVAL_MAX),
            };
            let (interval, began) = (PROBE_INTERVAL * rounds as u32, Instant::now());
            let fitness = tokio::select! {
                biased;
                fitness = self.fitness_of(master) => fitness,
                () = self.until_executing(master) => Some(Fitness::Ready),
            };
            if fitness.is_none() && began.elapsed() > DOWN_AFTER + STALL {
                continue;
            }
            has_failed.set(matches!(
                fitness,
                None | Some(Fitness::Unfit | Fitness::Impaired)
            ));
            match fitness {
                Some(Fitness::Ready | Fitness::Impaired) => {
                    check.confirm(master, interval + PROBE_GRACE)
                }
                // A stopping node still serves, and is replaced before the confirmation expires.
                Some(Fitness::Unfit) => {}
                Some(Fitness::Leaderless) | None => check.revoke(),
            }
            // Clients are waiting for the end of the elections.
            let is_electing = fitness == Some(Fitness::Leaderless);
            sleep(if is_electing { interval / 4 } else { interval }).await;
        }
    }

    /// Returns once a node is known to execute a long command. Its clients only have to wait for that.
    async fn until_executing(&self, node: NodeId) {
        loop {
            sleep(PROBE_INTERVAL / 2).await;
            if (self.shared.executions.others(monotonic_clock())).contains(&node) {
                return;
            }
        }
    }

    /// As the meta leader, replaces a master that has failed or is being drained. Never returns.
    async fn replace_master(&self, has_failed: &Cell<bool>) {
        loop {
            let (roster, has_failed) = (self.shared.roster(), has_failed.get());
            let is_draining = roster.master().is_some_and(|master| master.is_draining);
            if !(has_failed || is_draining) || !self.is_leader() {
                sleep(if has_failed {
                    LEADER_POLL
                } else {
                    PROBE_INTERVAL / 4
                })
                .await;
                continue;
            }
            if let Some(successor) = self.successor(&roster, has_failed).await {
                tracing::info!(node = %successor, "choosing a new Sentinel master");
                if let Proposed::Refused(error) = self.propose(&roster.choose(successor)).await {
                    tracing::warn!(error, "cannot store the Sentinel master; will retry");
                }
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// A member that can take over from the master. A draining one is the last resort, and only if
    /// the change `is_urgent`.
    pub(super) async fn successor(&self, roster: &Roster, is_urgent: bool) -> Option<NodeId> {
        let master = roster.master().map(|master| master.id);
        let is_eligible = |it: &Member| Some(it.id) != master && (is_urgent || !it.is_draining);
        let mut candidates: Vec<Member> = roster.members().filter(is_eligible).collect();
        // This node needs no probe, and is known to reach a majority.
        candidates.sort_by_key(|it| {
            let is_down = self.down.borrow().contains(&it.id);
            (it.is_draining, it.id != self.me(), is_down)
        });
        let mut impaired = None;
        for candidate in candidates {
            match self.fitness_of(candidate.id).await {
                Some(Fitness::Ready | Fitness::Leaderless) => return Some(candidate.id),
                Some(Fitness::Impaired) => _ = impaired.get_or_insert(candidate.id),
                Some(Fitness::Unfit) | None => {}
            }
        }
        // An impaired node is still better than a master that does not serve.
        impaired.filter(|_| !master.is_some_and(|it| self.shared.sentinel_master.is_confirmed(it)))
    }

    /// `None` if the node does not answer.
    async fn fitness_of(&self, node: NodeId) -> Option<Fitness> {
        if node == self.me() {
            return Some(self.shared.fitness());
        }
        match self.call(node, &ControlRequest::Fitness, DOWN_AFTER).await {
            Ok(Response::Fitness(fitness)) => Some(fitness),
            _ => None,
        }
    }
}
