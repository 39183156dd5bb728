//! The format of feed entries, on the wire and in backup files. Numbers are little-endian.
//!
//! ```text
//! entry    turn u64 | group u16 | kind u16 | len u32 | index u64 | term u64 | len bytes
//! file     entries | crc u32
//! ```
//!
//! The top 12 bits of `kind` are the high bits of the group.
//!
//! A split appears as an entry too; see [`split_record`](super::split_record).
//!
//! The checksum (CRC-32, as in zlib) covers the whole file. Entries on the wire have none: the
//! connection has one, and computing one per entry would slow down the worker.

use std::ops::Range;

use bytes::Bytes;
use crc32fast::Hasher;

use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::{wide, GroupId, Index, LogEntry, Term};

use super::feed::FedEntry;

const HEAD_BYTES: usize = 32;
const CRC_BYTES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFeed {
    /// Also how a file ends whose writer was interrupted.
    #[error("the entry at byte {0} is truncated")]
    CutOff(usize),
    #[error("the entry at byte {0} is damaged")]
    Damaged(usize),
    #[error("checksum mismatch: the file is damaged or truncated")]
    Checksum,
}

pub fn put_entry(turn: u64, group: GroupId, entry: &LogEntry, out: &mut Vec<u8>) {
    let kind = match entry.kind {
        EntryKind::Commands => 0,
        EntryKind::Empty => 1,
        EntryKind::Membership => 2,
    };
    let mut head = [0; HEAD_BYTES];
    head[..8].copy_from_slice(&turn.to_le_bytes());
    let (group, kind) = wide::pack(group.0, kind);
    head[8..10].copy_from_slice(&group);
    head[10..12].copy_from_slice(&kind);
    head[12..16].copy_from_slice(&(entry.data.len() as u32).to_le_bytes());
    head[16..24].copy_from_slice(&entry.index.0.to_le_bytes());
    head[24..].copy_from_slice(&entry.term.0.to_le_bytes());
    out.extend_from_slice(&head);
    out.extend_from_slice(&entry.data);
}

/// The running checksum of a file.
#[derive(Clone, Default)]
pub struct FeedSum(Hasher);

impl FeedSum {
    pub fn of(entries: &[u8]) -> Self {
        let mut sum = Self::default();
        sum.add(entries);
        sum
    }

    pub fn add(&mut self, entries: &[u8]) {
        self.0.update(entries);
    }

    /// Appends the entries that `later` covers.
    pub fn join(&mut self, later: &Self) {
        self.0.combine(&later.0);
    }

    /// The file's trailer.
    pub fn end(self) -> Bytes {
        self.0.finalize().to_le_bytes().to_vec().into()
    }
}

/// Verifies a file's checksum and returns its entries.
pub fn checked(mut file: Bytes) -> Result<FedEntries, BadFeed> {
    let end = file.len().checked_sub(CRC_BYTES).ok_or(BadFeed::Checksum)?;
    let written = file.split_off(end);
    match FeedSum::of(&file).end() == written {
        true => Ok(FedEntries::new(file)),
        false => Err(BadFeed::Checksum),
    }
}

/// An entry's header and its byte range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FedHead {
    pub group: GroupId,
    pub index: Index,
    pub term: Term,
    pub place: Range<usize>,
}

impl FedHead {
    /// The entry's data, in the bytes that the head was read from.
    pub fn data<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[self.place.start + HEAD_BYTES..self.place.end]
    }
}

/// Iterates over entry headers. Ends after the first error.
pub struct FedHeads<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> FedHeads<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 0 }
    }
}

impl Iterator for FedHeads<'_> {
    type Item = Result<FedHead, BadFeed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.bytes.len() {
            return None;
        }
        let head = head_at(self.bytes, self.at);
        self.at = head.as_ref().map_or(self.bytes.len(), |it| it.place.end);
        Some(head)
    }
}

fn head_at(bytes: &[u8], at: usize) -> Result<FedHead, BadFeed> {
    let head = bytes.get(at..at + HEAD_BYTES).ok_or(BadFeed::CutOff(at))?;
    let end = at + HEAD_BYTES + u32::from_le_bytes(field(head, 12)) as usize;
    if end > bytes.len() {
        return Err(BadFeed::CutOff(at));
    }
    Ok(FedHead {
        group: GroupId(wide::unpack(field(head, 8), field(head, 10)).0),
        index: Index(u64::from_le_bytes(field(head, 16))),
        term: Term(u64::from_le_bytes(field(head, 24))),
        place: at..end,
    })
}

fn field<const BYTES: usize>(bytes: &[u8], at: usize) -> [u8; BYTES] {
    bytes[at..at + BYTES].try_into().expect("the length fits")
}

/// Iterates over entries. Ends after the first error.
pub struct FedEntries {
    bytes: Bytes,
    at: usize,
}

impl FedEntries {
    pub fn new(bytes: Bytes) -> Self {
        Self { bytes, at: 0 }
    }

    fn read(&mut self) -> Result<FedEntry, BadFeed> {
        let head = head_at(&self.bytes, self.at)?;
        let kind = match wide::unpack([0; 2], field(&self.bytes, self.at + 10)).1 {
            0 => EntryKind::Commands,
            1 => EntryKind::Empty,
            2 => EntryKind::Membership,
            _ => return Err(BadFeed::Damaged(self.at)),
        };
        let (turn, group) = (u64::from_le_bytes(field(&self.bytes, self.at)), head.group);
        let data = self.bytes.slice(self.at + HEAD_BYTES..head.place.end);
        self.at = head.place.end;
        let entry = LogEntry {
            index: head.index,
            term: head.term,
            kind,
            data,
        };
        Ok(FedEntry { turn, group, entry })
    }
}

impl Iterator for FedEntries {
    type Item = Result<FedEntry, BadFeed>;

    fn next(&mut self) -> Option<Self::Item> {
        let has_more = self.at < self.bytes.len();
        has_more.then(|| self.read().inspect_err(|_| self.bytes.truncate(self.at)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn fed(number: u64, kind: EntryKind) -> FedEntry {
        FedEntry {
            turn: number,
            group: GroupId(number as u32 * 50_000),
            entry: LogEntry {
                index: Index(number << 40),
                term: Term(number),
                kind,
                data: vec![b'x'; number as usize].into(),
            },
        }
    }

    fn all() -> Vec<FedEntry> {
        vec![
            fed(1, EntryKind::Commands),
            fed(0, EntryKind::Empty),
            fed(300, EntryKind::Membership),
        ]
    }

    fn bytes() -> Vec<u8> {
        let mut bytes = Vec::new();
        for fed in all() {
            put_entry(fed.turn, fed.group, &fed.entry, &mut bytes);
        }
        bytes
    }

    #[test]
    fn entries_round_trip() {
        let read: Result<Vec<_>, _> = FedEntries::new(bytes().into()).collect();
        assert_eq!(read, Ok(all()));
        let bytes = bytes();
        let heads: Result<Vec<_>, _> = FedHeads::new(&bytes).collect();
        let heads = heads.unwrap();
        assert_eq!(heads.last().unwrap().place.end, bytes.len());
        let places = heads.iter().map(|head| (head.group, head.index));
        let entries = all().into_iter().map(|fed| (fed.group, fed.entry.index));
        assert!(places.eq(entries));
    }

    #[test]
    fn truncation_is_distinguished_from_damage() {
        let whole = bytes();
        for end in 0..whole.len() {
            let mut entries = FedEntries::new(whole[..end].to_vec().into());
            let read: Vec<_> = entries.by_ref().collect();
            let sound = read.iter().filter(|read| read.is_ok()).count();
            let is_cut = matches!(read.last(), Some(Err(BadFeed::CutOff(_))));
            assert_eq!(is_cut, entries.at < end, "{end}");
            assert!(sound < 3 && entries.next().is_none());
            let heads: Vec<_> = FedHeads::new(&whole[..end]).collect();
            assert_eq!(heads.len(), read.len());
        }
    }

    proptest! {
        #[test]
        fn damage_is_noticed_and_never_panics(at: prop::sample::Index, to: u8, noise: Vec<u8>) {
            let _: Vec<_> = FedHeads::new(&noise).collect();
            let _: Vec<_> = FedEntries::new(noise.clone().into()).collect();
            let _ = checked(noise.into());
            let mut file = bytes();
            let mut sum = FeedSum::of(&file[..40]);
            sum.join(&FeedSum::of(&file[40..]));
            file.extend(sum.end());
            let place = at.index(file.len());
            let was = std::mem::replace(&mut file[place], to);
            let _: Vec<_> = FedEntries::new(file.clone().into()).collect();
            prop_assert_eq!(checked(file.into()).is_ok(), was == to);
        }
    }
}
