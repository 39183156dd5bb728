//! `ringfort status`, and the node table that other commands also print.

use std::net::IpAddr;
use std::time::Duration;

use super::client::OperatorClient;
use super::failure::{CommandFailure, Completion};
use super::table::{Align, Cell, Mood, Paint, TextTable};
use super::terminal::Terminal;
use super::text::{
    bytes, clean, clean_json, count, counted, digits_to_tell_apart, duration, micros, short,
};
use super::watch::{observe, Stop};
use super::{config, Format, Session};
use ringfort_http::api::{
    CacheFigures, CacheView, CauseKind, ClusterView, NodeState, NodeView, SkewKind, SkewedShard,
    SplitView,
};

const CLUSTER: &str = "/v1/cluster";

/// Prints the status once, or every `watch` until stopped or refused. With `is_check`, problems
/// cause a non-zero exit code.
pub(super) fn status(
    session: &Session,
    terminal: &mut Terminal,
    watch: Option<Duration>,
    is_check: bool,
) -> Result<Completion, CommandFailure> {
    let Some(every) = watch else {
        let answer = session.client.get::<ClusterView>(CLUSTER)?;
        let cache = cache_of(&session.polling_client(), &answer.value, session.format);
        session.print(terminal, &answer, |paint| {
            render(&answer.value, cache, paint)
        })?;
        return Ok(match is_check && has_problems(&answer.value) {
            true => Completion::Found,
            false => Completion::Done,
        });
    };
    let stop = Stop::catch()?;
    let client = session.polling_client();
    let format = session.format;
    let observations = observe(every, move || {
        let answer = client.get::<ClusterView>(CLUSTER)?;
        let cache = cache_of(&client, &answer.value, format);
        Ok::<_, CommandFailure>((answer, cache))
    });
    while let Some(observation) = observations.next(&stop) {
        match observation {
            Ok((answer, cache)) => match session.format {
                Format::Json => terminal.print(&format!("{}\n", clean_json(&answer.body)))?,
                Format::Text => terminal.redraw(&render(&answer.value, cache, terminal.paint))?,
            },
            Err(failure) if failure.may_pass() => terminal.note(&failure.to_string())?,
            Err(failure) => return Err(failure),
        }
    }
    Ok(Completion::Done)
}

/// `None` if the figures are unavailable: the cluster has no leader.
fn cache_of(
    client: &OperatorClient,
    cluster: &ClusterView,
    format: Format,
) -> Option<CacheFigures> {
    let is_wanted = matches!(format, Format::Text) && cluster.seen_by.is_none();
    let answer = is_wanted.then(|| client.get::<CacheView>("/v1/cache"))?;
    Some(answer.ok()?.value.total)
}

fn has_problems(cluster: &ClusterView) -> bool {
    !cluster.problems.is_empty() || cluster.shards_without_leader > 0 || cluster.shards_short > 0
}

/// Explains why leaders may look unbalanced. `None` unless shards share groups on several nodes.
fn groups_line(cluster: &ClusterView) -> Option<String> {
    let is_shared = cluster.nodes.len() > 1 && (1..cluster.shards).contains(&cluster.groups);
    is_shared.then(|| match cluster.groups {
        1 => "The shards share one Raft group, so one node leads them all.\n".into(),
        groups => format!("The shards share {groups} Raft groups, each with one leader.\n"),
    })
}

/// The notice above a single node's view, used when the cluster has no reachable leader.
pub(super) fn seen_by(one: Option<&String>, paint: Paint) -> String {
    let told = |one: &String| {
        let text = format!(
            "The cluster has no reachable leader; showing the view of node {}.",
            short(one, 8)
        );
        format!("{}\n", paint.apply(&text, Mood::Bad))
    };
    one.map(told).unwrap_or_default()
}

/// Renders the cluster summary and the node table.
fn render(cluster: &ClusterView, cache: Option<CacheFigures>, paint: Paint) -> String {
    let digits = digits(cluster);
    let name = |id: &str| match cluster.nodes.iter().find(|node| node.id == id) {
        Some(node) => format!("{} ({})", short(&node.id, digits), address(node)),
        None => short(id, digits),
    };
    let leader = match &cluster.seen_by {
        None => format!("meta leader {}", name(&cluster.leader)),
        Some(one) if cluster.leader.is_empty() => {
            format!("no leader; view of node {}", name(one))
        }
        Some(one) => format!(
            "meta leader {} is not responding; view of node {}",
            name(&cluster.leader),
            name(one)
        ),
    };
    let ops = cluster
        .nodes
        .iter()
        .fold(0u64, |sum, node| sum.saturating_add(node.ops_per_sec));
    let mut text = format!(
        "Cluster {}, epoch {}, {leader}\n{}, {}, {} each, {} ops/s\n",
        short(&cluster.id, 8),
        count(cluster.epoch),
        counted(cluster.nodes.len() as u64, "node", "nodes"),
        counted(cluster.shards.into(), "shard", "shards"),
        // The setting is only a target while there are fewer nodes.
        counted(
            u64::from(cluster.replicas).min(cluster.nodes.len() as u64),
            "replica",
            "replicas"
        ),
        count(ops),
    );
    text.extend(cache.as_ref().map(cache_line));
    text.push_str(&shards_line(cluster, paint));
    text.extend(survival_line(cluster, name));
    text.push_str(&format!("{}\n", moves_line(cluster)));
    text.extend(
        cluster
            .layout_change
            .iter()
            .map(|it| format!("{}\n", clean(it))),
    );
    text.extend(split_line(cluster).map(|line| line + "\n"));
    text.extend(groups_line(cluster));
    if let Some(placement) = &cluster.leader_placement {
        text.push_str(&format!("{}\n", clean(&placement.reason)));
    }
    text.push_str(&backup_line(cluster));
    for (at, problem) in cluster.problems.iter().enumerate() {
        let line = format!("! {}", clean(problem));
        text.push_str(&format!("{}\n", paint.apply(&line, Mood::Bad)));
        // Nodes with the same problem share one line of advice.
        let is_last = |advice: &&String| cluster.advice.get(at + 1) != Some(advice);
        let advice = cluster.advice.get(at).filter(is_last);
        if let Some(advice) = advice.filter(|advice| !advice.is_empty()) {
            text.push_str(&format!("  {}\n", clean(advice)));
        }
    }
    for warning in &cluster.warnings {
        let line = format!("! {}", clean(warning));
        text.push_str(&format!("{}\n", paint.apply(&line, Mood::Doubtful)));
    }
    for shard in &cluster.skewed_shards {
        let line = paint.apply(&skew_line(shard), Mood::Doubtful);
        text.push_str(&format!("{line}\n  {}\n", clean(&shard.advice)));
    }
    let differing = cluster.differing_settings.as_deref();
    text.push_str(&config::differences(differing.unwrap_or_default(), paint));
    text.push('\n');
    text.push_str(&nodes_table(&cluster.nodes, digits, paint));
    text
}

/// The memory is that of all replicas, which is what `maxmemory` limits.
fn cache_line(cache: &CacheFigures) -> String {
    let limit = cache
        .memory_limit_bytes
        .map_or(" without a limit".into(), |limit| {
            format!(" of {}", bytes(limit))
        });
    let hits = cache.hit_ratio.map_or("no lookups".into(), |ratio| {
        format!("hit ratio {:.1} %", ratio * 100.0)
    });
    let evictions = count(cache.evictions_per_sec.ceil() as u64);
    format!(
        "Memory {}{limit}, {hits}, {evictions} evictions/s\n",
        bytes(cache.memory_bytes)
    )
}

fn backup_line(cluster: &ClusterView) -> String {
    let Some(backup) = &cluster.backup_log else {
        return String::new();
    };
    let place = clean(&backup.place);
    match backup.is_first {
        true => format!("The first backup to {place} is in progress.\n"),
        false => format!(
            "Continuous backup to {place} is {:.1} s behind.\n",
            backup.behind_ms as f64 / 1000.0
        ),
    }
}

fn shards_line(cluster: &ClusterView, paint: Paint) -> String {
    let mut parts = Vec::new();
    if cluster.shards_without_leader > 0 {
        let what = counted(
            cluster.shards_without_leader.into(),
            "shard has",
            "shards have",
        );
        parts.push(paint.apply(&format!("{what} no leader"), Mood::Bad));
    }
    if cluster.shards_short > 0 {
        let what = counted(cluster.shards_short.into(), "shard is", "shards are");
        parts.push(paint.apply(&format!("{what} under-replicated"), Mood::Doubtful));
    }
    match parts.is_empty() {
        true => format!(
            "{}\n",
            paint.apply(
                "All shards have a leader and are fully replicated.",
                Mood::Good
            )
        ),
        false => format!("{}\n", parts.join(", ")),
    }
}

/// Says which further failure the cluster survives. `None` for a single node.
fn survival_line(cluster: &ClusterView, name: impl Fn(&str) -> String) -> Option<String> {
    const NAMED_MAX: usize = 4;
    let survival = cluster
        .survival
        .as_ref()
        .filter(|_| cluster.nodes.len() > 1)?;
    let list = |names: Vec<String>| match names.len().saturating_sub(NAMED_MAX) {
        0 => names.join(" or "),
        more => format!("{} or {more} more", names[..NAMED_MAX].join(", ")),
    };
    let nodes = match &survival.critical_nodes[..] {
        [] => "survives the loss of any one node".into(),
        all if all.len() == cluster.nodes.len() => "cannot lose any node".into(),
        ids => format!(
            "cannot lose node {}",
            list(ids.iter().map(|id| name(id)).collect())
        ),
    };
    let zones = match survival.critical_zones.as_deref() {
        Some([]) if survival.critical_nodes.is_empty() => ", and of any one zone".into(),
        None | Some([]) => String::new(),
        Some(zones) => format!(
            "; it cannot lose zone {}",
            list(zones.iter().map(|it| clean(it)).collect())
        ),
    };
    Some(format!("The cluster {nodes}{zones}.\n"))
}

/// Describes the replica moves in progress.
pub(super) fn moves_line(cluster: &ClusterView) -> String {
    let moves = &cluster.moves;
    if moves.copying == 0 && moves.waiting == 0 {
        return "Nothing moves between nodes.".into();
    }
    let left = match moves.bytes_left {
        0 => String::new(),
        left => format!(", {} left", bytes(left)),
    };
    let copying = counted(moves.copying.into(), "replica is", "replicas are");
    format!(
        "{copying} catching up, {} queued{left}",
        count(moves.waiting.into())
    )
}

/// Describes the split in progress.
pub(super) fn split_line(cluster: &ClusterView) -> Option<String> {
    let SplitView {
        shard, child, at, ..
    } = cluster.splitting.as_ref()?;
    Some(format!(
        "Shard {shard} is splitting: its slots from {at} on become shard {child}."
    ))
}

/// Describes a hot or oversized shard, and its cause.
pub(super) fn skew_line(skewed: &SkewedShard) -> String {
    let (what, verb, whole) = match skewed.kind {
        SkewKind::Oversized => (
            format!("oversized ({}", bytes(skewed.amount)),
            "holds",
            "data",
        ),
        SkewKind::Hot => (
            format!("hot ({} ops/s", count(skewed.amount)),
            "gets",
            "requests",
        ),
    };
    let line = format!(
        "Shard {} is {what}, {} % of all)",
        skewed.shard, skewed.percent
    );
    let Some(cause) = &skewed.cause else {
        return line + ".";
    };
    let (slot, name) = (cause.slot, cause.name.as_deref().map(clean));
    let mut name = match (cause.kind, name) {
        (CauseKind::Key, Some(name)) => format!("key \"{name}\""),
        (CauseKind::Key, None) => format!("a key in slot {slot}"),
        (CauseKind::HashTag, Some(name)) => format!("hash tag {{{name}}}"),
        (CauseKind::HashTag, None) => format!("a hash tag in slot {slot}"),
        (CauseKind::Slot, _) => format!("slot {slot}"),
    };
    if let Some(database @ 1..) = cause.database {
        name += &format!(" in database {database}");
    }
    format!("{line}: {name} {verb} {} % of its {whole}.", cause.percent)
}

/// How many digits of the nodes' ids are shown.
pub(super) fn digits(cluster: &ClusterView) -> usize {
    digits_to_tell_apart(cluster.nodes.iter().map(|node| node.id.as_str()))
}

pub(super) fn address(node: &NodeView) -> String {
    match node.host.contains(':') {
        true => format!("[{}]:{}", clean(&node.host), node.port),
        false => format!("{}:{}", clean(&node.host), node.port),
    }
}

/// Sorts by address in natural order.
pub(super) fn sorted(nodes: &[NodeView]) -> Vec<&NodeView> {
    let mut nodes: Vec<&NodeView> = nodes.iter().collect();
    nodes.sort_by_key(|node| {
        (
            node.host.parse::<IpAddr>().ok(),
            node.host.clone(),
            node.port,
            node.id.clone(),
        )
    });
    nodes
}

pub(super) fn state(node: &NodeView) -> Cell {
    if node.is_rejected {
        return Cell::new("rejected", Mood::Bad);
    }
    let (word, mood) = match node.state {
        NodeState::Up => ("up", Mood::Good),
        NodeState::Down => ("down", Mood::Bad),
        NodeState::Draining => ("draining", Mood::Doubtful),
        NodeState::Drained => ("drained", Mood::Doubtful),
        NodeState::Suspect => ("suspect", Mood::Bad),
    };
    match (node.state, node.silent_ms) {
        (NodeState::Down, Some(silent)) => Cell::new(
            format!("{word} {}", duration(Duration::from_millis(silent))),
            mood,
        ),
        _ => Cell::new(word, mood),
    }
}

fn ops(node: &NodeView) -> String {
    match node.state {
        NodeState::Down => "-".into(),
        _ => count(node.ops_per_sec),
    }
}

pub(super) fn p99(node: &NodeView) -> String {
    node.p99_us.map_or("-".into(), micros)
}

pub(super) fn nodes_table(nodes: &[NodeView], digits: usize, paint: Paint) -> String {
    use Align::{Left, Right};
    let mut table = TextTable::new(&[
        ("NODE", Left),
        ("ADDRESS", Left),
        ("ZONE", Left),
        ("STATE", Left),
        ("LEADS", Right),
        ("REPLICAS", Right),
        ("LAG", Right),
        ("MEMORY", Right),
        ("OPS/S", Right),
        ("P99", Right),
        ("MAXMEMORY", Right),
    ]);
    for node in sorted(nodes) {
        table.row(vec![
            short(&node.id, digits).into(),
            address(node).into(),
            clean(&node.zone).into(),
            state(node),
            count(node.leads.into()).into(),
            count(node.holds.into()).into(),
            count(node.lag_entries_max).into(),
            bytes(node.memory_bytes).into(),
            ops(node).into(),
            p99(node).into(),
            node.memory_limit_bytes
                .map(bytes)
                .unwrap_or_default()
                .into(),
        ]);
    }
    table.render(paint)
}

#[cfg(test)]
mod tests {
    use super::super::testing::cluster;
    use super::*;

    #[test]
    fn a_sound_cluster_is_told_in_few_lines() {
        assert_eq!(
            render(&cluster(), None, Paint(false)),
            "Cluster c1000000, epoch 1,012, meta leader b2000000 (10.0.0.10:6379)\n\
             3 nodes, 64 shards, 3 replicas each, 81,330 ops/s\n\
             All shards have a leader and are fully replicated.\n\
             Nothing moves between nodes.\n\
             \n\
             NODE      ADDRESS         STATE  LEADS  REPLICAS  LAG   MEMORY   OPS/S     P99\n\
             a1000000  10.0.0.9:6379   up        22        64    0  1.2 GiB  81,200  1.2 ms\n\
             b2000000  10.0.0.10:6379  up        21        64    0   98 MiB     130  870 us\n\
             c3000000  10.0.0.11:6379  up        21        64    7   98 MiB       0       -\n"
        );
    }

    #[test]
    fn what_is_wrong_and_what_moves_stands_above_the_nodes() {
        let mut cluster = cluster();
        cluster.shards_without_leader = 1;
        cluster.shards_short = 12;
        cluster.moves.copying = 2;
        cluster.moves.waiting = 10;
        cluster.moves.bytes_left = 3 << 30;
        cluster.problems = vec!["node c3 is\x1b[2J down".into()];
        cluster.nodes[0].state = NodeState::Down;
        cluster.nodes[0].silent_ms = Some(185_000);
        cluster.nodes[0].zone = "north".into();
        let text = render(&cluster, None, Paint(false));
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines[2],
            "1 shard has no leader, 12 shards are under-replicated"
        );
        assert_eq!(
            lines[3],
            "2 replicas are catching up, 10 queued, 3.0 GiB left"
        );
        assert_eq!(lines[4], "! node c3 is?[2J down");
        assert_eq!(lines[6], "NODE      ADDRESS         ZONE   STATE           LEADS  REPLICAS  LAG   MEMORY   OPS/S     P99");
        assert!(
            text.contains("\nc3000000  10.0.0.11:6379  north  down 3 min 5 s     21"),
            "{text}"
        );
        assert!(has_problems(&cluster));
        assert!(render(&cluster, None, Paint(true)).contains("\x1b[31m"));
    }

    #[test]
    fn memory_hits_and_evictions_are_shown_and_no_rate_of_a_node_that_is_down() {
        let mut cluster = cluster();
        cluster.nodes[0].state = NodeState::Down;
        cluster.nodes[0].memory_limit_bytes = Some(2 << 30);
        let mut cache = CacheFigures {
            memory_bytes: 3 << 30,
            ..CacheFigures::default()
        };
        assert_eq!(
            cache_line(&cache),
            "Memory 3.0 GiB without a limit, no lookups, 0 evictions/s\n"
        );
        (
            cache.memory_limit_bytes,
            cache.hit_ratio,
            cache.evictions_per_sec,
        ) = (Some(6 << 30), Some(0.9312), 1200.0);
        let text = render(&cluster, Some(cache), Paint(false));
        assert_eq!(
            text.lines().nth(2),
            Some("Memory 3.0 GiB of 6.0 GiB, hit ratio 93.1 %, 1,200 evictions/s")
        );
        assert!(
            text.ends_with("98 MiB       -       -    2.0 GiB\n"),
            "{text}"
        );
    }

    #[test]
    fn shared_groups_are_explained() {
        let line = |groups| {
            groups_line(&ClusterView {
                groups,
                shards: 64,
                nodes: vec![Default::default(); 3],
                ..ClusterView::default()
            })
        };
        assert!(line(1).unwrap().contains("one node leads them all"));
        assert!(line(5).unwrap().contains("share 5 Raft groups"));
        assert_eq!(line(64), None);
    }

    #[test]
    fn gathered_leaders_are_explained_and_are_no_problem() {
        let mut cluster = cluster();
        let reason = "Leaders are pinned to zone a.";
        cluster.leader_placement.get_or_insert_default().reason = reason.into();
        assert_eq!(
            render(&cluster, None, Paint(false)).lines().nth(4),
            Some(reason)
        );
        assert!(!has_problems(&cluster));
    }

    #[test]
    fn splits_and_skewed_shards_are_shown_and_are_no_problem() {
        let mut cluster = cluster();
        let splitting = r#"{"shard": 3, "child": 64, "at": 900}"#;
        cluster.splitting = serde_json::from_str(splitting).unwrap();
        let skewed = r#"[
            {"shard": 7, "kind": "oversized", "amount": 47185920, "percent": 60, "advice": "No.",
             "cause": {"kind": "hash_tag", "name": "a\u001b", "percent": 98, "database": 2}},
            {"shard": 9, "kind": "hot", "amount": 41000, "percent": 80, "advice": "Yes.",
             "cause": {"kind": "key", "slot": 2400, "percent": 51}}]"#;
        cluster.skewed_shards = serde_json::from_str(skewed).unwrap();
        let text = render(&cluster, None, Paint(false));
        let expected = "Shard 3 is splitting: its slots from 900 on become shard 64.\n\
            Shard 7 is oversized (45 MiB, 60 % of all): hash tag {a?} in database 2 holds 98 % of its data.\n  No.\n\
            Shard 9 is hot (41,000 ops/s, 80 % of all): a key in slot 2400 gets 51 % of its requests.\n  Yes.\n";
        assert!(text.contains(expected), "{text}");
        assert!(!has_problems(&cluster));
    }

    #[test]
    fn the_next_step_follows_the_problems_that_share_it() {
        let mut cluster = cluster();
        cluster.problems = ["a", "b", "c"].map(String::from).into();
        cluster.advice = ["Do this.", "Do this.", ""].map(String::from).into();
        let text = render(&cluster, None, Paint(false));
        assert!(text.contains("\n! a\n! b\n  Do this.\n! c\n\n"), "{text}");
    }

    #[test]
    fn what_will_need_somebody_is_told_and_is_no_problem() {
        let mut cluster = cluster();
        cluster.warnings = vec!["a certificate ends in 12 days".into()];
        let text = render(&cluster, None, Paint(false));
        assert_eq!(text.lines().nth(4), Some("! a certificate ends in 12 days"));
        assert!(!has_problems(&cluster));
    }

    #[test]
    fn what_one_node_sees_while_nobody_leads_says_so() {
        let mut cluster = cluster();
        cluster.seen_by = Some(std::mem::take(&mut cluster.leader));
        let text = render(&cluster, None, Paint(false));
        let head =
            "Cluster c1000000, epoch 1,012, no leader; view of node b2000000 (10.0.0.10:6379)\n";
        assert!(text.starts_with(head), "{text}");
        let line = "The cluster has no reachable leader; showing the view of node b2000000.\n";
        assert_eq!(seen_by(cluster.seen_by.as_ref(), Paint(false)), line);
        assert_eq!(seen_by(None, Paint(false)), "");
    }

    #[test]
    fn an_empty_or_odd_view_does_no_harm() {
        let text = render(&ClusterView::default(), None, Paint(false));
        assert!(text.starts_with("Cluster , epoch 0"), "{text}");
        let mut odd = cluster();
        odd.leader = "\u{9b}x".into();
        odd.nodes[0].ops_per_sec = u64::MAX;
        odd.nodes[1].ops_per_sec = u64::MAX;
        odd.nodes[1].host = "::1".into();
        let text = render(&odd, None, Paint(false));
        assert!(
            text.contains("leader ?x") && text.contains("[::1]:6379"),
            "{text}"
        );
    }
}
