//! Guards: the conditions on keys under which a transaction runs. A guard's state is one of:
//!
//! ```text
//! (nothing) or 16 bytes       the fingerprint of the value; before semantics version 6
//! V version:u32 expiry:u64    WATCH saw the key. A fingerprint follows if the group had no versions yet
//! M creations:u32 removals:u32   WATCH did not find the key. branch:u32 follows unless it is 0
//! T id:u32 and a state M      the same, and the key has a tombstone; since semantics version 12
//! S stamp:u64                 a coordinator has run commands on a copy of the key. The stamp covers all databases
//! D stamp:u64                 the same for the guard's database only; since semantics version 9
//! ```

use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::{Databases, HistoryPosition, KeyState, Keyspace, Timestamp};

use crate::framework::spec::{
    Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Merge, Run, Spread,
};
use crate::{Call, CommandError, CommandResult};

/// The first semantics version with key versions, RF.STAGE and RF.AT.
pub const VERSIONS_SINCE: u16 = 6;
/// The first semantics version with tombstones.
pub const TOMBSTONES_SINCE: u16 = 12;

/// `RF.TOMBSTONE key slot:u16 ...`. The reply is that of RF.STATE.
pub const TOMBSTONE: &str = "RF.TOMBSTONE";

pub static COMMANDS: &[Command] = &[Command {
    name: TOMBSTONE,
    since: "7.2.0",
    family: CommandFamily::Transactions,
    complexity: "O(N), N: keys",
    summary: "Marks missing keys as watched, and returns their state.",
    arity: Arity::AtLeast(3),
    keys: &[KeySpec::range(1, -1, 2, KeyFlags::RW_UPDATE)],
    flags: Flags::WRITE.and(Flags::INTERNAL),
    run: Run::Write(put_tombstones),
    spread: Spread::ByKey(Merge::InKeyOrder),
    semantics: TOMBSTONES_SINCE,
    ..Command::BASE
}];

const WITH_TOMBSTONE: u8 = b'T';
const FINGERPRINT_BYTES: usize = 16;
const STAMP: u8 = b'S';
const DATABASE_STAMP: u8 = b'D';

/// Whether a state includes a fingerprint, which takes time in proportion to the value.
pub(super) fn has_fingerprint(state: &[u8]) -> bool {
    state.len() >= FINGERPRINT_BYTES && !(is_versioned(state) && state[0] == WITH_TOMBSTONE)
}

/// Whether WATCH has found a key missing, and needs [`TOMBSTONE`] lest writes to other keys make it count as changed.
pub fn lacks_tombstone(state: &[u8]) -> bool {
    is_versioned(state) && state[0] == b'M'
}

fn put_tombstones(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let slots = (2..=call.len()).step_by(2);
    let slots = slots.map(|at| Some(u16::from_le_bytes(call.args.get(at)?.try_into().ok()?)));
    let slots: Vec<u16> = slots.collect::<Option<_>>().ok_or(CommandError::Syntax)?;
    reply.array(slots.len());
    for (key, slot) in call.args.from(1).step_by(2).zip(slots) {
        keyspace.put_tombstone(key, slot, call.now);
        reply.bulk(&state_of(keyspace, key, call));
    }
    Ok(())
}

/// Whether a state can be checked only on the key's group, and not on a copy of its value.
pub fn is_versioned(state: &[u8]) -> bool {
    !state.is_empty() && state.len() != FINGERPRINT_BYTES
}

/// Whether a guard comes from the coordinator instead of WATCH.
pub fn is_stamp(state: &[u8]) -> bool {
    is_versioned(state) && [STAMP, DATABASE_STAMP].contains(&state[0])
}

/// The state for the little-endian bytes of a [`Databases::key_stamp`].
pub fn stamp_state(database: Option<u16>, stamp: &[u8]) -> Vec<u8> {
    [&[database.map_or(STAMP, |_| DATABASE_STAMP)], stamp].concat()
}

/// Whether WATCH needs fingerprints. Until a group has applied a write with a version, entries
/// without versions may still follow, and only a fingerprint shows their changes.
pub(super) fn needs_fingerprints(keyspace: &Keyspace, call: &Call) -> bool {
    call.has(Old::KeysHaveNoVersions) || !keyspace.has_versions()
}

/// The state that WATCH records.
pub(super) fn state_of(keyspace: &Keyspace, key: &[u8], call: &Call) -> Vec<u8> {
    let mut state = Vec::new();
    match keyspace.key_state(key, call.now) {
        _ if call.has(Old::KeysHaveNoVersions) => {}
        KeyState::Present { version, deadline } => {
            state.push(b'V');
            state.extend(version.to_le_bytes());
            state.extend(deadline.map_or(0, |at| at.0).to_le_bytes());
        }
        KeyState::Missing(HistoryPosition {
            creations,
            removals,
            branch,
        }) => {
            if let Some(id) = keyspace.lasting_tombstone(key) {
                state.push(WITH_TOMBSTONE);
                state.extend(id.to_le_bytes());
            }
            state.push(b'M');
            state.extend([creations, removals].map(u32::to_le_bytes).concat());
            if branch != 0 {
                state.extend(branch.to_le_bytes());
            }
        }
    }
    if needs_fingerprints(keyspace, call) {
        state.extend(fingerprint(keyspace, key, call.now));
    }
    state
}

fn fingerprint(keyspace: &Keyspace, key: &[u8], now: Timestamp) -> Vec<u8> {
    let fingerprint = keyspace.fingerprint(key, now);
    fingerprint.map_or_else(Vec::new, |sum| sum.to_le_bytes().to_vec())
}

/// The key's state, and the fingerprint if there is one.
fn decode(state: &[u8]) -> Option<(KeyState, &[u8])> {
    let (kind, rest) = state.split_first()?;
    let (first, rest) = rest.split_first_chunk()?;
    let first = u32::from_le_bytes(*first);
    if *kind == b'M' {
        let (removals, branch) = rest.split_first_chunk()?;
        let missing = KeyState::Missing(HistoryPosition {
            creations: first,
            removals: u32::from_le_bytes(*removals),
            branch: match branch {
                [] => 0,
                bytes => u32::from_le_bytes(bytes.try_into().ok()?),
            },
        });
        return Some((missing, &[]));
    }
    let (deadline, rest) = rest.split_first_chunk()?;
    let deadline = Some(Timestamp(u64::from_le_bytes(*deadline))).filter(|at| at.0 != 0);
    let version = first;
    Some((KeyState::Present { version, deadline }, rest))
}

/// Whether a watched key is unchanged.
pub(super) fn holds_in(keyspace: &Keyspace, key: &[u8], state: &[u8], now: Timestamp) -> bool {
    if !is_versioned(state) {
        return fingerprint(keyspace, key, now) == state;
    }
    if let [WITH_TOMBSTONE, rest @ ..] = state {
        // The history may still know what a dropped tombstone would have shown.
        return rest.split_first_chunk().is_some_and(|(id, missing)| {
            keyspace.has_tombstone(key, u32::from_le_bytes(*id))
                || holds_in(keyspace, key, missing, now)
        });
    }
    decode(state).is_some_and(|(seen, sum)| {
        keyspace.is_unchanged(key, seen, now)
            && (sum.is_empty() || fingerprint(keyspace, key, now) == sum)
    })
}

/// A condition on one key.
#[derive(Clone, Copy)]
pub struct Guard<'a> {
    pub database: u16,
    pub key: &'a [u8],
    pub state: &'a [u8],
}

impl Guard<'_> {
    /// `databases` are those of the key's group, and `now` is its time.
    pub fn holds(&self, databases: &Databases, now: Timestamp) -> bool {
        match is_stamp(self.state) {
            true => {
                let database = (self.state[0] == DATABASE_STAMP).then_some(self.database);
                self.state[1..] == databases.key_stamp(database, self.key, now).to_le_bytes()
            }
            false => {
                usize::from(self.database) < databases.count()
                    && holds_in(databases.keyspace(self.database), self.key, self.state, now)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfort_protocol::replies::strings;
    use ringfort_protocol::OwnedArgs;

    use super::*;
    use crate::testing::TestGroup;

    /// Regression: after 2,048 creations and a removal, every missing key counted as changed.
    #[test]
    fn a_watched_missing_key_changes_only_if_it_has_existed() {
        let (mut group, keys) = (TestGroup::new(), ["quiet", "created", "swapped"]);
        group.databases.use_version(7);
        let mut args = OwnedArgs::new([TOMBSTONE]);
        keys.iter().for_each(|key| args.extend([key, "\0\0"]));
        let reply = group.raw(&args.as_args());
        let states = strings(&reply).unwrap();
        assert!(!states
            .iter()
            .any(|it| lacks_tombstone(it) || has_fingerprint(it)));
        group.databases.use_version(8);
        for line in ["SET created v", "DEL created", "SWAPDB 0 1"] {
            group.run(line);
        }
        let other = group.databases.keyspace_mut(1);
        other.set_str(b"swapped", b"v", ringfort_store::Deadline::None, group.now);
        (0..2).for_each(|_| _ = group.run("SWAPDB 0 1"));
        (0..3000).for_each(|it| _ = group.run(&format!("SET {it} v")));
        group.run("FLUSHDB");
        let holds = |at: usize| {
            holds_in(
                group.databases.keyspace(0),
                keys[at].as_bytes(),
                states[at],
                group.now,
            )
        };
        assert_eq!([0, 1, 2].map(holds), [true, false, false]);
    }
}
