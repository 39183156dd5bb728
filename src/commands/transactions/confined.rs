//! Runs scripts in one group although their source does not prove that they stay there. If one needs more than that group has,
//! or takes long, all commands are undone, and their coordinator runs them on copies.
//!
//! ```text
//! RF.EXECCONFINED item ...      the items of RF.EXEC. A script may be named by the digest of stored code
//! ```

use crate::transactions::items::EXEC_CONFINED;
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::Databases;

use super::packed::run_all;
use crate::run_on::run_on;
use crate::scripting::{self, script_digest, with_script};
use crate::transactions::items::{Item, Items};
use crate::{tally, Call, CommandResult};

/// The first semantics version with that command.
pub const CONFINED_SINCE: u16 = 11;
/// Its reply if it has changed nothing, and has to run on copies.
pub const UNDONE: &[u8] = b"+RF.UNDONE\r\n";
/// Its reply if memory is full at the leader. Only a run on copies shows whether its scripts need any.
pub const NO_ROOM: &[u8] = b"+RF.NOROOM\r\n";

/// An RF.EXECCONFINED with the items of `packed`. `change` may replace the code of each script.
pub fn confined(packed: &Args, mut change: impl FnMut(&Args) -> Option<OwnedArgs>) -> OwnedArgs {
    let (mut all, mut copied) = (OwnedArgs::new([EXEC_CONFINED]), 1);
    for item in Items::new(*packed) {
        let is_script = item.command().is_some_and(|it| it.1.command.is_scripting());
        let (Item::Command { first, args, .. }, true) = (item, is_script) else {
            continue;
        };
        if let Some(changed) = change(&args) {
            all.extend(packed.from(copied).take(first - copied));
            all.extend(changed.as_args().from(0));
            copied = first + args.len();
        }
    }
    all.extend(packed.from(copied));
    all
}

pub(super) fn exec(databases: &mut Databases, call: &Call, reply: &mut Reply) -> CommandResult {
    let (mark, counted, published) = (reply.mark(), tally::copy(), scripting::published_count());
    let (mut lacks_code, is_supervised) = (false, databases.is_recording_undo());
    databases.begin_undo();
    let (result, met) = scripting::while_confined(|| {
        run_all(
            call,
            Items::new(call.args),
            reply,
            |command, call, reply| {
                let is_stored =
                    command.command.is_scripting() && script_digest(&call.args).is_some();
                let whole = is_stored
                    .then(|| with_script(&call.args, databases))
                    .flatten();
                // The group has dropped it since the entry was built.
                lacks_code |= is_stored && whole.is_none();
                if lacks_code || scripting::is_hindered() {
                    return Ok(());
                }
                let args = whole.as_ref().map_or(call.args, OwnedArgs::as_args);
                run_on(databases, command, &Call { args, ..*call }, reply)
            },
        )
    });
    if !lacks_code && !met.wants && !met.is_put_off {
        if !is_supervised {
            databases.end_undo();
        }
        return result;
    }
    if let Some(mut undo) = databases.end_undo() {
        databases.undo(&mut undo);
    }
    databases.discard_reports();
    drop(scripting::take_published_after(published));
    tally::go_back_to(counted);
    reply.rewind(mark);
    reply.raw(UNDONE);
    Ok(())
}
