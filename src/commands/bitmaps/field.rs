//! BITFIELD and BITFIELD_RO: a list of operations on integers within a string.

use ringfort_cluster::Old;
use smallvec::SmallVec;

use ringfort_protocol::Reply;
use ringfort_store::{Keyspace, StrRef};

use super::super::events::STRING;
use super::super::large_work::expect_change;
use super::super::{Call, CommandError, CommandResult};
use super::integer::{Encoding, Overflow};
use super::{bit_offset, bytes_at};

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

#[derive(Clone, Copy)]
struct Operation {
    action: Action,
    encoding: Encoding,
    offset: u64,
    overflow: Overflow,
}

impl Operation {
    /// The offset of the first bit after its field.
    fn end(&self) -> u64 {
        self.offset + u64::from(self.encoding.bits)
    }

    fn writes(&self) -> bool {
        !matches!(self.action, Action::Get)
    }

    /// Runs the operation on `bytes`, which must be long enough, and writes its reply. If it wrote the field, returns
    /// whether the value has changed.
    fn run(&self, bytes: &mut [u8], reply: &mut Reply) -> Option<bool> {
        let encoding = self.encoding;
        let old = encoding.read(bytes, self.offset);
        let new = match self.action {
            Action::Get => {
                reply.int(old);
                return None;
            }
            Action::Set(value) => encoding.fit_argument(value, self.overflow),
            Action::Add(value) => encoding.fit(i128::from(old) + i128::from(value), self.overflow),
        };
        let Some(new) = new else {
            reply.null();
            return None;
        };
        encoding.write(bytes, self.offset, new);
        reply.int(match self.action {
            Action::Add(_) => new,
            _ => old,
        });
        Some(new != old)
    }
}

/// From this semantics version on, a field that keeps its value is no change for WATCH and events.
const SAME_VALUE_IGNORED_SINCE: u16 = 12;

type Operations = SmallVec<[Operation; 8]>;

pub fn bitfield(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let operations = operations(keyspace, call)?;
    let written = operations.iter().filter(|operation| operation.writes());
    let Some(end) = written.clone().map(Operation::end).max() else {
        return read_all(keyspace, call, &operations, reply);
    };
    expect_change(keyspace, call, reply)?;
    let bytes_min = end.div_ceil(8) as usize;
    let ranges = written.map(|it| (it.offset / 8) as usize..it.end().div_ceil(8) as usize);
    let (is_written, has_grown) =
        keyspace.edit_str_within(call.arg(1), call.now, ranges, |bytes| {
            reply.count_bytes(bytes_min.saturating_sub(bytes.len()));
            // The string grows even if every operation then fails, as in Redis.
            let has_grown = bytes.len() < bytes_min;
            bytes.lengthen(bytes_min);
            reply.array(operations.len());
            let mut is_written = false;
            for operation in &operations {
                is_written |= (operation.run(bytes, reply)).is_some_and(|differs| {
                    differs || has_grown || call.semantics < SAME_VALUE_IGNORED_SINCE
                });
            }
            (is_written, has_grown)
        })?;
    if is_written {
        keyspace.notify(STRING, "setbit", call.arg(1));
    } else if !has_grown && !call.has(Old::BitfieldAlwaysTouches) {
        keyspace.undo_edit(call.arg(1));
    }
    Ok(())
}

pub fn bitfield_ro(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let operations = operations(keyspace, call)?;
    if operations.iter().any(Operation::writes) {
        return Err(CommandError::new(
            "ERR BITFIELD_RO only supports the GET subcommand",
        ));
    }
    read_all(keyspace, call, &operations, reply)
}

fn read_all(
    keyspace: &Keyspace,
    call: &Call,
    operations: &[Operation],
    reply: &mut Reply,
) -> CommandResult {
    let string = keyspace
        .get_str(call.arg(1), call.now)?
        .unwrap_or(StrRef::Bytes(b""));
    reply.array(operations.len());
    for operation in operations {
        // An unaligned 64-bit field spans nine bytes.
        let bytes: [u8; 9] = bytes_at(string, (operation.offset / 8) as usize);
        reply.int(operation.encoding.read(&bytes, operation.offset % 8));
    }
    Ok(())
}

fn operations(keyspace: &Keyspace, call: &Call) -> Result<Operations, CommandError> {
    let mut operations = Operations::new();
    let mut overflow = Overflow::Wrap;
    let mut at = 2;
    while at < call.len() {
        let left = call.len() - at - 1;
        if call.is_word(at, "OVERFLOW") && left >= 1 {
            overflow = overflow_at(call, at + 1)?;
            at += 2;
            continue;
        }
        let values = match () {
            () if call.is_word(at, "GET") && left >= 2 => 2,
            () if call.is_word(at, "SET") && left >= 3 => 3,
            () if call.is_word(at, "INCRBY") && left >= 3 => 3,
            () => return Err(CommandError::Syntax),
        };
        operations.push(operation(keyspace, call, at, overflow)?);
        at += 1 + values;
    }
    Ok(operations)
}

fn overflow_at(call: &Call, at: usize) -> Result<Overflow, CommandError> {
    let kinds = [
        ("WRAP", Overflow::Wrap),
        ("SAT", Overflow::Saturate),
        ("FAIL", Overflow::Fail),
    ];
    let found = kinds.iter().find(|(word, _)| call.is_word(at, word));
    found
        .map(|&(_, overflow)| overflow)
        .ok_or(CommandError::new("ERR Invalid OVERFLOW type specified"))
}

/// Parses the operation at `at`. The caller has checked that its arguments exist.
fn operation(
    keyspace: &Keyspace,
    call: &Call,
    at: usize,
    overflow: Overflow,
) -> Result<Operation, CommandError> {
    let encoding = Encoding::parse(call.arg(at + 1)).ok_or(CommandError::new(
        "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
    ))?;
    let offset = bit_offset(keyspace, call.arg(at + 2), Some(encoding.bits))?;
    let action = if call.is_word(at, "GET") {
        Action::Get
    } else if call.is_word(at, "SET") {
        Action::Set(call.int(at + 3)?)
    } else {
        Action::Add(call.int(at + 3)?)
    };
    Ok(Operation {
        action,
        encoding,
        offset,
        overflow,
    })
}
