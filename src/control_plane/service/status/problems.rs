//! Describes the problems that the meta leader can see: nodes that are down, shards without a
//! quorum, zones, clocks, backups. Pure. Each node's own problems are in `ringfort_node::health`.

use std::collections::BTreeSet;

use ringfort_cluster::meta::Reset;
use ringfort_cluster::topology::{Node, ReplicaIdState};
use ringfort_cluster::NodeId;
use ringfort_cluster::ShardId;
use ringfort_node::auth::cluster_password::{differ, PublishedPassword};
use ringfort_node::health::time_text;
use ringfort_node::membership::clock_check::off;
use ringfort_node::membership::standbys;
use ringfort_node::recovery::named_shards;

use super::overview::{DegradedShards, Overview, Tallies};
use super::{certificates, leaders, room};
use crate::service::admin::names::display_name;

/// Shards that a line lists; beyond that it gives their number.
const NAMED_MAX: usize = 8;
/// One round of log shipping takes a few seconds.
const BACKUP_LAG_SECONDS_MAX: u64 = 15;
/// How long a reset stays among the warnings.
const RESET_WARNING_MS: u64 = 24 * 3_600_000;

/// Problems, each with the next step. The advice is empty if the problem's text includes it.
#[derive(Default)]
pub(super) struct Problems {
    pub lines: Vec<String>,
    pub advice: Vec<String>,
}

/// All problems; empty if the cluster is healthy.
pub(super) fn find(all: &Overview, tallies: &Tallies, degraded: &DegradedShards) -> Problems {
    let mut problems = Problems::default();
    if all.meta_leader.is_none() {
        problems.add(
            "the cluster has no leader: one is elected when a quorum of the meta group's voters can reach each other. Until then this is the view of one node, and others may differ",
            "Start the nodes that are down. If a majority is permanently lost, run `ringfort recover` to continue without it.",
        );
    }
    // A cache replaces the lost replicas by itself, as long as its meta group works.
    let heals = all.topology.leases_since().is_some() && all.meta_leader.is_some();
    let missed = all.topology.missed_nodes(|it| !heals && !all.is_up(it));
    for node in all.topology.nodes.values() {
        let is_needed = tallies.get(&node.id).is_some_and(|it| it.needed_by > 0);
        problems.check_node(all, node, is_needed, missed.contains(&node.id));
    }
    if let Some((problem, advice)) = room::explain(all.topology, &all.shortage) {
        problems.add(problem, &advice);
    }
    problems.check_shards(all, degraded);
    problems.check_placement(all);
    problems.check_clocks(all);
    problems.check_backup(all);
    problems
}

/// What fails no check: recent resets, expiring certificates, nodes with different passwords, an
/// unknown zone.
pub(super) fn warnings(all: &Overview) -> Vec<String> {
    let nodes = all.topology.nodes.values();
    let expiring = |node| certificates::describe(all, node, false);
    let resets = all.topology.resets().latest.into_iter().rev();
    let recent = resets.filter(|it| all.now_ms.saturating_sub(it.unix_ms) < RESET_WARNING_MS);
    let mut warnings: Vec<String> = recent.map(describe_reset).collect();
    warnings.extend(nodes.clone().flat_map(expiring));
    warnings.extend(leaders::unknown_zone(all.topology, &all.leader_reasons));
    warnings.extend(describe_learners(all));
    warnings.extend(describe_crowded_zones(all));
    for id in standbys::published(all.topology) {
        if all.is_up(id) {
            let name = display_name(&all.topology.nodes[&id]);
            warnings.push(format!("node {name} is listed as a replica on the cluster port, because clients were sent a slot map without it: run `ringfort rebalance` to make it a master again"));
        }
    }
    if differ(all.topology) {
        warnings.push("the nodes were started with different passwords, and each accepts only its own: give all the same requirepass, or set it for all with CONFIG SET requirepass".into());
    }
    for node in nodes {
        if PublishedPassword::by(all.topology, node.id).is_some_and(|it| it.is_overruled) {
            let name = display_name(node);
            warnings.push(format!("node {name} was started with a different requirepass than the cluster's, and uses the cluster's: correct its configuration"));
        }
    }
    warnings
}

/// Says which shards are in fewer zones than they could be, which happens only for lack of room.
fn describe_crowded_zones(all: &Overview) -> Option<String> {
    let topology = all.topology;
    let zone_of = |id: NodeId| {
        let zone = topology.nodes.get(&id).map(|it| it.zone.as_str());
        zone.filter(|it| !it.is_empty()).ok_or(id)
    };
    let live = BTreeSet::from_iter(
        topology
            .staying()
            .filter(|it| all.is_up(it.id) && !it.zone.is_empty())
            .map(|it| zone_of(it.id)),
    );
    let mut lacking = BTreeSet::new();
    let shards = all.desired.iter().filter(|desired| {
        let zones = BTreeSet::from_iter(desired.nodes().map(zone_of));
        let missing = live
            .difference(&zones)
            .flatten()
            .filter(|_| zones.len() < desired.nodes().count());
        missing.map(|it| lacking.insert(*it)).count() > 0
    });
    let shards @ 1.. = shards.count() else {
        return None;
    };
    let zones = Vec::from_iter(lacking).join(" or ");
    Some(format!("{shards} shards have several replicas in one zone, because zone {zones} has no room for them: add a node there, or raise its maxmemory"))
}

/// Says what an even number of replicas does not survive.
fn describe_learners(all: &Overview) -> Option<String> {
    match all.wanted_replicas_and_voters() {
        (2, 1) if all.topology.staying().count() == 2 => Some("two nodes cannot fail over: if a shard's leader is lost, its other copy does not take over and may lack acknowledged writes; add a third node".into()),
        (replicas @ 4.., voters) if voters < replicas => Some(format!("{replicas} replicas survive no more failures than {voters}, because one of them does not vote")),
        _ => None,
    }
}

fn describe_reset(reset: Reset) -> String {
    let time = time_text(reset.unix_ms);
    match reset.shards {
        1 => format!("1 shard restarted empty at {time}, and its keys were lost"),
        shards => format!("{shards} shards restarted empty at {time}, and their keys were lost"),
    }
}

/// How the line about a node that is down begins, in every version.
pub(super) fn down_prefix(name: &str) -> String {
    format!("node {name} is down")
}

/// How the line about a node with a full disk begins, in every version.
pub(super) fn refuses_writes_prefix(name: &str) -> String {
    format!("node {name} refuses writes")
}

impl Problems {
    fn add(&mut self, line: impl Into<String>, advice: &str) {
        self.lines.push(line.into());
        self.advice.push(advice.into());
    }

    /// `is_needed`: the node is a member of at least one group. `is_missed`: one of them has no quorum without it.
    fn check_node(&mut self, all: &Overview, node: &Node, is_needed: bool, is_missed: bool) {
        let (name, topology) = (display_name(node), all.topology);
        if node.suspect {
            let command = if is_missed {
                "recover --lost"
            } else {
                "node remove"
            };
            self.add(format!("a different node answers at the address of node {name}: if the original is permanently lost, run `ringfort {command}` with its id"), "");
        } else if !all.is_up(node.id) && (is_needed || !node.draining) {
            let down = down_prefix(&name);
            let line = match all.silent_ms(node.id) {
                Some(ms) => format!("{down}: no heartbeat for {} s", ms / 1000),
                None if all.is_local => {
                    format!("{down}, or unreachable from the node that was asked")
                }
                None => format!("{down}: no heartbeat since the current leader was elected"),
            };
            self.add(line, match is_missed {
                true => "Restart it with the same --dir. If it is permanently lost, only `ringfort recover --lost` with its id helps: its groups have no quorum, so a removal cannot finish.",
                false => "Restart it with the same --dir. If it is permanently lost, start a new node and run `ringfort node remove` with the id of the old one.",
            });
            if topology.leases_since().is_some() && !topology.has_confirmed_leases(node.id) {
                self.add(
                    format!("node {name} has been down since before reset-lost-shards-after was set: it may still serve, so its shards are not reset"),
                    "Restart it. If it is permanently lost, run `ringfort recover`.",
                );
            }
        }
        if node.draining && is_needed {
            let up = topology.staying().filter(|it| all.is_up(it.id)).count();
            let needed = usize::from(topology.replicas).min(topology.staying().count());
            if up < needed {
                self.add(
                    format!("node {name} cannot be drained: its replicas need {needed} other nodes, and {up} are up"),
                    "Start the nodes that are down, or add one; or cancel the drain with `ringfort node undrain`.",
                );
            }
        }
        for line in certificates::describe(all, node, true) {
            self.add(line, "");
        }
        let Some(report) = all.report(node.id).filter(|_| all.is_up(node.id)) else {
            return;
        };
        if report.load.refuses_writes {
            self.add(
                format!("{} because its disk is full or failing: see /readyz on its HTTP port", refuses_writes_prefix(&name)),
                "Free space on that disk; the node recovers by itself. Or move its shards with `ringfort node drain`.",
            );
        }
        // A node reports a suspect replica even after it has been replaced.
        let is_placed =
            |(group, id): &&(_, _)| topology.replica_state(*group, *id) != ReplicaIdState::Removed;
        if let suspect @ 1.. = report.suspect.iter().filter(is_placed).count() {
            self.add(
                format!("node {name} may have lost the newest writes of {suspect} groups when its machine stopped: these groups wait for their other replicas"),
                "Start the nodes that are down: their replicas show which writes were committed.",
            );
        }
    }

    fn check_shards(&mut self, all: &Overview, degraded: &DegradedShards) {
        let topology = all.topology;
        let voters = &topology.meta.members.voters;
        let is_up = |id: &&_| topology.meta.node_of(**id).is_some_and(|it| all.is_up(it));
        let can_reset = voters.iter().filter(is_up).count() > voters.len() / 2;
        let is_abandoned = |id: &ShardId| all.place_of(*id).is_some_and(|it| it.is_abandoned());
        let (abandoned, leaderless): (Vec<_>, Vec<_>) =
            degraded.leaderless.iter().copied().partition(is_abandoned);
        if !abandoned.is_empty() {
            self.add(
                format!("all replicas of {} are lost", named_shards(&abandoned, NAMED_MAX)),
                "They restart empty once their former nodes are back or their leases have expired. If a node is permanently lost, run `ringfort recover`.",
            );
        }
        if !leaderless.is_empty() {
            let shards = named_shards(&leaderless, NAMED_MAX);
            let advice = match topology.leases_since() {
                Some(_) if !can_reset => "Start the nodes that are down: no shard can restart while most voters of the meta group are. If they are permanently lost, run `ringfort recover`.",
                Some(_) => "Start the nodes that hold them, or wait: they restart empty after reset-lost-shards-after.",
                None => "Start the nodes that hold them: `ringfort shards` lists these nodes.",
            };
            self.add(format!("no leader for {shards}"), advice);
        }
        if !degraded.with_one_copy.is_empty() {
            self.add(
                format!("only one copy is up to date for {}", named_shards(&degraded.with_one_copy, NAMED_MAX)),
                "Stop no other node. The second copy is restored when its node is back, or on another node after replace-after.",
            );
        }
        if degraded.under_replicated.len() > degraded.with_one_copy.len() {
            let shards = named_shards(&degraded.under_replicated, NAMED_MAX);
            let wanted = match all.wanted_replicas_and_voters() {
                (replicas, voters) if replicas == voters => format!("{voters} voting replicas"),
                (replicas, voters) => format!("{replicas} replicas ({voters} voting)"),
            };
            self.add(
                format!("fewer than {wanted} are up and in sync for {shards}"),
                "The replicas catch up by themselves once their nodes are back or replaced.",
            );
        }
    }

    fn check_placement(&mut self, all: &Overview) {
        // The meta group may get its voters later than the shards do. Until then, the loss of one
        // node can stop it.
        let meta = &all.topology.meta;
        let (voters, target) = (meta.members.voters.len(), meta.desired.voters.len());
        if voters < target {
            self.add(
                format!("the meta group has {voters} of its {target} voters"),
                "The others are added automatically once their nodes are up.",
            );
        }
        if meta.has_lost_voter() {
            self.add(
                "the meta group has lost a voter",
                "It is replaced automatically once its node is up. Until then, stop no other node.",
            );
        }
        let zone = |node: &Node| match node.zone.as_str() {
            "" => node.id.to_string(),
            zone => format!("zone {zone}"),
        };
        let zones = (all.topology.staying().map(zone).collect::<BTreeSet<_>>()).len();
        let replicas = usize::from(all.topology.replicas);
        if zones < replicas && all.topology.staying().count() >= replicas {
            self.add(
                format!("the {replicas} replicas of each shard are in only {zones} zones: replicas in the same zone may fail together"),
                "Start nodes in another zone, with --zone.",
            );
        } else if (replicas, zones) == (2, 2) && all.topology.staying().count() > 2 {
            self.add(
                "the nodes are in only 2 zones: one of them has most voters of the meta group, and no shard fails over when it is lost",
                "Start a node in a third zone, with --zone.",
            );
        }
    }

    fn check_clocks(&mut self, all: &Overview) {
        const ADVICE: &str = "Run a time service such as chrony on every node.";
        let name = |id: &NodeId| (all.topology.nodes.get(id).map(display_name)).unwrap_or_default();
        if let Some(majority) = all.majority_clock_us {
            for (id, clock) in all.clocks.iter().filter(|(_, it)| it.is_far_from(majority)) {
                let (name, skew) = (name(id), off(clock.ahead_us.saturating_sub(majority)));
                self.add(format!("the clock of node {name} is {skew}: it leads no shard until its clock is corrected"), ADVICE);
            }
            return;
        }
        let slowest = all.clocks.iter().min_by_key(|(_, clock)| clock.ahead_us);
        let fastest = all.clocks.iter().max_by_key(|(_, clock)| clock.ahead_us);
        let Some(((one, slowest), (other, fastest))) = slowest.zip(fastest) else {
            return;
        };
        if fastest.is_far_from(slowest.ahead_us) {
            let seconds = fastest.ahead_us.abs_diff(slowest.ahead_us) as f64 / 1e6;
            let (one, other) = (name(one), name(other));
            self.add(format!("the clocks of nodes {one} and {other} are {seconds:.1} s apart, and there is no majority to tell which is wrong: correct them"), ADVICE);
        }
    }

    fn check_backup(&mut self, all: &Overview) {
        let Some(backup) = &all.backup_log else {
            return;
        };
        let lag = backup.behind_ms(all.now_ms) / 1000;
        let state = match (&backup.trouble, backup.reached_ms) {
            (Some(trouble), _) => format!("failing: {trouble}"),
            (None, Some(_)) if lag > BACKUP_LAG_SECONDS_MAX => format!("{lag} s behind"),
            _ => return,
        };
        self.add(
            format!("the log backup to {} is {state}", backup.place),
            "Check that the destination is reachable and has free space; the backup resumes by itself.",
        );
    }
}
