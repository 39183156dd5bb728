//! XREAD and XREADGROUP over several groups. Each stream is read where it is, so that only the entries of the reply travel.

use ringfort_cluster::GroupId;
use ringfort_commands::transactions::packed::Packing;
use ringfort_commands::{streams, Merge};
use ringfort_protocol::replies::elements;
use ringfort_protocol::OwnedArgs;

use super::spread::send_parts;
use super::{snapshot_reads, MultiKeyHost};
use crate::capability::Capability;
use crate::context::Context;
use crate::reply::collector::{Collector, Join};
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

/// Carries out `Plan::Split`. It may take several rounds.
pub(super) fn run(host: &mut impl MultiKeyHost, call: &Invocation, target: ReplyTo) {
    match call.command.is_write {
        true if host.cx().has(Capability::CHECKED_STREAM_READS) => {
            check_and_deliver(host, call, target)
        }
        true => run_locked(host, call, target),
        false => snapshot_reads::start(host, call, target),
    }
}

/// One call for each stream.
pub(super) fn split(cx: &Context, call: &Invocation) -> (Vec<(GroupId, OwnedArgs)>, Join) {
    let (parts, total_max) = streams::split_by_stream(&call.args);
    let parts = parts.into_iter().map(|it| (cx.group_of(key_of(&it)), it));
    (parts.collect(), Join::Streams(total_max))
}

/// The stream of a part.
fn key_of(part: &OwnedArgs) -> &[u8] {
    let args = part.as_args();
    args.at(args.len() - 2)
}

/// XREADGROUP delivers nothing if a stream lacks the consumer group. A delivery cannot be taken back, so all are checked first.
fn check_and_deliver<H: MultiKeyHost>(host: &mut H, call: &Invocation, target: ReplyTo) {
    let checks = streams::group_checks(&call.args);
    let Some(line) = checks.first().cloned().map(CommandLine::of) else {
        return run_locked(host, call, target);
    };
    let group_of = |check: &OwnedArgs| host.cx().group_of(check.as_args().at(1));
    let parts = checks.into_iter().map(|it| (group_of(&it), it)).collect();
    let request = Forwarded::new(call, GroupId(0), target);
    let checked = host.call_back_later(move |host: &mut H, reply| match reply.starts_with(b"-") {
        true => host.cx_mut().io.complete(request.target, &reply),
        false => run_locked(host, &request.invocation(), request.target),
    });
    let check = Invocation::for_reply(&checked, line.borrowed(), call.database);
    send_parts(host, &check, parts, Join::Merge(Merge::Ok), checked);
}

/// Runs the command under locks, as a transaction of its parts. As one command it would need copies of the whole streams.
pub(super) fn run_locked(host: &mut impl MultiKeyHost, call: &Invocation, target: ReplyTo) {
    let ((parts, join), mut packing) = (split(host.cx(), call), Packing::default());
    for (_, part) in &parts {
        packing.command(call.database, call.command, part.as_args().from(0));
    }
    let is_write = call.command.is_write;
    snapshot_reads::run_packed(host, packing, (false, target), move |cx, reply| {
        let Some(parts) = elements(reply).filter(|it| !it.is_empty()) else {
            return cx.io.complete(target, reply);
        };
        let mut whole = Collector::new(target, join, is_write, parts.len());
        (0..)
            .zip(parts)
            .for_each(|(at, part)| _ = whole.add(at, part));
        cx.io.complete(target, &whole.finish());
    });
}
