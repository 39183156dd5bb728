//! Speculative execution of a script that runs long before its first write. It runs on its own thread and borrows the
//! group's data, so that other clients are served and the script can be killed. If it needs to do more than read, it is
//! run again from the start through the log.

use std::time::Instant;

use crate::tally::{self, CommandTally, SlowCall};
use crate::{Call, CommandError};
use ringfort_protocol::{Args, OwnedArgs, Reply, ReplyLimit};
use ringfort_store::Databases;

use super::busy::{self, Entered};
use super::lua::{take_published, Borrower, Data, Said, LOST, TRIED};
use super::supervised::{supervise, Ending, Runner};
use super::terms::Terms;
use super::{eval, fcall};

/// The result of a speculative run.
pub struct SpeculativeRun {
    pub outcome: SpeculationOutcome,
    pub reply: Vec<u8>,
    pub said: Vec<Said>,
    pub tally: Option<CommandTally>,
    /// The slow commands among those that it called.
    pub slow: Vec<SlowCall>,
    pub took_ns: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpeculationOutcome {
    /// It completed. The reply is valid if the data did not change during the run.
    Ended,
    /// It soon exceeded a limit. Any writes went only to scratch data.
    Stopped,
    /// SCRIPT KILL stopped it, or a limit after it had run long.
    Killed,
    /// It is about to write.
    Writes,
    /// Its data is no longer available here.
    Lost,
}

/// The data that a speculative run works on.
pub enum SpeculationData<'a> {
    /// Data borrowed from its group.
    Borrowed(&'a Borrower),
    /// Its own data: it declares no keys.
    Nowhere(&'a mut Databases),
}

/// Runs a script speculatively. `call` is an RF.EVAL or one of its variants; `busy` is its registration as a running
/// script.
pub fn try_out(
    call: &Call,
    place: SpeculationData,
    busy: Entered,
    limit: ReplyLimit,
) -> SpeculativeRun {
    let began = Instant::now();
    let mut reply = Vec::new();
    let data = match place {
        SpeculationData::Borrowed(borrower) => Data::Lent(borrower),
        SpeculationData::Nowhere(databases) => Data::Write(databases),
    };
    let ((), ending) = busy::while_speculating(busy, || {
        supervise(Runner::Coordinator, || {
            let mut writer = Reply::new(&mut reply, call.proto);
            writer.limit_to(limit);
            if let Err(error) = run(data, call, &mut writer) {
                writer.rewind(0);
                error.write(&mut writer);
            }
            writer.finish(0);
        })
    });
    let outcome = match &reply {
        reply if reply.starts_with(TRIED) => SpeculationOutcome::Writes,
        reply if reply.starts_with(LOST) => SpeculationOutcome::Lost,
        _ if ending != Ending::Short => SpeculationOutcome::Killed,
        reply if reply.starts_with(b"-ERR the script was ended") => SpeculationOutcome::Stopped,
        _ => SpeculationOutcome::Ended,
    };
    SpeculativeRun {
        outcome,
        reply,
        said: take_published(),
        tally: tally::take(),
        slow: tally::take_slow(),
        took_ns: began.elapsed().as_nanos() as u64,
    }
}

fn run(data: Data, call: &Call, reply: &mut Reply) -> Result<(), CommandError> {
    let is_function = super::callee::function_of(&call.args).is_some();
    let (call, terms) = Terms::take(call)?;
    let terms = Terms {
        may_be_put_off: false,
        ..terms
    };
    match is_function {
        true => fcall::run(data, &call, terms, reply),
        false => eval::run(data, &call, terms, reply),
    }
}

/// The arguments with which a deferred call is run again, this time without being deferred.
pub fn as_a_whole(args: &Args) -> OwnedArgs {
    Terms::changed(args, |terms| {
        terms.may_be_put_off = false;
        terms.on_copies |= terms.found_keys.is_some();
    })
}
