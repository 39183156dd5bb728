//! LCS: the longest common subsequence of two strings, by the standard dynamic programming table.

use std::borrow::Cow;

use ringfort_protocol::Reply;
use ringfort_store::Keyspace;

use super::super::{Call, CommandError, CommandResult};

/// The size of a cell in Redis' table, which determines the limit.
const CELL_BYTES: u64 = 4;
/// Filling this many cells takes about as long as writing one reply element.
const CELLS_LIKE_AN_ELEMENT: usize = 8;

#[derive(Default)]
struct Options {
    length_only: bool,
    ranges: bool,
    with_length: bool,
    length_min: u64,
}

pub fn lcs(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let a = string(keyspace, call, 1)?;
    let b = string(keyspace, call, 2)?;
    let options = options(call)?;
    let cells = (a.len() as u64 + 1) * (b.len() as u64 + 1);
    let table_bytes = cells * CELL_BYTES;
    if table_bytes > keyspace.limits().bulk_len_max {
        return Err(CommandError::new(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    reply.expect(cells as usize / CELLS_LIKE_AN_ELEMENT)?;
    if options.length_only {
        reply.int(i64::from(length(&a, &b, |_| {})));
        return Ok(());
    }
    let table = Table::new(&a, &b);
    if options.ranges {
        write_ranges(&table, &options, reply);
    } else {
        reply.bulk(&table.subsequence());
    }
    Ok(())
}

fn string<'a>(
    keyspace: &'a Keyspace,
    call: &Call,
    index: usize,
) -> Result<Cow<'a, [u8]>, CommandError> {
    match keyspace.get_str(call.arg(index), call.now) {
        Ok(None) => Ok(Cow::Borrowed(b"")),
        Ok(Some(string)) => Ok(string.to_bytes()),
        Err(_) => Err(CommandError::new(
            "ERR The specified keys must contain string values",
        )),
    }
}

fn options(call: &Call) -> Result<Options, CommandError> {
    let mut options = Options::default();
    let mut at = 3;
    while at < call.len() {
        if call.is_word(at, "IDX") {
            options.ranges = true;
        } else if call.is_word(at, "LEN") {
            options.length_only = true;
        } else if call.is_word(at, "WITHMATCHLEN") {
            options.with_length = true;
        } else if call.is_word(at, "MINMATCHLEN") && at + 1 < call.len() {
            at += 1;
            options.length_min = call.int(at)?.max(0) as u64;
        } else {
            return Err(CommandError::Syntax);
        }
        at += 1;
    }
    if options.ranges && options.length_only {
        return Err(CommandError::new(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    Ok(options)
}

/// Fills the table, of which it keeps two rows. For each cell, `goes_up` learns whether the one above it is greater than the one to its left.
fn length(a: &[u8], b: &[u8], mut goes_up: impl FnMut(bool)) -> u32 {
    let mut above = vec![0u32; b.len() + 1];
    let mut row = above.clone();
    for byte in a {
        for (j, other) in b.iter().enumerate() {
            goes_up(above[j + 1] > row[j]);
            row[j + 1] = if byte == other {
                above[j] + 1
            } else {
                row[j].max(above[j + 1])
            };
        }
        std::mem::swap(&mut row, &mut above);
    }
    above[b.len()]
}

/// What backtracking needs of the table.
struct Table<'a> {
    a: &'a [u8],
    b: &'a [u8],
    /// One bit for each cell, row by row. See [`length`].
    goes_up: Vec<u64>,
    length: u32,
}

/// A run of bytes that the two strings share: where it starts in each, and how long it is.
struct Match {
    a: usize,
    b: usize,
    length: usize,
}

impl<'a> Table<'a> {
    fn new(a: &'a [u8], b: &'a [u8]) -> Self {
        let (mut goes_up, mut cell) = (vec![0; (a.len() * b.len()).div_ceil(64)], 0);
        let length = length(a, b, |bit| {
            goes_up[cell / 64] |= u64::from(bit) << (cell % 64);
            cell += 1;
        });
        Self {
            a,
            b,
            goes_up,
            length,
        }
    }

    /// Backtracks from the ends of both strings, and calls `shared` for each pair of positions in the subsequence.
    fn walk(&self, mut shared: impl FnMut(usize, usize)) {
        let (mut i, mut j) = (self.a.len(), self.b.len());
        while i > 0 && j > 0 {
            let cell = (i - 1) * self.b.len() + j - 1;
            if self.a[i - 1] == self.b[j - 1] {
                (i, j) = (i - 1, j - 1);
                shared(i, j);
            } else if self.goes_up[cell / 64] >> (cell % 64) & 1 == 1 {
                i -= 1;
            } else {
                j -= 1;
            }
        }
    }

    fn subsequence(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.length as usize);
        self.walk(|i, _| bytes.push(self.a[i]));
        bytes.reverse();
        bytes
    }

    /// The runs, the last one first.
    fn matches(&self) -> Vec<Match> {
        let mut matches: Vec<Match> = Vec::new();
        self.walk(|a, b| match matches.last_mut() {
            Some(run) if run.a == a + 1 && run.b == b + 1 => {
                (run.a, run.b) = (a, b);
                run.length += 1;
            }
            _ => matches.push(Match { a, b, length: 1 }),
        });
        matches
    }
}

fn write_ranges(table: &Table, options: &Options, reply: &mut Reply) {
    let mut matches = table.matches();
    matches.retain(|run| run.length as u64 >= options.length_min);
    reply.map(2);
    reply.bulk(b"matches");
    reply.array(matches.len());
    for run in &matches {
        reply.array(2 + usize::from(options.with_length));
        for start in [run.a, run.b] {
            reply.array(2);
            reply.int(start as i64);
            reply.int((start + run.length - 1) as i64);
        }
        if options.with_length {
            reply.int(run.length as i64);
        }
    }
    reply.bulk(b"len");
    reply.int(i64::from(table.length));
}
