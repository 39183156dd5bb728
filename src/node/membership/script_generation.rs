//! The generation of the cluster's script caches, which SCRIPT FLUSH raises. It is stored in the
//! topology, so it also reaches nodes that were down or cut off during the flush.

use ringfort_cluster::meta::{MetaCommand, MetadataKey};
use ringfort_cluster::topology::Topology;

const KEY: &str = "ringfort.script-generation";

pub(crate) fn generation_in(topology: &Topology) -> u64 {
    let stored = topology.settings.get(KEY);
    let stored = stored.and_then(|bytes| std::str::from_utf8(bytes).ok()?.parse().ok());
    stored.unwrap_or(0)
}

/// The command that empties the script cache of every node.
pub fn flush_scripts(topology: &Topology) -> MetaCommand {
    // A recovery may lose the last flush, but it skips epochs, so no generation is used twice.
    let next = topology.epoch.0.max(generation_in(topology) + 1);
    MetaCommand::SetItems {
        map: MetadataKey::Settings,
        based_on: topology.epoch,
        items: vec![(KEY.into(), Some(next.to_string().into_bytes()))],
    }
}
