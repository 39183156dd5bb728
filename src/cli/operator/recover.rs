//! `ringfort recover`: forced recovery from permanently lost nodes.

use std::time::Duration;

use serde_json::json;

use super::client::HttpAnswer;
use super::failure::{CommandFailure, Completion};
use super::table::{Align, Cell, Mood, Paint, TextTable};
use super::terminal::Terminal;
use super::text::{clean, count, counted, digits_to_tell_apart, short};
use super::Session;
use ringfort_http::api::RecoverView;

/// The timeout. Recovery queries and waits for all surviving nodes.
const WITHIN: Duration = Duration::from_secs(180);
/// Maximum number of shards listed in a line.
const NAMED_MAX: usize = 20;

pub(super) fn recover(
    session: &Session,
    terminal: &mut Terminal,
    lost: &[String],
    has_consent: bool,
) -> Result<Completion, CommandFailure> {
    let body = json!({ "lost": lost, "accept_data_loss": has_consent });
    let answer: Result<HttpAnswer<RecoverView>, CommandFailure> =
        session.client.post_within("/v1/recover", &body, WITHIN);
    if has_consent {
        let answer = answer?;
        session.print(terminal, &answer, |paint| render(&answer.value, paint))?;
        return Ok(Completion::Done);
    }
    match answer {
        Ok(answer) => session.print(terminal, &answer, |paint| render(&answer.value, paint))?,
        Err(failure) => terminal.note(&format!("Cannot compute the recovery plan: {failure}"))?,
    }
    Err(CommandFailure::Usage(EXPLANATION.into()))
}

/// Explains the risk when data loss has not been accepted.
const EXPLANATION: &str = "nothing was changed, because recovery can lose data:
- acknowledged writes that only the lost nodes had;
- all keys of shards that have no surviving replica.
Recovery is irreversible: the lost nodes can never rejoin with their data. If any of them can
still be started, start it instead. Otherwise rerun the command with --accept-data-loss.";

fn render(view: &RecoverView, paint: Paint) -> String {
    let nodes = view
        .groups
        .iter()
        .flat_map(|group| group.others.iter().chain([&group.node]));
    let digits = digits_to_tell_apart(nodes.chain(&view.lost).map(String::as_str));
    let names = |nodes: &[String]| {
        let names: Vec<String> = nodes.iter().map(|node| short(node, digits)).collect();
        names.join(" ")
    };
    let mut text = match view.done {
        true => format!("Recovered the cluster without {}.\n", names(&view.lost)),
        false => format!("Plan for recovery without {}:\n", names(&view.lost)),
    };
    let without_majority = view.groups.len() + view.empty_groups as usize;
    text.push_str(&format!(
        "{} lost quorum; {} a quorum without these nodes.\n",
        counted(without_majority as u64, "group", "groups"),
        counted(view.left_alone.into(), "group has", "groups have"),
    ));
    if !view.empty_shards.is_empty() {
        let what = counted(
            view.empty_shards.len() as u64,
            "shard restarts",
            "shards restart",
        );
        let line = format!("{what} empty: {}", named(&view.empty_shards));
        text.push_str(&format!("{}\n", paint.apply(&line, Mood::Bad)));
    }
    for note in &view.notes {
        text.push_str(&format!("- {}\n", clean(note)));
    }
    if !view.groups.is_empty() {
        text.push('\n');
        text.push_str(&table(view, digits, paint));
    }
    text
}

fn named(shards: &[u32]) -> String {
    let names: Vec<String> = shards.iter().take(NAMED_MAX).map(u32::to_string).collect();
    let more = if shards.len() > NAMED_MAX {
        ", ..."
    } else {
        ""
    };
    format!("{}{more}", names.join(", "))
}

/// A table of the node from which each group is recovered.
fn table(view: &RecoverView, digits: usize, paint: Paint) -> String {
    use Align::{Left, Right};
    let mut table = TextTable::new(&[
        ("SHARD", Right),
        ("SOURCE", Left),
        ("TERM", Right),
        ("INDEX", Right),
        ("UNCONFIRMED", Right),
        ("OTHER REPLICAS", Left),
        ("", Left),
    ]);
    for group in &view.groups {
        let others: Vec<String> = group
            .others
            .iter()
            .map(|node| short(node, digits))
            .collect();
        table.row(vec![
            match (group.shard, group.shards.len()) {
                (None, _) => "meta".to_string(),
                (Some(shard), 0 | 1) => shard.to_string(),
                (Some(first), all) => format!("{first} and {} more", all - 1),
            }
            .into(),
            short(&group.node, digits).into(),
            group.term.to_string().into(),
            count(group.index).into(),
            count(group.index.saturating_sub(group.committed)).into(),
            others.join(" ").into(),
            Cell::new(
                if group.suspect { "lost power" } else { "" },
                Mood::Doubtful,
            ),
        ]);
    }
    table.render(paint)
}

#[cfg(test)]
mod tests {
    use super::super::testing::id;
    use super::*;
    use ringfort_http::api::RecoveredGroup;

    #[test]
    fn what_would_be_done_names_groups_and_what_is_lost() {
        let group = |shard, others: &[&str], suspect| RecoveredGroup {
            shards: Vec::from_iter(shard),
            shard,
            node: id("a1"),
            term: 4,
            index: 1200,
            committed: 1190,
            suspect,
            others: others.iter().map(|node| id(node)).collect(),
        };
        let mut view = RecoverView {
            done: false,
            lost: vec![id("b2"), id("c3")],
            groups: vec![group(None, &[], false), group(Some(3), &["d4"], true)],
            empty_shards: vec![7],
            empty_groups: 1,
            left_alone: 1,
            notes: vec!["Nothing was\x1b changed.".into()],
        };
        assert_eq!(
            render(&view, Paint(false)),
            "Plan for recovery without b2000000 c3000000:\n\
             3 groups lost quorum; 1 group has a quorum without these nodes.\n\
             1 shard restarts empty: 7\n\
             - Nothing was? changed.\n\
             \n\
             SHARD  SOURCE    TERM  INDEX  UNCONFIRMED  OTHER REPLICAS\n \
              meta  a1000000     4  1,200           10\n    \
                 3  a1000000     4  1,200           10  d4000000        lost power\n"
        );
        view.done = true;
        view.empty_shards = (0..30).collect();
        let text = render(&view, Paint(false));
        assert!(
            text.starts_with("Recovered the cluster without b2000000 c3000000.\n"),
            "{text}"
        );
        assert!(
            text.contains("30 shards restart empty: 0, 1, 2,") && text.contains("19, ...\n"),
            "{text}"
        );
    }
}
