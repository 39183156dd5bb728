//! Produces one replica's stream. It holds every entry after the copy, in each group's order. Any
//! gap ends the stream and forces a full resync; data is never skipped silently.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ringfort_backup::{ClusterNodes, Nodes};
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{Epoch, GroupId};
use ringfort_commands::ReplconfOptions;
use ringfort_node::changefeed::feed::FedEntry;
use ringfort_node::changefeed::psync::{RdbFile, ReplicationStream};
use ringfort_node::changefeed::split_record::SplitRecord;
use ringfort_node::group::propagation::{writes_in, PropagatedWrite};
use ringfort_node::scripting::functions::codes_in;
use ringfort_node::search::{stored_definitions, StoredDefinition};
use ringfort_node::steady_clock;

use super::copy::{make, without_keys, FullCopy};
use super::feeds::EffectFeeds;
use super::merge::{bytes_of, join_source};
use super::redis_7_0::downgrade;
use super::rewrite::{put, without_flags};
use super::{indexes, StreamError};

/// How long to wait for entries before the periodic checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PING_INTERVAL: Duration = Duration::from_secs(10);

pub fn run(
    nodes: &ClusterNodes,
    traits: &ReplconfOptions,
    stream: &ReplicationStream,
) -> Result<(), StreamError> {
    if traits.leaves_keys {
        check_functions_are_current(nodes)?;
    }
    let known = codes_in(&nodes.node.topology.current());
    if traits.takes_data_alone {
        let copy = match traits.leaves_keys {
            true => without_keys(traits, &known)?,
            false => make(nodes, traits, stream.end_flag())?.copy,
        };
        stream.put_copy(copy);
        return Ok(());
    }
    let (mut feeds, reached) = EffectFeeds::begin(nodes)?;
    let mut writer = StreamWriter {
        nodes,
        traits,
        stream,
        reached,
        database: None,
        functions: known,
        indexes: Vec::new(),
        epoch: Epoch::ZERO,
        out: Vec::new(),
    };
    let copy = match traits.leaves_keys {
        true => without_keys(traits, &writer.functions)?,
        false => writer.full_sync(&mut feeds)?,
    };
    stream.put_copy(copy);
    writer.stream_changes(&mut feeds)
}

/// They come from this node's topology. A copy with keys confirms its own position.
fn check_functions_are_current(nodes: &ClusterNodes) -> Result<(), StreamError> {
    let confirmed = nodes.confirm()?.groups;
    match confirmed.iter().any(|it| it.group == META_GROUP.0) {
        true => Ok(()),
        false => Err(StreamError::Feed(
            "this node does not reach the leader of the meta group".into(),
        )),
    }
}

struct StreamWriter<'a> {
    nodes: &'a ClusterNodes,
    traits: &'a ReplconfOptions,
    stream: &'a ReplicationStream,
    /// Each group's last entry in the stream.
    reached: BTreeMap<GroupId, u64>,
    /// The selected database.
    database: Option<u16>,
    /// The libraries that the replica has.
    functions: Vec<Vec<u8>>,
    /// The search indexes and aliases that it has.
    indexes: Vec<StoredDefinition>,
    epoch: Epoch,
    out: Vec<u8>,
}

impl StreamWriter<'_> {
    /// Makes the copy, and buffers the entries that arrive meanwhile.
    fn full_sync(&mut self, feeds: &mut EffectFeeds) -> Result<RdbFile, StreamError> {
        let stop = AtomicBool::new(false);
        let mut waiting = VecDeque::new();
        let (nodes, traits) = (self.nodes, self.traits);
        let made: Result<FullCopy, StreamError> = std::thread::scope(|scope| {
            let making = scope.spawn(|| make(nodes, traits, &stop));
            let gathered = self.buffer_entries(feeds, &mut waiting, || making.is_finished());
            // Without those entries the copy is useless.
            stop.store(gathered.is_err(), Relaxed);
            let made = making.join();
            gathered?;
            made.map_err(|_| StreamError::Feed("the full sync panicked".into()))?
                .map_err(StreamError::Copy)
        });
        let made = made?;
        // The copy may have groups that split off while it was made.
        self.reached.extend(made.reached);
        // It also has every change of a group whose join it includes.
        for fed in waiting.iter().rev() {
            let is_included = self.reached.get(&fed.group) >= Some(&fed.entry.index.0);
            self.reached.extend(
                join_source(fed)
                    .filter(|_| is_included)
                    .map(|it| (it, u64::MAX)),
            );
        }
        self.functions = made.functions;
        // Redis ignores the indexes in the copy.
        if traits.is_ringfort {
            self.indexes = made.indexes;
        }
        for fed in waiting {
            self.take(&fed)?;
        }
        self.flush();
        Ok(made.copy)
    }

    /// Buffers entries until the copy is done, up to the replica's output buffer limit.
    fn buffer_entries(
        &self,
        feeds: &mut EffectFeeds,
        waiting: &mut VecDeque<FedEntry>,
        is_made: impl Fn() -> bool,
    ) -> Result<(), StreamError> {
        let mut bytes = 0;
        while !is_made() {
            for fed in feeds.next(POLL_INTERVAL)? {
                bytes += bytes_of(&fed) as u64;
                waiting.push_back(fed);
            }
            self.check_alive()?;
            let settings = self.nodes.node.settings.live();
            let bytes_max = settings.client_output_buffer_limit.replica.hard_bytes;
            if bytes_max > 0 && bytes > bytes_max {
                return Err(StreamError::Feed(format!(
                    "{bytes} bytes of changes during the full sync exceed client-output-buffer-limit for replicas"
                )));
            }
        }
        Ok(())
    }

    fn check_alive(&self) -> Result<(), StreamError> {
        if self.stream.has_ended() {
            return Err(StreamError::Ended);
        }
        match self.nodes.node.settings.live().serve_replicas {
            true => Ok(()),
            false => Err(StreamError::Feed("serve-replicas is off".into())),
        }
    }

    fn stream_changes(&mut self, feeds: &mut EffectFeeds) -> Result<(), StreamError> {
        let mut pinged = Instant::now();
        loop {
            for fed in feeds.next(POLL_INTERVAL)? {
                self.take(&fed)?;
            }
            self.sync_definitions()?;
            if pinged.elapsed() >= PING_INTERVAL {
                pinged = Instant::now();
                put(&mut self.out, &[b"PING"]);
            }
            self.flush();
            self.check_alive()?;
            let live = self.nodes.node.settings.live();
            let limit = live.client_output_buffer_limit.replica;
            let kept = live.repl_backlog_size_bytes;
            self.stream.enforce_limits(limit, kept, steady_clock().0);
        }
    }

    /// Appends a group's next entry, and skips those that the copy covers.
    fn take(&mut self, fed: &FedEntry) -> Result<(), StreamError> {
        let index = fed.entry.index.0;
        if SplitRecord::of(fed).is_some() {
            self.reached.entry(fed.group).or_insert(index);
            return Ok(());
        }
        let reached = self.reached.entry(fed.group).or_default();
        if index <= *reached {
            return Ok(());
        }
        if index != *reached + 1 {
            return Err(StreamError::Feed(format!(
                "group {}: entry {index} does not follow entry {reached}",
                fed.group
            )));
        }
        *reached = index;
        if join_source(fed).is_some() {
            return Ok(());
        }
        for write in writes_in(&fed.entry.data) {
            let write = write.map_err(|_| {
                StreamError::Feed(
                    "too many keys were removed at once; a full resync is faster".into(),
                )
            })?;
            let plain = match self.traits.is_ringfort {
                true => None,
                false => without_flags(write.bytes),
            };
            let write = PropagatedWrite {
                bytes: plain.as_deref().unwrap_or(write.bytes),
                ..write
            };
            match self.traits.is_old() {
                false => self.put_write(&write),
                true => {
                    let (bytes, commands) = downgrade(write.bytes)?;
                    self.put_write(&PropagatedWrite {
                        commands,
                        bytes: &bytes,
                        ..write
                    });
                }
            }
        }
        Ok(())
    }

    /// Several commands of one write are wrapped in MULTI and EXEC.
    fn put_write(&mut self, write: &PropagatedWrite<'_>) {
        if write.commands == 0 {
            return;
        }
        self.select(write.database);
        if write.commands == 1 {
            return self.out.extend_from_slice(write.bytes);
        }
        put(&mut self.out, &[b"MULTI"]);
        self.out.extend_from_slice(write.bytes);
        put(&mut self.out, &[b"EXEC"]);
    }

    fn select(&mut self, database: u16) {
        if self.database.replace(database) != Some(database) {
            put(&mut self.out, &[b"SELECT", database.to_string().as_bytes()]);
        }
    }

    /// Functions and search indexes are stored in the topology, not in the groups.
    fn sync_definitions(&mut self) -> Result<(), StreamError> {
        let topology = self.nodes.node.topology.current();
        if topology.epoch == self.epoch {
            return Ok(());
        }
        self.epoch = topology.epoch;
        if !self.traits.leaves_functions {
            self.sync_functions(codes_in(&topology));
        }
        if self.traits.takes_indexes() {
            let now = stored_definitions(&topology.indexes).map_err(|it| it.to_string())?;
            for (database, command) in indexes::changes(&self.indexes, &now) {
                self.select(database);
                put(
                    &mut self.out,
                    &Vec::from_iter(command.iter().map(Vec::as_slice)),
                );
            }
            self.indexes = now;
        }
        Ok(())
    }

    fn sync_functions(&mut self, now: Vec<Vec<u8>>) {
        if now == self.functions {
            return;
        }
        put(&mut self.out, &[b"FUNCTION", b"FLUSH"]);
        for code in &now {
            put(&mut self.out, &[b"FUNCTION", b"LOAD", code]);
        }
        self.functions = now;
    }

    fn flush(&mut self) {
        if !self.out.is_empty() {
            let out = std::mem::take(&mut self.out);
            self.stream.add(out.into());
        }
    }
}
