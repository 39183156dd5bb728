//! Serves SYNC and PSYNC to Redis replicas and tools: an RDB file, then the effects of every later
//! log entry. It only fills a [`ReplicationStream`]; the server owns the socket.

#![forbid(unsafe_code)]

mod copy;
mod feeds;
mod indexes;
mod merge;
mod redis_7_0;
mod rewrite;
mod stream;

use std::sync::Arc;

use ringfort_backup::{BackupError, ClusterNodes, FeedTransport};
use ringfort_commands::ReplconfOptions;
use ringfort_node::changefeed::psync::ReplicationStream;
use ringfort_node::Shared;

#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error(transparent)]
    Copy(#[from] BackupError),
    #[error("{0}")]
    Feed(String),
    /// The replica disconnected.
    #[error("the stream has ended")]
    Ended,
}

impl From<String> for StreamError {
    fn from(text: String) -> Self {
        Self::Feed(text)
    }
}

/// Fills a replica's stream on a new thread, until the stream ends.
pub fn start(
    node: &Arc<Shared>,
    transport: FeedTransport,
    traits: ReplconfOptions,
    stream: Arc<ReplicationStream>,
) -> std::io::Result<()> {
    let nodes = ClusterNodes::new(node.clone(), transport, None);
    let thread = std::thread::Builder::new().name("psync".into());
    let run = move || {
        if let Err(error) = stream::run(&nodes, &traits, &stream) {
            if !stream.has_ended() {
                tracing::warn!(%error, "replication stream failed; the replica must fully resync");
            }
            stream.end(&error.to_string());
        }
    };
    thread.spawn(run).map(drop)
}
