//! Writes of large values that are already in this process' memory. Their arguments become the log
//! entry without a copy, and the proposer need not decode attached values from it. If those are
//! lost, for example with the leadership, the entry is decoded as on any other replica.

use ringfort_cluster::entry::entry_in;
use ringfort_commands::{Call, CommandError};
use ringfort_protocol::Args;
use ringfort_store::Timestamp;

use super::large_write::LargeWrite;
use super::pending::{hash_of, Added};
use super::{GroupReplica, PendingCommand, ReplySink};
use crate::reply::io::{Forwarded, Gathered};

impl GroupReplica {
    /// As [`GroupReplica::queue_write`], but moves the arguments into the entry if it can. `values` are
    /// those that the command writes, decoded.
    pub fn queue_owned_write(
        &mut self,
        write: Forwarded,
        values: Vec<Gathered>,
    ) -> Result<usize, CommandError> {
        let (database, command) = (write.database, write.command);
        let hash = hash_of(&self.databases, database, &write.args.as_args(), command);
        let (bytes, spans) = write.line.into_args().into_owned().into_parts();
        let places = &mut self.turn.commands.writes;
        let args = (places.len() as u32, (places.len() + spans.len()) as u32);
        let pushed = self.turn.writes.push_owned(database, bytes, &spans, places);
        let bytes = pushed.map_err(|error| CommandError::new(format!("ERR {error}")))?;
        if !values.is_empty() {
            self.turn
                .attached
                .push((self.turn.commands.list.len(), values));
        }
        self.turn.note_write(
            &Added { args, bytes },
            database,
            command,
            hash,
            write.target,
        );
        Ok(bytes)
    }

    /// Proposes a write as an entry of its own, in the memory that it was read into. The group must
    /// be idle. See [`GroupReplica::propose`].
    pub(crate) fn propose_large(
        &mut self,
        write: LargeWrite,
        now: Timestamp,
        seed: u64,
        replies: &mut impl ReplySink,
    ) {
        debug_assert!(self.is_idle());
        let (to, mut region, spans) = (write.to, write.region, write.spans);
        let args = Args::new(region.as_ref(), &spans);
        let hash = hash_of(&self.databases, to.database, &args, to.command);
        let mut turn = self.turn.close(self.stamp(now, seed), self.semantics);
        turn.began_at = write.asked_at;
        region.keep();
        let (places, head) = (&mut turn.commands.writes, (turn.stamp, self.semantics));
        let entry =
            entry_in(region, (to.database, &spans), head, places).unwrap_or_else(|region| {
                let pushed = (self.turn.writes).push(to.database, region.as_ref(), &spans, places);
                pushed.expect("the log has room for it");
                self.turn.writes.finish(turn.stamp, self.semantics)
            });
        let args = (0, spans.len() as u32);
        let pending = PendingCommand::write(to.target, to.command, to.database, hash, args);
        turn.commands.list.push(pending);
        self.propose_entry(entry, turn, replies);
    }

    /// Runs a write with its attached values.
    #[cold]
    pub(super) fn run_with(
        &mut self,
        pending: &PendingCommand,
        call: &Call,
        values: Vec<Gathered>,
    ) {
        let databases: Vec<u16> = values.iter().map(|value| value.database).collect();
        for value in values {
            let keyspace = self.databases.keyspace_mut(value.database);
            keyspace.give(value.key, value.held);
        }
        self.run_write(pending, call, usize::MAX);
        for database in databases {
            self.databases.keyspace_mut(database).forget_given();
        }
    }
}
