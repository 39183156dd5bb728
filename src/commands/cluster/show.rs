//! Formats the cluster view as Redis Cluster's SLOTS, SHARDS, NODES and INFO replies. They are the same on every node,
//! except for `myself` and `cluster_my_epoch`.

use std::fmt::Write;

use ringfort_protocol::Reply;

use super::listing::{entries, Entry, REPLICA_OFFSET};
use crate::state::cluster_view::RedisClusterView;
use crate::Session;

/// CLUSTER SLOTS: each range with its master, and the replicas that are up.
pub fn slots(view: &RedisClusterView, session: &Session, reply: &mut Reply) {
    let entries = entries(view, session);
    reply.array(view.ranges().count());
    for (range, master) in view.ranges() {
        let own = entries.iter().filter(|it| it.id == master.id);
        let replicas = entries
            .iter()
            .filter(|it| it.is_replica_of(&master.id) && it.node.is_up);
        let listed = own.chain(replicas);
        reply.array(2 + listed.clone().count());
        reply.int(i64::from(range.first));
        reply.int(i64::from(range.last));
        for entry in listed {
            reply.array(4);
            reply.bulk(entry.node.host.as_bytes());
            reply.int(i64::from(entry.port));
            reply.bulk(entry.id.as_bytes());
            // No additional address metadata.
            reply.map(0);
        }
    }
}

/// CLUSTER SHARDS: each master with its slots. What Redis calls a shard, a master with its replicas, is a node
/// here.
pub fn shards(view: &RedisClusterView, session: &Session, reply: &mut Reply) {
    let entries = entries(view, session);
    let masters = entries.iter().filter(|it| it.master.is_none());
    reply.array(masters.clone().count());
    for master in masters {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(master.ranges().len() * 2);
        for range in master.ranges() {
            reply.int(i64::from(range.first));
            reply.int(i64::from(range.last));
        }
        reply.bulk(b"nodes");
        let replicas = entries.iter().filter(|it| it.is_replica_of(&master.id));
        reply.array(1 + replicas.clone().count());
        for entry in std::iter::once(master).chain(replicas) {
            shard_node(entry, session.is_tls, reply);
        }
    }
}

fn shard_node(entry: &Entry, is_tls: bool, reply: &mut Reply) {
    let (role, offset) = match entry.master {
        None => ("master", 0),
        Some(_) => ("replica", REPLICA_OFFSET),
    };
    reply.map(7);
    reply.bulk(b"id");
    reply.bulk(entry.id.as_bytes());
    reply.bulk(if is_tls { b"tls-port" } else { b"port" });
    reply.int(i64::from(entry.port));
    reply.bulk(b"ip");
    reply.bulk(entry.node.host.as_bytes());
    reply.bulk(b"endpoint");
    reply.bulk(entry.node.host.as_bytes());
    reply.bulk(b"role");
    reply.bulk(role.as_bytes());
    reply.bulk(b"replication-offset");
    reply.int(offset as i64);
    reply.bulk(b"health");
    reply.bulk(if entry.node.is_up { b"online" } else { b"fail" });
}

/// CLUSTER NODES: one line per entry.
pub fn nodes(view: &RedisClusterView, session: &Session) -> String {
    let mut text = String::new();
    for entry in entries(view, session) {
        let myself = if entry.is_myself { "myself," } else { "" };
        let (role, master) = entry.master.map_or(("master", "-"), |it| ("slave", &it.id));
        let (fail, link) = match entry.node.is_up {
            true => ("", "connected"),
            false => (",fail", "disconnected"),
        };
        // Writing to a string cannot fail, here and below.
        let _ = write!(
            text,
            "{} {}:{}@{} {myself}{role}{fail} {master} 0 0 {} {link}",
            entry.id, entry.node.host, entry.port, entry.node.peer_port, view.epoch
        );
        for range in entry.ranges() {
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
pub fn info(view: &RedisClusterView, session: &Session) -> String {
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
        ("known_nodes", entries(view, session).len() as u64),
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
    use crate::state::cluster_view::{SlotRange, ViewNode};

    /// The ids in CLUSTER SLOTS, if node `a` leads the slots up to `last` and `b` the others. Node `d` is down.
    fn listed(last: u16) -> String {
        let node = |id: &str, first, last| ViewNode {
            id: format!("id-{id}"),
            host: "h".into(),
            port: 1,
            tls_port: 0,
            replica_ports: [0; 2],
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
            &Session::new(1, String::new(), String::new(), true),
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
