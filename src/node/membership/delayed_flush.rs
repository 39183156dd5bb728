//! The order of memcached's `flush_all` with a delay. It is stored among the cluster's settings, so it outlasts the node that
//! took it. The order and its completion are separate items, so that completing one order cannot erase the next.

use ringfort_cluster::topology::Topology;
use ringfort_settings::Named;

const ORDERED: &str = "ringfort.flush-at";
const DONE: &str = "ringfort.flushed-at";

/// The item that orders a flush at this Unix time in milliseconds, in place of any earlier order. 0 cancels.
pub fn order(at_ms: u64) -> Named {
    (ORDERED.into(), at_ms.to_string())
}

/// The item that records that the flush ordered for this time has run.
pub fn done(at_ms: u64) -> Named {
    (DONE.into(), at_ms.to_string())
}

/// The time of the flush that is ordered and has not run.
pub fn pending(topology: &Topology) -> Option<u64> {
    let time = |name: &str| {
        std::str::from_utf8(topology.settings.get(name)?)
            .ok()?
            .parse()
            .ok()
    };
    time(ORDERED).filter(|at_ms| *at_ms > 0 && time(DONE) != Some(*at_ms))
}

pub(super) fn is_item((name, value): &Named) -> bool {
    [ORDERED, DONE].contains(&name.as_str()) && value.parse::<u64>().is_ok()
}
