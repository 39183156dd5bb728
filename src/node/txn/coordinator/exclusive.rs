//! Locks all keys of all groups (RF.LOCKALL), for a transaction that uses whole databases. It then
//! fetches the keys that it names, and commits in two phases like any other.
//!
//! Every group is probed first. Otherwise one without a leader would keep all others locked until the
//! transaction fails.

use ringfort_cluster::GroupMap;
use ringfort_commands::internal::exclusive::{LOCK_ALL, PROBE};
use ringfort_protocol::replies::{integer, ReplyReader};
use ringfort_protocol::OwnedArgs;

use super::{is_error, Coordinator, Participant, Protocol, Stage, Step};
use crate::group::locks::TAKEN;

impl Coordinator {
    /// Makes every group a participant. To be called before [`Coordinator::begin`].
    pub fn make_exclusive(&mut self, map: &GroupMap) {
        for &group in map.serving() {
            if let Err(at) = self
                .participants
                .binary_search_by_key(&group, |it| it.group)
            {
                self.participants
                    .insert(at, Participant::new(group, OwnedArgs::new(["*"])));
            }
        }
        (self.protocol, self.key_totals) = (Protocol::TwoPhase, Some(Vec::new()));
    }

    pub(super) fn is_exclusive(&self) -> bool {
        self.key_totals.is_some()
    }

    pub(super) fn probe_groups(&mut self) -> Vec<Step> {
        let step = self.lock_all_args(PROBE);
        self.broadcast(Stage::LockingGroups, Self::fetch_keys, |_, _| {
            Some(step.clone())
        })
    }

    /// The steps to send when none is in flight. Contended groups go first, as for keys.
    fn lock_next_groups(&mut self) -> Vec<Step> {
        if self.failure.is_some() {
            return self.abort();
        }
        let contended = (self.participants.iter()).position(|it| it.is_contended && !it.is_locked);
        let step = self.lock_all_args(if contended.is_some() { b"WAIT" } else { b"TRY" });
        self.broadcast(Stage::LockingGroups, Self::fetch_keys, |at, it| {
            let is_next = contended.map_or(!it.is_locked, |first| first == at);
            // The lock may be taken even if the reply is an error.
            it.is_locked |= is_next;
            is_next.then(|| step.clone())
        })
    }

    /// Handles the reply to a probe or a lock.
    pub(super) fn group_locked(&mut self, at: usize, reply: &[u8]) -> Vec<Step> {
        if is_error(reply, "") {
            self.participants[at].is_locked &= !is_error(reply, TAKEN);
            self.fail(at, reply);
        }
        let (mut sizes, totals) = (
            ReplyReader::new(reply),
            self.key_totals.get_or_insert_default(),
        );
        if sizes.array().is_some() {
            for (database, keys) in std::iter::from_fn(|| integer(sizes.value()?)).enumerate() {
                totals.resize(totals.len().max(database + 1), 0);
                totals[database] += keys as usize;
            }
        }
        self.when_all_replied(Self::lock_next_groups)
    }

    fn lock_all_args(&self, mode: &[u8]) -> OwnedArgs {
        let version = self.map_version.to_string();
        OwnedArgs::new([LOCK_ALL.as_bytes(), &self.id.0, mode, version.as_bytes()])
    }
}
