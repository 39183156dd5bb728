//! The peer links of all workers that are up. Not on the path of any frame.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use ringfort_cluster::NodeId;

use ringfort_protocol::{Proto, Reply};
use ringfort_store::Timestamp;

use super::Channel;
use crate::os::clock::wall_clock;
use crate::os::lock::Lock;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkName {
    pub node: NodeId,
    /// A two-way connection appears as two links.
    pub is_outgoing: bool,
    pub worker: u16,
    /// 0 for an outgoing link, whose receiving worker the other node chooses.
    pub their_worker: u16,
    /// An index into [`Channel::ALL`].
    pub channel: usize,
}

impl LinkName {
    fn is_incoming_forward(&self) -> bool {
        !self.is_outgoing && self.channel == Channel::Forward.place()
    }
}

/// The size of an outgoing link's send queue.
pub type LinkBacklog = (LinkName, u64);

#[derive(Default)]
pub struct LinksTable {
    /// The links that are up, and since when.
    links: Mutex<BTreeMap<LinkName, Timestamp>>,
    /// The number of workers that a node stated on each of its links, in the order of their arrival.
    workers: Mutex<BTreeMap<NodeId, Vec<(LinkName, u16)>>>,
    /// The nodes that have refused a connection, and those that the meta leader considers down, unless a link has come up since.
    refusing: Mutex<BTreeSet<NodeId>>,
    down: Mutex<BTreeSet<NodeId>>,
    /// The same for those at whose address another node has answered.
    replaced: Mutex<BTreeSet<NodeId>>,
    /// The relay of each peer that is not reached directly.
    relays: Mutex<BTreeMap<NodeId, NodeId>>,
}

impl LinksTable {
    pub fn up(&self, link: LinkName) {
        self.links.locked().insert(link, wall_clock());
        self.refusing.locked().remove(&link.node);
        self.down.locked().remove(&link.node);
        self.replaced.locked().remove(&link.node);
    }

    pub fn set_relays(&self, relays: BTreeMap<NodeId, NodeId>) {
        *self.relays.locked() = relays;
    }

    pub fn relays(&self) -> BTreeMap<NodeId, NodeId> {
        self.relays.locked().clone()
    }

    pub fn note_refusal(&self, node: NodeId) {
        if !self.has(node) {
            self.refusing.locked().insert(node);
        }
    }

    pub fn refusing(&self) -> BTreeSet<NodeId> {
        self.refusing.locked().clone()
    }

    pub fn note_replacement(&self, node: NodeId) {
        self.replaced.locked().insert(node);
    }

    /// Whether nothing listens at a node's address, or another node does.
    pub fn has_exited(&self, node: NodeId) -> bool {
        let is_replaced = self.replaced.locked().contains(&node);
        is_replaced && !self.has(node) || self.refusing.locked().contains(&node)
    }

    pub fn set_down(&self, nodes: &BTreeSet<NodeId>) {
        self.down.locked().clone_from(nodes);
    }

    /// Whether a node is unlikely to answer soon.
    pub fn is_dead(&self, node: NodeId) -> bool {
        self.refusing.locked().contains(&node) || self.down.locked().contains(&node)
    }

    pub fn down(&self, link: &LinkName) {
        self.links.locked().remove(link);
    }

    pub fn has(&self, node: NodeId) -> bool {
        self.links.locked().keys().any(|link| link.node == node)
    }

    /// Whether each of this node's `workers` can send commands and messages to a node.
    pub fn can_send(&self, node: NodeId, workers: u16) -> bool {
        let is_wanted = |it: &&LinkName| {
            it.node == node && it.is_outgoing && it.channel == Channel::Forward.place()
        };
        self.links.locked().keys().filter(is_wanted).count() >= workers.into()
    }

    /// Records what a node states on a link that is about to come up; 0 if its version states nothing.
    pub fn set_workers(&self, link: LinkName, workers: u16) {
        let mut all = self.workers.locked();
        let stated = all.entry(link.node).or_default();
        stated.retain(|it| it.0 != link);
        stated.push((link, workers));
    }

    /// 0 if it is not known. A Forward link that is up takes precedence: the last connection to be
    /// accepted may have waited in the backlog, and be from a process that has exited since.
    pub fn workers_of(&self, node: NodeId) -> u16 {
        let (all, links) = (self.workers.locked(), self.links.locked());
        let stated = all.get(&node).map_or(&[][..], Vec::as_slice);
        let is_up = |it: &&(LinkName, u16)| it.0.is_incoming_forward() && links.contains_key(&it.0);
        (stated.iter().rfind(is_up).or(stated.last())).map_or(0, |it| it.1)
    }

    /// Whether a node can reply to the commands of the local `worker`. The worker that receives
    /// them there replies on its own link; if it is not known which one that is, any link counts.
    pub(crate) fn can_reply(&self, node: NodeId, worker: u16) -> bool {
        let receiver = worker.checked_rem(self.workers_of(node));
        let is_wanted = |it: &LinkName| {
            it.node == node
                && it.is_incoming_forward()
                && receiver.is_none_or(|receiver| it.their_worker == receiver)
        };
        self.links.locked().keys().any(is_wanted)
    }

    /// The links that are up, and since when.
    pub fn all(&self) -> Vec<(LinkName, Timestamp)> {
        self.links.locked().clone().into_iter().collect()
    }

    pub(crate) fn backlogs(
        &self,
        worker: u16,
        backlog_bytes: impl Fn(NodeId, Channel) -> usize,
    ) -> Vec<LinkBacklog> {
        let all = self.all().into_iter().map(|(link, _)| link);
        let own = all.filter(|link| link.is_outgoing && link.worker == worker);
        let bytes = |link: LinkName| {
            let channel = Channel::ALL[link.channel];
            (link, backlog_bytes(link.node, channel) as u64)
        };
        own.map(bytes).collect()
    }

    /// The reply of CLUSTER LINKS.
    pub fn reply(&self, backlogs: &[LinkBacklog], proto: Proto) -> Vec<u8> {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, proto);
        let all = self.all();
        reply.array(all.len());
        for (link, since) in &all {
            let waiting = backlogs.iter().find(|(name, _)| name == link);
            write_link(link, *since, waiting.map_or(0, |it| it.1), &mut reply);
        }
        out
    }
}

/// In Redis' format. The allocated size is not tracked, so it equals the used size.
fn write_link(link: &LinkName, since: Timestamp, waiting: u64, reply: &mut Reply) {
    let text = |flag, yes, no| if flag { yes } else { no };
    reply.map(6);
    reply.bulk(b"direction");
    reply.bulk(text(link.is_outgoing, &b"to"[..], b"from"));
    reply.bulk(b"node");
    reply.bulk(link.node.to_string().as_bytes());
    reply.bulk(b"create-time");
    reply.int(since.0 as i64);
    reply.bulk(b"events");
    // A link with nothing to send polls only for reading.
    reply.bulk(text(waiting > 0, &b"rw"[..], b"r"));
    reply.bulk(b"send-buffer-allocated");
    reply.int(waiting as i64);
    reply.bulk(b"send-buffer-used");
    reply.int(waiting as i64);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(node: u128, is_outgoing: bool) -> LinkName {
        LinkName {
            node: NodeId(node),
            is_outgoing,
            worker: 0,
            their_worker: 0,
            channel: 0,
        }
    }

    fn forward_link(worker: u16) -> LinkName {
        LinkName {
            worker,
            their_worker: worker,
            channel: Channel::Forward.place(),
            ..link(1, false)
        }
    }

    #[test]
    fn links_are_shown_while_they_are_up() {
        let table = LinksTable::default();
        table.up(link(1, true));
        table.up(link(1, false));
        table.up(link(2, true));
        table.down(&link(1, true));
        let names: Vec<LinkName> = table.all().into_iter().map(|(link, _)| link).collect();
        assert_eq!(names, [link(1, false), link(2, true)]);
    }

    #[test]
    fn a_link_is_written_as_redis_does() {
        let mut out = Vec::new();
        write_link(
            &link(7, true),
            Timestamp(5),
            0,
            &mut Reply::new(&mut out, Proto::Resp2),
        );
        let id = NodeId(7).to_string();
        let expected = format!(
            "*12\r\n$9\r\ndirection\r\n$2\r\nto\r\n$4\r\nnode\r\n$40\r\n{id}\r\n$11\r\ncreate-time\r\n:5\r\n$6\r\nevents\r\n$1\r\nr\r\n$21\r\nsend-buffer-allocated\r\n:0\r\n$16\r\nsend-buffer-used\r\n:0\r\n"
        );
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    /// With only another worker's link up, replies went into a link that was closed at this end.
    #[test]
    fn a_node_can_reply_only_if_the_receiving_worker_has_a_link() {
        let (table, node) = (LinksTable::default(), NodeId(1));
        let can_reply = || [0, 1, 2, 3].map(|worker| table.can_reply(node, worker));
        assert_eq!(can_reply(), [false; 4]);
        table.up(forward_link(1));
        for (workers, expected) in [
            (2, [false, true, false, true]),
            (3, [false, true, false, false]),
            (0, [true; 4]),
        ] {
            table.set_workers(forward_link(1), workers);
            assert_eq!(can_reply(), expected, "{workers} workers");
        }
    }

    /// Regression: a paused node accepted a connection from a peer's previous process last. It went on waiting for a
    /// worker that the peer no longer had, and forwarded nothing to it.
    #[test]
    fn the_number_of_workers_is_that_of_a_link_which_is_still_up() {
        let (table, node) = (LinksTable::default(), NodeId(1));
        let stale_raft_link = LinkName {
            channel: Channel::Raft.place(),
            ..forward_link(1)
        };
        for (link, workers) in [
            (forward_link(0), 1),
            (forward_link(1), 2),
            (stale_raft_link, 2),
        ] {
            table.set_workers(link, workers);
            table.up(link);
        }
        table.down(&forward_link(1));
        assert_eq!(table.workers_of(node), 1);
        assert!(table.can_reply(node, 1));
    }
}
