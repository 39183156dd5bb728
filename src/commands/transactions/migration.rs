//! The part of MIGRATE that runs on copies of its keys: it serializes them, and deletes those that the target is to get. The
//! transaction then [pauses](super::pauses) with the keys locked, and the connection sends them.

use crate::state::exec_steps::{PausedFor, Steps};
use crate::Session;
use ringfort_protocol::replies::{integer, ReplyReader};
use ringfort_protocol::{Args, OwnedArgs, Proto, Reply};
use ringfort_store::{canonical_int, Keyspace};

use super::packed::Packing;
use super::pauses::{View, VIEWS};
use crate::events::GENERIC;
use crate::framework::spec::{Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run};
use crate::{registry, Call, CommandError, CommandResult, MigrateOrder};

/// `RF.MIGRATE count key ... deleted ...`. No group runs or logs it.
pub(super) const NAME: &str = "RF.MIGRATE";

pub static COMMANDS: &[Command] = &[Command {
    name: NAME,
    since: "7.2.0",
    family: CommandFamily::Transactions,
    complexity: "O(N), N: bytes of the values",
    summary: "Serializes keys for MIGRATE, and deletes some of them.",
    arity: Arity::AtLeast(3),
    keys: &[KeySpec::counted(1, KeyFlags::RW_UPDATE)],
    flags: (Flags::WRITE.and(Flags::INTERNAL)).and(Flags::SKIP_SLOWLOG),
    run: Run::Write(run),
    ..Command::BASE
}];

/// A key as RESTORE takes it.
pub struct DumpedKey {
    pub payload: Vec<u8>,
    pub ttl_ms: Option<u64>,
    /// Whether the run has deleted it.
    pub is_deleted: bool,
}

/// Adds a migration to a transaction. Its first run assumes that the target accepts all keys.
pub fn pack(packing: &mut Packing, order: &MigrateOrder) {
    let mut args = OwnedArgs::new([NAME, &order.keys.len().to_string()]);
    args.extend(&order.keys);
    args.extend(order.keys.iter().filter(|_| !order.is_copy));
    let command = registry().find(NAME.as_bytes()).expect("it is a command");
    packing.uncounted();
    packing.command_on_copies(order.from, command, &args.as_args());
}

/// The number of arguments before the keys that are deleted, if the call is an RF.MIGRATE.
pub(super) fn own_args(args: &Args) -> Option<usize> {
    let count = args.get(1).filter(|_| args.at(0) == NAME.as_bytes())?;
    let count = usize::try_from(canonical_int(count)?).ok()?;
    count.checked_add(2).filter(|it| *it <= args.len())
}

fn run(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let own = own_args(&call.args).ok_or(CommandError::Syntax)?;
    let keys = || call.args.from(2).take(own - 2);
    let mut dumped = Vec::from_iter(keys().map(|key| dump(keyspace, call, key)));
    for key in call.args.from(own) {
        if keyspace.remove(key, call.now) {
            keyspace.notify(GENERIC, "del", key);
        }
    }
    for (key, dumped) in keys().zip(&mut dumped) {
        if let Some(dumped) = dumped {
            dumped.is_deleted = !keyspace.contains(key, call.now);
        }
    }
    VIEWS.with_borrow_mut(|views| views.push(View::Migration(dumped)));
    // The connection replaces this reply.
    reply.ok();
    Ok(())
}

/// What DUMP and PTTL return for a key.
fn dump(keyspace: &Keyspace, call: &Call, key: &[u8]) -> Option<DumpedKey> {
    let ask = |name: &[u8]| {
        let Run::Read(run) = registry().find(name)?.command.run else {
            return None;
        };
        let (args, proto, mut out) = (OwnedArgs::new([name, key]), Proto::Resp2, Vec::new());
        let args = args.as_args();
        let call = Call {
            args,
            proto,
            ..*call
        };
        run(keyspace, &call, &mut Reply::new(&mut out, proto)).ok()?;
        Some(out)
    };
    let mut payload = ask(b"DUMP")?;
    let len = ReplyReader::new(&payload).bulk()?.len();
    payload.truncate(payload.len() - b"\r\n".len());
    payload.drain(..payload.len() - len);
    Some(DumpedKey {
        payload,
        ttl_ms: u64::try_from(integer(&ask(b"PTTL")?)?).ok(),
        is_deleted: false,
    })
}

impl Steps {
    /// A transaction with only a MIGRATE.
    pub fn of_migration(session: &Session, order: Box<MigrateOrder>) -> Self {
        let mut packing = Packing::default();
        pack(&mut packing, &order);
        Self::of_command(session, packing, PausedFor::Migration(0, order))
    }

    /// A transaction whose only command pauses it. Its reply is that command's.
    pub(super) fn of_command(session: &Session, mut packing: Packing, pause: PausedFor) -> Self {
        Self {
            before: Vec::new(),
            commit: packing.take(false).expect("it has a command"),
            has_scripts_for_one_group: false,
            paused_for: vec![pause],
            after: Vec::new(),
            changes_before: false,
            has_untracked_keys: false,
            reservations: Vec::new(),
            proto: session.proto,
            replies: 1,
            is_bare: true,
            database: session.database,
            mode: session.replies,
            report: None,
        }
    }
}
