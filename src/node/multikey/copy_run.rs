//! Runs a command on copies of its keys, on any thread, and says how it has ended.

use std::collections::HashSet;
use std::sync::Arc;

use ringfort_commands::held_reads::run_on_copies;
use ringfort_commands::internal::recording::{record, RecordedWrites};
use ringfort_commands::scripting::busy::Entered;
use ringfort_commands::scripting::supervised::{error_for, supervise, Ending, Runner};
use ringfort_commands::scripting::{self, Said, WantedKeys, PUT_OFF};
use ringfort_commands::transactions::pauses::{take_views, View};
use ringfort_commands::{for_each_key, tally, Call, CommandError};
use ringfort_protocol::Reply;
use ringfort_store::{Databases, KeyScope};

use crate::reply::held::HeldReads;
use crate::reply::limits::ReplyLimits;
use crate::request::invocation::Invocation;

pub(crate) enum CopyRun {
    Ended(EndedRun),
    /// Its writes must be discarded.
    Failed(CommandError),
    /// A script has to run again with these keys.
    Wants(WantedKeys),
    /// A script has to run again on its own thread.
    Slow,
}

pub(crate) struct EndedRun {
    pub reply: Vec<u8>,
    pub writes: RecordedWrites,
    pub messages: Vec<Said>,
    pub views: Vec<View>,
}

/// Runs `invocation` as `call`. A script on its own thread passes `busy`, through which SCRIPT KILL can stop it. Large reads
/// are added to `held`, if there is one. The thread's tally must be empty, and keeps the counts unless the run has to be repeated.
pub(crate) fn run(
    copies: &mut Databases,
    invocation: &Invocation,
    call: &Call,
    (limits, held): (ReplyLimits, Option<&HeldReads>),
    busy: Option<Entered>,
) -> CopyRun {
    let (command, mut reply) = (invocation.command, Vec::new());
    if command.command.is_scripting() || command.command.keys_within.is_some() {
        copies.set_scope(Some(scope_of(invocation)));
    }
    if invocation.caller.untouched {
        copies.set_untouched(None, true);
    }
    let limit = limits.of_transaction(copies.iter_mut().map(|it| it.bytes()).sum());
    let mut reads = Vec::new();
    let run = |call: &Call| {
        let mut reply = Reply::new(&mut reply, call.proto);
        reply.limit_to(limit);
        let mut result = Ok(());
        let mut run = || result = run_on_copies(copies, command, call, &mut reply);
        match held {
            Some(_) => reads = limits.holding(call.seed, false, limit).during(run),
            None => run(),
        }
        reply.finish(0);
        result
    };
    let supervised = || supervise(Runner::Coordinator, || record(call, run));
    let ((result, writes), ending) = match busy {
        Some(busy) => scripting::busy::while_speculating(busy, supervised),
        None => supervised(),
    };
    let (messages, views) = (scripting::take_published(), take_views());
    let repeat = |run| {
        tally::go_back_to(Default::default());
        run
    };
    match (ending, result, WantedKeys::read(&reply)) {
        (Ending::Stopped(error), ..) => {
            CopyRun::Failed(CommandError::new(error_for(command, &error)))
        }
        (_, Err(error), _) => CopyRun::Failed(error),
        (.., Some(wanted)) => repeat(CopyRun::Wants(wanted)),
        _ if reply == PUT_OFF => repeat(CopyRun::Slow),
        _ => {
            if let Some(held) = held {
                if command.command.is_scripting() || command.command.more_keys.is_some() {
                    reads = limits.holding(call.seed, false, limit).keep(&mut reply);
                }
                held.add(call.seed, reads, limits.buffer_bytes());
            }
            CopyRun::Ended(EndedRun {
                reply,
                writes,
                messages,
                views,
            })
        }
    }
}

/// The keys that were gathered. A script must not mistake any other key for missing.
fn scope_of(invocation: &Invocation) -> KeyScope {
    let mut keys: HashSet<Box<[u8]>> = HashSet::new();
    for_each_key(invocation.command.command, &invocation.args, |at, _| {
        keys.insert(invocation.args.at(at).into());
    });
    Arc::new(move |key| keys.contains(key))
}
