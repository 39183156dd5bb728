//! RF.SLOTKEYS: one page of the keys that a group has in some of its slots.
//!
//! ```text
//! RF.SLOTKEYS slots cursor [pattern]      the slots and the cursor, which is a hash, are in bincode
//! reply: head name...                     names only for a pattern
//! ```
//!
//! Without a pattern, the keys are not read. The next cursor stays 0 until the keyspace has counted them by slot.

use bincode::{Decode, Encode};
use ringfort_cluster::{codec, slot_of, SlotSet};
use ringfort_commands::internal::SLOT_KEYS;
use ringfort_commands::Call;
use ringfort_protocol::{OwnedArgs, Reply};
use ringfort_settings::glob;

use super::GroupReplica;
use crate::os::scaled;

/// A page ends after this many keys of any slot, or this many bytes of names.
const PAGE_KEYS: usize = 4096;
const PAGE_BYTES: usize = 256 << 10;

#[derive(Default, Encode, Decode)]
pub struct PageHead {
    /// `None` at the end of the database.
    pub next_cursor: Option<u64>,
    /// The next database that has keys.
    pub next_database: Option<u16>,
    pub count: u64,
}

pub fn slot_keys_args(slots: &SlotSet, cursor: u64, pattern: Option<&[u8]>) -> OwnedArgs {
    let [slots, cursor] =
        [codec::encode(slots), codec::encode(&cursor)].map(|it| it.expect("it is small"));
    OwnedArgs::new(
        [SLOT_KEYS.as_bytes(), &slots, &cursor]
            .into_iter()
            .chain(pattern),
    )
}

impl GroupReplica {
    pub(super) fn reply_with_slot_keys(&self, call: &Call, reply: &mut Reply) {
        let (Ok(slots), Ok(cursor)) = (
            codec::decode::<SlotSet>(call.arg(1)),
            codec::decode(call.arg(2)),
        ) else {
            return reply.error("ERR invalid read from another node");
        };
        let (keyspace, pattern) = (self.databases.keyspace(call.database), call.args.get(3));
        let mut head = PageHead {
            next_cursor: Some(cursor),
            ..PageHead::default()
        };
        let (mut names, mut seen, is_count) = (Vec::new(), 0, pattern.is_none() && cursor == 0);
        if let Some(counts) = is_count
            .then(|| keyspace.count_in(slots.ranges(), |key| slot_of(key).0))
            .flatten()
        {
            (head.count, head.next_cursor) = (counts.keys, None);
        }
        while let Some(cursor) = head
            .next_cursor
            .filter(|_| !is_count && seen < scaled(PAGE_KEYS) && names.len() < PAGE_BYTES)
        {
            head.next_cursor = keyspace.scan(cursor, 1, call.now, |key, _| {
                seen += 1;
                if slots.contains_key(key)
                    && pattern.is_none_or(|it| it == b"*" || glob::matches(it, key))
                {
                    head.count += 1;
                    pattern.inspect(|_| Reply::new(&mut names, call.proto).bulk(key));
                }
            });
        }
        let mut later = (0..=u16::MAX)
            .zip(self.databases.in_use())
            .skip(usize::from(call.database) + 1);
        head.next_database = later.find(|it| !it.1.is_empty()).map(|it| it.0);
        reply.array(1 + pattern.map_or(0, |_| head.count as usize));
        reply.bulk(&codec::encode(&head).expect("it is small"));
        reply.raw(&names);
    }
}
