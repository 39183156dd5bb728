//! Consecutive MGETs of a pipeline, run as one. Each group then gets one request for all of them. A key that several of them name
//! is read at one moment, so none returns an older value than the one before it.

use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::{OwnedArgs, Reply};

use super::{snapshot_reads, MultiKeyHost};
use crate::context::Context;
use crate::reply::collector::INVALID_PEER_REPLY;
use crate::reply::io::{Message, Task};
use crate::request::invocation::Invocation;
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

/// The reads must agree in their database and their client's options.
pub(crate) fn start<H: MultiKeyHost>(host: &mut H, reads: &[(Invocation, ReplyTo)]) {
    let (cx, (first, first_target)) = (host.cx_mut(), &reads[0]);
    crate::os::reached("MGETs merged", reads.len());
    cx.io
        .stats
        .called_often(first.command.id, reads.len() as u64 - 1, 0);
    let keys = reads.iter().flat_map(|it| it.0.args.from(1));
    let args = OwnedArgs::new([first.args.at(0)].into_iter().chain(keys));
    let targets = Vec::from_iter(reads.iter().map(|it| (it.1, it.0.args.len() - 1)));
    let (shared, worker) = (cx.shared.clone(), usize::from(cx.number));
    let callback = cx.io.call_back(Box::new(move |reply| {
        let reply = reply.to_vec();
        let task = Task::new(move |host: &mut H| distribute(host.cx_mut(), &targets, &reply));
        shared.inboxes[worker].send(&mut vec![Message::Task(task)]);
    }));
    let whole = ReplyTo {
        waiter: callback.waiter,
        ..*first_target
    };
    snapshot_reads::start(host, &first.with_args(args.as_args()), whole);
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
