//! Runs the flush that a memcached client has ordered for later. The meta leader does it, through a client of its own.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::topology::{Topology, META_GROUP};
use ringfort_node::api::{FlushStep, OperatorAnswer, OperatorRequest};
use ringfort_node::capability::Capability;
use ringfort_node::items::FLUSH_ONCE;
use ringfort_node::membership::delayed_flush::{done, pending, running};
use ringfort_node::{wall_clock, NodeHandle, Shared};
use ringfort_server::{own_client, ArrivalSender};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::{sleep, timeout};

/// How often the wall clock is read before a flush, and the pause after a failure.
const POLL_MS: u64 = 200;
/// How often the leadership is checked while commands wait for a flush.
const DUE_POLL_MS: u64 = 20;

/// Runs forever.
pub async fn run(shared: Arc<Shared>, workers: Vec<ArrivalSender>) {
    loop {
        let topology = shared.topology.current();
        let changed = shared.topology.newer_than(topology.epoch);
        let Some(at_ms) = running(&topology).map(|_| 0).or(pending(&topology)) else {
            changed.await;
            continue;
        };
        shared.topology.flush_barrier.check_time();
        let wait_ms = match at_ms.saturating_sub(wall_clock().0) {
            0 if shared.leadership.leads(META_GROUP) => {
                if let Err(error) = advance(&shared, &workers, &topology, at_ms).await {
                    tracing::warn!(%error, "delayed flush_all failed; commands on database 0 wait for a retry");
                }
                POLL_MS
            }
            0 => DUE_POLL_MS,
            left_ms => left_ms.min(POLL_MS),
        };
        let _ = timeout(Duration::from_millis(wait_ms), changed).await;
    }
}

/// Takes the next step of the flush whose time `at_ms` has come.
async fn advance(
    shared: &Arc<Shared>,
    workers: &[ArrivalSender],
    topology: &Topology,
    at_ms: u64,
) -> io::Result<()> {
    let request = if let Some(number) = running(topology) {
        flush(shared, workers, &format!("{FLUSH_ONCE} {number}")).await?;
        OperatorRequest::DelayedFlush {
            step: FlushStep::End { number },
        }
    } else if Capability::NUMBERED_FLUSHES.is_in(topology.semantics) {
        OperatorRequest::DelayedFlush {
            step: FlushStep::Begin,
        }
    } else {
        flush(shared, workers, "FLUSHDB").await?;
        record_unnumbered(shared, at_ms).await;
        return Ok(());
    };
    match shared.operate(request).await {
        OperatorAnswer::Refused(error) => Err(io::Error::other(error.reason)),
        _ => Ok(()),
    }
}

/// A plain FLUSHDB must not be repeated, so only its record is.
async fn record_unnumbered(shared: &Shared, at_ms: u64) {
    while pending(&shared.topology.current()) == Some(at_ms) {
        let set = vec![done(at_ms)];
        shared.operate(OperatorRequest::Settings { set }).await;
        sleep(Duration::from_millis(DUE_POLL_MS)).await;
    }
}

async fn flush(shared: &Arc<Shared>, workers: &[ArrivalSender], command: &str) -> io::Result<()> {
    let stream = own_client(shared, workers).await?;
    stream.set_nonblocking(true)?;
    let mut stream = BufReader::new(tokio::net::UnixStream::from_std(stream)?);
    stream
        .write_all(format!("{command}\r\n").as_bytes())
        .await?;
    let mut reply = String::new();
    stream.read_line(&mut reply).await?;
    match reply.trim_end() {
        "+OK" => Ok(()),
        other => Err(io::Error::other(other)),
    }
}
