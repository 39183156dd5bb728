//! This node's Sentinel role, as ROLE, INFO and HELLO report it on the plain port.

use ringfort_commands::report::ExternalReplicaReport;
use ringfort_commands::{FollowedLink, FollowedServer};

use crate::shared::Shared;

/// `None` if this node has no Sentinel port, or is the master. A master that is cut off has probably
/// been replaced, and reports itself as the replica of an unknown one.
pub(super) fn master(shared: &Shared, is_tls: bool) -> Option<FollowedServer> {
    let (roster, me) = (shared.roster(), shared.node_id());
    let master = roster.master().filter(|_| roster.own().is_some())?;
    let (host, port) = match master.id == me {
        true => shared.is_cut_off().then(|| ("?".into(), 0))?,
        false => master.address(is_tls),
    };
    let is_up = shared.is_up_for_sentinel(me);
    Some(FollowedServer {
        host,
        port,
        link: if is_up {
            FollowedLink::Connected
        } else {
            FollowedLink::Connect
        },
        offset: is_up.then_some(0),
        heard_seconds: Some(0),
        ..FollowedServer::default()
    })
}

/// Empty unless this node is the master.
pub(super) fn replicas(shared: &Shared, is_tls: bool) -> Vec<ExternalReplicaReport> {
    let (roster, me) = (shared.roster(), shared.node_id());
    if roster.master().is_none_or(|it| it.id != me) {
        return Vec::new();
    }
    let up = roster
        .members()
        .filter(|it| it.id != me && shared.is_up_for_sentinel(it.id));
    let report = |(host, port)| ExternalReplicaReport {
        host,
        port,
        is_online: true,
        ..ExternalReplicaReport::default()
    };
    up.map(|it| report(it.address(is_tls))).collect()
}
