//! Snapshot transfers between two nodes over loopback: what is installed, rejected and cleaned up.

use std::net::TcpListener;

use ringfort_cluster::replica::{Membership, MembershipChange, SnapshotPlace, SnapshotRequest};
use ringfort_cluster::{Config, GroupId, Index, NodeId, Replica, ReplicaId, Restored, Term};
use ringfort_node::metrics::report::Identity;
use ringfort_node::peer::{accept_loop, AcceptedPeer, ControlHandler, PeerServer, StreamSender};
use ringfort_node::request::target::ReplyTo;
use ringfort_node::{registry, Dispatcher, LoadedNode, Shared, SharedWorker, Worker};
use ringfort_protocol::OwnedArgs;
use ringfort_settings::Builder;
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use super::*;

use crate::connection::ClientThread;
use crate::event_loop::turn;
use crate::peer::links;
use crate::tests::harness::local_node;
use crate::{Arrival, PeerSetup};
use ringfort_control_plane::lifecycle::bootstrap::IgnoreLinks;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);
const LEADER: NodeId = NodeId(1);
const FOLLOWER: NodeId = NodeId(2);
const KEYS: usize = 3000;

fn on_a_worker(test: impl std::future::Future<Output = ()>) {
    let runtime = ringfort_node::os::tasks::runtime().unwrap();
    LocalSet::new().block_on(&runtime, async {
        timeout(TEST_TIMEOUT * 3, test)
            .await
            .expect("it ends in time");
    });
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < TEST_TIMEOUT, "waited in vain for {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// A node of one worker and one group.
struct Fixture {
    local: Rc<ClientThread>,
    dir: tempfile::TempDir,
    address: String,
    _node: LoadedNode,
}

/// Where both nodes listen.
fn listeners() -> [TcpListener; 2] {
    [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap())
}

fn nodes(listeners: &[TcpListener; 2]) -> Vec<(NodeId, String)> {
    let address = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
    vec![
        (LEADER, address(&listeners[0])),
        (FOLLOWER, address(&listeners[1])),
    ]
}

fn shared(dir: &std::path::Path, durability: &str) -> Arc<Shared> {
    let flags = [
        ("dir", dir.to_str().unwrap()),
        ("shards", "1"),
        ("threads", "1"),
        ("durability", durability),
    ];
    let settings = Builder::new().flags(flags).unwrap().build();
    Shared::new(Arc::new(settings), Identity::default())
}

/// A node. The leader is the one voter of its group; the follower waits for its first snapshot.
fn fixture(me: NodeId, durability: &str, listener: &TcpListener) -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    let shared = shared(dir.path(), durability);
    let mut node = LoadedNode::load_alone(shared.clone()).unwrap();
    let mut parts = node.take_parts().remove(0);
    // Without the meta group: its topology knows of no second node, and would have the follower's
    // replica dropped.
    parts.groups[1].standing.is_held = false;
    parts.groups[1].meta = None;
    let group = &mut parts.groups[0];
    group.standing.nodes = vec![(ReplicaId(1), LEADER), (ReplicaId(2), FOLLOWER)];
    if me == FOLLOWER {
        let config = Config::new(GroupId(0), ReplicaId(2));
        group.replica = Replica::new(&config, Restored::joining()).unwrap();
        group.membership = Membership::default();
    }
    let worker = Arc::new(SharedWorker::new(Worker::start(parts), 1));
    let local = ClientThread::new(Local::new(worker, 0), Vec::new());
    Fixture {
        local,
        dir,
        address: listener.local_addr().unwrap().to_string(),
        _node: node,
    }
}

/// A running node.
fn start(
    me: NodeId,
    durability: &str,
    listener: TcpListener,
    peers: &[(NodeId, String)],
) -> Fixture {
    let fixture = fixture(me, durability, &listener);
    let home = local_node(me);
    let setup = PeerSetup {
        home: home.clone(),
        peers: peers.to_vec(),
        meta_service: None,
    };
    let (arrivals, arrived) = mpsc::channel(16);
    spawn_local(turn::serve(
        fixture.local.clone(),
        Some(setup),
        turn::ThreadInbox {
            arrivals: arrived,
            signals: Arc::default(),
            is_permanent: true,
        },
    ));
    spawn_local(accept_loop(listener, home, 1, move |_, accepted| {
        let _ = arrivals.try_send(Arrival::Node(Box::new(accepted)));
    }));
    fixture
}

impl Fixture {
    fn write(&self, keys: std::ops::Range<usize>) {
        let mut worker = self.local.worker.lock();
        for key in keys {
            let text = format!("key:{key}");
            let args = OwnedArgs::new([b"SET", text.as_bytes(), &[7; 1000]]);
            let args = args.as_args();
            let set = registry().find(b"SET").unwrap();
            let group = &mut worker.cx.groups[0];
            let was_idle = group.is_idle();
            group
                .queue_write(0, &args, set, None, ReplyTo::NOBODY)
                .unwrap();
            worker.mark_dirty(0, was_idle, 1000);
        }
        worker.flush();
    }

    /// Adds the follower's replica to the group as a learner.
    fn add_learner(&self) {
        let change = MembershipChange::AddLearner(ReplicaId(2));
        let mut worker = self.local.worker.lock();
        worker.cx.groups[0].replica.propose_change(change).unwrap();
        drop(worker);
        self.write(0..1);
    }

    /// Adds the learner, and waits until the event loop has applied that.
    async fn await_learner(&self) {
        self.add_learner();
        let wanted = self.wanted(1);
        let is_member = || wanted.check_useful(&self.local.worker.lock().cx).is_ok();
        until("the learner", is_member).await;
    }

    fn keys(&self) -> usize {
        let worker = self.local.worker.lock();
        worker.cx.groups[0].databases.keyspace(0).len()
    }

    fn applied(&self) -> Index {
        self.local.worker.lock().cx.groups[0].applied().0
    }

    /// The file names of its snapshots, including partial ones.
    fn files(&self) -> Vec<String> {
        let listed = std::fs::read_dir(self.dir.path().join("snapshots"));
        let names = listed.unwrap().map(|entry| entry.unwrap().file_name());
        names.map(|name| name.into_string().unwrap()).collect()
    }

    fn wanted(&self, at_least: u64) -> WantedSnapshot {
        let place = SnapshotPlace {
            index: Index(at_least),
            ..SnapshotPlace::default()
        };
        WantedSnapshot {
            at_least: Index(at_least),
            since: Default::default(),
            group: GroupId(0),
            to: FOLLOWER,
            request: SnapshotRequest {
                to: ReplicaId(2),
                term: self.local.worker.lock().cx.groups[0].replica.term(),
                place,
            },
        }
    }

    /// A snapshot as the leader would send it.
    async fn snapshot(&self) -> (Header, Vec<u8>) {
        let wanted = self.wanted(1);
        let file = find(&self.local, &wanted).await.unwrap();
        let header = wanted.header(&self.local.worker.lock().cx).unwrap();
        let header = Header {
            bytes: file.bytes(),
            index: file.meta().index,
            index_term: file.meta().term,
            ..header
        };
        (header, file.read(0, usize::MAX).unwrap())
    }
}

/// A leader with keys, and a follower that is in its group but whose address it does not know.
async fn disconnected_pair() -> (Fixture, Fixture) {
    let [one, other] = listeners();
    let leader = start(LEADER, "everysec", one, &[]);
    let follower = start(FOLLOWER, "everysec", other, &[]);
    leader.write(0..KEYS);
    leader.await_learner().await;
    (leader, follower)
}

async fn offer(to: &Fixture, header: &Header) -> StreamSender {
    let target = DialTarget {
        address: &to.address,
        node: FOLLOWER,
        worker: 0,
    };
    let opened = open_stream(&local_node(LEADER), target, &header.encode()).await;
    opened.unwrap()
}

async fn answer(stream: StreamSender) -> SnapshotAnswer {
    SnapshotAnswer::decode(&stream.finish(TEST_TIMEOUT).await.unwrap()).unwrap()
}

/// Sends as much of the snapshot as the receiver accepts.
async fn send_all(to: &Fixture, header: &Header, bytes: &[u8]) -> SnapshotAnswer {
    let mut stream = offer(to, header).await;
    for chunk in bytes.chunks(100_000) {
        if stream.send(chunk).await.is_err() {
            break;
        }
    }
    answer(stream).await
}

fn no_control() -> ControlHandler {
    Rc::new(|_, _| Box::pin(std::future::pending()))
}

/// Accepts connections as the follower.
fn accept_peers(listener: TcpListener, take_over: impl Fn(AcceptedPeer) + 'static) {
    let (sender, mut accepted) = mpsc::unbounded_channel();
    spawn_local(accept_loop(
        listener,
        local_node(FOLLOWER),
        1,
        move |_, node| drop(sender.send(node)),
    ));
    spawn_local(async move {
        while let Some(node) = accepted.recv().await {
            take_over(node);
        }
    });
}

fn assert_refused(answer: &SnapshotAnswer, why: &str) {
    match answer {
        SnapshotAnswer::Refused(reason) if reason.contains(why) => {}
        other => panic!("{other:?} instead of {why:?}"),
    }
}

#[test]
fn a_replica_that_has_nothing_gets_a_snapshot_and_follows_the_log_from_there() {
    for durability in ["everysec", "none"] {
        on_a_worker(async move {
            let both = listeners();
            let peers = nodes(&both);
            let [one, other] = both;
            let leader = start(LEADER, durability, one, &peers);
            let follower = start(FOLLOWER, durability, other, &peers);
            leader.write(0..KEYS);
            leader.add_learner();
            until("the snapshot", || follower.keys() == KEYS).await;
            // This changes their versions. New keys would be recorded by hashes, whose seed these two nodes do not share.
            let before = leader.applied();
            leader.write(0..10);
            until("the write", || leader.applied() > before).await;
            until("the log", || follower.applied() == leader.applied()).await;
            let digest = |fixture: &Fixture| {
                let worker = fixture.local.worker.lock();
                worker.cx.groups[0].databases.digest()
            };
            assert_eq!(digest(&leader), digest(&follower));
            if durability == "none" {
                let gone = |fixture: &Fixture| {
                    let files = super::snapshot_files(&fixture.local);
                    let newest = files.newest(GroupId(0), Index::ZERO, ReplicaId(2));
                    newest.unwrap().is_none()
                };
                until("the memory", || gone(&leader) && gone(&follower)).await;
            } else {
                let index = follower.local.worker.lock().cx.groups[0]
                    .stored
                    .snapshot_index;
                let name = format!("shard-0-{index}.snap");
                until("order", || follower.files() == [name.clone()]).await;
            }
        });
    }
}

/// The sender wrote one snapshot after another for ten minutes, and two such transfers blocked all
/// others of the worker.
#[test]
fn a_transfer_ends_if_its_replica_is_no_longer_in_the_group() {
    on_a_worker(async {
        let [listener, _] = listeners();
        let leader = start(LEADER, "everysec", listener, &[]);
        leader.write(0..10);
        let error = find(&leader.local, &leader.wanted(1)).await.err();
        assert!(error.is_some_and(|it| it.contains("was removed")));
    });
}

/// The follower would have refused it at its end. Until then it crawled at the reduced rate, and held
/// back the transfer of the new term, for which the quorum waited.
#[test]
fn a_transfer_ends_with_the_term_in_which_it_began() {
    on_a_worker(async {
        let [listener, _] = listeners();
        let leader = start(LEADER, "everysec", listener, &[]);
        leader.await_learner().await;
        let (pace, mut wanted) = (Pace::new(2), leader.wanted(1));
        assert_eq!(pace.keep(&leader.local, &wanted, 1, 1).await, Ok(()));
        wanted.request.term.0 -= 1;
        let kept = pace.keep(&leader.local, &wanted, 2, 1).await;
        assert_eq!(kept, Err("this node no longer leads the group"));
    });
}

#[test]
fn a_byte_that_changed_on_the_way_is_found_before_anything_is_replaced() {
    on_a_worker(async {
        let (leader, follower) = disconnected_pair().await;
        let (header, bytes) = leader.snapshot().await;
        for at in [20, bytes.len() / 2, bytes.len() - 1] {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            let answer = send_all(&follower, &header, &damaged).await;
            assert_refused(&answer, "corrupt at byte");
            assert!(follower.files().is_empty());
        }
        let shorter = send_all(&follower, &header, &bytes[..bytes.len() - 1]).await;
        assert_refused(&shorter, "shorter than announced");
        let longer = [&bytes[..], b"x"].concat();
        assert_refused(
            &send_all(&follower, &header, &longer).await,
            "longer than announced",
        );
        assert_eq!((follower.keys(), follower.applied()), (0, Index::ZERO));
        let whole = send_all(&follower, &header, &bytes).await;
        assert_eq!(whole, SnapshotAnswer::TakenIn);
        assert_eq!(follower.keys(), KEYS);
        let again = send_all(&follower, &header, &bytes).await;
        assert_eq!(again, SnapshotAnswer::NotNeeded);
    });
}

#[test]
fn a_sender_that_leaves_in_the_middle_leaves_no_file_behind() {
    on_a_worker(async {
        let [one, other] = listeners();
        let leader = start(LEADER, "everysec", one, &[]);
        leader.write(0..KEYS);
        leader.add_learner();
        let follower = fixture(FOLLOWER, "everysec", &other);
        let peers = links::start(
            Local::clone(&follower.local),
            &local_node(FOLLOWER),
            &[],
            no_control(),
        );
        let state = peers.catch_up.clone();
        accept_peers(other, move |node| peers.take_over(node));
        let (header, bytes) = leader.snapshot().await;
        let mut stream = offer(&follower, &header).await;
        stream.send(&bytes[..1000]).await.unwrap();
        until("a file", || follower.files().len() == 1).await;
        drop(stream);
        until("no file", || follower.files().is_empty()).await;
        assert!(state.receiving.borrow().is_empty());
    });
}

#[test]
fn of_two_transfers_of_a_group_the_newer_one_counts() {
    on_a_worker(async {
        let (leader, follower) = disconnected_pair().await;
        let (header, bytes) = leader.snapshot().await;
        let mut first = offer(&follower, &header).await;
        first.send(&bytes[..1000]).await.unwrap();
        until("a file", || follower.files().len() == 1).await;
        let mut second = offer(&follower, &header).await;
        second.send(&bytes[..1000]).await.unwrap();
        until("another file", || follower.files().len() == 2).await;
        let _ = first.send(&bytes[1000..2000]).await;
        assert_refused(&answer(first).await, "another transfer");
        for chunk in bytes[1000..].chunks(100_000) {
            second.send(chunk).await.unwrap();
        }
        assert_eq!(answer(second).await, SnapshotAnswer::TakenIn);
        assert_eq!(follower.keys(), KEYS);
        assert_eq!(follower.files().len(), 1);
    });
}

#[test]
fn what_does_not_belong_here_or_finds_no_room_is_refused_at_once() {
    on_a_worker(async {
        let (leader, follower) = disconnected_pair().await;
        let (header, bytes) = leader.snapshot().await;
        let change = |change: fn(&mut Header)| {
            let mut header = header.clone();
            change(&mut header);
            header
        };
        for (header, why) in [
            (change(|header| header.to = ReplicaId(9)), "is not here"),
            (
                change(|header| header.group = GroupId(7)),
                "belong to this worker",
            ),
            (
                change(|header| header.from = ReplicaId(2)),
                "on another node",
            ),
            (change(|header| header.bytes = u64::MAX / 2), "disk is full"),
        ] {
            assert_refused(&send_all(&follower, &header, &bytes).await, why);
        }
        let other = change(|header| header.index_term = Term(header.index_term.get() + 1));
        assert_refused(
            &send_all(&follower, &other, &bytes).await,
            "does not match its header",
        );
        assert!(follower.files().is_empty());
        assert_eq!(follower.applied(), Index::ZERO);
    });
}

#[test]
fn a_receiver_that_dies_in_the_middle_is_an_error_for_the_sender() {
    on_a_worker(async {
        let [one, other] = listeners();
        let peers = vec![(FOLLOWER, other.local_addr().unwrap().to_string())];
        let leader = fixture(LEADER, "everysec", &one);
        let links = links::start(
            Local::clone(&leader.local),
            &local_node(LEADER),
            &peers,
            no_control(),
        );
        leader.write(0..KEYS);
        leader.add_learner();
        let received = Rc::new(Cell::new(0));
        let count = received.clone();
        let dying: SnapshotHandler = Rc::new(move |mut stream| {
            let count = count.clone();
            spawn_local(async move {
                let chunk = stream.next_chunk().await.unwrap();
                count.set(count.get() + chunk.unwrap().len());
            });
        });
        let server = PeerServer::new(
            local_node(FOLLOWER),
            Rc::new(IgnoreLinks),
            no_control(),
            dying,
        );
        accept_peers(other, move |node| server.take_over(node));
        // The event loop, without links of its own, writes the snapshot.
        let (_sender, arrivals) = mpsc::channel(1);
        let inbox = turn::ThreadInbox {
            arrivals,
            signals: Arc::default(),
            is_permanent: true,
        };
        spawn_local(turn::serve(leader.local.clone(), None, inbox));
        let error = transfer(&links.catch_up, &leader.wanted(1))
            .await
            .unwrap_err();
        assert_eq!(received.get(), CHUNK_BYTES, "{error}");
        let nowhere = WantedSnapshot {
            to: NodeId(9),
            ..leader.wanted(1)
        };
        let error = transfer(&links.catch_up, &nowhere).await.unwrap_err();
        assert!(error.contains("address is unknown"), "{error}");
    });
}

#[test]
fn a_transfer_keeps_to_its_rate_and_all_together_to_that_of_the_node() {
    on_a_worker(async {
        let [one, _] = listeners();
        let leader = start(LEADER, "everysec", one, &[]);
        leader.await_learner().await;
        let settings = &leader.local.shared.settings;
        let mib = u64::from(1u32 << 20);
        for (pairs, both_take) in [
            (
                [
                    ("snapshot-send-bytes-per-sec", "1mb"),
                    ("move-bytes-per-sec", "0"),
                ],
                0.1,
            ),
            (
                [
                    ("snapshot-send-bytes-per-sec", "1gb"),
                    ("move-bytes-per-sec", "1mb"),
                ],
                0.2,
            ),
        ] {
            settings.set(&pairs).unwrap();
            leader.local.worker.lock().take_up_changes();
            let before = leader.local.shared.move_pace.sent_bytes();
            let (began, paces) = (Instant::now(), [Pace::new(mib), Pace::new(mib)]);
            let (wanted, bytes) = (leader.wanted(1), mib / 10);
            let [first, second] = paces.each_ref();
            let kept = tokio::try_join!(
                first.keep(&leader.local, &wanted, bytes, bytes),
                second.keep(&leader.local, &wanted, bytes, bytes)
            );
            kept.unwrap();
            let took = began.elapsed().as_secs_f64();
            assert!(took >= both_take - 0.01, "{pairs:?}: {took}");
            let sent = leader.local.shared.move_pace.sent_bytes() - before;
            assert_eq!(sent, 2 * bytes);
        }
    });
}
