//! The random secret by which members recognize each other on a peer port that only the password protects (`peer/gate.rs`). It is
//! stored in the topology before any password is set, so a node that is down at that time has it too.

use ringfort_cluster::meta::{MetaCommand, MetadataKey};
use ringfort_cluster::topology::Topology;

use crate::os::process::random_id;

const ITEM: &str = "ringfort.cluster-key";

pub(crate) fn key_in(topology: &Topology) -> Option<&str> {
    std::str::from_utf8(topology.settings.get(ITEM)?).ok()
}

/// The command that creates the key, if the cluster has none and the system has random bytes.
pub fn create_key(topology: &Topology) -> Option<MetaCommand> {
    if key_in(topology).is_some() {
        return None;
    }
    Some(MetaCommand::SetItems {
        map: MetadataKey::Settings,
        based_on: topology.epoch,
        items: vec![(ITEM.into(), Some(random_id().ok()?.into_bytes()))],
    })
}
