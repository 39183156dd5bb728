//! `ringfort plan`: forecasts the moves that a change of the nodes or of the number of replicas would cause.
//! `ringfort_controller::placement` computes them, on a blocking thread because it visits every shard.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::topology::{Node, NodePorts, Survival, Topology};
use ringfort_cluster::{GroupId, MetaCommand, NodeId, Split};
use ringfort_controller::placement::{
    assume_split, copy_weight, forecast, shard_view, Forecast, ForecastRefused, Holds, Move,
    PlacementLimits, PlannedChange, FORECAST_NODES_MAX, SMALL_BYTES, SMALL_COPIES_AS_ONE,
};
use ringfort_controller::splits_for_nodes;
use ringfort_node::api::{OperatorAnswer, PlanView, PlannedMove, ShareView, SplitView};

use super::{conflict, invalid, no_leader, unavailable, OperatorResult};
use crate::service::status::room;
use crate::service::ControlPlane;

/// The time to move an almost empty replica. It is added, filled and promoted, and the old one is
/// removed, each by a controller decision that needs fresh reports.
const ROUND_MS: u64 = 500;

type ShardLeaders = BTreeMap<GroupId, NodeId>;

impl ControlPlane {
    pub(super) async fn plan_add(&self, count: u16, weight: u16, zone: &str) -> OperatorResult {
        if count == 0 || usize::from(count) > FORECAST_NODES_MAX {
            return Err(invalid(format!("count must be 1 to {FORECAST_NODES_MAX}")));
        }
        let mut node = Node::new(NodeId(1), "new", NodePorts::default());
        (node.zone, node.weight) = (zone.to_string(), weight);
        node.check().map_err(|error| invalid(error.to_string()))?;
        if weight == 0 {
            return Err(invalid("weight must be at least 1"));
        }
        let nodes = vec![(weight, zone.to_string()); usize::from(count)];
        self.plan(PlannedChange::Add { nodes }).await
    }

    /// The splits that a change would cause, and whether nodes would lead nothing for lack of them.
    fn splits_for(&self, topology: &Topology, change: &PlannedChange) -> (Vec<Split>, bool) {
        let stats = self.as_leader(|state, now| state.controller.split_stats(now, topology));
        let (PlannedChange::Add { nodes }, Some(stats)) = (change, stats.flatten()) else {
            return (Vec::new(), false);
        };
        let (nodes, shards) = (stats.nodes.len() + nodes.len(), stats.map.shards());
        match self.split_rules().splits_with(shards) {
            true => (splits_for_nodes(&stats.map, nodes), false),
            false => (Vec::new(), usize::from(shards) < nodes),
        }
    }

    pub(super) async fn plan_remove(&self, name: &str, force: bool) -> OperatorResult {
        let (node, _) = self.resolve(name)?;
        self.plan(PlannedChange::Remove { node, force }).await
    }

    pub(super) async fn plan_replicas(&self, count: u8) -> OperatorResult {
        self.plan(PlannedChange::Replicas(count)).await
    }

    pub(super) async fn set_replicas(&self, replicas: u8) -> OperatorResult {
        let change = PlannedChange::Replicas(replicas);
        let (forecast, _) = self.forecast(change.clone(), &[]).await?;
        if let Some(reason) = refusal(&self.topology(), &change, &forecast) {
            return Err(conflict(reason));
        }
        let reply = self.commit(&MetaCommand::SetReplicas { replicas }).await?;
        let message =
            format!("replicas is set to {replicas}; `ringfort status` shows the progress");
        super::done(reply.epoch, reply.changed, message)
    }

    /// Refuses to drain a node whose replicas do not fit on the others.
    pub(super) async fn check_room_to_drain(
        &self,
        node: NodeId,
        force: bool,
    ) -> OperatorResult<()> {
        let topology = self.topology();
        // A repeated request changes nothing.
        if topology.nodes.get(&node).is_some_and(|it| it.draining) {
            return Ok(());
        }
        let change = PlannedChange::Remove { node, force };
        let (forecast, _) = self.forecast(change.clone(), &[]).await?;
        match refusal(&topology, &change, &forecast) {
            Some(reason) if forecast.refused == Some(ForecastRefused::NoRoom) => {
                Err(conflict(reason))
            }
            _ => Ok(()),
        }
    }

    async fn plan(&self, change: PlannedChange) -> OperatorResult {
        let (topology, live) = (self.topology(), self.shared.settings.live());
        let (splits, too_few_shards) = self.splits_for(&topology, &change);
        let (forecast, leaders) = self.forecast(change.clone(), &splits).await?;
        let split_view = |(split, child): (&Split, u32)| SplitView {
            shard: split.parent.0.into(),
            child,
            at: split.at.0,
            done: false,
        };
        let splits = splits.iter().zip(topology.shard_count() as u32..);
        let bytes_per_sec = match live.move_bytes_per_sec {
            0 => live.snapshot_send_bytes_per_sec,
            per_node => per_node,
        };
        let lack =
            room::explain(&topology, &forecast.shortage).filter(|_| forecast.refused.is_none());
        let lack = lack.map(|(problem, advice)| format!("{problem}. {advice}"));
        let warnings = lack.into_iter().chain(lowered_survival(&forecast));
        Ok(OperatorAnswer::Plan(PlanView {
            splits: splits.map(split_view).collect(),
            too_few_shards,
            ends_full_replication: topology.is_fully_replicated()
                && match &change {
                    PlannedChange::Add { nodes } => !topology.is_fully_replicated_with(nodes.len()),
                    PlannedChange::Replicas(count) => {
                        usize::from(*count) < topology.staying().count()
                    }
                    PlannedChange::Remove { .. } => false,
                },
            refused: refusal(&topology, &change, &forecast),
            warning: warnings.reduce(|first, second| format!("{first} In addition, {second}")),
            ..view(&forecast, &leaders, bytes_per_sec)
        }))
    }

    async fn forecast(
        &self,
        change: PlannedChange,
        splits: &[Split],
    ) -> OperatorResult<(Forecast, ShardLeaders)> {
        let observed = self.with_overview(|all| {
            // The forecast is for a cluster in which every shard has its own group.
            let led = (all.shards()).filter_map(|(id, part, _)| {
                Some((id.own_group(), part, all.leader_of(part.group)?))
            });
            Ok(led
                .map(|(id, part, it)| ((id, part.of(it.report.bytes)), (id, it.node)))
                .unzip())
        });
        let (mut bytes, mut leaders): (BTreeMap<GroupId, u64>, ShardLeaders) = observed.await?;
        let topology = self.topology();
        let known = self.as_leader(|state, now| {
            let controller = &mut state.controller;
            (
                controller.given_up(now, &topology),
                controller.measure(now, &topology),
            )
        });
        let (given_up, usage) = known.ok_or_else(no_leader)?;
        let splits = splits.to_vec();
        let plan = tokio::task::spawn_blocking(move || {
            let mut usage = usage.map(|it| it.by_shard(&topology.shard_parts()));
            let mut topology = shard_view(&topology);
            topology.splitting = None;
            for split in splits {
                assume_split(
                    split,
                    &mut topology,
                    &mut bytes,
                    &mut leaders,
                    usage.as_mut(),
                );
            }
            let forecast = forecast(
                &topology,
                &change,
                &bytes,
                &leaders,
                &given_up,
                usage.as_ref(),
            );
            (forecast, leaders)
        });
        (plan.await).map_err(|_| unavailable("the plan could not be computed"))
    }
}

/// The failures that the cluster survives now, and would no longer.
fn lowered_survival(forecast: &Forecast) -> Option<String> {
    let (before, after) = (&forecast.survival_before, &forecast.survival_after);
    let survives_zones = |it: &Survival| it.critical_zones.as_ref().map(BTreeSet::is_empty);
    let what = match (survives_zones(before), survives_zones(after)) {
        _ if before.critical_nodes.is_empty() && !after.critical_nodes.is_empty() => "node",
        (Some(true), Some(false)) => "zone",
        _ => return None,
    };
    Some(format!(
        "the cluster would no longer survive the loss of any one {what}."
    ))
}

/// Why the change would be refused, with the remedy if that is a lack of room.
fn refusal(topology: &Topology, change: &PlannedChange, forecast: &Forecast) -> Option<String> {
    let refused = forecast.refused.as_ref()?;
    let lack = room::explain(topology, &forecast.shortage);
    let Some((problem, advice)) = lack.filter(|_| *refused == ForecastRefused::NoRoom) else {
        return Some(refused.to_string());
    };
    let force = match change {
        PlannedChange::Replicas(count) => {
            return Some(format!("with {count} replicas, {problem}. {advice}"))
        }
        PlannedChange::Remove { force: true, .. } => {
            "Even --force does not drop the only replica of a shard."
        }
        _ => "With --force, these shards lose a replica until there is room.",
    };
    Some(format!("without this node, {problem}. {advice} {force}"))
}

/// A lower bound for the duration: the time that the busiest sender needs (each replica is copied
/// from its shard's leader), or the number of rounds that the busiest receiver needs.
fn seconds(forecast: &Forecast, leaders: &ShardLeaders, bytes_per_sec: u64) -> u64 {
    let mut sent: BTreeMap<Option<&NodeId>, u64> = BTreeMap::new();
    let mut received: BTreeMap<NodeId, usize> = BTreeMap::new();
    for step in &forecast.moves {
        let bytes = sent.entry(leaders.get(&step.group)).or_default();
        *bytes = bytes.saturating_add(step.bytes);
        if let Some(to) = step.to {
            *received.entry(to).or_default() += copy_weight(step.bytes < SMALL_BYTES);
        }
    }
    let per_round = PlacementLimits::default().copies_of_node_max * SMALL_COPIES_AS_ONE;
    let rounds = (received.into_values().max().unwrap_or(0)).div_ceil(per_round) as u64;
    let sending = (sent.into_values().max().unwrap_or(0)).div_ceil(bytes_per_sec.max(1));
    sending.max((rounds * ROUND_MS).div_ceil(1000))
}

fn view(forecast: &Forecast, leaders: &ShardLeaders, bytes_per_sec: u64) -> PlanView {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let name = |id: &NodeId| match forecast.new_nodes.iter().position(|new| new == id) {
        Some(at) => format!("new-{}", at + 1),
        None => id.to_string(),
    };
    let planned = |step: &Move| PlannedMove {
        shard: step.group.only_shard().0.into(),
        from: step.from.as_ref().map(name),
        to: step.to.as_ref().map(name),
        bytes: step.bytes,
    };
    let (before, after) = (&forecast.holds_before, &forecast.holds_after);
    let share = |id: &NodeId| {
        let [before, after]: [Holds; 2] =
            [before, after].map(|it| it.get(id).copied().unwrap_or_default());
        let memory = forecast.memory_after.get(id);
        ShareView {
            node: name(id),
            holds_before: count(before.replicas),
            holds_after: count(after.replicas),
            bytes_before: before.bytes,
            bytes_after: after.bytes,
            memory_limit_bytes: memory.map(|it| it.limit_bytes),
            memory_before_bytes: forecast.memory_before.get(id).map(|it| it.used_bytes),
            memory_after_bytes: memory.map(|it| it.used_bytes),
            evicted_bytes: memory.map_or(0, |it| it.evicted_bytes),
        }
    };
    let nodes: BTreeSet<&NodeId> = before.keys().chain(after.keys()).collect();
    let replicas: usize = before.values().map(|holds| holds.replicas).sum();
    PlanView {
        splits: Vec::new(),
        too_few_shards: false,
        ends_full_replication: false,
        moves: forecast.moves.iter().map(planned).collect(),
        copies: count(forecast.copies()),
        copies_percent: 100.0 * forecast.copies() as f64 / replicas.max(1) as f64,
        bytes: forecast.bytes(),
        leaders: count(forecast.leaders.len()),
        bytes_per_sec,
        seconds: seconds(forecast, leaders, bytes_per_sec),
        nodes: nodes.into_iter().map(share).collect(),
        refused: forecast.refused.as_ref().map(ToString::to_string),
        shards_without_room: count(forecast.shortage.shards.len()),
        warning: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_warns_if_fewer_failures_would_be_survived() {
        let survival = |nodes: &[u128], zones: &[&str]| Survival {
            critical_nodes: nodes.iter().copied().map(NodeId).collect(),
            critical_zones: Some(zones.iter().map(ToString::to_string).collect()),
        };
        let warning = |survival_before, survival_after| {
            let forecast = Forecast {
                survival_before,
                survival_after,
                ..Forecast::default()
            };
            lowered_survival(&forecast).unwrap_or_default()
        };
        assert!(warning(survival(&[], &[]), survival(&[1], &["a"])).ends_with("any one node."));
        assert!(warning(survival(&[], &[]), survival(&[], &["a"])).ends_with("any one zone."));
        assert_eq!(warning(survival(&[1], &["a"]), survival(&[], &["b"])), "");
    }

    #[test]
    fn a_plan_numbers_new_nodes_and_estimates_its_duration() {
        let (old, new) = (NodeId(7), NodeId(99));
        let to_do = |to, bytes| Move {
            group: GroupId(3),
            from: Some(old),
            to,
            bytes,
        };
        let holds = |replicas, bytes| Holds { replicas, bytes };
        let forecast = Forecast {
            moves: vec![to_do(Some(new), 1_000), to_do(None, 0)],
            leaders: vec![GroupId(3)],
            new_nodes: vec![new],
            holds_before: [(old, holds(4, 4_000))].into(),
            holds_after: [(old, holds(2, 2_000)), (new, holds(1, 1_000))].into(),
            refused: Some(ForecastRefused::TooMany(65)),
            ..Forecast::default()
        };
        let led = [(GroupId(3), old)].into();
        // Nothing to send takes a round all the same.
        assert_eq!(view(&forecast, &led, u64::MAX).seconds, 1);
        let plan = view(&forecast, &led, 300);
        assert_eq!(
            (plan.copies, plan.copies_percent, plan.bytes),
            (1, 25.0, 1_000)
        );
        assert_eq!((plan.leaders, plan.seconds), (1, 4));
        assert_eq!(plan.moves[0].to.as_deref(), Some("new-1"));
        assert_eq!(
            (plan.moves[1].to.as_deref(), plan.moves[1].from.clone()),
            (None, Some(old.to_string()))
        );
        let after: Vec<_> = plan
            .nodes
            .iter()
            .map(|share| (share.node.as_str(), share.holds_before, share.holds_after))
            .collect();
        let old = old.to_string();
        assert_eq!(after, [(old.as_str(), 4, 2), ("new-1", 0, 1)]);
        assert!(plan.refused.unwrap().contains("too many"));
    }
}
