//! What a connection holds of its transaction: queued commands, watched keys, and what EXEC has still to do. Plain data.

use std::collections::btree_map::{BTreeMap, Entry};

use ringfort_protocol::{Args, OwnedArgs, Span};

use super::super::{registry, CommandError, Flags, Registered};
use crate::framework::session::ReplyMode;

/// Bytes that the queued commands of one connection may take: as many as Redis lets a client send unprocessed.
const QUEUE_BYTES_MAX: usize = 1 << 30;
/// Arguments of all queued commands together, with two for each command.
const QUEUE_WORDS_MAX: usize = 16 << 20;
/// Bytes of commands that lie together, but for a longer one, which is alone.
const PART_BYTES: usize = 1 << 20;
/// Keys that one connection may watch, and their bytes.
const WATCHED_KEYS_MAX: usize = 10_000;
const WATCHED_BYTES_MAX: usize = 64 << 20;

/// The commands since MULTI.
#[derive(Clone, Debug, Default)]
pub struct Queue {
    parts: Vec<Part>,
    commands: usize,
    /// Of all arguments.
    bytes: usize,
    words: usize,
    /// One was refused: EXEC runs none.
    pub is_spoiled: bool,
    /// Some go through the log.
    pub writes: bool,
    /// Some may take memory.
    pub grows: bool,
}

/// Commands that lie together. A queue of one piece would be copied as it grows, while others wait.
#[derive(Clone, Debug, Default)]
struct Part {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    commands: Vec<Queued>,
}

#[derive(Clone, Debug)]
struct Queued {
    /// [`Registered::id`].
    id: usize,
    /// Behind its last argument in `spans`.
    end: usize,
}

impl Queue {
    /// How many commands there are.
    pub fn len(&self) -> usize {
        self.commands
    }

    /// The number of all their arguments, and the bytes of these.
    pub fn size(&self) -> (usize, usize) {
        (self.words, self.bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.commands == 0
    }

    /// Memory that the commands take, about.
    pub fn held_bytes(&self) -> usize {
        self.bytes + self.words * std::mem::size_of::<Span>()
    }

    /// Adds a command.
    ///
    /// # Errors
    /// When there are too many; it was not added then.
    pub fn push(&mut self, command: &'static Registered, args: &Args) -> Result<(), CommandError> {
        let payload = args.payload_bytes();
        let (bytes, words) = (self.bytes + payload, self.words + args.len() + 2);
        if bytes > QUEUE_BYTES_MAX || words > QUEUE_WORDS_MAX {
            return Err(CommandError::new(
                "ERR the transaction is too large; split it into smaller ones",
            ));
        }
        (self.bytes, self.words) = (bytes, words);
        let has_room = |part: &Part| part.bytes.len() + payload <= PART_BYTES;
        if !self.parts.last().is_some_and(has_room) {
            self.parts.push(Part::default());
        }
        if let Some(part) = self.parts.last_mut() {
            part.push(command, args, payload);
        }
        self.commands += 1;
        self.writes |= command.is_write;
        self.grows |= command.command.flags.has(Flags::DENYOOM);
        Ok(())
    }

    /// The commands, in order.
    pub fn commands(&self) -> impl Iterator<Item = (&'static Registered, Args<'_>)> {
        self.parts.iter().flat_map(Part::commands)
    }
}

impl Part {
    fn push(&mut self, command: &'static Registered, args: &Args, payload: usize) {
        // Most transactions fit in this, and then nothing is reallocated.
        let is_first = self.commands.is_empty();
        self.bytes
            .reserve(if is_first { payload.max(512) } else { payload });
        self.spans.reserve(if is_first { 16 } else { 0 });
        for arg in args.from(0) {
            let start = self.bytes.len() as u32;
            self.bytes.extend_from_slice(arg);
            self.spans.push((start, self.bytes.len() as u32));
        }
        self.commands.push(Queued {
            id: command.id,
            end: self.spans.len(),
        });
    }

    fn commands(&self) -> impl Iterator<Item = (&'static Registered, Args<'_>)> {
        let mut first = 0;
        self.commands.iter().map(move |queued| {
            let start = std::mem::replace(&mut first, queued.end);
            let args = Args::new(&self.bytes, &self.spans[start..queued.end]);
            (registry().by_id[queued.id], args)
        })
    }
}

/// The keys that a connection watches, by database, and the state in which it saw them.
#[derive(Clone, Debug, Default)]
pub struct WatchedKeys {
    /// As RF.STATE tells it; `None` until it was asked.
    keys: BTreeMap<(u16, Vec<u8>), Option<Vec<u8>>>,
    bytes: usize,
}

impl WatchedKeys {
    pub fn count(&self) -> usize {
        self.keys.len()
    }

    /// Watches keys; those that are watched already stay as they were seen first.
    ///
    /// # Errors
    /// When there are too many.
    pub fn add<'a>(
        &mut self,
        database: u16,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), CommandError> {
        for key in keys {
            if self.keys.len() >= WATCHED_KEYS_MAX || self.bytes + key.len() > WATCHED_BYTES_MAX {
                self.forget_unseen();
                return Err(CommandError::new("ERR too many watched keys"));
            }
            if let Entry::Vacant(place) = self.keys.entry((database, key.to_vec())) {
                place.insert(None);
                self.bytes += key.len();
            }
        }
        Ok(())
    }

    /// The keys whose state is not known yet.
    pub fn unseen(&self) -> impl Iterator<Item = &[u8]> {
        let unseen = self.keys.iter().filter(|(_, state)| state.is_none());
        unseen.map(|((_, key), _)| key.as_slice())
    }

    /// Takes the states of the [`WatchedKeys::unseen`] keys, in their order.
    pub fn see<'a>(&mut self, states: impl Iterator<Item = &'a [u8]>) {
        let unseen = self.keys.values_mut().filter(|state| state.is_none());
        for (place, state) in unseen.zip(states) {
            *place = Some(state.to_vec());
        }
    }

    /// They could not be looked at.
    pub fn forget_unseen(&mut self) {
        self.keys.retain(|_, state| state.is_some());
        self.bytes = self.keys.keys().map(|(_, key)| key.len()).sum();
    }

    /// Database, key and state of each.
    pub fn states(&self) -> impl Iterator<Item = (u16, &[u8], &[u8])> {
        self.keys.iter().filter_map(|((database, key), state)| {
            let state = state.as_deref()?;
            Some((*database, key.as_slice(), state))
        })
    }
}

/// What EXEC has still to do where its commands cannot all run as one.
#[derive(Clone, Debug)]
pub struct Steps {
    pub steps: Vec<QueuedCommand>,
    /// Replies of all steps together.
    pub replies: usize,
    /// The connection's database afterwards, and what CLIENT REPLY has made of its replies.
    pub database: u16,
    pub mode: ReplyMode,
}

/// One command, or several that were packed into one.
#[derive(Clone, Debug)]
pub struct QueuedCommand {
    pub database: u16,
    pub args: OwnedArgs,
    /// How many replies a packed one brings.
    pub packed: Option<usize>,
}
