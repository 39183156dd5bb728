//! The commands that a group has accepted in the current turn. Its writes become one log entry when the turn ends.

use bytes::Bytes;
use ringfort_cluster::entry::Omission;
use ringfort_cluster::{BatchBuilder, Index, NodeId, Stamp};
use ringfort_commands::{CommandError, Registered};
use ringfort_protocol::Args;
use ringfort_store::prefetch;

use super::once::OpenRun;
use super::pending::{push_args, Added, Commands, PendingCommand};
use super::proposals::{fail_all, InFlight, TurnView};
use super::replies::ReplySink;
use crate::reply::io::Gathered;
use crate::request::target::ReplyTo;

/// The position of a command in its turn, and the decoded values that it writes.
pub(super) type Attached = (usize, Vec<Gathered>);

/// Adding a write touches only the first three fields.
#[derive(Default)]
#[repr(C)]
pub struct OpenTurn {
    /// The entry being built.
    pub(super) writes: BatchBuilder,
    pub(super) commands: Commands,
    /// When the first command arrived, in ticks of the worker's clock.
    pub(super) began_at: u64,
    /// The arguments of the reads. Those of the writes are in the entry itself.
    reads: BatchBuilder,
    /// The emptied buffers of an earlier turn, for reuse.
    spare: Commands,
    pub(super) open_run: Option<OpenRun>,
    pub(super) attached: Vec<Attached>,
    /// The parts of the entry that each node has already.
    pub(super) omissions: Vec<(NodeId, Omission)>,
    /// This many of its first commands are known to create no key.
    non_creating: usize,
}

impl OpenTurn {
    /// Whether no command waits for the end of the turn.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.commands.list.is_empty() && self.writes.is_empty()
    }

    /// Prefetches the fields that adding a write touches.
    #[inline]
    pub(super) fn prefetch(&self) {
        prefetch(&self.commands);
        prefetch(&self.writes);
    }

    /// The second prefetch step: the ends of the buffers that a write is appended to.
    #[inline]
    pub fn prefetch_tails(&self) {
        self.commands.prefetch_tails(&self.writes);
    }

    /// Records when the turn's first command arrived, in ticks of the worker's clock.
    #[inline]
    pub fn begin(&mut self, now: u64) {
        self.began_at = now;
    }

    pub fn began_at(&self) -> u64 {
        self.began_at
    }

    /// Frees the memory that large turns have needed, unless a turn is open.
    pub fn shrink(&mut self) {
        if self.is_idle() {
            self.writes.shrink();
            self.reads.shrink();
            self.commands.shrink();
            self.spare.shrink();
        }
    }

    /// Bytes of the entry being built.
    pub fn bytes(&self) -> usize {
        self.writes.bytes()
    }

    /// See [`BatchBuilder::has_long_value`].
    pub fn has_long_value(&self) -> bool {
        self.writes.has_long_value()
    }

    /// The first half of [`super::GroupReplica::queue_write`]: appends the arguments to the entry.
    #[inline(always)]
    pub(super) fn add_write(&mut self, database: u16, args: &Args) -> Result<Added, CommandError> {
        push_args(&mut self.writes, &mut self.commands.writes, database, args)
    }

    /// The second half of [`super::GroupReplica::queue_write`]: records where the reply goes.
    #[inline(always)]
    pub(super) fn note_write(
        &mut self,
        added: &Added,
        database: u16,
        command: &'static Registered,
        hash: u64,
        target: ReplyTo,
    ) {
        let pending = PendingCommand::write(target, command, database, hash, added.args);
        self.commands.list.push(pending);
    }

    /// Adds a read that must see the turn's earlier writes, and returns its size.
    pub fn queue_read(
        &mut self,
        database: u16,
        args: &Args,
        command: &'static Registered,
        target: ReplyTo,
    ) -> Result<usize, CommandError> {
        let added = push_args(&mut self.reads, &mut self.commands.reads, database, args)?;
        self.commands.list.push(PendingCommand {
            args: added.args,
            ..PendingCommand::read(target, command, database)
        });
        Ok(added.bytes)
    }

    pub(super) fn may_create_keys(&mut self) -> bool {
        let list = &self.commands.list;
        let creates_none = |it: &&PendingCommand| it.command.only_takes || it.changes_no_key();
        self.non_creating += (list[self.non_creating..].iter().take_while(creates_none)).count();
        self.non_creating < list.len()
    }

    pub(super) fn view(&self) -> TurnView<'_> {
        (&self.commands, self.writes.built(), self.reads.built())
    }

    /// Takes the commands and stamps them. The entry stays in `writes`.
    #[inline(always)]
    pub(super) fn close(&mut self, stamp: Stamp, semantics: u16) -> InFlight {
        let spare = std::mem::take(&mut self.spare);
        (self.non_creating, self.open_run) = (0, None);
        InFlight {
            index: Index::ZERO,
            stamp,
            began_at: self.began_at,
            semantics,
            commands: std::mem::replace(&mut self.commands, spare),
            entry: Bytes::new(),
            reads: match self.reads.is_empty() {
                true => Bytes::new(),
                false => self.reads.finish(stamp, semantics),
            },
            later: Vec::new(),
            is_prefetched: false,
            attached: std::mem::take(&mut self.attached),
            omissions: std::mem::take(&mut self.omissions),
        }
    }

    /// Takes the buffers of a turn that has run, so that the next one reuses them while they are still in the cache.
    #[inline(always)]
    pub(super) fn reuse(&mut self, mut commands: Commands) {
        commands.clear();
        match self.commands.list.is_empty() {
            true => self.commands = commands,
            false => self.spare = commands,
        }
    }

    /// Fails its writes, and with `and_reads` its reads too.
    pub(super) fn refuse(&mut self, and_reads: bool, reply: &[u8], replies: &mut impl ReplySink) {
        self.writes.clear();
        self.attached.clear();
        self.omissions.clear();
        (self.non_creating, self.open_run) = (0, None);
        let commands = &mut self.commands;
        let (kept, refused): (Vec<_>, Vec<_>) = commands
            .list
            .iter()
            .partition(|it| it.is_read && !and_reads);
        commands.list = kept;
        commands.writes.clear();
        if and_reads {
            self.reads.clear();
            self.commands = Commands::default();
        }
        fail_all(&refused, reply, replies);
    }
}
