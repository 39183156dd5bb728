//! Finds a request's command and shard. This needs no worker lock.

use std::sync::Arc;

use ringfort_cluster::topology::META_GROUP;
use ringfort_cluster::{slot_of, GroupId, GroupMap, Slot};
use ringfort_commands::{registry, CommandNames, Flags, Pause, Registered, Session};
use ringfort_protocol::Args;
use ringfort_store::{hash_key, BegunLookup, HashSeed};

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
    locations: ShardLocations,
    pub(crate) hash_seed: HashSeed,
    /// From `rename-command`.
    pub(crate) names: Option<Arc<CommandNames>>,
}

/// The worker and the place of each group. The founding shards and then the meta group are dealt out
/// in turn. A shard that was split off stays on its parent's worker, whose log has its beginning.
pub(crate) struct ShardLocations {
    shards: Vec<ShardLocation>,
    meta: ShardLocation,
}

#[derive(Clone, Copy)]
pub(crate) struct ShardLocation {
    pub worker: u16,
    place: u16,
}

impl ShardLocations {
    pub fn new(map: &GroupMap, workers: u16) -> Self {
        let mut counts = vec![0; workers.into()];
        let mut add = |worker: u16| {
            let place = counts[usize::from(worker)];
            counts[usize::from(worker)] += 1;
            ShardLocation { worker, place }
        };
        let mut shards: Vec<_> = (0..map.founding()).map(|it| add(it % workers)).collect();
        let meta = add(map.founding() % workers);
        for parent in (map.founding()..map.ids()).filter_map(|it| map.parent(GroupId(it))) {
            shards.push(add(shards[parent.as_usize()].worker));
        }
        Self { shards, meta }
    }

    #[inline]
    pub fn of(&self, number: GroupId) -> ShardLocation {
        match number {
            META_GROUP => self.meta,
            _ => self.shards[number.as_usize()],
        }
    }
}

/// A request's command and, if it has exactly one key, what is known about that key.
#[derive(Clone, Copy, Default)]
pub struct PreparedCommand {
    /// `None` if the command is unknown or renamed, or has the wrong number of arguments.
    pub(crate) command: Option<&'static Registered>,
    /// Whether it has exactly one key. Only then are `slot` and `shard` valid.
    has_shard: bool,
    pub(crate) slot: u16,
    pub(crate) shard: GroupId,
    /// The version of the map that `shard` is from.
    pub(crate) map_version: u16,
    /// Whether that shard is on this worker. Only then are the fields below valid.
    pub(crate) is_here: bool,
    pub(crate) shard_place: u16,
    pub(crate) hash: u64,
    /// The key's position in its segment, once prefetching has found it.
    pub(crate) place: Option<u8>,
}

impl PreparedCommand {
    #[inline]
    pub(crate) fn shard(&self) -> Option<GroupId> {
        self.has_shard.then_some(self.shard)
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

    /// Whether it writes one key of this worker and needs nothing but that key's shard.
    #[inline]
    pub fn is_simple_write(&self) -> bool {
        let command = self.command.filter(|_| self.is_here);
        command.is_some_and(|it| it.is_simple && it.is_write && !it.is_new)
    }

    /// Whether CLIENT PAUSE holds the command. CLIENT passes, so that the pause can be ended.
    pub(crate) fn waits_for(&self, pause: Pause, session: &Session) -> bool {
        let Some(command) = self.command else {
            return false;
        };
        let is_client = command.full_name.starts_with("client|");
        let queue = session.queue.as_ref();
        let runs_writes = || command.full_name == "exec" && queue.is_some_and(|queue| queue.writes);
        let writes = command.is_write || command.command.flags.has(Flags::AFTER_OTHERS);
        !is_client && (!pause.writes_only || writes || runs_writes())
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
            locations: ShardLocations::new(&next_map, workers),
            fine_map: if next_map.ids() > map.ids() {
                next_map.clone()
            } else {
                map.clone()
            },
            map,
            next_map,
            number,
            workers,
            hash_seed,
            names,
        }
    }

    /// The same reader with other maps.
    pub(crate) fn with_maps(&self, maps: (GroupMap, GroupMap)) -> Self {
        let names = self.names.clone();
        Self::new(maps, self.number, self.workers, self.hash_seed, names)
    }

    /// The index of a shard among those of its worker.
    #[inline]
    pub(crate) fn place(&self, shard: GroupId) -> usize {
        usize::from(self.locations.of(shard).place)
    }

    #[inline]
    pub fn worker_of(&self, shard: GroupId) -> u16 {
        self.locations.of(shard).worker
    }

    /// The worker of a group on a node with this many, as [`ShardLocations::new`] places it.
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
        if prepared.has_shard {
            prepared.shard = self.map.group_of(Slot(prepared.slot));
        }
        if prepared.is_here {
            let location = self.locations.of(prepared.shard);
            (prepared.shard_place, prepared.place) = (location.place, None);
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
            (prepared.slot, prepared.shard) = (slot.0, self.map.group_of(slot));
            prepared.has_shard = true;
            let location = self.locations.shards[prepared.shard.as_usize()];
            if location.worker == self.number {
                prepared.hash = hash_key(self.hash_seed, key);
                (prepared.shard_place, prepared.is_here) = (location.place, true);
            }
        }
        prepared
    }
}
