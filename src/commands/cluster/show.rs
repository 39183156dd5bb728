//! Formats the cluster view as Redis Cluster's SLOTS, SHARDS, NODES and INFO replies. They are the same on every node,
//! except for `myself` and `cluster_my_epoch`.

use std::fmt::Write;

use ringfort_protocol::Reply;

use super::view::{RedisClusterView, SlotRange, ViewNode};

/// CLUSTER SLOTS: each range with its master, and any [replicas](RedisClusterView::master_of).
pub fn slots(view: &RedisClusterView, is_tls: bool, reply: &mut Reply) {
    let ranges: Vec<(SlotRange, &ViewNode)> = view.ranges().collect();
    let is_replica = |node: &&ViewNode| view.master_of(node).is_some();
    let replicas: Vec<&ViewNode> = view.nodes().iter().filter(is_replica).collect();
    reply.array(ranges.len());
    for (range, master) in &ranges {
        reply.array(3 + replicas.len());
        reply.int(i64::from(range.first));
        reply.int(i64::from(range.last));
        for node in std::iter::once(master).chain(&replicas) {
            reply.array(4);
            reply.bulk(node.host.as_bytes());
            reply.int(i64::from(node.port_for(is_tls)));
            reply.bulk(node.id.as_bytes());
            // No additional address metadata.
            reply.map(0);
        }
    }
}

/// CLUSTER SHARDS: each master with its slots. What Redis calls a shard, a master with its replicas, is a node
/// here.
pub fn shards(view: &RedisClusterView, is_tls: bool, reply: &mut Reply) {
    let (masters, replicas): (Vec<_>, Vec<_>) = view
        .nodes()
        .iter()
        .partition(|it| view.master_of(it).is_none());
    reply.array(masters.len());
    for node in masters {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(node.ranges.len() * 2);
        for range in &node.ranges {
            reply.int(i64::from(range.first));
            reply.int(i64::from(range.last));
        }
        reply.bulk(b"nodes");
        let replicas = if node.ranges.is_empty() {
            &[]
        } else {
            &replicas[..]
        };
        reply.array(1 + replicas.len());
        shard_node(node, "master", is_tls, reply);
        replicas
            .iter()
            .for_each(|it| shard_node(it, "replica", is_tls, reply));
    }
}

fn shard_node(node: &ViewNode, role: &str, is_tls: bool, reply: &mut Reply) {
    reply.map(7);
    reply.bulk(b"id");
    reply.bulk(node.id.as_bytes());
    reply.bulk(if is_tls { b"tls-port" } else { b"port" });
    reply.int(i64::from(node.port_for(is_tls)));
    reply.bulk(b"ip");
    reply.bulk(node.host.as_bytes());
    reply.bulk(b"endpoint");
    reply.bulk(node.host.as_bytes());
    reply.bulk(b"role");
    reply.bulk(role.as_bytes());
    reply.bulk(b"replication-offset");
    reply.int(0);
    reply.bulk(b"health");
    reply.bulk(if node.is_up { b"online" } else { b"fail" });
}

/// CLUSTER NODES: one line per node.
pub fn nodes(view: &RedisClusterView, is_tls: bool) -> String {
    let mut text = String::new();
    for node in view.nodes() {
        let myself = if node.id == view.own_id {
            "myself,"
        } else {
            ""
        };
        let master = view.master_of(node).map(|it| &*it.id);
        let (flags, link) = match node.is_up {
            true if master.is_some() => ("slave", "connected"),
            true => ("master", "connected"),
            false => ("master,fail", "disconnected"),
        };
        // Writing to a string cannot fail, here and below.
        let _ = write!(
            text,
            "{} {}:{}@{} {myself}{flags} {} 0 0 {} {link}",
            node.id,
            node.host,
            node.port_for(is_tls),
            node.peer_port,
            master.unwrap_or("-"),
            view.epoch
        );
        for range in &node.ranges {
            let _ = match range.first == range.last {
                true => write!(text, " {}", range.first),
                false => write!(text, " {}-{}", range.first, range.last),
            };
        }
        text.push('\n');
    }
    text
}

/// CLUSTER INFO.
pub fn info(view: &RedisClusterView) -> String {
    let stats = view.stats();
    let state = match stats.is_ok() {
        true => "ok",
        false => "fail",
    };
    let fields = [
        ("slots_assigned", stats.slots_assigned),
        ("slots_ok", stats.slots_ok),
        ("slots_pfail", 0),
        ("slots_fail", stats.slots_fail()),
        ("known_nodes", stats.nodes),
        ("size", stats.leaders),
        ("current_epoch", stats.epoch),
        ("my_epoch", view.own_epoch()),
        ("stats_messages_sent", 0),
        ("stats_messages_received", 0),
    ];
    let mut text = format!("cluster_state:{state}\r\n");
    for (name, value) in fields {
        let _ = write!(text, "cluster_{name}:{value}\r\n");
    }
    text.push_str("total_cluster_links_buffer_limit_exceeded:0\r\n");
    text
}

#[cfg(test)]
mod tests {
    use ringfort_protocol::Proto;

    use super::*;

    /// The ids in CLUSTER SLOTS, if node `a` leads the slots up to `last` and `b` the others. Node `d` is down.
    fn listed(last: u16) -> String {
        let node = |id: &str, first, last| ViewNode {
            id: format!("id-{id}"),
            host: "h".into(),
            port: 1,
            tls_port: 0,
            plain_port: 2,
            peer_port: 3,
            ranges: Vec::from_iter((first <= last).then_some(SlotRange { first, last })),
            is_up: id != "d",
        };
        let nodes = vec![
            node("a", 0, last),
            node("b", last + 1, 16_383),
            node("c", 1, 0),
            node("d", 1, 0),
        ];
        let mut out = Vec::new();
        slots(
            &RedisClusterView::new(1, "id-a".into(), nodes),
            false,
            &mut Reply::new(&mut out, Proto::Resp2),
        );
        let text = String::from_utf8(out).unwrap();
        text.lines()
            .filter_map(|line| line.strip_prefix("id-"))
            .collect()
    }

    #[test]
    fn slots_lists_replicas_only_for_a_node_that_leads_all() {
        assert_eq!([listed(16_383), listed(100)], ["abc", "ab"]);
    }
}
