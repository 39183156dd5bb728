//! Fixtures for testing the transport over loopback. A [`Remote`] is another node on its own
//! thread, which can be killed; a [`Recorder`] records a worker's callbacks.

mod frames;
mod handshake;
mod links;
mod outbox;
mod pool;
mod relay;
mod requests;
mod rotation;
mod serving;
mod tls;
mod two_way;

use std::future::Future;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::rc::Rc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringfort_cluster::NodeId;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;

use super::frame::{send_frame, FrameReader};
use super::handshake::{authenticate, AuthenticatedDialer};
use super::stream::PeerStream;
use super::*;

/// Longer than any test takes, even on a stalled machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);
const LOCAL: NodeId = NodeId(0xA);
const REMOTE: NodeId = NodeId(0xB);
/// A frame that a [`Recorder`] rejects.
const UNREADABLE: &[u8] = b"unreadable";
const SOMEWHERE: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Event {
    Frame(PeerWorker, Channel, Bytes),
    EndOfBatch,
    IncomingUp(PeerWorker, Channel),
    IncomingDown(PeerWorker, Channel),
    LinkUp(NodeId, Channel),
    LinkDown(NodeId, Channel),
    WrongNode(NodeId, NodeId),
    NobodyListens(NodeId),
}

#[derive(Clone, Default)]
struct Recorder {
    events: Arc<Mutex<Vec<Event>>>,
    /// The other node's number of workers. The workers of a node share it.
    peer_workers: Arc<AtomicU16>,
}

impl Recorder {
    fn push(&self, event: Event) {
        self.events.lock().unwrap().push(event);
    }

    fn events(&self) -> Vec<Event> {
        self.events.lock().unwrap().clone()
    }

    fn count(&self, event: &Event) -> usize {
        self.events
            .lock()
            .unwrap()
            .iter()
            .filter(|it| *it == event)
            .count()
    }

    /// The received frames, without the ends of batches.
    fn frames(&self) -> Vec<Bytes> {
        let events = self.events.lock().unwrap();
        let frame = |event: &Event| match event {
            Event::Frame(_, _, frame) => Some(frame.clone()),
            _ => None,
        };
        events.iter().filter_map(frame).collect()
    }

    /// Everything but frames and the ends of batches.
    fn changes(&self) -> Vec<Event> {
        let mut events = self.events();
        events.retain(|event| !matches!(event, Event::Frame(..) | Event::EndOfBatch));
        events
    }

    async fn wait_for(&self, event: Event) {
        self.wait_for_times(event, 1).await;
    }

    async fn wait_for_times(&self, event: Event, times: usize) {
        until(&format!("{times} times {event:?}"), || {
            self.count(&event) >= times
        })
        .await;
    }

    async fn wait_for_frames(&self, count: usize) {
        until(&format!("{count} frames"), || self.frames().len() >= count).await;
    }
}

impl PeerHandler for Recorder {
    fn frame(&self, from: PeerWorker, channel: Channel, frame: Bytes) -> bool {
        let is_readable = frame != UNREADABLE;
        if is_readable {
            self.push(Event::Frame(from, channel, frame));
        }
        is_readable
    }

    fn end_of_batch(&self) {
        self.push(Event::EndOfBatch);
    }

    fn peer_workers(&self, _: PeerWorker, _: Channel, workers: u16) {
        self.peer_workers.store(workers, Relaxed);
    }

    fn workers_of(&self, _: NodeId) -> u16 {
        self.peer_workers.load(Relaxed)
    }

    fn incoming_up(&self, from: PeerWorker, channel: Channel) {
        self.push(Event::IncomingUp(from, channel));
    }

    fn incoming_down(&self, from: PeerWorker, channel: Channel) {
        self.push(Event::IncomingDown(from, channel));
    }

    fn link_up(&self, to: NodeId, channel: Channel) {
        self.push(Event::LinkUp(to, channel));
    }

    fn link_down(&self, to: NodeId, channel: Channel) {
        self.push(Event::LinkDown(to, channel));
    }

    fn connection_refused(&self, to: NodeId) {
        self.push(Event::NobodyListens(to));
    }

    fn wrong_node(&self, expected: NodeId, found: NodeId, _address: &str) {
        self.push(Event::WrongNode(expected, found));
    }
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < TEST_TIMEOUT, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Runs a test or a remote node like a worker's thread, with a timeout.
fn on_a_worker(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let ended = LocalSet::new().block_on(&runtime, async {
        tokio::time::timeout(TEST_TIMEOUT * 3, test).await
    });
    ended.expect("the test ends");
}

/// Fast retries and long timeouts.
fn timing() -> PeerTiming {
    PeerTiming {
        backoff_first: Duration::from_millis(10),
        backoff_last: Duration::from_millis(40),
        refused_pause: Duration::from_millis(40),
        ping: Duration::from_millis(100),
        stalled: TEST_TIMEOUT * 3,
        ..PeerTiming::default()
    }
}

/// Short timeouts.
fn short_timeouts() -> PeerTiming {
    PeerTiming {
        ping: Duration::from_millis(25),
        stalled: Duration::from_millis(400),
        step: Duration::from_millis(200),
        ..timing()
    }
}

fn secret(text: &str) -> PeerSecurity {
    PeerSecurity {
        secret: Some(Secret::new(text).unwrap()),
        tls: None,
    }
}

fn home(node: NodeId, timing: PeerTiming) -> Arc<LocalNode> {
    Arc::new(LocalNode::new(node, secret("the secret"), timing))
}

fn peer(worker: u16) -> PeerWorker {
    PeerWorker {
        node: LOCAL,
        worker,
    }
}

fn at(address: &str) -> DialTarget<'_> {
    DialTarget {
        address,
        node: REMOTE,
        worker: 0,
    }
}

/// How a remote node handles RPCs and streams.
type MakeServing = Box<dyn FnOnce(Arc<LocalNode>, Rc<dyn PeerHandler>) -> Rc<PeerServer> + Send>;

/// Another node with one worker. Dropping it kills it: all its connections break.
struct Remote {
    address: String,
    recorder: Recorder,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Remote {
    fn start(home: Arc<LocalNode>) -> Self {
        Self::start_at("127.0.0.1:0", home)
    }

    fn start_at(address: &str, home: Arc<LocalNode>) -> Self {
        let idle = |home, incoming| {
            let control: ControlHandler = Rc::new(|_, _| Box::pin(std::future::pending()));
            PeerServer::new(home, incoming, control, Rc::new(drop))
        };
        Self::start_with(address, home, Box::new(idle))
    }

    fn start_with(address: &str, home: Arc<LocalNode>, make: MakeServing) -> Self {
        let listener = listen(address);
        let address = listener.local_addr().unwrap().to_string();
        let recorder = Recorder::default();
        let (stop, stopped) = oneshot::channel();
        let incoming = recorder.clone();
        let thread = std::thread::spawn(move || {
            on_a_worker(async move {
                let serving = make(home.clone(), Rc::new(incoming));
                let (hand_over, mut accepted) = mpsc::unbounded_channel();
                let accepting = accept_loop(listener, home, 1, move |worker, connection| {
                    assert_eq!(worker, 0);
                    let _ = hand_over.send(connection);
                });
                let serve = async {
                    while let Some(connection) = accepted.recv().await {
                        serving.take_over(connection);
                    }
                };
                tokio::select! {
                    _ = stopped => {}
                    ended = accepting => panic!("the listener ended: {ended:?}"),
                    () = serve => {}
                }
            });
        });
        Self {
            address,
            recorder,
            stop: Some(stop),
            thread: Some(thread),
        }
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        drop(self.stop.take());
        let ended = self.thread.take().map(std::thread::JoinHandle::join);
        if !std::thread::panicking() {
            ended.unwrap().unwrap();
        }
    }
}

/// Listens like the product, which can rebind a recently used port.
fn listen(address: &str) -> StdListener {
    let address: SocketAddr = address.parse().unwrap();
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&address.into()).unwrap();
    socket.listen(64).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket.into()
}

/// The next frame that is not a ping.
async fn next_frame(reader: &mut FrameReader, stream: &mut PeerStream) -> Bytes {
    loop {
        let frame = reader.read(stream).await.unwrap();
        if !frame.is_empty() {
            return frame;
        }
    }
}

/// Sends pings forever.
async fn ping_for_ever(stream: &mut PeerStream) {
    while send_frame(stream, &[]).await.is_ok() {
        tokio::time::sleep(short_timeouts().ping).await;
    }
    std::future::pending().await
}

/// A peer whose connections the test reads directly, or not at all.
struct Raw {
    listener: TcpListener,
    address: String,
    home: Arc<LocalNode>,
}

impl Raw {
    fn start() -> Self {
        let listener = listen("127.0.0.1:0");
        Self {
            address: listener.local_addr().unwrap().to_string(),
            listener: TcpListener::from_std(listener).unwrap(),
            home: home(REMOTE, timing()),
        }
    }

    /// Accepts and admits the next connection.
    async fn accept(&self) -> (PeerStream, AuthenticatedDialer) {
        use tokio::io::AsyncWriteExt;
        let (stream, _): (TcpStream, _) = self.listener.accept().await.unwrap();
        let mut stream = PeerStream::Plain(super::stream::Socket::Here(stream));
        let dialer = authenticate(&mut stream, &self.home, SOMEWHERE)
            .await
            .unwrap();
        stream.write_all(&dialer.welcome()).await.unwrap();
        (stream, dialer)
    }

    /// The next two connections, sorted by channel; dropping one breaks its link.
    async fn accept_both(&self) -> [PeerStream; 2] {
        let mut both = [self.accept().await, self.accept().await];
        both.sort_by_key(|(_, dialer)| match dialer.purpose {
            Purpose::Link(channel) => channel.place(),
            other => panic!("{other:?}"),
        });
        both.map(|(stream, _)| stream)
    }
}

/// The links of [`LOCAL`]'s worker 0, and their events.
struct Local {
    links: WorkerLinks,
    recorder: Recorder,
    _sink: Rc<dyn PeerHandler>,
}

impl Local {
    fn new(timing: PeerTiming) -> Self {
        Self::at_home(home(LOCAL, timing), 0)
    }

    fn at_home(home: Arc<LocalNode>, worker: u16) -> Self {
        let recorder = Recorder::default();
        let sink: Rc<dyn PeerHandler> = Rc::new(recorder.clone());
        Self {
            links: WorkerLinks::new(home, worker, &sink),
            recorder,
            _sink: sink,
        }
    }

    fn set_address(&self, address: &str) {
        self.links.set_peers(&[(REMOTE, address.to_owned())]);
    }

    async fn is_up(&self, times: usize) {
        for channel in Channel::ALL {
            let up = Event::LinkUp(REMOTE, channel);
            self.recorder.wait_for_times(up, times).await;
        }
    }

    fn send(&self, channel: Channel, frame: &[u8]) {
        self.links.send(REMOTE, channel, frame).unwrap();
        self.links.flush();
    }
}
