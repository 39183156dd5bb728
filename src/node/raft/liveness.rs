//! Tells slow nodes from dead ones, so that load does not cause elections.
//!
//! A node that has missed heartbeats is probed on a path that bypasses its workers
//! (`peer::probe`). The replicas decide what follows from the result (`Replica::note_busy`, `Replica::note_executing`).

use ringfort_cluster::{codec, timers, Monotonic, NodeId};

use super::{is_replicated, RaftDriver, RaftParts};
use crate::context::Context;
use crate::group::GroupReplica;
use crate::state::execution::ExecutionReport;

/// A link is loaded if this many bytes are queued on it, or arrive within [`LOAD_WINDOW_US`]. The
/// heartbeats of one group then queue behind the entries of others.
const LOADED_BYTES: usize = 1 << 20;
const LOAD_WINDOW_US: u64 = 200_000;

/// Recent Raft traffic from each node that shares a group with this worker.
#[derive(Debug, Default)]
pub struct NodeContacts(Vec<Contact>);

#[derive(Debug)]
struct Contact {
    node: NodeId,
    heard_at: Monotonic,
    window_start: Monotonic,
    window_bytes: usize,
    /// When `window_bytes` last exceeded [`LOADED_BYTES`].
    loaded_at: Option<Monotonic>,
    excused_until: Monotonic,
    /// When the node first reported an execution since it was last heard.
    executing_since: Option<Monotonic>,
}

impl Contact {
    fn discount(&mut self, us: u64, now: Monotonic) {
        let silent_us = now
            .since_us(self.heard_at)
            .saturating_sub(timers::us(timers::IDLE_PEER_SILENCE));
        self.heard_at = self.heard_at.plus_us(us.min(silent_us));
    }
}

impl NodeContacts {
    #[inline]
    pub(super) fn heard(&mut self, node: NodeId, now: Monotonic) {
        match self.0.iter_mut().find(|contact| contact.node == node) {
            Some(contact) => (contact.heard_at, contact.executing_since) = (now, None),
            None => self.0.push(Contact {
                node,
                heard_at: now,
                window_start: now,
                window_bytes: 0,
                loaded_at: None,
                excused_until: now,
                executing_since: None,
            }),
        }
    }

    /// Counts bytes received from a known node.
    pub(super) fn count(&mut self, node: NodeId, bytes: usize, now: Monotonic) {
        let Some(contact) = self.0.iter_mut().find(|contact| contact.node == node) else {
            return;
        };
        if now.since_us(contact.window_start) > LOAD_WINDOW_US {
            (contact.window_start, contact.window_bytes) = (now, 0);
        }
        contact.window_bytes += bytes;
        if contact.window_bytes > LOADED_BYTES {
            contact.loaded_at = Some(now);
        }
    }

    /// This worker read no messages for `us`, so that time does not count as silence of its peers. Silent peers are still probed.
    pub(super) fn discount(&mut self, us: u64, now: Monotonic) {
        self.0.iter_mut().for_each(|it| it.discount(us, now));
    }

    pub(super) fn silent(&mut self, now: Monotonic, is_idle: bool) -> Vec<NodeId> {
        let limit_us = if is_idle {
            timers::us(timers::IDLE_PEER_SILENCE)
        } else {
            timers::us(timers::PEER_SILENCE)
        };
        let silence_us = |contact: &Contact| now.since_us(contact.heard_at);
        // A longer silence is no longer excused as being busy.
        self.0
            .retain(|contact| silence_us(contact) < timers::us(timers::BUSY_MAX));
        let silent = self.0.iter().filter(|it| silence_us(it) >= limit_us);
        silent.map(|contact| contact.node).collect()
    }

    /// The live nodes whose link is loaded in either direction.
    fn loaded(&self, now: Monotonic, has_backlog: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let is_recent = |at: Monotonic| now.since(at) < timers::PEER_SILENCE;
        let loaded = self.0.iter().filter(|it| {
            is_recent(it.heard_at) && (it.loaded_at.is_some_and(is_recent) || has_backlog(it.node))
        });
        loaded.map(|contact| contact.node).collect()
    }
}

/// The live nodes whose messages queue behind much data.
pub(super) fn loaded_nodes(parts: &RaftParts) -> Vec<NodeId> {
    let transport = parts.transport.as_deref();
    let has_backlog = |node| transport.is_some_and(|it| it.queued_bytes(node) > LOADED_BYTES);
    (parts.raft.contacts).loaded(parts.cx.monotonic(), has_backlog)
}

/// Heartbeats are late on a loaded link, which must not count as a failure.
pub(super) fn excuse_loaded_nodes(parts: RaftParts) {
    for node in loaded_nodes(&parts) {
        node_is_busy(parts.raft, parts.cx, node);
    }
}

/// Whether a node's silence is still put down to load.
pub(crate) fn is_excused(raft: &RaftDriver, node: NodeId, now: Monotonic) -> bool {
    (raft.contacts.0.iter()).any(|it| it.node == node && now < it.excused_until)
}

/// Handles the reply to the probe of a silent node. `report` is its encoded [`ExecutionReport`], or empty.
pub fn node_has_answered(raft: &mut RaftDriver, cx: &mut Context, node: NodeId, report: &[u8]) {
    let Ok(report) = codec::decode::<ExecutionReport>(report) else {
        return node_is_busy(raft, cx, node);
    };
    let now = cx.refresh_monotonic();
    cx.shared.executions.heard(node, &report, now);
    let (topology, mut blocks_meta) = (cx.shared.topology.current(), false);
    let meta_wait_us = match topology.leases_since() {
        Some(_) if topology.has_short_leases() => 0,
        Some(_) => timers::us(timers::BUSY_META_LEADER_WITH_LEASES),
        None => timers::us(timers::BUSY_META_LEADER),
    };
    if let Some(contact) = raft.contacts.0.iter_mut().find(|it| it.node == node) {
        contact.discount(timers::us(timers::BUSY_MAX), now);
        blocks_meta = now.since_us(*contact.executing_since.get_or_insert(now)) >= meta_wait_us;
    }
    for place in 0..cx.groups.len() {
        let group = &mut cx.groups[place];
        // Its next leader has none of this work to do.
        if blocks_meta && group.meta.is_some() && group.leader_node() == Some(node) {
            continue;
        }
        let theirs = group.standing.nodes.iter().filter(|it| it.1 == node);
        let mut has_committed = false;
        for &(id, _) in theirs.filter(|_| group.standing.is_held) {
            group.replica.note_executing(id, now);
            // The followers would otherwise begin the same work only when their leader has finished it.
            for entry in &report.entries {
                has_committed |= (entry.group, entry.replica) == (group.replica.group(), id)
                    && group.replica.learn_commit(id, (entry.index, entry.term));
            }
        }
        if has_committed {
            cx.mark_ready(place);
            cx.flush_wanted = true;
        }
    }
}

/// A silent node's process is alive. Local leaders wait for it longer than followers do, because
/// stepping down would help no client.
fn node_is_busy(raft: &mut RaftDriver, cx: &mut Context, node: NodeId) {
    let now = cx.refresh_monotonic();
    let contact = raft.contacts.0.iter_mut().find(|it| it.node == node);
    let contact = contact.filter(|it| now.since(it.heard_at) < timers::EXCUSED_SILENCE);
    let is_excused = contact
        .map(|it| it.excused_until = now.plus(timers::PROBE_VALID))
        .is_some();
    let waits =
        |it: &&mut GroupReplica| is_replicated(it) && (is_excused || it.replica.is_leader());
    for group in cx.groups.iter_mut().filter(waits) {
        for &(replica, _) in group.standing.nodes.iter().filter(|(_, at)| *at == node) {
            group.replica.note_busy(replica, now);
        }
    }
}

/// A node's process appears to have exited: the groups that it led need not wait for a timeout.
pub fn node_is_gone(cx: &mut Context, node: NodeId) {
    let now = cx.refresh_monotonic();
    for (place, group) in cx.groups.iter_mut().enumerate() {
        let is_led_by_it = group.leader_node() == Some(node);
        if let Some(leader) = group.replica.leader().filter(|_| is_led_by_it) {
            group.replica.follow_supports(now);
            group.replica.note_gone(leader);
            cx.active.wake(place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_node_is_probed_for_a_limited_time() {
        let (one, other) = (NodeId(1), NodeId(2));
        let mut contacts = NodeContacts::default();
        let at = |ms: u64| Monotonic(ms * 1_000);
        contacts.heard(one, at(0));
        contacts.heard(other, at(0));
        assert_eq!(contacts.silent(at(200), false), []);
        contacts.heard(other, at(200));
        assert_eq!(contacts.silent(at(300), true), []);
        assert_eq!(contacts.silent(at(300), false), [one]);
        assert_eq!(contacts.silent(at(4_900), false), [one, other]);
        assert_eq!(contacts.silent(at(5_100), false), [other]);
        assert_eq!(contacts.silent(at(9_000), false), []);
    }

    /// Regression: a leader was deposed because its heartbeats queued behind other groups' entries.
    #[test]
    fn a_loaded_node_is_excused_while_its_messages_arrive() {
        let (one, other) = (NodeId(1), NodeId(2));
        let mut contacts = NodeContacts::default();
        let at = |ms: u64| Monotonic(ms * 1_000);
        for ms in [0, 100, 200] {
            contacts.heard(one, at(ms));
            contacts.heard(other, at(ms));
            contacts.count(one, LOADED_BYTES / 2, at(ms));
            contacts.count(other, LOADED_BYTES / 9, at(ms));
        }
        assert_eq!(contacts.loaded(at(210), |_| false), [one]);
        assert_eq!(contacts.loaded(at(210), |node| node == other), [one, other]);
        assert_eq!(contacts.loaded(at(500), |_| true), []);
        contacts.heard(one, at(500));
        assert_eq!(contacts.loaded(at(500), |_| false), []);
    }
}
