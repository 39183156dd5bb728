//! Admin commands that the meta leader executes. A topology change is acknowledged once it is
//! applied; a leadership transfer is sent to the shard's leader as an order.

use std::time::Duration;

use ringfort_cluster::meta::{MetaCommand, MetaError, MetaReply};
use ringfort_cluster::topology::{Node, Topology};
use ringfort_cluster::{GroupId, NodeId};
use ringfort_controller::{Order, Task};
use ringfort_node::api::{OperatorError, Refusal};
use ringfort_node::membership::standbys;
use ringfort_node::raft::meta::Proposed;
use tokio::time::{sleep, Instant};

use super::names::{display_name, find_node, find_removed};
use super::{conflict, done, find_group, no_leader, unavailable, unknown_outcome, OperatorResult};
use crate::service::status::overview::{LeaderReport, Overview};
use crate::service::ControlPlane;

/// How long a transfer is retried while the shard has no leader or its leader is busy.
const TRANSFER_START_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a started transfer may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
const TRANSFER_POLL: Duration = Duration::from_millis(50);

impl ControlPlane {
    pub(super) async fn drain(&self, name: &str, force: bool) -> OperatorResult {
        let (node, name) = self.resolve(name)?;
        self.check_room_to_drain(node, force).await?;
        let reply = self.commit(&MetaCommand::Leave { node, force }).await?;
        let state = match reply.changed {
            true => "draining: its leaderships move first, then its replicas",
            false => "already draining",
        };
        done(
            reply.epoch,
            reply.changed,
            format!("node {name} is {state}"),
        )
    }

    pub(super) async fn undrain(&self, name: &str) -> OperatorResult {
        let (node, name) = self.resolve(name)?;
        let reply = self.commit(&MetaCommand::Stay { node }).await?;
        let message = match reply.changed {
            true => format!("node {name} is no longer draining and will receive replicas again"),
            false => format!("node {name} is not draining"),
        };
        done(reply.epoch, reply.changed, message)
    }

    pub(super) async fn remove(&self, name: &str) -> OperatorResult {
        // Idempotent, for a caller that retries after a lost response.
        let (node, message) = match find_removed(&self.topology(), name) {
            Some(node) => (node, format!("node {node} was already removed")),
            None => {
                let (node, name) = self.resolve(name)?;
                (node, format!("node {name} is removed and can be stopped"))
            }
        };
        let reply = self.commit(&MetaCommand::Remove { node }).await?;
        done(reply.epoch, reply.changed, message)
    }

    pub(super) async fn rebalance(&self) -> OperatorResult {
        let released = standbys::released(&self.topology());
        if !released.is_empty() {
            self.change_settings(&released).await?;
        }
        let was_running = self.as_leader(|state, now| {
            let was_running = state.controller.is_rebalancing();
            state.controller.rebalance(now);
            was_running
        });
        let was_running = was_running.ok_or_else(no_leader)?;
        self.control_now.notify_one();
        let message = match was_running {
            true => "rebalancing is already in progress",
            false => "rebalancing started",
        };
        done(
            self.topology().epoch,
            !was_running || !released.is_empty(),
            message,
        )
    }

    /// The id and the display name of the node that an operator has named.
    pub(super) fn resolve(&self, name: &str) -> OperatorResult<(NodeId, String)> {
        find_node(&self.topology(), name).map(|node| (node.id, display_name(node)))
    }

    /// Proposes a command to the meta group and waits until it is applied.
    pub(super) async fn commit(&self, command: &MetaCommand) -> OperatorResult<MetaReply> {
        // A dry run yields a typed error; the meta group returns only text.
        if let Err(error) = Topology::clone(&self.topology()).apply(command) {
            let kind = match error {
                MetaError::NoSuchNode(_) | MetaError::NoSuchGroup(_) => Refusal::NotFound,
                _ => Refusal::Conflict,
            };
            return Err(OperatorError::new(kind, error.to_string()));
        }
        match self.propose(command).await {
            Proposed::Done(reply) => Ok(reply),
            Proposed::Refused(reason) => Err(conflict(reason)),
            Proposed::NotApplied(reason) => Err(unavailable(reason)),
            Proposed::Unknown(reason) => Err(unknown_outcome(&reason)),
        }
    }

    pub(super) async fn transfer(&self, shard: u32, to: &str) -> OperatorResult {
        let topology = self.topology();
        let (group, to) = (find_group(&topology, shard)?, find_node(&topology, to)?);
        let name = display_name(to);
        // Without this, leader balancing would undo the transfer.
        let pin_leader = || self.as_leader(|state, now| state.controller.hold_leader(group, now));
        let deadline = Instant::now() + TRANSFER_START_TIMEOUT;
        loop {
            let plan = |all: &Overview| {
                let leader = all.leader_of(group);
                (leader.map(|leader| transfer_order(all, leader, group, to))).transpose()
            };
            let obstacle = match self.with_overview(plan).await? {
                // Its leadership may be moving right now.
                None => format!("shard {shard} has no leader"),
                Some(None) => {
                    pin_leader();
                    let message = format!("shard {shard} is led by {name} already");
                    return done(self.topology().epoch, false, message);
                }
                Some(Some(order)) => match self.execute(order).await {
                    Ok(()) => break,
                    Err(why) => format!("the leader of shard {shard} cannot transfer it: {why}"),
                },
            };
            if Instant::now() >= deadline {
                return Err(conflict(format!("{obstacle}; try again")));
            }
            sleep(TRANSFER_POLL).await;
        }
        pin_leader();
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        let is_done = |all: &Overview| Ok(all.leader_of(group).is_some_and(|it| it.node == to.id));
        while !self.with_overview(is_done).await? {
            if Instant::now() >= deadline {
                return Err(conflict(format!(
                    "the transfer of shard {shard} did not finish within {} s: commands were still in flight, or the target did not take over; try again",
                    TRANSFER_TIMEOUT.as_secs()
                )));
            }
            sleep(TRANSFER_POLL).await;
        }
        let message = match topology.shards_of(&[group]).len() {
            0 | 1 => format!("shard {shard} is led by {name} now"),
            all => {
                format!("shard {shard} is led by {name} now, like all {all} shards of its group")
            }
        };
        done(self.topology().epoch, true, message)
    }
}

/// The order that transfers a shard's leadership, or `None` if `to` is the leader already.
fn transfer_order(
    all: &Overview,
    leader: &LeaderReport,
    group: GroupId,
    to: &Node,
) -> OperatorResult<Option<Order>> {
    if leader.node == to.id {
        return Ok(None);
    }
    let place = all.topology.place(group);
    let obstacle = match place.and_then(|place| place.replica_on(to.id)) {
        None => "it has no replica of the shard; see `ringfort shards`",
        Some(id) if !leader.group.members.voters.contains(&id) => "its replica is not a voter yet",
        Some(_) if !all.is_up(to.id) => "it is down",
        Some(id) if !leader.group.caught_up.contains(&id) => "its replica has not caught up yet",
        Some(_) if to.draining => "it is draining",
        Some(replica) => {
            return Ok(Some(Order {
                to: leader.node,
                group,
                term: leader.report.term,
                based_on: leader.group.changed,
                task: Task::TransferLeader(replica),
            }))
        }
    };
    let name = display_name(to);
    Err(conflict(format!(
        "node {name} cannot lead group {group}: {obstacle}"
    )))
}
