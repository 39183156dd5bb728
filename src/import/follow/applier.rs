//! Applies the source's dump and then its commands, in batches. Decides which commands share a
//! transaction.

use std::borrow::Cow;
use std::io::Read;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringfort_cluster::ShardMap;

use super::batch::CommandBatch;
use super::cluster_side::ClusterSide;
use super::grouped::{ShardGroup, WaitingCommands};
use super::note::is_import_key;
use super::old_server::StreamBegin;
use super::own_data::{self, OwnData};
use super::position::StreamPosition;
use super::spool::{SpoolReader, StreamSpool};
use super::state::{lock, ConnectTo, FollowError, StreamState};
use super::RESHARDED;
use crate::commands::CommandReader;
use crate::deadlines::DeadlineShift;
use crate::field_deadlines::put_off_command;
use crate::indexes::{is_search_command, IndexChange, MissingIndexes};
use crate::link::{put_command, Answer};
use crate::newer_redis::{in_our_words, Wording};
use crate::overwritten::named_keys;
use crate::rdb::{RdbItem, RdbReader};
use crate::send::Import;
use crate::source::ByteSource;
use crate::walk::{selected, sweeping};

/// The limits of one batch. Each shard applies its part of the batch in one transaction.
const BATCH_COMMANDS: usize = 16_000;
const BATCH_BYTES: usize = 4 << 20;
/// How often the position for all shards is checkpointed. A restart re-examines everything after the checkpoint.
const WHOLE_NOTED_EVERY: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How a command is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handling {
    /// Batched with others in a transaction.
    Together,
    Nothing,
    Select,
    Multi,
    Exec,
    /// The source requests an acknowledgement of the offset.
    AnswerWanted,
    /// A Pub/Sub message. Delivery is best effort, as on the source.
    Message,
    /// A change of a search index, which is applied on its own.
    Search,
    /// Gets a transaction of its own, because it uses keys that it does not name.
    Barrier,
    /// Applied on its own, because it changes no keys. It may be applied twice.
    Alone,
    /// Applied on its own, because it affects all keys of one or all databases.
    Flush,
    /// SWAPDB of database 0, which moves the positions away. Applied on its own, and must not be applied twice.
    SwapDatabases,
}

fn handling_of<'a>(name: &[u8], mut arguments: impl Iterator<Item = &'a [u8]>) -> Handling {
    if is_search_command(name) {
        return Handling::Search;
    }
    const LONGEST: usize = 9;
    let mut lower = [0; LONGEST];
    let Some(lower) = lower.get_mut(..name.len()) else {
        return Handling::Together;
    };
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    match &*lower {
        b"ping" | b"cluster" => Handling::Nothing,
        b"replconf" => match arguments
            .next()
            .is_some_and(|word| word.eq_ignore_ascii_case(b"getack"))
        {
            true => Handling::AnswerWanted,
            false => Handling::Nothing,
        },
        b"select" => Handling::Select,
        b"multi" => Handling::Multi,
        b"exec" => Handling::Exec,
        b"publish" | b"spublish" => Handling::Message,
        b"function" | b"script" => Handling::Alone,
        b"flushall" | b"flushdb" => Handling::Flush,
        b"swapdb" if arguments.any(|it| it == b"0") => Handling::SwapDatabases,
        b"sort" | b"swapdb" => Handling::Barrier,
        _ => Handling::Together,
    }
}

/// Applies one source server's stream to the cluster.
pub struct Applier {
    pub cluster: ClusterSide,
    /// Connections for the per-shard transactions, created on first use.
    pub lanes: Vec<ClusterSide>,
    pub connect: ConnectTo,
    pub state: Arc<StreamState>,
    pub begins: Receiver<Result<StreamBegin, FollowError>>,
    /// The cluster's latest shard map, which `cluster` may not have adopted yet.
    pub map: Arc<Mutex<ShardMap>>,
    /// Whether the cluster has no data from this server yet, so that its dump can be loaded.
    pub is_new: bool,
    /// Whether the server has only some of the keys.
    pub is_one_of_several: bool,
    pub shift: DeadlineShift,
    pub missing_indexes: Arc<Mutex<MissingIndexes>>,
    /// Those that the note in the cluster lists.
    pub noted_indexes: Arc<Mutex<MissingIndexes>>,
    /// `None` if the cluster was empty.
    pub own: Option<Arc<OwnData>>,
}

/// Commands that are waiting to be applied.
struct Waiting {
    commands: WaitingCommands,
    messages: CommandBatch,
    reached: StreamPosition,
    /// The spool offset that corresponds to `reached`.
    reached_in_spool: u64,
    /// Set while inside a MULTI/EXEC block of the source.
    begun: Option<Begun>,
    is_answer_wanted: bool,
    noted: Instant,
}

/// An incomplete transaction.
struct Begun {
    /// The number of waiting commands, and the position, before the transaction.
    count: usize,
    reached: StreamPosition,
    /// The shard of its first command.
    shard: Option<usize>,
}

impl Waiting {
    fn is_full(&self) -> bool {
        self.commands.len() >= BATCH_COMMANDS || self.commands.bytes() >= BATCH_BYTES
    }
}

impl Applier {
    /// Runs until it is stopped or cannot continue.
    pub fn run(mut self) -> FollowError {
        loop {
            if self.state.is_stopped.load(Relaxed) {
                return FollowError::Stopped;
            }
            let taken = match self.begins.recv_timeout(POLL_INTERVAL) {
                Ok(Ok(begin)) => self.take(&begin),
                Ok(Err(error)) => return error,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return FollowError::Stopped,
            };
            if let Err(error) = taken {
                return error;
            }
        }
    }

    /// Applies one stream, from its start until the next resynchronization.
    fn take(&mut self, begin: &StreamBegin) -> Result<(), FollowError> {
        self.state.set_spool(&begin.spool);
        let mut source = ByteSource::new(SpoolReader::new(begin.spool.clone()));
        let mut position = StreamPosition {
            id: begin.id.clone(),
            offset: begin.offset,
            database: self.cluster.database(),
            ..StreamPosition::default()
        };
        if begin.has_dump {
            self.state.is_loading.store(true, Relaxed);
            self.state.has_begun.store(true, Relaxed);
            position.database = 0;
            let Some(rest) = self.load(source, &begin.spool)? else {
                self.state.streams_pending.fetch_sub(1, SeqCst);
                return Ok(());
            };
            source = rest;
            self.await_note()?;
            self.cluster.place(&position, true)?;
            self.lanes.clear();
            self.state.is_loading.store(false, Relaxed);
        }
        self.is_new = false;
        self.state.set_applied(begin.offset, source.taken());
        self.state.has_begun.store(true, Relaxed);
        self.state.streams_pending.fetch_sub(1, SeqCst);
        self.follow(source, position, &begin.spool)
    }

    /// Loads the dump and returns the stream that follows it. Returns `None` if the connection broke before the dump
    /// was complete; another dump follows then.
    fn load(
        &mut self,
        source: ByteSource<SpoolReader>,
        spool: &StreamSpool,
    ) -> Result<Option<ByteSource<SpoolReader>>, FollowError> {
        let mut reader = match RdbReader::begin_with(source) {
            Ok(reader) => reader,
            Err(_) if spool.is_closed() => return Ok(None),
            Err(error) => return Err(damaged("the dump of the old server", &error)),
        };
        let (mut import, mut given_up) = (None, Vec::new());
        loop {
            match reader.advance() {
                Ok(true) => {}
                Ok(false) => break,
                Err(_) if spool.is_closed() => return Ok(None),
                Err(error) => return Err(damaged("the dump of the old server", &error)),
            }
            let item = reader.item();
            if matches!(item, RdbItem::Field(..) | RdbItem::SearchIndexes([])) {
                continue;
            }
            let import = match &mut import {
                Some(import) => import,
                none => none.insert(self.begin_import()?),
            };
            if let (RdbItem::Key(key), Some(own)) = (&item, &self.own) {
                given_up.extend(own.give_up(key.database, key.key));
            }
            if given_up.len() >= 1000 {
                self.unlist(&mut given_up)?;
            }
            import.take_item(item)?;
            self.note_loaded(import);
        }
        self.unlist(&mut given_up)?;
        if let Some(import) = &mut import {
            import.settle()?;
            *self.state.tally() = import.tally().clone();
            lock(&self.missing_indexes).extend(std::mem::take(&mut import.missing_indexes));
        } else if !self.is_new {
            return Err(FollowError::Refused(
                "the old server has restarted with no keys. The imported data remains in the cluster. To follow it anyway, empty the cluster with FLUSHALL and start again".into(),
            ));
        }
        Ok(Some(reader.into_source()))
    }

    /// Removes members from the stored list of the cluster's own keys.
    fn unlist(&mut self, members: &mut Vec<Vec<u8>>) -> Result<(), FollowError> {
        if !members.is_empty() {
            self.cluster
                .link
                .insist_in(0, &own_data::change("SREM", members))?;
            members.clear();
        }
        Ok(())
    }

    /// Called when the dump turns out to have data to import.
    fn begin_import(&mut self) -> Result<Import, FollowError> {
        if !self.is_new {
            return Err(FollowError::NeedsFullSync(
                "the old server cannot resume from the import's offset and is starting a full resynchronization"
                    .into(),
            ));
        }
        self.is_new = false;
        let stream = (self.connect)().map_err(FollowError::NeedsFullSync)?;
        Ok(Import::of_followed(stream))
    }

    fn note_loaded(&self, import: &Import) {
        const NOTED_EVERY: u64 = 1024;
        if import.tally().seen().is_multiple_of(NOTED_EVERY) {
            self.state.tally().keys = import.tally().keys;
        }
    }

    fn follow(
        &mut self,
        source: ByteSource<SpoolReader>,
        begin: StreamPosition,
        spool: &StreamSpool,
    ) -> Result<(), FollowError> {
        let before = source.taken();
        let first = begin.offset;
        let mut reader = CommandReader::new(source);
        let mut waiting = Waiting {
            commands: WaitingCommands::new(self.cluster.map().clone()),
            messages: CommandBatch::default(),
            reached: begin,
            reached_in_spool: before,
            begun: None,
            is_answer_wanted: false,
            noted: Instant::now(),
        };
        loop {
            let source = reader.source();
            let is_due = waiting.is_full() || !source.has_some() && !source.stream().has_more();
            if waiting.begun.is_none() && is_due {
                self.carry_out(&mut waiting)?;
                self.follow_splits(&mut waiting)?;
            }
            match reader.advance() {
                Ok(true) => {}
                Ok(false) => return self.carry_out_whole(&mut waiting),
                Err(_) if spool.is_closed() => return self.carry_out_whole(&mut waiting),
                Err(error) => return Err(damaged("the replication stream", &error)),
            }
            let taken = reader.taken();
            self.take_command(&mut waiting, &reader, first + (taken - before))?;
            waiting.reached_in_spool = taken;
        }
    }

    fn take_command<R: Read>(
        &mut self,
        waiting: &mut Waiting,
        command: &CommandReader<R>,
        offset: u64,
    ) -> Result<(), FollowError> {
        let mut words = command.arguments();
        let name = words.next().unwrap_or_default();
        let handling = handling_of(name, words.clone());
        let first = words.next();
        self.make_room(waiting, command, offset);
        match handling {
            // The source is a ringfort cluster with an import of its own.
            Handling::Together if first.is_some_and(|key| is_import_key(waiting.reached.database, key)) => {}
            // A migrating key is added by this stream and deleted by another one, in either order.
            Handling::Together if self.is_one_of_several && command.is_named("RESTORE-ASKING") => {
                return Err(FollowError::Refused(RESHARDED.into()))
            }
            // Redis 8.4 migrates whole slots, and then deletes them from their old master with this command.
            Handling::Together if self.is_one_of_several && command.is_named("TRIMSLOTS") => {
                return Err(FollowError::Refused(RESHARDED.into()))
            }
            Handling::Together => match in_our_words(command) {
                Wording::Nothing => {}
                Wording::Same => {
                    let shards = waiting.commands.shards_of(command.arguments());
                    self.take_together(waiting, &shards, offset, || {
                        let shifted = self.shift.command(command);
                        let shifted = shifted.or_else(|| put_off_command(command));
                        shifted.map_or(Cow::Borrowed(command.bytes()), Cow::Owned)
                    });
                }
                Wording::Other(words) => {
                    let shards = waiting.commands.shards_of(words.iter().copied());
                    self.take_together(waiting, &shards, offset, || {
                        let mut bytes = Vec::new();
                        put_command(&mut bytes, &words);
                        bytes.into()
                    });
                }
            },
            Handling::Nothing => {}
            Handling::AnswerWanted => waiting.is_answer_wanted = true,
            Handling::Select => {
                let database = selected(command).unwrap_or(0);
                self.cluster.link.try_database(database)?;
                waiting.reached.database = database;
            }
            Handling::Multi => {
                waiting.begun = Some(Begun {
                    count: waiting.commands.len(),
                    reached: waiting.reached.clone(),
                    shard: None,
                });
            }
            Handling::Exec => waiting.begun = None,
            Handling::Message => waiting.messages.push(command.bytes()),
            _ if self.own.is_some() && sweeping(command).is_some() => {
                return Err(FollowError::NeedsFullSync(format!(
                    "{} on the old server must not affect the cluster's own keys",
                    String::from_utf8_lossy(name)
                )))
            }
            Handling::Flush if self.is_one_of_several => {
                return Err(FollowError::Refused(format!(
                    "a master of the old cluster was emptied by {}. Applying that here would delete the keys of all its masters. Empty this cluster with FLUSHALL and start again",
                    String::from_utf8_lossy(name)
                )))
            }
            Handling::Barrier => {
                waiting.begun = None;
                self.carry_out(waiting)?;
                let shards = waiting.commands.shards_of(command.arguments());
                self.take_together(waiting, &shards, offset, || command.bytes().into());
                (waiting.reached.offset, waiting.reached_in_spool) = (offset, command.taken());
                self.carry_out(waiting)?;
            }
            Handling::Search | Handling::Alone | Handling::Flush | Handling::SwapDatabases => {
                // Apply the preceding commands first, even if they are part of the same transaction.
                waiting.begun = None;
                self.carry_out(waiting)?;
                self.take_alone(waiting.reached.database, command, handling)?;
                self.await_note()?;
                // The command may have deleted the position keys, or moved them to another database.
                waiting.reached.offset = offset;
                let sweeps = matches!(handling, Handling::Flush | Handling::SwapDatabases);
                self.cluster.place(&waiting.reached, sweeps)?;
                if sweeps {
                    self.lanes.clear();
                }
                self.state.set_applied(offset, command.taken());
            }
        }
        waiting.reached.offset = offset;
        Ok(())
    }

    /// The source lacks the cluster's own keys, so its command must not find them. Deletes those that it writes.
    fn make_room<R: Read>(&self, waiting: &mut Waiting, command: &CommandReader<R>, offset: u64) {
        let Some(own) = &self.own else { return };
        let mut keys = named_keys(waiting.reached.database, command.arguments());
        keys.retain(|key| own.has(key.database, key.name));
        if keys.is_empty() {
            return;
        }
        let shards = waiting.commands.shards_of(command.arguments());
        if self.cluster.has(shards[0], offset) {
            return;
        }
        keys.sort_by_key(|key| !key.is_written);
        for key in keys {
            let mut push = |database, words: &[&[u8]]| {
                let mut bytes = Vec::new();
                put_command(&mut bytes, words);
                waiting.commands.push(&bytes, database, &shards, None);
            };
            if !key.is_written && own.has(key.database, key.name) {
                let reason = "a command of the source has read a key that only the cluster has";
                self.state.tally().refuse(reason, key.name, 1);
            } else if let Some(member) = own.give_up(key.database, key.name) {
                push(key.database, &[b"UNLINK", key.name]);
                push(0, &own_data::change("SREM", &[member]));
            }
        }
    }

    /// `bytes` produces the encoded command. It is lazy, because some commands are skipped.
    fn take_together<'a>(
        &self,
        waiting: &mut Waiting,
        shards: &[usize],
        offset: u64,
        bytes: impl FnOnce() -> Cow<'a, [u8]>,
    ) {
        let with = waiting.begun.as_mut();
        let with = with.map(|begun| *begun.shard.get_or_insert(shards[0]));
        // Skip what this shard has already applied: before a restart, it may have been ahead of the others.
        if !self.cluster.has(shards[0], offset) {
            let database = waiting.reached.database;
            waiting.commands.push(&bytes(), database, shards, with);
        }
    }

    fn take_alone<R: Read>(
        &mut self,
        database: u64,
        command: &CommandReader<R>,
        handling: Handling,
    ) -> Result<(), FollowError> {
        if handling == Handling::Search {
            return self.change_index(&IndexChange::new(database, command.arguments()));
        }
        if handling == Handling::Flush {
            lock(&self.missing_indexes).flush(command.is_named("FLUSHDB").then_some(database));
        }
        let mut words: Vec<&[u8]> = command.arguments().collect();
        let may_repeat = handling != Handling::SwapDatabases;
        if command.is_named("FUNCTION") && !self.adapt_function(&mut words)? {
            return Ok(());
        }
        let mut alone = CommandBatch::default();
        alone.push_words(&words);
        self.cluster
            .carry_out_alone(&alone.bytes, database, may_repeat)?;
        if let (Handling::SwapDatabases, [_, one, other]) = (handling, &words[..]) {
            // SWAPDB has moved the import's own keys along with the others.
            let moved_to = match (*one == b"0", *other == b"0") {
                (true, false) => other,
                (false, true) => one,
                _ => return Ok(()),
            };
            if let Ok(moved_to) = String::from_utf8_lossy(moved_to).parse() {
                self.cluster.remove_own_from(moved_to)?;
            }
        }
        Ok(())
    }

    /// Makes a FUNCTION command repeatable, and keeps it from flushing the cluster's own libraries. Returns whether to send it.
    fn adapt_function(&mut self, words: &mut Vec<&[u8]>) -> Result<bool, FollowError> {
        let is = |at: usize, word: &[u8]| {
            words
                .get(at)
                .is_some_and(|it| it.eq_ignore_ascii_case(word))
        };
        let (is_flush, restore_flushes) = (is(1, b"FLUSH"), is(1, b"RESTORE") && is(3, b"FLUSH"));
        if is(1, b"LOAD") && words.len() == 3 {
            words.insert(2, b"REPLACE");
        }
        let Some(own) = self.own.as_ref().filter(|_| is_flush || restore_flushes) else {
            return Ok(true);
        };
        self.cluster
            .link
            .insist_on(|link| own.remove_imported_libraries(link).map(|()| Answer::Done))?;
        if restore_flushes {
            words[3] = b"REPLACE";
        }
        Ok(restore_flushes)
    }

    fn change_index(&mut self, change: &IndexChange) -> Result<(), FollowError> {
        if lock(&self.missing_indexes).absorbs(change) {
            return Ok(());
        }
        let answer = self
            .cluster
            .link
            .insist_in(change.database, &change.words())?;
        lock(&self.missing_indexes).note(change, &answer, &mut self.state.tally());
        Ok(())
    }

    /// Waits until the note lists the missing indexes. A restart does not read again what lies before the stored position.
    fn await_note(&self) -> Result<(), FollowError> {
        while *lock(&self.missing_indexes) != *lock(&self.noted_indexes) {
            self.cluster.link.go_on()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Applies the waiting commands, except those of an incomplete transaction.
    fn carry_out_whole(&mut self, waiting: &mut Waiting) -> Result<(), FollowError> {
        if let Some(begun) = waiting.begun.take() {
            waiting.commands.truncate(begun.count);
            waiting.reached = begun.reached;
        }
        self.carry_out(waiting)?;
        // Checkpoint, so that the next start has less to re-examine.
        self.cluster.note_whole(&waiting.reached)
    }

    /// Applies the groups concurrently, one per lane at a time.
    fn carry_out_groups(
        &mut self,
        groups: &[ShardGroup],
        reached: &StreamPosition,
    ) -> Result<(), FollowError> {
        if self.lanes.is_empty() {
            self.lanes = self.cluster.lanes();
        }
        let count = self.lanes.len();
        let mut left: Vec<&ShardGroup> = groups.iter().collect();
        while !left.is_empty() {
            let mut begun = Vec::new();
            let mut is_taken = vec![false; count];
            let mut later = Vec::new();
            for group in left {
                let lane = group.shards[0] % count;
                if std::mem::replace(&mut is_taken[lane], true) {
                    later.push(group);
                    continue;
                }
                let next = group.shards[0];
                let sent = self.lanes[lane].begin(&group.batch, &group.shards, reached, next)?;
                begun.push((lane, group, sent));
            }
            for (lane, group, sent) in begun {
                let noted = self.lanes[lane].finish(&group.batch, &group.shards, reached, sent)?;
                for shard in &group.shards {
                    self.lanes[*shard % count].hear(*shard, &noted);
                }
            }
            left = later;
        }
        Ok(())
    }

    fn carry_out(&mut self, waiting: &mut Waiting) -> Result<(), FollowError> {
        let offset = waiting.reached.offset;
        if offset != self.state.applied.load(Relaxed) {
            // After a failover the stream has a new replication id, and the server soon forgets the old one.
            waiting.reached.id = self.state.id();
            self.carry_out_groups(&waiting.commands.groups(), &waiting.reached)?;
            self.state.tally().commands += waiting.commands.len() as u64;
            waiting.commands.clear();
            if !waiting.messages.is_empty() {
                self.cluster.link.mention(&waiting.messages);
                waiting.messages.clear();
            }
            if waiting.noted.elapsed() > WHOLE_NOTED_EVERY {
                self.cluster.note_whole(&waiting.reached)?;
                waiting.noted = Instant::now();
            }
            self.state.set_applied(offset, waiting.reached_in_spool);
        }
        if std::mem::take(&mut waiting.is_answer_wanted) {
            self.state.wants_answer.store(true, Relaxed);
        }
        Ok(())
    }

    /// Switches to the latest shard map. No commands may be waiting.
    fn follow_splits(&mut self, waiting: &mut Waiting) -> Result<(), FollowError> {
        let map = lock(&self.map).clone();
        if self.cluster.can_adopt(&map, waiting.reached.offset) {
            let lanes = std::mem::take(&mut self.lanes);
            self.cluster.adopt(map.clone(), &lanes, &waiting.reached)?;
            waiting.commands = WaitingCommands::new(map);
        }
        Ok(())
    }
}

fn damaged(what: &str, error: &dyn std::fmt::Display) -> FollowError {
    FollowError::Refused(format!("{what} is {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_goes_its_way_whatever_letters_it_has() {
        for (name, word, handling) in [
            ("SET", Some("k"), Handling::Together),
            ("restore-asking-and-more", None, Handling::Together),
            ("PING", None, Handling::Nothing),
            ("FT._CREATEIFNX", Some("idx"), Handling::Search),
            ("Replconf", Some("GETACK"), Handling::AnswerWanted),
            ("REPLCONF", Some("x"), Handling::Nothing),
            ("multi", None, Handling::Multi),
            ("FLUSHALL", None, Handling::Flush),
            ("SPUBLISH", Some("c"), Handling::Message),
            ("SWAPDB", Some("0"), Handling::SwapDatabases),
            ("SWAPDB", Some("1"), Handling::Barrier),
        ] {
            let found = handling_of(name.as_bytes(), word.map(str::as_bytes).into_iter());
            assert_eq!(found, handling, "{name}");
        }
    }
}
