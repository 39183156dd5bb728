//! This node's metadata lease, and what clients may do without it. While the node holds it, no change of users or functions that
//! it lacks has been acknowledged (docs/design/metadata.md, "Users and functions are leased"). The control plane renews it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Mutex;
use std::time::Duration;

use ringfort_cluster::topology::Topology;
use ringfort_cluster::{timers, Monotonic};
use ringfort_commands::acl::DEFAULT_USER;
use ringfort_commands::{Registered, Session};

use super::Passage;
use crate::capability::Capability;
use crate::os::clock::monotonic_clock;
use crate::os::lock::Lock;

pub const NO_LEASE: &str =
    "CLUSTERDOWN this node reaches neither the cluster's leader nor a majority of the nodes, \
    so it cannot confirm the permissions of its users; the command was not applied";

/// Commands that show the state of the node or set up a connection, and reveal no keys, secrets or other clients. A script must
/// be stoppable too, because it keeps its node from renewing the lease.
const DIAGNOSTICS: &[&str] = &[
    "acl|whoami",
    "asking",
    "auth",
    "client|capa",
    "client|getname",
    "client|id",
    "client|info",
    "client|reply",
    "client|setinfo",
    "client|setname",
    "cluster|info",
    "cluster|keyslot",
    "cluster|links",
    "cluster|myid",
    "cluster|myshardid",
    "cluster|nodes",
    "cluster|replicas",
    "cluster|shards",
    "cluster|slots",
    "discard",
    "echo",
    "function|kill",
    "hello",
    "info",
    "multi",
    "ping",
    "punsubscribe",
    "quit",
    "readonly",
    "readwrite",
    "reset",
    "role",
    "script|kill",
    "select",
    "sunsubscribe",
    "time",
    "unsubscribe",
    "unwatch",
];

/// What a request needs of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// It waits for one attempt to renew the lease, and then runs with the last known users.
    Attempt,
    Lease,
}

pub struct MetadataLease {
    /// On the monotonic clock. `u64::MAX` while the node needs no lease.
    until_us: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_needed: bool,
    /// For tests without a control plane.
    is_waived: bool,
    /// When the request for the newest grant was sent.
    confirmed_at: Option<Monotonic>,
    /// When the lease was first found missing.
    missed_at: Option<Monotonic>,
    /// When the node last ran.
    ran_at: Option<Monotonic>,
    /// When a stall of this node, or a long command on any node, last stood in the way of a renewal.
    hindered_at: Option<Monotonic>,
}

impl State {
    fn note_running(&mut self, now: Monotonic) {
        if (self.ran_at.replace(now)).is_some_and(|it| now.since(it) > timers::STALL) {
            self.hindered_at = Some(now);
        }
    }
}

impl Default for MetadataLease {
    fn default() -> Self {
        Self {
            until_us: AtomicU64::new(u64::MAX),
            state: Mutex::default(),
        }
    }
}

impl MetadataLease {
    /// `now` must not be earlier than the arrival of the request. Read the users and functions afterwards.
    #[inline]
    pub fn is_held_at(&self, now: Monotonic) -> bool {
        now.0 < self.until_us.load(Ordering::Acquire) || planted!(LeaseIgnored)
    }

    pub fn is_held(&self) -> bool {
        self.is_held_at(monotonic_clock())
    }

    /// Takes a grant whose request was sent at this time. The node must have the topology that came with it.
    pub fn extend(&self, asked_at: Monotonic) {
        self.update(|state| state.confirmed_at = state.confirmed_at.max(Some(asked_at)));
    }

    /// How long until the node should ask for a new lease. `None` if it needs none.
    pub fn renewal_in(&self) -> Option<Duration> {
        let state = self.state.locked();
        let age = state.confirmed_at.map(|it| monotonic_clock().since(it));
        let left = age.map(|it| timers::METADATA_LEASE_RENEWAL.saturating_sub(it));
        (state.is_needed && !state.is_waived).then_some(left.unwrap_or_default())
    }

    /// A single node needs no lease, because nothing changes without it.
    pub fn follow(&self, topology: &Topology) {
        let is_needed =
            topology.nodes.len() > 1 && Capability::METADATA_LEASES.is_in(topology.semantics);
        self.update(|state| state.is_needed = is_needed);
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn waive(&self) {
        self.update(|state| state.is_waived = true);
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.locked();
        change(&mut state);
        let length_us = timers::METADATA_LEASE.as_micros() as u64;
        let until_us = match state.is_needed && !state.is_waived {
            true => (state.confirmed_at).map_or(0, |it| it.plus_us(length_us).0),
            false => u64::MAX,
        };
        if monotonic_clock().0 < until_us {
            state.missed_at = None;
        }
        self.until_us.store(until_us, Ordering::Release);
    }

    /// Every worker calls this on each tick.
    pub fn tick(&self, now: Monotonic, are_others_executing: bool) {
        let mut state = self.state.locked();
        state.note_running(now);
        if are_others_executing {
            state.hindered_at = Some(now);
        }
    }

    /// What becomes of a request that has found the lease missing. `wait_ms` is how long commands wait for a leader.
    pub fn passage(&self, need: Need, wait_ms: u64) -> Passage {
        let (mut state, now) = (self.state.locked(), monotonic_clock());
        if self.is_held_at(now) {
            // It has to read the users again.
            return Passage::Wait;
        }
        let waited = now.since(*state.missed_at.get_or_insert(now));
        state.note_running(now);
        // A node that was hindered has not had its attempt yet.
        let may_renew =
            (state.hindered_at).is_some_and(|it| now.since(it) < timers::METADATA_LEASE_REQUEST);
        match need {
            _ if waited < timers::METADATA_LEASE_REQUEST => Passage::Wait,
            Need::Attempt => Passage::Open,
            Need::Lease if may_renew || waited < Duration::from_millis(wait_ms) => Passage::Wait,
            Need::Lease => Passage::Refused,
        }
    }

    /// `is_open`: the user `default` needs no password.
    pub fn need_of(&self, command: &Registered, session: &Session, is_open: bool) -> Need {
        let name = command.full_name.as_str();
        let is_diagnostic = match name {
            // An operator who stops all nodes in turn must reach the last ones too. A node that has never had a lease may
            // have started with a password that was replaced long ago.
            "shutdown" => {
                let has_had_lease = self.state.locked().confirmed_at.is_some();
                session.user_name() == DEFAULT_USER && (is_open || has_had_lease)
            }
            _ => DIAGNOSTICS.contains(&name) || name.split('|').next() == Some("command"),
        };
        match is_diagnostic {
            true => Need::Attempt,
            false => Need::Lease,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_that_need_no_lease_exist_and_use_no_keys() {
        for name in DIAGNOSTICS {
            let mut all = ringfort_commands::registry().by_id.iter();
            let command = all.find(|it| it.full_name == *name).expect(name);
            assert!(!command.runs_on_groups && !command.is_write, "{name}");
        }
    }
}
