//! The commands that a connection has queued since MULTI. Plain data.

use std::sync::Arc;

use ringfort_protocol::{Args, Span};
use smallvec::SmallVec;

use crate::acl::Users;
use crate::{registry, CommandError, Flags, Registered};

/// The maximum bytes of queued commands per connection. Equal to Redis' query buffer limit.
const QUEUE_BYTES_MAX: usize = 1 << 30;
/// The maximum total number of queued arguments, counting two extra per command.
const QUEUE_WORDS_MAX: usize = 16 << 20;
/// The size of one chunk of the queue. A larger command gets a chunk of its own.
const PART_BYTES: usize = 1 << 20;

/// The commands since MULTI.
#[derive(Clone, Debug, Default)]
pub struct Queue {
    parts: Vec<Part>,
    commands: usize,
    /// The total size of all arguments.
    bytes: usize,
    words: usize,
    /// A command was rejected, so EXEC aborts.
    pub is_spoiled: bool,
    /// Whether any command is a write.
    pub writes: bool,
    /// Whether any command may allocate memory.
    pub grows: bool,
    /// The databases that its commands may add data to.
    pub grown_databases: SmallVec<[u16; 4]>,
    /// On the cluster port: a SCAN has to cover more than the node's slots, because the client's map may be old.
    pub scans_other_slots: bool,
    /// The database of the next command, once a SELECT is queued.
    pub selected: Option<u16>,
    pub logins: Vec<QueuedLogin>,
}

/// Credentials that were checked when their command was queued, because the commands after it depend on the result.
#[derive(Clone, Debug)]
pub struct QueuedLogin {
    /// The index of the command.
    pub place: usize,
    /// The users against which they were checked.
    pub users: Arc<Users>,
    pub is_valid: bool,
}

/// A chunk of commands stored contiguously. A single buffer would be copied as it grows, which blocks other clients.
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
    /// The index in `spans` after its last argument.
    end: usize,
}

impl Queue {
    /// How many commands there are.
    pub fn len(&self) -> usize {
        self.commands
    }

    /// The total number of arguments, and their size in bytes.
    pub fn size(&self) -> (usize, usize) {
        (self.words, self.bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.commands == 0
    }

    /// The approximate memory usage of the commands.
    pub fn held_bytes(&self) -> usize {
        self.bytes + self.words * std::mem::size_of::<Span>()
    }

    /// Adds a command.
    ///
    /// # Errors
    /// If the queue is full. The command is not added.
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
