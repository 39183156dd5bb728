//! A surviving node's side of forced recovery: serves the requests of the coordinator
//! (`recover.rs`).

use std::collections::BTreeSet;
use std::time::Duration;

use ringfort_cluster::meta::{MetaCommand, Recovery};
use ringfort_cluster::recover::{Choose, RecoverAnswer, RecoverRequest, Yield};
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::GroupId;
use ringfort_node::os::tasks::poll_until;
use ringfort_node::raft;
use ringfort_node::raft::meta::Proposed;
use tokio::time::{sleep, Instant};

use crate::service::ControlPlane;

/// How long a forced membership change may take to be written and applied.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a forced meta leader pauses its control loop to wait for what other survivors know.
const CONTROL_PAUSE_MAX: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

impl ControlPlane {
    pub(crate) async fn handle_recover(&self, request: RecoverRequest) -> RecoverAnswer {
        match request {
            RecoverRequest::Tell {
                mut lost,
                known,
                groups,
            } => {
                let topology = self.topology();
                lost.retain(|id| self.shared.links.has(*id));
                RecoverAnswer::Statuses {
                    linked: lost,
                    newest: (topology.epoch > known)
                        .then(|| topology.encode().ok())
                        .flatten(),
                    groups: self.replica_statuses(groups).await,
                }
            }
            RecoverRequest::Yield(all) => RecoverAnswer::Yielded(self.restrict_votes(all).await),
            RecoverRequest::Choose(all) => RecoverAnswer::Chosen(self.take_over(all).await),
            RecoverRequest::Settle(it) => RecoverAnswer::Settled(self.commit_recovery(it).await),
        }
    }

    async fn restrict_votes(&self, all: Vec<Yield>) -> Vec<GroupId> {
        let mut groups = Vec::new();
        for result in self
            .query_workers(move |there| raft::recover::yield_to(there, &all))
            .await
        {
            match result {
                Ok(yielded) => groups.extend(yielded),
                Err(error) => {
                    tracing::warn!(%error, "cannot persist the vote restriction for forced recovery");
                }
            }
        }
        groups
    }

    /// Returns the groups whose forced membership is written and applied, and so survives a
    /// restart.
    async fn take_over(&self, all: Vec<Choose>) -> Vec<GroupId> {
        if all.iter().any(|choice| choice.group == META_GROUP) {
            let until = Instant::now() + CONTROL_PAUSE_MAX;
            self.control_paused_until.set(Some(until));
        }
        let asked = all.clone();
        let forced = self
            .query_workers(move |there| raft::recover::force_leadership(there, &asked))
            .await;
        let mut waiting: BTreeSet<GroupId> = forced.into_iter().flatten().collect();
        self.local.want_turn();
        let (deadline, mut done) = (Instant::now() + TAKEOVER_TIMEOUT, Vec::new());
        while !waiting.is_empty() && Instant::now() < deadline {
            sleep(POLL).await;
            let groups = waiting.iter().copied().collect();
            for (group, status) in self.replica_statuses(groups).await {
                let choice = all.iter().find(|choice| choice.group == group);
                let is_done = status.zip(choice).is_some_and(|(status, choice)| {
                    status.last.0 >= choice.term && status.committed > choice.last.1
                });
                if is_done && waiting.remove(&group) {
                    done.push(group);
                }
            }
        }
        done
    }

    /// Runs on the meta leader. Returns the reason if it fails.
    async fn commit_recovery(&self, recovery: Recovery) -> Option<String> {
        // A replica that was forced a moment ago is about to become the leader.
        poll_until(TAKEOVER_TIMEOUT, POLL, || self.is_leader().then_some(())).await;
        let outcome = self.propose(&MetaCommand::Recover(recovery)).await;
        self.control_paused_until.set(None);
        match outcome {
            Proposed::Done(_) => None,
            Proposed::Refused(it) | Proposed::NotApplied(it) | Proposed::Unknown(it) => Some(it),
        }
    }
}
