//! Guards: the conditions on keys under which a transaction runs. A guard's state is one of:
//!
//! ```text
//! (nothing) or 16 bytes       the fingerprint of the value; before semantics version 6
//! V version:u32 expiry:u64    WATCH saw the key. A fingerprint follows if the group had no versions yet
//! M creations:u32 removals:u32   WATCH did not find the key. branch:u32 follows unless it is 0
//! S stamp:u64                 a coordinator has run commands on a copy of the key. The stamp covers all databases
//! D stamp:u64                 the same for the guard's database only; since semantics version 9
//! ```

use ringfort_store::{Databases, HistoryPosition, KeyState, Keyspace, Timestamp};

use crate::Call;

/// The first semantics version with key versions, RF.STAGE and RF.AT.
pub const VERSIONS_SINCE: u16 = 6;
/// The first semantics version under which the watch of a missing key outlasts a join.
pub const BRANCHES_SINCE: u16 = 10;

const FINGERPRINT_BYTES: usize = 16;
const STAMP: u8 = b'S';
const DATABASE_STAMP: u8 = b'D';

/// Whether a state includes a fingerprint, which takes time in proportion to the value.
pub(super) fn has_fingerprint(state: &[u8]) -> bool {
    state.len() >= FINGERPRINT_BYTES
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
    call.semantics < VERSIONS_SINCE || !keyspace.has_versions()
}

/// The state that WATCH records.
pub(super) fn state_of(keyspace: &Keyspace, key: &[u8], call: &Call) -> Vec<u8> {
    let mut state = Vec::new();
    match keyspace.key_state(key, call.now) {
        _ if call.semantics < VERSIONS_SINCE => {}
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
