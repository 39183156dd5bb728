//! Which peers are reached through a relay. A detour begins when a link is found bad, and ends when the direct path has been
//! steady for a while or the relayed one fails. The accepting thread probes both paths.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringfort_cluster::NodeId;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout, Instant};

use super::dial::connect;
use super::{handshake, LocalNode};
use crate::os::lock::Lock;
use crate::os::reached;

/// The relays that are tried at once.
const CANDIDATES: usize = 3;
/// The direct path is used again after this many prompt probes in a row.
const STEADY_PROBES: u32 = 50;
/// A probe may take twice as long as the fastest relayed one, and this much more. On the direct path, that is less than TCP waits
/// before a retransmission.
const DIRECT_SLACK: Duration = Duration::from_millis(150);
const RELAYED_SLACK: Duration = Duration::from_millis(400);

#[derive(Default)]
pub(super) struct Routes(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// The other members of the cluster.
    addresses: BTreeMap<NodeId, String>,
    /// The relay of each peer with a detour; `None` while one is being sought.
    detours: BTreeMap<NodeId, Option<NodeId>>,
    searches: usize,
}

impl Routes {
    pub fn set_peers(&self, peers: impl Iterator<Item = (NodeId, String)>) {
        self.0.locked().addresses = peers.collect();
    }

    /// The other members, with their addresses in the topology.
    pub fn peers(&self) -> BTreeMap<NodeId, String> {
        self.0.locked().addresses.clone()
    }

    pub fn address(&self, node: NodeId) -> io::Result<String> {
        let address = self.0.locked().addresses.get(&node).cloned();
        address.ok_or_else(|| io::Error::other(format!("node {node} is not a peer")))
    }

    pub fn relay_of(&self, node: NodeId) -> Option<NodeId> {
        *self.0.locked().detours.get(&node)?
    }

    /// The relays in use, by peer.
    pub fn relays(&self) -> BTreeMap<NodeId, NodeId> {
        let detours = &self.0.locked().detours;
        detours
            .iter()
            .filter_map(|(to, relay)| Some((*to, (*relay)?)))
            .collect()
    }

    /// Returns the relays to try, unless there is a detour already. Each search gets the next ones.
    fn begin(&self, to: NodeId) -> Option<Vec<NodeId>> {
        let known = &mut *self.0.locked();
        if known.detours.contains_key(&to) {
            return None;
        }
        let mut others = Vec::from_iter(known.addresses.keys().copied().filter(|it| *it != to));
        let first = (known.searches * CANDIDATES).checked_rem(others.len())?;
        others.rotate_left(first);
        others.truncate(CANDIDATES);
        known.searches += 1;
        known.detours.insert(to, None);
        Some(others)
    }
}

/// Begins to reach `to` through a third node, if one can.
pub(super) fn bypass(home: &Arc<LocalNode>, to: NodeId) {
    let Some(listening) = home.listening.get() else {
        return;
    };
    if let Some(candidates) = home.routes.begin(to) {
        let home = home.clone();
        listening.spawn(async move {
            match fastest_relay(&home, to, candidates).await {
                Some((relay, took)) => detour(&home, to, relay, took).await,
                None => sleep(home.timing.route_probe).await,
            }
            home.routes.0.locked().detours.remove(&to);
        });
    }
}

/// The first candidate through which `to` answers, and how long that took.
async fn fastest_relay(
    home: &Arc<LocalNode>,
    to: NodeId,
    candidates: Vec<NodeId>,
) -> Option<(NodeId, Duration)> {
    let (began, mut probes) = (Instant::now(), JoinSet::new());
    for relay in candidates {
        let home = home.clone();
        probes.spawn(async move {
            answers(&home, to, Some(relay), home.timing.handshake)
                .await
                .then_some(relay)
        });
    }
    loop {
        if let Ok(Some(relay)) = probes.join_next().await? {
            return Some((relay, began.elapsed()));
        }
    }
}

async fn detour(home: &LocalNode, to: NodeId, relay: NodeId, took: Duration) {
    tracing::warn!(node = %to, %relay, "routing traffic to a peer through another node");
    home.routes.0.locked().detours.insert(to, Some(relay));
    reached("relays used", 1);
    let fastest = Mutex::new(took);
    let limit = |slack| 2 * *fastest.locked() + slack;
    let has_failed = || async {
        let began = Instant::now();
        let is_answered = answers(home, to, Some(relay), limit(RELAYED_SLACK)).await;
        let mut fastest = fastest.locked();
        *fastest = began.elapsed().min(*fastest);
        !is_answered
    };
    let is_prompt = || answers(home, to, None, limit(DIRECT_SLACK));
    let reason = tokio::select! {
        biased;
        () = until_in_a_row(home, 1, has_failed) => "it does not answer through the relay",
        () = until_in_a_row(home, STEADY_PROBES, is_prompt) => "the link has recovered",
    };
    tracing::info!(node = %to, reason, "connecting to a peer directly again");
}

async fn until_in_a_row<F: Future<Output = bool>>(
    home: &LocalNode,
    times: u32,
    holds: impl Fn() -> F,
) {
    let mut count = 0;
    while count < times {
        sleep(home.timing.route_probe).await;
        count = if holds().await { count + 1 } else { 0 };
    }
}

async fn answers(home: &LocalNode, to: NodeId, relay: Option<NodeId>, limit: Duration) -> bool {
    let found = async {
        let address = home.routes.address(to).ok()?;
        let mut stream = connect(home, to, &address, relay).await.ok()?;
        Some(handshake::identify(&mut stream, home).await.ok()?.0)
    };
    timeout(limit, found).await == Ok(Some(to))
}
