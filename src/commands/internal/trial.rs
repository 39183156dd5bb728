//! Tells the coordinator what the commands of a [staged](super::staged) transaction will do: their replies, and their keyspace events.
//! Their keys are locked, so running them now on copies gives the same result.

use std::collections::HashSet;

use ringfort_cluster::{slot_of, SLOTS};
use ringfort_protocol::{Args, Reply};
use ringfort_store::{Databases, Deadline, EventFilter, Timestamp, TxnRecord};
use smallvec::SmallVec;

use super::staged::{
    call_of, for_each_own_key, overwrites, prefetch, use_version_of, wants_events, PREFETCHED,
    RECORD_ITEMS_AT,
};
use super::two_phase::{put_words, PreparedStep};
use crate::events::kind_and_name;
use crate::framework::spec::Run;
use crate::held_reads::run_or_hold;
use crate::steps::{id_of, ABORTED};
use crate::transactions::items::{Item, Items};
use crate::transactions::packed;
use crate::{Call, CommandResult, Registered};

/// Ends the replies that are followed by events. Any other reply ends with a line feed.
const EVENTS_MARK: u8 = b'!';

/// A keyspace event of a staged command.
pub struct StagedEvent<'a> {
    /// The position of the command in its RF.STAGE.
    pub command: u32,
    pub database: u16,
    pub kind: u32,
    pub name: &'a [u8],
    pub key: &'a [u8],
}

impl<'a> StagedEvent<'a> {
    /// Three words: the numbers (little-endian), the name and the key.
    fn put(&self, out: &mut Vec<u8>) {
        let numbers = [self.command, self.database.into(), self.kind].map(u32::to_le_bytes);
        put_words(
            [numbers.as_flattened(), self.name, self.key].into_iter(),
            out,
        );
    }

    /// Reads the second result of [`split_events`].
    pub fn all_in(words: Args<'a>) -> impl Iterator<Item = Self> {
        (0..words.len() / 3).map_while(move |at| {
            let numbers: [[u8; 4]; 3] = words.at(3 * at).as_chunks().0.try_into().ok()?;
            let [command, database, kind] = numbers.map(u32::from_le_bytes);
            Some(Self {
                command,
                database: database as u16,
                kind,
                name: words.at(3 * at + 1),
                key: words.at(3 * at + 2),
            })
        })
    }
}

/// A reply without the result of [`write_replies`], and the words of the events in that.
pub fn split_events(reply: &[u8]) -> (&[u8], &[u8]) {
    let split = || {
        let (rest, bytes) = reply.strip_suffix(&[EVENTS_MARK])?.split_last_chunk()?;
        rest.split_at_checked(
            rest.len()
                .checked_sub(u32::from_le_bytes(*bytes) as usize)?,
        )
    };
    split().unwrap_or((reply, &[]))
}

/// Writes the replies as an array. If the coordinator wants the events and there are any, returns what has to follow that array.
pub fn write_replies(databases: &mut Databases, call: &Call, reply: &mut Reply) -> Vec<u8> {
    let record = id_of(&call.args).and_then(|id| databases.txn_record(id));
    let Some(TxnRecord::Staged { step, .. }) = record else {
        reply.raw(ABORTED);
        return Vec::new();
    };
    let step = PreparedStep::new(&step);
    let items = Items::starting_at(step.args(), RECORD_ITEMS_AT);
    let call = call_of(step.args(), call);
    let commands = Vec::from_iter(items.clone().filter_map(Item::command));
    let mut trial = Trial::new(databases, &commands, wants_events(&step.args()));
    let (mut at, mut events) = (0, Vec::new());
    // No size limit applies here, so no command fails with `TooLong`.
    let _ = packed::run_all(&call, items, reply, |command, call, reply| {
        if at % PREFETCHED == 0 {
            prefetch(databases, commands[at..].iter().copied());
        }
        let result = trial.run(databases, command, call, reply);
        if trial.has_events {
            trial.take_events(at as u32, &mut events);
        }
        at += 1;
        result
    });
    databases.count_lookups_of(&mut trial.copies);
    if !events.is_empty() {
        events.extend((events.len() as u32).to_le_bytes());
        events.push(EVENTS_MARK);
    }
    events
}

/// Runs commands without changing their group. A key is copied when a write first needs its value.
struct Trial {
    copies: Databases,
    /// The keys that commands other than [overwrites] name.
    examined: KeyFilter,
    /// The keys whose state is in `copies`, by database.
    copied: HashSet<(u16, Box<[u8]>)>,
    maybe_copied: KeyFilter,
    /// Events depend on what a key held, so every write then runs on a true copy.
    has_events: bool,
}

/// A set that may report keys which it does not have.
struct KeyFilter([u64; SLOTS as usize / 64]);

impl Default for KeyFilter {
    fn default() -> Self {
        Self([0; SLOTS as usize / 64])
    }
}

impl KeyFilter {
    fn add(&mut self, key: &[u8]) {
        let slot = usize::from(slot_of(key).0);
        self.0[slot / 64] |= 1 << (slot % 64);
    }

    fn may_have(&self, key: &[u8]) -> bool {
        let slot = usize::from(slot_of(key).0);
        self.0[slot / 64] >> (slot % 64) & 1 == 1
    }
}

impl Trial {
    fn new(databases: &Databases, commands: &[(u16, &Registered, Args)], has_events: bool) -> Self {
        let (mut examined, mut numbers) = (KeyFilter::default(), SmallVec::<[u16; 2]>::new());
        for &(database, command, args) in commands {
            if matches!(command.command.run, Run::Databases(_)) {
                numbers = (0..databases.count() as u16).collect();
            } else if !numbers.contains(&database) {
                numbers.push(database);
            }
            if !overwrites(command, &args) {
                for_each_own_key(command, &args, |key| examined.add(key));
            }
        }
        let mut copies = databases.copies(numbers.into_iter());
        copies.set_event_filter(EventFilter {
            events: has_events,
            ..EventFilter::default()
        });
        Self {
            copies,
            has_events,
            examined,
            copied: HashSet::new(),
            maybe_copied: KeyFilter::default(),
        }
    }

    fn take_events(&mut self, command: u32, out: &mut Vec<u8>) {
        for (database, key, event) in self.copies.take_key_events(None).events {
            let (kind, name) = kind_and_name(event);
            let (name, key) = (name.as_bytes(), &key[..]);
            StagedEvent {
                command,
                database,
                kind,
                name,
                key,
            }
            .put(out);
        }
    }

    fn run(
        &mut self,
        databases: &mut Databases,
        command: &Registered,
        call: &Call,
        reply: &mut Reply,
    ) -> CommandResult {
        let mut keys = SmallVec::<[&[u8]; 4]>::new();
        for_each_own_key(command, &call.args, |key| keys.push(key));
        let overwrites = overwrites(command, &call.args) && !self.has_events;
        if overwrites && !keys.iter().any(|it| self.examined.may_have(it)) {
            reply.ok();
            return Ok(());
        }
        let is_copied = |key: &&[u8]| {
            self.maybe_copied.may_have(key) && self.copied.contains(&(call.database, (*key).into()))
        };
        if !command.is_write && !keys.iter().any(is_copied) {
            return run_or_hold(databases, command, call, reply);
        }
        let numbers = match command.command.run {
            Run::Databases(_) => 0..=databases.count() as u16 - 1,
            _ => call.database..=call.database,
        };
        let only_deletes = matches!(command.command.name, "DEL" | "UNLINK");
        for (database, key) in numbers.flat_map(|it| keys.iter().map(move |key| (it, *key))) {
            let keyspace = databases.keyspace(database);
            self.maybe_copied.add(key);
            if !self.copied.insert((database, key.into())) || overwrites {
                continue;
            } else if self.has_events {
                // A key that has expired is copied too, so that the write removes it.
                databases.copy_into(&mut self.copies, database, key, Timestamp(0));
                self.copies.discard_events();
            } else if !only_deletes {
                databases.copy_into(&mut self.copies, database, key, call.now);
            } else if keyspace.contains(key, call.now) {
                let copies = self.copies.keyspace_mut(database);
                copies.set_int(key, 0, Deadline::None, call.now);
            }
        }
        use_version_of(&mut self.copies, call);
        run_or_hold(&mut self.copies, command, call, reply)
    }
}
