//! Sends the keys and commands of files to the target and counts the outcomes.

#[cfg(test)]
mod tests;

use crate::error::ImportError;
use std::collections::HashSet;
use std::hash::BuildHasher;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use ringfort_store::rdb::{seal_value, string_in};

use crate::commands::CommandReader;
use crate::deadlines::DeadlineShift;
use crate::evictions::EvictionWatch;
use crate::field_deadlines::{put_off_command, put_off_value};
use crate::follow::is_import_key;
use crate::indexes::{is_search_command, IndexChange, MissingIndexes};
use crate::link::{key_of, put_command, put_number, put_word, Answer, Duplex, SentAs, ServerLink};
use crate::newer_redis::{in_our_words, Wording};
use crate::one_database::{self, Filtered};
use crate::parts::StagedKey;
use crate::pipelined_sender::{put_item, put_set, PipelinedSender};
use crate::rdb::{RdbIndex, RdbItem, RdbKey, RdbValue};
use crate::stored_ttls::TtlShift;
use crate::tally::{shown, ImportTally};
use crate::walk::{selected, sweeping, FileItem, FilesReader, FilesView};
use crate::{overwritten, scan};

/// Progress is reported each time this many items have been sent.
const PROGRESS_INTERVAL: u64 = 4096;
/// The maximum size of an argument in a request.
const ARGUMENT_BYTES_MAX: usize = 512 << 20;

/// Which keys to import, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportOptions {
    /// Whether existing keys are overwritten.
    pub replaces: bool,
    /// Import only this database.
    pub database: Option<u64>,
    /// Import only keys with this prefix.
    pub prefix: Vec<u8>,
}

/// An import in progress.
pub struct Import {
    sender: PipelinedSender,
    options: ImportOptions,
    database: Option<u64>,
    /// The selected database and the error, if the cluster refused to select it.
    refused_database: Option<(u64, String)>,
    open: Option<StagedKey>,
    /// Set if commands follow, which may need keys that have expired.
    shift: Option<DeadlineShift>,
    /// Whether the expiry time of a hash field was deferred too.
    has_deferred_fields: bool,
    /// If the cluster has other keys: the hashes of the names whose expiry times may be deferred. Those of the others may only look so.
    deferred_names: Option<HashSet<u64>>,
    evictions: EvictionWatch,
    was_empty: bool,
    /// Whether the keys that commands write hold nothing from before the import.
    may_replay: bool,
    has_commands: bool,
    /// Whether the files were scanned in advance.
    is_checked: bool,
    /// Whether an existing search index gets the source's definition.
    replaces_indexes: bool,
    pub(crate) missing_indexes: MissingIndexes,
}

impl Import {
    /// `view` is the result of [`check`](crate::check), if it was run.
    ///
    /// # Errors
    /// If the connection is lost, or the files' contents may not be imported into a non-empty cluster.
    pub fn begin(
        stream: Box<dyn Duplex>,
        options: ImportOptions,
        view: Option<&FilesView>,
    ) -> Result<Self, ImportError> {
        let mut link = ServerLink::new(stream);
        let was_empty = scan::databases(&mut link)?.is_empty();
        let mut import = Self {
            sender: PipelinedSender::new(link, options.replaces),
            replaces_indexes: options.replaces,
            missing_indexes: MissingIndexes::default(),
            options,
            database: None,
            refused_database: None,
            open: None,
            shift: None,
            has_deferred_fields: false,
            deferred_names: None,
            evictions: EvictionWatch::default(),
            was_empty,
            may_replay: was_empty,
            has_commands: false,
            is_checked: view.is_some(),
        };
        if view.is_some_and(|view| view.commands > 0) {
            import.expect_commands()?;
        }
        import.refuse_sweeping(view.and_then(|view| view.sweeping))?;
        import.count_evictions()?;
        Ok(import)
    }

    /// An import for the initial dump of a live import. It overwrites existing keys, and no key expires until the
    /// source deletes it.
    pub(crate) fn of_followed(stream: Box<dyn Duplex>) -> Self {
        Self {
            sender: PipelinedSender::new(ServerLink::new(stream), true),
            options: ImportOptions {
                replaces: true,
                ..ImportOptions::default()
            },
            database: None,
            refused_database: None,
            open: None,
            shift: Some(DeadlineShift::of_all()),
            has_deferred_fields: false,
            deferred_names: None,
            evictions: EvictionWatch::default(),
            was_empty: false,
            may_replay: false,
            has_commands: true,
            is_checked: true,
            replaces_indexes: false,
            missing_indexes: MissingIndexes::default(),
        }
    }

    /// Sends everything. `progress` receives the tally and the number of bytes read from the files.
    ///
    /// # Errors
    /// If a file is corrupt or the connection is lost. What was sent before that remains in the cluster.
    pub fn run(
        &mut self,
        files: Vec<PathBuf>,
        last_ends: Option<u64>,
        progress: &mut dyn FnMut(&ImportTally, u64),
    ) -> Result<(), ImportError> {
        let may_have_commands = self.has_commands || !self.is_checked;
        if may_have_commands && self.options.replaces && !self.was_empty {
            self.delete_overwritten(&files, last_ends)?;
        }
        let mut reader = FilesReader::new(files, last_ends);
        let done = match self.send_all(&mut reader, progress) {
            Err(ImportError::File(error)) if error.is_cut_off() && reader.files_left() == 0 => {
                let remark = format!("{error}. Everything before that point was imported");
                self.sender.tally().remark(remark);
                Err(None)
            }
            Err(ImportError::Connection(error)) => return Err(error.into()),
            done => done.map_err(Some),
        };
        self.sender.settle()?;
        if let Some(open) = self.open.take() {
            open.refuse(&mut self.sender, "the file ends within the value")?;
        }
        if self.has_commands {
            if done.is_err() {
                // The input may have ended in the middle of a transaction.
                self.sender.link().ask(&[b"DISCARD"])?;
            }
            // Do this even if a file is corrupt: no key may keep a deferred expiry time.
            self.restore_ttls()?;
        }
        self.refuse_missing_indexes()?;
        self.count_evictions()?;
        progress(self.sender.seen(), reader.taken());
        match done {
            Err(Some(error)) => Err(error),
            Ok(()) | Err(None) => Ok(()),
        }
    }

    /// Counts the keys that were evicted since the import began. Nothing tells whether they were imported ones.
    ///
    /// # Errors
    /// If the connection is lost.
    pub fn count_evictions(&mut self) -> Result<(), ImportError> {
        self.sender.tally().evicted += self.evictions.poll(self.sender.link())?;
        Ok(())
    }

    /// Commands build on the value that they find, so the keys that they write must start as in the source: missing, or as its dump
    /// has them. Otherwise a repeated import would push every element twice.
    fn delete_overwritten(
        &mut self,
        files: &[PathBuf],
        last_ends: Option<u64>,
    ) -> Result<(), ImportError> {
        // A pipe can be read only once. Commands in it are refused.
        if !self.options.prefix.is_empty() || !files.iter().all(|file| file.is_file()) {
            return Ok(());
        }
        overwritten::for_each(files, last_ends, &mut |database, key| {
            if !self.is_wanted(database) {
                return Ok(());
            }
            self.select(database)?;
            match self.refused_database {
                Some(_) => Ok(()),
                None => (self.sender).send(SentAs::Part, |out| put_command(out, &[b"UNLINK", key])),
            }
        })?;
        self.sender.settle()?;
        self.may_replay = true;
        match self.sender.take_part_error() {
            Some(error) => Err(ImportError::Refused(format!(
                "the keys to replace cannot be deleted: {error}"
            ))),
            None => Ok(()),
        }
    }

    /// Retries while a shard is unavailable.
    fn restore_ttls(&mut self) -> Result<(), ImportError> {
        const TRIES_MAX: usize = 30;
        let names = self.deferred_names.as_ref();
        let covers = |key: &[u8]| names.is_none_or(|it| it.contains(&it.hasher().hash_one(key)));
        let mut shift = TtlShift::restoring(self.has_deferred_fields, &covers);
        for _ in 0..TRIES_MAX {
            if shift.run(self.sender.link())? {
                return Ok(());
            }
            std::thread::sleep(std::time::Duration::from_secs(1));
        }
        Err(ImportError::Refused(
            "the TTLs of some keys could not be restored: see `ringfort status`, run FLUSHALL and import again".into(),
        ))
    }

    fn send_all(
        &mut self,
        reader: &mut FilesReader,
        progress: &mut dyn FnMut(&ImportTally, u64),
    ) -> Result<(), ImportError> {
        let mut sent = 0u64;
        let mut commands_of = None;
        while reader.advance()? {
            match reader.item() {
                Some(FileItem::Dump(item)) => self.take_item(item)?,
                Some(FileItem::Command(command)) => {
                    // Each file starts in database 0, whatever the previous one selected, and only after all earlier
                    // keys have been stored.
                    if commands_of.replace(reader.files_left()) != Some(reader.files_left()) {
                        self.sender.settle()?;
                        self.select(0)?;
                    }
                    self.take_command(command)?;
                }
                None => {}
            }
            sent += 1;
            if sent.is_multiple_of(PROGRESS_INTERVAL) {
                progress(self.sender.seen(), reader.taken());
            }
        }
        Ok(())
    }

    /// Returns the connection, once everything has been sent.
    pub fn into_link(self) -> ServerLink {
        self.sender.into_link()
    }

    pub fn tally(&self) -> &ImportTally {
        self.sender.seen()
    }

    /// Prepares for replaying commands. They modify keys regardless of their contents, so the cluster must be empty
    /// unless overwriting is allowed.
    fn expect_commands(&mut self) -> Result<(), ImportError> {
        if self.has_commands {
            return Ok(());
        }
        if !self.was_empty && !self.options.replaces {
            return Err(ImportError::Refused(
                "the commands in an append-only file could modify existing keys; import it into an empty cluster, or give --replace".into(),
            ));
        }
        if !self.options.prefix.is_empty() {
            return Err(ImportError::Refused(
                "--prefix works only with dumps, because the commands in an append-only file may refer to other keys; convert it to a dump with BGREWRITEAOF".into(),
            ));
        }
        self.has_commands = true;
        self.deferred_names = (!self.was_empty).then(HashSet::new);
        self.shift = Some(DeadlineShift::new(now_ms()));
        Ok(())
    }

    fn refuse_sweeping(&self, name: Option<&str>) -> Result<(), ImportError> {
        match name.filter(|_| !self.was_empty) {
            None => Ok(()),
            Some(name) => Err(ImportError::Refused(format!(
                "the files contain the command {name}, which would affect existing keys; import them into an empty cluster"
            ))),
        }
    }

    pub(crate) fn take_item(&mut self, item: RdbItem<'_>) -> Result<(), ImportError> {
        match item {
            RdbItem::Key(key) => self.take_key(&key),
            RdbItem::More(value) => self.take_more(&value),
            RdbItem::Library(code) => self.take_library(code),
            // This field marks a dump that is followed by commands.
            RdbItem::Field(b"aof-preamble" | b"aof-base", b"1") if !self.is_checked => {
                self.expect_commands()
            }
            RdbItem::Field(..) => Ok(()),
            RdbItem::ModuleData(name) => {
                self.refuse(&format!("it is data of the module '{name}'"), b"")
            }
            RdbItem::SearchIndexes(indexes) => indexes.iter().try_for_each(|index| {
                match index {
                    RdbIndex::Command(database, words) => self.take_index(&IndexChange::new(
                        *database,
                        words.iter().map(Vec::as_slice),
                    ))?,
                    RdbIndex::Unreadable(name, reason) if self.is_wanted(0) => self
                        .missing_indexes
                        .add(0, name, reason, self.sender.tally()),
                    RdbIndex::Unreadable(..) => {}
                }
                Ok(())
            }),
            RdbItem::SlotsComing(first, last) => self.refuse(
                &format!("slots from {first} to {last} were migrating to the server when it wrote the file, so it has only a part of their data"),
                b"",
            ),
        }
    }

    fn take_key(&mut self, key: &RdbKey<'_>) -> Result<(), ImportError> {
        if !self.is_wanted(key.database) || !key.key.starts_with(&self.options.prefix) {
            self.sender.tally().left_out += 1;
            return Ok(());
        }
        // The data of a cluster that was itself importing has the state of that import.
        if is_import_key(key.database, key.key) {
            return Ok(());
        }
        self.note_deferred(key.key);
        let mut deadline_ms = key.deadline_ms;
        match (&self.shift, deadline_ms) {
            (Some(shift), Some(ms)) => deadline_ms = Some(shift.apply(ms)),
            (None, Some(ms)) if ms <= now_ms() => {
                self.sender.tally().expired += 1;
                return Ok(());
            }
            _ => {}
        }
        let (bytes, goes_on) = match &key.value {
            RdbValue::Whole { bytes, goes_on } => (*bytes, *goes_on),
            RdbValue::Empty => {
                self.sender.tally().empty += 1;
                return Ok(());
            }
            RdbValue::TooLong => {
                return self.refuse("the value exceeds the maximum request size", key.key)
            }
            RdbValue::OfModule(name) => {
                return self.refuse(&format!("it is a value of the module '{name}'"), key.key)
            }
        };
        if key.needs_module {
            self.refuse("the key was imported without its module metadata", key.key)?;
        }
        let put_off = self.put_off_fields(bytes);
        let bytes = put_off.as_deref().unwrap_or(bytes);
        self.select(key.database)?;
        if let Some((_, error)) = &self.refused_database {
            let error = error.clone();
            return self.refuse(&error, key.key);
        }
        let is_plain = key.idle_seconds.is_none() && key.frequency.is_none();
        if let Some(string) = string_in(bytes).filter(|_| is_plain) {
            let replaces = self.options.replaces;
            if key.item_flags != 0 {
                return self.sender.send(SentAs::Key, |out| {
                    put_item(out, key, &string, deadline_ms, replaces);
                });
            }
            return match deadline_ms {
                None => self.sender.set(key.key, &string),
                Some(_) => self.sender.send(SentAs::Key, |out| {
                    put_set(out, key.key, &string, deadline_ms, replaces);
                }),
            };
        }
        if bytes.len() + 10 > ARGUMENT_BYTES_MAX {
            return self.refuse("the value exceeds the maximum request size", key.key);
        }
        if !goes_on {
            let replaces = self.options.replaces;
            return self.sender.send(SentAs::Key, |out| {
                restore(out, key, bytes, deadline_ms, replaces)
            });
        }
        self.open = StagedKey::begin(&mut self.sender, key, bytes, deadline_ms)?;
        Ok(())
    }

    fn note_deferred(&mut self, key: &[u8]) {
        if let Some(names) = &mut self.deferred_names {
            names.insert(names.hasher().hash_one(key));
        }
    }

    /// If commands follow, defers the field expiry times of a hash that has any.
    fn put_off_fields(&mut self, value: &[u8]) -> Option<Vec<u8>> {
        let deferred = self.shift.as_ref().and_then(|_| put_off_value(value));
        self.has_deferred_fields |= deferred.is_some();
        deferred
    }

    fn take_more(&mut self, value: &RdbValue<'_>) -> Result<(), ImportError> {
        let Some(open) = self.open.take() else {
            return Ok(());
        };
        let RdbValue::Whole { bytes, goes_on } = value else {
            let reason = "a part of the value exceeds the maximum request size";
            return open.refuse(&mut self.sender, reason);
        };
        let put_off = self.put_off_fields(bytes);
        match open.append(&mut self.sender, put_off.as_deref().unwrap_or(bytes))? {
            Some(open) if !goes_on => open.finish(&mut self.sender)?,
            open => self.open = open,
        }
        Ok(())
    }

    fn take_library(&mut self, code: &[u8]) -> Result<(), ImportError> {
        self.sender.settle()?;
        let answer = match self.options.replaces {
            true => self
                .sender
                .link()
                .ask(&[b"FUNCTION", b"LOAD", b"REPLACE", code]),
            false => self.sender.link().ask(&[b"FUNCTION", b"LOAD", code]),
        };
        match answer? {
            Answer::Error(error) if error.ends_with("already exists") => {
                self.sender.tally().existing_libraries += 1;
            }
            Answer::Error(error) => {
                let name = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
                self.sender.tally().refuse(&error, name, 1);
            }
            _ => self.sender.tally().libraries += 1,
        }
        Ok(())
    }

    /// An index that exists keeps its definition, unless the import replaces.
    pub(crate) fn take_index(&mut self, change: &IndexChange) -> Result<(), ImportError> {
        if !self.is_wanted(change.database) || self.missing_indexes.absorbs(change) {
            return Ok(());
        }
        self.select(change.database)?;
        let name = change.name();
        if let Some((_, error)) = self.refused_database.clone() {
            return self.refuse(&error, name);
        }
        self.sender.settle()?;
        let link = self.sender.link();
        // Try this first: an index must not be dropped for a definition that the cluster refuses.
        let mut answer = link.ask(&change.words())?;
        if change.is_taken(&answer) && self.replaces_indexes {
            // FT.DROPINDEX of an alias would drop the index that it names.
            if let Answer::Error(_) = link.ask(&[b"FT.ALIASDEL", name])? {
                link.ask(&[b"FT.DROPINDEX", name])?;
            }
            answer = link.ask(&change.words())?;
        }
        let tally = self.sender.tally();
        if change.is_taken(&answer) {
            tally.remark(format!(
                "the search index '{}' already exists, and keeps its definition",
                shown(name)
            ));
        }
        self.missing_indexes.note(change, &answer, tally);
        Ok(())
    }

    /// Counts the indexes that could not be created as refused, unless the cluster has others of their names.
    pub(crate) fn refuse_missing_indexes(&mut self) -> Result<(), ImportError> {
        let mut missing = std::mem::take(&mut self.missing_indexes);
        missing.remove(&missing.replaced(self.sender.link())?);
        self.database = None;
        for (name, reason) in missing.explained() {
            self.refuse(&reason, name.as_bytes())?;
        }
        Ok(())
    }

    fn take_command(&mut self, command: &CommandReader<std::fs::File>) -> Result<(), ImportError> {
        self.expect_commands()?;
        self.refuse_sweeping(sweeping(command))?;
        if !self.may_replay {
            return Err(ImportError::Refused(
                "commands from a pipe can be imported only into an empty cluster".into(),
            ));
        }
        if command.is_named("SELECT") {
            let number = selected(command);
            let number = number.ok_or(ImportError::Refused(
                "SELECT has an invalid database number".into(),
            ))?;
            self.select(number)?;
            return match &self.refused_database {
                Some((number, error)) => {
                    Err(ImportError::Refused(format!("database {number}: {error}")))
                }
                None => Ok(()),
            };
        }
        let database = self.database.unwrap_or(0);
        let filtered = self
            .options
            .database
            .map(|wanted| one_database::filter(wanted, database, command));
        match filtered.unwrap_or(Filtered::Passes) {
            Filtered::Passes => {}
            Filtered::Skipped => {
                self.sender.tally().left_out += 1;
                return Ok(());
            }
            Filtered::Deletes(key) => {
                return (self.sender).send(SentAs::Command, |out| put_command(out, &[b"DEL", key]))
            }
            Filtered::NeedsOthers => {
                let reason = "the command brings data from a database that --db excludes";
                return self.refuse(reason, key_of(command.bytes()));
            }
        }
        if command.arguments().next().is_some_and(is_search_command) {
            return self.take_index(&IndexChange::new(database, command.arguments()));
        }
        match sweeping(command) {
            Some("FLUSHALL") => self.missing_indexes.flush(None),
            Some("FLUSHDB") => self.missing_indexes.flush(Some(database)),
            _ => {}
        }
        if self.deferred_names.is_some() {
            let keys = overwritten::named_keys(database, command.arguments());
            for key in keys.iter().filter(|key| key.is_written) {
                self.note_deferred(key.name);
            }
        }
        match in_our_words(command) {
            Wording::Same => {}
            Wording::Nothing => return Ok(()),
            Wording::Other(words) => {
                let write = |out: &mut Vec<u8>| put_command(out, &words);
                return self.sender.send(SentAs::Command, write);
            }
        }
        let shifted = self.shift.as_ref().and_then(|shift| shift.command(command));
        let with_fields = put_off_command(command);
        self.has_deferred_fields |= with_fields.is_some();
        let shifted = shifted.or(with_fields);
        let bytes = shifted.as_deref().unwrap_or(command.bytes());
        self.sender
            .send(SentAs::Command, |out| out.extend_from_slice(bytes))
    }

    fn is_wanted(&self, database: u64) -> bool {
        self.options
            .database
            .is_none_or(|wanted| wanted == database)
    }

    fn refuse(&mut self, reason: &str, key: &[u8]) -> Result<(), ImportError> {
        self.sender.tally().refuse(reason, key, 1);
        Ok(())
    }

    /// Selects the database for the following commands.
    fn select(&mut self, database: u64) -> Result<(), ImportError> {
        if self.database == Some(database) {
            return Ok(());
        }
        self.sender.settle()?;
        let answer = self
            .sender
            .link()
            .ask(&[b"SELECT", database.to_string().as_bytes()])?;
        self.refused_database = match answer {
            Answer::Error(error) => Some((database, error)),
            _ => None,
        };
        self.database = Some(database);
        Ok(())
    }

    /// Waits for all replies.
    pub(crate) fn settle(&mut self) -> Result<(), ImportError> {
        self.sender.settle()
    }
}

pub(crate) fn restore(
    out: &mut Vec<u8>,
    key: &RdbKey<'_>,
    bytes: &[u8],
    deadline_ms: Option<i64>,
    replaces: bool,
) {
    let traces = key.idle_seconds.map(|seconds| (&b"IDLETIME"[..], seconds));
    let traces = traces.or(key
        .frequency
        .map(|frequency| (&b"FREQ"[..], frequency.into())));
    let words = 5 + usize::from(replaces) + 2 * usize::from(traces.is_some());
    put_number(out, b'*', words);
    out.extend_from_slice(b"$7\r\nRESTORE\r\n");
    put_word(out, key.key);
    // 0 means no expiry.
    put_word(
        out,
        deadline_ms.map_or(0, |ms| ms.max(1)).to_string().as_bytes(),
    );
    let mut payload = bytes.to_vec();
    seal_value(&mut payload);
    put_word(out, &payload);
    out.extend_from_slice(b"$6\r\nABSTTL\r\n");
    if replaces {
        out.extend_from_slice(b"$7\r\nREPLACE\r\n");
    }
    if let Some((name, value)) = traces {
        put_word(out, name);
        put_word(out, value.to_string().as_bytes());
    }
}

pub(crate) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as i64)
}
