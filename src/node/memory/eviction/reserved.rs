//! The room that a node keeps free for replicas that are being copied to it. Eviction starts that
//! much earlier, so their arrival does not take the node over a limit. No write is refused for it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Mutex;

use ringfort_cluster::GroupId;
use ringfort_controller::placement::{Reservation, Resource};
use ringfort_store::Timestamp;

use crate::os::lock::Lock;

/// The controller repeats its reservations well within this time, for as long as they apply.
const VALID_MS: u64 = 5000;

/// The node's reservations, shared by its workers.
#[derive(Default)]
pub(super) struct NodeReservations {
    is_any: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    reservations: Vec<Reservation>,
    /// Their data is here and counts as used, although the controller may not know yet.
    arrived: Vec<GroupId>,
    until: Timestamp,
}

/// One worker's copy of what is reserved.
#[derive(Default)]
pub(super) struct ReservedBytes(Vec<(Resource, u64)>);

impl NodeReservations {
    pub fn replace(&self, reservations: Vec<Reservation>, now: Timestamp) {
        let mut state = self.state.locked();
        (state.arrived).retain(|group| reservations.iter().any(|it| it.group == *group));
        self.is_any.store(!reservations.is_empty(), Relaxed);
        (state.reservations, state.until) = (reservations, Timestamp(now.0 + VALID_MS));
    }

    /// Updates a worker's copy. `has_arrived` is true for the groups of which that worker has data.
    #[inline]
    pub fn copy_to(
        &self,
        copy: &mut ReservedBytes,
        now: Timestamp,
        has_arrived: impl Fn(GroupId) -> bool,
    ) {
        copy.0.clear();
        if !self.is_any.load(Relaxed) {
            return;
        }
        let state = &mut *self.state.locked();
        if now >= state.until {
            *state = State::default();
            return self.is_any.store(false, Relaxed);
        }
        for Reservation { group, bytes } in &state.reservations {
            if state.arrived.contains(group) {
                continue;
            }
            match has_arrived(*group) {
                true => state.arrived.push(*group),
                false => copy.0.extend(bytes),
            }
        }
    }
}

impl ReservedBytes {
    /// The databases that have part of their quota reserved.
    pub fn databases(&self) -> impl Iterator<Item = u16> + '_ {
        self.0.iter().filter_map(|(resource, _)| match resource {
            Resource::Quota(database) => Some(*database),
            _ => None,
        })
    }

    /// `used_bytes` and what is reserved of the resource.
    pub fn added_to(&self, used_bytes: u64, resource: Resource) -> u64 {
        let parts = self.0.iter().filter(|it| it.0 == resource);
        // Bounded, so that the evictor's sums cannot overflow.
        used_bytes
            + parts
                .fold(0, |sum: u64, it| sum.saturating_add(it.1))
                .min(1 << 60)
    }
}
