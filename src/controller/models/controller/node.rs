//! One node of the model: real replicas, those of the meta group with a real topology, a disk that keeps what is written, and the driver between them, in the
//! order of its contract. Sends by putting into an outbox.

use super::meta::Meta;
use ringfort_cluster::assignments::{replica_assignments, Since};
use ringfort_cluster::replica::{
    Config, EntryKind, Message, Outputs, Replica, Restored, SnapshotPlace, SnapshotRequest,
};
use ringfort_cluster::topology::{Node as Described, META_GROUP};
use ringfort_cluster::{GroupId, Index, Monotonic, NodeId, ReplicaId, Topology};
use ringfort_controller::bootstrap::initial_replicas;
use ringfort_controller::{Controller, GroupReport, NodeLoad, NodeReport};
use std::collections::BTreeMap;

/// The state of a group: what was written to it, in order.
pub type ModelState = Vec<u64>;

/// What is kept of a replica when its process ends.
#[derive(Clone)]
pub struct KeptReplica {
    pub id: ReplicaId,
    pub restored: Restored,
    /// The state at the restored index, as bytes.
    pub snapshot: Vec<u8>,
}

pub enum Sent {
    Message(GroupId, Message),
    /// From that replica, the durable one, with its data.
    Snapshot(ReplicaId, GroupId, SnapshotRequest, SnapshotPlace, Vec<u8>),
}

pub struct ModelNode {
    pub described: Described,
    pub up: bool,
    pub meta: Meta,
    pub groups: BTreeMap<GroupId, (Replica, ModelState)>,
    pub disks: BTreeMap<GroupId, KeptReplica>,
    /// The topology on the disk, kept before anything is done for it.
    pub kept: Vec<u8>,
    pub since: Since,
    pub lost: Vec<(GroupId, ReplicaId)>,
    pub controller: Option<Controller>,
    pub outbox: Vec<Sent>,
    /// Snapshots that have come, by group; one at a time.
    arrived: BTreeMap<GroupId, Vec<u8>>,
}

fn encode(state: &ModelState) -> Vec<u8> {
    state.iter().flat_map(|write| write.to_le_bytes()).collect()
}

fn decode(bytes: &[u8]) -> ModelState {
    let writes = bytes.chunks_exact(8);
    let number = |write: &[u8]| u64::from_le_bytes(write.try_into().expect("eight bytes"));
    writes.map(number).collect()
}

fn topology_of(bytes: &[u8]) -> Topology {
    Topology::decode(bytes).expect("what was written")
}

impl ModelNode {
    pub fn new(described: Described) -> Self {
        Self {
            described,
            up: true,
            meta: Meta::default(),
            groups: BTreeMap::new(),
            disks: BTreeMap::new(),
            kept: Vec::new(),
            since: Since::Running,
            lost: Vec::new(),
            controller: None,
            outbox: Vec::new(),
            arrived: BTreeMap::new(),
        }
    }

    pub fn id(&self) -> NodeId {
        self.described.id
    }

    /// Begins a replica with nothing but what `restored` says.
    pub fn begin(&mut self, group: GroupId, id: ReplicaId, restored: Restored) {
        let snapshot = match group {
            META_GROUP => Topology::default().encode().expect("nothing"),
            _ => Vec::new(),
        };
        let disk = KeptReplica {
            id,
            restored,
            snapshot,
        };
        self.disks.insert(group, disk);
        self.start(group);
    }

    /// A founder that has stored the initial topology and is not running yet.
    pub fn founder(initial: &Topology, id: NodeId) -> Self {
        let mut node = Self::new(initial.nodes[&id].clone());
        node.up = false;
        node.kept = initial.encode().expect("a topology");
        for (group, id) in initial_replicas(initial, id) {
            let place = initial.place(group).expect("a group");
            let disk = KeptReplica {
                id,
                restored: Restored {
                    membership: place.members.to_membership(place.changed),
                    ..Restored::default()
                },
                snapshot: match group {
                    META_GROUP => node.kept.clone(),
                    _ => Vec::new(),
                },
            };
            node.disks.insert(group, disk);
        }
        node
    }

    fn start(&mut self, group: GroupId) {
        let disk = &self.disks[&group];
        let config = Config {
            seed: u64::from(group.get()) << 8 | disk.id.get(),
            tail_bytes_max: 4_000,
            absence_us: 0,
            ..Config::new(group, disk.id)
        };
        let mut replica = Replica::new(&config, disk.restored.clone()).expect("what was written");
        replica.begin_first_election();
        if group == META_GROUP {
            self.meta.hold(replica, topology_of(&disk.snapshot));
        } else {
            let state = decode(&disk.snapshot);
            self.groups.insert(group, (replica, state));
        }
    }

    /// The process ends; what is on the disk stays.
    pub fn crash(&mut self) {
        self.up = false;
        self.meta = Meta::default();
        self.groups.clear();
        self.controller = None;
        self.outbox.clear();
        self.arrived.clear();
    }

    pub fn restart(&mut self) {
        self.up = true;
        self.since = Since::Restart;
        self.lost.clear();
        if !self.kept.is_empty() {
            self.meta.offer(&topology_of(&self.kept));
        }
        for group in self.disks.keys().copied().collect::<Vec<_>>() {
            self.start(group);
        }
    }

    pub fn replica(&mut self, group: GroupId) -> Option<&mut Replica> {
        match group {
            META_GROUP => self.meta.copy.as_mut().map(|(replica, _)| replica),
            _ => self.groups.get_mut(&group).map(|(replica, _)| replica),
        }
    }

    pub fn groups(&self) -> Vec<GroupId> {
        self.disks.keys().copied().collect()
    }

    /// Starts and drops replicas until this node holds what the topology says.
    pub fn follow_assignments(&mut self) {
        let topology = self.meta.topology();
        // A node that was removed has a last duty: to drop what it holds.
        let known = [
            topology.nodes.contains_key(&self.id()),
            topology.removed.contains_key(&self.id()),
        ];
        if known == [false, false] {
            return;
        }
        self.kept = topology.encode().expect("a topology");
        let here = self.disks.iter().map(|(&group, disk)| (group, disk.id));
        let here: BTreeMap<GroupId, ReplicaId> = here.collect();
        let due = replica_assignments(topology, self.id(), &here, self.since);
        self.since = Since::Running;
        if !due.lost.is_empty() {
            self.lost = due.lost;
        }
        for (group, _) in due.drop {
            self.disks.remove(&group);
            self.groups.remove(&group);
            if group == META_GROUP {
                self.meta.copy = None;
            }
        }
        for (group, id) in due.start {
            if !self.lost.contains(&(group, id)) {
                self.begin(group, id, Restored::joining());
            }
        }
    }

    pub fn report(&mut self) -> NodeReport {
        let mut groups = Vec::new();
        for group in self.groups() {
            if let Some(replica) = self.replica(group) {
                groups.push(GroupReport::of(replica, 0));
            }
        }
        NodeReport {
            node: self.described.clone(),
            epoch: self.meta.topology().epoch,
            groups,
            lost: self.lost.clone(),
            suspect: Vec::new(),
            load: NodeLoad::default(),
        }
    }

    /// One turn of the driver for one group.
    pub fn turn(&mut self, group: GroupId) {
        let mut outputs = Outputs::default();
        while self.replica(group).is_some_and(|it| it.ready(&mut outputs)) {
            self.post(group, &mut outputs);
            let taken_in = self.write(group, &mut outputs);
            let replica = self.replica(group).expect("it gave something");
            replica.persisted(&mut outputs);
            if let Some(index) = taken_in {
                replica.applied(index);
            }
            self.post(group, &mut outputs);
            self.apply(group, &mut outputs);
        }
        self.snapshot_if_wanted(group);
    }

    fn post(&mut self, group: GroupId, outputs: &mut Outputs) {
        let messages = outputs.messages.drain(..);
        self.outbox
            .extend(messages.map(|message| Sent::Message(group, message)));
        for request in outputs.snapshot_requests.drain(..) {
            let disk = &self.disks[&group];
            let place = SnapshotPlace {
                index: disk.restored.snapshot_index,
                term: disk.restored.snapshot_term,
                membership: disk.restored.membership.clone(),
            };
            let (from, bytes) = (disk.id, disk.snapshot.clone());
            let snapshot = Sent::Snapshot(from, group, request, place, bytes);
            self.outbox.push(snapshot);
        }
    }

    /// Writes what `ready` gave; gives the place of a snapshot that was taken in.
    fn write(&mut self, group: GroupId, outputs: &mut Outputs) -> Option<Index> {
        let commit = self.replica(group)?.known_commit_if_persisted();
        let taken_in = outputs.snapshot.take();
        if let Some(snapshot) = &taken_in {
            let bytes = self.arrived.remove(&group).expect("its data came first");
            match group {
                META_GROUP => self.meta.install(topology_of(&bytes)),
                _ => self.groups.get_mut(&group)?.1 = decode(&bytes),
            }
            let disk = self.disks.get_mut(&group)?;
            disk.snapshot = bytes;
            disk.restored.entries.clear();
            disk.cover(snapshot.index, snapshot.term, snapshot.membership.clone());
        }
        let restored = &mut self.disks.get_mut(&group)?.restored;
        if let Some(state) = outputs.hard_state {
            (restored.hard_state.term, restored.hard_state.vote) = (state.term, state.vote);
        }
        for entry in outputs.entries.drain(..) {
            restored.entries.retain(|old| old.index < entry.index);
            restored.entries.push(entry);
        }
        restored.hard_state.commit = restored.hard_state.commit.max(commit);
        taken_in.map(|snapshot| snapshot.index)
    }

    fn apply(&mut self, group: GroupId, outputs: &mut Outputs) {
        for entry in outputs.committed.drain(..) {
            if group == META_GROUP {
                self.meta.apply(&entry);
            } else if let Some((replica, state)) = self.groups.get_mut(&group) {
                match entry.kind {
                    EntryKind::Empty => {}
                    EntryKind::Commands => state.extend(decode(&entry.data)),
                    EntryKind::Membership => {
                        _ = replica.apply_membership(&entry).expect("a sound entry")
                    }
                }
            }
            let replica = self.replica(group).expect("it gave something");
            replica.applied(entry.index);
        }
    }

    fn snapshot_if_wanted(&mut self, group: GroupId) {
        let wanted = self.replica(group).is_some_and(|it| it.wants_snapshot());
        if !wanted {
            return;
        }
        let bytes = match group {
            META_GROUP => {
                let copy = self.meta.copy.as_ref().expect("it wants one");
                copy.1.encode().expect("a topology")
            }
            _ => encode(&self.groups[&group].1),
        };
        let replica = self.replica(group).expect("it wants one");
        let (index, membership) = (replica.applied_index(), replica.membership());
        let entries = &self.disks[&group].restored.entries;
        let entry = entries.iter().find(|entry| entry.index == index);
        let place = SnapshotPlace {
            index,
            term: entry.expect("it is in the log").term,
            membership,
        };
        let disk = self.disks.get_mut(&group).expect("it runs");
        disk.snapshot = bytes;
        disk.cover(place.index, place.term, place.membership.clone());
        let replica = self.replica(group).expect("it wanted one");
        replica.snapshot_is_durable(place);
    }

    /// A message has come for a group.
    pub fn take_in(&mut self, group: GroupId, message: Message, now: Monotonic) {
        let to = message.to;
        if let Some(replica) = self.replica(group).filter(|it| it.id().get() == to) {
            replica.step(message, now);
            self.turn(group);
        }
    }

    /// A snapshot has come for a group; false when nobody here wants it.
    pub fn take_snapshot(
        &mut self,
        (group, from): (GroupId, ReplicaId),
        request: &SnapshotRequest,
        place: &SnapshotPlace,
        bytes: Vec<u8>,
        now: Monotonic,
    ) -> bool {
        let to = request.to;
        if self.replica(group).is_none_or(|it| it.id() != to) {
            return false;
        }
        self.arrived.insert(group, bytes);
        let replica = self.replica(group).expect("it is here");
        replica.install(from, request.term, place, b"token", now);
        self.turn(group);
        true
    }
}

impl KeptReplica {
    /// The snapshot reaches so far: the log in front of it goes.
    fn cover(
        &mut self,
        index: Index,
        term: ringfort_cluster::Term,
        membership: ringfort_cluster::Membership,
    ) {
        let restored = &mut self.restored;
        (restored.snapshot_index, restored.snapshot_term) = (index, term);
        (restored.applied, restored.membership) = (index, membership);
        restored.entries.retain(|entry| entry.index > index);
    }
}
