//! Whether a live import has the cluster to itself, as a master has its replica. That is stored among the cluster's settings, so it
//! holds on every node, and while the import is interrupted.

use ringfort_cluster::topology::Topology;
use ringfort_settings::Named;

const ITEM: &str = "ringfort.importing";
const ON: &str = "yes";

/// The item that makes the cluster read-only for other clients, or writable again.
pub fn item(is_on: bool) -> Named {
    (ITEM.into(), if is_on { ON } else { "no" }.into())
}

pub fn is_on(topology: &Topology) -> bool {
    (topology.settings.get(ITEM)).is_some_and(|value| value == ON.as_bytes())
}

pub(super) fn is_item((name, _): &Named) -> bool {
    name == ITEM
}
