//! Test nodes that bootstrap a cluster and run the control plane, as the program does.

use std::net::TcpListener;
use std::sync::Arc;

use ringfort_cluster::topology::{Node as Described, Topology};
use ringfort_cluster::NodeId;
use ringfort_control_plane::lifecycle::bootstrap::{form, setup, Formation, Formed};
use ringfort_control_plane::MetaService;
use ringfort_controller::bootstrap::Stored;
use ringfort_node::metrics::report::Identity;
use ringfort_node::peer::LocalNode;
use ringfort_node::{described_node, peers_of, recovery, LoadedNode, Shared};
use ringfort_settings::Settings;
use tokio::runtime::Runtime;

use super::{free_port, local_node, until, Booted, TestNode};
use crate::PeerSetup;

pub(crate) const SHARDS: usize = 4;
pub(crate) const KEYS: usize = 32;

impl TestNode {
    /// Joins the cluster at the peer port `join`, or founds one.
    pub fn new(join: Option<u16>) -> Self {
        Self::with_flags(join, &[])
    }

    /// The same, with a group for each shard.
    pub fn with_separate_groups(join: Option<u16>) -> Self {
        Self::with_flags(join, &[("share-groups", "no")])
    }

    /// A new node that joins this one's cluster, and shares groups if that does.
    pub fn add_node(&self) -> Self {
        match self.topology().sharing {
            Some(_) => Self::new(Some(self.peer_port)),
            None => Self::with_separate_groups(Some(self.peer_port)),
        }
    }

    fn with_flags(join: Option<u16>, more: &[(&'static str, &str)]) -> Self {
        let peer_port = free_port();
        let mut flags = vec![
            ("shards", SHARDS.to_string()),
            // The tests count on these shards, and four are too few for five nodes.
            ("auto-split", "no".into()),
            ("threads", "1".into()),
            ("peer-port", peer_port.to_string()),
            ("unavailable-wait-ms", "1000".into()),
        ];
        flags.extend(join.map(|port| ("join", format!("127.0.0.1:{port}"))));
        flags.extend(more.iter().map(|(name, value)| (*name, value.to_string())));
        Self::boot(peer_port, flags, boot)
    }
}

/// A node on loopback, as it describes itself to others.
pub(crate) fn on_loopback(id: NodeId, settings: &Settings, peer_port: u16) -> Described {
    Described {
        host: "127.0.0.1".into(),
        ..described_node(id, settings.startup(), &Identity::default(), peer_port)
    }
}

fn boot(settings: Arc<Settings>, listener: &TcpListener, runtime: &Runtime) -> Booted {
    let directory = Arc::new(recovery::open_directory(settings.startup()).unwrap());
    let described = on_loopback(
        directory.node_id,
        &settings,
        listener.local_addr().unwrap().port(),
    );
    let place = find_place(&directory, &settings, described, listener);
    let (topology, home, meta_service) = runtime.block_on(place);
    let shared = Shared::new(settings, Identity::default());
    shared.home.get_or_init(|| home.clone());
    shared.topology.offer(Arc::new(topology.clone()));
    let keeper = directory.state.clone();
    shared.topology.set_keeper(Box::new(move |topology| {
        let kept = keeper.keep_topology(topology);
        kept.map_err(|error| error.to_string())
    }));
    let directory = Arc::into_inner(directory).expect("the only owner");
    let mut loaded = LoadedNode::load(shared.clone(), directory, &topology).unwrap();
    let setup = PeerSetup {
        home,
        peers: peers_of(&topology, shared.node_id()),
        meta_service: Some(meta_service),
    };
    Booted {
        parts: loaded.take_parts(),
        shared,
        loaded,
        setup,
    }
}

/// Joins or forms a cluster.
async fn find_place(
    directory: &Arc<recovery::Directory>,
    settings: &Settings,
    described: Described,
    listener: &TcpListener,
) -> (Topology, Arc<LocalNode>, MetaService) {
    let startup = settings.startup();
    let home = local_node(directory.node_id);
    let known = directory.topology().unwrap();
    let mut stored = match &directory.state.state().bootstrap[..] {
        [] => Stored::default(),
        bytes => Stored::decode(bytes).unwrap(),
    };
    let mut others = Vec::new();
    if let Some(topology) = &known {
        stored.cluster_id = Some(topology.cluster_id);
        let peers = peers_of(topology, directory.node_id).into_iter();
        others = peers.map(|(_, address)| address).collect();
    }
    let setup = setup(described.clone(), &startup.cluster, others).unwrap();
    let keeper = directory.state.clone();
    let (founder, at) = (directory.clone(), startup.clone());
    let formation = Formation {
        home: home.clone(),
        setup: setup.clone(),
        stored,
        store: Box::new(move |stored| {
            let bytes = stored.encode().unwrap();
            keeper.change(|state| state.bootstrap = bytes).unwrap();
            Ok(())
        }),
        found: Box::new(move |founding| {
            let founded = recovery::found(&founder, described, founding, &at);
            Ok(founded.unwrap().cluster_id)
        }),
        waits: Box::new(|_| {}),
    };
    let listeners = [listener.try_clone().unwrap()];
    let (topology, announcing) = match form(formation, &listeners, 64).await.unwrap() {
        Formed::Founded(_) => (directory.topology().unwrap(), None),
        Formed::Joined(topology) => (Some(*topology), None),
        Formed::Member(announcing) => (known, Some(announcing)),
    };
    let topology = topology.expect("a topology");
    let meta_service = MetaService::new(home.clone(), setup, announcing);
    (topology, home, meta_service)
}

/// Every group has a voter on each of the nodes, and nothing else.
fn is_whole(topology: &Topology) -> bool {
    topology.places().all(|(_, place)| {
        let members = &place.members;
        let nodes = members
            .voters
            .iter()
            .filter_map(|id| place.replicas.get(id));
        let nodes: std::collections::BTreeSet<NodeId> = nodes
            .filter(|held| !held.lost)
            .map(|held| held.node)
            .collect();
        let is_simple = members.outgoing.is_empty() && members.learners.is_empty();
        is_simple && members.voters.len() == 3 && nodes.len() == 3
    })
}

pub(crate) fn all_whole(members: &[TestNode]) {
    until("every group has its three voters", || {
        members.iter().all(|member| is_whole(&member.topology()))
    });
}

pub(crate) fn three() -> Vec<TestNode> {
    three_of(TestNode::new)
}

pub(crate) fn three_with_separate_groups() -> Vec<TestNode> {
    three_of(TestNode::with_separate_groups)
}

pub(crate) fn both_ways(test: impl Fn(Vec<TestNode>)) {
    test(three());
    test(three_with_separate_groups());
}

fn three_of(new: fn(Option<u16>) -> TestNode) -> Vec<TestNode> {
    let first = new(None);
    let join = Some(first.peer_port);
    let members = vec![first, new(join), new(join)];
    all_whole(&members);
    let mut client = members[0].client();
    for key in 0..KEYS {
        until("a write is taken", || {
            client.ask(&format!("SET key:{key} {key}")) == "+OK"
        });
    }
    members
}

/// Checks that every key can be read and written through every node.
pub(crate) fn check_keys(members: &[TestNode]) {
    for member in members {
        let mut client = member.client();
        for key in 0..KEYS {
            until("all is there", || {
                client.ask(&format!("GET key:{key}")) == key.to_string()
            });
            until("a write is taken", || {
                client.ask(&format!("SET key:{key} {key}")) == "+OK"
            });
        }
    }
}
