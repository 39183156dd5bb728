//! KEYS, SCAN, DBSIZE and RANDOMKEY in scripts that work on copies. These commands see only the keys that the script
//! has, so the matching names are first collected from all groups, and the script is run again with those keys. The
//! request for a listing is a placeholder among the discovered keys, with a name that no client would choose.
//!
//! SCAN lists only a *block*: an aligned range of cursors that probably has COUNT keys. If the script scans beyond it, the
//! next block is 16 times as large, so that all its runs together cost little more than the last one.

use crate::transactions::items;
use crate::transactions::items::{may_find_keys, with_found_keys};
use std::ops::Range;

use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::Databases;

use super::terms::Terms;
use super::wanted_keys::WantedKeys;
use crate::generic::{cursor_in_order, CURSOR_BITS, CURSOR_END, STEP_KEYS_MIN};
use crate::internal::recording::original_number;
use crate::scan::ScanOptions;
use crate::{Call, Command, CommandError};

/// The placeholder prefixes for a requested and a completed listing. Numbers follow, separated by commas, then a space
/// and the pattern. A request has the database, and for SCAN its cursor and COUNT. A result has the database, and the level
/// and first cursor of its block unless that is the whole database.
const WANTED: &str = "\0to be listed ";
const LISTED: &str = "\0was listed ";
/// Accompanies the result for a block that the script's transaction has to list itself, as it does any whole database.
const LOCKED: &str = "\0listed under lock ";

/// A block of level `n` has one in `2^n` of the keys. Lower levels would save too little.
const LEVELS: Range<u32> = 3..33;
const LEVELS_PER_RUN: u32 = 4;
/// Groups list a block in one go, and a whole database in slices.
const BLOCK_KEYS_MAX: u64 = 16 << 10;

/// A request to list the matching keys of a database.
pub struct WantedNames {
    /// The argument index of the placeholder.
    place: usize,
    pub database: u16,
    pattern: Vec<u8>,
    /// The cursor and COUNT of a SCAN.
    step: Option<(u64, u64)>,
    /// The level of the largest block that was listed for this pattern.
    listed_level: Option<u32>,
}

/// The cursors whose first `level` bits are those of `start`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorBlock {
    level: u32,
    pub(crate) start: u64,
}

impl CursorBlock {
    pub const ALL: Self = Self { level: 0, start: 0 };

    fn around(cursor: u64, level: u32) -> Self {
        let shift = CURSOR_BITS - level;
        Self {
            level,
            start: cursor >> shift << shift,
        }
    }

    pub(crate) fn end(self) -> u64 {
        self.start + (1 << (CURSOR_BITS - self.level))
    }

    fn stand_in(self, database: u16, pattern: &[u8]) -> Vec<u8> {
        match self {
            Self::ALL => placeholder(LISTED, &[database.into()], pattern),
            Self { level, start } => {
                placeholder(LISTED, &[database.into(), level.into(), start], pattern)
            }
        }
    }
}

/// Whether a command enumerates keys in this way.
pub(super) fn lists_keys(command: &Command) -> bool {
    ["KEYS", "SCAN", "DBSIZE", "RANDOMKEY"].contains(&command.name)
}

/// The pattern of KEYS or SCAN. The other commands match all names.
fn pattern_of<'a>(call: &Call<'a>) -> &'a [u8] {
    if call.is_word(0, "KEYS") {
        return call.arg(1);
    }
    let mut options = (2..call.len().saturating_sub(1)).step_by(2);
    let found = options.rfind(|&at| call.is_word(at, "MATCH"));
    found.map_or(b"*", |at| call.arg(at + 1))
}

/// The placeholder with which such a call has to ask for a listing of the whole database. `None` if it is there.
pub(super) fn missing_listing(databases: &Databases, call: &Call) -> Option<Vec<u8>> {
    let (database, pattern) = (original_number(call.database), pattern_of(call));
    let is_listed = databases.may_hold(&CursorBlock::ALL.stand_in(database, pattern));
    (!is_listed).then(|| placeholder(WANTED, &[database.into()], pattern))
}

/// How far a SCAN can go on the keys that were listed.
pub(super) enum ScanReach {
    /// The position of its cursor if it has one, and the end of that position's block.
    Between(Option<u64>, u64),
    /// Its cursor is in no listed block. This placeholder requests one.
    Unlisted(Vec<u8>),
}

pub(super) fn scan_reach(databases: &Databases, call: &Call) -> Result<ScanReach, CommandError> {
    let (cursor, count) = (
        position_on_copies(call)?,
        ScanOptions::parse(call, 2, true)?.count,
    );
    let Some(cursor) = cursor else {
        let listed = ScanReach::Between(None, CURSOR_END);
        return Ok(missing_listing(databases, call).map_or(listed, ScanReach::Unlisted));
    };
    let (database, pattern) = (original_number(call.database), pattern_of(call));
    let mut blocks = [0]
        .into_iter()
        .chain(LEVELS)
        .map(|level| CursorBlock::around(cursor, level));
    let listed = blocks.find(|block| databases.may_hold(&block.stand_in(database, pattern)));
    Ok(match listed {
        Some(block) => ScanReach::Between(Some(cursor), block.end()),
        None => ScanReach::Unlisted(placeholder(
            WANTED,
            &[database.into(), cursor, count as u64],
            pattern,
        )),
    })
}

/// The cursor with which a script on copies resumes at a position. It is odd and just below that, so any other SCAN can continue with it.
pub(super) fn cursor_on_copies(position: u64) -> u64 {
    match position {
        0 => 0,
        _ => (position & !1).max(2) - 1,
    }
}

/// `None` for an even cursor. That is from a SCAN outside of scripts, which has passed its position in one group only.
fn position_on_copies(call: &Call) -> Result<Option<u64>, CommandError> {
    Ok(match cursor_in_order(call)? {
        Some(0) => Some(0),
        Some(cursor) if cursor % 2 == 1 => Some((cursor + 1) % CURSOR_END),
        _ => None,
    })
}

/// Whether a key is such a placeholder.
pub fn is_stand_in(key: &[u8]) -> bool {
    [WANTED, LISTED, LOCKED]
        .iter()
        .any(|word| key.starts_with(word.as_bytes()))
}

fn found_places(args: &Args) -> Vec<usize> {
    match may_find_keys(args) {
        true => items::found_places(args),
        false => Terms::found_places(args).collect(),
    }
}

/// The databases, blocks and patterns that a script's transaction must list while it has locked all groups.
pub fn locked_listings<'a>(
    args: &Args<'a>,
) -> impl Iterator<Item = (u16, CursorBlock, &'a [u8])> + 'a {
    let args = *args;
    found_places(&args).into_iter().filter_map(move |at| {
        let whole = parse(LISTED, args.at(at)).filter(|it| it.0.len() == 1);
        let (numbers, pattern) = whole.or_else(|| parse(LOCKED, args.at(at)))?;
        let block = match numbers[1..] {
            [] => CursorBlock::ALL,
            [level, start] => {
                let level = u32::try_from(level).ok().filter(|it| LEVELS.contains(it))?;
                CursorBlock::around(start % CURSOR_END, level)
            }
            _ => return None,
        };
        Some((u16::try_from(numbers[0]).ok()?, block, pattern))
    })
}

/// The next listing requested in the arguments of a script or a transaction.
pub fn wanted_names(args: &Args) -> Option<WantedNames> {
    let places = found_places(args);
    let mut wanted = places.iter().find_map(|&place| {
        let (numbers, pattern) = parse(WANTED, args.at(place))?;
        Some(WantedNames {
            place,
            database: u16::try_from(*numbers.first()?).ok()?,
            pattern: pattern.to_vec(),
            step: numbers.get(1).copied().zip(numbers.get(2).copied()),
            listed_level: None,
        })
    })?;
    let listed = places
        .iter()
        .filter_map(|&place| parse(LISTED, args.at(place)));
    let levels = listed.filter_map(|(numbers, pattern)| match numbers[..] {
        [database, level, _] if database == wanted.database.into() && pattern == wanted.pattern => {
            u32::try_from(level).ok()
        }
        _ => None,
    });
    wanted.listed_level = levels.min();
    Some(wanted)
}

fn placeholder(prefix: &str, numbers: &[u64], pattern: &[u8]) -> Vec<u8> {
    let numbers: Vec<String> = numbers.iter().map(u64::to_string).collect();
    [
        prefix.as_bytes(),
        numbers.join(",").as_bytes(),
        b" ",
        pattern,
    ]
    .concat()
}

/// The inverse of [`placeholder`].
fn parse<'a>(prefix: &str, key: &'a [u8]) -> Option<(Vec<u64>, &'a [u8])> {
    let rest = key.strip_prefix(prefix.as_bytes())?;
    let space = memchr::memchr(b' ', rest)?;
    let numbers = std::str::from_utf8(&rest[..space]).ok()?.split(',');
    let numbers: Option<_> = numbers.map(|number| number.parse().ok()).collect();
    Some((numbers?, &rest[space + 1..]))
}

impl WantedNames {
    /// The block to list, given an estimate of the number of keys in the database. An estimate of 0 lists them all.
    pub fn block(&self, keys: u64) -> CursorBlock {
        let Some((cursor, count)) = self.step else {
            return CursorBlock::ALL;
        };
        let steps = keys.div_ceil(count.max(STEP_KEYS_MIN as u64));
        let level = steps.next_power_of_two().ilog2().min(LEVELS.end - 1);
        let level = (self.listed_level).map_or(level, |listed| {
            level.min(listed.saturating_sub(LEVELS_PER_RUN))
        });
        match LEVELS.contains(&level) && keys >> level <= BLOCK_KEYS_MAX {
            true => CursorBlock::around(cursor, level),
            false => CursorBlock::ALL,
        }
    }

    /// The command with which each group lists its part of a block.
    pub fn command(&self, block: CursorBlock) -> OwnedArgs {
        let [start, end] = [block.start, block.end()].map(|cursor| cursor.to_string());
        match block {
            CursorBlock::ALL => OwnedArgs::new([b"KEYS", &self.pattern[..]]),
            _ => OwnedArgs::new([
                b"RF.NAMES",
                &self.pattern[..],
                start.as_bytes(),
                end.as_bytes(),
            ]),
        }
    }

    /// The arguments with which the script's transaction lists a block itself. `None` if there are too many.
    pub fn under_lock(&self, args: &Args, block: CursorBlock) -> Option<OwnedArgs> {
        let numbers = [self.database.into(), block.level.into(), block.start];
        let marker =
            (block != CursorBlock::ALL).then(|| placeholder(LOCKED, &numbers, &self.pattern));
        self.found(args, block, Vec::from_iter(marker))
    }

    /// The arguments with the names of a block added. `None` if there are too many.
    pub fn found(&self, args: &Args, block: CursorBlock, names: Vec<Vec<u8>>) -> Option<OwnedArgs> {
        let names = WantedKeys {
            without_values: names,
            ..WantedKeys::default()
        };
        let listed = block.stand_in(self.database, &self.pattern);
        let words = args.from(0).enumerate();
        let words = words.map(|(at, word)| if at == self.place { &listed[..] } else { word });
        with_keys(&OwnedArgs::new(words).as_args(), &names)
    }
}

/// The arguments of a script, or of a transaction with scripts, with more keys added. `None` if that exceeds the limit
/// on keys or on runs.
pub fn with_keys(args: &Args, keys: &WantedKeys) -> Option<OwnedArgs> {
    match may_find_keys(args) {
        true => with_found_keys(args, keys),
        false => Terms::with_keys(args, keys),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_lists_about_count_keys_and_each_further_run_sixteen_times_as_many() {
        let mut wanted = WantedNames {
            place: 0,
            database: 0,
            pattern: b"*".to_vec(),
            step: Some((5 << 40, 100)),
            listed_level: None,
        };
        assert_eq!(
            [0, 300].map(|keys| wanted.block(keys)),
            [CursorBlock::ALL; 2]
        );
        let mut sizes = Vec::new();
        while wanted.listed_level != Some(0) {
            let block = wanted.block(1 << 20);
            assert!((block.start..block.end()).contains(&(5 << 40)));
            sizes.push(1 << 20 >> block.level);
            wanted.listed_level = Some(block.level);
        }
        assert_eq!(sizes, [64, 1024, 16_384, 1 << 20]);
    }
}
