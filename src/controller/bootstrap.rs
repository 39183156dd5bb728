//! Bootstrap: how nodes form one cluster, and never two. A state machine without I/O that ends with a
//! [`BootstrapVerdict`]. Once a node belongs to a cluster, it answers through [`member`].
//!
//! # Protocol
//!
//! Every node exchanges its status ([`About`]) with all `--join` addresses, and with the addresses that it learns from
//! them.
//!
//! - A node with neither `--join` nor a cluster immediately forms a cluster of one.
//! - A node that finds a cluster joins it, if the meta leader accepts it.
//! - Once `bootstrap_expect` nodes without a cluster have been seen recently, counting the node itself, the one with
//!   the lowest id among those with that setting becomes the initiator. Its status then serves as a request for
//!   pledges, and the other nodes' statuses grant them. It forms the cluster when it has pledges from the expected
//!   number of nodes and from a majority of the listed addresses. Its own pledge counts, but towards that majority only
//!   if it has reached itself at a listed address.
//! - The initiator and the pledged nodes are the founders, and the initial topology (`founding.rs`) places all groups
//!   on them. A pledged node fetches it from any founder that has stored it.
//! - A node without `bootstrap_expect` keeps polling and gives pledges, but never initiates.
//!
//! `pledge.rs` explains why two clusters cannot form. The argument assumes that each `--join` address leads to one
//! node, and that all nodes have the same list, or each lists all the others.
//!
//! # The driver's contract
//!
//! After every call, first persist [`BootstrapOutputs::store`], with a sync regardless of the durability mode. Only then
//! send `answer` and `requests`, and act on `verdict`. Do not pass in responses to requests from before a restart.
//! After [`BootstrapVerdict::Form`], store the [`Founding`] topology together with the node's replicas, sync, and call
//! [`formed`](Bootstrap::formed). Until then the node must neither answer as a member nor start a replica.

mod error;
mod find;
mod founding;
pub mod member;
mod message;
mod peers;
mod pledge;

pub use error::BootstrapError;
pub use founding::{
    has_voters_for, initial_replicas, initial_topology, share_groups, Founding, INITIAL_EPOCH,
};
pub use message::{
    shortened, About, BootstrapMessage, BootstrapVote, JoinAnswer, MessageError, ADDRESS_BYTES_MAX,
    OTHERS_MAX, REASON_BYTES_MAX,
};
pub use peers::{HEARD_MAX, JOIN_MAX};
pub use pledge::Stored;

use find::Finder;
use peers::KnownPeers;
use ringfort_cluster::topology::{ClusterId, Node, Topology};
use ringfort_cluster::types::Monotonic;
use ringfort_cluster::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The interval between `Hello` requests to an address.
const HELLO_EVERY_US: u64 = 300_000;

/// How long an initiator gives the listed addresses to report an existing cluster.
const SETTLE_US: u64 = 1_000_000;

/// After this long without a verdict, `waiting` returns a message for the operator.
const WAITING_US: u64 = 10_000_000;

/// A node's startup parameters.
#[derive(Debug, Clone)]
pub struct Setup {
    pub node: Node,
    /// Chosen at random on every start of the process.
    pub incarnation: u64,
    /// The addresses of `--join`, `host:port`.
    pub join: Vec<String>,
    /// For a member, the peer addresses from its stored topology.
    pub peers: Vec<String>,
    /// The number of nodes with which a new cluster starts. Without it, this node never initiates one.
    pub bootstrap_expect: Option<u32>,
}

/// The outcome for the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootstrapVerdict {
    /// It is a founder of a new cluster.
    Form(Founding),
    /// It already belongs to a cluster and can proceed immediately. It announces itself in the background.
    Member,
    /// It has joined or rejoined the cluster, which has this topology.
    Joined { topology: Vec<u8> },
    /// It cannot proceed.
    Refused(BootstrapError),
}

/// What the driver has to do, in this order.
#[derive(Debug, Default)]
pub struct BootstrapOutputs {
    /// Make this durable before anything else.
    pub store: Option<Stored>,
    /// The response to the request that was passed in.
    pub answer: Option<BootstrapMessage>,
    /// Send these, and pass the responses to [`Bootstrap::answer`].
    pub requests: Vec<(String, BootstrapMessage)>,
    /// Each verdict is returned once.
    pub verdict: Option<BootstrapVerdict>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No cluster yet.
    Looking,
    /// The driver has been told to form a cluster.
    Bootstrapping,
    /// The node is a member, and is announcing its current address.
    Announcing,
    Settled,
    Failed,
}

/// The bootstrap state machine of one node.
#[derive(Debug)]
pub struct Bootstrap {
    setup: Setup,
    stored: Stored,
    /// Whether `stored` has changed since it was last returned to the driver.
    unstored: bool,
    phase: Phase,
    verdict: Option<BootstrapVerdict>,
    peers: KnownPeers,
    finder: Finder,
    /// The recently seen nodes that are pledged to this node's attempt, with their latest descriptions.
    pledged: BTreeMap<NodeId, Node>,
    started: Option<Monotonic>,
    next_hello: Monotonic,
}

impl Bootstrap {
    /// Starts from the node's persisted state.
    #[must_use]
    pub fn new(setup: Setup, stored: Stored) -> Self {
        let mut addresses = setup.join.clone();
        if stored.cluster_id.is_some() {
            addresses.extend(setup.peers.iter().cloned());
        }
        let mut bootstrap = Self {
            peers: KnownPeers::new(&addresses),
            setup,
            stored,
            unstored: false,
            phase: Phase::Looking,
            verdict: None,
            finder: Finder::default(),
            pledged: BTreeMap::new(),
            started: None,
            next_hello: Monotonic::ZERO,
        };
        bootstrap.begin();
        bootstrap
    }

    fn begin(&mut self) {
        let me = self.me();
        let join = self.setup.join.len();
        let pledged_to = self.stored.pledge.map(|pledge| pledge.to);
        if join > JOIN_MAX {
            self.fail(BootstrapError::TooManyAddresses(join));
        } else if self.stored.cluster_id.is_some() {
            self.verdict = Some(BootstrapVerdict::Member);
            self.phase = match self.peers.listed_count() {
                0 => Phase::Settled,
                _ => Phase::Announcing,
            };
        } else if join == 0 {
            match pledged_to.filter(|&to| to != me) {
                Some(other) => self.fail(BootstrapError::Pledged(other)),
                None => self.found(Founding::Create(Vec::new())),
            }
        } else if self.setup.bootstrap_expect.is_none() {
            self.set_stored(self.stored.give_up(me));
        }
    }

    fn me(&self) -> NodeId {
        self.setup.node.id
    }

    /// This node's status.
    #[must_use]
    pub fn about(&self) -> About {
        About {
            node: self.setup.node.clone(),
            incarnation: self.setup.incarnation,
            expects: self.setup.bootstrap_expect,
            cluster_id: self.stored.cluster_id,
            pledge: self.stored.pledge,
            gave_up: self.stored.gave_up,
        }
    }

    /// Changes the host that this node announces.
    pub fn set_host(&mut self, host: String) {
        self.setup.node.host = host;
    }

    /// Advances time. Call it about every 100 ms.
    pub fn tick(&mut self, now: Monotonic) -> BootstrapOutputs {
        let mut out = BootstrapOutputs::default();
        let started = *self.started.get_or_insert(now);
        if matches!(self.phase, Phase::Looking | Phase::Announcing) {
            if let Some(address) = &self.stored.initiator_at {
                self.peers.learn(address, now);
            }
            self.peers.forget(now);
            // A node that has gone silent must not become a voter.
            self.pledged.retain(|id, _| self.peers.has_heard(*id));
            self.finder.forget(now);
            self.check_clusters();
            self.maybe_initiate(now, started);
            self.maybe_form();
            self.ask(now, &mut out);
        }
        self.finish(out)
    }

    /// Handles a request from another node.
    pub fn request(&mut self, request: &BootstrapMessage, now: Monotonic) -> BootstrapOutputs {
        let mut out = BootstrapOutputs::default();
        match request {
            BootstrapMessage::Hello { about } => {
                self.hear(about, now);
                out.answer = Some(BootstrapMessage::HelloAnswer {
                    about: self.about(),
                    others: self.peers.others(),
                    leader: None,
                });
            }
            BootstrapMessage::Join { .. } => {
                let answer = match self.stored.cluster_id {
                    Some(_) => JoinAnswer::TryAgain,
                    None => JoinAnswer::NoCluster,
                };
                out.answer = Some(BootstrapMessage::JoinAnswer(answer));
            }
            BootstrapMessage::HelloAnswer { .. } | BootstrapMessage::JoinAnswer(_) => {}
        }
        self.finish(out)
    }

    /// Handles the response to a request that was sent to `address`.
    pub fn answer(
        &mut self,
        address: &str,
        answer: &BootstrapMessage,
        now: Monotonic,
    ) -> BootstrapOutputs {
        let mut out = BootstrapOutputs::default();
        match answer {
            BootstrapMessage::HelloAnswer {
                about,
                others,
                leader,
            } => self.hello_answered(address, about, others, leader.clone(), now),
            BootstrapMessage::JoinAnswer(answer) => {
                self.join_answered(address, answer, &mut out);
            }
            BootstrapMessage::Hello { .. } | BootstrapMessage::Join { .. } => {}
        }
        self.finish(out)
    }

    /// Reports that the cluster which this node was told to form is now durable.
    pub fn formed(&mut self, cluster_id: ClusterId) -> BootstrapOutputs {
        assert!(
            self.phase == Phase::Bootstrapping,
            "nobody told node {} to form a cluster",
            self.me()
        );
        self.belong(cluster_id);
        self.finish(BootstrapOutputs::default())
    }

    /// A message for the operator, if bootstrap is taking long.
    #[must_use]
    pub fn waiting(&self, now: Monotonic) -> Option<String> {
        let waited_us = now.since_us(self.started?);
        if waited_us < WAITING_US || !matches!(self.phase, Phase::Looking | Phase::Announcing) {
            return None;
        }
        let (listed, answered) = (self.peers.listed_count(), self.peers.listed_answered());
        let asked = format!(
            "contacted {listed} addresses for {} s, {answered} responded",
            waited_us / 1_000_000
        );
        let here = self.peers.seen() + 1;
        let me = self.me();
        Some(match (self.stored.pledge, self.setup.bootstrap_expect) {
            _ if self.phase == Phase::Announcing => {
                format!("{asked}, but no node has accepted this node's request to rejoin")
            }
            _ if self.finder.has(None) => format!("{asked}; found a cluster, but it cannot accept this node yet"),
            (Some(pledge), _) if pledge.to != me => format!(
                "{asked}; waiting for node {}, with which this node agreed to bootstrap a cluster",
                pledge.to
            ),
            (_, Some(expect)) => format!(
                "{asked}; there is no cluster, {here} of {expect} expected nodes are reachable and {} have agreed",
                self.pledged.len()
            ),
            (_, None) => format!(
                "{asked}, and none belongs to a cluster; to form a new one start the nodes with --bootstrap-expect"
            ),
        })
    }
}

impl Bootstrap {
    fn finish(&mut self, mut out: BootstrapOutputs) -> BootstrapOutputs {
        if std::mem::take(&mut self.unstored) {
            out.store = Some(self.stored.clone());
        }
        out.verdict = self.verdict.take();
        out
    }

    fn set_stored(&mut self, next: Stored) {
        if self.stored.initiates(self.me()) != next.initiates(self.me()) {
            self.pledged.clear();
        }
        self.unstored |= next != self.stored;
        self.stored = next;
    }

    fn fail(&mut self, error: BootstrapError) {
        self.phase = Phase::Failed;
        self.verdict = Some(BootstrapVerdict::Refused(error));
    }

    /// Tells the driver to form the cluster. The stored state does not change until it has done so.
    fn found(&mut self, founding: Founding) {
        self.phase = Phase::Bootstrapping;
        self.verdict = Some(BootstrapVerdict::Form(founding));
    }

    fn belong(&mut self, cluster_id: ClusterId) {
        self.phase = Phase::Settled;
        self.set_stored(Stored {
            cluster_id: Some(cluster_id),
            pledge: None,
            initiator_at: None,
            ..self.stored.clone()
        });
    }

    /// Handles another node's status.
    fn hear(&mut self, about: &About, now: Monotonic) {
        let me = self.me();
        if about.node.id == me || self.phase != Phase::Looking {
            return;
        }
        if about.node.is_too_old() {
            return self.fail(BootstrapError::OldPeer(about.node.peer_address()));
        }
        self.peers.heard(about, now);
        if about.cluster_id.is_some() {
            return;
        }
        self.set_stored(self.stored.after(me, about));
        // A new id at a pledged node's address has replaced that node, for example after the loss of its disk.
        self.pledged
            .retain(|id, node| *id == about.node.id || !node.has_address_of(&about.node));
        let own = self.stored.initiates(me);
        let granted = about.pledge.filter(|pledge| pledge.to == me);
        if own.is_some() && granted.map(|pledge| pledge.attempt) == own {
            self.pledged.insert(about.node.id, about.node.clone());
            self.maybe_form();
        }
    }

    fn hello_answered(
        &mut self,
        address: &str,
        about: &About,
        others: &[String],
        leader: Option<String>,
        now: Monotonic,
    ) {
        if !matches!(self.phase, Phase::Looking | Phase::Announcing) || !self.peers.asks(address) {
            return;
        }
        if about.node.id == self.me() && about.incarnation != self.setup.incarnation {
            return self.fail(BootstrapError::Twin(about.node.id));
        }
        self.peers.answered(address, about.node.id);
        match about.cluster_id {
            Some(cluster_id) => self.finder.heard(address, cluster_id, leader, now),
            None => self.finder.gone(address),
        }
        for other in others.iter().take(OTHERS_MAX) {
            self.peers.learn(other, now);
        }
        self.hear(about, now);
        self.maybe_form();
    }

    fn join_answered(&mut self, address: &str, answer: &JoinAnswer, out: &mut BootstrapOutputs) {
        if !matches!(self.phase, Phase::Looking | Phase::Announcing) {
            return;
        }
        match answer {
            JoinAnswer::Welcome { topology } => self.welcomed(topology),
            JoinAnswer::Redirect { address } if self.finder.may_follow() => {
                let join = BootstrapMessage::Join {
                    about: self.about(),
                };
                out.requests.push((address.clone(), join));
            }
            JoinAnswer::Refused { cluster_id, reason } => {
                if self
                    .stored
                    .cluster_id
                    .is_none_or(|ours| ours == *cluster_id)
                {
                    self.fail(BootstrapError::Refused(reason.clone()));
                }
            }
            JoinAnswer::NoCluster => self.finder.gone(address),
            JoinAnswer::TryAgain | JoinAnswer::Redirect { .. } => {}
        }
    }

    fn welcomed(&mut self, bytes: &[u8]) {
        let Ok(topology) = Topology::decode(bytes) else {
            return;
        };
        let id = topology.cluster_id;
        let ours = self.stored.cluster_id.is_none_or(|ours| ours == id);
        if !ours || !topology.nodes.contains_key(&self.me()) {
            return;
        }
        if self.about().may_be_cofounder() {
            // Keep the pledge until the topology is stored: after a crash, it proves that this node has never run a
            // replica.
            self.found(Founding::Adopt(Box::new(topology)));
        } else {
            self.belong(id);
            let topology = bytes.to_vec();
            self.verdict = Some(BootstrapVerdict::Joined { topology });
        }
    }

    /// Fails if `--join` leads a new node to two clusters. A member hears only from its own: the handshake rejects others.
    fn check_clusters(&mut self) {
        let found = Vec::from_iter(self.finder.clusters());
        if let (None, [one, another, ..]) = (self.stored.cluster_id, &found[..]) {
            self.fail(BootstrapError::TwoClusters(*one, *another));
        }
    }

    fn maybe_initiate(&mut self, now: Monotonic, started: Monotonic) {
        let me = self.me();
        let Some(expect) = self.setup.bootstrap_expect else {
            return;
        };
        let settled = self.peers.all_listed_answered() || now.since_us(started) >= SETTLE_US;
        let free = self.stored.pledge.is_none() && !self.finder.has(None);
        let enough = self.peers.seen() + 1 >= expect as usize;
        if self.phase == Phase::Looking
            && settled
            && free
            && enough
            && !self.peers.any_initiates_before(me)
        {
            self.set_stored(self.stored.initiate(me));
            self.next_hello = now;
        }
    }

    /// Forms the cluster once the pledges ensure that no other node can.
    fn maybe_form(&mut self) {
        let me = self.me();
        let Some(expect) = self.setup.bootstrap_expect else {
            return;
        };
        if self.phase != Phase::Looking
            || self.stored.initiates(me).is_none()
            || self.finder.has(None)
        {
            return;
        }
        let mut pledged: BTreeSet<NodeId> = self.pledged.keys().copied().collect();
        pledged.insert(me);
        let majority = self.peers.listed_count() / 2 + 1;
        if pledged.len() >= expect as usize && self.peers.listed_among(&pledged) >= majority {
            self.found(Founding::Create(self.pledged.values().cloned().collect()));
        }
    }

    fn ask(&mut self, now: Monotonic, out: &mut BootstrapOutputs) {
        if !matches!(self.phase, Phase::Looking | Phase::Announcing) {
            return;
        }
        let about = self.about();
        if now >= self.next_hello {
            self.next_hello = now.plus_us(HELLO_EVERY_US);
            let hello = |address: &String| {
                let about = about.clone();
                (address.clone(), BootstrapMessage::Hello { about })
            };
            out.requests.extend(self.peers.addresses().map(hello));
        }
        if let Some(address) = self.finder.next(self.stored.cluster_id, now) {
            out.requests
                .push((address, BootstrapMessage::Join { about }));
        }
    }
}

#[cfg(test)]
mod tests;
