//! Sends this node's heartbeat report to the meta leader, and applies the response.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::topology::Topology;
use ringfort_cluster::{Monotonic, NodeId};
use ringfort_controller::{NodeReport, ReportLists};
use ringfort_node::monotonic_clock;

use super::ControlPlane;
use crate::calls::{encode, CallError};
use crate::wire::{ControlRequest, ReportAnswer, Response, ShortReport};

const REPORT_TIMEOUT: Duration = Duration::from_millis(700);
/// Nodes tried per report. The next report continues with others.
const ATTEMPTS_MAX: usize = 3;

/// What the meta leader and this node know from their last exchange.
struct Exchanged {
    leader: NodeId,
    lists: ReportLists,
    leaders_version: u64,
}

/// The state of the reporting loop.
struct Reporter {
    rotation: usize,
    /// Of the last report. It starts at the time, so that it does not repeat after a restart.
    version: u64,
    last: Option<Exchanged>,
}

impl ControlPlane {
    pub(super) async fn report_loop(self: Rc<Self>) {
        let mut reporter = Reporter {
            rotation: 0,
            version: ringfort_node::wall_clock_us(),
            last: None,
        };
        loop {
            self.report_now.notified().await;
            // A stopping node goes silent, or it would be given back the leaderships it hands over.
            if self.shared.lifecycle.shutdown_requested().is_none() {
                self.send_report(&mut reporter).await;
            }
        }
    }

    pub(super) fn own_report(&self) -> NodeReport {
        let cell = &self.shared.topology;
        let doubts = cell.doubts();
        NodeReport {
            node: self.own_node(),
            epoch: cell.epoch(),
            groups: match cell.is_founding() {
                true => Vec::new(),
                false => self.account.borrow().groups.clone(),
            },
            lost: doubts.lost,
            suspect: doubts.suspect,
            load: self.shared.load(),
        }
    }

    async fn send_report(&self, reporter: &mut Reporter) {
        let (report, sent_at) = (self.own_report(), monotonic_clock());
        let (traffic, usage) = (self.traffic.get(), self.usage.borrow().clone());
        if self.is_leader() {
            if self.has_meta_lease() {
                self.note_accepted(sent_at);
            }
            return self.accept_report(report, Some(traffic), Some(usage));
        }
        let request = ControlRequest::Report(Box::new(report), Some(traffic), Box::new(usage));
        let mut candidates = self.report_candidates(reporter.rotation);
        reporter.rotation = reporter.rotation.wrapping_add(ATTEMPTS_MAX - 1);
        for _ in 0..ATTEMPTS_MAX {
            let Some((node, address)) = candidates.pop() else {
                return;
            };
            match self.report_to(node, &address, &request, reporter).await {
                Ok(Response::Report(answer)) => {
                    if self.apply_report_answer(&answer) && answer.taken {
                        return self.note_accepted(sent_at);
                    }
                    // Follow the redirect.
                    candidates.extend(answer.leader.filter(|(node, _)| *node != self.me()));
                }
                other @ (Ok(_) | Err(CallError::Rejected(_))) => {
                    tracing::debug!(address, response = ?other, "report not accepted");
                }
                Err(error) => {
                    if self.leader_hint.get() == Some(node) {
                        self.leader_hint.set(None);
                    }
                    tracing::debug!(address, %error, "cannot send the report");
                }
            }
        }
    }

    fn note_accepted(&self, sent_at: Monotonic) {
        self.shared.topology.lease.extend(sent_at);
        self.reported_at.set(tokio::time::Instant::now());
    }

    /// Sends a report, without what the node has from the previous one.
    async fn report_to(
        &self,
        node: NodeId,
        address: &str,
        whole: &ControlRequest,
        reporter: &mut Reporter,
    ) -> Result<Response, CallError> {
        let may_shorten = self.leader() == Some(node);
        let mut last = reporter.last.take().filter(|last| last.leader == node);
        loop {
            let mut request = whole.clone();
            let (true, ControlRequest::Report(report, _, usage)) = (may_shorten, &mut request)
            else {
                return self
                    .call_at(node, address, &encode(whole)?, REPORT_TIMEOUT)
                    .await;
            };
            reporter.version += 1;
            let base = last.as_ref().map(|last| &last.lists);
            let (lists, delta) = ReportLists::shorten(base, reporter.version, report, usage);
            let leaders = last.take().map(|last| last.leaders_version);
            let request =
                ControlRequest::ShortReport(ShortReport { delta, leaders }, Box::new(request));
            let request = encode(&request)?;
            match self
                .call_periodically(node, address, &request, REPORT_TIMEOUT)
                .await?
            {
                Response::ShortReport(Some((leaders_version, answer))) => {
                    reporter.last = answer.taken.then_some(Exchanged {
                        leader: node,
                        lists,
                        leaders_version,
                    });
                    return Ok(Response::Report(answer));
                }
                // It has lost the previous report, for example with its term.
                Response::ShortReport(None) if leaders.is_some() => {}
                _ => return Err(CallError::Unexpected),
            }
        }
    }

    /// The nodes to try, last first: the leader, then a rotating selection of the meta group's
    /// members and the `--join` addresses.
    fn report_candidates(&self, rotation: usize) -> Vec<(NodeId, String)> {
        let (topology, me) = (self.topology(), self.me());
        let locate = |id: NodeId| Some((id, self.address_of(id).filter(|_| id != me)?));
        let members = topology.meta.replicas.values().map(|replica| replica.node);
        let seeds = (self.setup.join.iter()).map(|address| (NodeId::ZERO, address.clone()));
        let mut all: Vec<_> = members.filter_map(locate).chain(seeds).collect();
        let count = all.len().max(1);
        all.rotate_left(rotation % count);
        all.truncate(ATTEMPTS_MAX);
        all.extend(self.leader().and_then(locate));
        all
    }

    /// Returns false if its topology is unreadable.
    fn apply_report_answer(&self, answer: &ReportAnswer) -> bool {
        match answer.topology.as_deref().map(Topology::decode) {
            Some(Ok(topology)) => drop(self.shared.topology.offer(Arc::new(topology))),
            Some(Err(error)) => {
                tracing::warn!(%error, "ignoring an invalid topology from a peer");
                return false;
            }
            None => {}
        }
        if let Some((node, _)) = &answer.leader {
            self.leader_hint.set(Some(*node));
        }
        self.learn_leaders(answer.leaders.iter().copied());
        if answer.taken {
            *self.down.borrow_mut() = answer.down.iter().copied().collect();
        }
        self.publish_view();
        true
    }
}
