//! Counts the data that a script's command adds to the store as work, whatever the command. Otherwise an endless script that copies a
//! value would fill every replica before they stop for a verdict.
//!
//! The allocator's figures differ between replicas, so a value counts with the size of its serialization.

use ringfort_store::rdb::write_record;
use ringfort_store::{KeyMarks, Keyspace, ValueRef};
use smallvec::SmallVec;

use super::running::{Data, RunningScript};
use crate::growth::grown_database;
use crate::{for_each_key, Call, CommandFamily, Flags, KeyFlags, Registered};

/// The first semantics version in which this is counted.
const GROWTH_SINCE: u16 = 12;

/// About what the store needs for an element beyond its bytes.
const ELEMENT_BYTES: usize = 32;
const VECTOR_ELEMENT_BYTES: usize = 256;

/// The keys of a command before it runs.
pub struct Before {
    database: u16,
    /// For each key, its [`length`]. `None` if it is missing, or is to be replaced.
    lengths: SmallVec<[Option<usize>; 4]>,
}

impl Before {
    /// `None` if no replica repeats the command, or it can store only its arguments, which are counted anyway.
    #[inline]
    pub fn of(running: &RunningScript, command: &Registered, call: &Call) -> Option<Self> {
        let spec = command.command;
        let stores_arguments = command.single_key.is_some()
            && spec.flags.has(Flags::FAST)
            && !matches!(spec.family, CommandFamily::Bloom | CommandFamily::Json);
        if stores_arguments || call.semantics < GROWTH_SINCE || !running.watch.is_logged() {
            return None;
        }
        let database = grown_database(command, &call.args, call.database)?;
        let (keyspace, mut lengths) = (keyspace_of(running, database)?, SmallVec::new());
        for_each_key(command.command, &call.args, |at, flags| {
            let value = keyspace.peek(call.arg(at), call.now);
            lengths.push(value.filter(|_| !flags.has(KeyFlags::OW)).map(length));
        });
        Some(Self { database, lengths })
    }

    /// The bytes that the command has added, beyond its arguments.
    pub fn added_bytes(self, running: &RunningScript, command: &Registered, call: &Call) -> usize {
        let Some(keyspace) = keyspace_of(running, self.database) else {
            return 0;
        };
        let (mut lengths, mut bytes) = (self.lengths.into_iter(), 0usize);
        for_each_key(command.command, &call.args, |at, _| {
            let before = lengths.next().flatten();
            let Some(value) = keyspace.peek(call.arg(at), call.now) else {
                return;
            };
            let added = length(value).saturating_sub(before.unwrap_or(0));
            let each = match value {
                ValueRef::VectorSet(_) => VECTOR_ELEMENT_BYTES,
                _ => ELEMENT_BYTES,
            };
            bytes += match value {
                ValueRef::Str(_) | ValueRef::Json(_) | ValueRef::Bloom(_) => added,
                // Serializing a large value for a few new elements would cost far more than the command.
                _ if before.is_some_and(|it| added <= it) => added * each,
                _ => serialized_bytes(value) + added * each,
            };
        });
        bytes.saturating_sub(call.args.payload_bytes())
    }
}

fn keyspace_of<'a>(running: &'a RunningScript, database: u16) -> Option<&'a Keyspace> {
    match &running.data {
        Data::Write(all) if usize::from(database) < all.count() => Some(all.keyspace(database)),
        _ => None,
    }
}

/// In bytes or in elements, depending on the type.
fn length(value: ValueRef) -> usize {
    match value {
        ValueRef::Str(string) => string.len(),
        ValueRef::Json(document) => document.root().text_len(),
        ValueRef::Bloom(filter) => filter.bit_bytes(),
        value => value.elements(),
    }
}

fn serialized_bytes(value: ValueRef) -> usize {
    let mut bytes = 0;
    write_record(0, b"", KeyMarks::default(), value, &mut |it| {
        bytes += it.len()
    });
    bytes
}
