//! CONFIG SET, delayed flushes and CLIENT commands that cover the whole cluster, for a client of this node.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use ringfort_node::api::{FlushStep, OperatorAnswer, OperatorRequest, Packed};
use ringfort_node::capability::Capability;
use ringfort_node::membership::shared_settings::new_password;
use ringfort_node::membership::{delayed_flush, live_import};
use ringfort_node::{on_all_workers, ClusterClientCall, Local, NodeHandle, Shared, Worker};
use ringfort_protocol::OwnedArgs;
use ringfort_settings::Named;

use super::functions::submit;
use super::users;

/// How long CLIENT KILL, PAUSE and UNBLOCK wait for commands in flight.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(4);
const EFFECT_POLL: Duration = Duration::from_millis(1);

/// Stores `shared` in the cluster, applies the rest of the command locally, and returns the reply.
pub async fn change(local: &Local, shared: Vec<Named>, args: OwnedArgs) -> Vec<u8> {
    let mut reply = b"+OK\r\n".to_vec();
    if !shared.is_empty() {
        let (set, unset) = (shared.clone(), Vec::new());
        let request = OperatorRequest::Configure { set, unset };
        reply = submit(&local.shared, request, "the settings").await;
    }
    if let Some(password) = new_password(&args.as_args()).filter(|_| !reply.starts_with(b"-")) {
        reply = users::change_password(local, &password).await;
    }
    if reply.starts_with(b"-") {
        return reply;
    }
    let (sender, results) = oneshot::channel();
    let done = Box::new(move |reply: &[u8]| drop(sender.send(reply.to_vec())));
    local.worker.lock().change_settings(&args, &shared, done);
    local.want_turn();
    results.await.unwrap_or(reply)
}

/// Stores the time of a delayed flush, and returns the reply. 0 cancels a flush that is pending.
pub async fn order_flush(shared: &Shared, at_ms: u64) -> Vec<u8> {
    let topology = shared.topology.current();
    if at_ms == 0 && delayed_flush::pending(&topology).is_none() {
        return b"+OK\r\n".to_vec();
    }
    let request = match Capability::NUMBERED_FLUSHES.is_in(topology.semantics) {
        true => OperatorRequest::DelayedFlush {
            step: FlushStep::Order { at_ms },
        },
        false => OperatorRequest::Settings {
            set: vec![delayed_flush::order(at_ms)],
        },
    };
    submit(shared, request, "the scheduled flushes").await
}

/// Makes the cluster read-only for all clients but a live import, or writable again, and returns the reply. Fails while
/// some node would not refuse writes.
pub async fn set_importing(shared: &Shared, is_on: bool) -> Vec<u8> {
    let topology = shared.topology.current();
    if live_import::is_on(&topology) == is_on {
        return b"+OK\r\n".to_vec();
    }
    if !Capability::READ_ONLY_IMPORTS.is_in(topology.semantics) {
        return b"-ERR a live import is refused until all nodes are upgraded\r\n".to_vec();
    }
    let set = vec![live_import::item(is_on)];
    submit(shared, OperatorRequest::Settings { set }, "the settings").await
}

/// Completes a CLIENT command that has run here: sends it to the other nodes, and merges the replies.
pub async fn run_on_all_nodes(local: &Local, call: &ClusterClientCall) -> Vec<u8> {
    let (reply, effect) = tokio::join!(
        ask_other_nodes(&local.shared, call),
        await_effect(&local.shared, &call.args)
    );
    effect.map_or_else(|why| format!("-ERR {why}\r\n").into_bytes(), |()| reply)
}

async fn ask_other_nodes(shared: &Shared, call: &ClusterClientCall) -> Vec<u8> {
    if call.is_complete() {
        return call.merge(&[]);
    }
    let words = call.args.as_args().from(0);
    let command = words.map(|word| Packed(word.to_vec())).collect();
    let request = OperatorRequest::Clients { command };
    let reason = match shared.operate(request).await {
        OperatorAnswer::Clients(replies) => return call.merge(&replies),
        OperatorAnswer::Refused(error) => error.reason,
        _ => "unexpected response type".into(),
    };
    format!("-ERR the command ran on this node only: {reason}\r\n").into_bytes()
}

fn is_subcommand(args: &OwnedArgs, name: &str) -> bool {
    let word = args.as_args().get(1);
    word.is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()))
}

/// The longest time that [`await_effect`] takes for a command.
pub(crate) fn effect_timeout(args: &OwnedArgs) -> Duration {
    match is_subcommand(args, "LIST") || is_subcommand(args, "UNPAUSE") {
        true => Duration::ZERO,
        false => EFFECT_TIMEOUT,
    }
}

/// Waits until the clients that a CLIENT command has killed, unblocked or paused here have nothing in flight that could take effect
/// after its reply.
///
/// # Errors
/// A pause has begun, but earlier commands are unanswered.
pub(crate) async fn await_effect(shared: &Shared, args: &OwnedArgs) -> Result<(), &'static str> {
    if is_subcommand(args, "PAUSE") {
        return (timeout(EFFECT_TIMEOUT, await_answers(shared)).await).map_err(|_| {
            "clients are paused, but commands from before the pause are still running"
        });
    }
    let left = async {
        while is_subcommand(args, "KILL") && shared.clients.is_any_being_killed() {
            sleep(EFFECT_POLL).await;
            on_all_workers(shared, |worker| worker.close_killed()).await;
        }
        if is_subcommand(args, "UNBLOCK") {
            let mut clients = shared.clients.all();
            loop {
                clients.retain(|client| client.was_unblocked().is_some());
                if clients.is_empty() {
                    break;
                }
                sleep(EFFECT_POLL).await;
            }
        }
    };
    // A leader that takes longer is out of reach, and has stopped serving this node's waiters.
    let _ = timeout(EFFECT_TIMEOUT, left).await;
    Ok(())
}

/// Waits for the commands that this node's clients have in flight now.
async fn await_answers(shared: &Shared) {
    let by_worker = on_all_workers(shared, |it| (it.cx.number, it.in_flight())).await;
    let by_worker = Arc::new(by_worker);
    let is_done = move |worker: &mut Worker| {
        let mut own = by_worker.iter().filter(|it| it.0 == worker.cx.number);
        own.all(|it| worker.has_answered(&it.1))
    };
    while on_all_workers(shared, is_done.clone())
        .await
        .contains(&false)
    {
        sleep(EFFECT_POLL).await;
    }
}
