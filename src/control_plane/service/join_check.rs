//! Checks the addresses in this node's settings once it runs: `--join` may lead to another cluster that was out of reach at the start,
//! and the announced address to another node.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringfort_node::os::tasks::join_all;
use ringfort_node::peer::PeerWarning;
use ringfort_node::state::lifecycle::Failure;
use tokio::time::sleep;

use super::ControlPlane;
use crate::calls::CallError;
use crate::lifecycle::bootstrap::node_at;

const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Behind NAT, a node may never reach its own announced address.
const SILENT_ATTEMPTS_MAX: usize = 10;

impl ControlPlane {
    /// The peers find this node anyway, but cluster clients are sent to the wrong one.
    pub(super) async fn announced_address_check_loop(self: Rc<Self>) {
        let mut silent_attempts = 0;
        while silent_attempts < SILENT_ATTEMPTS_MAX {
            let topology = self.topology();
            let Some(own) = topology
                .nodes
                .get(&self.me())
                .filter(|_| topology.nodes.len() > 1)
            else {
                return;
            };
            let address = self.about().node.peer_address();
            let found = node_at(&self.home, &address).await.ok();
            let other = found
                .filter(|it| *it != own.id)
                .map(|it| format!("node {it} answers at {address}"));
            self.home.set_warning(PeerWarning::AnnouncedAddress, other);
            match found {
                Some(node) if node == own.id => return,
                Some(_) => {}
                None => silent_attempts += 1,
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// A cluster of one stops, because its clients would get another keyspace than those of the listed nodes. Its next start joins
    /// them or says why it cannot. A larger cluster only warns: one wrong flag must not stop it.
    pub(super) async fn join_check_loop(self: Rc<Self>) {
        let mut open = self.setup.join.clone();
        while !open.is_empty() {
            let answers = join_all(open.iter().map(|address| self.hello(address))).await;
            let (is_alone, mut foreign) = (self.topology().nodes.len() == 1, BTreeMap::new());
            for (address, answer) in std::mem::take(&mut open).into_iter().zip(answers) {
                let other = match &answer {
                    Err(CallError::Transport(error)) => error.other_cluster(),
                    _ => None,
                };
                foreign.extend(other.map(|cluster| (address.clone(), cluster)));
                let is_own = answer.is_ok_and(|it| it.0 == self.me());
                open.extend((other.is_some() || is_alone && !is_own).then_some(address));
            }
            let found = foreign.pop_first();
            if let Some((address, cluster)) = found.as_ref().filter(|_| is_alone) {
                return self.shared.lifecycle.fail(Failure {
                    reason: format!("this node is a cluster of one, and --join leads to cluster {cluster} at {address}. Start it again: it joins that cluster if it has no keys"),
                    is_rejection: false,
                });
            }
            let cause =
                found.map(|(address, cluster)| format!("{address} belongs to cluster {cluster}"));
            self.home.set_warning(PeerWarning::OtherCluster, cause);
            sleep(RETRY_INTERVAL).await;
        }
    }
}
