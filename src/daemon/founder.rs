//! Keeps clients out of a founder until its new cluster can replicate their writes.

use std::time::Duration;

use ringfort_cluster::topology::Topology;
use ringfort_control_plane::sync_with_leader;
use ringfort_controller::bootstrap::{has_voters_for, INITIAL_EPOCH};
use ringfort_node::recovery::Directory;
use ringfort_node::Shared;
use ringfort_settings::Startup;
use tokio::time::{sleep, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// A founding node that has not yet seen its cluster become operational.
pub struct Founder {
    nodes: usize,
}

impl Founder {
    /// `None` for a single node, one that joined an existing cluster, or one that has seen its
    /// cluster work. Must be called before the data is loaded.
    pub fn of(directory: &Directory, startup: &Startup, topology: &Topology) -> Option<Self> {
        let is_new = directory.is_new_founder() || topology.epoch == INITIAL_EPOCH;
        let expected = usize::from(startup.cluster.bootstrap_expect);
        let nodes = topology.nodes.len();
        (is_new && nodes > 1).then_some(Self {
            nodes: nodes.max(expected),
        })
    }

    /// Whether all groups have their voters. If not, placement adds them, and needs this node's
    /// full reports for that.
    pub fn has_voters(&self, shared: &Shared) -> bool {
        has_voters_for(&shared.topology.current(), self.nodes)
    }

    /// Waits until the meta group has a leader and every group has its voters. False on shutdown.
    pub async fn wait_for_cluster(self, shared: &Shared) -> bool {
        let mut warned = Instant::now();
        let mut has_leader = false;
        while shared.lifecycle.shutdown_requested().is_none() {
            has_leader = has_leader || sync_with_leader(shared).await;
            // Groups start without their voters only if a release before 0.3.0 has founded them. If they had them, `replicas` may have
            // been raised since, and placement cannot add voters before this node reports its groups.
            let missing = match shared.topology.is_founding() || self.has_voters(shared) {
                _ if !has_leader => "the meta group has no leader",
                false => "some groups lack voters",
                true => break,
            };
            if warned.elapsed() >= WARN_INTERVAL {
                warned = Instant::now();
                tracing::warn!(
                    "the new cluster does not accept clients yet: {missing}; check that all {} founding nodes are running and reach each other",
                    self.nodes
                );
            }
            sleep(POLL_INTERVAL).await;
        }
        shared.lifecycle.shutdown_requested().is_none()
    }
}
