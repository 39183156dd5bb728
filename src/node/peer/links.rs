//! A worker's links to all other nodes. This is the hot path: a frame is copied once into its
//! link's buffer, and one write per turn sends the frames of all groups.

use crate::peer::connection::SendError;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use ringfort_cluster::NodeId;

use super::checksums::Checksums;
use super::frame::Payload;
use super::inbound::Inbound;
use super::link::{Link, LinkContext};
use super::{routes, Channel, LocalNode, PeerHandler};

/// The send queue of a Raft link. Further messages are lost, as on any network.
pub const RAFT_BACKLOG_BYTES_MAX: usize = 64 << 20;
/// The send queue of a Forward link. On both channels, an empty queue accepts a frame of any size.
pub const FORWARD_BACKLOG_BYTES_MAX: usize = 64 << 20;

/// The links of one worker. Dropping it closes them.
pub struct WorkerLinks {
    home: Arc<LocalNode>,
    worker: u16,
    /// Weak, because the handler usually owns the links. Their tasks hold it while they run.
    sink: Weak<dyn PeerHandler>,
    /// Incoming connections, which links may borrow.
    inbound: Rc<Inbound>,
    /// Sorted by node.
    peers: RefCell<Vec<PeerLinks>>,
    /// Links with something to send.
    unsent: RefCell<Vec<Rc<Link>>>,
    checksums: RefCell<Checksums>,
    /// The routes that the links follow: the relay of each peer that has one.
    relays: RefCell<BTreeMap<NodeId, NodeId>>,
}

struct PeerLinks {
    node: NodeId,
    address: String,
    links: [Rc<Link>; Channel::ALL.len()],
}

impl WorkerLinks {
    /// `sink` gets the links' events, and must live as long as they are needed.
    pub fn new(home: Arc<LocalNode>, worker: u16, sink: &Rc<dyn PeerHandler>) -> Self {
        Self {
            home,
            worker,
            sink: Rc::downgrade(sink),
            inbound: Rc::default(),
            peers: RefCell::default(),
            unsent: RefCell::default(),
            checksums: RefCell::default(),
            relays: RefCell::default(),
        }
    }

    /// Sets the peers and their `host:port`, ignoring this node: dials new and moved ones, and
    /// closes the links of the others. Must be called within a `LocalSet`. The links' tasks report
    /// closures later.
    pub fn set_peers(&self, wanted: &[(NodeId, String)]) {
        let mut peers = self.peers.borrow_mut();
        for peer in peers.iter_mut() {
            if !wanted.iter().any(|(node, _)| *node == peer.node) {
                peer.address.clear();
                self.lead(peer);
            }
        }
        let others = wanted.iter().filter(|(node, _)| *node != self.home.node());
        self.home.routes.set_peers(others.clone().cloned());
        (self.home.pool).retain(|node| wanted.iter().any(|it| it.0 == node));
        for (node, address) in others {
            let place = match peers.binary_search_by_key(node, |peer| peer.node) {
                Ok(place) => place,
                Err(place) => {
                    peers.insert(place, PeerLinks::new(*node));
                    place
                }
            };
            peers[place].address.clone_from(address);
            self.lead(&peers[place]);
        }
        peers.retain(|peer| !peer.links.iter().all(|link| link.is_closed()));
    }

    /// The link to `node` is bad: looks for a relay, for all workers.
    pub fn bypass(&self, node: NodeId) {
        routes::bypass(&self.home, node);
    }

    /// Reconnects the links whose route has changed. If there are any, returns the relay of each peer that has one.
    pub fn follow_routes(&self) -> Option<BTreeMap<NodeId, NodeId>> {
        let now = self.home.routes.relays();
        let before = self.relays.replace(now.clone());
        if now == before {
            return None;
        }
        let peers = self.peers.borrow();
        let changed = peers
            .iter()
            .filter(|it| now.get(&it.node) != before.get(&it.node));
        changed
            .flat_map(|it| &it.links)
            .for_each(|link| link.reroute());
        Some(now)
    }

    fn lead(&self, peer: &PeerLinks) {
        let address = (!peer.address.is_empty()).then_some(&*peer.address);
        let dialed = &peer.links[Channel::Forward.place()];
        let is_there = dialed.is_up() && dialed.reached().as_deref() == address;
        for link in &peer.links {
            link.set_address(address, is_there, || {
                Some(LinkContext {
                    home: self.home.clone(),
                    worker: self.worker,
                    sink: self.sink.upgrade()?,
                    inbound: self.inbound.clone(),
                })
            });
        }
    }

    /// Queues a frame for [`WorkerLinks::flush`], or writes a large one at once. An empty frame is not delivered.
    pub fn send<'a>(
        &self,
        to: NodeId,
        channel: Channel,
        frame: impl Into<Payload<'a>>,
    ) -> Result<(), SendError> {
        let frame = frame.into();
        self.with(to, channel, |link| {
            link.put(&frame, &mut self.checksums.borrow_mut())?;
            if !link.is_listed.replace(true) {
                self.unsent.borrow_mut().push(link.clone());
            }
            Ok(())
        })
        .unwrap_or(Err(SendError::Down))
    }

    /// Sends a frame on the Raft link, if that is up. Frames from [`WorkerLinks::send`] may pass it. The caller limits
    /// [`WorkerLinks::fragment_bytes`].
    pub fn send_in_fragments(&self, to: NodeId, frame: Vec<bytes::Bytes>) {
        if let Some(connection) = self.with(to, Channel::Raft, |it| it.connection()).flatten() {
            connection.put_in_fragments(frame);
        }
    }

    /// The part of those frames that others can still pass.
    pub fn fragment_bytes(&self, to: NodeId) -> usize {
        let connection = self.with(to, Channel::Raft, |it| it.connection()).flatten();
        connection.map_or(0, |it| it.fragment_bytes())
    }

    /// Writes once on each link with queued frames. The link's task sends any remainder.
    pub fn flush(&self) {
        self.checksums.borrow_mut().clear();
        for link in self.unsent.borrow_mut().drain(..) {
            link.is_listed.set(false);
            link.flush();
        }
    }

    /// Drops a link's connection and queue; it reconnects.
    #[cfg(test)]
    pub fn cut(&self, to: NodeId, channel: Channel, why: &str) {
        self.with(to, channel, |link| link.take_down(why));
    }

    pub fn is_up(&self, to: NodeId, channel: Channel) -> bool {
        self.with(to, channel, |link| link.is_up()) == Some(true)
    }

    /// The nodes with a worker that is connected to this one, and has sent nothing for over a second.
    pub fn quiet_nodes(&self) -> BTreeSet<NodeId> {
        self.inbound.quiet_nodes()
    }

    /// The size of the send queue.
    pub fn backlog_bytes(&self, to: NodeId, channel: Channel) -> usize {
        self.with(to, channel, |link| link.backlog_bytes())
            .unwrap_or(0)
    }

    pub fn nodes(&self) -> Vec<NodeId> {
        let peers = self.peers.borrow();
        let wanted = peers.iter().filter(|peer| !peer.address.is_empty());
        wanted.map(|peer| peer.node).collect()
    }

    /// The node has announced its shutdown, so losing its links is no warning until they are back.
    pub fn expect_end(&self, node: NodeId) {
        for channel in Channel::ALL {
            self.with(node, channel, |link| link.is_shutdown_announced.set(true));
        }
    }

    pub(super) fn is_end_expected(&self, node: NodeId, channel: Channel) -> bool {
        self.with(node, channel, |link| link.is_shutdown_announced.get()) == Some(true)
    }

    /// The node's last dialed address, or else the one from [`WorkerLinks::set_peers`].
    pub fn address(&self, node: NodeId) -> Option<String> {
        let peers = self.peers.borrow();
        let place = peers.binary_search_by_key(&node, |peer| peer.node).ok()?;
        let peer = &peers[place];
        // The Forward link is always dialed from here.
        let reached = peer.links[Channel::Forward.place()].reached();
        // The link may stay up although its address leads to another node by now, as after wrong answers of the name service.
        let reached = reached.filter(|it| self.home.address_book.has(node, it));
        let address = || reached.map_or_else(|| peer.address.clone(), |at| at.to_string());
        (!peer.address.is_empty()).then(address)
    }

    /// The node shows signs of life, so links that are waiting to reconnect do so now.
    pub fn nudge(&self, node: NodeId) {
        for channel in Channel::ALL {
            self.with(node, channel, |link| link.nudge());
        }
    }

    pub(super) fn inbound(&self) -> Rc<Inbound> {
        self.inbound.clone()
    }

    /// The node has opened a connection that this worker's link can borrow.
    pub(super) fn lent(&self, node: NodeId, channel: Channel) {
        self.with(node, channel, |link| link.lent());
    }

    fn with<T>(
        &self,
        node: NodeId,
        channel: Channel,
        act: impl FnOnce(&Rc<Link>) -> T,
    ) -> Option<T> {
        let peers = self.peers.borrow();
        let place = peers.binary_search_by_key(&node, |peer| peer.node).ok()?;
        Some(act(&peers[place].links[channel.place()]))
    }
}

impl Drop for WorkerLinks {
    fn drop(&mut self) {
        for peer in self.peers.get_mut() {
            for link in &peer.links {
                link.set_address(None, false, || None);
            }
        }
    }
}

impl PeerLinks {
    fn new(node: NodeId) -> Self {
        let link = |channel| {
            let bytes_max = match channel {
                Channel::Raft => RAFT_BACKLOG_BYTES_MAX,
                Channel::Forward => FORWARD_BACKLOG_BYTES_MAX,
            };
            Link::new(node, channel, bytes_max)
        };
        Self {
            node,
            address: String::new(),
            links: Channel::ALL.map(link),
        }
    }
}
