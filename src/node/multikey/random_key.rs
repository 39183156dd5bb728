//! RANDOMKEY: picks a group, weighted by its number of keys, and then a key in it.
//!
//! The sizes come from the leaders, because a follower learns of a commit only with the next
//! message, and this node may hold no replica of a group.

use ringfort_cluster::{GroupId, MapVersion};
use ringfort_protocol::replies::{integer, is_null};
use ringfort_protocol::{OwnedArgs, Reply};

use super::spread::{await_replies, groups_for, send_dbsize};
use super::{snapshot_reads, MultiKeyHost};
use crate::capability::Capability;
use crate::context::Context;
use crate::reply::io::{Forwarded, RoundsTime};
use crate::request::caller::Caller;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;

pub(crate) fn run(host: &mut impl MultiKeyHost, call: &ClientCall) {
    if super::own_slots::run(host, call) {
        return;
    }
    let target = host.cx_mut().io.target_of(call);
    host.cx_mut().io.hold_next(&target);
    let request = Forwarded::new(&call.invocation, GroupId(0), target);

    start(
        host,
        Draw {
            request,
            time: RoundsTime::default(),
            map_version: MapVersion::ZERO,
        },
    );
}

struct Draw {
    request: Forwarded,
    time: RoundsTime,
    /// The version of the group map when the sizes were asked for.
    map_version: MapVersion,
}

fn start(host: &mut impl MultiKeyHost, mut it: Draw) {
    it.map_version = host.cx().reader.map.version();
    let (groups, database) = (host.cx().reader.map.serving().to_vec(), it.request.database);

    let queried = groups.clone();
    let targets = await_replies(host, groups.len(), it.time.clone(), move |host, replies| {
        let size = |reply: &&[u8]| integer(reply).unwrap_or(0).max(0) as usize;
        match replies.map(|replies| queried.into_iter().zip(replies.iter().map(size))) {
            Ok(sizes) => draw(host, it, sizes.collect()),
            Err(_) if host.cx().reader.map.has_join_since(it.map_version) => start(host, it),
            Err(error) => host.cx_mut().io.complete(it.request.target, error),
        }
    });
    for (part, group) in groups.into_iter().enumerate() {
        send_dbsize(host, group, database, targets.of(part));
    }
}

/// `sizes` lists the candidate groups with their numbers of keys.
fn draw<D: MultiKeyHost>(host: &mut D, it: Draw, mut sizes: Vec<(GroupId, usize)>) {
    let cx = host.cx_mut();
    cx.flush_wanted = true;
    let total: usize = sizes.iter().map(|(_, keys)| keys).sum();
    let request = &it.request;
    if total == 0 && it.map_version != cx.reader.map.version() {
        // The keys may have moved to a new group.
        return start(host, it);
    } else if total == 0 {
        return on_none_found(host, it.request, it.time, false);
    }
    let (drawn, mut keys_so_far) = (cx.rng.below(total), 0);
    let at = sizes.iter().position(|(_, keys)| {
        keys_so_far += keys;
        drawn < keys_so_far
    });
    let (group, _) = sizes.swap_remove(at.expect("the draw is below the total"));
    let (args, database) = (request.args.clone(), request.database);
    let targets = await_replies(
        host,
        1,
        it.time.clone(),
        move |host, replies| match replies {
            Ok(&[key]) if !is_null(key) => finish(host.cx_mut(), &it.request, &it.time, key),
            // The group's keys have expired or were deleted meanwhile.
            Ok(_) => draw(host, it, sizes),
            Err(_) if host.cx().reader.map.has_join_since(it.map_version) => start(host, it),
            Err(error) => host.cx_mut().io.complete(it.request.target, error),
        },
    );
    let invocation =
        Invocation::for_reply(&targets.of(0), CommandLine::of(args.as_args()), database);
    host.send(&invocation, group, targets.of(0));
}

/// Each group was empty when it was asked. But a key may have moved between them, so the reply is null only if all are empty at once.
pub(super) fn on_none_found(
    host: &mut impl MultiKeyHost,
    request: Forwarded,
    time: RoundsTime,
    is_cluster: bool,
) {
    let (mut null, database) = (Vec::new(), request.database);
    Reply::new(&mut null, request.target.proto).null();
    let caller = Caller {
        is_cluster,
        ..request.target.caller()
    };
    if groups_for(host.cx(), caller).len() < 2 || !host.cx().has(Capability::PARTIAL_LISTINGS) {
        return finish(host.cx_mut(), &request, &time, &null);
    }
    let target = host.call_back_later(move |host, size| match integer(&size) {
        Some(0) => finish(host.cx_mut(), &request, &time, &null),
        Some(_) => snapshot_reads::run_locked(
            host,
            &Invocation {
                caller,
                ..request.invocation()
            },
            request.target,
        ),
        None => host.cx_mut().io.complete(request.target, &size),
    });
    let args = OwnedArgs::new(["DBSIZE"]);
    let call = Invocation::for_reply(&target, CommandLine::of(args.as_args()), database);
    snapshot_reads::start(host, &Invocation { caller, ..call }, target);
}

fn finish(cx: &mut Context, request: &Forwarded, time: &RoundsTime, reply: &[u8]) {
    let (io, args) = (&mut cx.io, request.args.as_args());
    io.note_duration(request.command, &args, time.nanos(), &request.target);
    io.complete(request.target, reply);
}
