//! Describes TLS certificates that have expired or will expire soon. Pure.

use ringfort_cluster::topology::Node;
use ringfort_node::membership::attributes::NodeAttribute;
use ringfort_node::tls::WARN_SECONDS;

use super::overview::Overview;
use crate::service::admin::names::display_name;

const DAY_SECONDS: i64 = 86_400;

/// A certificate that a node can have.
pub(super) struct Certificate {
    attribute: NodeAttribute,
    name: &'static str,
    verified_by: &'static str,
    setting: &'static str,
}

pub(super) const FOR_CLIENTS: Certificate = Certificate {
    attribute: NodeAttribute::CertificateEnd,
    name: "certificate",
    verified_by: "clients",
    setting: "tls-cert-file",
};
pub(super) const FOR_PEERS: Certificate = Certificate {
    attribute: NodeAttribute::PeerCertificateEnd,
    name: "peer certificate",
    verified_by: "other nodes",
    setting: "peer-tls-cert-file",
};

impl Certificate {
    /// Unix time in seconds. `None` if the node has no such certificate or has not announced it.
    pub fn expiry(&self, all: &Overview, node: &Node) -> Option<i64> {
        Some(self.attribute.number_by(all.topology, node.id)).filter(|expiry| *expiry != 0)
    }
}

/// Describes the certificates of a node that have expired, or else those that expire soon.
pub(super) fn describe(all: &Overview, node: &Node, expired: bool) -> Vec<String> {
    let describe = |it: Certificate| {
        let left = it.expiry(all, node)? - (all.now_ms / 1000) as i64;
        let state = match left {
            ..=0 if expired => format!("has expired, and {} reject it", it.verified_by),
            1..=WARN_SECONDS if !expired => format!("expires in {} days", left / DAY_SECONDS),
            _ => return None,
        };
        let (name, node, setting) = (it.name, display_name(node), it.setting);
        Some(format!(
            "the {name} of node {node} {state}: replace the file in {setting}"
        ))
    };
    let certificates = [FOR_CLIENTS, FOR_PEERS].into_iter();
    certificates.filter_map(describe).collect()
}
