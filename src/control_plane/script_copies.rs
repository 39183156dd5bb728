//! Makes the nodes' script caches act as one.
//!
//! SCRIPT LOAD sends a new script to all nodes, and a starting node copies the caches of others.
//! Both are best effort: a node that lacks a script asks the others before it replies NOSCRIPT.
//! That also finds scripts that EVAL has cached elsewhere.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::topology::Node;
use ringfort_node::os::tasks::join_bounded;
use ringfort_node::peer::{ask, DialTarget};
use ringfort_node::scripting::sharing::{ScriptPage, ScriptRequest, Sha};
use ringfort_node::Shared;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout, Instant};

use crate::wire::{ControlRequest, Response};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that counts as down is still asked, because it may have just returned.
const REQUEST_TIMEOUT_IF_DOWN: Duration = Duration::from_millis(100);
const REACHABILITY_POLL: Duration = Duration::from_millis(50);
/// How long a client's command may wait for other nodes, including its turn.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(4);
const NODES_IN_FLIGHT_MAX: usize = 16;
/// Digests in one request.
const DIGESTS_MAX: usize = 100_000;
/// A starting node copies the caches of this many others, since one of them may have just started
/// too.
const COPIED_CACHES: usize = 2;
const COPY_TIMEOUT: Duration = Duration::from_secs(10);
const COPY_RETRY: Duration = Duration::from_millis(500);

/// Sends a cached script to the other nodes. Returns when all have it or have failed.
pub async fn share(shared: &Shared, sha: Sha) {
    let mut page = ScriptPage::of(&shared.scripts, Some(&[sha]), None);
    let send = async {
        let _permit = shared.script_requests.0.acquire().await;
        put_everywhere(shared, &page).await;
        let generation = shared.scripts.generation();
        if generation > page.generation {
            // This node had missed a flush, or one ran concurrently. The load counts as later.
            page.generation = generation;
            page.clone().store_in(&shared.scripts);
            put_everywhere(shared, &page).await;
        }
    };
    let _ = timeout(COMMAND_TIMEOUT, send).await;
}

async fn put_everywhere(shared: &Shared, page: &ScriptPage) {
    let put = async |node: Node| {
        let request = ScriptRequest::Put(page.clone());
        let put = exchange(shared, &node, request, time_limit(shared, &node));
        while_reachable(shared, &node, put).await;
    };
    join_bounded(others(shared).into_iter().map(put), NODES_IN_FLIGHT_MAX).await;
}

/// Fetches those of the scripts that this node lacks. Returns as soon as it has them all, or when
/// every other node has answered or failed.
pub async fn fetch(shared: &Shared, digests: impl Iterator<Item = Sha>) {
    let is_missing = |sha: &Sha| !shared.scripts.contains(sha);
    let search = async {
        let _permit = shared.script_requests.0.acquire().await;
        let missing: Vec<Sha> = digests.filter(is_missing).collect();
        let found_all = Notify::new();
        let get = async |node: Node| {
            for part in missing.chunks(DIGESTS_MAX) {
                let get = copy(shared, &node, Some(part), time_limit(shared, &node));
                while_reachable(shared, &node, get).await;
            }
            if !missing.iter().any(is_missing) {
                found_all.notify_one();
            }
        };
        tokio::select! {
            _ = join_bounded(others(shared).into_iter().map(get), NODES_IN_FLIGHT_MAX) => {}
            () = found_all.notified() => {}
        }
    };
    let _ = timeout(COMMAND_TIMEOUT, search).await;
}

/// Runs a request to a node, unless that turns out to have failed.
async fn while_reachable(shared: &Shared, node: &Node, request: impl Future) {
    let began = Instant::now();
    let failed = async {
        while shared.may_yet_answer(node.id, began.elapsed()) {
            sleep(REACHABILITY_POLL).await;
        }
    };
    tokio::select! {
        biased;
        _ = request => {}
        () = failed => {}
    }
}

/// Fills the cache of a node that has just started or joined. Retries until it has succeeded.
pub async fn copy_from_peers(shared: Arc<Shared>) {
    let mut copied = BTreeSet::new();
    loop {
        if shared.shares_scripts() {
            let others = others(&shared);
            for node in &others {
                if !copied.contains(&node.id) && copy(&shared, node, None, COPY_TIMEOUT).await {
                    copied.insert(node.id);
                }
                if copied.len() >= COPIED_CACHES.min(others.len()) {
                    return;
                }
            }
        }
        sleep(COPY_RETRY).await;
    }
}

/// Copies scripts from a node, page by page. Returns false if a request failed.
async fn copy(shared: &Shared, node: &Node, only: Option<&[Sha]>, limit: Duration) -> bool {
    let mut after = None;
    loop {
        let only = only.map(<[Sha]>::to_vec);
        match exchange(shared, node, ScriptRequest::Get { only, after }, limit).await {
            Some(resume_after) if resume_after > after => after = resume_after,
            end => return end.is_some(),
        }
    }
}

/// Sends a request and stores the scripts of the response. Returns where the next page starts, or
/// `None` on failure.
async fn exchange(
    shared: &Shared,
    node: &Node,
    request: ScriptRequest,
    limit: Duration,
) -> Option<Option<Sha>> {
    let home = shared.home.get()?;
    let target = DialTarget {
        address: &home.address_book.last_address(node.id, node.peer_address()),
        node: node.id,
        worker: 0,
    };
    let request = ControlRequest::Scripts(request).encode().ok()?;
    let (_, response) = (ask(home, target, &request, limit).await)
        .inspect_err(|error| tracing::debug!(node = %node.id, %error, "cannot exchange scripts"))
        .ok()?;
    let Ok(Response::Scripts(page)) = Response::decode(&response) else {
        return None;
    };
    let resume_after = page.resume_after;
    page.store_in(&shared.scripts);
    Some(resume_after)
}

/// The other nodes, starting behind this one, so that not all nodes copy from the same.
fn others(shared: &Shared) -> Vec<Node> {
    let (topology, me) = (shared.topology.current(), shared.node_id());
    let all = topology.nodes.range(me..).chain(topology.nodes.range(..me));
    let others = all.filter(|(id, _)| **id != me);
    others.map(|(_, node)| node.clone()).collect()
}

fn time_limit(shared: &Shared, node: &Node) -> Duration {
    let view = shared.view.current();
    match view.node(node.id.to_string().as_bytes()) {
        Some(known) if !known.is_up => REQUEST_TIMEOUT_IF_DOWN,
        _ => REQUEST_TIMEOUT,
    }
}
