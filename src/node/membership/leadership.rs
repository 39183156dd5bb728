//! This node's role in each group, published by the group's worker for other threads. The flags are
//! hints for routing and reports: they do not prove a lease.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringfort_cluster::GroupId;

use super::group_numbers::{GroupTable, Reset};

#[derive(Default)]
pub struct Leadership {
    roles: GroupTable<Role>,
    is_distributed: AtomicBool,
    /// The disk keeps all replicas of this node behind their leaders.
    is_lagging: AtomicBool,
}

#[derive(Default)]
struct Role {
    leads: AtomicBool,
    is_alone: AtomicBool,
    is_held: AtomicBool,
}

impl Reset for Role {
    fn reset(&self) {
        [&self.leads, &self.is_alone, &self.is_held]
            .into_iter()
            .for_each(Reset::reset);
    }
}

impl Leadership {
    pub fn leads(&self, group: GroupId) -> bool {
        self.roles
            .get(group)
            .is_some_and(|it| it.leads.load(Relaxed))
    }

    /// Whether this node has the group's only replica.
    pub fn decides_alone(&self, group: GroupId) -> bool {
        self.roles
            .get(group)
            .is_some_and(|it| it.is_alone.load(Relaxed))
    }

    /// Whether this node has a replica of the group.
    pub fn holds(&self, group: GroupId) -> bool {
        self.roles
            .get(group)
            .is_some_and(|it| it.is_held.load(Relaxed))
    }

    /// Whether a transaction should take its values from that replica. It holds its locks while the
    /// replica catches up.
    pub fn holds_current(&self, group: GroupId) -> bool {
        self.holds(group) && (!self.is_lagging.load(Relaxed) || self.leads(group))
    }

    pub fn set_lagging(&self, is_lagging: bool) {
        self.is_lagging.store(is_lagging, Relaxed);
    }

    pub fn set_holds(&self, group: GroupId, is_held: bool) {
        if self.holds(group) != is_held {
            self.roles.entry(group).is_held.store(is_held, Relaxed);
        }
    }

    /// Whether there are other workers or other nodes.
    pub fn is_distributed(&self) -> bool {
        self.is_distributed.load(Relaxed)
    }

    pub fn set_distributed(&self, is_distributed: bool) {
        self.is_distributed.store(is_distributed, Relaxed);
    }

    pub fn set_leads(&self, group: GroupId, leads: bool) {
        self.roles.entry(group).leads.store(leads, Relaxed);
    }

    pub fn set_alone(&self, group: GroupId, is_alone: bool) {
        self.roles.entry(group).is_alone.store(is_alone, Relaxed);
    }
}
