//! Finds the membership changes that a group's leader made but did not live to report. The recorded voters of such a group may be a
//! quorum while the actual ones are not, so the meta leader asks the remaining replicas before it decides on a reset.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ringfort_cluster::recover::{RecoverAnswer, RecoverRequest};
use ringfort_cluster::suspects::ReplicaStatus;
use ringfort_cluster::topology::{GroupPlacement, Topology};
use ringfort_cluster::{timers, GroupId, Monotonic, NodeId};
use ringfort_node::os::tasks::join_all;

use crate::service::ControlPlane;

/// A group's replicas are asked each time it has been without a leader for this long.
const ASK_EVERY_US: u64 = 2 * timers::us(timers::LAST_ELECTION);

/// What the meta leader knows about the groups without a leader.
#[derive(Default)]
pub(crate) struct Unrecorded(BTreeMap<GroupId, Leaderless>);

struct Leaderless {
    /// When the group lost its leader, or its replicas were last asked.
    since: Monotonic,
    /// The status with the newest membership.
    newest: Option<ReplicaStatus>,
}

impl Unrecorded {
    /// The groups whose replicas are to be asked now.
    pub fn due(
        &mut self,
        now: Monotonic,
        topology: &Topology,
        is_led: impl Fn(GroupId) -> bool,
    ) -> Vec<GroupId> {
        let (mut before, mut due) = (std::mem::take(&mut self.0), Vec::new());
        for (group, place) in topology.data_groups() {
            if is_led(group) || place.is_abandoned() {
                continue;
            }
            let mut known = before.remove(&group).unwrap_or(Leaderless {
                since: now,
                newest: None,
            });
            if now.since_us(known.since) >= ASK_EVERY_US {
                known.since = now;
                due.push(group);
            }
            self.0.insert(group, known);
        }
        due
    }

    /// The topology with the memberships that were found. It is only for the decision, because a joint membership is never recorded.
    pub fn applied_to<'a>(&self, topology: &'a Topology) -> Cow<'a, Topology> {
        let mut actual = Cow::Borrowed(topology);
        for (&group, known) in &self.0 {
            let is_newer = |it: &&ReplicaStatus| {
                topology
                    .place(group)
                    .is_some_and(|place| is_ahead(it, place))
            };
            let Some(status) = known.newest.as_ref().filter(is_newer) else {
                continue;
            };
            if let Some(place) = actual.to_mut().groups.of_mut(group) {
                (place.members, place.changed) = (status.members.clone(), status.changed);
            }
        }
        actual
    }

    fn hear(&mut self, topology: &Topology, group: GroupId, status: ReplicaStatus) {
        let (Some(known), Some(place)) = (self.0.get_mut(&group), topology.place(group)) else {
            return;
        };
        let is_newest = (known.newest.as_ref()).is_none_or(|it| it.changed < status.changed);
        if is_newest && is_ahead(&status, place) {
            let members = &status.members;
            tracing::info!(%group, ?members, "a group without a leader has a membership that was not recorded");
            known.newest = Some(status);
        }
    }
}

/// A replica from before a reset has other ids, and what a suspect one has applied may be lost.
fn is_ahead(status: &ReplicaStatus, place: &GroupPlacement) -> bool {
    let members = status.members.all();
    !status.suspect
        && status.changed > place.changed
        && members.iter().all(|id| place.replicas.contains_key(id))
}

impl ControlPlane {
    /// Asks the replicas of these groups for their memberships. A node that is down delays no other's answer.
    pub(super) async fn ask_for_memberships(self: Rc<Self>, groups: Vec<GroupId>) {
        let topology = self.topology();
        let mut hosted = BTreeMap::<NodeId, BTreeSet<GroupId>>::new();
        for group in groups {
            let place = topology.place(group).into_iter();
            for replica in place.flat_map(|it| it.replicas.values()) {
                hosted.entry(replica.node).or_default().insert(group);
            }
        }
        let (plane, known) = (&self, topology.epoch);
        let calls = hosted.into_iter().map(|(node, groups)| async move {
            let request = |groups| RecoverRequest::Tell {
                lost: Vec::new(),
                known,
                groups,
            };
            let asked = BTreeMap::from([(node, Vec::from_iter(groups))]);
            for (_, answer) in plane.ask_survivors(asked, request).await {
                let Ok(RecoverAnswer::Statuses { groups, .. }) = answer else {
                    continue;
                };
                let topology = plane.topology();
                let statuses = groups.into_iter().filter_map(|(id, it)| Some((id, it?)));
                plane.as_leader(|state, _| {
                    statuses.for_each(|(id, it)| state.unrecorded.hear(&topology, id, it));
                });
            }
        });
        join_all(calls).await;
    }
}
