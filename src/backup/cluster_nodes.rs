//! The cluster as a backup reads it from inside one of its nodes: that node directly, the others by
//! the feed RPC. Used by continuous backup and by the full sync of external replicas.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use ringfort_api::{BackupStart, OperatorAnswer, OperatorRequest, PositionsView};
use ringfort_cluster::NodeId;
use ringfort_node::changefeed::feed::{FeedLost, FeedPosition};
use ringfort_node::changefeed::feed_rpc::{FeedKind, FeedRequest, FeedResponse};
use ringfort_node::Shared;

use super::{BackupError, LogRead, Nodes};

/// Sends a request to another node and blocks for the response. An error means that the node did
/// not answer; a refusal is returned as `Busy`.
pub type FeedTransport = fn(&Shared, NodeId, &FeedRequest) -> Result<FeedResponse, String>;

/// How long a read waits for the first entry.
const ENTRY_WAIT_MS: u64 = 50;
/// Continuous backup batches entries for this long, or up to this size.
const BATCH_TIME: Duration = Duration::from_millis(250);
const BATCH_BYTES: usize = 1 << 20;
/// A local read returns after this long without entries.
const IDLE_WAIT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const LOCAL_READ_BYTES_MAX: usize = 8 << 20;
/// Each attempt waits five seconds for a snapshot that is being written.
const SNAPSHOT_ATTEMPTS: usize = 120;

#[derive(Clone)]
pub struct ClusterNodes {
    pub node: Arc<Shared>,
    transport: FeedTransport,
    /// The stop flag of a continuous backup; `None` for a single copy.
    continuous: Option<Arc<AtomicBool>>,
    has_requested_snapshots: Arc<AtomicBool>,
}

impl ClusterNodes {
    pub fn new(
        node: Arc<Shared>,
        transport: FeedTransport,
        continuous: Option<Arc<AtomicBool>>,
    ) -> Self {
        Self {
            node,
            transport,
            continuous,
            has_requested_snapshots: Arc::default(),
        }
    }

    fn send(&self, node: NodeId, request: &FeedRequest) -> Result<FeedResponse, String> {
        match node == self.node.node_id() {
            true => Ok(request.answer(&self.node, &self.node.backups)),
            false => (self.transport)(&self.node, node, request),
        }
    }

    fn is_stopped(&self) -> bool {
        self.continuous.as_ref().is_some_and(|it| it.load(Relaxed))
    }

    /// Starts a node's feeds and returns their positions.
    pub fn start(&self, node: NodeId, kind: FeedKind) -> Result<BackupStart, String> {
        start_in(node, self.send(node, &FeedRequest::Begin(kind))?)
    }

    /// Starts the feeds of the other nodes in parallel, so that one that is down delays no other.
    /// Nodes that do not answer are left out: they lead nothing.
    fn start_others(&self, kind: FeedKind) -> Vec<Result<BackupStart, String>> {
        let topology = self.node.topology.current();
        let others = topology
            .nodes
            .keys()
            .filter(|it| **it != self.node.node_id());
        let start = |node| {
            Some(start_in(
                node,
                self.send(node, &FeedRequest::Begin(kind)).ok()?,
            ))
        };
        thread::scope(|scope| {
            let threads: Vec<_> = others.map(|it| scope.spawn(|| start(*it))).collect();
            threads
                .into_iter()
                .filter_map(|it| it.join().ok()?)
                .collect()
        })
    }

    /// Starts the feeds of all nodes that can serve them. This node is last.
    pub fn start_all(&self, kind: FeedKind) -> Result<Vec<BackupStart>, String> {
        let mut starts: Vec<_> = self.start_others(kind).into_iter().flatten().collect();
        starts.push(self.start(self.node.node_id(), kind)?);
        Ok(starts)
    }

    /// The next entries of a feed; `None` if they are no longer retained.
    pub fn read(
        &self,
        node: NodeId,
        kind: FeedKind,
        worker: u16,
        FeedPosition { run, from }: FeedPosition,
    ) -> Result<Option<Vec<u8>>, String> {
        // Continuous backup sleeps between reads instead.
        let wait_ms = self.continuous.as_ref().map_or(ENTRY_WAIT_MS, |_| 0);
        let mut entries = Vec::new();
        loop {
            let offset = entries.len() as u64;
            match self.send(
                node,
                &FeedRequest::Read {
                    kind,
                    worker,
                    run,
                    from,
                    wait_ms,
                    offset,
                },
            )? {
                FeedResponse::Entries(entries) => return Ok(Some(entries)),
                FeedResponse::Lost => return Ok(None),
                FeedResponse::Part { bytes, part, .. } => {
                    entries.extend(&part);
                    if part.is_empty() || entries.len() as u64 >= bytes {
                        return Ok(Some(entries));
                    }
                }
                other => return Err(unexpected(node, other)),
            }
        }
    }

    /// Waits for a batch of this node's entries, and returns them without a copy.
    fn read_local_batch(&self, worker: u16, at: FeedPosition) -> Result<LogRead, FeedLost> {
        let (source, began) = (&self.node.backups, Instant::now());
        let mut first_seen = None;
        loop {
            let is_ready = match source.waiting_bytes(worker, at)? {
                0 => began.elapsed() >= IDLE_WAIT || self.is_stopped(),
                BATCH_BYTES.. => true,
                _ => first_seen.get_or_insert_with(Instant::now).elapsed() >= BATCH_TIME,
            };
            if is_ready {
                let pieces = source.read(FeedKind::Entries, worker, at, LOCAL_READ_BYTES_MAX);
                return pieces.map(LogRead::Entries);
            }
            sleep(POLL_INTERVAL);
        }
    }
}

fn start_in(node: NodeId, response: FeedResponse) -> Result<BackupStart, String> {
    match response {
        FeedResponse::Begins(json) => {
            BackupStart::from_json(&json).map_err(|error| format!("node {node}: {error}"))
        }
        other => Err(unexpected(node, other)),
    }
}

fn unexpected(node: NodeId, response: FeedResponse) -> String {
    match response {
        FeedResponse::Busy(reason) => format!("node {node}: {reason}"),
        _ => format!("unexpected response from node {node}"),
    }
}

fn parse_id(node: &str) -> Result<NodeId, BackupError> {
    node.parse()
        .map_err(|_| BackupError::Nodes(format!("invalid node id '{node}'")))
}

impl Nodes for ClusterNodes {
    fn begin(&self) -> Result<Vec<BackupStart>, BackupError> {
        let kind = FeedKind::Entries;
        if self.continuous.is_some() {
            // A node that is up but refuses (an older version, say) is an error: it may lead
            // groups, so no point in time is certain without its positions.
            let own = self
                .start(self.node.node_id(), kind)
                .map_err(BackupError::Nodes)?;
            let all: Result<_, _> = [Ok(own)]
                .into_iter()
                .chain(self.start_others(kind))
                .collect();
            return all.map_err(BackupError::Nodes);
        }
        let starts = self.start_all(kind).map_err(BackupError::Nodes)?;
        if !self.has_requested_snapshots.swap(true, Relaxed) {
            self.node.backups.want_all();
        }
        Ok(starts)
    }

    fn confirm(&self) -> Result<PositionsView, BackupError> {
        match self
            .node
            .admin_queue
            .ask_blocking(OperatorRequest::Positions)
        {
            OperatorAnswer::Positions(positions) => Ok(positions),
            OperatorAnswer::Refused(error) => Err(BackupError::Nodes(error.reason)),
            _ => Err(BackupError::Nodes(
                "unexpected response from this node".into(),
            )),
        }
    }

    fn log(&self, node: &str, worker: u16, run: u64, from: u64) -> Result<LogRead, BackupError> {
        let (node, at) = (parse_id(node)?, FeedPosition { run, from });
        if self.continuous.is_some() && node == self.node.node_id() {
            return Ok(self.read_local_batch(worker, at).unwrap_or(LogRead::Lost));
        }
        let read = self.read(node, FeedKind::Entries, worker, at);
        let Some(entries) = read.map_err(BackupError::Nodes)? else {
            return Ok(LogRead::Lost);
        };
        if self.continuous.is_some() && entries.len() < BATCH_BYTES {
            sleep(BATCH_TIME);
        }
        Ok(LogRead::Entries(vec![entries.into()]))
    }

    fn snapshot(
        &self,
        node: &str,
        group: u32,
        from: u64,
    ) -> Result<Box<dyn Read + Send>, BackupError> {
        Ok(Box::new(SnapshotParts {
            nodes: self.clone(),
            node: parse_id(node)?,
            next: Some(FeedRequest::Snapshot {
                group,
                at_least: from,
                index: 0,
                offset: 0,
            }),
            part: io::Cursor::default(),
        }))
    }
}

/// A snapshot that is fetched part by part.
struct SnapshotParts {
    nodes: ClusterNodes,
    node: NodeId,
    /// `None` after the last part.
    next: Option<FeedRequest>,
    part: io::Cursor<Vec<u8>>,
}

impl SnapshotParts {
    fn fetch(&mut self, mut request: FeedRequest) -> Result<(), String> {
        let mut reason = "the backup was stopped".into();
        for _ in (0..SNAPSHOT_ATTEMPTS).take_while(|_| !self.nodes.is_stopped()) {
            match (self.nodes.send(self.node, &request)?, &mut request) {
                (
                    FeedResponse::Part {
                        index: found,
                        bytes,
                        part,
                    },
                    FeedRequest::Snapshot { index, offset, .. },
                ) => {
                    (*index, *offset) = (found, *offset + part.len() as u64);
                    self.next = (*offset < bytes).then_some(request);
                    self.part = io::Cursor::new(part);
                    return Ok(());
                }
                (FeedResponse::Busy(busy), _) => reason = busy,
                _ => return Err("the replica has left the node, or a newer snapshot has replaced it during the transfer".into()),
            }
        }
        Err(reason)
    }
}

impl Read for SnapshotParts {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let is_drained = self.part.position() == self.part.get_ref().len() as u64;
        if let Some(request) = self.next.filter(|_| is_drained) {
            self.fetch(request).map_err(io::Error::other)?;
        }
        self.part.read(into)
    }
}
