//! FUNCTION LOAD, DELETE, FLUSH and RESTORE, which the meta leader executes for clients of any
//! node. Users and settings take the same path (`submit`).

use std::time::Duration;

use ringfort_cluster::Epoch;
use ringfort_node::api::{OperatorAnswer, OperatorRequest, Packed, Refusal};
use ringfort_node::NodeHandle;
use ringfort_node::{Client, Shared};
use ringfort_protocol::OwnedArgs;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use ringfort_node::Local;

/// How long this node waits for a topology that the leader has committed.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the leader may take to report its epoch. An election takes less.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
const PROPAGATION_POLL: Duration = Duration::from_millis(2);

/// Executes the change and returns the reply. On the cluster port, repeating a change that was made
/// through another node succeeds, because cluster clients send it to every node.
pub async fn change(local: &Local, client: &Client, args: OwnedArgs) -> Vec<u8> {
    let reply = ask_leader(local, &args).await;
    let is_refused = reply.starts_with(b"-ERR ");
    let is_made = !reply.starts_with(b"-");
    let may_repeat = is_refused && client.is_cluster();
    if !is_made && !may_repeat {
        return reply;
    }
    let shared = local.shared.clone();
    // This runs library code, which must not block this thread.
    let repeated = spawn_blocking(move || {
        let (known, topology) = (&shared.functions_known, shared.topology.current());
        match is_made {
            true => {
                known.changed(&topology, &args);
                None
            }
            false => known.repeats(&topology, &args),
        }
    });
    repeated.await.ok().flatten().unwrap_or(reply)
}

async fn ask_leader(local: &Local, args: &OwnedArgs) -> Vec<u8> {
    let words = args.as_args().from(0);
    let command = words.map(|word| Packed(word.to_vec())).collect();
    let request = OperatorRequest::Functions { command };
    submit(&local.shared, request, "the functions").await
}

/// Submits a change to the meta leader, and returns the client's reply once this node has the
/// change.
pub async fn submit(shared: &Shared, request: OperatorRequest, what: &str) -> Vec<u8> {
    match shared.operate(request).await {
        OperatorAnswer::Changed(changed) => {
            await_epoch(shared, Epoch(changed.epoch)).await;
            changed.reply.0
        }
        OperatorAnswer::Done(done) => {
            await_epoch(shared, Epoch(done.epoch)).await;
            b"+OK\r\n".to_vec()
        }
        OperatorAnswer::Refused(error) => {
            let reason = error.reason;
            let text = match error.kind {
                Refusal::Unavailable => {
                    format!("-CLUSTERDOWN {reason}; {what} were not changed\r\n")
                }
                Refusal::Unknown => format!("-UNKNOWN {reason}\r\n"),
                _ => format!("-ERR {reason}\r\n"),
            };
            text.into_bytes()
        }
        _ => {
            b"-UNKNOWN unexpected response from the cluster leader; it may run another version\r\n"
                .to_vec()
        }
    }
}

/// Waits until this node's topology, with its functions, users and settings, is at least as new as
/// the meta leader's is now. Returns false on timeout.
pub async fn sync_with_leader(shared: &Shared) -> bool {
    let command = Vec::new();
    let request = OperatorRequest::Functions { command };
    let answer = timeout(SYNC_TIMEOUT, shared.admin_queue.ask(request)).await;
    match answer {
        Ok(OperatorAnswer::Changed(newest)) => await_epoch(shared, Epoch(newest.epoch)).await,
        _ => false,
    }
}

/// If this leader can no longer reach this node, the next one sends the topology.
async fn await_epoch(shared: &Shared, epoch: Epoch) -> bool {
    let known = async {
        while shared.topology.epoch() < epoch {
            sleep(PROPAGATION_POLL).await;
        }
    };
    timeout(PROPAGATION_TIMEOUT, known).await.is_ok()
}
