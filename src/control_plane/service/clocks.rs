//! Measures wall clock skew. Each node reads the meta leader's clock and sends its own offset with
//! the next request; the response carries the offset that a majority agrees on. The node
//! (`node/membership/clock_check.rs`) and the controller act on the result.

use std::rc::Rc;
use std::time::Duration;

use ringfort_cluster::{Monotonic, NodeId, Term};
use ringfort_controller::{ClockReading, Controller, CLOCKS_MIN};
use ringfort_node::os::tasks::{sleep_period, spawn_local};
use ringfort_node::raft::meta;
use ringfort_node::{measure_wall_clock, wall_clock_us};
use tokio::time::sleep;

use super::leader::Leadership;
use super::ControlPlane;
use crate::calls::encode;
use crate::wire::{ClockAnswer, ControlRequest, Response};

const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
/// A node that has started needs a result before it serves as the leader of an idle shard. It tries
/// this often, and trusts its clock after the timeout, by when every node has sent a reading.
const FIRST_INTERVAL: Duration = Duration::from_millis(20);
const FIRST_TIMEOUT: Duration = Duration::from_millis(1500);
const CLOCK_TIMEOUT: Duration = Duration::from_millis(700);

/// This node's offset from a meta leader's clock.
struct Measurement {
    leader: NodeId,
    /// In a later term, the same node may have restarted with another clock.
    term: Option<Term>,
    reading: ClockReading,
    /// The wall clock's offset from the steady clock at the time.
    wall_ahead_ms: i64,
}

/// Records the meta leader's own clock. The other nodes' readings are offsets from it, so they are
/// discarded if it has been stepped.
fn with_own_reading(
    state: &mut Leadership,
    me: NodeId,
    wall_ahead_ms: i64,
    now: Monotonic,
) -> &mut Controller {
    if state.wall_ahead_ms.replace(wall_ahead_ms) != Some(wall_ahead_ms) {
        state.controller.forget_clocks();
    }
    (state.controller).heard_clock(me, ClockReading::default(), now);
    &mut state.controller
}

impl ControlPlane {
    pub(super) async fn clock_loop(self: Rc<Self>) {
        let (check, mut last) = (&self.shared.clock_check, None);
        let topology = self.topology();
        check.set_pending(topology.nodes.len() >= CLOCKS_MIN);
        drop(topology);
        let shared = self.shared.clone();
        spawn_local(async move {
            sleep(FIRST_TIMEOUT).await;
            shared.clock_check.set_pending(false);
        });
        while check.is_pending() && !check.has_result() {
            sleep_period(FIRST_INTERVAL).await;
            self.compare_clock(&mut last).await;
        }
        check.set_pending(false);
        loop {
            sleep_period(COMPARE_INTERVAL).await;
            self.compare_clock(&mut last).await;
        }
    }

    async fn compare_clock(&self, last: &mut Option<Measurement>) {
        let wall_ahead_ms = measure_wall_clock();
        if self.topology().nodes.len() <= 1 {
            (self.shared.clock_check).compared_with_one(ClockReading::default(), wall_ahead_ms);
        } else if self.is_leader() {
            self.compare_as_leader(wall_ahead_ms);
        } else {
            self.compare_with_leader(last, wall_ahead_ms).await;
        }
    }

    fn compare_as_leader(&self, wall_ahead_ms: i64) {
        let (me, topology) = (self.me(), self.topology());
        let compared = self.as_leader(|state, now| {
            let controller = with_own_reading(state, me, wall_ahead_ms, now);
            let other = controller.clocks(&topology, now).find(|(id, _)| *id != me);
            (other, controller.clock_of_most(&topology, now))
        });
        match compared {
            // With two nodes, the other one is the only reference.
            Some((Some((_, mut other)), None)) => {
                other.ahead_us = -other.ahead_us;
                self.record_skew(other, None, wall_ahead_ms);
            }
            Some((_, majority)) => {
                self.record_skew(ClockReading::default(), majority, wall_ahead_ms);
            }
            None => {}
        }
    }

    async fn compare_with_leader(&self, last: &mut Option<Measurement>, wall_ahead_ms: i64) {
        let topology = self.topology();
        let leader = self.leader().and_then(|id| topology.nodes.get(&id));
        let Some(leader) = leader.map(|leader| leader.id) else {
            return;
        };
        let term = meta::term(&self.local.worker.lock().cx);
        // The leader needs this node's offset to find a majority, so send a first one at once.
        for _ in 0..2 {
            let is_valid = |it: &Measurement| {
                (it.leader, it.term, it.wall_ahead_ms) == (leader, term, wall_ahead_ms)
            };
            let previous = last.take().filter(is_valid).map(|it| it.reading);
            let Some((reading, majority)) = self.measure_offset(leader, previous).await else {
                return;
            };
            self.shared.clock_check.note_round_trip(reading);
            *last = Some(Measurement {
                leader,
                term,
                reading,
                wall_ahead_ms,
            });
            // If the leader's clock was stepped in between, it has counted an outdated reading.
            let was_current = previous.is_some_and(|it| !reading.is_far_from(it.ahead_us));
            if was_current && measure_wall_clock() == wall_ahead_ms {
                return self.record_skew(reading, majority, wall_ahead_ms);
            }
        }
    }

    /// Returns this node's offset from the leader's clock, and the majority's.
    async fn measure_offset(
        &self,
        leader: NodeId,
        previous: Option<ClockReading>,
    ) -> Option<(ClockReading, Option<i64>)> {
        let request = encode(&ControlRequest::Clock(previous)).ok()?;
        let (address, before) = (self.address_of(leader)?, wall_clock_us());
        let call = self.call_periodically(leader, &address, &request, CLOCK_TIMEOUT);
        let Ok(Response::Clock(answer)) = call.await else {
            return None;
        };
        // The leader read its clock at some point during the round trip.
        let within_us = wall_clock_us().checked_sub(before)? / 2;
        let middle = (before + within_us) as i64;
        let ahead_us = middle.saturating_sub(i64::try_from(answer.wall_us).ok()?);
        Some((
            ClockReading {
                ahead_us,
                within_us,
            },
            answer.most_ahead_us,
        ))
    }

    /// `own` and `majority_us` are offsets from the same reference clock.
    fn record_skew(&self, mut own: ClockReading, majority_us: Option<i64>, wall_ahead_ms: i64) {
        let check = &self.shared.clock_check;
        match majority_us {
            Some(majority_us) => {
                own.ahead_us = own.ahead_us.saturating_sub(majority_us);
                check.compared(own, wall_ahead_ms);
            }
            None if self.topology().nodes.len() < CLOCKS_MIN => {
                check.compared_with_one(own, wall_ahead_ms);
            }
            None => check.found_no_majority(),
        }
    }

    pub(super) fn handle_clock(&self, from: NodeId, reading: Option<ClockReading>) -> Response {
        let topology = self.topology();
        let majority = self.as_leader(|state, now| {
            let controller = with_own_reading(state, self.me(), measure_wall_clock(), now);
            if let Some(reading) = reading {
                controller.heard_clock(from, reading, now);
                self.shared.clock_check.note_round_trip(reading);
            }
            controller.clock_of_most(&topology, now)
        });
        match majority {
            Some(most_ahead_us) => Response::Clock(ClockAnswer {
                wall_us: wall_clock_us(),
                most_ahead_us,
            }),
            None => Response::Refused("this node is not the leader of the meta group".into()),
        }
    }
}
