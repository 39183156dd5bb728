//! CLUSTER SLOT-STATS: the number of keys per slot. This file parses the request and formats the reply; the node counts
//! the keys (`Pending::SlotStats`).

use crate::state::orders::{SlotOrder, SlotStatsQuery};
use ringfort_protocol::Reply;

use super::{check_port, slot, Call, CommandError, CommandResult, Host, KeyQuery, Session};
use crate::state::cluster_view::SLOTS;

pub fn slot_stats(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    _: &mut Reply,
) -> CommandResult {
    check_port(session, host)?;
    session.pending = Some(KeyQuery::Stats(SlotStatsQuery::parse(call)?).into_pending(call));
    Ok(())
}

fn range(call: &Call) -> Result<(u16, u16), CommandError> {
    let slot_at = |at| {
        let number = call.int(at).ok().and_then(slot);
        number.ok_or(CommandError::new("ERR Invalid or out of range slot"))
    };
    let (first, last) = (slot_at(3)?, slot_at(4)?);
    match first <= last {
        true => Ok((first, last)),
        false => Err(CommandError::new(format!(
            "ERR Start slot number {first} is greater than end slot number {last}"
        ))),
    }
}

fn order(call: &Call) -> Result<SlotOrder, CommandError> {
    if !call.is_word(3, "KEY-COUNT") {
        return Err(CommandError::new(
            "ERR Unrecognized sort metric for ORDERBY.",
        ));
    }
    let (mut is_ascending, mut limit) = (None, None);
    let mut at = 4;
    while at < call.len() {
        let is_twice = if call.is_word(at, "LIMIT") && at + 1 < call.len() {
            at += 1;
            let given = call.int(at).ok().and_then(|it| usize::try_from(it).ok());
            let given = given.filter(|it| (1..=usize::from(SLOTS)).contains(it));
            let given = given.ok_or(CommandError::new(
                "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).",
            ))?;
            limit.replace(given).is_some()
        } else if call.is_word(at, "ASC") || call.is_word(at, "DESC") {
            is_ascending.replace(call.is_word(at, "ASC")).is_some()
        } else {
            return Err(CommandError::Syntax);
        };
        if is_twice {
            return Err(CommandError::new(
                "ERR Multiple filters of the same type are disallowed.",
            ));
        }
        at += 1;
    }
    Ok(SlotOrder {
        is_ascending: is_ascending.unwrap_or(false),
        limit: limit.unwrap_or(usize::from(SLOTS)),
    })
}

impl SlotStatsQuery {
    pub(super) fn parse(call: &Call) -> Result<Self, CommandError> {
        let (first, last, order) = if call.len() == 5 && call.is_word(2, "SLOTSRANGE") {
            let (first, last) = range(call)?;
            (first, last, None)
        } else if call.is_word(2, "ORDERBY") {
            (0, SLOTS - 1, Some(order(call)?))
        } else {
            let name = String::from_utf8_lossy(call.arg(1));
            return Err(CommandError::new(format!(
            "ERR unknown subcommand or wrong number of arguments for '{name}'. Try CLUSTER HELP."
        )));
        };
        Ok(Self {
            database: call.database,
            first,
            last,
            order,
            proto: call.proto,
        })
    }

    /// The reply, given this node's slots and their key counts.
    pub fn answer(&self, mut slots: Vec<(u16, u32)>) -> Vec<u8> {
        slots.sort_unstable();
        if let Some(order) = self.order {
            // The sort is stable, so ties stay in slot order.
            match order.is_ascending {
                true => slots.sort_by_key(|(_, keys)| *keys),
                false => slots.sort_by_key(|(_, keys)| std::cmp::Reverse(*keys)),
            }
            slots.truncate(order.limit);
        }
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, self.proto);
        reply.array(slots.len());
        for (slot, keys) in slots {
            reply.array(2);
            reply.int(i64::from(slot));
            reply.map(1);
            reply.bulk(b"key-count");
            reply.int(i64::from(keys));
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_protocol::Proto;

    #[test]
    fn slots_come_by_their_keys_and_then_by_their_number() {
        let shown = |is_ascending, limit| {
            let query = SlotStatsQuery {
                database: 0,
                first: 0,
                last: SLOTS - 1,
                order: Some(SlotOrder {
                    is_ascending,
                    limit,
                }),
                proto: Proto::Resp2,
            };
            let answer = query.answer(vec![(9, 1), (3, 5), (4, 1), (2, 0)]);
            let text = String::from_utf8(answer).unwrap();
            let slots = text.split("*2\r\n:").skip(1);
            let slots = slots.map(|slot| slot.split('\r').next().unwrap().parse::<u16>());
            slots.collect::<Result<Vec<_>, _>>().unwrap()
        };
        assert_eq!(shown(false, 3), [3, 4, 9]);
        assert_eq!(shown(true, 9), [2, 4, 9, 3]);
    }
}
