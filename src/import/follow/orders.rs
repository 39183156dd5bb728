//! Controls a live import through the cluster alone: starts one on a node, or forces a cut-over
//! without the source.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::cluster_side::ClusterSide;
use super::note::{position_keys, ImportNote, NOTE_KEY, SILENCE_MAX};
use super::state::{ConnectTo, FollowError, StreamState};
use super::{exclusive, now, put_back_deadlines, shard_map, PAUSE};
use crate::link::{Answer, Duplex, LinkError, ServerLink};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A running import writes a heartbeat within this time.
const BEAT_WITHIN: Duration = Duration::from_secs(3);

/// The message for a client that is waiting for a cut-over when one is forced.
const ENDED_BY_FORCE: &str =
    "the cut-over was forced without the old server; the data received until then is in the cluster";

/// A node that runs an import (REPLICAOF), and its source server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeOrder {
    pub node: String,
    pub host: String,
    pub port: u16,
}

impl std::fmt::Display for NodeOrder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {}", self.node, self.host, self.port)
    }
}

impl NodeOrder {
    fn read(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        Some(Self {
            node: words.next()?.into(),
            host: words.next()?.into(),
            port: words.next()?.parse().ok()?,
        })
    }
}

/// Returns the status of an import that has started, and whether the cluster is empty. Deletes the status key of an
/// import that has ended or never started.
pub(super) fn inspect_cluster(
    link: &mut ServerLink,
) -> Result<(Option<ImportNote>, bool), LinkError> {
    let mut note = ImportNote::read(link)?;
    let is_over = |note: &mut ImportNote| note.ended.is_some() || note.waits;
    if note.take_if(is_over).is_some() {
        ImportNote::remove(link)?;
    }
    let is_empty = holds_nothing(link);
    link.ask(&[b"SELECT", b"0"])?;
    Ok((note, is_empty?))
}

/// Queries each database, because a cluster's INFO may be a second out of date.
fn holds_nothing(link: &mut ServerLink) -> Result<bool, LinkError> {
    for number in 0..=u16::MAX {
        if let Answer::Error(_) = link.ask(&[b"SELECT", number.to_string().as_bytes()])? {
            break;
        }
        match link.ask(&[b"DBSIZE"])? {
            Answer::Number(0) => {}
            Answer::Error(error) => return Err(LinkError::Io(std::io::Error::other(error))),
            _ => return Ok(false),
        }
    }
    Ok(true)
}

/// The state of a cluster's live import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowedInto {
    /// There is no import.
    Nothing,
    /// It has not received anything yet.
    Waits(Option<NodeOrder>),
    /// It has started, and may or may not be running now. Holds the node's order if a node runs it.
    Runs(Option<NodeOrder>),
}

/// # Errors
/// If the cluster does not answer.
pub fn followed_into(connect: &ConnectTo) -> Result<FollowedInto, FollowError> {
    let mut link = ServerLink::new(begin(connect)?);
    // Every node calls this at startup. Use MEMORY USAGE, so that the statistics show no keyspace miss that no client
    // caused.
    let size = link.ask(&[b"MEMORY", b"USAGE", NOTE_KEY.as_bytes()]);
    if matches!(size.map_err(unreachable)?, Answer::Null) {
        return Ok(FollowedInto::Nothing);
    }
    Ok(match read(&mut link).map_err(FollowError::Unreachable)? {
        None => FollowedInto::Nothing,
        Some(note) => {
            let order = note.node.as_deref().and_then(NodeOrder::read);
            match note.waits {
                true => FollowedInto::Waits(order),
                false => FollowedInto::Runs(order),
            }
        }
    })
}

/// Records that a node is to replicate a server, so that it resumes after a restart. The node may start once this
/// returns.
///
/// # Errors
/// [`FollowError::Refused`] if the cluster holds keys that did not come from a resumable import.
pub fn order_node(connect: &ConnectTo, order: &NodeOrder) -> Result<(), FollowError> {
    let mut link = ServerLink::new(begin(connect)?);
    let source = format!("{}:{}", order.host, order.port);
    match inspect_cluster(&mut link).map_err(unreachable)? {
        (Some(_), _) => Ok(()),
        (None, false) => Err(FollowError::Refused(format!(
            "the cluster is not empty, and replicating {source} could overwrite its keys. To discard them, as Redis would, send FLUSHALL and repeat REPLICAOF. To keep them run `ringfort import redis://{source} --replace`"
        ))),
        (None, true) => {
            let note = ImportNote {
                source,
                was_empty: true,
                state: "waiting for the old server".into(),
                node: Some(order.to_string()),
                waits: true,
                ..ImportNote::default()
            };
            note.write(&mut link).map_err(unreachable)?;
            if exclusive::begin(&mut link).map_err(unreachable)? {
                return Ok(());
            }
            ImportNote::remove(&mut link).map_err(unreachable)?;
            Err(FollowError::Refused(exclusive::UNSUPPORTED.into()))
        }
    }
}

/// Cancels an order whose import never started, if there is one, and lets clients write.
///
/// # Errors
/// If the cluster does not answer.
pub fn forget_order(connect: &ConnectTo) -> Result<(), FollowError> {
    let mut link = ServerLink::new(begin(connect)?);
    let note = ImportNote::read(&mut link).map_err(unreachable)?;
    if note.is_some_and(|note| note.waits) {
        ImportNote::remove(&mut link).map_err(unreachable)?;
    }
    exclusive::end(&mut link).map_err(unreachable)
}

/// Empties the cluster and lets clients write again, unless the import is still running. Returns whether it did.
///
/// # Errors
/// If the cluster does not answer.
pub fn abandon(connect: &ConnectTo) -> Result<bool, FollowError> {
    let mut link = ServerLink::new(begin(connect)?);
    let (mut first, began) = (None, Instant::now());
    while began.elapsed() < BEAT_WITHIN {
        let Some(note) = read(&mut link).map_err(FollowError::Unreachable)? else {
            break;
        };
        if note.waits || *first.get_or_insert(note.beat) != note.beat {
            return Ok(false);
        }
        sleep(POLL_INTERVAL);
    }
    if let Answer::Error(error) = link.ask(&[b"FLUSHALL"]).map_err(unreachable)? {
        return Err(FollowError::Unreachable(error));
    }
    exclusive::end(&mut link).map_err(unreachable)?;
    Ok(true)
}

fn begin(connect: &ConnectTo) -> Result<Box<dyn Duplex>, FollowError> {
    connect().map_err(FollowError::Unreachable)
}

fn unreachable(error: LinkError) -> FollowError {
    FollowError::Unreachable(error.to_string())
}

fn read(link: &mut ServerLink) -> Result<Option<ImportNote>, String> {
    let note = ImportNote::read(link).map_err(|error| error.to_string())?;
    Ok(note.filter(|note| note.ended.is_none()))
}

/// Ends an import whose old server is permanently gone, keeping the data received so far. A running import notices and
/// stops. Returns the data that is known to be missing.
///
/// # Errors
/// If there is no import to end, or the dump was not fully received by a cluster that was empty.
pub fn end_without_source(
    connect: &ConnectTo,
    progress: &mut dyn FnMut(&str),
) -> Result<Vec<String>, String> {
    let mut link = ServerLink::new(connect()?);
    if read(&mut link)?.is_some_and(|note| note.waits && !note.was_empty) {
        forget_order(connect).map_err(|error| error.to_string())?;
        return Ok(vec![
            "all data of the old server, because the import had not started".into(),
        ]);
    }
    let mut note = wait_until_applied(&mut link, progress)?;
    let map = shard_map::read(&mut link).map_err(|error| error.to_string())?;
    let map = map.map_err(|error| error.to_string())?;
    let writer = now().as_micros() as u64;
    for number in 0..note.servers.max(1) {
        let state = Arc::new(StreamState::default());
        let whole = position_keys(number, map.clone()).pop().unwrap_or_default();
        let found = link.ask(&[b"EXISTS", whole.as_bytes()]);
        let has_dump = matches!(found, Ok(Answer::Number(1)));
        // A cluster with keys of its own must become writable without a flush.
        if !has_dump && !note.was_empty {
            note.losses
                .push("a part of the old server's dump, which was not fully loaded".into());
        } else if !has_dump {
            // Stops the import, so that FLUSHALL is accepted.
            let stopped = ImportNote {
                writer,
                node: None,
                waits: false,
                ..note
            };
            stopped
                .write(&mut link)
                .map_err(|error| error.to_string())?;
            return Err("the connection was lost before the dump of the old server was fully received, so the imported data is incomplete. Remove it with FLUSHALL".into());
        }
        // Taking over fences off every other writer for this server.
        let mut side = ClusterSide::new(connect.clone(), state, map.clone(), (number, writer));
        side.take_over()
            .map_err(|error: FollowError| error.to_string())?;
    }
    let mut own = ImportNote { writer, ..note };
    let replaced = own.missing_indexes.replaced(&mut link);
    (own.missing_indexes).remove(&replaced.map_err(|error| error.to_string())?);
    own.write(&mut link).map_err(|error| error.to_string())?;
    progress("restoring TTLs");
    put_back_deadlines(connect);
    let ended = ImportNote::end(&mut link, own.servers.max(1), map, (ENDED_BY_FORCE, ""));
    ended.map_err(|error| error.to_string())?;
    let unapplied = (own.behind_bytes > 0).then(|| {
        format!(
            "up to {} bytes of writes had arrived but were not applied when the import stopped",
            own.behind_bytes
        )
    });
    Ok(own.all_losses().into_iter().chain(unapplied).collect())
}

/// Waits for the received data to be applied, as long as the import's heartbeat continues.
fn wait_until_applied(
    link: &mut ServerLink,
    progress: &mut dyn FnMut(&str),
) -> Result<ImportNote, String> {
    const BEATS: u64 = 2;
    let (mut first, mut last) = (None, None);
    let mut heard = Instant::now();
    loop {
        let note = read(link)?
            .ok_or("no live import is running in this cluster; there is nothing to cut over")?;
        let first = *first.get_or_insert(note.beat);
        if last.replace(note.beat) != Some(note.beat) {
            heard = Instant::now();
        }
        let is_done = note.beat >= first + BEATS && note.behind_bytes == 0;
        if is_done || heard.elapsed() > SILENCE_MAX {
            return Ok(note);
        }
        progress(&note.state);
        sleep(POLL_INTERVAL.max(PAUSE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_is_read_as_it_was_written() {
        let order = NodeOrder {
            node: "7f".into(),
            host: "::1".into(),
            port: 6379,
        };
        assert_eq!(NodeOrder::read(&order.to_string()), Some(order));
        assert_eq!(NodeOrder::read("7f old"), None);
    }
}
