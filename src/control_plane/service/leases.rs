//! Renews and grants metadata leases, and waits for them after a change of users or functions (docs/design/metadata.md, "Users and
//! functions are leased").

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::timers::{METADATA_LEASE_OVER, METADATA_LEASE_REQUEST};
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{Monotonic, NodeId};
use ringfort_node::os::tasks::{join_all, next_period};
use ringfort_node::{monotonic_clock, planted};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, sleep_until, Instant};

use super::leader::PUSH_TIMEOUT;
use super::ControlPlane;
use crate::calls::encode;
use crate::wire::{ControlRequest, LeaseAnswer, LeaseRequest, Response};

/// The pause after a round of requests that has not renewed the lease. It doubles up to the second value.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(320);
/// The pause before a node that has not taken a change is asked again.
const FENCE_RETRY: Duration = Duration::from_millis(100);
const FENCE_POLL: Duration = Duration::from_millis(1);
/// After this long, the outcome of a change is reported as unknown.
const FENCE_TIMEOUT: Duration = Duration::from_secs(7);

/// When this node has granted leases, or vouched for them.
pub(super) struct Grants {
    last: BTreeMap<NodeId, Monotonic>,
    /// An earlier process of this node, or an earlier meta leader, may have granted one to any node until this time.
    pub unknown_until: Monotonic,
}

impl Grants {
    pub fn new() -> Self {
        Self {
            last: BTreeMap::new(),
            unknown_until: monotonic_clock(),
        }
    }

    /// For each node of `topology` and each that has just left it, the microseconds for which it may still use a grant of this node, unless that is 0.
    fn remaining(&mut self, topology: &Topology) -> Vec<(NodeId, u64)> {
        let now = monotonic_clock();
        let left = |at: Monotonic| METADATA_LEASE_OVER.saturating_sub(now.since(at));
        self.last.retain(|_, at| !left(*at).is_zero());
        let of = |id| {
            (self.last.get(id).copied()).map_or(self.unknown_until, |it| it.max(self.unknown_until))
        };
        let nodes = BTreeSet::from_iter(topology.nodes.keys().chain(self.last.keys()));
        let all = (nodes.into_iter()).map(|id| (*id, left(of(id)).as_micros() as u64));
        all.filter(|it| it.1 > 0).collect()
    }
}

impl ControlPlane {
    /// Asks all nodes for a lease whenever the reports to the meta leader have not renewed it.
    pub(super) async fn lease_loop(self: Rc<Self>) {
        let (lease, mut backoff) = (&self.shared.topology.lease, BACKOFF_MIN);
        loop {
            let epoch = self.shared.topology.epoch();
            match lease.renewal_in() {
                Some(Duration::ZERO) => {
                    self.ask_for_lease().await;
                    sleep(backoff).await;
                    backoff = BACKOFF_MAX.min(2 * backoff);
                }
                Some(left) => {
                    backoff = BACKOFF_MIN;
                    sleep_until(next_period(left)).await;
                }
                None => {
                    self.shared.topology.newer_than(epoch).await;
                }
            }
        }
    }

    /// The meta leader grants the lease alone, and any majority of the nodes together.
    async fn ask_for_lease(&self) {
        let (asked_at, cell) = (monotonic_clock(), &self.shared.topology);
        if self.is_leader() && self.has_meta_lease() {
            return cell.lease.extend(asked_at);
        }
        let (topology, witnesses) = (self.topology(), RefCell::new(BTreeSet::from([self.me()])));
        let request = ControlRequest::Lease(LeaseRequest::Renew(topology.epoch));
        let ask = async |node: &NodeId| {
            let answer = self.call(*node, &request, METADATA_LEASE_REQUEST).await;
            let Ok(Response::Lease(LeaseAnswer::Granted {
                by_leader,
                epoch,
                newer,
            })) = answer
            else {
                return;
            };
            if let Some(Ok(newer)) = newer.as_deref().map(Topology::decode) {
                cell.offer(Arc::new(newer));
            }
            let (known, mut witnesses) = (self.topology(), witnesses.borrow_mut());
            if known.epoch >= epoch {
                witnesses.insert(*node);
                let members = witnesses.iter().filter(|it| known.nodes.contains_key(it));
                if by_leader || 2 * members.count() > known.nodes.len() {
                    cell.lease.extend(asked_at);
                }
            }
        };
        join_all(
            topology
                .nodes
                .keys()
                .filter(|it| **it != self.me())
                .map(ask),
        )
        .await;
    }

    /// Records a grant. The answer that carries it must have the current topology, unless its receiver has.
    pub(super) fn note_grant(&self, node: NodeId) {
        self.grants
            .borrow_mut()
            .last
            .insert(node, monotonic_clock());
    }

    pub(super) async fn handle_lease(&self, from: NodeId, request: LeaseRequest) -> Response {
        match request {
            LeaseRequest::Renew(known) => {
                let (by_leader, topology) =
                    (self.is_leader() && self.has_meta_lease(), self.topology());
                self.note_grant(from);
                Response::Lease(LeaseAnswer::Granted {
                    by_leader,
                    epoch: topology.epoch,
                    newer: (known < topology.epoch)
                        .then(|| topology.encode().ok())
                        .flatten(),
                })
            }
            LeaseRequest::Fence(topology) => match Topology::decode(&topology) {
                Ok(topology) => self.take_change(Arc::new(topology)).await,
                Err(error) => Response::Refused(error.to_string()),
            },
        }
    }

    /// From now on, this node's grants confirm no older topology, also after a restart.
    async fn take_change(&self, topology: Arc<Topology>) -> Response {
        let shared = self.shared.clone();
        shared.topology.offer(topology.clone());
        if shared.topology.epoch() < topology.epoch {
            return Response::Refused("the topology is of another cluster".into());
        }
        let remaining = self.grants.borrow_mut().remaining(&topology);
        match spawn_blocking(move || shared.topology.keep_newest()).await {
            Ok(Ok(())) => Response::Lease(LeaseAnswer::Fenced(remaining)),
            _ => Response::Refused("cannot store the topology".into()),
        }
    }

    /// Waits until every node has this node's topology, or has lost its lease. Returns false if that cannot be shown.
    ///
    /// The grants of earlier meta leaders are covered by this node's own, since it has led while it committed the change.
    pub(super) async fn outlast_leases(&self) -> bool {
        let (topology, began) = (self.topology(), Instant::now());
        let request =
            (topology.encode().ok()).map(|it| ControlRequest::Lease(LeaseRequest::Fence(it)));
        let Some(Ok(request)) = request.as_ref().map(encode) else {
            return false;
        };
        // For each node that has not taken the change: until when it may have a lease from those that have.
        let unaware = topology.nodes.keys().map(|id| (*id, began));
        let unaware = RefCell::new(BTreeMap::from_iter(unaware));
        // The same for removed nodes, which are not asked.
        let removed_until = Cell::new(began);
        let note = |remaining: Vec<(NodeId, u64)>| {
            for (id, left_us) in remaining {
                let over = Instant::now() + Duration::from_micros(left_us);
                (unaware.borrow_mut().entry(id)).and_modify(|it| *it = over.max(*it));
                if !topology.nodes.contains_key(&id) {
                    removed_until.set(over.max(removed_until.get()));
                }
            }
        };
        // This notes the start of its term, if nothing else has yet.
        self.as_leader(|_, _| ());
        note(self.grants.borrow_mut().remaining(&topology));
        let fence = async |node: &NodeId| loop {
            let answer = match self.address_of(*node) {
                _ if *node == self.me() => Some(self.take_change(topology.clone()).await),
                Some(address) => (self.call_at(*node, &address, &request, PUSH_TIMEOUT).await).ok(),
                None => None,
            };
            if let Some(Response::Lease(LeaseAnswer::Fenced(remaining))) = answer {
                unaware.borrow_mut().remove(node);
                return note(remaining);
            }
            sleep(FENCE_RETRY).await;
        };
        let leases_end = async {
            while began.elapsed() < FENCE_TIMEOUT {
                sleep(FENCE_POLL).await;
                let unaware = unaware.borrow();
                let are_over = unaware.values().all(|it| *it <= Instant::now());
                if (are_over || planted!(RightsAnsweredEarly))
                    && !topology.may_be_majority(unaware.len())
                {
                    return true;
                }
            }
            false
        };
        let are_over = tokio::select! {
            biased;
            _ = join_all(topology.nodes.keys().map(fence)) => true,
            are_over = leases_end => are_over,
        };
        if are_over && removed_until.get() > Instant::now() {
            sleep_until(removed_until.get()).await;
        }
        are_over
    }
}
