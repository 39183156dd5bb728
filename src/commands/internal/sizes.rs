//! RF.SIZES, from which INFO adds up the keyspace of the whole cluster, or of a master's slots.
//!
//! ```text
//! RF.SIZES [slots]      with a slot list, the reply is `COUNTING` until the group has counted its keys by slot
//! ```

use ringfort_protocol::replies::{elements, integer};
use ringfort_protocol::Reply;
use ringfort_store::Databases;

use crate::cluster::SlotList;
use crate::report::DatabaseSize;
use crate::{Call, CommandResult};

pub const SIZES: &str = "RF.SIZES";
/// The first semantics version with it.
pub const SIZES_SINCE: u16 = 12;

/// Each call advances the count.
pub const COUNTING: &[u8] = b"+RF.COUNTING\r\n";

pub(super) fn sizes(databases: &Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let sizes = match call.args.get(1) {
        Some(slots) => DatabaseSize::within(databases, &SlotList(slots).decode(), call.now),
        None => Some(DatabaseSize::of_all(databases, call.now).collect()),
    };
    match sizes {
        Some(sizes) => write(&sizes, reply),
        None => reply.raw(COUNTING),
    }
    Ok(())
}

/// An array of numbers for each database that holds keys.
pub fn write(sizes: &[DatabaseSize], reply: &mut Reply) {
    reply.array(sizes.len());
    for it in sizes {
        let (number, timed) = (it.number.into(), it.with_timed_fields);
        let fields = [number, it.keys, it.expires, it.ttl_ms_mean, timed, it.bytes];
        reply.array(fields.len());
        fields.into_iter().for_each(|it| reply.int(it as i64));
    }
}

/// Decodes the reply; `None` if it is an error.
pub fn read(reply: &[u8]) -> Option<Vec<DatabaseSize>> {
    let size = |fields| {
        let fields = elements(fields)?;
        let field = |at: usize| Some(integer(fields.get(at)?)? as u64);
        Some(DatabaseSize {
            number: field(0)? as u32,
            keys: field(1)?,
            expires: field(2)?,
            ttl_ms_mean: field(3)?,
            with_timed_fields: field(4)?,
            bytes: field(5)?,
        })
    };
    elements(reply)?.into_iter().map(size).collect()
}
