//! The routes that `ringfort backup` reads: shard snapshots and the log entries after them.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body as ResponseBody, HttpBody};
use axum::http::header::CONTENT_TYPE;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::Json;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::task::{spawn_blocking, JoinHandle};
use tokio::time::{sleep, Instant};

use ringfort_node::api::{
    BackupStart, OperatorAnswer, OperatorError, OperatorRequest, PositionsView, Refusal,
};
use ringfort_node::changefeed::backups::GroupNumber;
use ringfort_node::changefeed::feed::FeedPosition;
use ringfort_node::changefeed::feed_rpc::FeedKind;
use ringfort_node::snapshot::catch_up::Outgoing;

use super::failure::HttpRefusal;
use super::intake::{Body, PathName, Query};
use super::nodes::NoBody;
use super::{Node, RequestContext};

/// Approximate size limit of a response with entries.
const ENTRIES_BYTES_MAX: usize = 4 << 20;
/// A smaller response waits up to `GATHER_TIME` for more entries, because each response costs the
/// node as much as thousands of entries.
const GATHERED_BYTES: usize = 1 << 20;
const GATHER_TIME: Duration = Duration::from_millis(50);
/// How long a request waits for the next entry.
const ENTRY_WAIT: Duration = Duration::from_secs(1);
/// How long to wait for the workers to start retaining applied entries.
const START_WAIT: Duration = Duration::from_secs(5);
/// How long a request waits for a snapshot in progress. After that the client must retry.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Bytes read and sent at a time.
const CHUNK_BYTES: usize = 512 << 10;

fn unavailable(reason: impl Into<String>) -> HttpRefusal {
    OperatorError::new(Refusal::Unavailable, reason).into()
}

/// Starts a backup. The node retains applied entries from now on, for as long as they are being
/// read.
#[utoipa::path(post, path = "/v1/backup", tag = "backup", request_body = NoBody,
    responses((status = 200, description = "The starting position of the backup", body = BackupStart), HttpRefusal))]
pub(super) async fn begin(
    context: RequestContext,
    Body(NoBody {}): Body<NoBody>,
) -> Result<Json<BackupStart>, HttpRefusal> {
    let _answering = context.caller.answering();
    let ends = Instant::now() + START_WAIT;
    loop {
        if let Some(start) = context.node.begin_backup() {
            return Ok(Json(start));
        }
        if Instant::now() > ends {
            return Err(unavailable(
                "this node is busy or loading its data; retry later",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the log positions that the groups' leaders confirm. A copy that has reached them has every
/// acknowledged write.
#[utoipa::path(get, path = "/v1/backup/positions", tag = "backup",
    responses((status = 200, description = "The confirmed positions", body = PositionsView), HttpRefusal))]
pub(super) async fn positions(
    context: RequestContext,
    query: Query,
) -> Result<Json<PositionsView>, HttpRefusal> {
    query.only(&[])?;
    match context.ask(OperatorRequest::Positions).await? {
        OperatorAnswer::Positions(positions) => Ok(Json(positions)),
        _ => Err(HttpRefusal::internal("unexpected response from the node")),
    }
}

/// Returns a worker's applied entries in order, from a sequence number. Empty if none arrives
/// within a second.
#[utoipa::path(get, path = "/v1/backup/log/{worker}", tag = "backup",
    params(
        ("worker" = u16, Path, description = "From the response to POST /v1/backup"),
        ("run" = u64, Query, description = "From the response to POST /v1/backup"),
        ("from" = u64, Query, description = "Sequence number of the first entry"),
    ),
    responses(
        (status = 200, description = "Entries in the format described in src/node/changefeed/feed_wire.rs", content_type = "application/octet-stream", body = Vec<u8>),
        HttpRefusal
    ))]
pub(super) async fn log(
    context: RequestContext,
    worker: PathName,
    query: Query,
) -> Result<Response, HttpRefusal> {
    query.only(&["run", "from"])?;
    let worker = worker.0.parse::<u16>();
    let worker = worker.map_err(|_| HttpRefusal::invalid("the worker must be a number"))?;
    let place = FeedPosition {
        run: query.whole_number("run")?,
        from: query.whole_number("from")?,
    };
    let _answering = context.caller.answering();
    let began = Instant::now();
    let backups = context.node.backups();
    let backups = backups.ok_or_else(|| unavailable("this node is loading its data"))?;
    let lost = |_| {
        let reason = "these entries are no longer retained; restart with POST /v1/backup";
        HttpRefusal::from(OperatorError::new(Refusal::Conflict, reason))
    };
    let mut first_seen = None;
    loop {
        let bytes = backups.waiting_bytes(worker, place).map_err(lost)?;
        let is_gathered = match bytes {
            0 => began.elapsed() >= ENTRY_WAIT,
            _ => first_seen.get_or_insert(Instant::now()).elapsed() >= GATHER_TIME,
        };
        if bytes >= GATHERED_BYTES || is_gathered {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    let pieces = backups.read(FeedKind::Entries, worker, place, ENTRIES_BYTES_MAX);
    Ok(octets(ResponseBody::new(PiecesBody::new(
        pieces.map_err(lost)?,
    ))))
}

/// A response body that is sent from memory without copying.
struct PiecesBody {
    pieces: VecDeque<Bytes>,
    bytes: u64,
}

impl PiecesBody {
    fn new(pieces: Vec<Bytes>) -> Self {
        Self {
            bytes: pieces.iter().map(|piece| piece.len() as u64).sum(),
            pieces: pieces.into(),
        }
    }
}

impl HttpBody for PiecesBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let piece = self.pieces.pop_front();
        self.bytes -= piece.as_ref().map_or(0, |piece| piece.len() as u64);
        Poll::Ready(piece.map(|piece| Ok(Frame::data(piece))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes)
    }
}

/// Returns a snapshot of a shard at or after log index `from`, creating one if necessary.
#[utoipa::path(get, path = "/v1/backup/snapshots/{shard}", tag = "backup",
    params(
        ("shard" = u32, Path, description = "From the response to POST /v1/backup"),
        ("from" = u64, Query, description = "Minimum log index of the snapshot"),
    ),
    responses(
        (status = 200, description = "The snapshot in the format described in src/durability/README.md", content_type = "application/octet-stream", body = Vec<u8>),
        HttpRefusal
    ))]
pub(super) async fn snapshot(
    context: RequestContext,
    shard: PathName,
    query: Query,
) -> Result<Response, HttpRefusal> {
    query.only(&["from"])?;
    let at_least = query.whole_number("from")?;
    let shard = shard.shard()?;
    let _answering = context.caller.answering();
    let ends = Instant::now() + SNAPSHOT_WAIT;
    loop {
        let node = context.node.clone();
        match spawn_blocking(move || find(&node, shard, at_least)).await {
            Ok(Ok(Some(file))) => {
                let body = SnapshotBody {
                    node: context.node.clone(),
                    shard: GroupNumber(shard),
                    file,
                    offset: 0,
                    reading: None,
                };
                return Ok(octets(ResponseBody::new(body)));
            }
            Ok(Ok(None)) if Instant::now() < ends => sleep(POLL_INTERVAL).await,
            Ok(Ok(None)) => {
                return Err(unavailable(
                    "the snapshot is still being written; retry later",
                ))
            }
            Ok(Err(refusal)) => return Err(refusal),
            Err(_) => return Err(HttpRefusal::internal("cannot look up the snapshot")),
        }
    }
}

/// Blocks on disk I/O.
fn find(node: &Node, shard: u32, at_least: u64) -> Result<Option<Outgoing>, HttpRefusal> {
    let backups = node.backups();
    let backups = backups.ok_or_else(|| unavailable("this node is loading its data"))?;
    match GroupNumber(shard) {
        shard if backups.has(shard) => backups.snapshot(shard, at_least).map_err(unavailable),
        _ => Err(
            OperatorError::new(Refusal::NotFound, "this node has no replica of that shard").into(),
        ),
    }
}

fn octets(body: ResponseBody) -> Response {
    let kind = [(CONTENT_TYPE, "application/octet-stream")];
    (StatusCode::OK, kind, body).into_response()
}

/// A snapshot that is being streamed to the client.
struct SnapshotBody {
    node: Node,
    shard: GroupNumber,
    file: Outgoing,
    offset: u64,
    reading: Option<JoinHandle<Result<Vec<u8>, String>>>,
}

impl HttpBody for SnapshotBody {
    type Data = Bytes;
    type Error = String;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, String>>> {
        let (file, offset) = (self.file.clone(), self.offset);
        if offset >= file.bytes() {
            return Poll::Ready(None);
        }
        let reading = self.reading.get_or_insert_with(|| {
            spawn_blocking(move || {
                let read = file.read(offset, CHUNK_BYTES);
                read.map_err(|error| error.to_string())
            })
        });
        let Poll::Ready(read) = Pin::new(reading).poll(context) else {
            return Poll::Pending;
        };
        self.reading = None;
        let chunk = match read {
            Ok(Ok(chunk)) => chunk,
            // The connection closes early, so the client detects the truncation.
            Ok(Err(error)) => return Poll::Ready(Some(Err(error))),
            Err(error) => return Poll::Ready(Some(Err(error.to_string()))),
        };
        self.offset += chunk.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(chunk.into()))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.file.bytes() - self.offset)
    }
}

impl Drop for SnapshotBody {
    fn drop(&mut self) {
        let (node, shard) = (Arc::clone(&self.node), self.shard);
        drop(spawn_blocking(move || {
            node.backups().map(|backups| backups.snapshot_read(shard))
        }));
    }
}
