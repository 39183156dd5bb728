//! The sparse encoding: most registers are zero, so they are run-length encoded.
//!
//! | bits | registers |
//! |---|---|
//! | `00llllll` | `l + 1` times 0 |
//! | `01llllll llllllll` | `l + 1` times 0, the highest bits of `l` first |
//! | `1vvvvvll` | `l + 1` times `v + 1` |

use ringfort_store::EditedStr;

use super::super::CommandError;
use super::blocks::{RunBlock, BLOCK_BYTES};
use super::registers::{HEADER_BYTES, REGISTERS};
use super::CORRUPTED;

const VALUE_MAX: u8 = 32;
const VALUES_MAX: usize = 4;
const SHORT_ZEROS_MAX: usize = 64;
const LONG_ZEROS: u8 = 0x40;
const VALUES: u8 = 0x80;
/// The bits of a value run that hold its length minus one.
const COUNT: u8 = 0x03;

/// The encoded pieces of a split run: at most zeros, a value, and zeros.
#[derive(Default)]
pub struct CutRun {
    bytes: [u8; 8],
    len: usize,
}

impl CutRun {
    fn push(&mut self, byte: u8) {
        self.bytes[self.len] = byte;
        self.len += 1;
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// A run of consecutive registers with the same value.
#[derive(Clone, Copy)]
pub(super) struct RunOf {
    value: u8,
    pub count: usize,
    /// Its encoded length.
    pub bytes: usize,
}

/// The byte offset and first register of a run. A caller that raises registers in ascending order reuses it, to avoid
/// scanning all runs each time.
#[derive(Clone, Copy)]
pub struct RunPlace {
    at: usize,
    register: usize,
}

impl RunPlace {
    pub fn first() -> Self {
        Self {
            at: HEADER_BYTES,
            register: 0,
        }
    }
}

/// The run that holds a register.
struct FoundRun {
    here: RunPlace,
    /// The offset of the previous run, or of this one if there is none.
    before: usize,
}

/// The final partial block, padded with zeros. `None` if no bytes are left.
#[inline(never)]
fn last_block(runs: &[u8], at: usize) -> Option<[u8; BLOCK_BYTES]> {
    // The header is as long as a block.
    let last = u128::from_le_bytes(*runs.last_chunk()?);
    let gone = (at + BLOCK_BYTES).checked_sub(runs.len())?;
    let rest = last.checked_shr(u8::BITS * gone as u32)?;
    Some(rest.to_le_bytes())
}

/// The number of registers that the first byte of a long run accounts for.
fn of_first_byte(runs: &[u8], at: usize) -> usize {
    (usize::from(runs[at] & !LONG_ZEROS) << 8) + 1
}

/// Finds the run that holds a register, and a position from which to search for higher ones. That position is several
/// runs earlier, because those runs may be merged. `None` if the runs end before the register.
#[inline(always)]
fn find(runs: &[u8], register: usize, from: RunPlace) -> Option<(FoundRun, RunPlace)> {
    let (mut at, mut seen) = (from.at, from.register);
    let (mut starts, mut is_cut, mut last_registers) = (0, false, 0);
    loop {
        let bytes = match runs.get(at..at + BLOCK_BYTES) {
            Some(bytes) => bytes.try_into().expect("as many as a block has"),
            None => last_block(runs, at)?,
        };
        let block = RunBlock::of(&bytes, is_cut);
        // The run starts of the previous block and of this one.
        starts = starts >> BLOCK_BYTES | block.starts << BLOCK_BYTES;
        if seen + block.registers > register {
            let found = find_in((runs, starts), (at, seen), &block, register)?;
            let next_from = match at == from.at {
                true => from,
                false => begin_of((runs, starts), at - BLOCK_BYTES, seen - last_registers),
            };
            return Some((found, next_from));
        }
        (at, is_cut, last_registers) = (at + BLOCK_BYTES, block.is_cut, block.registers);
        seen += block.registers;
    }
}

/// The run that contains the first byte of a block, which starts at register `seen`. `starts` marks the run starts of
/// that block.
#[inline(always)]
fn begin_of((runs, starts): (&[u8], u32), at: usize, seen: usize) -> RunPlace {
    match starts & 1 {
        0 => RunPlace {
            at: at - 1,
            register: seen - of_first_byte(runs, at - 1),
        },
        _ => RunPlace { at, register: seen },
    }
}

/// The run that holds a register of the block that starts at byte `at` and register `seen`. `starts` marks the run
/// starts of the previous block and of this one.
#[inline(always)]
fn find_in(
    (runs, starts): (&[u8], u32),
    (at, seen): (usize, usize),
    block: &RunBlock,
    register: usize,
) -> Option<FoundRun> {
    let (byte, before) = block.find(register - seen);
    let upto = starts & u32::MAX >> (BLOCK_BYTES - 1 - byte);
    let place = upto.checked_ilog2()? as usize;
    let first = match place.checked_sub(BLOCK_BYTES) {
        Some(place) => seen + usize::from(before[place]),
        None => seen - of_first_byte(runs, at - 1),
    };
    let others = upto & !(1 << place);
    let before = others.checked_ilog2().unwrap_or(place as u32);
    Some(FoundRun {
        here: RunPlace {
            at: at + place - BLOCK_BYTES,
            register: first,
        },
        before: at + before as usize - BLOCK_BYTES,
    })
}

/// The result of raising a register.
pub enum RaisedRegister {
    Yes,
    /// It already has this value or a higher one.
    No,
    /// The sparse encoding cannot hold the change, so it was not made.
    Full,
}

impl RunOf {
    /// Decodes the run that starts at byte `at`.
    #[inline]
    pub fn at(bytes: &[u8], at: usize) -> Option<Self> {
        let first = *bytes.get(at)?;
        if first >= VALUES {
            return Some(Self {
                value: (first >> 2 & 0x1F) + 1,
                count: usize::from(first & COUNT) + 1,
                bytes: 1,
            });
        }
        // Values and zeros alternate, but the length of a zero run is unpredictable, so decode it without a branch.
        let more = usize::from(first >> 6);
        let next = match bytes.get(at + 1) {
            Some(next) => usize::from(*next),
            None if more == 0 => 0,
            None => return None,
        };
        let count = (usize::from(first & 0x3F) << (8 * more)) | (next * more);
        Some(Self {
            value: 0,
            count: count + 1,
            bytes: 1 + more,
        })
    }
}

/// `count` must be at least 1.
#[inline]
pub fn push_zeros(out: &mut CutRun, count: usize) {
    let [high, low] = (count as u16 - 1).to_be_bytes();
    if count > SHORT_ZEROS_MAX {
        out.push(LONG_ZEROS | high);
    }
    out.push(low);
}

fn values(value: u8, count: usize) -> u8 {
    VALUES | (value - 1) << 2 | (count as u8 - 1)
}

/// See [`super::registers::for_each`].
pub fn for_each(bytes: &[u8], mut visit: impl FnMut(u8, usize)) -> Result<(), CommandError> {
    let (mut at, mut seen) = (HEADER_BYTES, 0);
    while at < bytes.len() {
        let run = RunOf::at(bytes, at).ok_or(CORRUPTED)?;
        seen += run.count;
        if seen > REGISTERS {
            return Err(CORRUPTED);
        }
        visit(run.value, run.count);
        at += run.bytes;
    }
    match seen == REGISTERS {
        true => Ok(()),
        false => Err(CORRUPTED),
    }
}

/// The runs as text: `z:` or `Z:` with a number of zero registers, and `v:` with a value and a count.
///
/// # Errors
/// As [`for_each`].
pub fn describe(bytes: &[u8]) -> Result<String, CommandError> {
    for_each(bytes, |_, _| {})?;
    let (mut at, mut words) = (HEADER_BYTES, Vec::new());
    while let Some(run) = RunOf::at(bytes, at) {
        words.push(match (run.value, run.bytes) {
            (0, 1) => format!("z:{}", run.count),
            (0, _) => format!("Z:{}", run.count),
            (value, _) => format!("v:{value},{}", run.count),
        });
        at += run.bytes;
    }
    Ok(words.join(" "))
}

/// Raises one register to `value`, unless the result would exceed `bytes_max`. `from` is [`RunPlace::first()`], or the
/// position left by the call for a lower register.
///
/// # Errors
/// If the runs end before the register.
pub fn raise(
    bytes: &mut EditedStr,
    register: usize,
    value: u8,
    bytes_max: usize,
    from: &mut RunPlace,
) -> Result<RaisedRegister, CommandError> {
    if value > VALUE_MAX {
        return Ok(RaisedRegister::Full);
    }
    let runs: &[u8] = bytes;
    let (found, next_from) = find(runs, register, *from).ok_or(CORRUPTED)?;
    let (at, first) = (found.here.at, found.here.register);
    let run = RunOf::at(runs, at).ok_or(CORRUPTED)?;
    *from = next_from;
    if run.value >= value {
        return Ok(RaisedRegister::No);
    }
    // Split the run into up to three: the registers before this one, the register itself, and those after it.
    let (count_before, count_behind) = (register - first, first + run.count - 1 - register);
    let mut cut = CutRun::default();
    let push_rest = |cut: &mut CutRun, count| match (count, run.value) {
        (0, _) => {}
        (_, 0) => push_zeros(cut, count),
        (_, old) => cut.push(values(old, count)),
    };
    push_rest(&mut cut, count_before);
    cut.push(values(value, 1));
    push_rest(&mut cut, count_behind);
    let cut = cut.as_bytes();
    if cut.len() > run.bytes && runs.len() - run.bytes + cut.len() > bytes_max {
        return Ok(RaisedRegister::Full);
    }
    bytes.replace_some((at, run.bytes), cut);
    if run.value == 0 && count_before > 0 && count_behind > 0 {
        // Usually the register has zeros on both sides, so none of the three new runs can be merged.
        let looked_at = 3 + u32::from(found.before != at);
        join(bytes, at + cut.len(), MERGE_SCAN_RUNS - looked_at);
    } else {
        join(bytes, found.before, MERGE_SCAN_RUNS);
    }
    Ok(RaisedRegister::Yes)
}

/// The number of runs examined for merging. It is effectively part of the format: with more, the bytes would differ
/// from those that Redis produces.
const MERGE_SCAN_RUNS: u32 = 5;

/// Merges adjacent runs of the same value, starting at `at`.
fn join(bytes: &mut EditedStr, mut at: usize, mut runs_left: u32) {
    while let Some(joined) = next_joined(bytes, &mut at, &mut runs_left) {
        bytes.replace_some((at, 2), &[joined]);
    }
}

/// Advances to the next two runs that can be merged, and returns the merged run.
fn next_joined(runs: &[u8], at: &mut usize, runs_left: &mut u32) -> Option<u8> {
    while *runs_left > 0 {
        *runs_left -= 1;
        let run = *runs.get(*at)?;
        if run < VALUES {
            *at += 1 + usize::from(run >= LONG_ZEROS);
            continue;
        }
        let next = runs.get(*at + 1).copied().unwrap_or(0);
        let count = usize::from(run & COUNT) + usize::from(next & COUNT) + 2;
        if (run ^ next) & !COUNT == 0 && count <= VALUES_MAX {
            return Some(run & !COUNT | (count as u8 - 1));
        }
        *at += 1;
    }
    None
}
