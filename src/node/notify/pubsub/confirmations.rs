//! Replies that wait until other nodes have acknowledged a barrier: those to SUBSCRIBE, CLIENT
//! TRACKING and CONFIG SET. Also remembers the subscribers that were confirmed without an ack.

use std::collections::BTreeMap;

use ringfort_cluster::{Monotonic, NodeId};

use crate::request::target::ReplyTo;

/// A reply and its recipient.
pub type Confirmation = (ReplyTo, Vec<u8>);

/// A node has processed everything before a barrier.
#[derive(Clone, Copy)]
pub struct Ack {
    pub id: u64,
    pub node: NodeId,
    /// For this long before, it has published nothing.
    pub quiet_us: u64,
}

struct Pending {
    reply: Confirmation,
    /// The id of the client, if it has subscribed.
    subscriber: Option<u64>,
    /// The nodes that have not acknowledged, once for each missing ack.
    nodes: Vec<NodeId>,
    until: Monotonic,
}

/// One worker's barriers.
#[derive(Default)]
pub struct Confirmations {
    /// By barrier ID.
    pending: BTreeMap<u64, Pending>,
    /// By the node that has yet to acknowledge, and the barrier: a subscriber, and when it was confirmed.
    late: BTreeMap<(NodeId, u64), (u64, Monotonic)>,
}

impl Confirmations {
    pub fn wait(
        &mut self,
        id: u64,
        nodes: Vec<NodeId>,
        until: Monotonic,
        reply: Confirmation,
        subscriber: Option<u64>,
    ) {
        let pending = Pending {
            reply,
            subscriber,
            nodes,
            until,
        };
        self.pending.insert(id, pending);
    }

    pub fn is_pending(&self, id: u64) -> bool {
        self.pending.contains_key(&id)
    }

    /// Records an ack. Returns the reply if it was the last one.
    pub fn ack(&mut self, id: u64, node: NodeId) -> Option<Confirmation> {
        let nodes = &mut self.pending.get_mut(&id)?.nodes;
        nodes.remove(nodes.iter().position(|it| *it == node)?);
        let pending = nodes.is_empty().then(|| self.pending.remove(&id))?;
        pending.map(|pending| pending.reply)
    }

    /// Records an ack that no reply waits for. Returns the subscriber if the node has published since that was confirmed.
    pub fn ack_late(&mut self, ack: Ack, now: Monotonic) -> Option<u64> {
        let (subscriber, confirmed) = self.late.remove(&(ack.node, ack.id))?;
        (ack.quiet_us <= now.0.saturating_sub(confirmed.0)).then_some(subscriber)
    }

    /// Takes the subscribers that were confirmed without an ack from this node.
    pub fn take_late(&mut self, node: NodeId) -> Vec<u64> {
        let late = self.late.range((node, 0)..=(node, u64::MAX));
        let barriers = Vec::from_iter(late.map(|(barrier, _)| *barrier));
        let taken = barriers.iter().filter_map(|it| self.late.remove(it));
        taken.map(|(subscriber, _)| subscriber).collect()
    }

    /// Acts as if a node had acknowledged every barrier.
    pub fn ack_all(&mut self, node: NodeId) -> Vec<Confirmation> {
        self.take_late(node);
        let mut replies = Vec::new();
        self.pending.retain(|_, it| {
            it.nodes.retain(|waiting| *waiting != node);
            replies.extend(it.nodes.is_empty().then(|| it.reply.clone()));
            !it.nodes.is_empty()
        });
        replies
    }

    /// The replies that have timed out, or wait only for silent nodes.
    pub fn take_overdue(
        &mut self,
        now: Monotonic,
        is_silent: impl Fn(NodeId) -> bool,
    ) -> Vec<Confirmation> {
        let mut replies = Vec::new();
        for (id, it) in std::mem::take(&mut self.pending) {
            if now < it.until && !it.nodes.iter().copied().all(&is_silent) {
                self.pending.insert(id, it);
                continue;
            }
            if let Some(subscriber) = it.subscriber {
                let late = |node: &NodeId| ((*node, id), (subscriber, now));
                self.late.extend(it.nodes.iter().map(late));
            }
            replies.push(it.reply);
        }
        replies
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(ready: impl IntoIterator<Item = Confirmation>) -> Vec<String> {
        let texts = ready.into_iter().map(|(_, reply)| reply);
        texts.map(|text| String::from_utf8(text).unwrap()).collect()
    }

    #[test]
    fn a_reply_waits_for_all_reachable_nodes_until_its_timeout() {
        let [a, b] = [1, 2].map(NodeId);
        let mut confirmations = Confirmations::default();
        for (id, text) in [(1, "first"), (2, "second"), (3, "third")] {
            let reply = (ReplyTo::NOBODY, text.as_bytes().to_vec());
            confirmations.wait(id, vec![a, b], Monotonic(10), reply, Some(id));
        }
        for (node, is_pending, reply) in [
            (a, true, ""),
            (a, true, ""),
            (b, true, "first"),
            (b, false, ""),
        ] {
            assert_eq!(confirmations.is_pending(1), is_pending);
            assert_eq!(texts(confirmations.ack(1, node)).concat(), reply);
        }
        assert!(confirmations.ack(2, a).is_none());
        assert_eq!(texts(confirmations.ack_all(b)), ["second"]);
        let mut overdue = |now| texts(confirmations.take_overdue(Monotonic(now), |_| false));
        assert!(overdue(9).is_empty());
        assert_eq!(overdue(10), ["third"]);
        assert!(overdue(10).is_empty());
    }

    #[test]
    fn a_late_ack_names_the_subscriber_if_its_node_has_published_since_the_confirmation() {
        let (nodes, mut confirmations) = ([1, 2].map(NodeId), Confirmations::default());
        let reply = (ReplyTo::NOBODY, Vec::new());
        confirmations.wait(1, nodes.into(), Monotonic(900), reply, Some(77));
        assert_eq!(confirmations.take_overdue(Monotonic(10), |_| true).len(), 1);
        for (at, quiet_us, missed) in [(0, 41, None), (1, 40, Some(77)), (1, 0, None)] {
            let (id, node) = (1, nodes[at]);
            let ack = Ack { id, node, quiet_us };
            assert_eq!(confirmations.ack_late(ack, Monotonic(50)), missed);
        }
    }
}
