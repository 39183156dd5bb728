//! The leader's side: accepts or refuses the commands that other nodes forward, and sends replies.

use ringfort_cluster::group_map::RESERVED_IDS;
use ringfort_cluster::{codec, Epoch, GroupId, MapVersion};
use ringfort_commands::internal::sessions::ONCE;
use ringfort_commands::transactions::items::can_run;
use ringfort_commands::Spread;
use ringfort_protocol::Args;

use super::wire::{put_map_version, put_slow, ForwardOutcome, ForwardedCommand, RECORD_HEAD_BYTES};
use super::{ForwardHost, LinkContext};
use crate::peer::PeerWorker;
use crate::reply::io::Forwarded;
use crate::reply::pieces::WaitingReply;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::{ReplyTo, Waiter};

const INVALID: &str =
    "ERR the group's leader cannot run the forwarded command; check that all nodes run the same version";

/// Returns the command if it may run on this node. Otherwise answers it. `map_version` is that of
/// the map by which it was routed.
pub fn accept<'a>(
    worker: &mut impl ForwardHost,
    from: PeerWorker,
    command: &'a ForwardedCommand,
    map_version: MapVersion,
) -> Option<(Invocation<'a>, ReplyTo)> {
    let (head, args) = (&command.head, command.args());
    let (forwarding, links) = worker.forwarding();
    let (cx, origins) = (links.cx, &mut forwarding.origins);
    let target = ReplyTo {
        worker: cx.number,
        waiter: Waiter::Remote {
            caller: origins.number_of(from),
            round: head.round,
            request: head.request,
            session: head.session,
            report_from: head.report_from,
            is_one_group: cx.reader.map.sole().is_some(),
            follows: !head.is_first,
        },
        proto: head.proto,
        untouched: head.untouched,
        author: 0,
    };
    let is_valid = |line: &CommandLine<Args>| {
        let (command, args) = (line.command, &line.args);
        (cx.reader.map.knows(head.group)
            || map_version > cx.reader.map.version() && !RESERVED_IDS.contains(&head.group.0))
            && usize::from(head.database) < cx.databases()
            && command.runs_on_groups
            && command.command.name != ONCE
            && can_run(command.command, args, cx.databases())
    };
    let Some(line) = CommandLine::resolve(args).filter(is_valid) else {
        cx.complete_error(target, INVALID);
        return None;
    };
    let map = &cx.reader.map;
    let is_routed = map.knows(head.group)
        && map.is_unchanged_since(head.group, map_version)
        // A scan continues with the other groups of this node, so it has to know them all.
        && (line.command.command.spread != Spread::Cursor || map_version <= map.version());
    // Otherwise it may be a late copy of a write that was settled before the restart.
    let knows_restart = head.restarted_at >= cx.shared.topology.restarted_at(head.group);
    if !is_routed
        || !knows_restart
        || origins.was_refused(&target, head.group)
        || !cx.shared.leadership.leads(head.group)
    {
        refuse(worker, target, head.group);
        return None;
    }
    Some((Invocation::for_reply(&target, line, head.database), target))
}

/// Runs a command that another worker of this node has accepted, unless its group has split or
/// restarted empty since then. `map_version` and `restarted_at` are what its sender knew.
pub fn run_handed_over(
    worker: &mut impl ForwardHost,
    command: &Forwarded,
    map_version: MapVersion,
    restarted_at: Epoch,
) {
    let (cx, group) = (worker.cx(), command.group);
    // A command with keys is checked by its keys, when it joins a turn.
    let has_split = command.command.first_key.is_none()
        && !(cx.reader.map).is_unchanged_since(group, map_version);
    match has_split || cx.shared.topology.restarted_at(group) > restarted_at {
        true => refuse(worker, command.target, group),
        false => worker.run_forwarded(command),
    }
}

/// Replies that another node's command was not applied, and names the leader if it is known.
pub fn refuse(worker: &mut impl ForwardHost, target: ReplyTo, group: GroupId) {
    let Waiter::Remote {
        caller, request, ..
    } = target.waiter
    else {
        return;
    };
    let (forwarding, links) = worker.forwarding();
    let place = links.cx.place_of_group(group);
    let leader = place.and_then(|place| links.cx.groups[place].leader_node());
    forwarding.origins.refuse(&target, group);
    // Only the worker that received the command knows its origin.
    worker.task(target.worker, move |there| {
        let (forwarding, links) = there.forwarding();
        forwarding.origins.refuse(&target, group);
        if let Some(peers) = links.peers {
            let node = forwarding.origins.get(caller).node;
            // The command may have been refused because its sender has an older group map.
            let map = &links.cx.reader.map;
            if map.version() > map.founding_version() && peers.can_forward(node) {
                peers.push_forward(node, RECORD_HEAD_BYTES, |frame| put_map_version(frame, map));
            }
            peers.push_reply(node, request, &ForwardOutcome::NotLeader(leader));
        }
        links.cx.flush_wanted = true;
    });
}

/// Tells another node who leads a group.
pub fn answer_probe(worker: &mut impl ForwardHost, from: PeerWorker, request: u64, group: GroupId) {
    let (forwarding, LinkContext { cx, .. }) = worker.forwarding();
    let target = ReplyTo {
        worker: cx.number,
        waiter: Waiter::Remote {
            caller: forwarding.origins.number_of(from),
            // No command has this round, so none is refused because of it.
            round: 0,
            request,
            session: 0,
            report_from: Default::default(),
            is_one_group: false,
            follows: false,
        },
        ..ReplyTo::NOBODY
    };
    if cx.reader.map.knows(group) {
        let owner = cx.worker_of(group);
        worker.task(owner, move |there| refuse(there, target, group));
    }
}

/// Sends this turn's replies to other nodes, preceded by their slow log entries.
pub fn send_replies(worker: &mut impl ForwardHost) {
    let (forwarding, links) = worker.forwarding();
    links.cx.flush_wanted = true;
    let io = &mut links.cx.io;
    let (slow, replies) = (
        io.queues.remote_slow.drain(..),
        io.queues.remote_replies.drain(..),
    );
    let Some(peers) = links.peers else {
        return;
    };
    for (origin, request, commands) in slow {
        let node = forwarding.origins.get(origin).node;
        if let (true, Ok(bytes)) = (peers.can_forward(node), codec::encode(&commands)) {
            peers.push_forward(node, RECORD_HEAD_BYTES + bytes.len(), |frame| {
                put_slow(frame, request, &bytes);
            });
        }
    }
    for (origin, request, reply) in replies {
        let node = forwarding.origins.get(origin).node;
        match reply {
            WaitingReply::Short(reply) => {
                peers.push_reply(node, request, &ForwardOutcome::Reply(&reply));
            }
            WaitingReply::Large(reply) => peers.push_large_reply(node, request, reply),
        }
    }
}
