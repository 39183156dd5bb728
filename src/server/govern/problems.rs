//! What an operator should look at, in words. Pure.

use std::collections::BTreeSet;

use ringfort_cluster::topology::Node;
use ringfort_cluster::{NodeId, ShardId};

use ringfort_node::clock_check::off;
use ringfort_node::recovery::named_few;

use super::certificates;
use super::overview::{ClockOverview, Lacking, Overview, Tallies};

/// Shards that a line names; of more their number is told.
const NAMED_MAX: usize = 8;

const NOBODY_LEADS: &str = "nobody leads the cluster: its nodes elect a leader as soon as most of those that hold its meta group reach each other. Until then this is what one node sees: ask the others too";

/// Something that is wrong, and what to do. Where `what` says that already, `advice` is empty.
pub(super) struct Problem {
    pub what: String,
    pub advice: &'static str,
}

/// What is wrong, and so what to do.
fn problem(what: String, advice: &'static str) -> Problem {
    Problem { what, advice }
}

/// All of it; nothing where all is well.
pub(super) fn of(all: &Overview, tallies: &Tallies, lacking: &Lacking) -> Vec<Problem> {
    let holds = |node: &Node| {
        tallies
            .get(&node.id)
            .is_some_and(|tally| tally.needed_by > 0)
    };
    let nodes = all.topology.nodes.values();
    let nobody_leads = all.is_alone.then(|| {
        problem(
            NOBODY_LEADS.to_owned(),
            "Start the nodes that are down. If most of them are gone for good, `ringfort recover` goes on without them.",
        )
    });
    let of_nodes = nodes.flat_map(|node| of_node(all, node, holds(node)));
    let mut problems: Vec<Problem> = nobody_leads.into_iter().chain(of_nodes).collect();
    problems.extend(of_shards(all, lacking));
    problems.extend(of_meta_group(all));
    problems.extend(of_zones(all));
    problems.extend(of_clocks(all));
    problems.extend(of_backup(all));
    problems
}

/// A node in a line of text: enough of its id to name it by, and where it is.
pub(super) fn short(node: &Node) -> String {
    let id = node.id.to_string();
    format!("{} ({}:{})", &id[..8], node.host, node.port)
}

/// `holds`: there are groups that would miss it.
fn of_node(all: &Overview, node: &Node, holds: bool) -> Vec<Problem> {
    let mut problems = Vec::new();
    let name = short(node);
    if node.suspect {
        problems.push(problem(
            format!(
                "another node has turned up at the address of node {name}: if that one is gone for good, run `ringfort node remove` with its id"
            ),
            "",
        ));
    } else if !all.is_up(node.id) && (holds || !node.draining) {
        let what = match all.silent_ms(node.id) {
            Some(ms) => format!(
                "node {name} is down: nothing was heard of it for {} s",
                ms / 1000
            ),
            None if all.is_alone => format!("node {name} is down, or cannot be reached from here"),
            None => format!(
                "node {name} is down: nothing was heard of it since this leader was elected"
            ),
        };
        problems.push(problem(what, "Start it again with the same --dir. If it is gone for good, start a new node, and run `ringfort node remove` with the id of this one."));
        if all.topology.leases_since().is_some() && !all.topology.has_confirmed_leases(node.id) {
            problems.push(problem(
                format!("node {name} has been down since before reset-lost-shards-after was set: it may still serve, so its shards are not reset"),
                "Start it again. If it is gone for good, run `ringfort recover`.",
            ));
        }
    }
    if node.draining && holds {
        problems.extend(of_draining(all, &name));
    }
    problems.extend(certificates::ended(all, node).map(|what| problem(what, "")));
    let Some(report) = all.report(node.id).filter(|_| all.is_up(node.id)) else {
        return problems;
    };
    if report.load.refuses_writes {
        problems.push(problem(
            format!(
                "node {name} refuses writes because its disk is full or fails: see /readyz on its HTTP port"
            ),
            "Make room on that disk: the node then goes on by itself. Until then a drain moves its shards elsewhere.",
        ));
    }
    let suspect = report.suspect.len();
    if suspect > 0 {
        problems.push(problem(
            format!(
                "node {name} may have lost the newest writes of {suspect} groups when its machine stopped: they wait for their other copies"
            ),
            "Start the nodes that are down: their copies decide it.",
        ));
    }
    problems
}

fn of_draining(all: &Overview, name: &str) -> Option<Problem> {
    let staying = || all.topology.staying();
    let up = staying().filter(|node| all.is_up(node.id)).count();
    let copies = usize::from(all.topology.replicas).min(staying().count());
    (up < copies).then(|| {
        problem(
            format!(
                "node {name} cannot be emptied: {copies} nodes are to take its copies, of which {up} are up"
            ),
            "Start the nodes that are down, or add one; or take the drain back.",
        )
    })
}

fn of_backup(all: &Overview) -> Option<Problem> {
    /// Rounds take some seconds.
    const LATE_MS: u64 = 15_000;
    let (state, now_ms) = all.backup_log.as_ref()?;
    let behind_s = state.behind_ms(*now_ms) / 1000;
    let is_late = state.reached_ms.is_some() && behind_s * 1000 > LATE_MS;
    let what = match &state.trouble {
        Some(trouble) => Some(format!(
            "the backup of the log in {} does not go on: {trouble}",
            state.place
        )),
        None => is_late.then(|| {
            format!(
                "the backup of the log in {} is {behind_s} s behind",
                state.place
            )
        }),
    };
    what.map(|what| problem(what, "Look whether that place can be reached and has room: the backup then goes on by itself."))
}

fn of_shards(all: &Overview, lacking: &Lacking) -> Vec<Problem> {
    let mut problems = Vec::new();
    let topology = all.topology;
    let is_abandoned = |shard: &ShardId| topology.place(*shard).is_some_and(|it| it.is_abandoned());
    let (abandoned, leaderless): (Vec<_>, Vec<_>) =
        lacking.leaderless.iter().copied().partition(is_abandoned);
    if !abandoned.is_empty() {
        problems.push(problem(
            format!("all copies are lost of {}", named_few(&abandoned, NAMED_MAX)),
            "They restart empty as soon as their former nodes are back or have no lease. If a node is gone for good, run `ringfort recover`.",
        ));
    }
    if !leaderless.is_empty() {
        let which = named_few(&leaderless, NAMED_MAX);
        let advice = match topology.leases_since() {
            Some(_) => "Start the nodes that hold them, or wait: they restart empty after reset-lost-shards-after.",
            None => "Start the nodes that hold them: `ringfort shards` names these.",
        };
        problems.push(problem(format!("nobody leads {which}"), advice));
    }
    if !lacking.short.is_empty() {
        problems.push(problem(
            format!(
                "fewer than {} voting copies are up and complete of {}",
                all.voters_wanted(),
                named_few(&lacking.short, NAMED_MAX)
            ),
            "The copies are brought up to date by themselves as soon as their nodes are back, or others take their place.",
        ));
    }
    problems
}

/// The meta group may get its voters later than the shards do. Until then one lost node can stop it.
fn of_meta_group(all: &Overview) -> Option<Problem> {
    let meta = &all.topology.meta;
    let (voters, wished) = (meta.members.voters.len(), meta.wish.voters.len());
    (voters < wished).then(|| {
        problem(
            format!("the meta group has {voters} of its {wished} voters"),
            "It gets the others by itself as soon as their nodes are up.",
        )
    })
}

fn of_zones(all: &Overview) -> Option<Problem> {
    let staying: Vec<&Node> = all.topology.staying().collect();
    let copies = usize::from(all.topology.replicas);
    let zone = |node: &&Node| match node.zone.as_str() {
        "" => node.id.to_string(),
        zone => format!("zone {zone}"),
    };
    let zones: BTreeSet<String> = staying.iter().map(zone).collect();
    let are_too_few = zones.len() < copies && staying.len() >= copies;
    are_too_few.then(|| {
        problem(
            format!(
                "{copies} copies of each shard lie in {} zones: some that are in one zone may fail together",
                zones.len()
            ),
            "Start nodes in a further zone, with --zone.",
        )
    })
}

fn of_clocks(all: &Overview) -> Vec<Problem> {
    const ADVICE: &str = "A time service such as chrony keeps it right.";
    let ClockOverview {
        readings,
        most_ahead_us,
    } = &all.clocks;
    let named = |id: &NodeId| all.topology.nodes.get(id).map(short).unwrap_or_default();
    if let Some(most) = *most_ahead_us {
        let far = readings
            .iter()
            .filter(|(_, reading)| reading.is_far_from(most));
        return far
            .map(|(id, reading)| {
                let what = format!(
                    "the clock of node {} is {}: it leads nothing until that is put right",
                    named(id),
                    off(reading.ahead_us.saturating_sub(most))
                );
                problem(what, ADVICE)
            })
            .collect();
    }
    let first = readings.iter().min_by_key(|(_, reading)| reading.ahead_us);
    let last = readings.iter().max_by_key(|(_, reading)| reading.ahead_us);
    let (Some((behind, first)), Some((ahead, last))) = (first, last) else {
        return Vec::new();
    };
    match last.is_far_from(first.ahead_us) {
        true => {
            let what = format!(
                "the clocks of nodes {} and {} are {:.1} s apart, and no majority says which is wrong: put them right",
                named(behind),
                named(ahead),
                last.ahead_us.abs_diff(first.ahead_us) as f64 / 1e6
            );
            vec![problem(what, ADVICE)]
        }
        false => Vec::new(),
    }
}
