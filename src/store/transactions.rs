//! A group's two-phase commit records: prepared effects that await a decision, and commits that
//! participants may still query. They live in a keyspace of their own, so they are replicated like
//! any key and count in snapshots, digests and memory. Knows no commands and no locks.

use crate::group_ids;
use std::collections::btree_map::Entry;

use bytes::Bytes;

use super::value::{StrRef, ValueRef};
use super::{Databases, Deadline, Timestamp};

/// Identifies a transaction. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionId(pub [u8; 16]);

/// The last bytes of an id hold the epoch. The others are random.
const EPOCH_AT: usize = 10;

impl TransactionId {
    /// `epoch` is that of the newest topology that the coordinator knows.
    pub fn new(random: u128, epoch: u64) -> Self {
        let mut id = random.to_le_bytes();
        id[EPOCH_AT..].copy_from_slice(&epoch.to_le_bytes()[..16 - EPOCH_AT]);
        Self(id)
    }

    /// The epoch in which the transaction began, at the earliest. Before semantics version 9 the
    /// whole id is random, and this is far in the future.
    pub fn epoch(self) -> u64 {
        (u128::from_le_bytes(self.0) >> (8 * EPOCH_AT)) as u64
    }
}

/// A group's durable state in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnRecord {
    /// The effects are applied if the group `decider` commits. The commands define their encoding.
    Prepared { decider: u32, effects: Bytes },
    /// The commands are applied if all `participants` stage theirs. The commands define the
    /// encoding of `step`.
    Staged { participants: Vec<u32>, step: Bytes },
    /// It was committed here. The other groups may not know yet.
    Committed { others: Vec<u32> },
}

/// The first byte of a prepare record.
const PREPARED: u8 = b'P';
/// The first byte of a stage record. The participants and the pins follow, each list after its
/// length (u32), and then the step. That of the participants counts 16-bit words.
/// A pin is a database (u16) and the hash of a key (u64).
const STAGED: u8 = b'S';
const PIN_BYTES: usize = 10;
/// The key of the fence, in the `wall` keyspace.
pub(super) const FENCE: &[u8] = b"fence";
/// The key of the epoch after that of the newest voided transaction, in the same keyspace.
pub(super) const VOIDED: &[u8] = b"voided";
/// A larger record is shared with its readers instead of copied.
const LARGE_BYTES: usize = 64 << 10;
/// The kind and the decider.
const HEAD_BYTES_MAX: usize = 7;

/// Nothing here expires, so the time does not matter.
const ANY_TIME: Timestamp = Timestamp(0);

impl Databases {
    /// Whether any transaction is unfinished here.
    #[inline]
    pub fn has_txn_records(&self) -> bool {
        !self.shares.is_empty()
    }

    /// Whether any effects are prepared here: they may already be committed, but are not visible
    /// yet.
    pub fn has_prepared(&self) -> bool {
        let mut has_any = false;
        self.shares.for_each(ANY_TIME, |_, value, _| {
            has_any |= matches!(value, ValueRef::Str(StrRef::Bytes([PREPARED | STAGED, ..])));
        });
        has_any
    }

    /// Whether a transaction has prepared or staged effects here.
    pub fn is_undecided(&self, id: TransactionId) -> bool {
        let record = self.shares.peek(&id.0, ANY_TIME);
        matches!(
            record,
            Some(ValueRef::Str(StrRef::Bytes([PREPARED | STAGED, ..])))
        )
    }

    /// The record of an unfinished transaction.
    pub fn txn_record(&self, id: TransactionId) -> Option<TxnRecord> {
        if let Some(bytes) = self.shares.zero_copy_bytes(&id.0, ANY_TIME) {
            return TxnRecord::decode(bytes.clone());
        }
        match self.shares.peek(&id.0, ANY_TIME)? {
            ValueRef::Str(StrRef::Bytes(bytes)) => TxnRecord::decode(Bytes::copy_from_slice(bytes)),
            _ => None,
        }
    }

    /// All records, ordered by id.
    pub fn txn_records(&self) -> Vec<(TransactionId, TxnRecord)> {
        let mut ids = Vec::new();
        self.shares.for_each(ANY_TIME, |key, _, _| {
            ids.extend(key.try_into().map(TransactionId));
        });
        ids.sort_unstable();
        let found = ids.into_iter();
        found
            .filter_map(|id| self.txn_record(id).map(|record| (id, record)))
            .collect()
    }

    /// Stores a record, replacing an earlier one of the same transaction.
    pub fn put_txn_record(&mut self, id: TransactionId, record: &TxnRecord) {
        match record {
            TxnRecord::Committed { others } => {
                let mut bytes = vec![b'C'];
                bytes.extend(group_ids::words(others).flatten());
                self.shares
                    .set_bytes(&id.0, bytes, true, Deadline::None, ANY_TIME);
            }
            TxnRecord::Prepared { decider, effects } => {
                let put = |out: &mut Vec<u8>| out.extend_from_slice(effects);
                self.put_prepared(id, PreparedRecord::new(*decider, effects.len(), put));
            }
            TxnRecord::Staged { participants, step } => {
                self.put_staged(id, participants, &[], |out| out.extend_from_slice(step));
            }
        }
    }

    /// Stores a stage record, whose step `put` appends. Until the record is removed, the `written`
    /// keys (with their databases) neither expire nor are evicted.
    pub fn put_staged(
        &mut self,
        id: TransactionId,
        participants: &[u32],
        written: &[(u16, &[u8])],
        put: impl FnOnce(&mut Vec<u8>),
    ) {
        let mut bytes = Vec::with_capacity(256);
        bytes.push(STAGED);
        bytes.extend((group_ids::words(participants).count() as u32).to_le_bytes());
        bytes.extend(group_ids::words(participants).flatten());
        bytes.extend((written.len() as u32).to_le_bytes());
        for &(database, key) in written {
            let keyspace = self.keyspace_mut(database);
            let hash = keyspace.hash(key);
            *keyspace.versions.pins.entry(hash).or_default() += 1;
            bytes.extend(database.to_le_bytes());
            bytes.extend(hash.to_le_bytes());
        }
        put(&mut bytes);
        self.put_prepared(id, PreparedRecord(bytes));
    }

    /// The step of a stage record. Unlike [`Databases::txn_record`], this copies nothing.
    pub fn staged_step(&self, id: TransactionId) -> Option<&[u8]> {
        Some(self.pins_and_step(&id.0)?.1)
    }

    /// Overwrites one byte of such a step.
    pub fn patch_staged_step(&mut self, id: TransactionId, at: usize, byte: u8) {
        let record = self.shares.peek(&id.0, ANY_TIME);
        if let Some((ValueRef::Str(StrRef::Bytes(record)), step)) = record.zip(self.staged_step(id))
        {
            let mut bytes = record.to_vec();
            bytes[record.len() - step.len() + at] = byte;
            self.put_prepared(id, PreparedRecord(bytes));
        }
    }

    fn pins_and_step(&self, id: &[u8]) -> Option<(&[u8], &[u8])> {
        match self.shares.peek(id, ANY_TIME)? {
            ValueRef::Str(StrRef::Bytes([STAGED, rest @ ..])) => {
                split_list(split_list(rest, 2)?.1, PIN_BYTES)
            }
            _ => None,
        }
    }

    /// The pins of a stage record; none for any other.
    fn pins_of(&self, id: &[u8]) -> Vec<(u16, u64)> {
        let pins = self.pins_and_step(id);
        let pins = pins.map_or(&[][..], |it| it.0).chunks_exact(PIN_BYTES);
        let pins = pins.filter_map(|pin| Some((*pin.first_chunk()?, *pin.last_chunk()?)));
        let pins =
            pins.map(|(number, hash)| (u16::from_le_bytes(number), u64::from_le_bytes(hash)));
        pins.filter(|pin| usize::from(pin.0) < self.count())
            .collect()
    }

    /// Rebuilds the pins from the records of a snapshot.
    pub(super) fn recall_pins(&mut self) {
        self.iter_mut().for_each(|it| it.versions.pins.clear());
        let mut pins = Vec::new();
        (self.shares).for_each(ANY_TIME, |id, _, _| pins.extend(self.pins_of(id)));
        for (database, hash) in pins {
            let pins = &mut self.keyspace_mut(database).versions.pins;
            *pins.entry(hash).or_default() += 1;
        }
    }

    /// A stage step is accepted only if it names this number.
    pub fn fence(&self) -> u64 {
        self.number(FENCE)
    }

    pub(super) fn number(&self, key: &[u8]) -> u64 {
        match self.wall.peek(key, ANY_TIME) {
            Some(ValueRef::Str(StrRef::Int(number))) => number as u64,
            _ => 0,
        }
    }

    /// Records that a transaction has ended here without a known outcome.
    pub fn note_voided(&mut self, id: TransactionId) {
        let end = self.number(VOIDED).max(id.epoch() + 1) as i64;
        self.wall.set_int(VOIDED, end, Deadline::None, ANY_TIME);
    }

    /// Whether a transaction that has no record may have been voided, instead of aborted.
    pub fn may_be_voided(&self, id: TransactionId) -> bool {
        id.epoch() < self.number(VOIDED)
    }

    /// Invalidates all stage steps that are still in flight.
    pub fn raise_fence(&mut self) {
        self.raise_number(FENCE, self.fence() + 1);
    }

    /// Like [`Databases::put_txn_record`], without copying the bytes of a large record.
    pub fn put_prepared(&mut self, id: TransactionId, PreparedRecord(bytes): PreparedRecord) {
        match bytes.len() > LARGE_BYTES {
            true => {
                let value = crate::zero_copy::owned_string(bytes);
                self.shares.set(&id.0, value, Deadline::None, ANY_TIME);
            }
            false => self
                .shares
                .set_bytes(&id.0, bytes, true, Deadline::None, ANY_TIME),
        }
    }

    /// Removes a record. Returns false if there was none.
    pub fn remove_txn_record(&mut self, id: TransactionId) -> bool {
        for (database, hash) in self.pins_of(&id.0) {
            if let Entry::Occupied(mut count) =
                self.keyspace_mut(database).versions.pins.entry(hash)
            {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
        self.shares.remove(&id.0, ANY_TIME)
    }

    /// Records that a transaction's last entry has been applied here, so that the lock owner can release its keys.
    pub fn settle(&mut self, id: TransactionId) {
        if let Some(settled) = &mut self.settled {
            settled.push(id);
        }
    }

    /// Turns the recording of settled transactions on or off. This is not replicated data.
    pub fn note_settled(&mut self, wanted: bool) {
        match wanted {
            true => drop(self.settled.get_or_insert_default()),
            false => self.settled = None,
        }
    }

    /// The transactions that have ended here since the last call.
    pub fn take_settled(&mut self) -> Vec<TransactionId> {
        self.settled
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }
}

/// A [`TxnRecord::Prepared`] in its stored encoding.
pub struct PreparedRecord(Vec<u8>);

impl PreparedRecord {
    /// `put` appends the effects, which are `effects_bytes` long.
    pub fn new(decider: u32, effects_bytes: usize, put: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut bytes = Vec::with_capacity(HEAD_BYTES_MAX + effects_bytes);
        bytes.push(PREPARED);
        bytes.extend(group_ids::words(&[decider]).flatten());
        put(&mut bytes);
        Self(bytes)
    }
}

impl TxnRecord {
    /// `P`, the decider and the effects, or `C` and the other groups. Numbers are little-endian.
    fn decode(bytes: Bytes) -> Option<TxnRecord> {
        let (kind, mut rest) = bytes.split_first()?;
        if *kind == b'C' {
            let others = group_ids::read(rest).collect();
            return Some(TxnRecord::Committed { others });
        }
        if *kind == STAGED {
            let (participants, rest) = split_list(rest, 2)?;
            return Some(TxnRecord::Staged {
                participants: group_ids::read(participants).collect(),
                step: bytes.slice_ref(split_list(rest, PIN_BYTES)?.1),
            });
        }

        Some(TxnRecord::Prepared {
            decider: group_ids::take(&mut rest)?,
            effects: bytes.slice_ref(rest),
        })
    }
}

/// Whether a key and its value have the form of a transaction record.
pub(super) fn is_txn_record(key: &[u8], bytes: &[u8]) -> bool {
    key.len() == size_of::<TransactionId>() && matches!(bytes, [b'C' | PREPARED | STAGED, ..])
}

/// Splits off a list that starts with the number of its elements.
fn split_list(bytes: &[u8], element_bytes: usize) -> Option<(&[u8], &[u8])> {
    let (count, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*count) as usize * element_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    #[test]
    fn staged_keys_neither_expire_nor_are_evicted() {
        let (id, later) = (TransactionId([1; 16]), Timestamp(2_000));
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        let deadline = Deadline::At(Timestamp(1_000));
        (databases.keyspace_mut(1)).set_str(b"k", b"v", deadline, ANY_TIME);
        databases.put_staged(id, &[3, 9], &[(1, b"k")], |out| out.extend(b"step"));
        let (participants, step) = (vec![3, 9], Bytes::from_static(b"step"));
        let staged = TxnRecord::Staged { participants, step };
        assert_eq!(databases.txn_record(id), Some(staged));
        assert_eq!(databases.staged_step(id), Some(&b"step"[..]));
        databases.recall();
        let keyspace = databases.keyspace_mut(1);
        assert_eq!(keyspace.evict([&b"k"[..]].into_iter(), false, ANY_TIME), 0);
        assert_eq!(keyspace.remove_due(0, u64::MAX, later), 0);
        assert!(databases.has_prepared() && databases.iter().any(|it| it.is_pinned(b"k")));
        assert!(databases.remove_txn_record(id) && !databases.iter().any(|it| it.is_pinned(b"k")));
        assert_eq!(databases.keyspace_mut(1).remove_due(0, u64::MAX, later), 1);
    }

    #[test]
    fn records_round_trip_and_are_part_of_the_data() {
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        let empty = databases.digest();
        let prepared = TxnRecord::Prepared {
            decider: 7,
            effects: vec![b'x'; 5000].into(),
        };
        let committed = TxnRecord::Committed {
            others: vec![3, 400],
        };
        let (first, second) = (TransactionId([1; 16]), TransactionId([2; 16]));
        databases.put_txn_record(second, &committed);
        databases.put_txn_record(first, &prepared);
        assert!(databases.digest() != empty);
        assert_eq!(
            databases.txn_records(),
            [(first, prepared), (second, committed)]
        );
        assert!(databases.has_prepared() && databases.remove_txn_record(first));
        assert!(!databases.has_prepared() && databases.remove_txn_record(second));
        assert!(!databases.remove_txn_record(first) && !databases.has_txn_records());
        assert!(databases.digest() == empty);
    }
}
