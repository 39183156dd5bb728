//! The parts of a transaction that a group keeps for the other participants when it applies its own, until they have synced theirs
//! (docs/design/power-cuts.md).

use ringfort_protocol::Args;
use ringfort_store::{Databases, RedoNumber, Timestamp, TransactionId};

use crate::steps::AFTER_SYNC;
use crate::{Call, CommandError, CommandResult};

/// The index of the [copies](super::redo::copies_for) in an RF.FINISH or RF.SEAL.
const COPIES_AT: usize = 3;

/// One group's commands in a transaction that has committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part<'a> {
    pub id: TransactionId,
    /// That of the group's vote. Parts with a common key were applied in this order.
    pub serial: u64,
    /// The wall-clock time of the commit.
    pub(super) at: Timestamp,
    /// As written by [`put_words`](super::two_phase::put_words).
    pub(super) items: &'a [u8],
}

/// Splits off a little-endian number.
pub(super) fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u64::from_le_bytes(*number))
}

pub(super) fn number_in(mut word: &[u8]) -> Result<u64, CommandError> {
    take_number(&mut word).ok_or(CommandError::new("ERR invalid transaction step"))
}

impl<'a> Part<'a> {
    /// Appends the id, then the serial number, the time and the length of the items (u64 each), and the items.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.id.0);
        let numbers = [self.serial, self.at.0, self.items.len() as u64];
        out.extend(numbers.map(u64::to_le_bytes).as_flattened());
        out.extend_from_slice(self.items);
    }

    pub fn all_in(mut bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let (id, mut rest) = bytes.split_first_chunk()?;
            let [serial, at, length] = [(); 3].map(|()| take_number(&mut rest));
            let items;
            (items, bytes) = rest.split_at_checked(length? as usize)?;
            Some(Self {
                id: TransactionId(*id),
                serial: serial?,
                at: Timestamp(at?),
                items,
            })
        })
    }
}

/// Whether an RF.FINISH or RF.SEAL with copies comes too late: another group may have asked for a lost part since the vote, and would not ask again.
pub(super) fn is_distrusted(databases: &Databases, step: &Args) -> bool {
    let serial = step.get(COPIES_AT).filter(|it| *it != AFTER_SYNC);
    let trusted_from = || databases.redo_number(RedoNumber::TrustedFrom);
    serial.is_some_and(|it| number_in(it).is_ok_and(|serial| serial < trusted_from()))
}

/// Keeps the parts in such a step.
pub(super) fn keep(databases: &mut Databases, call: &Call, id: TransactionId) -> CommandResult {
    let mut bytes = Vec::new();
    for at in (COPIES_AT + 3..call.len()).step_by(3) {
        let part = Part {
            id,
            serial: number_in(call.arg(at - 1))?,
            at: databases.wall_at(call.now),
            items: call.arg(at),
        };
        bytes.clear();
        part.put(&mut bytes);
        databases.add_parts(number_in(call.arg(at - 2))? as u32, &bytes);
    }
    Ok(())
}

/// Whether it keeps a part of a transaction, which has then committed.
pub(super) fn is_kept(databases: &Databases, id: TransactionId) -> bool {
    let mut groups = databases.groups_with_parts().into_iter();
    groups.any(|(group, _)| Part::all_in(&databases.parts_of(group)).any(|it| it.id == id))
}
