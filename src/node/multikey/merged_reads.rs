//! Consecutive MGETs of a pipeline, run as one. Each group then gets one request for all of them. A key that several of them name
//! is read at one moment, so none returns an older value than the one before it.

use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::{OwnedArgs, Proto, Reply};
use smallvec::SmallVec;

use super::{snapshot_reads, MultiKeyHost};
use crate::context::Context;
use crate::reply::collector::INVALID_PEER_REPLY;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

/// What MGETs must have in common to run as one. `None` for any other command.
pub(crate) fn merge_class(cx: &Context, call: &Invocation) -> Option<u32> {
    let (database, caller) = (u32::from(call.database), call.caller);
    (call.command.command.name == "MGET" && snapshot_reads::applies_to(cx, call.command)).then(
        || {
            database << 2
                | u32::from(caller.proto == Proto::Resp3) << 1
                | u32::from(caller.untouched)
        },
    )
}

/// One or more MGETs as one.
pub struct MergedReads {
    line: CommandLine<OwnedArgs>,
    database: u16,
    /// Each with its number of keys.
    pub targets: SmallVec<[(ReplyTo, usize); 1]>,
}

impl MergedReads {
    /// The reads must have the same [`merge_class`].
    pub fn of(reads: &[(Invocation, ReplyTo)]) -> Self {
        let (first, all) = (&reads[0].0, reads.iter().map(|it| it.0.args));
        let (count, bytes) = all.clone().fold((0, 0), |sum, it| {
            (sum.0 + it.len(), sum.1 + it.payload_bytes())
        });
        let mut args = OwnedArgs::with_capacity(count, bytes);
        args.extend([first.args.at(0)]);
        all.for_each(|it| args.extend(it.from(1)));
        Self {
            line: CommandLine::expecting(first.command, args),
            database: first.database,
            targets: reads.iter().map(|it| (it.1, it.0.args.len() - 1)).collect(),
        }
    }

    pub fn invocation(&self) -> Invocation<'_> {
        Invocation::for_reply(&self.targets[0].0, self.line.borrowed(), self.database)
    }

    pub fn send_to_leaders(self, host: &mut impl MultiKeyHost) {
        let (targets, mut whole) = (self.targets.clone(), self.targets[0].0);
        if targets.len() > 1 {
            (host.cx().io.stats).called_often(self.line.command.id, targets.len() as u64 - 1, 0);
            let callback = host
                .call_back_later(move |host, reply| distribute(host.cx_mut(), &targets, &reply));
            host.cx_mut().io.pass_outline_to(&callback);
            whole.waiter = callback.waiter;
        }
        snapshot_reads::start(host, &self.invocation(), whole);
    }
}

/// Gives each target its number of values, or the error.
fn distribute(cx: &mut Context, targets: &[(ReplyTo, usize)], whole: &[u8]) {
    let (mut values, mut out) = (ReplyReader::new(whole), cx.io.buffers.take());
    let is_array = values.array().is_some();
    for &(target, count) in targets {
        out.clear();
        let mut reply = Reply::new(&mut out, target.proto);
        reply.array(count);
        match (0..count).try_for_each(|_| values.value().map(|it| reply.raw(it))) {
            _ if !is_array => cx.io.complete(target, whole),
            Some(()) => cx.io.complete(target, &out),
            None => cx.io.complete(target, INVALID_PEER_REPLY),
        }
    }
    cx.io.buffers.give_back(out);
}
