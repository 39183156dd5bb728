//! Bootstrap alone, over loopback, with each node's state in memory. A founder answers as the meta
//! leader would.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::rc::Rc;
use std::sync::mpsc as std_mpsc;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;
use std::time::Instant;

use ringfort_cluster::topology::{ClusterId, Node, Topology};
use ringfort_cluster::NodeId;
use ringfort_control_plane::lifecycle::bootstrap::{form, Formation, Formed, IgnoreLinks};
use ringfort_control_plane::wire::{ControlRequest, Response};
use ringfort_controller::bootstrap::member::{answer, join_answer, MemberAnswer, MemberView};
use ringfort_controller::bootstrap::{
    initial_replicas, initial_topology, About, Founding, Setup, Stored,
};
use ringfort_node::peer::{accept_loop, ControlHandler, LocalNode, PeerServer};
use ringfort_settings::Builder;
use tokio::task::LocalSet;

use crate::tests::harness::formed::on_loopback;
use crate::tests::harness::{free_port, local_node};

/// A generous timeout, even for a machine that stalls.
const TEST_TIMEOUT: Duration = Duration::from_secs(40);
const CLUSTER: ClusterId = ClusterId(77);

/// What survives a restart of a node.
#[derive(Clone)]
struct Kept {
    id: u128,
    port: u16,
    stored: Arc<Mutex<Stored>>,
}

/// The outcome of a node's bootstrap.
#[derive(Debug, Clone, PartialEq, Eq)]
enum End {
    Founded(ClusterId),
    Cofounded(ClusterId),
    Joined(ClusterId),
    Member(Option<ClusterId>),
    Failed(String),
    Stopped,
}

struct Running {
    end: std_mpsc::Receiver<End>,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Running {
    fn end(&self) -> End {
        self.end
            .recv_timeout(TEST_TIMEOUT)
            .expect("the node comes to an end")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.stop.take());
        let ended = self.thread.take().map(std::thread::JoinHandle::join);
        if !std::thread::panicking() {
            ended.unwrap().unwrap();
        }
    }
}

fn listen(port: u16) -> TcpListener {
    TcpListener::bind(("127.0.0.1", port)).unwrap()
}

fn kept(id: u128) -> Kept {
    Kept {
        id,
        port: free_port(),
        stored: Arc::default(),
    }
}

fn described(kept: &Kept) -> Node {
    on_loopback(NodeId(kept.id), &Builder::new().build(), kept.port)
}

fn addresses(nodes: &[&Kept]) -> Vec<String> {
    nodes
        .iter()
        .map(|node| format!("127.0.0.1:{}", node.port))
        .collect()
}

fn start(kept: &Kept, join: Vec<String>, expect: Option<u32>) -> Running {
    let (told, end) = std_mpsc::channel();
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let kept = kept.clone();
    let thread = std::thread::spawn(move || {
        let runtime = ringfort_node::os::tasks::runtime().unwrap();
        let life = LocalSet::new();
        life.block_on(&runtime, async {
            tokio::select! {
                () = live(kept, join, expect, &told) => {}
                _ = stopped => { let _ = told.send(End::Stopped); }
            }
        });
    });
    Running {
        end,
        stop: Some(stop),
        thread: Some(thread),
    }
}

async fn live(kept: Kept, join: Vec<String>, expect: Option<u32>, told: &std_mpsc::Sender<End>) {
    let (node, listener) = (described(&kept), listen(kept.port));
    let home = local_node(node.id);
    let keeping = kept.stored.clone();
    let stored = keeping.lock().unwrap().clone();
    let (tell_founding, founding) = std_mpsc::channel();
    let formation = Formation {
        home: home.clone(),
        setup: Setup {
            node: node.clone(),
            incarnation: u64::from(std::process::id()) + kept.port as u64,
            join,
            peers: Vec::new(),
            bootstrap_expect: expect,
        },
        stored,
        store: Box::new(move |stored| {
            *keeping.lock().unwrap() = stored.clone();
            Ok(())
        }),
        found: Box::new(move |founding| {
            tell_founding.send(founding).unwrap();
            Ok(CLUSTER)
        }),
        waits: Box::new(|_| {}),
    };
    let topology = match form(formation, &[listener.try_clone().unwrap()], 64).await {
        Ok(Formed::Founded(cluster_id)) => match founding.recv().unwrap() {
            Founding::Create(others) => {
                let _ = told.send(End::Founded(home.cluster()));
                initial_topology(cluster_id, 4, 3, node.clone(), &others).unwrap()
            }
            Founding::Adopt(topology) => {
                assert_eq!(initial_replicas(&topology, node.id).len(), 5);
                let _ = told.send(End::Cofounded(home.cluster()));
                return std::future::pending().await;
            }
        },
        Ok(Formed::Joined(joined)) => {
            assert_eq!(home.cluster(), joined.cluster_id);
            let _ = told.send(End::Joined(joined.cluster_id));
            return std::future::pending().await;
        }
        Ok(Formed::Member(announcing)) => {
            let found = announcing.announce().await.unwrap();
            let _ = told.send(End::Member(found.map(|topology| topology.cluster_id)));
            return std::future::pending().await;
        }
        Err(error) => {
            let _ = told.send(End::Failed(error.to_string()));
            return std::future::pending().await;
        }
    };
    lead(home, listener, node, topology).await;
}

/// Answers as the leader of the meta group.
async fn lead(home: Arc<LocalNode>, listener: TcpListener, node: Node, topology: Topology) {
    let about = About {
        incarnation: 1,
        expects: None,
        cluster_id: Some(topology.cluster_id),
        pledge: None,
        gave_up: 0,
        node,
    };
    let founding = topology.clone();
    let topology = Rc::new(RefCell::new(topology));
    let control: ControlHandler = Rc::new(move |_, request| {
        let Ok(ControlRequest::Bootstrap(message)) = ControlRequest::decode(&request) else {
            panic!("only members report");
        };
        let mut topology = topology.borrow_mut();
        let standing = MemberView {
            topology: &topology,
            founding: Some(&founding),
            leader: Some(about.node.id),
            leads: true,
        };
        let answer = match answer(&message, &about, standing).unwrap() {
            MemberAnswer::Now(answer) => answer,
            MemberAnswer::Propose(command) => {
                let outcome = topology.apply(&command).into();
                join_answer(&outcome, &topology)
            }
        };
        let answer = Response::bootstrap(answer).encode().unwrap();
        Box::pin(async move { answer })
    });
    let serving = PeerServer::new(home.clone(), Rc::new(IgnoreLinks), control, Rc::new(drop));
    let (hand_over, mut accepted) = tokio::sync::mpsc::channel(64);
    let take = move |_, connection| drop(hand_over.try_send(connection));
    tokio::task::spawn_local(accept_loop(listener, home, 1, take));
    while let Some(connection) = accepted.recv().await {
        serving.take_over(connection);
    }
}

/// Counts the nodes by outcome.
fn count(ends: impl IntoIterator<Item = End>) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for end in ends {
        *counts.entry(format!("{end:?}")).or_default() += 1;
    }
    counts
}

fn three_founders() -> BTreeMap<String, usize> {
    let cofounded = End::Cofounded(CLUSTER);
    count([End::Founded(CLUSTER), cofounded.clone(), cofounded])
}

#[test]
fn a_node_without_join_forms_a_cluster_at_once() {
    let alone = kept(1);
    let started = Instant::now();
    assert_eq!(start(&alone, Vec::new(), None).end(), End::Founded(CLUSTER));
    assert!(started.elapsed() < TEST_TIMEOUT / 2);
    assert_eq!(alone.stored.lock().unwrap().cluster_id, Some(CLUSTER));
    // From then on it is a member with no peers to notify.
    let again = start(&alone, Vec::new(), None);
    assert_eq!(again.end(), End::Member(None));
}

#[test]
fn three_nodes_with_one_list_form_one_cluster() {
    let nodes = [kept(1), kept(2), kept(3)];
    let list = addresses(&nodes.each_ref());
    let running = nodes
        .each_ref()
        .map(|node| start(node, list.clone(), Some(3)));
    assert_eq!(count(running.iter().map(Running::end)), three_founders());
}

#[test]
fn nodes_join_one_that_stands_alone_and_announce_themselves_when_they_come_back() {
    let nodes = [kept(1), kept(2), kept(3)];
    let first = start(&nodes[0], Vec::new(), None);
    assert_eq!(first.end(), End::Founded(CLUSTER));
    let list = addresses(&[&nodes[0]]);
    let joined = End::Joined(CLUSTER);
    assert_eq!(start(&nodes[1], list.clone(), None).end(), joined);
    assert_eq!(start(&nodes[2], list.clone(), None).end(), joined);
    // The second returns with another address and keeps its identity.
    let moved = Kept {
        port: free_port(),
        ..nodes[1].clone()
    };
    assert_eq!(start(&moved, list, None).end(), End::Member(Some(CLUSTER)));
}

#[test]
fn a_restart_in_between_changes_nothing_but_the_time() {
    let nodes = [kept(1), kept(2), kept(3)];
    let list = addresses(&nodes.each_ref());
    // Two of three nodes cannot bootstrap. The third starts only after one of them has restarted.
    let first = start(&nodes[0], list.clone(), Some(3));
    let second = start(&nodes[1], list.clone(), Some(3));
    std::thread::sleep(Duration::from_millis(1500));
    drop(first);
    let first = start(&nodes[0], list.clone(), Some(3));
    let third = start(&nodes[2], list, Some(3));
    let ends = [first, second, third].map(|node| (node.end(), node));
    assert_eq!(
        count(ends.iter().map(|(end, _)| end.clone())),
        three_founders()
    );
}

#[test]
fn failing_to_persist_the_bootstrap_state_stops_the_node() {
    let node = kept(1);

    let formation = Formation {
        home: local_node(NodeId(1)),
        setup: Setup {
            node: described(&node),
            incarnation: 1,
            join: Vec::new(),
            peers: Vec::new(),
            bootstrap_expect: None,
        },
        stored: Stored::default(),
        store: Box::new(|_| Err("the disk is full".into())),
        found: Box::new(|_| Ok(CLUSTER)),
        waits: Box::new(|_| {}),
    };
    let runtime = ringfort_node::os::tasks::runtime().unwrap();
    let error = runtime
        .block_on(form(formation, &[], 64))
        .err()
        .expect("a failure");
    assert!(error.to_string().contains("the disk is full"), "{error}");
}

#[test]
#[ignore = "slow"]
fn the_waiting_message_says_why_peers_do_not_answer() {
    let (node, nobody) = (kept(1), free_port());

    let (waits, told) = std_mpsc::channel();
    let formation = Formation {
        home: local_node(NodeId(1)),
        setup: Setup {
            node: described(&node),
            incarnation: 1,
            join: vec![format!("127.0.0.1:{nobody}")],
            peers: Vec::new(),
            bootstrap_expect: Some(2),
        },
        stored: Stored::default(),
        store: Box::new(|_| Ok(())),
        found: Box::new(|_| Ok(CLUSTER)),
        waits: Box::new(move |text| drop(waits.send(text.to_owned()))),
    };
    let runtime = ringfort_node::os::tasks::runtime().unwrap();
    let hears = async {
        let named = format!("127.0.0.1:{nobody}: ");
        while !told.try_iter().any(|text| text.contains(&named)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let listeners = [listen(node.port)];
    runtime.block_on(async {
        tokio::select! {
            _ = form(formation, &listeners, 64) => panic!("a node alone cannot be two"),
            heard = tokio::time::timeout(TEST_TIMEOUT, hears) => heard.expect("the address and the reason"),
        }
    });
}
