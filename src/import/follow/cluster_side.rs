//! Applies commands to the cluster in transactions that also record the replication offset, in one
//! key per shard. Each command is therefore applied exactly once, whatever fails.
//!
//! After a split the import changes to the new shard map at a position that all shards have reached.
//! The key for all shards records which map is in use.

mod positions;

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_cluster::ShardMap;

use super::batch::CommandBatch;
use super::cluster_link::{is_passing, ClusterLink, Transacted, UNKNOWN};
use super::note::{position_keys, NOTE_KEY};
use super::position::StreamPosition;
use super::state::{ConnectTo, FollowError, StreamState};
use crate::link::key_of;

/// A transaction that was sent, and whose replies [`ClusterSide::finish`] has yet to read.
pub struct BegunTransaction {
    /// The outcome, if sending failed.
    failed: Option<Transacted>,
    commands: usize,
    position: StreamPosition,
    next: usize,
}

/// The maximum number of lanes (connections to the cluster) per source server.
const LANES_MAX: usize = 64;

/// A key that stores the position up to which one shard, or every shard, has applied the stream.
#[derive(Clone)]
struct PositionKey {
    name: Vec<u8>,
    /// Its last known value in the cluster; `None` if the key does not exist.
    position: Option<StreamPosition>,
}

/// A connection to the cluster, and the positions stored there.
pub struct ClusterSide {
    pub link: ClusterLink,
    /// The index of the source server.
    number: usize,
    map: ShardMap,
    /// One key per shard, followed by the key for all shards.
    keys: Vec<PositionKey>,
    writer: u64,
    turn: u64,
    /// The increment from one `turn` to the next.
    turns: u64,
}

impl ClusterSide {
    /// `number` is the index of the source server. `writer` is unique to each import process.
    pub fn new(
        connect: ConnectTo,
        state: Arc<StreamState>,
        map: ShardMap,
        (number, writer): (usize, u64),
    ) -> Self {
        let names = position_keys(number, map.clone()).into_iter();
        let keys = names.map(|name| PositionKey {
            name: name.into_bytes(),
            position: None,
        });
        Self {
            link: ClusterLink::new(connect, state),
            number,
            map,
            keys: keys.collect(),
            writer,
            turn: 0,
            turns: LANES_MAX as u64 + 1,
        }
    }

    /// Creates copies of this state, each with its own connection, so that transactions on different shards need not
    /// wait for each other.
    pub fn lanes(&self) -> Vec<Self> {
        let count = (self.keys.len() - 1).min(LANES_MAX);
        let lane = |number: usize| Self {
            link: self.link.another(),
            number: self.number,
            map: self.map.clone(),
            keys: self.keys.clone(),
            writer: self.writer,
            // Offset the turns, so that no two lanes write the same one.
            turn: self.turn + number as u64 + 1,
            turns: self.turns,
        };
        (0..count).map(lane).collect()
    }

    /// The shard map by which to group commands.
    pub fn map(&self) -> &ShardMap {
        &self.map
    }

    /// Whether the import can switch to `map`, once everything up to `offset` has been applied.
    pub fn can_adopt(&self, map: &ShardMap, offset: u64) -> bool {
        // After a restart, some shards may be ahead of `offset`.
        map.shards() > self.map.shards()
            && !(0..self.whole()).any(|shard| self.has(shard, offset + 1))
    }

    /// Switches to a map with more shards. The lanes must not be used afterwards.
    ///
    /// # Errors
    /// The import was stopped, or another client has changed its position.
    pub fn adopt(
        &mut self,
        map: ShardMap,
        lanes: &[Self],
        reached: &StreamPosition,
    ) -> Result<(), FollowError> {
        // In two steps: a failed write of the new map is retried with the previous position.
        self.note_whole(reached)?;
        for shard in (0..self.whole()).filter(|_| !lanes.is_empty()) {
            let lane = &lanes[shard % lanes.len()];
            self.keys[shard] = lane.keys[shard].clone();
            self.turn = self.turn.max(lane.turn);
        }
        self.use_map(map);
        self.note_whole(reached)
    }

    /// The keys that both maps have keep their positions.
    fn use_map(&mut self, map: ShardMap) {
        let known = self.keys.drain(..).map(|key| (key.name, key.position));
        let mut known: BTreeMap<_, _> = known.collect();
        let names = position_keys(self.number, map.clone()).into_iter();
        self.keys.extend(names.map(|name| PositionKey {
            position: known.remove(name.as_bytes()).flatten(),
            name: name.into_bytes(),
        }));
        self.map = map;
        self.link.forget_watched();
    }

    /// Records the position that another lane has written for a shard.
    pub fn hear(&mut self, shard: usize, position: &StreamPosition) {
        self.keys[shard].position = Some(position.clone());
    }

    /// The index of the key for all shards.
    fn whole(&self) -> usize {
        self.keys.len() - 1
    }

    pub fn database(&self) -> u64 {
        let whole = self.keys[self.whole()].position.as_ref();
        whole.map_or(0, |position| position.database)
    }

    /// Whether this shard has already applied the command that ends at `offset`.
    pub fn has(&self, shard: usize, offset: u64) -> bool {
        let position = self.keys[shard].position.as_ref();
        position.is_some_and(|position| offset <= position.offset)
    }

    /// Sends a transaction that applies a batch to these shards and advances their positions to `reached`. `next` is
    /// the first shard of the following transaction.
    ///
    /// # Errors
    /// If the import is stopped.
    pub fn begin(
        &mut self,
        batch: &CommandBatch,
        shards: &[usize],
        reached: &StreamPosition,
        next: usize,
    ) -> Result<BegunTransaction, FollowError> {
        self.link.go_on()?;
        let first = shards[0];
        if !self.link.is_watching(&self.keys[first].name) {
            self.watch_position(first)?;
        }
        let position = self.next_position(reached);
        let text = position.to_string();
        let mut all = batch.clone();
        if all.selects {
            all.select(0);
        }
        for shard in shards {
            all.push_words(&[b"SET", &self.keys[*shard].name, text.as_bytes()]);
        }
        Ok(BegunTransaction {
            failed: self.send(first, &all, next).err(),
            commands: all.len(),
            position,
            next,
        })
    }

    /// Completes a transaction, retrying for as long as it takes. Returns the position that the shards have stored.
    ///
    /// # Errors
    /// The import was stopped, or another client has changed its position.
    pub fn finish(
        &mut self,
        batch: &CommandBatch,
        shards: &[usize],
        reached: &StreamPosition,
        mut begun: BegunTransaction,
    ) -> Result<StreamPosition, FollowError> {
        let first = shards[0];
        let mut rest = None::<CommandBatch>;
        loop {
            let commands = rest.as_ref().unwrap_or(batch);
            let position = begun.position;
            let transacted = match begun.failed {
                Some(failed) => failed,
                None => self.receive(begun.commands, begun.next),
            };
            let is_done = match transacted {
                Transacted::Done(errors) => {
                    self.refuse(commands, &errors);
                    true
                }
                Transacted::Unfit(errors) => {
                    let may_not = errors
                        .iter()
                        .find(|(at, error)| *at >= commands.len() || error.starts_with("NOPERM"));
                    if let Some((_, error)) = may_not {
                        return Err(FollowError::Refused(format!(
                            "the cluster replied: {error}"
                        )));
                    }
                    self.refuse(commands, &errors);
                    rest = Some(commands.without(&errors));
                    false
                }
                Transacted::NotNow(error) => {
                    self.link.wait(error);
                    false
                }
                Transacted::Overtaken => self.guard(first, Some(&position), false)?,
                Transacted::Unknown(error) => {
                    self.link.wait(error);
                    self.guard(first, Some(&position), false)?
                }
            };
            if is_done {
                for shard in shards {
                    self.hear(*shard, &position);
                }
                self.link.state.cluster_trouble(None);
                return Ok(position);
            }
            let commands = rest.as_ref().unwrap_or(batch);
            begun = self.begin(commands, shards, reached, begun.next)?;
        }
    }

    /// Executes a command that cannot be batched with commands on keys. It may be executed twice, unless `may_repeat`
    /// is false.
    ///
    /// # Errors
    /// If the import is stopped, or the outcome is unknown and the command must not be repeated.
    pub fn carry_out_alone(
        &mut self,
        command: &[u8],
        database: u64,
        may_repeat: bool,
    ) -> Result<(), FollowError> {
        let whole = self.whole();
        let mut batch = CommandBatch::default();
        // Read the key first, so that the position is checked before anything is changed.
        let key = self.keys[whole].name.clone();
        batch.push_words(&[b"EXISTS", &key]);
        batch.select(database);
        batch.push(command);
        batch.select(0);
        loop {
            self.link.go_on()?;
            let unknown = match self.transact(whole, &batch, whole) {
                Transacted::Done(errors) | Transacted::Unfit(errors) => match errors.first() {
                    None => return Ok(()),
                    Some((_, error)) if error.starts_with(UNKNOWN) => error.clone(),
                    Some((_, error)) if is_passing(error) => {
                        self.link.wait(error.clone());
                        continue;
                    }
                    Some(_) => {
                        self.refuse(&batch, &errors);
                        return Ok(());
                    }
                },
                Transacted::NotNow(error) => {
                    self.link.wait(error);
                    continue;
                }
                Transacted::Overtaken => {
                    self.guard(whole, None, true)?;
                    continue;
                }
                Transacted::Unknown(error) => error,
            };
            if !may_repeat {
                return Err(FollowError::NeedsFullSync(format!(
                    "the outcome of a command that cannot safely be retried is unknown: {unknown}"
                )));
            }
            self.link.wait(unknown);
            self.guard(whole, None, true)?;
        }
    }

    /// Deletes the import's own keys from the database that SWAPDB has moved them to.
    ///
    /// # Errors
    /// If the import is stopped.
    pub fn remove_own_from(&mut self, database: u64) -> Result<(), FollowError> {
        let names: Vec<Vec<u8>> = self.keys.iter().map(|key| key.name.clone()).collect();
        let mut words: Vec<&[u8]> = vec![b"DEL", NOTE_KEY.as_bytes()];
        words.extend(names.iter().map(Vec::as_slice));
        self.link.insist_in(database, &words).map(drop)
    }

    fn next_position(&mut self, reached: &StreamPosition) -> StreamPosition {
        self.turn += self.turns;
        StreamPosition {
            writer: self.writer,
            turn: self.turn,
            splits: self.map.splits().len(),
            ..reached.clone()
        }
    }

    fn refuse(&self, commands: &CommandBatch, errors: &[(usize, String)]) {
        for (at, error) in errors {
            let command = commands.get(*at);
            self.link.state.tally().refuse(error, key_of(command), 1);
        }
    }

    fn transact(&mut self, at: usize, batch: &CommandBatch, next: usize) -> Transacted {
        match self.send(at, batch, next) {
            Ok(()) => self.receive(batch.len(), next),
            Err(failed) => failed,
        }
    }

    /// Sends a transaction. `at` is the key that it depends on, and `next` is the key to watch for the following one.
    fn send(&mut self, at: usize, batch: &CommandBatch, next: usize) -> Result<(), Transacted> {
        let key = &self.keys[at];
        self.link.send(
            (&key.name, key.position.as_ref()),
            batch,
            &self.keys[next].name,
        )
    }

    fn receive(&mut self, commands: usize, next: usize) -> Transacted {
        self.link.receive(commands, &self.keys[next].name)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::io::{self, Read, Write};

    use super::*;
    use crate::commands::CommandReader;
    use crate::source::ByteSource;

    /// A cluster in which a transaction of the previous import advances all shards, at the last moment before its watched key is taken.
    struct LateCommit {
        watched: Vec<u8>,
        offset: u64,
        answers: VecDeque<u8>,
    }

    impl Write for LateCommit {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let mut commands = CommandReader::new(ByteSource::new(bytes));
            while commands.advance().map_err(io::Error::other)? {
                if commands.arguments().nth(1) == Some(&self.watched) {
                    self.offset = 20;
                }
                let answer = match commands.arguments().next() {
                    Some(b"GET") => format!("$13\r\nid {} 0 1 1 0\r\n", self.offset),
                    Some(b"EXEC") => "*1\r\n+OK\r\n".into(),
                    _ => "+OK\r\n".into(),
                };
                self.answers.extend(answer.bytes());
            }
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Read for LateCommit {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            self.answers.read(into)
        }
    }

    /// The higher shards were read before the transaction was fenced, and their commands were applied twice.
    #[test]
    fn a_resumed_import_sees_all_of_a_transaction_that_was_in_flight() {
        let map = ShardMap::new(4).unwrap();
        let watched = position_keys(0, map.clone()).remove(0).into_bytes();
        let connect: ConnectTo = Arc::new(move || {
            Ok(Box::new(LateCommit {
                watched: watched.clone(),
                offset: 10,
                answers: VecDeque::new(),
            }))
        });
        let mut side = ClusterSide::new(connect, Arc::default(), map, (0, 2));
        side.take_over().unwrap();
        assert!((0..4).all(|shard| side.has(shard, 20)));
    }
}
