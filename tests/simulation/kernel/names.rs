//! The name service. It knows the machines' host names, and can fail.

use std::net::Ipv4Addr;

use ringfort_cluster::sim::Micros;

use super::{threads, with};
use crate::cluster::{host_of, machine_named};

/// As long as a resolver waits for a server that is silent.
const SLOW_US: Micros = 5_000_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NameService {
    #[default]
    Works,
    Fails,
    Slow,
    /// Every name leads to this machine.
    Wrong(usize),
}

pub(super) fn resolve(name: &str) -> Option<Ipv4Addr> {
    let machine = machine_named(name)?;
    match with(|kernel| kernel.name_service) {
        NameService::Works => {}
        NameService::Fails => return None,
        NameService::Slow => threads::sleep(SLOW_US),
        NameService::Wrong(other) => return Some(host_of(other)),
    }
    Some(host_of(machine))
}
