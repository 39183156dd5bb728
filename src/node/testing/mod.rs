//! Test fixtures: a single node whose worker a test drives by hand, connections without sockets,
//! and what the simulator needs of a worker beyond its public interface.

#[cfg(feature = "testing")]
mod simulator;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use crate::context::Dispatcher;
use crate::request::caller::Caller;
use ringfort_cluster::GroupId;
use ringfort_commands::{registry, Session};
use ringfort_protocol::{OwnedArgs, Span};
use ringfort_settings::Builder;

use super::{
    described_node, recovery, Client, LoadedNode, OpenConn, ParsedRequest, PartStop, PipelinePart,
    Shared, StartError, Worker,
};
use crate::metrics::report::Identity;
use crate::reply::outbox::Outbox;
use crate::request::target::ReplyTo;
#[cfg(feature = "testing")]
pub use simulator::*;

/// Disconnects a worker from all other nodes.
pub fn cut_off(worker: &mut Worker) {
    if let Some(peers) = &worker.peers {
        peers.links().expect("its own thread").set_peers(&[]);
    }
}

impl LoadedNode {
    /// Loads a node from its data directory, founding a single-node cluster there if necessary.
    pub fn load_alone(shared: Arc<Shared>) -> Result<Self, StartError> {
        let startup = shared.settings.startup().clone();
        let directory = recovery::open_directory(&startup)?;
        let described = described_node(directory.node_id, &startup, &shared.identity, 0);
        let topology = match directory.topology()? {
            Some(topology) => topology,
            None => recovery::found_alone(&directory, described, &startup)?,
        };
        Self::load(shared, directory, &topology)
    }
}

/// A node with one worker and no peers.
pub struct Alone {
    pub worker: Worker,
    pub node: LoadedNode,
}

/// A connection without a socket.
pub struct FakeClient {
    pub session: Session,
    pub conn: OpenConn,
    /// No further request is buffered behind any of its commands.
    pub asks_no_more: bool,
}

impl FakeClient {
    pub fn of(worker: &mut Worker) -> Self {
        let clients = &worker.cx.shared.clients;
        let session = Session::new(clients.next_id(), String::new(), String::new(), true);
        let client = Client::new(session.clone(), worker.cx.number, 0, worker.cx.now());
        clients.add(client.clone());
        let conn = worker.cx.io.open(client.clone(), 0);
        client.set_conn(conn.key());
        Self {
            session,
            conn,
            asks_no_more: false,
        }
    }

    /// Passes a command to the worker, as a connection does. Ends turns only if the command has to wait for earlier replies.
    pub fn send(&mut self, worker: &mut Worker, words: &[&str]) {
        let args = OwnedArgs::new(words);
        let args = args.as_args();
        let prepared = worker.prepare(&args);
        let caller = Caller {
            is_last: self.asks_no_more,
            ..Caller::of(&self.session)
        };
        worker.dispatch(
            &mut self.session,
            &self.conn,
            args.parts(),
            prepared,
            caller,
        );
        if std::mem::take(&mut self.session.runs_again) {
            self.session.waits_for_reply = false;
            settle(worker);
            assert!(!worker.cx.io.is_waiting(self.conn.key()), "{words:?} waits");
            self.send(worker, words);
        }
    }

    /// Passes a batch of requests to the worker; see [`Worker::run_part`].
    pub fn send_part(&mut self, worker: &mut Worker, lines: &[&str]) -> (usize, Option<PartStop>) {
        let (input, spans, mut requests) = requests(worker, lines);
        let mut part = PipelinePart {
            input: &input,
            spans: &spans,
            requests: &mut requests,
        };
        let client = worker.cx.shared.clients.get(self.session.id).unwrap();
        worker.cx.io.slice = Default::default();
        worker.run_part(&mut self.session, &self.conn, &client, &mut part)
    }

    /// Whether the connection must wait for all replies before it continues. Clears the flag.
    pub fn has_to_wait(&mut self) -> bool {
        std::mem::take(&mut self.session.waits_for_reply)
    }

    /// The replies since the last call, with line ends replaced by spaces.
    pub fn heard(&self, worker: &mut Worker) -> String {
        let out = take_replies(worker.cx.io.outbox(&self.conn));
        String::from_utf8_lossy(&out).replace("\r\n", " ")
    }
}

/// Takes all replies that are ready to be sent on a connection.
pub fn take_replies(outbox: &mut Outbox) -> Vec<u8> {
    let mut out = Vec::new();
    while !outbox.backlog.is_empty() {
        let mut slices = [std::io::IoSlice::new(&[])];
        outbox.backlog.slices(&mut slices, outbox.backlog.bytes());
        out.extend_from_slice(&slices[0]);
        outbox.backlog.sent(slices[0].len());
    }
    out.append(&mut outbox.out);
    out
}

/// A pipeline of parsed requests.
pub fn requests(worker: &Worker, lines: &[&str]) -> (Vec<u8>, Vec<Span>, Vec<ParsedRequest>) {
    let (mut input, mut spans, mut requests) = (Vec::new(), Vec::new(), Vec::new());
    for line in lines {
        let args = OwnedArgs::new(line.split(' '));
        let (start, first) = (input.len(), spans.len());
        let (bytes, of) = args.as_args().parts();
        input.extend_from_slice(bytes);
        spans.extend_from_slice(of);
        requests.push(ParsedRequest {
            start,
            end: input.len(),
            first,
            last: spans.len(),
            prepared: worker.prepare(&args.as_args()),
        });
    }
    (input, spans, requests)
}

/// A key that belongs to `group`.
pub fn key_in(worker: &Worker, group: GroupId) -> String {
    let mut keys = (0..).map(|number| format!("key:{number}"));
    let is_there = |key: &String| worker.cx.group_of(key.as_bytes()) == group;
    keys.find(is_there).expect("there are keys in every shard")
}

/// Two keys in each of the groups of [`Alone::with_two_groups`].
pub fn keys_in_both(worker: &Worker) -> Vec<String> {
    let roots = [0, 1].map(GroupId).map(|group| key_in(worker, group));
    let more = roots.iter().map(|root| format!("{{{root}}}"));
    roots.iter().cloned().chain(more).collect()
}

/// Runs turns until the worker is idle.
pub fn settle(worker: &mut Worker) {
    for _ in 0..30 {
        worker.flush();
        worker.receive();
    }
}

const TWO_GROUPS: [(&str, &str); 2] = [("shards", "2"), ("share-groups", "no")];

impl Alone {
    /// Starts from the contents of `dir`, with default settings, so one group has all keys.
    pub fn start(dir: &Path, durability: &str) -> Self {
        Self::load(dir, durability, &[])
    }

    /// The same with two groups of one shard each.
    pub fn with_two_groups(dir: &Path, durability: &str) -> Self {
        Self::load(dir, durability, &TWO_GROUPS)
    }

    pub fn load(dir: &Path, durability: &str, more: &[(&str, &str)]) -> Self {
        let flags = [
            ("dir", dir.to_str().unwrap()),
            ("threads", "2"),
            ("workers", "1"),
            ("durability", durability),
            ("enable-debug-command", "yes"),
        ];
        let settings = Arc::new(
            Builder::new()
                .flags([&flags, more].concat())
                .unwrap()
                .build(),
        );
        let shared = Shared::new(settings, Identity::default());
        shared.topology.lease.waive();
        let mut node = LoadedNode::load_alone(shared).unwrap();
        let parts = node.take_parts().remove(0);
        let worker = Worker::start(parts);
        Self { worker, node }
    }

    /// Sets keys of one group. Does not end the turn.
    pub fn write(&mut self, place: usize, keys: Range<usize>, value: &str) {
        for key in keys {
            let text = format!("key:{key}");
            let args = OwnedArgs::new(["SET", &text, value]);
            let set = registry().find(b"SET").unwrap();
            let group = &mut self.worker.cx.groups[place];
            let was_idle = group.is_idle();
            let asked = group.queue_write(0, &args.as_args(), set, None, ReplyTo::NOBODY);
            asked.unwrap();
            self.worker.mark_dirty(place, was_idle, 100);
        }
    }

    pub fn stop(self) {
        self.worker.stop();
        self.node.close();
    }
}
