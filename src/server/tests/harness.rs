//! The harness for in-process tests: [`TestNode`] runs a node on its own threads and real sockets.
//!
//! [`three`] starts nodes with a fixed placement and no control plane. [`formed`] starts nodes that
//! bootstrap a cluster as the program does.

pub(crate) mod formed;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::mpsc::{channel, Receiver};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringfort_cluster::replica::Membership;
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{Config, GroupId, NodeId, Replica, ReplicaId, Restored};
use ringfort_commands::cluster::{RedisClusterView, SlotRange, ViewNode};
use ringfort_control_plane::await_links;
use ringfort_control_plane::lifecycle::shutdown::hand_over_to_others;
use ringfort_durability::{Marker, RealDisk, SharedDisk};
use ringfort_node::api::{OperatorAnswer, OperatorRequest};
use ringfort_node::metrics::report::Identity;
use ringfort_node::os::tasks::{abort_all, runtime};
use ringfort_node::peer::{accept_loop, Channel, LocalNode, PeerSecurity, PeerTiming};
use ringfort_node::{LoadedNode, NodeHandle, Shared, WorkerParts};
use ringfort_settings::{Builder, Settings};
use socket2::{Domain, Socket, Type};
use tokio::runtime::Runtime;

use crate::{bind, drain_clients, Arrival, PeerSetup, Port, Workers};

const NODES: u64 = 3;
pub(crate) const SHARDS: u16 = 8;
/// The limit for one reply.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);
/// The limit for a condition, even on an overloaded machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

#[track_caller]
pub(crate) fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(
            started.elapsed() < WAIT_TIMEOUT,
            "timed out waiting until {what}"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A loopback port that refuses connections until the test listens on it. A socket that never
/// listens stays bound to it, so the kernel gives it to nobody else, even across restarts.
pub(crate) fn free_port() -> u16 {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket
        .bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
        .unwrap();
    socket.set_reuse_address(true).unwrap();
    let port = socket.local_addr().unwrap().as_socket().unwrap().port();
    std::mem::forget(socket);
    port
}

/// A node's identity on the peer port, without authentication.
pub(crate) fn local_node(id: NodeId) -> Arc<LocalNode> {
    Arc::new(LocalNode::new(
        id,
        PeerSecurity::default(),
        PeerTiming::default(),
    ))
}

/// A node that is ready to start its workers.
pub(crate) struct Booted {
    pub shared: Arc<Shared>,
    pub loaded: LoadedNode,
    pub parts: Vec<WorkerParts>,
    pub setup: PeerSetup,
}

/// Loads a node, given its settings and its peer port.
type Boot = dyn Fn(Arc<Settings>, &TcpListener, &Runtime) -> Booted + Send + Sync;

/// A node across its restarts. Dropping it stops it.
pub(crate) struct TestNode {
    pub port: u16,
    cluster_port: u16,
    pub peer_port: u16,
    flags: Vec<(&'static str, String)>,
    boot: Arc<Boot>,
    running: Option<Running>,
    dir: tempfile::TempDir,
}

struct Running {
    shared: Arc<Shared>,
    /// Requests a handover. Dropping it stops the node.
    control: tokio::sync::mpsc::Sender<()>,
    handed_over: Receiver<()>,
    thread: JoinHandle<()>,
}

impl TestNode {
    pub fn boot(
        peer_port: u16,
        flags: Vec<(&'static str, String)>,
        boot: impl Fn(Arc<Settings>, &TcpListener, &Runtime) -> Booted + Send + Sync + 'static,
    ) -> Self {
        let mut node = Self {
            port: 0,
            cluster_port: 0,
            peer_port,
            flags,
            boot: Arc::new(boot),
            running: None,
            dir: tempfile::tempdir().unwrap(),
        };
        node.start();
        node
    }

    /// Starts the node with its directory and peer port, and waits until it serves.
    pub fn start(&mut self) {
        let common = [("dir", self.dir.path().to_str().unwrap()), ("port", "0")];
        let flags = self
            .flags
            .iter()
            .map(|(name, value)| (*name, value.as_str()));
        let settings = Builder::new().flags(flags.chain(common)).unwrap().build();
        let listener = TcpListener::bind(("127.0.0.1", self.peer_port)).unwrap();
        let [plain, cluster] = [(); 2].map(|()| bind(&settings.startup().bind, 0, 64).unwrap());
        [self.port, self.cluster_port] = [&plain, &cluster].map(|it| it.addresses()[0].port());
        let (control, mut requests) = tokio::sync::mpsc::channel(1);
        let ((ready, started), (done, handed_over)) = (channel(), channel());
        let boot = self.boot.clone();
        let thread = std::thread::spawn(move || {
            let runtime = runtime().unwrap();
            let Booted {
                shared,
                loaded,
                parts,
                setup,
            } = boot(Arc::new(settings), &listener, &runtime);
            let (home, count) = (setup.home.clone(), parts.len() as u16);
            let workers = Workers::start(parts, &shared, Some(setup)).unwrap();
            runtime.block_on(async {
                let queues = workers.accepted.clone();
                let peers =
                    tokio::spawn(accept_loop(listener, home, count, move |worker, node| {
                        let _ = queues[usize::from(worker)].try_send(Arrival::Node(Box::new(node)));
                    }));
                await_links(&shared).await;
                let accepting = [(plain, Port::Plain), (cluster, Port::Cluster)]
                    .map(|(from, port)| from.accept(port, &shared, &workers.accepted).unwrap());
                ready.send(shared.clone()).unwrap();
                while requests.recv().await.is_some() {
                    hand_over_to_others(&shared).await;
                    let _ = done.send(());
                }
                abort_all(accepting.into_iter().flatten()).await;
                drain_clients(&workers).await;
                peers.abort();
                let _ = peers.await;
            });
            drop(runtime);
            workers.stop();
            loaded.close();
        });
        let shared = started.recv_timeout(WAIT_TIMEOUT).expect("the node starts");
        self.running = Some(Running {
            shared,
            control,
            handed_over,
            thread,
        });
    }

    /// Stops the node cleanly, without a handover.
    pub fn end(&mut self) {
        if let Some(Running {
            control, thread, ..
        }) = self.running.take()
        {
            drop(control);
            assert!(thread.join().is_ok() || std::thread::panicking());
        }
    }

    pub fn runs(&self) -> bool {
        self.running.is_some()
    }

    /// Transfers its leaderships, as at the start of a graceful shutdown.
    pub fn hand_over(&self) {
        let running = self.running.as_ref().expect("a running node");
        running.control.blocking_send(()).unwrap();
        running.handed_over.recv().unwrap();
    }

    pub fn shared(&self) -> &Arc<Shared> {
        &self.running.as_ref().expect("a running node").shared
    }

    pub fn id(&self) -> String {
        self.shared().node_id().to_string()
    }

    pub fn topology(&self) -> Arc<Topology> {
        self.shared().topology.current()
    }

    /// The shards that it leads.
    pub fn led(&self) -> Vec<u16> {
        (0..SHARDS)
            .filter(|&group| self.shared().leadership.leads(GroupId(group.into())))
            .collect()
    }

    pub fn client(&self) -> TestClient {
        TestClient::of(self.port)
    }

    pub fn cluster_client(&self) -> TestClient {
        TestClient::of(self.cluster_port)
    }

    /// Sends an admin request.
    pub fn operate(&self, request: OperatorRequest) -> OperatorAnswer {
        runtime().unwrap().block_on(self.shared().operate(request))
    }

    /// Stops the node, and makes its directory look as after a power cut.
    pub(crate) fn lose_power(&mut self) {
        self.end();
        let disk: SharedDisk = Arc::new(RealDisk);
        let marker = Marker::read(&disk, self.dir.path()).unwrap().unwrap();
        let marker = Marker {
            boot_id: "another".into(),
            clean: false,
            ..marker
        };
        marker.write(&disk, self.dir.path()).unwrap();
    }

    pub fn files(&self, folder: &str) -> Vec<PathBuf> {
        let files = std::fs::read_dir(self.dir.path().join(folder)).unwrap();
        files.map(|file| file.unwrap().path()).collect()
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.end();
    }
}

/// Runs a test on three nodes with default settings, and then on [`three_with_separate_groups`].
pub(crate) fn both_ways(workers: [u16; 3], test: impl Fn(Vec<TestNode>)) {
    test(start_three([1; 3], &[]));
    test(three_with_separate_groups(workers));
}

/// Three nodes with these numbers of workers, and a group for each shard.
pub(crate) fn three_with_separate_groups(workers: [u16; 3]) -> Vec<TestNode> {
    start_three(workers, &[("share-groups", "no")])
}

/// Each node has a voter of every group. Returns once all links are up, so that any two of them are a quorum.
fn start_three(workers: [u16; 3], more: &[(&'static str, &str)]) -> Vec<TestNode> {
    let ports = [(); 3].map(|()| free_port());
    let peers: Vec<_> = (1..)
        .zip(ports)
        .map(|(id, port)| (NodeId(id), format!("127.0.0.1:{port}")))
        .collect();
    let start = |me: u64| {
        let (workers, peers) = (workers[me as usize - 1].to_string(), peers.clone());
        let mut flags = vec![
            ("shards", SHARDS.to_string()),
            ("threads", workers.clone()),
            ("workers", workers),
            ("unavailable-wait-ms", "5000".into()),
        ];
        flags.extend(more.iter().map(|(name, value)| (*name, value.to_string())));
        TestNode::boot(ports[me as usize - 1], flags, move |settings, _, _| {
            let shared = Shared::new(settings, Identity::default());
            shared.set_node_id(NodeId(me.into()));
            shared.topology.lease.waive();
            let mut loaded = LoadedNode::load_alone(shared.clone()).unwrap();
            let mut parts = loaded.take_parts();
            place_replicas(&mut parts, me);
            let setup = PeerSetup {
                home: local_node(NodeId(me.into())),
                peers: peers.clone(),
                meta_service: None,
            };
            Booted {
                shared,
                loaded,
                parts,
                setup,
            }
        })
    };
    let nodes: Vec<_> = (1..=NODES).map(start).collect();
    until("all links are up", || nodes.iter().all(has_all_links));
    nodes
}

fn has_all_links(node: &TestNode) -> bool {
    let links = node.shared().links.all();
    let outgoing = links.iter().filter(|(link, _)| link.is_outgoing).count();
    outgoing == usize::from(node.shared().workers()) * (NODES as usize - 1) * Channel::ALL.len()
}

/// Every shard has a voter on every node.
fn place_replicas(parts: &mut [WorkerParts], me: u64) {
    let voters = || (1..=NODES).map(ReplicaId);
    for group in parts.iter_mut().flat_map(|parts| &mut parts.groups) {
        // Drop the meta group: its single-node topology would override this placement.
        if group.meta.take().is_some() {
            group.standing.is_held = false;
            continue;
        }
        let restored = Restored::fresh(voters());
        let config = Config::new(group.replica.group(), ReplicaId(me));
        group.replica = Replica::new(&config, restored).expect("a fresh replica");
        group.membership = Membership::of_voters(voters());
        group.meta = None;
        let nodes = voters().map(|id| (id, NodeId(id.get().into())));
        group.standing.nodes = nodes.collect();
    }
}

/// Makes the current leaders the masters for cluster clients.
pub(crate) fn show_leaders(nodes: &[TestNode]) {
    show(nodes, |at| nodes[at].led());
}

/// Shares the slots out among the first `count` nodes, wherever the leaders are.
pub(crate) fn show_masters(nodes: &[TestNode], count: usize) {
    show(nodes, |at| {
        (0..SHARDS)
            .filter(|it| usize::from(*it) % count == at)
            .collect()
    });
}

/// Publishes a slot map, as the control plane would.
fn show(nodes: &[TestNode], groups_of: impl Fn(usize) -> Vec<u16>) {
    let per_group = 16_384 / SHARDS;
    let range = |group: u16| SlotRange {
        first: group * per_group,
        last: (group + 1) * per_group - 1,
    };
    let shown = |(at, node): (usize, &TestNode)| ViewNode {
        id: node.shared().node_id().to_string(),
        host: "127.0.0.1".into(),
        port: node.cluster_port,
        tls_port: 0,
        replica_ports: [0; 2],
        plain_port: node.port,
        peer_port: 0,
        ranges: groups_of(at).into_iter().map(range).collect(),
        is_up: true,
    };
    for node in nodes {
        let all = nodes.iter().enumerate().map(shown).collect();
        let view = RedisClusterView::new(1_000, node.shared().node_id().to_string(), all);
        node.shared().view.publish(view.clone());
        assert!(node.shared().view.current().has_masters_of(&view));
    }
}

/// Keys of all shards.
pub(crate) fn keys() -> impl Iterator<Item = String> {
    (0..64).map(|number| format!("key:{number}"))
}

/// A blocking RESP client.
pub(crate) struct TestClient(BufReader<TcpStream>);

impl TestClient {
    pub fn of(port: u16) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("a node that listens");
        stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
        Self(BufReader::new(stream))
    }

    /// Sends HELLO 3, and skips its reply.
    pub fn speak_resp3(&mut self) {
        assert_eq!(self.ask("HELLO 3"), "%7");
        self.send(&["PING"]);
        while self.reply() != "+PONG" {}
    }

    pub fn send(&mut self, commands: &[&str]) {
        let text: String = commands.iter().map(|line| format!("{line}\r\n")).collect();
        self.0.get_mut().write_all(text.as_bytes()).expect("sent");
    }

    /// Returns false if the node has closed the connection.
    pub fn try_send(&mut self, bytes: &[u8]) -> bool {
        self.0.get_mut().write_all(bytes).is_ok()
    }

    /// Reads a line. `None` if the connection has ended.
    pub fn try_reply(&mut self) -> Option<String> {
        let mut line = String::new();
        let is_there = self.0.read_line(&mut line).is_ok_and(|bytes| bytes > 0);
        is_there.then(|| line.trim_end().to_string())
    }

    /// A simple string, an error, a number or a bulk string.
    #[track_caller]
    pub fn reply(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a reply in time");
        let line = line.trim_end();
        match line.strip_prefix('$').map(|len| len.parse::<i64>()) {
            Some(Ok(-1)) => "(nil)".into(),
            Some(Ok(len)) => {
                let mut bulk = vec![0; len as usize + 2];
                self.0.read_exact(&mut bulk).expect("a whole reply");
                String::from_utf8_lossy(&bulk[..len as usize]).into_owned()
            }
            _ => line.to_string(),
        }
    }

    #[track_caller]
    pub fn ask(&mut self, command: &str) -> String {
        self.send(&[command]);
        self.reply()
    }
}

/// Runs a command with `count` generated arguments, in batches.
pub(crate) fn fill(
    client: &mut TestClient,
    command: &str,
    count: usize,
    words: impl Fn(usize) -> String,
) {
    let numbers: Vec<usize> = (0..count).collect();
    for numbers in numbers.chunks(500) {
        let words: String = numbers.iter().map(|&number| words(number)).collect();
        let reply = client.ask(&format!("{command}{words}"));
        assert!(!reply.starts_with('-'), "{reply}");
    }
}

pub(crate) fn rows(client: &mut TestClient, command: &str) -> Vec<String> {
    let head = client.ask(command);
    let count = head.strip_prefix('*').and_then(|count| count.parse().ok());
    let count: usize = count.unwrap_or_else(|| panic!("{command}: {head}"));
    (0..count).map(|_| client.reply()).collect()
}
