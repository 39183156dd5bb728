//! RF.PURGESLOTS: one group's part of a flush on the cluster port, which covers the slots of a master.
//!
//! ```text
//! RF.PURGESLOTS slots ALL|SELECTED WHOLE|PART      which databases, and whether the sender takes the slots for all of the group's
//! ```

use ringfort_cluster::entry::Ownership;
use ringfort_cluster::{codec, SlotSet};
use ringfort_protocol::{OwnedArgs, Reply};
use ringfort_store::Databases;

use crate::cluster::SlotList;
use crate::{Call, CommandResult};

pub const PURGE_SLOTS: &str = "RF.PURGESLOTS";

/// The command that stands for a FLUSHALL or FLUSHDB of `slots` in a group that has `of_group`.
pub fn flush_args(is_flushall: bool, slots: &SlotSet, of_group: &SlotSet) -> OwnedArgs {
    let databases = if is_flushall { "ALL" } else { "SELECTED" };
    let extent = if slots.includes(of_group) {
        "WHOLE"
    } else {
        "PART"
    };
    let slots = SlotList::of(slots);
    OwnedArgs::new([
        PURGE_SLOTS.as_bytes(),
        &slots,
        databases.as_bytes(),
        extent.as_bytes(),
    ])
}

/// The slots that an entry has given to the group with this data. `None` if it still has those of its founding.
pub fn ownership_in(databases: &Databases) -> Option<Ownership> {
    match databases.slots() {
        Some(bounds) => Some(Ownership::unversioned(bounds.into())),
        None => codec::decode(&databases.slot_record()?).ok(),
    }
}

pub(super) fn run(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let slots = SlotList(call.arg(1));
    // A join may have added slots since it was sent.
    let is_whole = match ownership_in(databases) {
        Some(owned) => slots.decode().includes(&owned.slots),
        None => call.is_word(3, "WHOLE"),
    };
    let only = (!call.is_word(2, "ALL")).then_some(call.database);
    let filled = databases.in_use_among(only).filter(|it| !it.1.is_empty());
    for number in Vec::from_iter(filled.map(|it| it.0)) {
        let keyspace = databases.keyspace_mut(number);
        match is_whole {
            true => keyspace.clear(),
            false => keyspace.clear_where(|key| slots.contains_key(key)),
        }
    }
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestGroup;

    #[test]
    fn it_spares_the_slots_that_a_group_has_gained_since_it_was_sent() {
        // `bar` is in slot 5061, and `foo` in 12182.
        let (mut group, lower) = (TestGroup::new(), SlotSet::from((0, 8191)));
        group.run("MSET foo 1 bar 2");
        group.databases.set_slots(0, 16_383);
        group.raw(&flush_args(true, &lower, &lower).as_args());
        assert_eq!(group.run("KEYS *"), "*1 $3 foo");
    }
}
