//! Commands on a single bit.

use ringfort_protocol::Reply;
use ringfort_store::{Keyspace, StrRef};

use super::super::events::STRING;
use super::super::large_work::expect_change;
use super::super::{Call, CommandError, CommandResult};
use super::{bit_offset, bytes_at};

pub fn getbit(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let offset = bit_offset(keyspace, call.arg(2), None)?;
    let string = keyspace.get_str(call.arg(1), call.now)?;
    let bit = string.is_some_and(|string| bit(string, offset));
    reply.int(bit.into());
    Ok(())
}

/// The bit at `offset`. Bits past the end are 0.
fn bit(string: StrRef<'_>, offset: u64) -> bool {
    let [byte] = bytes_at(string, (offset / 8) as usize);
    byte & mask(offset) != 0
}

fn mask(offset: u64) -> u8 {
    0x80 >> (offset % 8)
}

pub fn setbit(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let offset = bit_offset(keyspace, call.arg(2), None)?;
    let on = match call.arg(3) {
        b"0" => false,
        b"1" => true,
        _ => {
            return Err(CommandError::new(
                "ERR bit is not an integer or out of range",
            ))
        }
    };
    expect_change(keyspace, call, reply)?;
    let (key, place) = (call.arg(1), (offset / 8) as usize);
    let (was, grows) =
        keyspace.edit_str_within(key, call.now, Some(place..place + 1), |bytes| {
            let was = bit(StrRef::Bytes(bytes), offset);
            reply.count_bytes(place.saturating_sub(bytes.len()));
            let grows = bytes.len() <= place;
            bytes.lengthen(place + 1);
            if on {
                bytes[place] |= mask(offset);
            } else {
                bytes[place] &= !mask(offset);
            }
            (was, grows)
        })?;
    if was != on || grows {
        keyspace.notify(STRING, "setbit", key);
    }
    reply.int(was.into());
    Ok(())
}
