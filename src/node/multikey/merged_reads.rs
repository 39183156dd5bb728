//! Consecutive MGETs of a pipeline, run as one. Each group then gets one request for all of them. A key that several of them name
//! is read at one moment, so none returns an older value than the one before it.

use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::{OwnedArgs, Reply};
use smallvec::SmallVec;

use super::{snapshot_reads, MultiKeyHost};
use crate::context::Context;
use crate::reply::collector::INVALID_PEER_REPLY;
use crate::reply::io::{Message, Task};
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

/// The keys of the MGETs that run as one.
pub(crate) const MERGED_KEYS_MAX: usize = 1000;

/// Whether a command may be merged with its like. That keeps no order between different keys.
pub(crate) fn may_merge(cx: &Context, call: &Invocation) -> bool {
    call.command.command.name == "MGET"
        && snapshot_reads::applies_to(cx, call.command)
        && !cx.is_order_strict()
        && !cx.io.is_one_group
}

/// One or more MGETs as one.
pub struct MergedReads {
    line: CommandLine<OwnedArgs>,
    database: u16,
    /// Each with its number of keys.
    pub targets: SmallVec<[(ReplyTo, usize); 1]>,
}

impl MergedReads {
    /// The reads must agree in their database and their client's options.
    pub fn of(reads: &[(Invocation, ReplyTo)]) -> Self {
        let (first, all) = (&reads[0].0, reads.iter().map(|it| it.0.args));
        crate::os::reached("MGETs merged", reads.len() - 1);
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

    pub fn send_to_leaders<H: MultiKeyHost>(self, host: &mut H) {
        let (cx, targets, mut whole) = (host.cx_mut(), self.targets.clone(), self.targets[0].0);
        if targets.len() > 1 {
            cx.io
                .stats
                .called_often(self.line.command.id, targets.len() as u64 - 1, 0);
            let (shared, worker) = (cx.shared.clone(), usize::from(cx.number));
            let callback = cx.io.call_back(Box::new(move |reply| {
                let reply = reply.to_vec();
                let task =
                    Task::new(move |host: &mut H| distribute(host.cx_mut(), &targets, &reply));
                shared.inboxes[worker].send(&mut vec![Message::Task(task)]);
            }));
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
    cx.flush_wanted = true;
}
