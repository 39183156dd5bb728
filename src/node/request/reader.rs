//! Finds a request's command and shard. This needs no worker lock.

use std::sync::Arc;

use ringfort_cluster::{slot_of, ShardMap};
use ringfort_commands::{registry, CommandNames, Flags, Pause, Registered, Session};
use ringfort_protocol::Args;
use ringfort_store::{hash_key, BegunLookup, HashSeed};

/// Prepares requests for one worker. It is immutable.
pub struct RequestReader {
    pub map: ShardMap,
    /// The worker's number.
    pub(crate) number: u16,
    pub workers: u16,
    /// By shard, followed by the meta group. A lookup is cheaper than a division.
    locations: Vec<ShardLocation>,
    pub(crate) hash_seed: HashSeed,
    /// From `rename-command`.
    pub(crate) names: Option<Arc<CommandNames>>,
}

#[derive(Clone, Copy)]
struct ShardLocation {
    worker: u16,
    place: u16,
}

/// A request's command and, if it has exactly one key, what is known about that key.
#[derive(Clone, Copy, Default)]
pub struct PreparedCommand {
    /// `None` if the command is unknown or renamed, or has the wrong number of arguments.
    pub(crate) command: Option<&'static Registered>,
    /// Whether it has exactly one key. Only then are `slot` and `shard` valid.
    has_shard: bool,
    pub(crate) slot: u16,
    pub(crate) shard: u16,
    /// Whether that shard is on this worker. Only then are the fields below valid.
    pub(crate) is_here: bool,
    pub(crate) shard_place: u16,
    pub(crate) hash: u64,
    /// The key's position in its segment, once prefetching has found it.
    pub(crate) place: Option<u8>,
}

impl PreparedCommand {
    #[inline]
    pub(crate) fn shard(&self) -> Option<u16> {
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
        map: ShardMap,
        number: u16,
        workers: u16,
        hash_seed: HashSeed,
        names: Option<Arc<CommandNames>>,
    ) -> Self {
        let location = |shard: u16| ShardLocation {
            worker: shard % workers,
            place: shard / workers,
        };
        Self {
            locations: (0..=map.shards()).map(location).collect(),
            map,
            number,
            workers,
            hash_seed,
            names,
        }
    }

    /// The index of a shard among those of its worker.
    #[inline]
    pub(crate) fn place(&self, shard: u16) -> usize {
        usize::from(self.locations[usize::from(shard)].place)
    }

    #[inline]
    pub fn worker_of(&self, shard: u16) -> u16 {
        self.locations[usize::from(shard)].worker
    }

    /// The number of this worker's shards.
    pub(crate) fn shards_here(&self) -> usize {
        let own = self.locations.iter().filter(|it| it.worker == self.number);
        own.count()
    }

    /// [`RequestReader::prepare`] for a client's request. A renamed command is left to the worker.
    #[inline(always)]
    pub fn prepare_asked(&self, args: &Args, before: Option<&PreparedCommand>) -> PreparedCommand {
        match &self.names {
            Some(names) if names.changes(args.at(0)) => PreparedCommand::default(),
            _ => self.prepare(args, before),
        }
    }

    /// `before` is the previous request, which usually has the same command.
    #[inline(always)]
    pub(crate) fn prepare(&self, args: &Args, before: Option<&PreparedCommand>) -> PreparedCommand {
        let command = registry().called(args, before.and_then(|before| before.command));
        let mut prepared = PreparedCommand {
            command,
            ..PreparedCommand::default()
        };
        if let Some(key) = command.and_then(|it| args.get(it.single_key?)) {
            let slot = slot_of(key);
            (prepared.slot, prepared.shard) = (slot.0, self.map.shard_of(slot).0);
            prepared.has_shard = true;
            let location = self.locations[usize::from(prepared.shard)];
            if location.worker == self.number {
                prepared.hash = hash_key(self.hash_seed, key);
                (prepared.shard_place, prepared.is_here) = (location.place, true);
            }
        }
        prepared
    }
}
