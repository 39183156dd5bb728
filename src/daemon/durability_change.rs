//! Lets a member of a cluster change from or to `durability none` only if no group needs its vote.
//! The change costs the node its replicas, and a group with a disk does not restart by itself. A single
//! node changes to `none` only if it has no keys.
//!
//! The node asks the others while its own replicas are stopped. Of two nodes that change at the same
//! time, one therefore does not count on the other.

use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::heal::restart::groups_that_depend_on;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::NodeId;
use ringfort_control_plane::lifecycle::bootstrap::Announcing;
use ringfort_control_plane::lifecycle::survey::Survey;
use ringfort_node::peer::LocalNode;
use ringfort_node::recovery::{self, named_few};
use ringfort_settings::{Durability, Settings, Startup};
use tokio::task::LocalSet;
use tokio::time::{sleep, timeout};

use crate::AnyError;

/// A leader that has lost its quorum with this node's stop has stepped down by then.
const STEP_DOWN: Duration = Duration::from_secs(2);
const LEADER_TIMEOUT: Duration = Duration::from_secs(8);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
const NAMED_MAX: usize = 8;

/// Whether the operator has agreed to lose keys. That is no help to a node that gets a disk: its
/// groups would stay without a leader.
pub fn is_forced(startup: &Startup) -> bool {
    startup.accept_data_loss && startup.durability == Durability::None
}

/// Gives a node without durability a directory of its own, if it has none in its settings and the default one belongs to a store.
#[must_use]
pub fn beside_a_store(settings: Settings) -> Settings {
    match would_empty_a_store(settings.startup()) {
        true => {
            let dir = settings.startup().dir.join("cache");
            settings.with_default_dir(&dir)
        }
        false => settings,
    }
}

/// Whether this start would drop any keys that a single node has on disk.
pub fn would_empty_a_store(startup: &Startup) -> bool {
    startup.durability == Durability::None
        && !is_forced(startup)
        && recovery::is_standalone_store(&startup.dir)
}

/// Refuses to start a single node without durability while its directory has keys.
pub fn check_standalone(startup: &Startup) -> Result<(), AnyError> {
    if !would_empty_a_store(startup) {
        return Ok(());
    }
    let as_store = Startup {
        durability: Durability::Everysec,
        ..startup.clone()
    };
    let directory = recovery::open_directory(&as_store)?;
    let why = match directory.topology()? {
        None => "holds the data of a store".into(),
        Some(topology) => match recovery::has_keys(directory, &as_store, &topology) {
            Ok(false) => return Ok(()),
            Ok(true) => "holds the keys of a store".into(),
            Err(error) => format!("holds a store that may have keys ({error})"),
        },
    };
    Err(format!(
        "{} {why}, and a node with durability none, as with --profile cache, would start without them. Nothing was changed. \
         Give the cache another --dir, or add --durability everysec. To give up the keys, start once with --accept-data-loss",
        startup.dir.display()
    )
    .into())
}

/// Returns the cluster's current topology if the change is safe, and otherwise the steps that are.
pub async fn check(
    announcing: Announcing,
    home: &Arc<LocalNode>,
    me: NodeId,
    startup: &Startup,
) -> Result<Topology, AnyError> {
    sleep(STEP_DOWN).await;
    let tasks = LocalSet::new();
    let answer = timeout(LEADER_TIMEOUT, tasks.run_until(announcing.announce())).await;
    let why = match answer.ok().transpose()?.flatten() {
        None => "the cluster has no leader without this node".into(),
        Some(topology) => {
            let survey = Survey::take(home, &topology, me, SURVEY_TIMEOUT).await;
            let silent = topology
                .nodes
                .keys()
                .filter(|it| **it != me && !survey.has_answered(**it));
            silent.for_each(|node| tracing::warn!(%node, "peer does not confirm its replicas"));
            match &groups_that_depend_on(&survey.with_possible_losses(&topology), me)[..] {
                [] => return Ok(*topology),
                groups => format!("{} would have no quorum", named_few(groups, NAMED_MAX)),
            }
        }
    };
    let (change, before, otherwise) = match startup.durability {
        Durability::None => (
            "to none",
            "their previous durability",
            "To change it anyway and lose keys, add --accept-data-loss",
        ),
        _ => (
            "from none",
            "--durability none",
            "For a new, empty cluster, start all nodes with an empty --dir",
        ),
    };
    Err(format!(
        "durability: cannot change {change} now, because the node gives up its replicas for that, and {why}. \
         Nothing was changed. Start the stopped nodes with {before}, and then change one node at a time, \
         each after `ringfort status --check` has passed. If shards have only one voter, run \
         `ringfort node drain` before a node stops, and `ringfort node undrain` afterwards. {otherwise}"
    )
    .into())
}
