//! Sends the work of a search to the Raft groups. A result is used only if all groups of one group map have answered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfort_cluster::{GroupId, GroupMap};
use ringfort_control_plane::replica_search;
use ringfort_node::os::tasks::{join_all, join_bounded};
use ringfort_node::search::serve::{ask_here, ask_leader, delete_keys, Done, Ready};
use ringfort_node::search::{Outcome, Request, Work, CHANGED};
use ringfort_node::Local;
use ringfort_node::{CommandError, Worker};
use ringfort_search::{unknown_index, Part, Result, CROWDED, TIMED_OUT, TOO_LARGE};
use tokio::sync::{oneshot, Mutex};
use tokio::time::{sleep, timeout_at};

use super::Place;

pub const BACKOFF_MIN: Duration = Duration::from_millis(1);
pub const BACKOFF_MAX: Duration = Duration::from_millis(100);
/// Bounds the memory of replies that are on their way.
const GROUPS_IN_FLIGHT_MAX: usize = 64;
/// Larger results are decoded and written on a query thread.
const INLINE_BYTES_MAX: u64 = 128 << 10;
/// Keys that are touched before other clients get their turn.
const TOUCHED_AT_ONCE: usize = 2000;

const OVERLOADED: &str = "too many searches are waiting";

/// The parts that have arrived. `None` once the attempt has failed, so that the others are dropped.
type Merged = Mutex<Option<Part>>;

pub fn is_memory_error(text: &str) -> bool {
    [TOO_LARGE, CROWDED].contains(&text)
}

fn map_of(local: &Local) -> GroupMap {
    local.worker.lock().cx.reader.map.clone()
}

pub fn are_several(local: &Local) -> bool {
    map_of(local).sole().is_none()
}

/// The outcome of every group, or for a pass their merged parts. It retries while groups change, and while an index is being built.
/// A transaction adds a part of its own, and does not wait for an index while it has locked everything.
pub(super) async fn ask_all(
    local: &Local,
    request: Request,
    place: Option<&Place<'_>>,
) -> Result<Vec<Outcome>> {
    let (request, mut backoff) = (Arc::new(request), BACKOFF_MIN);
    let (mut error, mut in_flight_max) = (CommandError::Fixed(&TIMED_OUT), GROUPS_IN_FLIGHT_MAX);
    loop {
        request.memory.set(0);
        let merged = Merged::new(Some(Part::default()));
        let attempt = ask_once(local, &request, place, &merged, in_flight_max);
        let Ok(mut outcomes) = timeout_at(request.deadline.into(), attempt).await else {
            return Err(error);
        };
        let mut is_complete = true;
        for outcome in &outcomes {
            match outcome {
                // Parts that are computed at the same time each need memory for the same groups.
                Outcome::Failed(text)
                    if is_memory_error(text) && in_flight_max > 1 && outcomes.len() > 1 =>
                {
                    (is_complete, in_flight_max) = (false, 1);
                    error = CommandError::new(text.clone());
                    break;
                }
                Outcome::Failed(text) => return Err(CommandError::new(text.clone())),
                Outcome::Retry(reason) => {
                    (is_complete, error) = (false, CommandError::new(format!("TRYAGAIN {reason}")))
                }
                _ => {}
            }
        }
        let is_unbuilt = !is_complete && outcomes.iter().any(Outcome::is_unbuilt);
        if let Some(place) = place.filter(|_| is_unbuilt) {
            place.unbuilt.replace(Some(request.definition.clone()));
            return Err(error);
        }
        if let Some(all) = merged.into_inner().filter(|_| is_complete) {
            outcomes.retain(|it| !matches!(it, Outcome::Done));
            outcomes.extend(request.work.pass().map(|_| Outcome::Part(all)));
            return Ok(outcomes);
        }
        let catalog = local.shared.search.catalog(&local.shared.topology);
        let current = catalog.find(request.database, request.definition.name.as_bytes());
        if current.is_none_or(|it| it.id != request.definition.id) && request.unindexed().is_none()
        {
            return Err(unknown_index(request.definition.name.as_bytes()));
        } else if Instant::now() + backoff >= request.deadline {
            return Err(error);
        }
        sleep(backoff).await;
        backoff = BACKOFF_MAX.min(2 * backoff);
    }
}

async fn ask_once(
    local: &Local,
    request: &Arc<Request>,
    place: Option<&Place<'_>>,
    merged: &Merged,
    in_flight_max: usize,
) -> Vec<Outcome> {
    let (map, mut indexes, mut outcomes) = (&map_of(local), Vec::new(), Vec::new());
    let groups = (map.serving().iter()).filter(|_| place.is_none_or(Place::uses_groups));
    let asked = groups.map(|group| async move {
        if merged.lock().await.is_none() {
            return Err(Outcome::Done);
        }
        match ask(local, request, map, *group).await {
            Ok(ready) => Ok(ready),
            Err(outcome) => Err(merge(local, request, merged, outcome).await),
        }
    });
    for found in join_bounded(asked, in_flight_max).await {
        match found {
            // The progress is an average over the groups.
            Ok(ready) if matches!(request.work, Work::Summary) => indexes.push(ready),
            Ok(ready) => ready.add_to(&mut indexes),
            Err(outcome) => outcomes.push(outcome),
        }
    }
    if !outcomes
        .iter()
        .any(|it| matches!(it, Outcome::Retry(_) | Outcome::Failed(_)))
    {
        indexes.extend(place.and_then(|it| it.own_part(&request.definition)));
        let runs = (indexes.into_iter()).map(|ready| run_here(local, request, merged, ready));
        outcomes.extend(join_bounded(runs, in_flight_max).await);
    }
    outcomes
}

/// It adds to the groups of the parts so far, instead of building its own beside them.
async fn run_here(local: &Local, request: &Arc<Request>, merged: &Merged, ready: Ready) -> Outcome {
    let Some(earlier) = merged.lock().await.as_mut().map(std::mem::take) else {
        return Outcome::Done;
    };
    let asked = request.clone();
    let run = move || ready.run(&asked, Vec::new(), earlier);
    let outcome = offloaded(local, u64::MAX, run).await;
    merge(
        local,
        request,
        merged,
        outcome.unwrap_or_else(|_| overloaded()),
    )
    .await
}

/// See [`Request::merge`]. Only one large part is decoded at a time.
async fn merge(
    local: &Local,
    request: &Arc<Request>,
    merged: &Merged,
    outcome: Outcome,
) -> Outcome {
    let bytes = match &outcome {
        Outcome::Encoded(reply) => reply.len() as u64,
        Outcome::Part(part) => part.bytes(),
        Outcome::Failed(_) => 0,
        _ => return outcome,
    };
    let mut merged = merged.lock().await;
    let Some(mut all) = merged.take() else {
        return Outcome::Done;
    };
    let (request, bytes) = (request.clone(), bytes.saturating_add(all.bytes()));
    let work = move || match request.merge(&mut all, outcome) {
        failed @ Outcome::Failed(_) => (None, failed),
        outcome => (Some(all), outcome),
    };
    let (all, outcome) =
        (offloaded(local, bytes, work).await).unwrap_or_else(|_| (None, overloaded()));
    *merged = all;
    outcome
}

/// Asks this node's replica, then the leader, and then the others if the leader's index is incomplete.
async fn ask(
    local: &Local,
    request: &Arc<Request>,
    map: &GroupMap,
    group: GroupId,
) -> std::result::Result<Ready, Outcome> {
    let slots = || map.slots(group).cloned().unwrap_or_default();
    let here = result_of(local, |worker, done| {
        ask_here(worker, request.clone(), group, slots(), done)
    });
    match here.await {
        None | Some(Err(Outcome::Retry(_) | Outcome::Summary(_))) => {}
        Some(found) => return found,
    }
    let sent = outcome_of(local, |worker, done| {
        ask_leader(worker, request, group, slots(), done)
    });
    let outcome = decoded(local, request, sent.await).await;
    if outcome.is_unbuilt() {
        for node in replica_search::other_replicas(&local.shared, group) {
            let Some(sent) =
                replica_search::ask(&local.shared, &node, request, group, slots()).await
            else {
                continue;
            };
            let other = decoded(local, request, sent).await;
            let is_answer = match &other {
                Outcome::Failed(text) => text == CHANGED,
                other => !other.is_unbuilt() && !matches!(other, Outcome::Retry(_)),
            };
            if is_answer {
                return Err(other);
            }
        }
    }
    Err(outcome)
}

/// Decodes an outcome, unless it is a large part.
async fn decoded(local: &Local, request: &Arc<Request>, outcome: Outcome) -> Outcome {
    let bytes = match &outcome {
        Outcome::Encoded(reply) => reply.len() as u64,
        _ => 0,
    };
    if bytes > INLINE_BYTES_MAX && request.work.pass().is_some() {
        return outcome;
    }
    let request = request.clone();
    let decoded = offloaded(local, bytes, move || request.decode(outcome)).await;
    decoded.unwrap_or_else(|_| overloaded())
}

fn overloaded() -> Outcome {
    Outcome::Retry(OVERLOADED.into())
}

async fn outcome_of(local: &Local, send: impl FnOnce(&mut Worker, Done)) -> Outcome {
    result_of(local, send).await.unwrap_or_else(overloaded)
}

async fn result_of<T: Send + 'static>(
    local: &Local,
    send: impl FnOnce(&mut Worker, Box<dyn FnOnce(T) + Send>),
) -> Option<T> {
    let (sender, result) = oneshot::channel();
    with_worker(local, |worker| {
        send(worker, Box::new(move |it| drop(sender.send(it))))
    });
    result.await.ok()
}

fn with_worker(local: &Local, act: impl FnOnce(&mut Worker)) {
    let mut worker = local.worker.lock();
    worker.cx.refresh_clock();
    act(&mut worker);
    if worker.wants_turn() {
        local.want_turn();
    }
}

/// Runs `work`, which processes `bytes` bytes. Large work goes to a query thread, so that it does not delay other clients.
pub async fn offloaded<T: Send + 'static>(
    local: &Local,
    bytes: u64,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    if bytes <= INLINE_BYTES_MAX {
        return Ok(work());
    }
    let (sender, result) = oneshot::channel();
    local
        .shared
        .search
        .spawn(Box::new(move || drop(sender.send(work()))));
    result
        .await
        .map_err(|_| CommandError::new(format!("TRYAGAIN {OVERLOADED}")))
}

fn by_group(
    map: &GroupMap,
    keys: impl IntoIterator<Item = Vec<u8>>,
) -> BTreeMap<GroupId, Vec<Vec<u8>>> {
    let mut lists: BTreeMap<GroupId, Vec<Vec<u8>>> = BTreeMap::new();
    for key in keys {
        lists.entry(map.group_of_key(&key)).or_default().push(key);
    }
    lists
}

/// Records an access to each key at one of its replicas, which reports it to the others. It does not wait for that.
pub async fn touch(local: &Local, keys: Vec<Vec<u8>>, request: impl Fn(Vec<Vec<u8>>) -> Request) {
    let mut keys = keys.into_iter();
    while keys.len() > 0 {
        with_worker(local, |worker| {
            for (group, keys) in
                by_group(&worker.cx.reader.map, keys.by_ref().take(TOUCHED_AT_ONCE))
            {
                // For another worker's group this is unknown, and its leader is asked.
                match (worker.cx.held_place(group), request(keys)) {
                    (Some(_), request) => ask_here(
                        worker,
                        Arc::new(request),
                        group,
                        Default::default(),
                        Box::new(drop),
                    ),
                    (None, request) => {
                        ask_leader(worker, &request, group, Default::default(), Box::new(drop))
                    }
                }
            }
        });
        if keys.len() > 0 {
            tokio::task::yield_now().await;
        }
    }
}

pub async fn delete(local: &Local, database: u16, keys: Vec<Vec<u8>>) -> Result<()> {
    let lists = by_group(&map_of(local), keys).into_iter();
    let sent = lists.map(|(group, keys)| {
        outcome_of(local, move |worker, done| {
            delete_keys(worker, database, group, &keys, done)
        })
    });
    join_all(sent)
        .await
        .into_iter()
        .try_for_each(|outcome| match outcome {
            Outcome::Failed(text) => Err(CommandError::new(text)),
            Outcome::Retry(reason) => Err(CommandError::new(format!("TRYAGAIN {reason}"))),
            _ => Ok(()),
        })
}
