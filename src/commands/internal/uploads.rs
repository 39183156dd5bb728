//! The commands with which a large write reaches its group in parts (docs/design/values.md, "Large values travel in parts").
//!
//! ```text
//! RF.UPLOAD key id offset total bytes    appends to an upload
//! RF.ASSEMBLE key id name spans          removes it, and runs the command whose arguments are at these spans of it
//! RF.DISCARD key id                      only removes it
//! ```
//!
//! `key` and `name` are those of the write. A span is two little-endian u32s, and the last one ends with the upload.

use crate::framework::registry::ASSEMBLE;
use ringfort_protocol::{Args, OwnedArgs, Reply, Span};
use ringfort_store::{Databases, Timestamp};

use crate::framework::spec::{Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run};
use crate::{registry, Call, CommandError, CommandResult, Registered};

/// The first semantics version with uploads.
pub const UPLOADS_SINCE: u16 = 10;

pub const UPLOAD: &str = "RF.UPLOAD";
pub const DISCARD: &str = "RF.DISCARD";

/// The reply of a group that lacks an earlier part. No write has this reply.
pub const INCOMPLETE: &[u8] = b"+RF.INCOMPLETE\r\n";

/// An upload that has not grown for this long has lost its sender.
const ABANDONED_MS: u64 = 15_000;

const BASE: Command = Command {
    since: "8.8.0",
    family: CommandFamily::Server,
    keys: &[KeySpec::one(1, KeyFlags::RW_INSERT)],
    flags: Flags::WRITE.and(Flags::INTERNAL).and(Flags::DENYOOM),
    semantics: UPLOADS_SINCE,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: UPLOAD,
        complexity: "O(N), N: size of the part",
        summary: "Stores a part of a large write.",
        arity: Arity::Exact(6),
        run: Run::Databases(upload),
        ..BASE
    },
    Command {
        name: ASSEMBLE,
        complexity: "Depends on the command",
        summary: "Runs a write that has arrived in parts.",
        arity: Arity::Exact(5),
        // If the upload is complete, the group runs the result of `assemble` instead.
        run: Run::Databases(discard),
        ..BASE
    },
    Command {
        name: DISCARD,
        summary: "Removes the parts of a write that will not run.",
        arity: Arity::Exact(3),
        flags: Flags::WRITE.and(Flags::INTERNAL),
        run: Run::Databases(discard),
        ..BASE
    },
];

/// Whether a command can be sent in parts.
pub fn is_uploadable(command: &Registered) -> bool {
    command.is_simple && command.takes_memory && matches!(command.command.run, Run::Write(_))
}

/// The arguments of RF.UPLOAD for these bytes of `whole`.
pub fn upload_args(key: &[u8], id: &[u8], whole: &[u8], part: std::ops::Range<usize>) -> OwnedArgs {
    let [offset, total] = [part.start, whole.len()].map(|it| it.to_string().into_bytes());
    OwnedArgs::new([UPLOAD.as_bytes(), key, id, &offset, &total, &whole[part]])
}

/// The arguments of RF.ASSEMBLE for `write`, whose buffer was uploaded.
pub fn assemble_args(key: &[u8], id: &[u8], write: &Args) -> OwnedArgs {
    let offsets = write.parts().1.iter().flat_map(|it| [it.0, it.1]);
    let spans = Vec::from_iter(offsets.flat_map(u32::to_le_bytes));
    OwnedArgs::new([ASSEMBLE.as_bytes(), key, id, write.at(0), &spans])
}

pub fn discard_args(key: &[u8], id: &[u8]) -> OwnedArgs {
    OwnedArgs::new([DISCARD.as_bytes(), key, id])
}

/// The command that a call of RF.ASSEMBLE will run, and the number of its arguments.
pub fn uploaded_command(args: &Args) -> Option<(&'static Registered, usize)> {
    Some((
        registry().find(args.at(3))?,
        args.at(4).len() / size_of::<Span>(),
    ))
}

/// Removes the upload that a call of RF.ASSEMBLE names. If it is complete, returns its command, with the buffer and the spans of its arguments.
pub fn assemble(
    databases: &mut Databases,
    args: &Args,
) -> Option<(&'static Registered, Vec<u8>, Vec<Span>)> {
    let bytes = databases.take_upload(args.at(2))?;
    let pairs = args.at(4).as_chunks().0.as_chunks::<2>().0.iter();
    let spans: Vec<Span> = pairs.map(|it| it.map(u32::from_le_bytes).into()).collect();
    let is_within = |it: &Span| it.0 <= it.1 && it.1 as usize <= bytes.len();
    (!spans.is_empty() && spans.iter().all(is_within)).then_some(())?;
    let write = Args::new(&bytes, &spans);
    let command = registry()
        .called(&write, None)
        .filter(|it| is_uploadable(it))?;
    (write.at(command.single_key?) == args.at(1)).then_some((command, bytes, spans))
}

fn upload(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let size = |at| u32::try_from(call.int(at)?).map_err(|_| CommandError::Syntax);
    let position = (size(3)? as usize, size(4)? as usize);
    let deadline = Timestamp(call.now.0 + ABANDONED_MS);
    let id = call.arg(2).try_into().map_err(|_| CommandError::Syntax)?;
    match databases.add_to_upload(id, position, call.arg(5), deadline) {
        true => reply.ok(),
        false => reply.raw(INCOMPLETE),
    }
    Ok(())
}

fn discard(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    databases.take_upload(call.arg(2));
    reply.raw(INCOMPLETE);
    Ok(())
}
