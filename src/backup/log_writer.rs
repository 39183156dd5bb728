//! Writes the entries of all feeds to log files.
//!
//! An object cannot be appended to, and a new file for every round would leave 40,000 a day. So the current file of a feed is replaced by a longer
//! version of itself until it is large or old enough.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringfort_node::changefeed::feed_wire::FeedSum;

use super::log_files::{LogFile, LogHeader};
use super::spans::{Checkpoint, LogSpan};
use super::{BackupError, BackupStore};

/// A file of this size is written without waiting for the end of the round.
const FILE_BYTES_MAX: usize = 8 << 20;
/// A larger file is not written again. This bounds the extra upload per round.
const REWRITTEN_BYTES_MAX: usize = 1 << 20;
/// Readers select files by the time in their names and rely on this bound.
const FILE_AGE_MAX: Duration = Duration::from_secs(60);

/// The file that a feed is filling.
struct OpenFile {
    file: LogFile,
    previous: Option<String>,
    opened_at: Instant,
    pieces: Vec<Bytes>,
    sum: FeedSum,
    bytes: usize,
    /// How many of `bytes` are in the store.
    written_bytes: usize,
}

pub(super) struct LogWriter<'a> {
    store: &'a dyn BackupStore,
    cluster: String,
    /// By the run of the feed.
    open: BTreeMap<u64, OpenFile>,
    newest: Option<LogFile>,
    checkpoint: Option<Checkpoint>,
    span: Option<LogSpan>,
    written_bytes: u64,
}

impl<'a> LogWriter<'a> {
    pub fn new(store: &'a dyn BackupStore, cluster: &str) -> Self {
        Self {
            store,
            cluster: cluster.into(),
            open: BTreeMap::new(),
            newest: None,
            checkpoint: None,
            span: None,
            written_bytes: 0,
        }
    }

    /// Continues the log of another writer: new files sort after its last one.
    pub fn continue_after(&mut self, name: Option<&str>) {
        self.newest = name.and_then(LogFile::parse);
    }

    pub fn newest_file(&self) -> Option<String> {
        self.newest.as_ref().map(|file| file.name.clone())
    }

    /// Bytes of entries written so far, each counted once.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Buffers entries in the form of `feed_wire`.
    pub fn add(&mut self, run: u64, entries: Bytes, sum: &FeedSum, now_ms: u64) {
        let open = self.open.entry(run).or_insert_with(|| {
            let earliest_ms = self.newest.as_ref().map_or(0, |file| file.begun_ms + 1);
            let file = LogFile::new(now_ms.max(earliest_ms), run);
            OpenFile {
                previous: self.newest.replace(file.clone()).map(|file| file.name),
                file,
                opened_at: Instant::now(),
                pieces: Vec::new(),
                sum: FeedSum::default(),
                bytes: 0,
                written_bytes: 0,
            }
        });
        open.bytes += entries.len();
        open.sum.join(sum);
        open.pieces.push(entries);
    }

    /// Writes everything that is buffered, which completes `checkpoint`. `span`: as the store has it so far.
    pub fn flush(
        &mut self,
        checkpoint: Option<Checkpoint>,
        span: Option<LogSpan>,
    ) -> Result<(), BackupError> {
        (self.checkpoint, self.span) = (checkpoint, span);
        self.write(|_| true)?;
        self.open.retain(|_, it| it.bytes < REWRITTEN_BYTES_MAX);
        for open in self.open.values_mut() {
            // A piece may keep a much larger buffer alive.
            open.pieces = vec![open.pieces.concat().into()];
        }
        Ok(())
    }

    /// Finishes the files that are large or old enough.
    pub fn close_full(&mut self) -> Result<(), BackupError> {
        let now = Instant::now();
        self.close(|it| it.bytes > FILE_BYTES_MAX || now - it.opened_at >= FILE_AGE_MAX)
    }

    /// Finishes all files: they never change again, and later entries go to files with later names.
    pub fn close_all(&mut self) -> Result<(), BackupError> {
        self.close(|_| true)
    }

    fn close(&mut self, which: impl Fn(&OpenFile) -> bool) -> Result<(), BackupError> {
        self.write(&which)?;
        self.open.retain(|_, open| !which(open));
        Ok(())
    }

    fn write(&mut self, which: impl Fn(&OpenFile) -> bool) -> Result<(), BackupError> {
        let changed = self.open.values_mut();
        for open in changed.filter(|it| it.written_bytes < it.bytes && which(it)) {
            let header = LogHeader {
                file: open.file.name.clone(),
                cluster: self.cluster.clone(),
                previous: open.previous.clone(),
                checkpoint: self.checkpoint.clone(),
                span: self.span,
            };
            let header = header.encode();
            let mut sum = FeedSum::of(&header);
            sum.join(&open.sum);
            let pieces = [&[header][..], &open.pieces, &[sum.end()]].concat();
            self.store.put_pieces(&open.file.name, &pieces)?;
            self.written_bytes += (open.bytes - open.written_bytes) as u64;
            open.written_bytes = open.bytes;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::replica::EntryKind;
    use ringfort_cluster::{GroupId, Index, LogEntry, Term};
    use ringfort_node::changefeed::feed_wire::put_entry;

    use super::*;
    use crate::DirectoryStore;

    #[test]
    fn rounds_share_a_file_until_it_is_large_or_old_and_each_is_readable_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(dir.path().into());
        let mut writer = LogWriter::new(&store, "c");
        let mut count = 0;
        let mut round = |writer: &mut LogWriter, len: usize| {
            count += 1;
            let entry = LogEntry {
                index: Index(count),
                term: Term(1),
                kind: EntryKind::Commands,
                data: vec![0; len].into(),
            };
            let mut bytes = Vec::new();
            put_entry(count, GroupId(0), &entry, &mut bytes);
            let sum = FeedSum::of(&bytes);
            writer.close_full().unwrap();
            writer.add(7, bytes.into(), &sum, 5);
            writer.flush(None, None).unwrap();
            let files = LogFile::all(&store).unwrap();
            let opened = files.iter().map(|file| file.open(&store, "c").unwrap());
            let entries = opened.flat_map(|content| content.entries);
            assert!(entries.map(|fed| fed.entry.index.0).eq(1..=count));
            files.len()
        };
        for _ in 0..30 {
            assert_eq!(round(&mut writer, 100), 1);
        }
        assert_eq!(round(&mut writer, REWRITTEN_BYTES_MAX), 1);
        assert_eq!(round(&mut writer, 100), 2);
        writer.open.get_mut(&7).unwrap().opened_at -= FILE_AGE_MAX;
        assert_eq!(round(&mut writer, 100), 3);
    }
}
