//! Groups pending commands by shard. Each group becomes a single-shard transaction, which needs no
//! two-phase commit and copies no large value. Only a cross-shard command merges groups.

use std::ops::Range;

use ringfort_cluster::ShardMap;
use ringfort_commands::{for_each_key, registry};
use ringfort_protocol::OwnedArgs;

use super::batch::CommandBatch;

struct WaitingCommand {
    at: Range<usize>,
    database: u64,
    /// One of its shards; the others are joined to it.
    shard: usize,
}

/// The commands received since the last batch was applied.
pub struct WaitingCommands {
    map: ShardMap,
    bytes: Vec<u8>,
    commands: Vec<WaitingCommand>,
    /// A union-find forest: for each shard, another shard of the same group, or itself.
    joined: Vec<usize>,
    /// Which shards have commands.
    touched: Vec<bool>,
}

/// The shards and commands of one transaction.
pub struct ShardGroup {
    pub shards: Vec<usize>,
    pub batch: CommandBatch,
    database: u64,
}

impl WaitingCommands {
    pub fn new(map: ShardMap) -> Self {
        let shards = usize::from(map.shards());
        Self {
            map,
            bytes: Vec::new(),
            commands: Vec::new(),
            joined: (0..shards).collect(),
            touched: vec![false; shards],
        }
    }

    pub fn len(&self) -> usize {
        self.commands.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(16 << 20);
        self.commands.clear();
        self.touched.fill(false);
        for (shard, joined) in self.joined.iter_mut().enumerate() {
            *joined = shard;
        }
    }

    /// Keeps the first `count` commands.
    pub fn truncate(&mut self, count: usize) {
        self.commands.truncate(count);
        let end = self.commands.last().map_or(0, |last| last.at.end);
        self.bytes.truncate(end);
    }

    /// The shards of a command's keys; shard 0 if it has no keys.
    pub fn shards_of<'a>(&self, words: impl Iterator<Item = &'a [u8]>) -> Vec<usize> {
        let args = OwnedArgs::new(words);
        let args = args.as_args();
        let shard_of = |at: usize| usize::from(self.map.shard_of_key(args.at(at)).0);
        let mut shards = Vec::with_capacity(1);
        if let Some(command) = registry().called(&args, None) {
            match command.single_key {
                Some(at) => shards.push(shard_of(at)),
                None => {
                    for_each_key(command.command, &args, |at, _| {
                        let shard = shard_of(at);
                        if !shards.contains(&shard) {
                            shards.push(shard);
                        }
                    });
                }
            }
        }
        if shards.is_empty() {
            shards.push(0);
        }
        shards
    }

    /// Adds a command. `with` is another shard that must be in the same group, for example because of a MULTI block.
    pub fn push(&mut self, command: &[u8], database: u64, shards: &[usize], with: Option<usize>) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(command);
        let first = shards.first().copied().unwrap_or(0);
        for shard in shards {
            self.touched[*shard] = true;
            self.join(first, *shard);
        }
        if let Some(with) = with {
            self.join(first, with);
        }
        self.commands.push(WaitingCommand {
            at: start..self.bytes.len(),
            database,
            shard: first,
        });
    }

    fn join(&mut self, one: usize, other: usize) {
        let (one, other) = (self.group_of(one), self.group_of(other));
        self.joined[other] = one;
    }

    fn group_of(&self, mut shard: usize) -> usize {
        while self.joined[shard] != shard {
            shard = self.joined[shard];
        }
        shard
    }

    /// Splits the commands into groups, preserving their order within each group.
    pub fn groups(&self) -> Vec<ShardGroup> {
        let mut numbers = vec![None; self.joined.len()];
        let mut groups: Vec<ShardGroup> = Vec::new();
        for command in &self.commands {
            let number = *numbers[self.group_of(command.shard)].get_or_insert_with(|| {
                groups.push(ShardGroup {
                    shards: Vec::new(),
                    batch: CommandBatch::default(),
                    database: 0,
                });
                groups.len() - 1
            });
            let group = &mut groups[number];
            if group.database != command.database {
                group.database = command.database;
                group.batch.select(command.database);
            }
            group.batch.push(&self.bytes[command.at.clone()]);
        }
        for shard in (0..self.joined.len()).filter(|shard| self.touched[*shard]) {
            if let Some(number) = numbers[self.group_of(shard)] {
                groups[number].shards.push(shard);
            }
        }
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::put_command;

    fn push(waiting: &mut WaitingCommands, text: &str, with: Option<usize>) -> usize {
        let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
        let mut command = Vec::new();
        put_command(&mut command, &words);
        let shards = waiting.shards_of(words.into_iter());
        waiting.push(&command, 0, &shards, with);
        shards[0]
    }

    /// A list of a million elements was copied because a key of another shard was written in the same moment.
    #[test]
    fn only_what_needs_several_shards_joins_them() {
        let mut waiting = WaitingCommands::new(ShardMap::new(16384).unwrap());
        for command in ["SET foo 1", "RPUSH bar 1", "INCR foo", "SET hello 1"] {
            push(&mut waiting, command, None);
        }
        let sizes = |waiting: &WaitingCommands| -> Vec<(usize, usize)> {
            let groups = waiting.groups();
            let sizes = groups.iter().map(|it| (it.shards.len(), it.batch.len()));
            sizes.collect()
        };
        assert_eq!(sizes(&waiting), [(1, 2), (1, 1), (1, 1)]);
        push(&mut waiting, "LMOVE bar foo LEFT LEFT", None);
        assert_eq!(sizes(&waiting), [(2, 4), (1, 1)]);
        let foo = push(&mut waiting, "INCR foo", None);
        push(&mut waiting, "INCR hello", Some(foo));
        assert_eq!(sizes(&waiting), [(3, 7)]);
        waiting.truncate(1);
        assert_eq!(waiting.groups()[0].batch.len(), 1);
        waiting.clear();
        assert!(waiting.groups().is_empty() && waiting.bytes() == 0);
        assert_eq!(push(&mut waiting, "NOSUCH x", None), 0);
    }
}
