//! Which keys a command or a step needs, and how many claim each key.

use hashbrown::hash_table::HashTable;
use ringfort_commands::for_each_key;
use ringfort_commands::internal::sessions::{read_within, READ};
use ringfort_commands::internal::two_phase::for_each_changed_key;
use ringfort_commands::scripting::is_confined_to_its_keys;
use ringfort_commands::steps::StepKind;
use ringfort_commands::transactions::items::holds_scripts;
use ringfort_protocol::Args;
use ringfort_store::hash_key;

use crate::group::changes::CheckedRead;
use crate::request::invocation::Invocation;

/// The hash of a key. Keys with the same hash are locked together, which is harmless.
pub(super) type Key = u64;

pub(super) fn key_of(key: &[u8]) -> Key {
    hash_key((0, 0), key)
}

/// The keys that a command needs, in all databases. None stands for the whole group.
pub(super) type Claim = Option<Vec<Key>>;

/// How many transactions and commands hold or wait for each key, and for the whole group.
#[derive(Default)]
pub(super) struct Claims {
    pub keys: HashTable<(Key, u32)>,
    all: usize,
}

pub(super) fn claim_of(invocation: &Invocation) -> Claim {
    let (command, args) = (invocation.command.command, &invocation.args);
    match invocation.command.step {
        Some(StepKind::LockAll) => return None,
        Some(StepKind::Lock) => return Some(locked_keys(args)),
        Some(_) => return Some(changed_keys(args)),
        None => {}
    }
    if let Some((_, args)) = (command.name == READ).then(|| read_within(args)).flatten() {
        return claim_of(&invocation.with_args(args));
    }
    if let Some(read) = CheckedRead::of(invocation.command, args) {
        return claim_of(&Invocation {
            line: read.line,
            ..*invocation
        });
    }
    // A script may use undeclared keys of its group.
    if command.is_scripting() && !is_confined_to_its_keys(args) || holds_scripts(command, args) {
        return None;
    }
    let mut keys = Vec::new();
    for_each_key(command, args, |at, _| keys.push(key_of(args.at(at))));
    // FLUSHALL, DBSIZE and the like name no keys.
    (!keys.is_empty()).then_some(keys)
}

/// The keys that an RF.LOCK names.
pub(super) fn locked_keys(step: &Args) -> Vec<Key> {
    step.from(4).map(key_of).collect()
}

/// The keys that the items of another step use.
pub(super) fn changed_keys(args: &Args) -> Vec<Key> {
    let mut keys = Vec::new();
    for_each_changed_key(args, |key| keys.push(key_of(key)));
    keys
}

impl Claims {
    /// Removes all claims.
    pub fn clear(&mut self) {
        self.all = 0;
        self.keys.clear();
    }

    pub fn is_free(&self, claim: Option<&[Key]>) -> bool {
        let is_free = |key: &Key| self.keys.find(*key, |it| it.0 == *key).is_none();
        self.all == 0 && claim.map_or(self.keys.is_empty(), |keys| keys.iter().all(is_free))
    }

    pub fn add(&mut self, claim: Option<&[Key]>) {
        self.all += usize::from(claim.is_none());
        for &key in claim.unwrap_or_default() {
            let entry = self.keys.entry(key, |it| it.0 == key, |it| it.0);
            entry.or_insert((key, 0)).get_mut().1 += 1;
        }
    }

    pub fn remove(&mut self, claim: Option<&[Key]>) {
        let all = self.all.checked_sub(claim.is_none().into());
        self.all = all.expect("invariant 19: the group was claimed");
        for &key in claim.unwrap_or_default() {
            let entry = self.keys.find_entry(key, |it| it.0 == key).ok();
            let mut entry = entry.expect("invariant 19: the key was claimed");
            entry.get_mut().1 -= 1;
            if entry.get().1 == 0 {
                entry.remove();
            }
        }
    }
}
