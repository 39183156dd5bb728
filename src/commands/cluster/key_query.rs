//! The subcommands of CLUSTER that count or list keys by slot. For a client, the node walks its replicas. For a script, they are
//! answered here.

use std::collections::BTreeMap;

use ringfort_cluster::{slot_of, SlotSet};
use ringfort_protocol::Reply;

use super::{slot, SlotStatsQuery};
use crate::{Call, CommandError, Pending, Registered};

pub(crate) enum KeyQuery {
    /// A slot, and how many of its keys to list. With `None` they are counted.
    Slot(u16, Option<usize>),
    Stats(SlotStatsQuery),
}

/// `None` for any other command.
pub(crate) fn key_query(
    command: &Registered,
    call: &Call,
) -> Option<Result<KeyQuery, CommandError>> {
    Some(match command.full_name.as_str() {
        "cluster|countkeysinslot" => KeyQuery::count(call),
        "cluster|getkeysinslot" => KeyQuery::list(call),
        "cluster|slot-stats" => SlotStatsQuery::parse(call).map(KeyQuery::Stats),
        _ => return None,
    })
}

impl KeyQuery {
    pub(super) fn count(call: &Call) -> Result<Self, CommandError> {
        let slot = slot(call.int(2)?).ok_or(CommandError::new("ERR Invalid slot"))?;
        Ok(Self::Slot(slot, None))
    }

    pub(super) fn list(call: &Call) -> Result<Self, CommandError> {
        let (number, count) = (call.int(2)?, call.int(3)?);
        let (slot, count) = slot(number)
            .zip(usize::try_from(count).ok())
            .ok_or(CommandError::new("ERR Invalid slot or number of keys"))?;
        Ok(Self::Slot(slot, Some(count)))
    }

    pub(super) fn into_pending(self, call: &Call) -> Pending {
        match self {
            Self::Slot(slot, keys_max) => Pending::SlotKeys {
                slot,
                database: call.database,
                keys_max,
            },
            Self::Stats(query) => Pending::SlotStats(query),
        }
    }

    /// Answers for a master with these slots. `keys` must include all of its keys.
    pub(crate) fn answer(self, own: &SlotSet, keys: &[&[u8]], reply: &mut Reply) {
        let keys = keys.iter().filter(|key| own.contains_key(key));
        match self {
            Self::Slot(slot, keys_max) => {
                let keys = keys.filter(|key| slot_of(key).0 == slot);
                let Some(keys_max) = keys_max else {
                    return reply.int(keys.count() as i64);
                };
                let keys = Vec::from_iter(keys.take(keys_max));
                reply.array(keys.len());
                keys.iter().for_each(|key| reply.bulk(key));
            }
            Self::Stats(query) => {
                let slots = own
                    .iter()
                    .filter(|it| (query.first..=query.last).contains(&it.0));
                let mut counts = BTreeMap::from_iter(slots.map(|it| (it.0, 0)));
                for key in keys {
                    counts.entry(slot_of(key).0).and_modify(|it| *it += 1);
                }
                reply.raw(&query.answer(counts.into_iter().collect()));
            }
        }
    }
}
