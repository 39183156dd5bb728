//! Runs the flush that a memcached client has ordered for later. The meta leader does it, through a client of its own.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::topology::META_GROUP;
use ringfort_node::api::OperatorRequest;
use ringfort_node::membership::delayed_flush::{done, pending};
use ringfort_node::{wall_clock, NodeHandle, Shared};
use ringfort_server::{own_client, ArrivalSender};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::sleep;

/// How often the order and the leadership are checked while a flush is pending.
const POLL_INTERVAL_MS: u64 = 200;

/// Runs forever.
pub async fn run(shared: Arc<Shared>, workers: Vec<ArrivalSender>) {
    let mut flushed = None;
    loop {
        let topology = shared.topology.current();
        let Some(at_ms) = pending(&topology) else {
            shared.topology.newer_than(topology.epoch).await;
            continue;
        };
        let left_ms = at_ms.saturating_sub(wall_clock().0);
        if left_ms > 0 {
            sleep(Duration::from_millis(left_ms.min(POLL_INTERVAL_MS))).await;
            continue;
        }
        if shared.leadership.leads(META_GROUP) && flushed != Some(at_ms) {
            match flush(&shared, &workers).await {
                Ok(()) => flushed = Some(at_ms),
                Err(error) => tracing::warn!(%error, "delayed flush_all failed; retrying"),
            }
        }
        if flushed == Some(at_ms) {
            // If this fails, the order stays pending, and the next round repeats only this step.
            let set = vec![done(at_ms)];
            shared.operate(OperatorRequest::Settings { set }).await;
        }
        sleep(Duration::from_millis(POLL_INTERVAL_MS)).await;
    }
}

async fn flush(shared: &Arc<Shared>, workers: &[ArrivalSender]) -> io::Result<()> {
    let stream = own_client(shared, workers).await?;
    stream.set_nonblocking(true)?;
    let mut stream = BufReader::new(tokio::net::UnixStream::from_std(stream)?);
    stream.write_all(b"*1\r\n$7\r\nFLUSHDB\r\n").await?;
    let mut reply = String::new();
    stream.read_line(&mut reply).await?;
    match reply.trim_end() {
        "+OK" => Ok(()),
        other => Err(io::Error::other(other)),
    }
}
