//! Serves control requests from other nodes. A change to the cluster is proposed to the meta group
//! and acknowledged only after it has been applied.

use std::rc::Rc;
use std::sync::Arc;

use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::topology::{Node, Topology};
use ringfort_cluster::NodeId;
use ringfort_controller::bootstrap::member::{
    answer, join_answer, MemberAnswer, MemberView, ProposalOutcome,
};
use ringfort_controller::bootstrap::BootstrapMessage;
use ringfort_controller::{NodeReport, NodeUsage, ReportLists, Traffic};
use ringfort_node::auth::audit;
use ringfort_node::os::tasks::spawn_local;
use ringfort_node::raft::meta::Proposed;
use ringfort_node::Shared;
use tokio::sync::mpsc;

use super::{ControlPlane, IncomingRequest};
use crate::replica_search;
use crate::wire::{ControlRequest, ReportAnswer, Response, ShortReport};

impl ControlPlane {
    pub(super) async fn serve_requests(self: Rc<Self>, mut queue: mpsc::Receiver<IncomingRequest>) {
        // `CONTROL_INFLIGHT_MAX` bounds the concurrent requests of each receiving worker.
        while let Some(request) = queue.recv().await {
            let plane = self.clone();
            spawn_local(async move {
                let response = plane.handle(request.from, &request.bytes).await;
                let _ = request.response.send(response.encode().unwrap_or_default());
            });
        }
    }

    async fn handle(&self, from: NodeId, bytes: &[u8]) -> Response {
        use ControlRequest as Request;
        let request = match Request::decode(bytes) {
            Ok(request) => request,
            Err(error) => {
                tracing::warn!(node = %from, %error, "rejected an invalid control request");
                return Response::Refused(error.to_string());
            }
        };
        match request {
            Request::ShortReport(short, report) => {
                self.handle_short_report(from, &short, *report).await
            }
            request => self.handle_request(from, request).await,
        }
    }

    /// Completes a report from the previous one, and leaves out of the answer what the sender has.
    async fn handle_short_report(
        &self,
        from: NodeId,
        short: &ShortReport,
        mut request: ControlRequest,
    ) -> Response {
        let ControlRequest::Report(report, _, usage, ..) = &mut request else {
            return Response::Refused("the request is not a report".into());
        };
        let topology = self.topology();
        let is_restored = self.as_leader(|state, _| {
            let lists =
                ReportLists::restore(state.lists.remove(&from), &short.delta, report, usage);
            let is_restored = lists.is_some();
            state.lists.extend(lists.map(|lists| (from, lists)));
            state
                .lists
                .retain(|node, _| topology.nodes.contains_key(node));
            is_restored
        });
        if is_restored == Some(false) {
            return Response::ShortReport(None);
        }
        match self.handle_request(from, request).await {
            Response::Report(mut answer) => {
                let version = self.leaders_version.get();
                if short.leaders == Some(version) {
                    answer.leaders.clear();
                }
                Response::ShortReport(Some((version, answer)))
            }
            refused => refused,
        }
    }

    async fn handle_request(&self, from: NodeId, request: ControlRequest) -> Response {
        use ControlRequest as Request;
        if let Some(node) = sender_of(&request).filter(|node| node.id == from) {
            self.home.address_book.says(from, node.peer_address());
        }
        match request {
            Request::Bootstrap(message) => self.handle_bootstrap(&message).await,
            Request::Report(report, ..) if report.node.id != from => {
                Response::Refused(format!("node {from} sent the report of another node"))
            }
            Request::Report(report, traffic, usage) => {
                self.handle_report(*report, traffic, Some(*usage))
            }
            Request::ShortReport(..) => Response::Refused("the request is not a report".into()),
            Request::Order(order) if order.to != self.me() => {
                Response::Order(Err(format!("the order is addressed to node {}", order.to)))
            }
            Request::Order(order) => Response::Order(self.execute(order).await),
            Request::Offer(topology) => {
                self.shared.topology.offer(Arc::from(topology));
                Response::Offer(self.shared.topology.epoch())
            }
            Request::Suspects(request) => Response::Suspects(self.handle_suspects(request).await),
            Request::Recover(request) => Response::Recover(self.handle_recover(request).await),
            Request::Operate(request) => {
                Response::Operate(Box::new(self.answer_here(&request, None).await))
            }
            Request::Change(attempt, request) => {
                Response::Operate(Box::new(self.answer_here(&request, Some(attempt)).await))
            }
            Request::Heal(request) => Response::Heal(self.handle_heal(from, request).await),
            Request::Clock(reading) => self.handle_clock(from, reading),
            Request::Feed(request) => {
                self.handle_blocking(move |node| {
                    Response::Feed(request.answer(node, &node.backups))
                })
                .await
            }
            Request::Scripts(request) => {
                self.handle_blocking(move |node| Response::Scripts(request.answer(&node.scripts)))
                    .await
            }
            Request::Reserve(reservations) => {
                self.local
                    .update(|worker| ringfort_node::reserve_room(worker, reservations));
                Response::Reserve
            }
            Request::Search(request) => replica_search::answer(&self.local, &request).await,
            Request::Cursor(request) => match self.shared.search.rpcs_served.try_acquire() {
                Ok(_permit) => {
                    self.handle_blocking(|shared| replica_search::answer_cursor(shared, *request))
                        .await
                }
                Err(_) => Response::Refused(replica_search::OVERLOADED.into()),
            },
            Request::Lease(request) => self.handle_lease(from, request).await,
            Request::ReplyPart(request) => crate::held_reads::answer(&self.shared, request)
                .await
                .map_or_else(
                    || Response::Refused("the read is no longer held".into()),
                    Response::ReplyPart,
                ),
            Request::Sizes(group) => crate::replica_sizes::answer(&self.shared, group).await,
            Request::Redirect(client, keys) => crate::redirects::answer(&self.local, client, &keys),
            Request::Fitness => Response::Fitness(self.shared.fitness()),
            Request::Digest(request) => Response::Digest(self.handle_digest(request).await),
        }
    }

    /// For requests that may block on the disk.
    async fn handle_blocking(
        &self,
        handle: impl FnOnce(&Shared) -> Response + Send + 'static,
    ) -> Response {
        let shared = self.shared.clone();
        let response = tokio::task::spawn_blocking(move || handle(&shared)).await;
        response.unwrap_or_else(|error| Response::Refused(error.to_string()))
    }

    async fn handle_bootstrap(&self, message: &BootstrapMessage) -> Response {
        let topology = self.topology();
        if !topology.is_formed() {
            return Response::Refused("this node has not received the topology yet".into());
        }
        let may_be_cofounder =
            matches!(message, BootstrapMessage::Join { about } if about.may_be_cofounder());
        let state = self.shared.cluster_state();
        let founding = may_be_cofounder.then(|| state.state().founding).flatten();
        let founding = founding.and_then(|bytes| Topology::decode(&bytes).ok());
        let view = MemberView {
            topology: &topology,
            founding: founding.as_ref(),
            leader: self.leader(),
            leads: self.is_leader(),
        };
        match answer(message, &self.about(), view) {
            Some(MemberAnswer::Now(mut answer)) => {
                if let BootstrapMessage::HelloAnswer { others, .. } = &mut answer {
                    *others = self.moved_addresses();
                }
                Response::bootstrap(answer)
            }
            Some(MemberAnswer::Propose(command)) => {
                let outcome = match self.propose(&command).await {
                    Proposed::Done(_) => {
                        if let MetaCommand::Join { node, .. } = &command {
                            audit::joined(node);
                        }
                        ProposalOutcome::Accepted
                    }
                    Proposed::Refused(reason) => ProposalOutcome::Refused(reason),
                    Proposed::NotApplied(_) | Proposed::Unknown(_) => ProposalOutcome::Unknown,
                };
                Response::bootstrap(join_answer(&outcome, &self.topology()))
            }
            None => Response::Refused("the message is not a request".into()),
        }
    }

    fn handle_report(
        &self,
        report: NodeReport,
        traffic: Option<Traffic>,
        usage: Option<NodeUsage>,
    ) -> Response {
        let (is_leader, leader) = (self.is_leader(), self.leader());
        let (taken, topology) = (is_leader && self.has_meta_lease(), self.topology());
        if taken {
            self.note_grant(report.node.id);
        }
        let newer = (report.epoch < topology.epoch).then(|| topology.encode().ok());
        if is_leader {
            self.accept_report(report, traffic, usage);
        }
        Response::Report(Box::new(ReportAnswer {
            taken,
            leader: leader.and_then(|id| Some((id, self.address_of(id)?))),
            topology: newer.flatten(),
            leaders: self.leaders.borrow().known().collect(),
            down: self.down.borrow().iter().copied().collect(),
        }))
    }
}

/// The sender's description of itself, if the request contains one.
fn sender_of(request: &ControlRequest) -> Option<&Node> {
    match request {
        ControlRequest::Bootstrap(
            BootstrapMessage::Hello { about } | BootstrapMessage::Join { about },
        ) => Some(&about.node),
        ControlRequest::Report(report, ..) => Some(&report.node),
        _ => None,
    }
}
