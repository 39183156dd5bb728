//! Finds a request's command and group. This needs no worker lock.

use std::sync::Arc;

use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{slot_of, GroupId, GroupMap, MapVersion, Slot};
use ringfort_commands::{registry, CommandNames, Registered};
use ringfort_protocol::Args;
use ringfort_store::{hash_key, BegunLookup, HashSeed};

use super::locations::GroupLocations;

/// Prepares requests for one worker. It is immutable; a split replaces it.
pub struct RequestReader {
    /// Where commands are sent.
    pub map: GroupMap,
    /// The same after the division or join that is under way.
    pub next_map: GroupMap,
    /// The finer one of the two. Whether keys are in one group is decided by this map, so that no command in flight has
    /// keys on both sides of a division.
    pub fine_map: GroupMap,
    /// The worker's number.
    pub(crate) number: u16,
    pub workers: u16,
    pub(crate) locations: GroupLocations,
    pub(crate) hash_seed: HashSeed,
    /// From `rename-command`.
    pub(crate) names: Option<Arc<CommandNames>>,
}

/// A request's command and, if it has exactly one key, what is known about that key.
#[derive(Clone, Copy, Default)]
pub struct PreparedCommand {
    /// `None` if the command is unknown or renamed, or has the wrong number of arguments.
    pub(crate) command: Option<&'static Registered>,
    /// Whether it has exactly one key. Only then are `slot` and `group` valid.
    has_group: bool,
    pub(crate) slot: u16,
    pub(crate) group: GroupId,
    /// The version of the map that `group` is from.
    pub(crate) map_version: MapVersion,
    /// Whether that group is on this worker. Only then are the fields below valid.
    pub(crate) is_here: bool,
    pub(crate) group_place: u16,
    pub(crate) hash: u64,
    /// The key's position in its segment, once prefetching has found it.
    pub(crate) place: Option<u8>,
}

impl PreparedCommand {
    #[inline]
    pub(crate) fn group(&self) -> Option<GroupId> {
        self.has_group.then_some(self.group)
    }

    #[inline]
    pub(crate) fn key(&self) -> Option<BegunLookup> {
        let (hash, place) = (self.hash, self.place);
        self.is_here.then_some(BegunLookup { hash, place })
    }

    /// Whether it reads one key and needs nothing but the data.
    #[inline]
    pub fn is_simple_read(&self) -> bool {
        self.command.is_some_and(|it| it.is_simple && !it.is_write)
    }

    /// Whether it writes one key of this worker and needs nothing but that key's group.
    #[inline]
    pub fn is_simple_write(&self) -> bool {
        let command = self.command.filter(|_| self.is_here);
        command.is_some_and(|it| it.is_simple && it.is_write && !it.is_new)
    }

    /// Whether it is a simple write, for any worker.
    pub fn is_single_key_write(&self) -> bool {
        self.command.is_some_and(|it| it.is_simple && it.is_write)
    }

    /// Whether it is a command such as SET or HSET, whose reply is usually small.
    pub fn stores_data(&self) -> bool {
        self.command
            .is_some_and(|it| it.takes_memory && !it.is_writing_script)
    }
}

fn finer(map: &GroupMap, next_map: &GroupMap) -> GroupMap {
    if next_map.end() > map.end() {
        next_map.clone()
    } else {
        map.clone()
    }
}

impl RequestReader {
    pub(crate) fn new(
        (map, next_map): (GroupMap, GroupMap),
        number: u16,
        workers: u16,
        hash_seed: HashSeed,
        names: Option<Arc<CommandNames>>,
    ) -> Self {
        Self {
            locations: GroupLocations::new(&next_map, number, workers),
            fine_map: finer(&map, &next_map),
            map,
            next_map,
            number,
            workers,
            hash_seed,
            names,
        }
    }

    /// The same reader with other maps.
    pub(crate) fn with_maps(
        &self,
        (map, next_map): (GroupMap, GroupMap),
        locations: GroupLocations,
    ) -> Self {
        Self {
            fine_map: finer(&map, &next_map),
            map,
            next_map,
            locations,
            names: self.names.clone(),
            ..*self
        }
    }

    /// The index of a group among those of its worker.
    #[inline]
    pub(crate) fn place(&self, group: GroupId) -> usize {
        usize::from(self.locations.of(group).place)
    }

    #[inline]
    pub fn worker_of(&self, group: GroupId) -> u16 {
        self.locations.of(group).worker
    }

    /// The worker of a group on a node with this many, as [`GroupLocations::new`] places it.
    pub(crate) fn worker_among(&self, number: GroupId, workers: u16) -> u16 {
        self.worker_key(number) % workers
    }

    /// On every node, a group's worker is this number modulo that node's number of workers.
    pub(crate) fn worker_key(&self, number: GroupId) -> u16 {
        match number {
            META_GROUP => self.next_map.founding(),
            _ => self.next_map.worker_key(number),
        }
    }

    /// Updates a request that another thread may have prepared by an older map.
    #[inline]
    pub(crate) fn relocate(&self, prepared: &mut PreparedCommand) {
        prepared.map_version = self.map.version();
        if prepared.has_group {
            prepared.group = self.map.group_of(Slot(prepared.slot));
        }
        if prepared.is_here {
            let location = self.locations.of(prepared.group);
            (prepared.group_place, prepared.place) = (location.place, None);
            prepared.is_here = location.worker == self.number;
        }
    }

    /// [`RequestReader::prepare`] for a client's request. A renamed command is left to the worker.
    #[inline(always)]
    pub fn prepare_asked(&self, args: &Args, before: Option<&PreparedCommand>) -> PreparedCommand {
        match &self.names {
            Some(names) if names.changes(args.at(0)) => PreparedCommand {
                map_version: self.map.version(),
                ..PreparedCommand::default()
            },
            _ => self.prepare(args, before),
        }
    }

    /// `before` is the previous request, which usually has the same command.
    #[inline(always)]
    pub(crate) fn prepare(&self, args: &Args, before: Option<&PreparedCommand>) -> PreparedCommand {
        let command = registry().called(args, before.and_then(|before| before.command));
        let mut prepared = PreparedCommand {
            command,
            map_version: self.map.version(),
            ..PreparedCommand::default()
        };
        if let Some(key) = command.and_then(|it| args.get(it.single_key?)) {
            let slot = slot_of(key);
            (prepared.slot, prepared.group) = (slot.0, self.map.group_of(slot));
            prepared.has_group = true;
            let location = self.locations.of(prepared.group);
            if location.worker == self.number {
                prepared.hash = hash_key(self.hash_seed, key);
                (prepared.group_place, prepared.is_here) = (location.place, true);
            }
        }
        prepared
    }
}
