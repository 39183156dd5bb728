//! Gets a request to the meta leader, and decides whether it is sent again when the answer is lost.
//!
//! A read is always sent again. So is a client's change, which has an identity and is applied only
//! once (`metadata.rs`). The outcome of any other change is reported as unknown.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use ringfort_cluster::topology::ChangeId;
use ringfort_cluster::NodeId;
use ringfort_node::api::{OperatorAnswer, OperatorRequest, Refusal};
use ringfort_node::monotonic_clock;
use tokio::time::{sleep, Instant};

use super::{invalid, no_leader, unavailable, unknown_outcome, OperatorResult};
use crate::calls::CallError;
use crate::service::ControlPlane;
use crate::wire::{Attempt, ControlRequest, Response};

/// How long a request waits for a leader. An election takes less.
const LEADER_WAIT: Duration = Duration::from_secs(5);
/// How long a read waits for a leader before it falls back to this node's view.
const VIEW_LEADER_WAIT: Duration = Duration::from_secs(2);
/// The backoff starts short, because a single node elects itself almost immediately.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(100);
const FORWARD_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a request that awaits its answer checks whether there is a new leader.
const LEADER_POLL: Duration = Duration::from_millis(20);

/// Whether the leader records the reply to a request that has an identity.
fn leaves_receipt(request: &OperatorRequest) -> bool {
    use OperatorRequest as Request;
    request.changes()
        && matches!(
            request,
            Request::Functions { .. }
                | Request::Indexes { .. }
                | Request::Users { .. }
                | Request::Configure { .. }
                | Request::FlushScripts
                | Request::DelayedFlush { .. }
                | Request::SwitchMaster
        )
}

impl ControlPlane {
    /// Has the meta leader answer, and retries for a while if there is none.
    pub(crate) async fn ask_leader(&self, request: &OperatorRequest) -> OperatorAnswer {
        let mut deadline = match request.is_view() {
            true => Instant::now() + VIEW_LEADER_WAIT,
            false => Instant::now() + LEADER_WAIT,
        };
        let mut backoff = BACKOFF_MIN;
        // The change that an earlier attempt may have made, and the error that says so.
        let mut doubt = None;
        loop {
            let attempt = match doubt {
                Some((id, _)) => Some(Attempt {
                    id,
                    is_repeat: true,
                }),
                None => self.first_attempt(request),
            };
            let asked = self.leader();
            let error = match self.try_leader(request, attempt).await {
                Ok(OperatorAnswer::Refused(error)) | Err(error) => error,
                Ok(answer) => return answer,
            };
            // A leader that executes a long command soon answers or is replaced.
            let executing = self.shared.executions.others(monotonic_clock());
            if !request.is_view() && asked.is_some_and(|it| executing.contains(&it)) {
                deadline = Instant::now() + LEADER_WAIT;
            }
            let may_retry = match (error.kind, attempt) {
                (Refusal::Unknown, Some(attempt)) => {
                    doubt = Some((attempt.id, error.clone()));
                    true
                }
                (kind, _) => kind == Refusal::Unavailable,
            };
            if !may_retry || Instant::now() >= deadline {
                return doubt.map_or(error, |(_, unknown)| unknown).into();
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    fn first_attempt(&self, request: &OperatorRequest) -> Option<Attempt> {
        let topology = self.topology();
        leaves_receipt(request).then(|| {
            Attempt {
                id: ChangeId {
                    // Every `RandomState` has its own keys.
                    number: RandomState::new().hash_one(self.me()),
                    after: topology.epoch,
                },
                is_repeat: false,
            }
        })
    }

    /// A request that can be sent again does not wait for a leader that has been replaced.
    async fn try_leader(
        &self,
        request: &OperatorRequest,
        attempt: Option<Attempt>,
    ) -> OperatorResult {
        let leader = self.leader().ok_or_else(no_leader)?;
        let answer = async {
            match leader == self.me() {
                true if self.is_leader() => Ok(self.answer_here(request, attempt).await),
                true => Err(no_leader()),
                false => self.forward(leader, request, attempt).await,
            }
        };
        let replaced = async {
            while self.leader().is_none_or(|it| it == leader) {
                sleep(LEADER_POLL).await;
            }
        };
        tokio::select! {
            biased;
            answer = answer => answer,
            () = replaced, if attempt.is_some() || !request.changes() => Err(match attempt {
                Some(_) => unknown_outcome("the cluster leader has changed"),
                None => no_leader(),
            }),
        }
    }

    async fn forward(
        &self,
        leader: NodeId,
        request: &OperatorRequest,
        attempt: Option<Attempt>,
    ) -> OperatorResult {
        let address = self.address_of(leader).ok_or_else(no_leader)?;
        let control = match attempt {
            Some(attempt) => ControlRequest::Change(attempt, Box::new(request.clone())),
            None => ControlRequest::Operate(Box::new(request.clone())),
        };
        let error = match self.call(leader, &control, FORWARD_TIMEOUT).await {
            Ok(Response::Operate(answer)) => return Ok(*answer),
            other => other.err().unwrap_or(CallError::Unexpected),
        };
        let reason = format!("request to the cluster leader {leader} at {address} failed: {error}");
        Err(match error {
            CallError::Encode(_) => invalid("the request is too large"),
            CallError::Rejected(_) | CallError::NotAMember => unavailable(reason),
            CallError::Transport(error) if error.is_certainly_unseen() => {
                self.leader_hint.set(None);
                unavailable(reason)
            }
            _ if request.changes() => unknown_outcome(&reason),
            _ => unavailable(reason),
        })
    }
}
