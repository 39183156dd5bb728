//! BITOP: bitwise operations on strings. Shorter strings are padded with zeros.

use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::{Deadline, Keyspace, StrRef};

use super::super::events::{GENERIC, STRING};
use super::super::{Call, CommandError, CommandResult};

#[derive(Clone, Copy)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// Bits set in the first source and in none of the others.
    Diff,
    /// Bits set in any of the other sources, but not in the first.
    Diff1,
    /// Bits set in the first source and in at least one of the others.
    AndOr,
    /// Bits set in exactly one source.
    One,
}

pub fn bitop(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let operation = operation(call)?;
    let mut result = Vec::new();
    let mut sources = Vec::with_capacity(call.len() - 3);
    for index in 3..call.len() {
        let source = keyspace.get_str(call.arg(index), call.now)?;
        sources.push(source.unwrap_or(StrRef::Bytes(b"")));
    }
    reply.expect_bytes(sources.iter().map(|source| source.len()).sum())?;
    let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    if let Some((first, others)) = sources.split_first() {
        result.reserve_exact(length);
        first.for_each_piece(0..first.len(), |_, piece| result.extend_from_slice(piece));
        result.resize(length, 0);
        combine_all(&mut result, others, operation);
    }
    drop(sources);
    let target = call.arg(2);
    if length == 0 {
        if keyspace.remove(target, call.now) {
            keyspace.notify(GENERIC, "del", target);
        }
    } else {
        keyspace.set_bytes(target, result, true, Deadline::None, call.now);
        keyspace.notify(STRING, "set", target);
    }
    reply.int(length as i64);
    Ok(())
}

fn operation(call: &Call) -> Result<Operation, CommandError> {
    let operations = [
        ("AND", Operation::And),
        ("OR", Operation::Or),
        ("XOR", Operation::Xor),
        ("NOT", Operation::Not),
        ("DIFF", Operation::Diff),
        ("DIFF1", Operation::Diff1),
        ("ANDOR", Operation::AndOr),
        ("ONE", Operation::One),
    ];
    let found = operations.iter().find(|(word, _)| call.is_word(1, word));
    let (name, operation) = *found.ok_or(CommandError::Syntax)?;
    use Operation::{AndOr, Diff, Diff1, One};
    if matches!(operation, Diff | Diff1 | AndOr | One) && call.has(Old::BitopHasFourOperations) {
        return Err(CommandError::Syntax);
    }
    if matches!(operation, Diff | Diff1 | AndOr) && call.len() < 5 {
        return Err(CommandError::new(format!(
            "ERR BITOP {name} must be called with at least two source keys."
        )));
    }
    if matches!(operation, Operation::Not) && call.len() != 4 {
        return Err(CommandError::new(
            "ERR BITOP NOT must be called with a single source key.",
        ));
    }
    Ok(operation)
}

/// Combines the other sources into the first one, which is as long as the longest.
fn combine_all(result: &mut [u8], others: &[StrRef<'_>], operation: Operation) {
    let mut beside = match operation {
        Operation::And | Operation::Or | Operation::Xor | Operation::Not => Vec::new(),
        _ => vec![0; result.len()],
    };
    for other in others {
        other.for_each_piece(0..other.len(), |start, piece| match operation {
            // `beside` collects the bits that are set in more than one source.
            Operation::One => {
                let bytes = result[start..]
                    .iter_mut()
                    .zip(&mut beside[start..])
                    .zip(piece);
                bytes.for_each(|((any, more), byte)| {
                    *more |= *any & byte;
                    *any |= byte;
                });
            }
            Operation::Diff | Operation::Diff1 | Operation::AndOr => {
                combine(&mut beside[start..], piece, Operation::Or);
            }
            _ => combine(&mut result[start..], piece, operation),
        });
        if let Operation::And = operation {
            result[other.len()..].fill(0);
        }
    }
    if let Operation::Not = operation {
        result.iter_mut().for_each(|byte| *byte = !*byte);
    }
    for (byte, beside) in result.iter_mut().zip(&beside) {
        *byte = match operation {
            Operation::Diff1 => !*byte & beside,
            Operation::AndOr => *byte & beside,
            _ => *byte & !beside,
        };
    }
}

/// Combines a piece of a source into the start of `result`, which is at least as long.
fn combine(result: &mut [u8], source: &[u8], operation: Operation) {
    let pairs = result.iter_mut().zip(source);
    match operation {
        Operation::And => pairs.for_each(|(byte, other)| *byte &= other),
        Operation::Or => pairs.for_each(|(byte, other)| *byte |= other),
        Operation::Xor => pairs.for_each(|(byte, other)| *byte ^= other),
        _ => {}
    }
}
