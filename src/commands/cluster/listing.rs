//! The nodes that cluster clients are shown. A node with a `cluster-replica-port` appears twice: as a master, and at that port
//! as its own replica, because clients keep one role per address (docs/design/requests.md, "The slot map").

use std::borrow::Cow;

use crate::state::cluster_view::{RedisClusterView, SlotRange, ViewNode};
use crate::Session;

/// The replication offset that a replica port reports. It never lags, but Lettuce skips replicas at offset 0.
pub const REPLICA_OFFSET: u64 = 1;

/// One node of a Redis Cluster.
pub struct Entry<'a> {
    pub id: Cow<'a, str>,
    pub node: &'a ViewNode,
    pub port: u16,
    /// Set for a replica.
    pub master: Option<&'a ViewNode>,
    /// Whether the client is connected to it.
    pub is_myself: bool,
}

impl Entry<'_> {
    pub fn ranges(&self) -> &[SlotRange] {
        match self.master {
            None => &self.node.ranges,
            Some(_) => &[],
        }
    }

    pub fn is_replica_of(&self, id: &str) -> bool {
        self.master.is_some_and(|it| it.id == id)
    }
}

/// All entries for this client, in the same order on every node.
pub fn entries<'a>(view: &'a RedisClusterView, session: &Session) -> Vec<Entry<'a>> {
    let mut entries = Vec::new();
    for node in view.nodes() {
        let (master, is_own) = (view.master_of(node), node.id == view.own_id);
        let replica_port = node.replica_port_for(session.is_tls);
        // Clients reject a map without `myself`, and the port is not known until the node has published it.
        let is_at_replica = session.is_on_replica_port && replica_port.is_some();
        entries.push(Entry {
            id: Cow::Borrowed(&node.id),
            node,
            port: node.port_for(session.is_tls),
            master,
            is_myself: is_own && !is_at_replica,
        });
        entries.extend(replica_port.map(|port| Entry {
            id: replica_id(&node.id).into(),
            node,
            port,
            master: master.or(Some(node)),
            is_myself: is_own && is_at_replica,
        }));
    }
    entries
}

/// The id under which a node's replica port is listed: the complement of the node's.
pub fn replica_id(node_id: &str) -> String {
    let complement = |digit: char| char::from_digit(15 - digit.to_digit(16)?, 16);
    node_id
        .chars()
        .map(|it| complement(it).unwrap_or(it))
        .collect()
}
