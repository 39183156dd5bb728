//! Nodes that are to become one cluster, with their disks and a network, all simulated and seeded. The network loses, delays, repeats
//! and reorders; a node may crash before and after everything that it stores or sends. After every step there is at most one cluster.

use ringfort_cluster::topology::{ClusterId, Node as Described, NodePorts};
use ringfort_cluster::{Monotonic, NodeId, Topology};
use ringfort_controller::bootstrap::member::{self, MemberAnswer, MemberView};
use ringfort_controller::bootstrap::{
    initial_replicas, initial_topology, Bootstrap, BootstrapError, BootstrapMessage,
    BootstrapOutputs, BootstrapVerdict, Founding, JoinAnswer, Setup, Stored,
};
use std::collections::{BTreeMap, BTreeSet};

const MS: u64 = 1_000;
const TICK_US: u64 = 100 * MS;

pub fn described(id: u64) -> Described {
    let host = format!("node{id}");
    Described::new(NodeId(id.into()), host, NodePorts::default())
}

pub fn address(id: u64) -> String {
    described(id).peer_address()
}

/// What a node is started with.
#[derive(Debug, Clone, Default)]
pub struct Flags {
    pub join: Vec<u64>,
    pub expect: Option<u32>,
}

#[derive(Default)]
pub struct BootstrapNode {
    pub flags: Flags,
    pub stored: Stored,
    pub topology: Option<Topology>,
    /// The topology that it stored as a founder.
    pub founding: Option<Topology>,
    bootstrap: Option<Bootstrap>,
    life: u64,
    next_tick: u64,
    /// What it was told to found, and when that will be on its disk.
    forms_at: Option<(u64, Founding)>,
    pub refused: Option<BootstrapError>,
}

impl BootstrapNode {
    pub fn is_up(&self) -> bool {
        self.bootstrap.is_some()
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.topology.as_ref().map(|topology| topology.cluster_id)
    }
}

enum Post {
    Request {
        from: u64,
        life: u64,
        to: String,
        bytes: Vec<u8>,
    },
    Answer {
        to: u64,
        life: u64,
        from: String,
        bytes: Vec<u8>,
    },
}

/// What goes wrong.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    pub loss_percent: u64,
    pub repeat_percent: u64,
    pub delay_us_max: u64,
    /// At everything that a node stores or sends.
    pub crash_permille: u64,
}

pub struct BootstrapWorld {
    pub seed: u64,
    random: u64,
    pub time: u64,
    pub nodes: BTreeMap<u64, BootstrapNode>,
    post: BTreeMap<(u64, u64), Post>,
    posted: u64,
    pub faults: Faults,
    /// Pairs that do not hear each other.
    pub cut: BTreeSet<(u64, u64)>,
    /// Every cluster that was ever on a disk.
    pub clusters: BTreeSet<ClusterId>,
    pub give_ups: u64,
    /// What happened, for scripts.
    pub transcript: Vec<String>,
}

impl BootstrapWorld {
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            random: seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1,
            time: 0,
            nodes: BTreeMap::new(),
            post: BTreeMap::new(),
            posted: 0,
            faults: Faults::default(),
            cut: BTreeSet::new(),
            clusters: BTreeSet::new(),
            give_ups: 0,
            transcript: Vec::new(),
        }
    }

    pub fn draw(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random >> 11
    }

    fn with_probability(&mut self, of: u64, in_all: u64) -> bool {
        of > 0 && self.draw() % in_all < of
    }

    /// Starts a node with what is on its disk.
    pub fn start(&mut self, id: u64, flags: Flags) {
        let (incarnation, late) = (self.draw(), self.draw() % TICK_US);
        let node = self.nodes.entry(id).or_default();
        node.flags = flags;
        node.life += 1;
        // The topology on the disk says more than the record beside it.
        let mut stored = node.stored.clone();
        stored.cluster_id = stored.cluster_id.or(node.cluster());
        let topology = node.topology.iter();
        let peers = topology.flat_map(|topology| topology.nodes.values());
        let setup = Setup {
            node: described(id),
            incarnation,
            join: node.flags.join.iter().copied().map(address).collect(),
            peers: peers.map(Described::peer_address).collect(),
            bootstrap_expect: node.flags.expect,
        };
        node.bootstrap = Some(Bootstrap::new(setup, stored));
        node.refused = None;
        node.next_tick = self.time + late;
    }

    pub fn crash(&mut self, id: u64) {
        let lands = self.draw().is_multiple_of(2);
        let forms = self.node(id).forms_at.take();
        self.node(id).bootstrap = None;
        if let Some((_, founding)) = forms.filter(|_| lands) {
            // It got to the disk, and nobody was told.
            self.put_cluster_on_disk(id, founding);
        }
    }

    pub fn node(&mut self, id: u64) -> &mut BootstrapNode {
        self.nodes.get_mut(&id).expect("a node")
    }

    pub fn run(&mut self, us: u64) {
        let end = self.time + us;
        while self.time < end {
            self.step();
        }
    }

    pub fn step(&mut self) {
        self.time += 5 * MS;
        while let Some(first) = self.post.first_entry() {
            if first.key().0 > self.time {
                break;
            }
            let post = first.remove();
            self.arrive(post);
        }
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            let time = self.time;
            if let Some((_, founding)) = self.node(id).forms_at.take_if(|(at, _)| *at <= time) {
                let cluster = self.put_cluster_on_disk(id, founding);
                let formed = |bootstrap: &mut Bootstrap| bootstrap.formed(cluster);
                let out = self
                    .nodes
                    .get_mut(&id)
                    .and_then(|node| node.bootstrap.as_mut());
                let out = out.map(formed).unwrap_or_default();
                self.carry_out(id, out);
            }
            if self.nodes[&id].next_tick <= self.time {
                self.node(id).next_tick += TICK_US;
                let now = Monotonic(self.time);
                if let Some(bootstrap) = &mut self.node(id).bootstrap {
                    let out = bootstrap.tick(now);
                    self.carry_out(id, out);
                }
            }
        }
    }

    fn put_cluster_on_disk(&mut self, id: u64, founding: Founding) -> ClusterId {
        let topology = match founding {
            Founding::Create(others) => {
                let cluster_id = ClusterId(u128::from(id) << 64 | u128::from(self.draw()));
                self.transcript.push(format!("node {id} forms a cluster"));
                initial_topology(cluster_id, 4, 3, described(id), &others).expect("valid nodes")
            }
            Founding::Adopt(topology) => {
                self.transcript.push(format!("node {id} has joined"));
                *topology
            }
        };
        let (seed, cluster_id) = (self.seed, topology.cluster_id);
        let node = self.node(id);
        assert_eq!(node.topology, None, "seed {seed}: node {id} begins twice");
        node.founding = Some(topology.clone());
        self.keep(id, topology);
        cluster_id
    }

    /// A topology gets to a disk.
    fn keep(&mut self, id: u64, topology: Topology) {
        self.clusters.insert(topology.cluster_id);
        assert!(
            self.clusters.len() <= 1,
            "seed {}: two clusters, the second on node {id}",
            self.seed
        );
        self.node(id).topology = Some(topology);
    }

    /// Does what a node wants, in the order of its contract. False when it crashed over it.
    fn carry_out(&mut self, id: u64, out: BootstrapOutputs) -> bool {
        if let Some(stored) = out.store {
            if self.with_probability(self.faults.crash_permille, 1000) {
                self.crash(id);
                return false;
            }
            self.give_ups += u64::from(stored.gave_up > self.nodes[&id].stored.gave_up);
            self.tell_pledge(id, &stored);
            self.node(id).stored = stored;
        }
        let life = self.nodes[&id].life;
        for (to, request) in out.requests {
            if self.with_probability(self.faults.crash_permille, 1000) {
                self.crash(id);
                return false;
            }
            let bytes = request.encode().expect("a small message");
            let from = id;
            self.send(move || Post::Request {
                from,
                life,
                to: to.clone(),
                bytes: bytes.clone(),
            });
        }
        if let Some(verdict) = out.verdict {
            self.decided(id, verdict);
        }
        true
    }

    fn tell_pledge(&mut self, id: u64, stored: &Stored) {
        if stored.pledge != self.nodes[&id].stored.pledge {
            self.transcript.push(match stored.pledge {
                Some(pledge) => format!("node {id} is pledged to {}", pledge.to.0),
                None => format!("node {id} is free"),
            });
        }
    }

    fn decided(&mut self, id: u64, verdict: BootstrapVerdict) {
        match verdict {
            BootstrapVerdict::Form(founding) => {
                let delay = self.draw() % (500 * MS);
                self.node(id).forms_at = Some((self.time + delay, founding));
            }
            BootstrapVerdict::Member => {}
            BootstrapVerdict::Joined { topology } => {
                let topology = Topology::decode(&topology).expect("checked");
                if self.nodes[&id].topology.is_none() {
                    self.transcript.push(format!("node {id} has joined"));
                }
                self.keep(id, topology);
            }
            BootstrapVerdict::Refused(error) => {
                self.transcript.push(format!("node {id} stops: {error}"));
                self.node(id).refused = Some(error);
                self.crash(id);
            }
        }
    }

    fn send(&mut self, post: impl Fn() -> Post) {
        let repeated = self.with_probability(self.faults.repeat_percent, 100);
        for _ in 0..=u64::from(repeated) {
            if self.with_probability(self.faults.loss_percent, 100) {
                continue;
            }
            let delay = match self.faults.delay_us_max {
                0 => MS,
                max => self.draw() % max,
            };
            self.posted += 1;
            self.post.insert((self.time + delay, self.posted), post());
        }
    }

    fn hears(&self, one: u64, other: u64) -> bool {
        !self.cut.contains(&(one, other)) && !self.cut.contains(&(other, one))
    }

    fn arrive(&mut self, post: Post) {
        match post {
            Post::Request {
                from,
                life,
                to,
                bytes,
            } => {
                let at = self.nodes.keys().copied().find(|&id| address(id) == to);
                let at = at.filter(|&id| self.hears(from, id) && self.nodes[&id].is_up());
                if let Some(id) = at {
                    let request = BootstrapMessage::decode(&bytes).expect("as it was sent");
                    let answer = self.answer_of(id, &request);
                    if let Some(answer) = answer {
                        let bytes = answer.encode().expect("a message");
                        self.send(move || Post::Answer {
                            to: from,
                            life,
                            from: to.clone(),
                            bytes: bytes.clone(),
                        });
                    }
                }
            }
            Post::Answer {
                to,
                life,
                from,
                bytes,
            } => {
                let now = Monotonic(self.time);
                let answer = BootstrapMessage::decode(&bytes).expect("as it was sent");
                // The connection of an earlier life is gone.
                let node = self.node(to);
                if let Some(bootstrap) = node.bootstrap.as_mut().filter(|_| node.life == life) {
                    let out = bootstrap.answer(&from, &answer, now);
                    self.carry_out(to, out);
                }
            }
        }
    }

    fn answer_of(&mut self, id: u64, request: &BootstrapMessage) -> Option<BootstrapMessage> {
        let now = Monotonic(self.time);
        let node = self.node(id);
        let bootstrap = node.bootstrap.as_mut()?;
        let belongs = bootstrap.about().cluster_id.is_some();
        if let Some(topology) = node.topology.clone().filter(|_| belongs) {
            return self.answer_as_member(id, request, &topology);
        }
        let mut out = bootstrap.request(request, now);
        let answer = out.answer.take();
        let alive = self.carry_out(id, out);
        answer.filter(|_| alive)
    }

    /// The first voter leads the meta group.
    fn answer_as_member(
        &mut self,
        id: u64,
        request: &BootstrapMessage,
        topology: &Topology,
    ) -> Option<BootstrapMessage> {
        let voter = topology.meta.members.voters[0];
        let leader = topology.meta.node_of(voter)?;
        let founding = self.nodes[&id].founding.clone();
        let standing = MemberView {
            topology,
            founding: founding.as_ref(),
            leader: Some(leader),
            leads: leader == NodeId(id.into()),
        };
        let about = self.nodes[&id].bootstrap.as_ref()?.about();
        match member::answer(request, &about, standing)? {
            MemberAnswer::Now(answer) => Some(answer),
            MemberAnswer::Propose(command) => {
                let mut topology = topology.clone();
                let outcome = topology.apply(&command).into();
                let answer = member::join_answer(&outcome, &topology);
                if matches!(
                    answer,
                    BootstrapMessage::JoinAnswer(JoinAnswer::Welcome { .. })
                ) {
                    self.keep(id, topology);
                }
                Some(answer)
            }
        }
    }

    pub fn all_belong(&self) -> bool {
        self.nodes
            .values()
            .all(|node| node.is_up() && node.topology.is_some())
    }

    /// Every replica of the initial topology is started by its node, from that very topology. Otherwise a group may lack its quorum.
    pub fn check_founders(&self) {
        let cluster = self.clusters.first().expect("a cluster");
        let initiator = &self.nodes[&((cluster.0 >> 64) as u64)];
        let initial = initiator.founding.as_ref().expect("it has founded");
        for id in initial.nodes.keys() {
            let founding = self.nodes[&(id.0 as u64)].founding.as_ref();
            assert_eq!(founding, Some(initial), "seed {}", self.seed);
            let (started, placed) = (initial_replicas(initial, *id), initial.held_by(*id));
            assert_eq!(started.len(), placed.count(), "seed {}", self.seed);
        }
    }

    pub fn waiting(&self, id: u64) -> Option<String> {
        let bootstrap = self.nodes[&id].bootstrap.as_ref()?;
        bootstrap.waiting(Monotonic(self.time))
    }
}
