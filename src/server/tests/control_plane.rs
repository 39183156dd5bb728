//! The control plane on real sockets. The first node leads the meta group; the others have no
//! replicas, and learn everything from reports and pushed topologies.

use std::sync::{mpsc as std_mpsc, Arc};
use std::time::Duration;

use ringfort_cluster::replica::Membership;
use ringfort_cluster::topology::{ClusterId, Node, META_GROUP};
use ringfort_cluster::{
    Config, Index, MetaCommand, NodeId, Replica, ReplicaId, Restored, Term as ClusterTerm,
};
use ringfort_commands::cluster::RedisClusterView;
use ringfort_control_plane::lifecycle::bootstrap::{form, Formation, Formed};
use ringfort_control_plane::MetaService;
use ringfort_controller::bootstrap::{Setup, Stored};
use ringfort_node::group::GroupReplica;
use ringfort_node::metrics::report::Identity;
use ringfort_node::raft::meta::Proposed;
use ringfort_node::{peers_of, raft, wall_clock, LoadedNode, Shared, WorkerParts};
use ringfort_store::{Databases, Limits};

use crate::tests::harness::formed::on_loopback;
use crate::tests::harness::{free_port, local_node, until, Booted, TestNode};
use crate::PeerSetup;

const TEST_TIMEOUT: Duration = Duration::from_secs(40);
const SHARDS: u16 = 4;
const CLUSTER: ClusterId = ClusterId(5);

fn meta_group(voters: &[u64]) -> GroupReplica {
    let voters = || voters.iter().copied().map(ReplicaId);
    let config = Config::new(META_GROUP, ReplicaId(1));
    let replica = Replica::new(&config, Restored::fresh(voters())).unwrap();
    let databases = Databases::new(1, (1, 2), Limits::default());
    let nowhere = (Index::ZERO, ClusterTerm(0));
    let time = wall_clock();
    let mut group = GroupReplica::new(META_GROUP, databases, replica, nowhere, time);
    group.stored.file_id = ringfort_cluster::GroupNumber(SHARDS.into());
    group.membership = Membership::of_voters(voters());
    group.meta = Some(Box::default());
    group.standing.is_held = true;
    group
}

/// The first node holds everything, the others hold nothing.
fn give_replicas(parts: &mut [WorkerParts], is_first: bool) {
    for group in parts.iter_mut().flat_map(|parts| &mut parts.groups) {
        group.standing.is_held = is_first;
        // A shard without replicas has no leader.
        group.standing.nodes = vec![(ReplicaId(1), NodeId(1))];
    }
    // The node may already have an entry for the meta group.
    for parts in parts.iter_mut() {
        parts.groups.retain(|group| group.id != META_GROUP);
    }
    let home = usize::from(SHARDS) % parts.len();
    let mut group = meta_group(&[1]);
    group.standing.is_held = is_first;
    parts[home].groups.push(group);
}

fn view_of(node: &TestNode) -> Arc<RedisClusterView> {
    node.shared().view.current()
}

fn start(id: u128, workers: u16, join: Option<&TestNode>) -> TestNode {
    let (id, port, is_first) = (NodeId(id), free_port(), join.is_none());
    let join = Vec::from_iter(join.map(|node| format!("127.0.0.1:{}", node.peer_port)));
    let flags = vec![
        ("shards", SHARDS.to_string()),
        ("share-groups", "no".into()),
        ("threads", workers.to_string()),
        ("workers", workers.to_string()),
        ("durability", "none".into()),
    ];
    let node = TestNode::boot(port, flags, move |settings, listener, runtime| {
        let setup = Setup {
            node: on_loopback(id, &settings, port),
            incarnation: id.0 as u64,
            join: join.clone(),
            peers: Vec::new(),
            bootstrap_expect: None,
        };
        let shared = Shared::new(settings, Identity::default());
        shared.set_node_id(id);
        let home = local_node(id);
        let formation = Formation {
            home: home.clone(),
            setup: setup.clone(),
            stored: Stored::default(),
            store: Box::new(|_| Ok(())),
            found: Box::new(|_| Ok(CLUSTER)),
            waits: Box::new(|_| {}),
        };
        let formed = runtime.block_on(form(formation, std::slice::from_ref(listener), 64));
        match formed.unwrap() {
            Formed::Founded(_) => assert!(is_first),
            Formed::Joined(topology) => assert!(shared.topology.offer(Arc::from(topology))),
            Formed::Member(_) => panic!("nothing is stored"),
        }
        let mut loaded = LoadedNode::load_alone(shared.clone()).unwrap();
        let mut parts = loaded.take_parts();
        give_replicas(&mut parts, is_first);
        let setup = PeerSetup {
            peers: peers_of(&shared.topology.current(), id),
            meta_service: Some(MetaService::new(home.clone(), setup, None)),
            home,
        };
        Booted {
            shared,
            loaded,
            parts,
            setup,
        }
    });
    if is_first {
        init(
            node.shared(),
            on_loopback(id, &node.shared().settings, port),
        );
    }
    node
}

/// Forms the cluster in the meta group.
fn init(shared: &Arc<Shared>, node: Node) {
    let (sender, done) = std_mpsc::channel();
    let home = usize::from(SHARDS) % shared.inboxes.len();
    shared.task(home as u16, move |worker| {
        let init = MetaCommand::Init {
            cluster_id: CLUSTER,
            shards: u32::from(SHARDS),
            replicas: 3,
            node,
        };
        let done = move |reply: &[u8]| drop(sender.send(Proposed::read(reply)));
        raft::meta::propose(&mut *worker, &init, Box::new(done));
    });
    let done = done.recv_timeout(TEST_TIMEOUT).unwrap();
    assert!(matches!(done, Proposed::Done(_)), "{done:?}");
}

fn slots_of(view: &RedisClusterView, id: u128) -> usize {
    let id = NodeId(id).to_string();
    view.slots(|node| node.id == id)
}

#[test]
fn nodes_that_join_know_what_the_leader_of_the_meta_group_knows() {
    for threads in [[1, 1, 1], [2, 1, 3]] {
        let first = start(1, threads[0], None);
        until("the first shows itself", || {
            slots_of(&view_of(&first), 1) == 16_384
        });
        let second = start(2, threads[1], Some(&first));
        let third = start(3, threads[2], Some(&first));
        let nodes = [&first, &second, &third];
        until("all know of all", || {
            nodes.iter().all(|node| node.topology().nodes.len() == 3)
        });
        // The controller places replicas on the others, and orders the first to add them as
        // learners.
        until("the decisions have reached everybody", || {
            let is_decided = |node: &&TestNode| {
                let topology = node.topology();
                let mut places = topology.places();
                // No replica catches up in this test, and a node receives only a few at a time.
                let some_learn = topology
                    .places()
                    .any(|(_, place)| place.members.all().len() == 3);
                some_learn && places.all(|(_, place)| place.desired.nodes().count() == 3)
            };
            nodes.iter().all(is_decided)
        });
        until("every node shows the same", || {
            let views = nodes.map(view_of);
            views
                .iter()
                .all(|view| slots_of(view, 1) == 16_384 && view.nodes().len() == 3)
        });
    }
}

#[test]
fn a_node_that_is_gone_is_shown_as_down_by_the_others() {
    let first = start(1, 1, None);
    let second = start(2, 1, Some(&first));
    let third = start(3, 1, Some(&first));
    let is_up = |at: &TestNode, id: u128| {
        let id = NodeId(id).to_string();
        let view = view_of(at);
        view.node(id.as_bytes()).is_some_and(|node| node.is_up)
    };
    until("all are up", || is_up(&first, 3) && is_up(&second, 3));
    drop(third);
    until("the third is down", || {
        !is_up(&first, 3) && !is_up(&second, 3)
    });
    assert!(is_up(&first, 2) && is_up(&second, 1));
}
