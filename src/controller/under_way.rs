//! Tracks recent proposals and orders, so that none is repeated before its effect can be seen, and limits how many are
//! in progress.

use super::{ControllerAction, ControllerLimits, Order, Seen, Task};
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::types::{GroupId, Monotonic};
use ringfort_cluster::NodeId;
use std::collections::BTreeMap;

/// The subject of a proposal. Each subject has one proposal in progress at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum About {
    Item(String),
    Node(NodeId),
    Group(GroupId),
    Lost(GroupId, ringfort_cluster::ReplicaId),
    Desired(GroupId),
    Layout,
    Semantics,
    Split,
    Regroup,
    History,
}

#[derive(Debug, Default)]
pub(super) struct UnderWay {
    proposals: BTreeMap<About, (MetaCommand, Monotonic)>,
    orders: BTreeMap<GroupId, (Order, Monotonic)>,
}

impl UnderWay {
    /// Forgets the actions that have timed out, or whose effect is visible in the reports.
    pub fn forget(&mut self, now: Monotonic, limits: &ControllerLimits, seen: &Seen) {
        self.proposals
            .retain(|_, (_, at)| now.since_us(*at) < limits.repeat_after_us);
        self.orders.retain(|group_id, (order, at)| {
            let newer_term = seen
                .terms
                .get(group_id)
                .is_some_and(|term| *term > order.term);
            let group = seen.groups.get(group_id);
            let shows = newer_term || group.is_some_and(|group| group.changed > order.based_on);
            !shows && now.since_us(*at) < limits.order_timeout_us
        });
    }

    /// Returns whether an action should be taken now, and if so records it as in progress.
    pub fn begin(
        &mut self,
        action: &ControllerAction,
        now: Monotonic,
        limits: &ControllerLimits,
    ) -> bool {
        match action {
            ControllerAction::Propose(command) => {
                let Some(about) = about(command) else {
                    return true;
                };
                let known = self.proposals.get(&about);
                let new = known.is_none_or(|(known, _)| known != command);
                if new {
                    self.proposals.insert(about, (command.clone(), now));
                }
                new
            }
            ControllerAction::Order(order) => self.begin_order(order, now, limits),
        }
    }

    fn begin_order(&mut self, order: &Order, now: Monotonic, limits: &ControllerLimits) -> bool {
        let transfers = |order: &Order| matches!(order.task, Task::TransferLeader(_));
        let known = self.orders.get(&order.group);
        let again = known.is_some_and(|(known, at)| {
            known == order && now.since_us(*at) < limits.repeat_after_us
        });
        let others = || {
            let others = self.orders.iter();
            others.filter(|(group, _)| **group != order.group)
        };
        let moving = others().filter(|(_, (other, _))| transfers(other)).count();
        let too_many = others().count() >= limits.orders_max
            || transfers(order) && moving >= limits.placement.transfers_max;
        if again || too_many {
            return false;
        }
        self.orders.insert(order.group, (order.clone(), now));
        true
    }
}

fn about(command: &MetaCommand) -> Option<About> {
    match command {
        MetaCommand::Update { node } => Some(About::Node(node.id)),
        MetaCommand::SetItem { name, .. } => Some(About::Item(name.clone())),
        MetaCommand::SetLayout(_) => Some(About::Layout),
        MetaCommand::RaiseSemantics { .. } => Some(About::Semantics),
        MetaCommand::EndSplit { .. } | MetaCommand::EndJoin { .. } | MetaCommand::ShareGroups => {
            Some(About::Split)
        }
        MetaCommand::BeginRegroup { .. } => Some(About::Regroup),
        MetaCommand::ForgetChanges { .. } => Some(About::History),
        MetaCommand::Retire { group } => Some(About::Group(*group)),
        MetaCommand::MarkLost {
            group: group_id,
            replica,
        } => Some(About::Lost(*group_id, *replica)),
        MetaCommand::Allot {
            group: group_id, ..
        }
        | MetaCommand::RecordMembership {
            group: group_id, ..
        } => Some(About::Group(*group_id)),
        MetaCommand::SetDesiredPlacements { placements } => {
            let first = placements.first().map(|(group_id, _)| *group_id);
            first.map(About::Desired)
        }
        _ => None,
    }
}
