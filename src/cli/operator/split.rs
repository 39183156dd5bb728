//! `ringfort shard split`: starts a split, and waits until both shards have a leader.

use std::time::{Duration, Instant};

use serde_json::json;

use super::client::{HttpAnswer, OperatorClient};
use super::failure::{CommandFailure, Completion};
use super::terminal::Terminal;
use super::text::{bytes, duration};
use super::watch::{observe, Observation, Stop};
use super::Session;
use ringfort_http::api::{Refusal, ShardView, SplitView};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CONTINUES: &str = "The split continues in the background; `ringfort status` shows it.";

pub(super) fn split(
    session: &Session,
    terminal: &mut Terminal,
    shard: u32,
    at: Option<u16>,
    within: Duration,
) -> Result<Completion, CommandFailure> {
    let end = Instant::now().checked_add(within);
    let path = format!("/v1/shards/{shard}/split");
    let begun: HttpAnswer<SplitView> = session.client.post(&path, &json!({ "at": at }))?;
    let (client, child) = (session.polling_client(), begun.value.child);
    let stop = Stop::catch()?;
    let observations = observe(POLL_INTERVAL, move || halves(&client, shard, child));
    let halves = loop {
        match observations.next_until(&stop, end) {
            Observation::Something(Ok(Some(halves))) => break halves,
            Observation::Something(Err(failure)) if !failure.may_pass() => return Err(failure),
            Observation::Something(_) => {}
            Observation::Stopped => {
                terminal.note(&format!("Interrupted. {CONTINUES}"))?;
                return Ok(Completion::Interrupted);
            }
            Observation::Late => {
                let within = duration(within);
                let reason = format!("timed out after {within}. {CONTINUES}");
                return Err(CommandFailure::Unknown(reason));
            }
        }
    };
    let value = SplitView {
        done: true,
        ..begun.value
    };
    let body = json!(value).to_string();
    session.print(terminal, &HttpAnswer { value, body }, |_| render(&halves))?;
    Ok(Completion::Done)
}

/// Both shards, once both exist and have a leader.
fn halves(
    client: &OperatorClient,
    parent: u32,
    child: u32,
) -> Result<Option<[ShardView; 2]>, CommandFailure> {
    let get = |shard| client.get::<ShardView>(&format!("/v1/shards/{shard}"));
    let child = match get(child) {
        Err(CommandFailure::Refused {
            kind: Refusal::NotFound,
            ..
        }) => return Ok(None),
        other => other?.value,
    };
    let halves = [get(parent)?.value, child];
    let is_led = |shard: &ShardView| shard.leader.is_some() && shard.seen_by.is_none();
    Ok(halves.iter().all(is_led).then_some(halves))
}

fn render([parent, child]: &[ShardView; 2]) -> String {
    let slots = |shard: &ShardView| {
        let (first, last) = shard.slots;
        format!("slots {first}-{last} ({})", bytes(shard.bytes))
    };
    format!(
        "Shard {} is split: it keeps {}, and shard {} has {}.\n",
        parent.shard,
        slots(parent),
        child.shard,
        slots(child)
    )
}
