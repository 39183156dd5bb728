//! The replication stream ("echoes") of an applied entry: its effects as plain commands, for
//! external replicas. It is a sequence of records, in memory and on the wire:
//!
//! ```text
//! database u16 | commands u32 | len u32 | len bytes: the commands in RESP     (little-endian)
//! ```
//!
//! A record holds what one logged command has done to one database. Readers apply it atomically.

use bytes::Bytes;
use ringfort_store::{Databases, Timestamp};

use ringfort_commands::propagation::propagate_rest;
use ringfort_store::Observer;

const HEAD_BYTES: usize = 10;
/// The database of an empty record, which says that too much has changed to describe. Readers need a full resync.
const CUT_OFF: u16 = u16::MAX;

/// The records of the entry that is being applied.
#[derive(Default)]
pub struct Propagated(pub(super) Vec<u8>);

impl Propagated {
    /// Appends the records of the command that has just run.
    #[cold]
    pub(super) fn collect(&mut self, databases: &mut Databases, now: Timestamp, semantics: u16) {
        if !databases.is_propagating() {
            return;
        }
        databases.collect_touched(Observer::Propagation, |number, keyspace| {
            propagate_rest(keyspace, now, semantics);
            let propagation = keyspace.take_propagated();
            if propagation.is_cut_off {
                put(&mut self.0, CUT_OFF, 0, &[]);
            } else if !propagation.is_empty() {
                put(
                    &mut self.0,
                    number,
                    propagation.commands,
                    &propagation.bytes,
                );
            }
        });
    }

    /// Takes the records of the last applied entry.
    pub fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.0).into()
    }
}

fn put(out: &mut Vec<u8>, database: u16, commands: u32, bytes: &[u8]) {
    out.extend(database.to_le_bytes());
    out.extend(commands.to_le_bytes());
    out.extend((bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// What one logged command has done to one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PropagatedWrite<'a> {
    pub database: u16,
    pub commands: u32,
    pub bytes: &'a [u8],
}

/// Readers need a full resync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CutOff;

/// Decodes records. Stops after a malformed one.
pub fn writes_in(
    mut propagation: &[u8],
) -> impl Iterator<Item = Result<PropagatedWrite<'_>, CutOff>> {
    std::iter::from_fn(move || {
        let (head, rest) = propagation.split_at_checked(HEAD_BYTES)?;
        let u32_at = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("4 bytes"));
        let database = u16::from_le_bytes([head[0], head[1]]);
        let (bytes, rest) = match rest.split_at_checked(u32_at(6) as usize) {
            Some(parts) if (database, u32_at(6)) != (CUT_OFF, 0) => parts,
            _ => {
                propagation = &[];
                return Some(Err(CutOff));
            }
        };
        propagation = rest;
        Some(Ok(PropagatedWrite {
            database,
            commands: u32_at(2),
            bytes,
        }))
    })
}
