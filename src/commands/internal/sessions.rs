//! The commands that maintain a group's sessions, with which a forwarded write is applied exactly
//! once. The protocol is in `node/forward`.
//!
//! ```text
//! RF.ONCE run                   run: session u64 | sequence u64 | RESP3 u8 | count u16
//! RF.SESSION ACK numbers        session, below, blocking below, answered blocking commands...
//! RF.SESSION SETTLE numbers     session, last, the writes whose outcomes are wanted...
//! RF.SESSION EXPIRE numbers     the time before which sessions were last used
//! RF.READ command...
//! RF.ANCHOR token               token: u64
//! ```
//!
//! `numbers` is one argument of u64s. All numbers are little-endian.

use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::{Databases, Timestamp, WriteId, WriteOutcome, WriteRun};

use crate::framework::spec::{Arity, Command, CommandFamily, Flags, Run};
use crate::scripting::PUT_OFF;
use crate::transactions::items::can_run;
use crate::{registry, run_on, tally, Call, CommandError, CommandResult, Registered};

/// The first semantics version with sessions.
pub const SESSIONS_SINCE: u16 = 6;
/// The first one with RF.ANCHOR.
pub const ANCHORS_SINCE: u16 = 9;

pub const ONCE: &str = "RF.ONCE";
pub const SESSION: &str = "RF.SESSION";
pub const READ: &str = "RF.READ";
pub const ANCHOR: &str = "RF.ANCHOR";
/// `RF.AFTER index command ...`: a part of a read of several groups.
pub const AFTER: &str = "RF.AFTER";

/// The length of the argument of RF.ONCE.
pub const RUN_BYTES: usize = 19;
/// An RF.READ of more elements than this has an empty reply, because it runs on the worker of every replica.
const READ_ELEMENTS_MAX: usize = 50_000;

const INVALID: CommandError = CommandError::Syntax;

const BASE: Command = Command {
    since: "8.2.0",
    family: CommandFamily::Server,
    flags: Flags::WRITE.and(Flags::INTERNAL),
    semantics: SESSIONS_SINCE,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: ONCE,
        summary: "Gives the next commands of a log entry the identities of forwarded writes.",
        arity: Arity::Exact(2),
        run: Run::Databases(once),
        ..BASE
    },
    Command {
        name: SESSION,
        complexity: "O(N), N: recorded writes",
        summary: "Acknowledges, settles or expires the recorded writes of other nodes.",
        arity: Arity::Exact(3),
        run: Run::Databases(session),
        ..BASE
    },
    Command {
        name: READ,
        complexity: "Depends on the command",
        summary: "Runs a read on every replica, so that its reply is recorded.",
        arity: Arity::AtLeast(2),
        run: Run::Databases(read),
        ..BASE
    },
    Command {
        name: ANCHOR,
        summary: "Marks the position in the log at which its sender runs reads on its own replica.",
        arity: Arity::Exact(2),
        run: Run::Databases(anchor),
        semantics: ANCHORS_SINCE,
        ..BASE
    },
];

/// Whether a command is one of these. None of them changes a key.
#[inline]
pub fn is_session_command(command: &Registered) -> bool {
    matches!(command.command.name, ONCE | SESSION | READ | ANCHOR)
}

/// Whether a forwarded command gets an identity. Transaction steps have ids of their own.
#[inline]
pub fn is_recorded(command: &Registered) -> bool {
    let spec = command.command;
    command.is_write && !spec.flags.has(Flags::PROTOCOL) && spec.name != SESSION
}

/// Whether RF.READ can run a command.
pub fn is_loggable_read(command: &Registered) -> bool {
    matches!(command.command.run, Run::Read(_) | Run::View(_)) && !command.is_write
}

/// The argument of RF.ONCE.
pub fn encode_run(run: WriteRun) -> [u8; RUN_BYTES] {
    let mut bytes = [0; RUN_BYTES];
    bytes[..8].copy_from_slice(&run.first.session.to_le_bytes());
    bytes[8..16].copy_from_slice(&run.first.sequence.to_le_bytes());
    bytes[16] = run.is_resp3.into();
    bytes[17..].copy_from_slice(&run.count.to_le_bytes());
    bytes
}

fn take_id(bytes: &[u8]) -> Option<(WriteId, &[u8])> {
    let (session, rest) = bytes.split_first_chunk()?;
    let (sequence, rest) = rest.split_first_chunk()?;
    let [session, sequence] = [*session, *sequence].map(u64::from_le_bytes);
    Some((WriteId { session, sequence }, rest))
}

fn once(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let Some((first, &[is_resp3, low, high])) = take_id(call.arg(1)) else {
        return Err(INVALID);
    };
    databases.sessions.begin_run(WriteRun {
        count: u16::from_le_bytes([low, high]),
        is_resp3: is_resp3 != 0,
        first,
    });
    reply.ok();
    Ok(())
}

fn session_args(verb: &str, head: &[u64], rest: &[u64]) -> OwnedArgs {
    let mut args = OwnedArgs::new([SESSION, verb]);
    let numbers = head.iter().chain(rest);
    args.extend_with(|out| out.extend(numbers.flat_map(|it| it.to_le_bytes())));
    args
}

/// See [`Sessions::acknowledge`](ringfort_store::Sessions::acknowledge).
pub fn acknowledge_args(below: WriteId, blocking_below: u64, answered: &[u64]) -> OwnedArgs {
    let head = [below.session, below.sequence, blocking_below];
    session_args("ACK", &head, answered)
}

/// See [`Sessions::settle`](ringfort_store::Sessions::settle). [`read_settlement`] reads the reply.
pub fn settle_args(last: WriteId, wanted: &[u64]) -> OwnedArgs {
    session_args("SETTLE", &[last.session, last.sequence], wanted)
}

/// See [`Sessions::expire`](ringfort_store::Sessions::expire).
pub fn expire_args(time: Timestamp) -> OwnedArgs {
    session_args("EXPIRE", &[time.0], &[])
}

fn session(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let numbers = call.arg(2).chunks(8).filter_map(<[u8]>::first_chunk);
    let mut numbers: Vec<u64> = numbers.map(|it| u64::from_le_bytes(*it)).collect();
    let id = |session: &u64, sequence: &u64| WriteId {
        session: *session,
        sequence: *sequence,
    };
    let sessions = &mut databases.sessions;
    match (call.arg(1), &mut numbers[..]) {
        (b"ACK", [session, below, blocking_below, answered @ ..]) => {
            answered.sort_unstable();
            sessions.acknowledge(id(session, below), *blocking_below, answered, call.now);
            reply.ok();
        }
        (b"SETTLE", [session, last, wanted @ ..]) => {
            let (fence, outcomes) = sessions.settle(id(session, last), wanted, call.now);
            write_settlement(fence, &outcomes, reply);
        }
        (b"EXPIRE", [time]) => {
            sessions.expire(Timestamp(*time));
            reply.ok();
        }
        _ => return Err(INVALID),
    }
    Ok(())
}

/// `=` and the fence, then for each write `N` (not applied), `U` (unknown), or `A` and its reply
/// after its length (u32).
fn write_settlement(fence: u64, outcomes: &[WriteOutcome], reply: &mut Reply) {
    reply.raw(b"=");
    reply.raw(&fence.to_le_bytes());
    for outcome in outcomes {
        match outcome {
            WriteOutcome::NotApplied => reply.raw(b"N"),
            WriteOutcome::Unknown => reply.raw(b"U"),
            WriteOutcome::Applied(bytes) => {
                reply.raw(b"A");
                reply.raw(&(bytes.len() as u32).to_le_bytes());
                reply.raw(bytes);
            }
        }
    }
}

/// The session's fence and the wanted outcomes. `None` for an error.
pub fn read_settlement(reply: &[u8]) -> Option<(u64, Vec<WriteOutcome<'_>>)> {
    let (fence, mut rest) = reply.strip_prefix(b"=")?.split_first_chunk()?;
    let mut outcomes = Vec::new();
    while let Some((kind, after)) = rest.split_first() {
        rest = after;
        outcomes.push(match kind {
            b'N' => WriteOutcome::NotApplied,
            b'A' => WriteOutcome::Applied(take_reply(&mut rest)?),
            _ => WriteOutcome::Unknown,
        });
    }
    Some((u64::from_le_bytes(*fence), outcomes))
}

fn take_reply<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (reply, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *bytes = rest;
    Some(reply)
}

fn anchor(_: &mut Databases, _: &Call, reply: &mut Reply) -> CommandResult {
    reply.ok();
    Ok(())
}

/// The read within an RF.READ.
pub fn read_within<'a>(args: &Args<'a>) -> Option<(&'static Registered, Args<'a>)> {
    let args = args.tail();
    let command = registry().called(&args, None)?;
    is_loggable_read(command).then_some((command, args))
}

fn read(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let (command, args) = read_within(&call.args)
        .filter(|(command, args)| can_run(command.command, args, databases.count()))
        .ok_or(INVALID)?;
    // The read also runs by itself, and is counted there.
    let (_uncounted, mut out) = (tally::uncounted(), Vec::new());
    let mut own = Reply::new(&mut out, call.proto).up_to(READ_ELEMENTS_MAX);
    let result = databases.without_traces(
        command.command.run.only_database(call.database),
        |databases| run_on(databases, command, &Call { args, ..*call }, &mut own),
    );
    match result {
        Err(CommandError::TooLong) => {}
        Ok(()) if own.is_cut() || own.since(0) == PUT_OFF => {}
        Ok(()) => reply.raw(&out),
        Err(error) => return Err(error),
    }
    Ok(())
}

/// The replies to the forwarded writes that a transaction runs (RF.DELEGATE). The step that commits
/// it records them. Each is a session, a sequence number, a length (u32) and that many bytes.
#[derive(Clone, Copy)]
pub struct Receipts<'a>(pub &'a [u8]);

impl<'a> Receipts<'a> {
    pub fn put(out: &mut Vec<u8>, id: WriteId, reply: &[u8]) {
        out.extend([id.session, id.sequence].map(u64::to_le_bytes).concat());
        out.extend((reply.len() as u32).to_le_bytes());
        out.extend_from_slice(reply);
    }

    fn iter(mut self) -> impl Iterator<Item = (WriteId, &'a [u8])> {
        std::iter::from_fn(move || {
            let id;
            (id, self.0) = take_id(self.0)?;
            Some((id, take_reply(&mut self.0)?))
        })
    }

    /// Whether all the writes may still be applied.
    pub(super) fn are_admitted(self, databases: &Databases) -> bool {
        self.iter().all(|(id, _)| databases.sessions.admits(id))
    }

    pub(super) fn record(self, databases: &mut Databases, now: Timestamp) {
        for (id, reply) in self.iter() {
            databases.sessions.record(id, false, reply, now);
        }
    }
}
