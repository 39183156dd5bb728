//! The replication streams of external replicas (SYNC and PSYNC). Each holds the unsent bytes and a
//! backlog of sent ones, for a partial resync. `ringfort-psync` fills them; the server sends them.

use std::collections::VecDeque;
use std::fs::File;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::Notify;

use ringfort_commands::report::ExternalReplicaReport;
use ringfort_settings::OutputLimit;

use crate::os::lock::Lock;
use crate::os::process::fill_random;

pub const EXTERNAL_REPLICAS_MAX: usize = 32;
/// A stream is dropped after its replica has been disconnected for this long.
const DISCONNECTED_MS_MAX: u64 = 60_000;
/// The limit of one write.
const PIECE_BYTES_MAX: usize = 256 << 10;

#[derive(Default)]
pub struct ExternalReplicas(Mutex<Vec<Arc<ReplicationStream>>>);

impl ExternalReplicas {
    fn all(&self) -> MutexGuard<'_, Vec<Arc<ReplicationStream>>> {
        let mut all = self.0.locked();
        all.retain(|stream| !stream.has_ended());
        all
    }

    /// False if too many replicas are connected. The stream of the replica that has been
    /// disconnected longest makes room.
    pub fn add(&self, stream: Arc<ReplicationStream>) -> bool {
        let mut all = self.all();
        if all.len() >= EXTERNAL_REPLICAS_MAX {
            let left =
                |(at, it): (usize, &Arc<ReplicationStream>)| Some((it.state.locked().left_ms?, at));
            let Some((_, oldest)) = all.iter().enumerate().filter_map(left).min() else {
                return false;
            };
            all.remove(oldest).end("a new replica needs its place");
        }
        all.push(stream);
        true
    }

    /// A partial resync: gives stream `id` to a new connection, if its backlog reaches back to
    /// `next`.
    pub fn resume(
        &self,
        id: &[u8],
        next: u64,
        connection: ReplicaConnection,
    ) -> Option<Arc<ReplicationStream>> {
        let all = self.all();
        let found = all.iter().find(|stream| stream.id.as_bytes() == id);
        let found = found?.clone();
        let is_resumed = found.state.locked().resume(next, connection);
        is_resumed.then_some(found)
    }

    /// The connected replicas, for INFO.
    pub fn report(&self, now_ms: u64) -> Vec<ExternalReplicaReport> {
        let all = self.all();
        all.iter()
            .filter_map(|stream| stream.state.locked().report(&stream.id, now_ms))
            .collect()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaConnection {
    /// The client id.
    pub client: u64,
    pub host: String,
    /// Its listening port; 0 if it announced none.
    pub port: u16,
}

/// The RDB file of a full sync.
#[derive(Clone)]
pub struct RdbFile {
    pub file: Arc<File>,
    pub bytes: u64,
}

pub struct ReplicationStream {
    /// 40 hexadecimal digits.
    pub id: String,
    state: Mutex<StreamState>,
    has_ended: AtomicBool,
    changed: Notify,
}

pub enum NextChunk {
    Bytes(Bytes),
    Nothing,
    Ended(String),
}

#[derive(Default)]
struct StreamState {
    /// Each with its offset in the stream, which starts at 0.
    pieces: VecDeque<(u64, Bytes)>,
    /// The offsets of the stream's end and of the next byte to send.
    end: u64,
    next: u64,
    copy: Option<RdbFile>,
    ended: Option<String>,
    connection: Option<ReplicaConnection>,
    left_ms: Option<u64>,
    over_soft_since_ms: Option<u64>,
    is_online: bool,
    acknowledged: u64,
    acknowledged_ms: u64,
}

impl ReplicationStream {
    /// An empty stream with a random id.
    pub fn begin(connection: ReplicaConnection, now_ms: u64) -> std::io::Result<Arc<Self>> {
        let mut random = [0; 20];
        fill_random(&mut random)?;
        let id = random.iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(Self::new(id, connection, now_ms))
    }

    fn new(id: String, connection: ReplicaConnection, now_ms: u64) -> Arc<Self> {
        let state = StreamState {
            connection: Some(connection),
            acknowledged_ms: now_ms,
            ..StreamState::default()
        };
        Arc::new(Self {
            id,
            state: Mutex::new(state),
            has_ended: AtomicBool::new(false),
            changed: Notify::new(),
        })
    }

    pub fn add(&self, bytes: Bytes) {
        let mut state = self.state.locked();
        if !bytes.is_empty() && state.ended.is_none() {
            let at = state.end;
            state.end += bytes.len() as u64;
            state.pieces.push_back((at, bytes));
            drop(state);
            self.changed.notify_waiters();
        }
    }

    /// Called periodically: trims the backlog to `kept` bytes, and ends the stream if its replica
    /// is too slow or has been disconnected for too long.
    pub fn enforce_limits(&self, limit: OutputLimit, kept: u64, now_ms: u64) {
        let mut state = self.state.locked();
        state.trim(kept);
        if let Some(reason) = state.exceeded_limit(limit, now_ms) {
            drop(state);
            self.end(&reason);
        }
    }

    /// Resolves at the next change. Call it before checking the state, so that none is missed.
    pub fn changed(&self) -> tokio::sync::futures::Notified<'_> {
        self.changed.notified()
    }

    pub fn put_copy(&self, copy: RdbFile) {
        self.state.locked().copy = Some(copy);
        self.changed.notify_waiters();
    }

    pub fn take_copy(&self) -> Option<RdbFile> {
        self.state.locked().copy.take()
    }

    /// The next bytes for this client's connection, which must have sent the RDB file.
    pub fn take_next(&self, client: u64) -> NextChunk {
        let mut state = self.state.locked();
        if let Some(reason) = &state.ended {
            return NextChunk::Ended(reason.clone());
        }
        if state
            .connection
            .as_ref()
            .is_none_or(|connection| connection.client != client)
        {
            return NextChunk::Ended("the replica has reconnected".into());
        }
        state.is_online = true;
        let next = state.next;
        let behind = state.pieces.partition_point(|(at, _)| *at <= next);
        let piece = behind.checked_sub(1).and_then(|at| state.pieces.get(at));
        let Some((at, piece)) = piece else {
            return NextChunk::Nothing;
        };
        let from = (next - at) as usize;
        let bytes = piece.slice(from.min(piece.len())..piece.len().min(from + PIECE_BYTES_MAX));
        state.next += bytes.len() as u64;
        match bytes.is_empty() {
            true => NextChunk::Nothing,
            false => NextChunk::Bytes(bytes),
        }
    }

    pub fn acknowledge(&self, offset: u64, now_ms: u64) {
        let mut state = self.state.locked();
        (state.acknowledged, state.acknowledged_ms) = (offset, now_ms);
    }

    /// Records that a client's connection has closed. Another may resume the stream.
    pub fn leave(&self, client: u64, now_ms: u64) {
        let mut state = self.state.locked();
        if state
            .connection
            .take_if(|connection| connection.client == client)
            .is_some()
        {
            state.left_ms = Some(now_ms);
            // The stream is useless without the complete RDB file.
            let can_resume = state.is_online;
            drop(state);
            if !can_resume {
                self.end("the replica disconnected during the full sync");
            }
        }
    }

    /// Ends the stream. The first reason is kept.
    pub fn end(&self, reason: &str) {
        let mut state = self.state.locked();
        state.ended.get_or_insert_with(|| reason.into());
        self.has_ended.store(true, Relaxed);
        (state.pieces, state.copy) = Default::default();
        drop(state);
        self.changed.notify_waiters();
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Relaxed)
    }

    /// [`Self::has_ended`], for work that stops at a flag.
    pub fn end_flag(&self) -> &AtomicBool {
        &self.has_ended
    }
}

impl StreamState {
    fn resume(&mut self, next: u64, connection: ReplicaConnection) -> bool {
        // The replica may have less than was sent, but never more.
        let first = self.pieces.front().map_or(self.end, |(at, _)| *at);
        let is_there = self.ended.is_none() && self.is_online && next >= first && next <= self.next;
        if is_there {
            (self.next, self.acknowledged) = (next, next);
            (self.connection, self.left_ms) = (Some(connection), None);
        }
        is_there
    }

    fn trim(&mut self, kept: u64) {
        while let Some((at, piece)) = self.pieces.front() {
            if at + piece.len() as u64 + kept > self.next {
                return;
            }
            self.pieces.pop_front();
        }
    }

    /// Why the replica must be disconnected, by Redis' rule for output buffers.
    fn exceeded_limit(&mut self, limit: OutputLimit, now_ms: u64) -> Option<String> {
        if now_ms.saturating_sub(self.left_ms.unwrap_or(now_ms)) > DISCONNECTED_MS_MAX {
            return Some("the replica did not reconnect in time".into());
        }
        let unsent = self.end - self.next;
        let over = |bytes: u64| bytes > 0 && unsent > bytes;
        let since = over(limit.soft_bytes).then(|| self.over_soft_since_ms.unwrap_or(now_ms));
        self.over_soft_since_ms = since;
        let is_over =
            since.is_some_and(|at| now_ms.saturating_sub(at) >= limit.soft_seconds * 1000);
        (is_over || over(limit.hard_bytes)).then(|| {
            format!("{unsent} unsent bytes exceed client-output-buffer-limit for replicas")
        })
    }

    fn report(&self, id: &str, now_ms: u64) -> Option<ExternalReplicaReport> {
        let connection = self.connection.as_ref()?;
        Some(ExternalReplicaReport {
            id: id.into(),
            host: connection.host.clone(),
            port: connection.port,
            is_online: self.is_online,
            offset: self.end,
            acknowledged: self.acknowledged,
            silent_seconds: now_ms.saturating_sub(self.acknowledged_ms) / 1000,
            held_bytes: self.pieces.iter().map(|it| it.1.len() as u64).sum(),
            first: self.pieces.front().map_or(self.end, |(at, _)| *at),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: OutputLimit = OutputLimit {
        hard_bytes: 100,
        soft_bytes: 50,
        soft_seconds: 2,
    };

    fn replica_connection(client: u64) -> ReplicaConnection {
        ReplicaConnection {
            client,
            ..ReplicaConnection::default()
        }
    }

    fn taken(stream: &ReplicationStream, client: u64) -> Vec<u8> {
        let mut all = Vec::new();
        while let NextChunk::Bytes(bytes) = stream.take_next(client) {
            all.extend_from_slice(&bytes);
        }
        all
    }

    #[test]
    fn a_replica_resumes_within_the_backlog() {
        let replicas = ExternalReplicas::default();
        let stream = ReplicationStream::new("id".into(), replica_connection(1), 0);
        assert!(replicas.add(stream.clone()));
        stream.add(Bytes::from_static(b"0123"));
        stream.add(Bytes::from_static(b"4567"));
        assert_eq!(taken(&stream, 1), b"01234567");
        stream.leave(1, 10);
        stream.add(Bytes::from_static(b"89"));
        stream.enforce_limits(LIMIT, 4, 20);
        for (id, next) in [("id", 3), ("id", 9), ("di", 6)] {
            assert!(
                replicas
                    .resume(id.as_bytes(), next, replica_connection(2))
                    .is_none(),
                "{next}"
            );
        }
        let again = replicas
            .resume(b"id", 6, replica_connection(2))
            .expect("it is there");
        assert_eq!(taken(&again, 2), b"6789");
        // The old connection may notice only now.
        assert!(matches!(again.take_next(1), NextChunk::Ended(_)));
        again.leave(1, 30);
        assert_eq!(replicas.report(30).len(), 1);
    }

    /// Regression: a replica that had left 32 times within a minute locked all others out.
    #[test]
    fn a_disconnected_replica_gives_way_to_a_new_one() {
        let replicas = ExternalReplicas::default();
        let new = || ReplicationStream::new("id".into(), replica_connection(1), 0);
        let streams = [(); EXTERNAL_REPLICAS_MAX].map(|()| new());
        for stream in &streams {
            assert!(replicas.add(stream.clone()));
            assert!(taken(stream, 1).is_empty());
        }
        assert!(!replicas.add(new()));
        streams[7].leave(1, 10);
        streams[3].leave(1, 20);
        assert!(replicas.add(new()));
        assert!(streams[7].has_ended() && !streams[3].has_ended());
        assert!(replicas.add(new()));
        assert!(!replicas.add(new()));
        assert_eq!(replicas.report(30).len(), EXTERNAL_REPLICAS_MAX);
    }

    #[test]
    fn a_slow_or_disconnected_replica_loses_its_stream() {
        let [slow, lasting, away, early] =
            [(); 4].map(|()| ReplicationStream::new("id".into(), replica_connection(1), 0));
        slow.add(vec![0; 101].into());
        slow.enforce_limits(LIMIT, 0, 0);
        assert!(slow.has_ended());
        lasting.add(vec![0; 60].into());
        lasting.enforce_limits(LIMIT, 0, 0);
        lasting.enforce_limits(LIMIT, 0, 1_999);
        assert!(!lasting.has_ended());
        lasting.enforce_limits(LIMIT, 0, 2_000);
        assert!(lasting.has_ended());
        assert!(taken(&away, 1).is_empty());
        away.leave(1, 0);
        away.enforce_limits(LIMIT, 0, DISCONNECTED_MS_MAX);
        assert!(!away.has_ended());
        away.enforce_limits(LIMIT, 0, DISCONNECTED_MS_MAX + 1);
        assert!(away.has_ended());
        // It has not received the RDB file yet.
        early.leave(1, 0);
        assert!(early.has_ended());
    }
}
