//! Sees all replicas and checks what must hold between them: one leader per term, one entry and one
//! digest per index, timestamps that never go back, no write applied twice, and no committed entry
//! missing at the end.

use std::collections::BTreeMap;

use ringfort::node::group::GroupReplica;
use ringfort::node::testing::is_persisted;
use ringfort::store::rdb::put_record;
use ringfort::store::{KeyState, Timestamp};
use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{Batch, GroupId, Index, LogEntry, ReplicaId, Term};
use twox_hash::XxHash3_64;

/// What the first replica to apply an entry has seen.
struct Applied {
    term: Term,
    entry_hash: u64,
    digest: u64,
    /// Every record of the group, if [`Oracle::keeps_keys`].
    records: Vec<String>,
}

#[derive(Default)]
pub struct Oracle {
    persisted_terms: BTreeMap<(GroupId, ReplicaId), Term>,
    leaders: BTreeMap<(GroupId, Term), ReplicaId>,
    applied: BTreeMap<(GroupId, Index), Applied>,
    /// Digests of states that were recovered before any replica had applied that far.
    restored: BTreeMap<(GroupId, Index), u64>,
    /// The highest applied index of each group.
    committed: BTreeMap<GroupId, Index>,
    /// The index and the timestamp of each group's newest entry with commands.
    stamps: BTreeMap<GroupId, (Index, u64)>,
    /// The keys of `clients/once.rs`.
    pub written_once: Vec<String>,
    /// The version with which each value was first seen in one of them.
    versions: BTreeMap<(usize, Vec<u8>), KeyState>,
    /// Keep what is needed to say in which key replicas differ.
    pub keeps_keys: bool,
    /// The logs are not checked. A group that restarts empty, for example, uses its terms and indexes again.
    pub is_suspended: bool,
    /// Voters without a disk restart the meta group if it loses its quorum, and its log begins again.
    pub may_restart_meta: bool,
    pub violation: Option<String>,
    pub entries: u64,
    pub digests: u64,
    pub elections: u64,
}

/// A hash that is the same in every run.
pub fn hash(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot(bytes)
}

impl Oracle {
    pub fn elected(&mut self, group: GroupId, term: Term, replica: ReplicaId) {
        self.elections += 1;
        let known = *self.leaders.entry((group, term)).or_insert(replica);
        if known != replica {
            self.fail(format!(
                "group {group} has two leaders in term {term}: replicas {known} and {replica}"
            ));
        }
    }

    /// A voter that has nothing left to write has persisted its term.
    pub fn note_term(&mut self, group: &GroupReplica) {
        let replica = &group.replica;
        let is_voter = group.standing.is_held && group.membership.voters.contains(&replica.id());
        if is_voter && is_persisted(group) {
            self.persisted_terms
                .insert((group.id, replica.id()), replica.term());
        }
    }

    /// A voter that has forgotten its term could vote twice in it.
    pub fn restarted(&mut self, group: &GroupReplica) {
        self.restored(group);
        let (id, replica, term) = (group.id, group.replica.id(), group.replica.term());
        let persisted = self.persisted_terms.get(&(id, replica));
        if let Some(persisted) = persisted.filter(|it| **it > term) {
            self.fail(format!(
                "group {id}: replica {replica} restarts in term {term} after term {persisted}"
            ));
        }
    }

    /// Invariant 6: a replica that holds a leader's lease in `term` has no successor.
    pub fn holds_lease(&mut self, group: GroupId, term: Term) {
        let mut later = self
            .leaders
            .range((group, Term(term.0 + 1))..=(group, Term(u64::MAX)));
        if let Some((&(_, next), _)) = later.next() {
            self.fail(format!(
                "group {group} has a lease of term {term} and a leader of term {next}"
            ));
        }
    }

    /// A replica has applied an entry; `group` is its state afterwards.
    pub fn applied(&mut self, group: &GroupReplica, entry: &LogEntry) {
        self.check_applied_once(group);
        if !self.checks_log_of(group) {
            self.entries += u64::from(group.leads());
            return;
        }
        let key = (group.id, entry.index);
        let applied = Applied {
            term: entry.term,
            entry_hash: hash(&entry.data),
            digest: digest(group),
            records: if self.keeps_keys {
                records(group)
            } else {
                Vec::new()
            },
        };
        self.digests += 1;
        if self
            .restored
            .get(&key)
            .is_some_and(|it| *it != applied.digest)
        {
            return self.fail(restored_differently(group));
        }
        if let Some(known) = self.applied.get(&key) {
            if let Some(difference) = known.difference(&applied) {
                let (id, replica, index) = (group.id, group.replica.id(), entry.index);
                self.fail(format!(
                    "group {id}, index {index}: replica {replica} {difference}"
                ));
            }
            return;
        }
        self.entries += 1;
        self.applied.insert(key, applied);
        let committed = self.committed.entry(group.id).or_default();
        *committed = entry.index.max(*committed);
        if entry.kind == EntryKind::Commands {
            self.check_stamp(group.id, entry);
        }
    }

    /// A replica has got its state from a snapshot or from its log.
    pub fn restored(&mut self, group: &GroupReplica) {
        let key = (group.id, group.applied().0);
        // Before its first entry a replica has nothing, or its group's initial state.
        // One that is in the middle of an entry is compared when it has applied that.
        if key.1 == Index::ZERO || group.applied_part().is_some() || !self.checks_log_of(group) {
            return;
        }
        let digest = digest(group);
        let known = match self.applied.get(&key) {
            Some(applied) => applied.digest,
            None => *self.restored.entry(key).or_insert(digest),
        };
        if known != digest {
            self.fail(restored_differently(group));
        }
    }

    /// At the end every replica has all that any replica has ever applied.
    pub fn check_complete(&mut self, group: &GroupReplica) {
        let (id, applied) = (group.id, group.applied().0);
        let committed = self.committed.get(&id).copied().unwrap_or_default();
        if applied < committed && self.checks_log_of(group) {
            self.fail(format!(
                "group {id}: entry {committed} was committed, but the log ends at {applied}"
            ));
        }
        self.restored(group);
    }

    /// A write that is repeated gives its key another version. This also holds across a reset.
    fn check_applied_once(&mut self, group: &GroupReplica) {
        let keyspace = group.databases.keyspace(0);
        for (number, key) in self.written_once.iter().enumerate() {
            let Ok(Some(value)) = keyspace.peek_str(key.as_bytes(), Timestamp(0)) else {
                continue;
            };
            let version = keyspace.key_state(key.as_bytes(), Timestamp(0));
            let first = self.versions.entry((number, value.to_vec()));
            if *first.or_insert(version) != version {
                let value = value.to_vec().escape_ascii().to_string();
                let violation = format!("the write of {value} to {key} was applied twice");
                self.violation.get_or_insert(violation);
            }
        }
    }

    fn checks_log_of(&self, group: &GroupReplica) -> bool {
        !(self.is_suspended || self.may_restart_meta && group.id == META_GROUP)
    }

    fn check_stamp(&mut self, group: GroupId, entry: &LogEntry) {
        let batch = Batch::decode(&entry.data).expect("it was applied");
        let (index, stamp) = (entry.index, batch.stamp().clock_ms);
        let (last_index, last) = self.stamps.get(&group).copied().unwrap_or_default();
        if index <= last_index {
            return;
        }
        self.stamps.insert(group, (index, stamp));
        if stamp < last {
            self.fail(format!(
                "invariant 2: group {group} stamps entry {index} with {stamp} after {last}"
            ));
        }
    }

    fn fail(&mut self, violation: String) {
        if !self.is_suspended {
            self.violation.get_or_insert(violation);
        }
    }
}

impl Applied {
    fn difference(&self, other: &Self) -> Option<String> {
        if (self.term, self.entry_hash) != (other.term, other.entry_hash) {
            return Some("applied another entry than its peers".into());
        }
        let mut records = self.records.iter().zip(&other.records);
        (self.digest != other.digest).then(|| {
            let first = records.find(|(one, other)| one != other);
            let first = first.map_or(String::new(), |(one, other)| {
                format!(": {other}, not {one}")
            });
            format!("has other data than its peers (invariant 4){first}")
        })
    }
}

fn restored_differently(group: &GroupReplica) -> String {
    let (id, index) = (group.id, group.applied().0);
    format!("group {id} was restored at index {index} with other data than its peers had there")
}

fn digest(group: &GroupReplica) -> u64 {
    match &group.meta {
        Some(topology) => hash(&topology.encode().expect("a topology")),
        // The replicas of a join's source give up their keys at different entries.
        None if group.slots().is_empty() => 0,
        None => group.databases.digest().sum as u64,
    }
}

fn records(group: &GroupReplica) -> Vec<String> {
    let mut records = Vec::new();
    for keyspace in group.databases.iter() {
        keyspace.for_each_marked(Timestamp(0), |key, value, marks| {
            let mut bytes = Vec::new();
            put_record(0, key, marks, value, &mut bytes);
            records.push(String::from_utf8_lossy(&bytes).into_owned());
        });
    }
    records.sort();
    records
}
