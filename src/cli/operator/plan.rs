//! `ringfort plan`: previews replica moves.

use std::time::Duration;

use super::client::{segment, HttpAnswer};
use super::failure::{CommandFailure, Completion};
use super::table::{Align, Paint, TextTable};
use super::terminal::Terminal;
use super::text::{bytes, clean, count, counted, digits_to_tell_apart, duration, short};
use super::Session;
use ringfort_http::api::PlanView;

const SHARDS_NAMED_MAX: usize = 8;

pub(super) fn add(
    session: &Session,
    terminal: &mut Terminal,
    count: u16,
    weight: u16,
    zone: &str,
) -> Result<Completion, CommandFailure> {
    let path = format!(
        "/v1/plan/add?count={count}&weight={weight}&zone={}",
        segment(zone)
    );
    let answer = session.client.get::<PlanView>(&path)?;
    print(session, terminal, &answer)
}

pub(super) fn remove(
    session: &Session,
    terminal: &mut Terminal,
    node: &str,
    is_forced: bool,
) -> Result<Completion, CommandFailure> {
    let answer = session
        .client
        .get::<PlanView>(&removal_path(node, is_forced))?;
    print(session, terminal, &answer)
}

pub(super) fn replicas(
    session: &Session,
    terminal: &mut Terminal,
    count: u8,
) -> Result<Completion, CommandFailure> {
    let answer = session
        .client
        .get::<PlanView>(&format!("/v1/plan/replicas?count={count}"))?;
    print(session, terminal, &answer)
}

pub(super) fn removal_path(node: &str, is_forced: bool) -> String {
    format!("/v1/plan/remove/{}?force={is_forced}", segment(node))
}

fn print(
    session: &Session,
    terminal: &mut Terminal,
    answer: &HttpAnswer<PlanView>,
) -> Result<Completion, CommandFailure> {
    session.print(terminal, answer, |paint| {
        splits_line(&answer.value)
            + &render(&answer.value, paint)
            + &replication_line(&answer.value)
    })?;
    if let Some(warning) = &answer.value.warning {
        terminal.note(&format!("Afterwards, {}", clean(warning)))?;
    }
    match &answer.value.refused {
        Some(reason) => {
            terminal.note(&format!("The change would be refused: {}", clean(reason)))?;
            Ok(Completion::Found)
        }
        None => Ok(Completion::Done),
    }
}

/// A one-line summary of the moves.
pub(super) fn summary(plan: &PlanView) -> String {
    if plan.copies == 0 && plan.leaders == 0 {
        return "no replicas to create, no leader transfers".into();
    }
    let copies = match plan.copies {
        0 => "no replicas to create".into(),
        copies => format!(
            "{} to create ({:.1} % of all, {})",
            counted(copies.into(), "replica", "replicas"),
            plan.copies_percent,
            bytes(plan.bytes)
        ),
    };
    let leaders = match plan.leaders {
        0 => String::new(),
        leaders => format!(
            ", at least {}",
            counted(leaders.into(), "leader transfer", "leader transfers")
        ),
    };
    format!("{copies}{leaders}{}", pace(plan))
}

fn pace(plan: &PlanView) -> String {
    if plan.copies == 0 {
        return String::new();
    }
    let time = duration(Duration::from_secs(plan.seconds));
    match plan.bytes_per_sec {
        0 => format!("; at least {time}"),
        pace => format!("; at least {time} at {}/s", bytes(pace)),
    }
}

fn replication_line(plan: &PlanView) -> String {
    match plan.ends_full_replication {
        true => "Nodes would no longer hold all keys.\n".into(),
        false => String::new(),
    }
}

/// Describes the splits that new nodes need.
fn splits_line(plan: &PlanView) -> String {
    if plan.too_few_shards {
        return "Some nodes would lead no shard, because this cluster does not split by itself (it has one shard, or auto-split is off). Use `ringfort shard split`.\n".into();
    }
    let (Some(first), Some(last)) = (plan.splits.first(), plan.splits.last()) else {
        return String::new();
    };
    let mut parents: Vec<u32> = plan.splits.iter().map(|split| split.shard).collect();
    parents.retain(|shard| *shard < first.child);
    parents.sort_unstable();
    parents.dedup();
    let named = parents.iter().take(SHARDS_NAMED_MAX).map(u32::to_string);
    let more = (parents.len() > SHARDS_NAMED_MAX).then(|| "...".to_string());
    format!(
        "{} of {} {} would raise the number of shards from {} to {}. The figures count the shards after that.\n",
        counted(plan.splits.len() as u64, "split", "splits"),
        if parents.len() == 1 { "shard" } else { "shards" },
        named.chain(more).collect::<Vec<_>>().join(", "),
        count(first.child.into()),
        count(u64::from(last.child) + 1),
    )
}

/// Renders the summary and a table of the nodes before and after.
fn render(plan: &PlanView, paint: Paint) -> String {
    use Align::{Left, Right};
    let digits = digits_to_tell_apart(plan.nodes.iter().map(|share| share.node.as_str()));
    let mut table = TextTable::new(&[
        ("NODE", Left),
        ("REPLICAS", Right),
        ("AFTER", Right),
        ("CHANGE", Right),
        ("DATA", Right),
        ("AFTER", Right),
        ("MAXMEMORY", Right),
        ("USED", Right),
        ("AFTER", Right),
        ("EVICTS", Right),
    ]);
    for share in &plan.nodes {
        let change = i64::from(share.holds_after) - i64::from(share.holds_before);
        let percent = |used: Option<u64>| match used.zip(share.memory_limit_bytes) {
            Some((used, limit)) => format!("{:.0} %", used as f64 * 100.0 / limit.max(1) as f64),
            None => String::new(),
        };
        let evicted = Some(share.evicted_bytes).filter(|it| *it > 0);
        table.row(vec![
            short(&share.node, digits).into(),
            count(share.holds_before.into()).into(),
            count(share.holds_after.into()).into(),
            match change {
                0 => "0".into(),
                change => format!("{change:+}").into(),
            },
            bytes(share.bytes_before).into(),
            bytes(share.bytes_after).into(),
            share
                .memory_limit_bytes
                .map(bytes)
                .unwrap_or_default()
                .into(),
            percent(share.memory_before_bytes).into(),
            percent(share.memory_after_bytes).into(),
            evicted.map(bytes).unwrap_or_default().into(),
        ]);
    }
    format!("Plan: {}.\n\n{}", summary(plan), table.render(paint))
}

#[cfg(test)]
mod tests {
    use super::super::testing::id;
    use super::*;
    use ringfort_http::api::ShareView;

    fn share(node: String, holds: (u32, u32), bytes: (u64, u64)) -> ShareView {
        ShareView {
            node,
            holds_before: holds.0,
            holds_after: holds.1,
            bytes_before: bytes.0,
            bytes_after: bytes.1,
            ..ShareView::default()
        }
    }

    #[test]
    fn a_plan_is_a_line_and_the_nodes_before_and_after() {
        let plan = PlanView {
            copies: 48,
            copies_percent: 25.04,
            bytes: 12 << 30,
            leaders: 1,
            bytes_per_sec: 256 << 20,
            seconds: 185,
            nodes: vec![
                share(id("a1"), (64, 48), (16 << 30, 12 << 30)),
                share(id("b2"), (64, 64), (0, 0)),
                share("new-1".into(), (0, 48), (0, 12 << 30)),
            ],
            ..PlanView::default()
        };
        assert_eq!(
            render(&plan, Paint(false)),
            "Plan: 48 replicas to create (25.0 % of all, 12 GiB), at least 1 leader transfer; at least 3 min 5 s at 256 MiB/s.\n\
             \n\
             NODE      REPLICAS  AFTER  CHANGE    DATA   AFTER\n\
             a1000000        64     48     -16  16 GiB  12 GiB\n\
             b2000000        64     64       0     0 B     0 B\n\
             new-1            0     48     +48     0 B  12 GiB\n"
        );
    }

    #[test]
    fn a_plan_shows_the_memory_of_nodes_with_a_limit() {
        let node = ShareView {
            memory_limit_bytes: Some(100 << 20),
            memory_before_bytes: Some(86 << 20),
            memory_after_bytes: Some(107 << 20),
            ..share(id("a1"), (38, 48), (0, 0))
        };
        let plan = PlanView {
            nodes: vec![node],
            ..PlanView::default()
        };
        let text = render(&plan, Paint(false));
        assert!(text.contains("MAXMEMORY  USED  AFTER\n"), "{text}");
        assert!(text.ends_with("100 MiB  86 %  107 %\n"), "{text}");
    }

    #[test]
    fn a_plan_that_moves_nothing_says_so() {
        let mut plan = PlanView::default();
        assert_eq!(summary(&plan), "no replicas to create, no leader transfers");
        plan.leaders = 3;
        assert_eq!(
            summary(&plan),
            "no replicas to create, at least 3 leader transfers"
        );
        plan.copies = 1;
        plan.copies_percent = f64::INFINITY;
        assert!(summary(&plan).starts_with("1 replica to create (inf % of all, 0 B)"));
    }
}
