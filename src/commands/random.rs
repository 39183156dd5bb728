//! Random picks from containers: SPOP, SRANDMEMBER, HRANDFIELD, ZRANDMEMBER. Works on indexes only.

use super::{CommandError, CommandResult};
use ringfort_protocol::Reply;
use ringfort_store::Rng;
use std::collections::HashMap;

/// The shortest bulk string, which every pick costs at least: `$0\r\n\r\n`.
const PICK_BYTES_MIN: u64 = 6;

/// Returns `count` distinct indexes below `len`, or all of them if there are fewer. Every selection and order is
/// equally likely.
pub fn distinct_indexes(rng: &mut Rng, len: usize, count: usize) -> Vec<usize> {
    let count = count.min(len);
    // A Fisher-Yates shuffle that stops after `count` steps and stores only the positions that changed.
    let mut moved: HashMap<usize, usize> = HashMap::new();
    (0..count)
        .map(|at| {
            let drawn = at + rng.below(len - at);
            let here = moved.get(&at).copied().unwrap_or(at);
            moved.insert(drawn, here).unwrap_or(drawn)
        })
        .collect()
}

/// Call this before picking `count` distinct elements out of `len`, or `-count` elements with repeats.
///
/// # Errors
/// If the work must be offloaded (see [`Reply::expect`]), or the reply cannot fit in `bytes_max` bytes.
pub fn expect_picks(reply: &Reply, count: i64, len: usize, bytes_max: u64) -> CommandResult {
    let picks = match usize::try_from(count) {
        Ok(count) => count.min(len),
        Err(_) if count.unsigned_abs().saturating_mul(PICK_BYTES_MIN) > bytes_max => {
            return Err(CommandError::OutOfRange);
        }
        Err(_) => count.unsigned_abs() as usize,
    };
    Ok(reply.expect_look_ups(picks)?)
}

/// Calls `write` for `count` picks with repeats from `len` elements. The reply may be far larger than the data, so it
/// fails beyond `bytes_max` to keep the server from running out of memory. [`expect_picks`] rejects a count that cannot
/// fit before the first pick.
pub fn write_repeated_picks(
    reply: &mut Reply,
    rng: &mut Rng,
    (len, count): (usize, u64),
    bytes_max: u64,
    mut write: impl FnMut(&mut Reply, usize),
) -> CommandResult {
    let start = reply.mark();
    for _ in 0..count {
        write(reply, rng.below(len));
        if (reply.mark() - start) as u64 > bytes_max {
            return Err(CommandError::OutOfRange);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_are_different_and_complete() {
        let mut rng = Rng::new(5);
        for (len, count) in [(0, 3), (1, 1), (10, 3), (10, 10), (10, 99), (1000, 400)] {
            let mut indexes = distinct_indexes(&mut rng, len, count);
            assert_eq!(indexes.len(), count.min(len));
            indexes.sort_unstable();
            indexes.dedup();
            assert_eq!(indexes.len(), count.min(len));
            assert!(indexes.iter().all(|&index| index < len));
        }
    }

    #[test]
    fn every_index_is_equally_likely_at_every_place() {
        let mut rng = Rng::new(5);
        let mut drawn = [[0usize; 5]; 3];
        for _ in 0..10_000 {
            for (place, index) in distinct_indexes(&mut rng, 5, 3).into_iter().enumerate() {
                drawn[place][index] += 1;
            }
        }
        let even = |n: &usize| (1800..2200).contains(n);
        assert!(drawn.iter().flatten().all(even), "{drawn:?}");
    }
}
