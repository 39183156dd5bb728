//! Reads whose replies are too large to be built at once (docs/design/values.md, "Large replies travel in parts").
//!
//! Such a read is *held*: it keeps a snapshot of its keys, from which any range of its reply can be written later. A [`Reference`] takes
//! the reply's place. A reply with references, or with the [notes](crate::scripting::flushes) of scripts, is an *outline*.
//! References are RESP elements, so the replies of groups and the commands
//! of a transaction are merged and split as usual.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use ringfort_protocol::replies::{Frame, ReplyReader};
use ringfort_protocol::{Args, OwnedArgs, Proto, Reply, ReplyLimit, ReplyPart};
use ringfort_store::{Databases, Keyspace, Value};

use crate::run_on::run_on;
use crate::transactions::packed;
use crate::{for_each_key, Call, CommandError, CommandResult, Flags, Registered, Run, Spread};

/// The first semantics version whose nodes understand references.
pub const HELD_READS_SINCE: u16 = 12;

/// No command can begin an element with this type byte.
const INTERNAL: &[u8] = b"@RF.";
const PREFIX: &str = "@RF.HELD ";
/// A reply up to this size is not held, because a reference would save little.
const SHORT_BYTES: usize = 256;
/// One up to this size gets no snapshot of its own, for which the store would copy its value anyway.
const COPIED_BYTES: usize = 16 << 10;
/// The approximate size of an empty snapshot.
const SNAPSHOT_BYTES: usize = 2 << 10;

/// Stands for the reply of a held read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The ID of the node that holds it.
    pub node: u128,
    /// Random, and the same for all reads that one command has held.
    pub token: u64,
    /// Its position among those.
    pub index: u32,
    /// The size of the reply.
    pub bytes: usize,
}

impl Reference {
    fn write(&self, reply: &mut Reply) {
        let Self {
            node,
            token,
            index,
            bytes,
        } = self;
        reply.raw(format!("{PREFIX}{node:x} {token:x} {index:x} {bytes:x}\r\n").as_bytes());
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(line.strip_prefix(PREFIX.as_bytes())?).ok()?;
        let mut words = text.split_ascii_whitespace();
        let mut next = || u128::from_str_radix(words.next()?, 16).ok();
        Some(Self {
            node: next()?,
            token: next()?.try_into().ok()?,
            index: next()?.try_into().ok()?,
            bytes: next()?.try_into().ok()?,
        })
    }
}

/// The positions of the references and notes in a reply.
fn internal_lines(reply: &[u8]) -> impl Iterator<Item = Range<usize>> + '_ {
    let mut reader = ReplyReader::new(reply);
    std::iter::from_fn(move || loop {
        let start = reply.len() - reader.rest().len();
        if reader.frame().ok()? == Frame::Unknown && reply[start..].starts_with(INTERNAL) {
            return Some(start..reply.len() - reader.rest().len());
        }
    })
}

/// The references in a reply, each with its position.
pub fn references(reply: &[u8]) -> impl Iterator<Item = (Range<usize>, Reference)> + '_ {
    internal_lines(reply).filter_map(|it| Some((it.clone(), Reference::parse(&reply[it])?)))
}

/// Whether a reply has references or notes.
#[inline]
pub fn is_outline(reply: &[u8]) -> bool {
    // None is shorter.
    matches!(reply.first(), Some(b'@' | b'*'))
        && reply.len() >= PREFIX.len() + 9
        && has_internal_line(reply)
}

fn has_internal_line(reply: &[u8]) -> bool {
    use memchr::memmem::Finder;
    static FINDER: std::sync::LazyLock<Finder> = std::sync::LazyLock::new(|| Finder::new(INTERNAL));
    // The search is faster than parsing, but also finds the prefix within values.
    FINDER.find(reply).is_some() && internal_lines(reply).next().is_some()
}

/// What a [`Reference`] stands for.
pub enum HeldRead {
    Snapshot(Box<SnapshotRead>),
    /// A reply that had to be built. It is sent in parts all the same, so that no node copies it.
    Built(Vec<u8>),
}

impl HeldRead {
    /// The size of its reply.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Snapshot(read) => read.bytes,
            Self::Built(reply) => reply.len(),
        }
    }

    /// A range of its reply. For a snapshot, each call runs the whole command, but copies only that range.
    pub fn part(&self, range: Range<usize>) -> Vec<u8> {
        match self {
            Self::Snapshot(read) => read.write(range).bytes,
            Self::Built(reply) => reply[range].to_vec(),
        }
    }
}

/// A read with a snapshot of its keys.
pub struct SnapshotRead {
    keyspace: Arc<Keyspace>,
    run: fn(&Keyspace, &Call, &mut Reply) -> CommandResult,
    args: OwnedArgs,
    /// Without the arguments.
    call: Call<'static>,
    /// How much of the handler's reply precedes what the reference stands for.
    skipped_bytes: usize,
    /// The size of what it stands for.
    bytes: usize,
}

impl SnapshotRead {
    fn write(&self, range: Range<usize>) -> ReplyPart {
        let (args, skipped) = (self.args.as_args(), self.skipped_bytes);
        let call = Call { args, ..self.call };
        let _scope = self.keyspace.limits().read_as_client();
        ReplyPart::of(
            range.start + skipped..range.end + skipped,
            call.proto,
            |reply| {
                if let Err(error) = (self.run)(&self.keyspace, &call, reply) {
                    reply.rewind(0);
                    error.write(reply);
                }
            },
        )
    }
}

/// When the reads of a command are held, and the names that they get.
#[derive(Clone, Copy, Debug)]
pub struct Holding {
    /// The size up to which the command's reply is built.
    pub built_bytes: usize,
    /// The limit for the snapshots of a transaction's reads. Each version of a large value counts once.
    pub snapshot_bytes_max: usize,
    pub node: u128,
    pub token: u64,
}

/// What the running command has held so far.
#[derive(Default)]
struct Held {
    reads: Vec<HeldRead>,
    snapshot_bytes: usize,
    /// The addresses of the shared values in the snapshots.
    shared: BTreeSet<*const Value>,
}

impl Held {
    fn count(&mut self, value: &Value) {
        if !matches!(value, Value::Shared(it) if !self.shared.insert(Arc::as_ptr(it))) {
            self.snapshot_bytes += value.total_bytes();
        }
    }
}

thread_local! {
    static HOLDING: Cell<Option<Holding>> = const { Cell::new(None) };
    static HELD: RefCell<Option<Held>> = const { RefCell::new(None) };
    static SNAPSHOT: RefCell<Option<Arc<Keyspace>>> = const { RefCell::new(None) };
}

impl Holding {
    /// Runs a transaction. Returns the reads that its reply refers to.
    #[inline]
    pub fn during(self, run: impl FnOnce()) -> Vec<HeldRead> {
        HOLDING.set(Some(self));
        run();
        HOLDING.set(None);
        HELD.take().map_or_else(Vec::new, |it| it.reads)
    }

    /// Like [`Holding::during`], for a read or a transaction that calls [`read`] with this snapshot.
    pub fn with_snapshot(self, snapshot: &Arc<Keyspace>, run: impl FnOnce()) -> Vec<HeldRead> {
        SNAPSHOT.set(Some(snapshot.clone()));
        let held = self.during(run);
        SNAPSHOT.set(None);
        held
    }

    /// The present holding, if it applies to this command. Other commands have replies that nodes interpret.
    #[inline]
    fn of(command: &Registered) -> Option<Self> {
        let spec = command.command;
        HOLDING.get().filter(|_| {
            matches!(spec.run, Run::Read(_))
                && !spec.flags.has(Flags::INTERNAL)
                && (spec.spread == Spread::Together || spec.name == "MGET")
                && command.first_key.is_some()
                && spec.more_keys.is_none()
                && !command.may_wait
        })
    }

    /// The bytes that the next read may add to the reply. Even a full reply takes `bytes_min`.
    #[inline]
    fn room(&self, reply: &Reply, bytes_min: usize) -> usize {
        (self.built_bytes.saturating_sub(reply.mark())).max(bytes_min.min(self.built_bytes))
    }

    /// Counts memory for the reads of a transaction, unless they have reached their limit.
    fn reserve(&self, bytes: usize) -> CommandResult {
        let all = HELD.with_borrow_mut(|held| {
            let held = held.get_or_insert_default();
            held.snapshot_bytes += bytes;
            held.snapshot_bytes
        });
        match all <= self.snapshot_bytes_max {
            true => Ok(()),
            false => Err(CommandError::new(ReplyLimit::NODE_ERROR)),
        }
    }

    #[cold]
    fn write_outline(
        &self,
        keyspace: &Arc<Keyspace>,
        command: &Registered,
        call: &Call,
        reply: &mut Reply,
    ) {
        let Run::Read(run) = command.command.run else {
            unreachable!("only reads are held")
        };
        let read_with = |args, skipped_bytes| SnapshotRead {
            keyspace: keyspace.clone(),
            run,
            args,
            call: Call {
                args: Args::new(&[], &[]),
                ..*call
            },
            skipped_bytes,
            bytes: 0,
        };
        if command.command.spread == Spread::Together {
            return self.hold(read_with(OwnedArgs::copy_of(&call.args), 0), reply);
        }
        // The values of an MGET may have to be merged with those of other groups.
        reply.array(call.len() - 1);
        for key in call.args.from(1) {
            let args = OwnedArgs::new([call.arg(0), key]);
            self.hold(read_with(args, b"*1\r\n".len()), reply);
            reply.check_size();
        }
    }

    fn hold(&self, read: SnapshotRead, reply: &mut Reply) {
        let start = read.write(0..SHORT_BYTES);
        let bytes = start.reply_bytes - read.skipped_bytes;
        // Nodes recognize errors and nulls.
        let is_short = bytes <= SHORT_BYTES.min(self.built_bytes.max(b"$-1\r\n".len()));
        if is_short || start.bytes.starts_with(b"-") && bytes <= SHORT_BYTES {
            return reply.raw(&start.bytes);
        }
        self.refer_to(
            HeldRead::Snapshot(Box::new(SnapshotRead { bytes, ..read })),
            reply,
        );
    }

    /// Replaces the reply of a script or SORT with a reference, if it is large. Returns what that refers to.
    pub fn keep(self, reply: &mut Vec<u8>) -> Vec<HeldRead> {
        let is_large = reply.len() > self.built_bytes.max(SHORT_BYTES);
        // Nodes recognize errors and markers.
        if !is_large || matches!(reply[0], b'-' | 0) || is_outline(reply) {
            return Vec::new();
        }
        let built = HeldRead::Built(std::mem::take(reply));
        self.during(|| self.refer_to(built, &mut Reply::new(reply, Proto::Resp2)))
    }

    fn refer_to(&self, read: HeldRead, reply: &mut Reply) {
        let (node, token, bytes) = (self.node, self.token, read.bytes());
        HELD.with_borrow_mut(|held| {
            let reads = &mut held.get_or_insert_default().reads;
            let index = reads.len() as u32;
            Reference {
                node,
                token,
                index,
                bytes,
            }
            .write(reply);
            reads.push(read);
        });
    }
}

/// Runs a [`Run::Read`] command. Within [`Holding::with_snapshot`], it may be held.
///
/// # Errors
/// The handler's error.
#[inline]
pub fn read(
    keyspace: &Keyspace,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let Run::Read(run) = command.command.run else {
        unreachable!("{} was taken for a read", command.full_name)
    };
    let Some(holding) = Holding::of(command) else {
        return run(keyspace, call, reply);
    };
    let room = holding.room(reply, SHORT_BYTES);
    reply
        .within(room, |reply| run(keyspace, call, reply))
        .unwrap_or_else(|| {
            let snapshot = SNAPSHOT.with_borrow(Clone::clone);
            holding.write_outline(
                &snapshot.expect("it reads a snapshot"),
                command,
                call,
                reply,
            );
            Ok(())
        })
}

/// Like [`run_on`], for a command or a transaction that runs on copies of its keys. Within [`Holding::during`], reads may be held.
///
/// # Errors
/// The handler's error.
pub fn run_on_copies(
    copies: &mut Databases,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    if HOLDING.get().is_none() || command.command.name != "RF.EXECREAD" {
        return run_or_hold(copies, command, call, reply);
    }
    // Its own handler cannot take snapshots.
    let _scope = copies.limits().read_as_client();
    packed::exec(copies, call, reply)
}

/// Like [`run_on`], for a command of a transaction. Within [`Holding::during`], a read may be held.
#[inline]
pub(crate) fn run_or_hold(
    databases: &mut Databases,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let Some(holding) = Holding::of(command) else {
        return run_on(databases, command, call, reply);
    };
    let (room, mark) = (holding.room(reply, COPIED_BYTES), reply.mark());
    let result = reply.within(room, |reply| run_on(databases, command, call, reply));
    let is_beyond = || mark > holding.built_bytes && reply.mark() - mark > SHORT_BYTES;
    match result {
        // The values of an MGET may have to be merged with those of other groups.
        Some(Ok(()))
            if is_beyond()
                && command.command.spread == Spread::Together
                && !reply.is_too_large() =>
        {
            let built = reply.since(mark).to_vec();
            holding.reserve(built.len())?;
            reply.rewind(mark);
            holding.refer_to(HeldRead::Built(built), reply);
        }
        Some(result) => result?,
        None => {
            let mut keys = Vec::new();
            for_each_key(command.command, &call.args, |at, _| keys.push(call.arg(at)));
            holding.reserve(SNAPSHOT_BYTES)?;
            let snapshot = HELD.with_borrow_mut(|held| {
                let held = held.get_or_insert_default();
                databases.snapshot(call.database, &keys, call.now, |it| held.count(it))
            });
            holding.write_outline(&Arc::new(snapshot), command, call, reply);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
