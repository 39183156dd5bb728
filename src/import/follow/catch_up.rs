//! The source's side of a cut-over: verifies that the followed servers are the ones that take writes, pauses them, and decides when the cluster has caught
//! up. Writes nothing to the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::masters::{self, ask_text, OldMaster};
use super::state::StreamState;
use super::{now, ConnectAt, ANSWER_WITHIN};
use crate::evictions::info_field;
use crate::link::{Answer, ServerLink};

const VERIFY_EVERY: Duration = Duration::from_secs(1);
/// The offset of a ringfort node includes an acknowledged write only once its replication stream has it, which may take this long.
const OFFSET_LAG: Duration = Duration::from_secs(1);
/// A replication stream that stays broken for this long fails the cut-over.
const RECONNECT_WITHIN: Duration = Duration::from_secs(15);

const FORCE_HINT: &str =
    "If it is gone for good, finish with the data received so far: ringfort import --cut-over --force";

/// What a server reports about its writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceState {
    /// Servers before Redis 4.0 report none.
    replication_id: Option<String>,
    pub offset: u64,
    /// The number of changes since the last save, and two fields that identify that save.
    changes: Option<[String; 3]>,
    /// The master's address, if the server is a replica.
    replica_of: Option<String>,
    is_ringfort: bool,
}

impl SourceState {
    /// # Errors
    /// The server does not report its replication offset.
    pub fn read(link: &mut ServerLink) -> Result<Self, String> {
        let info = ask_text(link, &[b"INFO"])?;
        let field = |name| info_field(&info, name);
        let text = |name| field(name).unwrap_or_default().to_string();
        let offset = field("master_repl_offset").and_then(|offset| offset.parse().ok());
        // A ringfort node counts the changes of its own replicas only.
        let changes = field("rdb_changes_since_last_save");
        let is_ringfort = field("ringfort_version").is_some();
        let changes = changes.filter(|_| !is_ringfort);
        let is_replica = field("role").is_some_and(|role| role != "master");
        Ok(Self {
            replication_id: field("master_replid").map(str::to_string),
            offset: offset.ok_or("the old server does not report its replication offset")?,
            changes: changes
                .map(|count| [count.into(), text("rdb_last_save_time"), text("rdb_saves")]),
            replica_of: is_replica
                .then(|| format!("{}:{}", text("master_host"), text("master_port"))),
            is_ringfort,
        })
    }

    /// Pings, expiries and the messages of Sentinel advance the offset too, but do not count as changes.
    fn has_writes_since(&self, earlier: &Self) -> bool {
        let is_unchanged = self.changes.is_some() && self.changes == earlier.changes;
        !is_unchanged && !are_pings(self.offset.saturating_sub(earlier.offset))
    }

    /// Offsets are comparable only within one replication id: a restarted server counts from 0.
    fn is_streamed_by(&self, stream: &StreamState) -> bool {
        let id = self.replication_id.as_ref();
        id.is_none_or(|id| *id == stream.id())
    }
}

/// A server pings its replicas every ten seconds.
fn are_pings(bytes: u64) -> bool {
    const PING_BYTES: u64 = 14;
    bytes.is_multiple_of(PING_BYTES) && bytes < 100 * PING_BYTES
}

/// A cut-over in progress.
pub struct SourceCutOver {
    connect: ConnectAt,
    masters: Vec<OldMaster>,
    /// The state of each master at `moment_ms`, which the cluster has to reach.
    targets: Vec<SourceState>,
    /// Unix time.
    pub moment_ms: u64,
    pause_ends: Option<Instant>,
    /// When to record the offsets again, if they may lag.
    offsets_final: Option<Instant>,
    verified: Instant,
    streaming: Instant,
}

impl SourceCutOver {
    /// Verifies the masters. Does not pause them yet.
    ///
    /// # Errors
    /// A master is unreachable, is a replica, or disagrees about the slots.
    pub fn verify_source(connect: &ConnectAt, masters: Vec<OldMaster>) -> Result<Self, String> {
        let mut catch_up = Self {
            connect: connect.clone(),
            masters,
            targets: Vec::new(),
            moment_ms: 0,
            pause_ends: None,
            offsets_final: None,
            verified: Instant::now(),
            streaming: Instant::now(),
        };
        catch_up.targets = catch_up.inspect()?;
        Ok(catch_up)
    }

    /// Pauses writes on all masters, unless `pause` is zero, and records their offsets.
    ///
    /// # Errors
    /// As for [`verify_source`](Self::verify_source), or a master refuses the pause. Call [`abort`](Self::abort) then.
    pub fn start(&mut self, pause: Duration) -> Result<(), String> {
        if !pause.is_zero() {
            let links = self.masters.iter().map(|master| self.open(master));
            let links = links.collect::<Result<Vec<_>, _>>()?;
            self.pause_ends = Instant::now().checked_add(pause);
            let ms = pause.as_millis().to_string();
            for mut link in links {
                let answer = link.ask(&[b"CLIENT", b"PAUSE", ms.as_bytes(), b"WRITE"]);
                if let Answer::Error(error) = answer.map_err(|error| error.to_string())? {
                    return Err(format!(
                        "the old server refuses to pause writes: {error}. Redis before 6.2 cannot: stop the writers yourself, and leave out --pause"
                    ));
                }
            }
        }
        self.moment_ms = now().as_millis() as u64;
        self.targets = self.inspect()?;
        let may_lag = self.targets.iter().any(|target| target.changes.is_none());
        let lag = self
            .pause_left()
            .map_or(OFFSET_LAG, |left| OFFSET_LAG.min(left / 2));
        self.offsets_final = may_lag.then(|| Instant::now() + lag);
        (self.verified, self.streaming) = (Instant::now(), Instant::now());
        Ok(())
    }

    /// Returns whether the cluster has everything up to the recorded offsets. `streams` are in the order of the masters.
    ///
    /// # Errors
    /// The cut-over can no longer succeed. Call [`abort`](Self::abort) then.
    pub fn poll(&mut self, streams: &[Arc<StreamState>]) -> Result<bool, String> {
        if let Some(due) = self.offsets_final {
            if Instant::now() < due {
                return Ok(false);
            }
            (self.targets, self.offsets_final) = (self.inspect_unchanged()?, None);
        }
        let pairs = || self.targets.iter().zip(streams);
        let is_streaming = pairs()
            .all(|(target, stream)| target.is_streamed_by(stream) && !stream.is_source_gone());
        let is_reached = pairs().all(|(target, stream)| {
            target.is_streamed_by(stream) && stream.has_applied(target.offset)
        });
        if is_streaming {
            self.streaming = Instant::now();
        }
        if is_reached || self.verified.elapsed() >= VERIFY_EVERY {
            let states = self.inspect_unchanged()?;
            self.verified = Instant::now();
            let mut pairs = states.iter().zip(&self.targets);
            if self.pause_ends.is_some() && pairs.any(|(now, then)| now.has_writes_since(then)) {
                return Err(match self.pause_left() {
                    Some(Duration::ZERO) => "the pause ran out before the cluster had caught up, and the old server takes writes again. Repeat with a longer --pause",
                    _ => "the old server takes writes despite the pause. Another client has lifted it, or it is a ringfort cluster without `admin-scope cluster`",
                }
                .into());
            }
        }
        if !is_reached && self.streaming.elapsed() > RECONNECT_WITHIN {
            let trouble = streams.iter().find_map(|stream| stream.trouble());
            let trouble = trouble.unwrap_or_else(|| {
                "the address now leads to a server with another replication id".into()
            });
            return Err(format!(
                "the replication stream is interrupted ({trouble}). {FORCE_HINT}"
            ));
        }
        Ok(is_reached)
    }

    /// Lets the writers of the old server continue.
    pub fn abort(self) {
        if self.pause_left().is_none_or(|left| left.is_zero()) {
            return;
        }
        for mut link in self.masters.iter().flat_map(|master| self.open(master)) {
            // Best effort: the pause also ends by itself.
            let _ = link.ask(&[b"CLIENT", b"UNPAUSE"]);
        }
    }

    /// `None` without a pause.
    pub fn pause_left(&self) -> Option<Duration> {
        let ends = self.pause_ends?;
        Some(ends.saturating_duration_since(Instant::now()))
    }

    /// Whether [`missed_bytes`](Self::missed_bytes) can be used. A ringfort node has an offset only while its replica
    /// is connected.
    pub fn keeps_offsets(&self) -> bool {
        !self.targets.iter().any(|target| target.is_ringfort)
    }

    /// The bytes of writes that the masters have accepted beyond what the stopped `streams` had applied.
    ///
    /// # Errors
    /// That cannot be determined any more.
    pub fn missed_bytes(&self, streams: &[Arc<StreamState>]) -> Result<u64, String> {
        let states = self.inspect_unchanged()?;
        let all = states.iter().zip(&self.targets).zip(streams);
        let written = all.filter(|((now, then), _)| now.has_writes_since(then));
        let missed =
            written.map(|((now, _), stream)| now.offset.saturating_sub(stream.applied_offset()));
        Ok(missed.filter(|bytes| !are_pings(*bytes)).sum())
    }

    fn open(&self, master: &OldMaster) -> Result<ServerLink, String> {
        let stream = master.connect(&self.connect, ANSWER_WITHIN);
        stream.map(ServerLink::new).map_err(|error| {
            format!(
                "the old server is unreachable, so writes may be missing: {error}. {FORCE_HINT}"
            )
        })
    }

    /// As [`inspect`](Self::inspect), and no master may have restarted or failed over since the offsets were recorded.
    fn inspect_unchanged(&self) -> Result<Vec<SourceState>, String> {
        let states = self.inspect()?;
        for ((now, then), master) in states.iter().zip(&self.targets).zip(&self.masters) {
            if now.replication_id != then.replication_id || now.offset < then.offset {
                return Err(format!(
                    "{master} restarted or failed over during the cut-over"
                ));
            }
        }
        Ok(states)
    }

    fn inspect(&self) -> Result<Vec<SourceState>, String> {
        let inspect = |master: &OldMaster| {
            let mut link = self.open(master)?;
            let state = SourceState::read(&mut link)?;
            // Each master is asked: only a node itself reports the slots that it is migrating, and a deposed master may not know yet.
            if master.is_in_cluster() {
                let view = masters::find(&mut link, &master.host, master.port)?;
                let owner = |master: &OldMaster| (master.id.clone(), master.slots.clone());
                if !view.iter().map(owner).eq(self.masters.iter().map(owner)) {
                    return Err(format!("the slots of the old cluster have changed owner according to {master}, by a failover or a resharding"));
                }
            }
            match &state.replica_of {
                Some(other) => Err(format!(
                    "{master} is a replica of {other}, which takes the writes and would not be paused or checked. Follow that master first: `ringfort import redis://{other}` or REPLICAOF continues from the current offset"
                )),
                None => Ok(state),
            }
        };
        self.masters.iter().map(inspect).collect()
    }
}
