//! The commands of a turn while they wait for its entry. Entries from other replicas are decoded
//! into the same form, so that one piece of code applies both.

use std::cell::Cell;

use ringfort_cluster::entry::Cursor;
use ringfort_cluster::{Batch, BatchBuilder};
use ringfort_commands::internal::sessions::is_session_command;
use ringfort_commands::{registry, CommandError, Registered};
use ringfort_protocol::{Args, Span};
use ringfort_store::{prefetch, BegunLookup, Databases};

use super::{ReplySink, LEADER_LOST};
use crate::request::identity::IN_DOUBT;
use crate::request::look_ahead::{look_up, LookupStep};
use crate::request::target::ReplyTo;

/// Commands decoded at a time: enough for lookups to overlap, few enough to take little memory.
const CHUNK_MAX: usize = 64;
/// Larger span buffers are freed: a command with a million keys must not pin megabytes.
const SPANS_KEPT_MAX: usize = 8 * 1024;
/// Smaller buffers are not worth shrinking.
const SHRINK_BYTES_MIN: usize = 8 << 10;

thread_local! {
    /// A thread applies its groups one after the other, so one shared buffer stays in the cache.
    static CHUNK: Cell<Option<Box<Commands>>> = const { Cell::new(None) };
}

/// A command that has not run yet, and where its reply goes.
#[derive(Clone, Copy)]
pub struct PendingCommand {
    pub target: ReplyTo,
    pub command: &'static Registered,
    /// The hash of its first key; 0 if it has none.
    pub(super) hash: u64,
    /// The range of its arguments among the spans in [`Commands`].
    pub(super) args: (u32, u32),
    pub(super) database: u16,
    /// The result of the second lookup step.
    pub(super) place: Option<u8>,
    /// A read that follows a write of its connection runs in order between the writes.
    pub(super) is_read: bool,
    /// A write that is part of a transaction, and so must not be moved to another thread; or a read
    /// that is part of a snapshot read.
    pub(super) is_atomic: bool,
}

impl PendingCommand {
    #[inline(always)]
    pub(super) fn write(
        target: ReplyTo,
        command: &'static Registered,
        database: u16,
        hash: u64,
        args: (u32, u32),
    ) -> Self {
        Self {
            target,
            command,
            hash,
            args,
            database,
            place: None,
            is_read: false,
            is_atomic: false,
        }
    }

    /// A read outside of a turn.
    pub fn read(target: ReplyTo, command: &'static Registered, database: u16) -> Self {
        Self {
            is_read: true,
            ..Self::write(target, command, database, 0, (0, 0))
        }
    }

    pub fn database(&self) -> u16 {
        self.database
    }

    pub(super) fn is_awaited(&self) -> bool {
        !self.target.waiter.is_nobody()
    }

    pub(super) fn changes_no_key(&self) -> bool {
        self.is_read || is_session_command(self.command)
    }

    /// Answers it with an error, without running it.
    pub(super) fn abandon(&self, reply: &[u8], replies: &mut impl ReplySink) {
        match self.target.waiter.session_request() {
            Some(_) if reply == LEADER_LOST => replies.answer(self, IN_DOUBT),
            _ => replies.reply(self, &Args::new(&[], &[]), reply),
        }
    }

    /// Whether it is a client's command that the node sends for its own purposes, without waiting
    /// for the reply.
    pub fn is_effect(&self) -> bool {
        !self.is_awaited() && !self.command.command.is_own()
    }

    /// The position of its first key among the arguments, and the state of that key's lookup.
    #[inline(always)]
    pub(super) fn key(&self) -> Option<(usize, BegunLookup)> {
        let (hash, place) = (self.hash, self.place);
        let at = self.command.first_key.filter(|_| hash != 0);
        at.map(|at| (at, BegunLookup { hash, place }))
    }

    #[inline(always)]
    pub(super) fn args_in<'a>(&self, bytes: &'a [u8], spans: &'a [Span]) -> Args<'a> {
        Args::new(bytes, &spans[self.args.0 as usize..self.args.1 as usize])
    }

    /// Advances the lookup of its key by one prefetch step.
    #[inline(always)]
    pub(super) fn look_up(&mut self, databases: &Databases, step: LookupStep) {
        if self.hash == 0 {
            return;
        }
        let keyspace = databases.keyspace(self.database);
        match self.place {
            Some(place) if step == LookupStep::Entry && self.command.reads_strings_far => {
                keyspace.prefetch_large_entry(self.hash, place);
            }
            _ => look_up(keyspace, self.hash, &mut self.place, step),
        }
    }
}

/// The hash of a command's first key; 0 if it has none.
#[inline(never)]
pub(super) fn hash_of(data: &Databases, database: u16, args: &Args, command: &Registered) -> u64 {
    let key = command.first_key.and_then(|at| args.get(at));
    key.map_or(0, |key| data.keyspace(database).hash(key))
}

/// Arguments that were appended to an entry.
pub(crate) struct Added {
    /// Their range among the entry's spans.
    pub(super) args: (u32, u32),
    pub(crate) bytes: usize,
}

#[inline(always)]
pub(super) fn push_args(
    entry: &mut BatchBuilder,
    places: &mut Vec<Span>,
    database: u16,
    args: &Args,
) -> Result<Added, CommandError> {
    let ((bytes, spans), first) = (args.parts(), places.len());
    let pushed = entry.push(database, bytes, spans, places);
    let bytes = pushed.map_err(|error| CommandError::new(format!("ERR {error}")))?;
    let args = (first as u32, (first + spans.len()) as u32);
    Ok(Added { args, bytes })
}

/// Commands in their order of arrival.
#[derive(Default)]
#[repr(C)]
pub(super) struct Commands {
    pub(super) list: Vec<PendingCommand>,
    /// The spans of the writes' arguments in the entry.
    pub(super) writes: Vec<Span>,
    /// The spans of the reads' arguments, which have a buffer of their own.
    pub(super) reads: Vec<Span>,
}

impl Commands {
    /// Keeps the buffers unless they are large.
    pub(super) fn clear(&mut self) {
        self.list.clear();
        for spans in [&mut self.writes, &mut self.reads] {
            spans.clear();
            if spans.capacity() > SPANS_KEPT_MAX {
                *spans = Vec::new();
            }
        }
    }

    /// Frees the buffers that large turns have needed, if they are empty.
    pub(super) fn shrink(&mut self) {
        let spans = self.writes.capacity() + self.reads.capacity();
        let bytes = self.list.capacity() * size_of::<PendingCommand>() + spans * size_of::<Span>();
        if self.list.is_empty() && bytes > SHRINK_BYTES_MIN {
            *self = Self::default();
        }
    }

    /// Prefetches the memory that the next write is appended to, here and in `entry`.
    #[inline(always)]
    pub(super) fn prefetch_tails(&self, entry: &BatchBuilder) {
        prefetch(self.list.as_ptr().wrapping_add(self.list.len()));
        prefetch(self.writes.as_ptr().wrapping_add(self.writes.len()));
        let tail = entry.tail();
        prefetch(tail);
        prefetch(tail.wrapping_add(64));
    }

    /// Replaces the commands by the next chunk of an entry. Returns false for the last chunk.
    pub(super) fn decode(&mut self, cursor: &mut Cursor, entry: &[u8], data: &Databases) -> bool {
        self.clear();
        let mut command = None;
        while self.list.len() < CHUNK_MAX {
            let first = self.writes.len();
            let next = cursor.next_into(&mut self.writes);
            let Some(database) = next.expect("a committed entry can be read") else {
                return false;
            };
            let args = Args::new(entry, &self.writes[first..]);
            command = registry().called(&args, command);
            // Invariant 4: a replica must not skip what another one runs.
            let command = command.unwrap_or_else(|| {
                let name = String::from_utf8_lossy(args.at(0));
                panic!("invariant 4: unknown command {name:?} in a log entry")
            });
            let hash = hash_of(data, database, &args, command);
            data.keyspace(database).prefetch_directory(hash);
            let args = (first as u32, self.writes.len() as u32);
            let pending = PendingCommand::write(ReplyTo::NOBODY, command, database, hash, args);
            self.list.push(pending);
        }
        true
    }

    /// Whether decoding `batch` gives the same writes.
    pub(super) fn are_in(&self, batch: &Batch) -> bool {
        let (mut cursor, mut spans) = (batch.cursor(), Vec::new());
        let mut writes = self.list.iter().filter(|it| !it.is_read);
        while let Ok(Some(database)) = cursor.next_into(&mut spans) {
            if writes.next().map(|it| (it.database, it.args.1))
                != Some((database, spans.len() as u32))
            {
                return false;
            }
        }
        writes.next().is_none() && spans == self.writes
    }
}

/// Skips the first `skipped` commands of an entry that was not built here, then calls `run` with a
/// buffer for its chunks until that returns false.
pub(super) fn in_chunks(
    batch: &Batch,
    skipped: u64,
    mut run: impl FnMut(&mut Cursor, &mut Commands) -> bool,
) {
    let mut chunk = CHUNK.take().unwrap_or_default();
    let mut cursor = batch.cursor();
    for _ in 0..skipped {
        chunk.writes.clear();
        let next = cursor.next_into(&mut chunk.writes);
        next.expect("a committed entry can be read");
    }
    while run(&mut cursor, &mut chunk) {}
    CHUNK.set(Some(chunk));
}
