//! Writes that a thread has collected for a group without holding the worker's lock.

use ringfort_cluster::BatchBuilder;
use ringfort_commands::Registered;
use ringfort_protocol::Args;

use super::pending::{push_args, Commands};
use super::turn::OpenTurn;
use super::PendingCommand;
use crate::request::target::ReplyTo;

/// A larger entry accepts commands only one at a time.
const MERGE_BYTES_MAX: usize = 64 << 20;

/// Has the same form as the writes of a group's turn.
#[derive(Default)]
pub struct StagedWrites {
    entry: BatchBuilder,
    commands: Commands,
}

impl StagedWrites {
    pub fn is_empty(&self) -> bool {
        self.commands.list.is_empty()
    }

    pub fn len(&self) -> usize {
        self.commands.list.len()
    }

    /// Prefetches the memory for the next write.
    #[inline(always)]
    pub fn prefetch_next(&self) {
        self.commands.prefetch_tails(&self.entry);
    }

    /// Adds a write of one key with this hash, and returns its size. None if the entry is full.
    #[inline]
    pub fn add(
        &mut self,
        database: u16,
        args: &Args,
        command: &'static Registered,
        hash: u64,
        target: ReplyTo,
    ) -> Option<usize> {
        let added = push_args(&mut self.entry, &mut self.commands.writes, database, args).ok()?;
        let pending = PendingCommand::write(target, command, database, hash, added.args);
        self.commands.list.push(pending);
        Some(added.bytes)
    }

    pub fn get(&self, at: usize) -> (&PendingCommand, Args<'_>) {
        let pending = &self.commands.list[at];
        let args = pending.args_in(self.entry.built(), &self.commands.writes);
        (pending, args)
    }

    #[inline]
    pub fn for_each_target(&mut self, visit: impl FnMut(&mut ReplyTo)) {
        let list = self.commands.list.iter_mut();
        list.map(|pending| &mut pending.target).for_each(visit);
    }

    pub fn clear(&mut self) {
        self.entry.clear();
        self.commands.clear();
    }
}

impl OpenTurn {
    /// Moves staged writes into the turn and returns their size. None if the turn is too large.
    #[inline]
    pub fn join(&mut self, writes: &mut StagedWrites) -> Option<usize> {
        let bytes = writes.entry.bytes();
        if self.is_idle() {
            std::mem::swap(&mut self.writes, &mut writes.entry);
            std::mem::swap(&mut self.commands, &mut writes.commands);
            return Some(bytes);
        }
        if self.writes.bytes() > MERGE_BYTES_MAX {
            return None;
        }
        for at in 0..writes.len() {
            let (it, args) = writes.get(at);
            let added = self.add_write(it.database, &args);
            let added = added.expect("an entry holds much more");
            self.note_write(&added, it.database, it.command, it.hash, it.target);
        }
        writes.clear();
        Some(bytes)
    }
}
