//! Answers a query about slots in slices, from this node's replicas of their groups.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, Instant};

use ringfort_cluster::GroupId;
use ringfort_node::{ask_position, has_reached, Dispatcher, Local, SlotQuery, Worker};

const POLL: Duration = Duration::from_millis(1);
const CATCH_UP_MAX: Duration = Duration::from_secs(2);
const BEHIND: &[u8] = b"-TRYAGAIN this node's replica of the slot is behind its leader\r\n";

pub(super) async fn walk(local: &Local, query: impl SlotQuery) -> Vec<u8> {
    let reply = Box::pin(try_walk(local, query)).await;
    reply.unwrap_or_else(|| b"-ERR the node is shutting down\r\n".to_vec())
}

async fn try_walk(local: &Local, mut query: impl SlotQuery) -> Option<Vec<u8>> {
    let mut current = None;
    loop {
        let reader = local.worker.lock().cx.reader.clone();
        let Some(group) = query.next_group(&reader.map) else {
            return Some(query.reply());
        };
        if current.replace(group) != Some(group) && !catch_up(local, group).await? {
            return Some(BEHIND.to_vec());
        }
        let step = move |there: &mut Worker, place: usize| {
            // The scan must see earlier writes.
            there.flush();
            let now = there.cx.refresh_clock();
            query.step(&there.cx.groups[place], &there.cx.reader.map, now);
            query
        };
        query = at_group(local, group, step).await?;
    }
}

/// Waits until the local replica has all acknowledged writes. Returns whether it has.
pub(super) async fn catch_up(local: &Local, group: GroupId) -> Option<bool> {
    if local.shared.leadership.leads(group) {
        return Some(true);
    }
    let (done, answered) = oneshot::channel();
    ask_position(&mut *local.worker.lock(), group, |reply| {
        _ = done.send(reply.to_vec())
    });
    local.want_turn();
    let (position, deadline) = (answered.await.ok()?, Instant::now() + CATCH_UP_MAX);
    while Instant::now() < deadline {
        let position = position.clone();
        if at_group(local, group, move |there, place| {
            has_reached(&mut there.cx, place, &position)
        })
        .await?
        {
            return Some(true);
        }
        sleep(POLL).await;
    }
    Some(false)
}

/// Runs a task on the worker of a group, which gets the group's place.
async fn at_group<T: Send + 'static>(
    local: &Local,
    group: GroupId,
    task: impl FnOnce(&mut Worker, usize) -> T + Send + 'static,
) -> Option<T> {
    let (done, result) = oneshot::channel();
    let home = local.worker.lock().cx.worker_of(group);
    local.worker.lock().task(home, move |there| {
        let place = there.cx.place(group);
        // The client may have disconnected.
        let _ = done.send(task(there, place));
    });
    local.want_turn();
    // Yield even if the task ran on this worker and is already done.
    tokio::task::yield_now().await;
    result.await.ok()
}
