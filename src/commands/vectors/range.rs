//! VRANGE: the elements of a vector set in lexicographic order.

use std::collections::BinaryHeap;
use std::ops::{Bound, RangeBounds};

use ringfort_protocol::{parse_i64, Reply};
use ringfort_store::{Keyspace, VectorSet};

use crate::framework::registry::wrong_arity_of;
use crate::{Call, CommandError, CommandResult};

pub(super) fn vrange(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.len() > 5 {
        return Err(CommandError::new(wrong_arity_of("VRANGE")));
    }
    let count = call.args.get(4).map_or(Some(-1), parse_i64);
    let count = count.ok_or(CommandError::new("ERR invalid COUNT value"))?;
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let (start, end) = (call.arg(2), call.arg(3));
    let range = (
        bound(start).ok_or(CommandError::new("ERR invalid start range format"))?,
        bound(end).ok_or(CommandError::new("ERR invalid end range format"))?,
    );
    if start == b"+" || end == b"-" {
        let text = "ERR '-' can only be used as first argument, '+' only as second";
        return Err(CommandError::new(text));
    }
    // A set has no ordered index, so this keeps the smallest elements of one pass.
    let mut smallest = BinaryHeap::new();
    if let Some(set) = keyspace.get_as::<VectorSet>(call.arg(1), call.now)? {
        reply.expect(set.len())?;
        let elements = (0..set.len()).map(|index| set.element(index));
        for element in elements.filter(|element| RangeBounds::<[u8]>::contains(&range, *element)) {
            if smallest.len() < count {
                smallest.push(element);
            } else if let Some(mut greatest) = smallest.peek_mut().filter(|it| element < **it) {
                *greatest = element;
            }
        }
    }
    reply.array(smallest.len());
    for element in smallest.into_sorted_vec() {
        reply.bulk(element);
    }
    Ok(())
}

fn bound(text: &[u8]) -> Option<Bound<&[u8]>> {
    match text {
        [b'-' | b'+'] => Some(Bound::Unbounded),
        [b'[', _, ..] => Some(Bound::Included(&text[1..])),
        [b'(', _, ..] => Some(Bound::Excluded(&text[1..])),
        _ => None,
    }
}
