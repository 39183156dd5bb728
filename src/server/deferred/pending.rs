//! Runs commands that take longer than a turn: SAVE, DEBUG RELOAD, SHUTDOWN, cluster-wide changes
//! and scans of a slot. Only the connection that sent the command waits.

use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

use ringfort_control_plane::metadata::{functions, scripts, settings, users};
use ringfort_node::api::{OperatorAnswer, OperatorRequest};
use ringfort_node::auth::audit::{self, Actor};
use ringfort_node::changefeed::replicaof::ReplicaofOrder;
use ringfort_node::{on_all_workers, Local, NodeHandle};
use ringfort_node::{registry, Client, ConnKey, Pending, SlotCounts, SlotQuery, SlotWalk};
use ringfort_protocol::OwnedArgs;

use super::slot_walks::walk;
use super::wait_replicas;

const SAVE_POLL: Duration = Duration::from_millis(2);

/// Runs the command and returns its reply.
pub async fn run_deferred(
    local: &Local,
    client: &Client,
    conn: ConnKey,
    pending: Pending,
) -> Vec<u8> {
    match pending {
        Pending::Acknowledged(asked) => wait_replicas::answer(local, client, conn, asked).await,
        Pending::Save => save(local).await,
        Pending::Reload => {
            on_all_workers(&local.shared, |worker| worker.reload()).await;
            b"+OK\r\n".to_vec()
        }
        Pending::SlotKeys {
            slot,
            database,
            keys_max,
        } => {
            let (view, query) = (
                local.shared.view.current(),
                SlotWalk::new(slot, database, keys_max),
            );
            match view.covers(slot) {
                true => walk(local, query).await,
                false => query.reply(),
            }
        }
        Pending::SlotStats(request) => {
            walk(
                local,
                SlotCounts::new(request, local.shared.view.current().covered()),
            )
            .await
        }
        Pending::Links(proto) => {
            // Each worker knows the backlog of its own links.
            let backlogs = on_all_workers(&local.shared, |worker| worker.backlogs()).await;
            let backlogs: Vec<_> = backlogs.into_iter().flatten().collect();
            local.shared.links.reply(&backlogs, proto)
        }
        Pending::Functions(args) => functions::change(local, client, args).await,
        // Boxed, because every connection's task has room for this future.
        Pending::Scripts(task) => Box::pin(scripts::run(&local.shared, task)).await,
        Pending::Users(args) => {
            let reply = users::change(local, &args).await;
            audit_command(client, &args, &reply);
            reply
        }
        Pending::Follow { server, args } => {
            let follow = |(host, port)| ReplicaofOrder::Follow(host, port);
            let order = server.map_or(ReplicaofOrder::End, follow);
            order_import(local, client, order, &args).await
        }
        Pending::AbandonImport(args) => {
            order_import(local, client, ReplicaofOrder::Flush, &args).await
        }
        Pending::Evicted => Box::pin(evicted(local)).await,
        Pending::Importing(is_on) => settings::set_importing(&local.shared, is_on).await,
        Pending::SharedSettings { shared, args } => {
            let reply = settings::change(local, shared, args.clone()).await;
            audit_command(client, &args, &reply);
            reply
        }
        Pending::ItemServers { is_tls } => {
            Box::pin(super::discovery::servers(&local.shared, client, is_tls)).await
        }
        Pending::FlushAt(at_ms) => {
            let reply = settings::order_flush(&local.shared, at_ms).await;
            if at_ms > 0 && !reply.starts_with(b"-") {
                let (user, from) = (&client.user_name(), &client.address);
                audit::flush_ordered(Actor { user, from }, at_ms);
            }
            reply
        }
        Pending::Clients(call) => settings::run_on_all_nodes(local, &call).await,
        Pending::Info(_)
        | Pending::Login(_)
        | Pending::Redirect(_)
        | Pending::QueuedLogin(_)
        | Pending::Watch
        | Pending::Search(..)
        | Pending::FlushWithIndexes(..)
        | Pending::Steps
        | Pending::Migrate(_)
        | Pending::Psync(_)
        | Pending::UnknownScript(_) => {
            unreachable!("the connection itself does it")
        }
        Pending::Shutdown(how) => {
            if how.save == Some(true) {
                let saved = save(local).await;
                if saved.first() == Some(&b'-') && !how.force {
                    return b"-ERR Errors trying to SHUTDOWN. Check logs.\r\n".to_vec();
                }
            }
            audit::stopped(Actor {
                user: &client.user_name(),
                from: &client.address,
            });
            // A task of its own, so that the node stops even if the client does not wait.
            let shared = local.shared.clone();
            ringfort_node::os::tasks::spawn_local(async move {
                if !how.now {
                    ringfort_control_plane::lifecycle::restart::await_safe_stop(&shared).await;
                }
                shared.lifecycle.shut_down(how);
            });
            std::future::pending().await
        }
    }
}

async fn evicted(local: &Local) -> Vec<u8> {
    let (database, since) = (None, None);
    let request = OperatorRequest::Cache { database, since };
    let OperatorAnswer::Cache(view) = local.shared.operate(request).await else {
        return b"-TRYAGAIN the figures of the nodes are not available\r\n".to_vec();
    };
    let lines = (view.evicted_keys.iter()).map(|(node, count)| format!("{node}:{count}"));
    let text = Vec::from_iter(lines).join("\n");
    format!("${}\r\n{text}\r\n", text.len()).into_bytes()
}

async fn order_import(
    local: &Local,
    client: &Client,
    order: ReplicaofOrder,
    args: &OwnedArgs,
) -> Vec<u8> {
    let reply = match local.shared.replicaof.ask(order).await {
        Ok(()) => b"+OK\r\n".to_vec(),
        Err(error) => format!("-{error}\r\n").into_bytes(),
    };
    audit_command(client, args, &reply);
    reply
}

fn audit_command(client: &Client, args: &OwnedArgs, reply: &[u8]) {
    let command = registry().called(&args.as_args(), None);
    if let Some(command) = command.filter(|_| !reply.starts_with(b"-")) {
        let actor = Actor {
            user: &client.user_name(),
            from: &client.address,
        };
        audit::commanded(actor, command, &args.as_args());
    }
}

async fn save(local: &Local) -> Vec<u8> {
    let shared = &local.shared;
    if shared.snapshots.running.load(Acquire) > 0 {
        return b"-ERR Background save already in progress\r\n".to_vec();
    }
    let failed_before = shared.stats.sum(|worker| &worker.snapshots_failed);
    on_all_workers(shared, |worker| worker.snapshots.queue_all(&worker.cx)).await;
    while shared.snapshots.running.load(Acquire) > 0 {
        tokio::time::sleep(SAVE_POLL).await;
    }
    match shared.stats.sum(|worker| &worker.snapshots_failed) == failed_before {
        true => b"+OK\r\n".to_vec(),
        false => b"-ERR the snapshot failed, see the log\r\n".to_vec(),
    }
}
