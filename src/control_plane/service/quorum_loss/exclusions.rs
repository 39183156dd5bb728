//! Sends this node's requests for exclusions to the meta leader, and proposes those of all nodes there (docs/design/failures.md, "Two replicas").

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use ringfort_cluster::heal::{HealAnswer, HealRequest};
use ringfort_cluster::meta::ExclusionRequest;
use ringfort_cluster::{MetaCommand, Topology};
use ringfort_node::os::tasks::spawn_local;
use ringfort_node::raft::meta::Proposed;
use ringfort_node::recovery::named_few;

use super::heal::{NAMED_MAX, REQUEST_TIMEOUT};
use crate::service::ControlPlane;

impl ControlPlane {
    /// One request is in flight per leader, because the missing node may be the previous leader.
    pub(crate) async fn exclusion_loop(self: Rc<Self>) {
        let asked = Rc::new(RefCell::new(BTreeSet::new()));
        loop {
            let request = HealRequest::Exclude(self.shared.exclusion_requests.take().await);
            let Some(leader) = self.leader().filter(|it| asked.borrow_mut().insert(*it)) else {
                continue;
            };
            let (plane, asked) = (self.clone(), asked.clone());
            spawn_local(async move {
                let answer = plane
                    .ask_heal([leader].into(), request, REQUEST_TIMEOUT)
                    .await
                    .pop();
                asked.borrow_mut().remove(&leader);
                if let Some((_, HealAnswer::Exclusions(bytes))) = answer {
                    if let Ok(topology) = Topology::decode(&bytes) {
                        plane.shared.topology.offer(Arc::new(topology));
                    }
                }
            });
        }
    }

    pub(super) async fn grant_exclusions(&self, requests: Vec<ExclusionRequest>) -> HealAnswer {
        for confirms in [false, true] {
            let command = MetaCommand::Exclude {
                requests: requests.clone(),
                confirms,
            };
            let is_new = Topology::clone(&self.topology())
                .apply(&command)
                .is_ok_and(|it| it.changed);
            // Without the lease this node may be the one that is cut off, and its successor could commit the proposal.
            if is_new
                && self.has_meta_lease()
                && matches!(self.propose(&command).await, Proposed::Done(it) if it.changed && confirms)
            {
                let groups = named_few(
                    &Vec::from_iter(requests.iter().map(|it| it.group)),
                    NAMED_MAX,
                );
                tracing::warn!(
                    groups,
                    "one of two replicas is unavailable; the other one continues alone"
                );
            }
        }
        HealAnswer::Exclusions(self.topology().encode().unwrap_or_default())
    }
}
