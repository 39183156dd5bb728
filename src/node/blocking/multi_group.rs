//! Blocking commands with keys in several groups. Each group queues a part of the command. When it
//! is a part's turn, the whole command runs again like any multi-key command, so its keys are still
//! tried in argument order.
//!
//! In replicated groups the parts are probes: internal commands (RF.LISTS, RF.ZSETS) that block on
//! the group's leader, on whichever node, and reply when there is data. A probe takes nothing; the
//! leader reserves the data briefly for the whole command (`reservations`).
//!
//! Does no I/O; it emits [`MultiGroupAction`]s.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use ringfort_cluster::{GroupId, GroupMap};
use ringfort_commands::blocking::BlockingType;
use ringfort_commands::streams::announcement;
use ringfort_protocol::OwnedArgs;

use super::wait_queues::BlockedCommand;
use super::{blocking_keys, is_nothing, is_retryable};
use crate::forward::handover::{Handover, Waited};
use crate::forward::unblock::{UnblockReason, WaiterId};
use crate::membership::topology::REMOVED;
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;

/// Distinguishes the numbers of these commands from those in the wait queues.
pub(super) const MULTI_GROUP_BIT: u64 = 1 << 63;

pub(super) fn is_multi_group(number: u64) -> bool {
    number & MULTI_GROUP_BIT != 0
}

struct MultiGroupWait {
    /// Its `group` is unused.
    call: Arc<Forwarded>,
    parts: Vec<Part>,
    /// The parts are probes. Otherwise they are entries in the wait queues of this node.
    uses_probes: bool,
    is_running: bool,
    /// A part's turn came while it was running.
    runs_again: bool,
    /// A run has seen all its keys empty.
    has_found_nothing: bool,
    /// It ends when a run finds nothing.
    has_timed_out: bool,
    /// Unblocks it if the current run finds nothing.
    pending_unblock: Option<UnblockReason>,
    /// Its user lost the permission to run it, which must be checked again before each run.
    is_revoked: bool,
}

/// A command's keys in one group.
struct Part {
    group: GroupId,
    keys: Vec<Box<[u8]>>,
    /// Its probe was sent and has not replied.
    is_probing: bool,
    /// What its last probe has seen.
    seen: Handover,
}

/// What the worker has to do, in order. The `u64`s are command numbers.
pub(super) enum MultiGroupAction {
    /// Run the whole command and pass its reply to [`MultiGroupWaits::on_reply`].
    Run(u64, Arc<Forwarded>),
    /// Call [`MultiGroupWaits::try_run`] after this turn.
    RunLater(u64),
    /// Check the user's permission and call [`MultiGroupWaits::on_checked`].
    CheckPermission(u64, Arc<Forwarded>),
    /// For the worker of this group.
    ChangePart(GroupId, PartChange),
    /// Send a probe and call [`MultiGroupWaits::on_probe_reply`] when it replies.
    Probe(u64, Probe),
    Answer(ReplyTo, Vec<u8>),
    /// Like `Answer`, for a client that has left while it was blocked.
    AnswerGone(ReplyTo, Vec<u8>, Handover),
    /// The command ended without data.
    Unblocked(Arc<Forwarded>, UnblockReason),
}

pub(super) struct Probe {
    pub group: GroupId,
    pub database: u16,
    pub args: OwnedArgs,
}

pub(super) enum PartChange {
    Enqueue(Box<BlockedCommand>),
    /// The command found nothing. The part keeps its position, and later commands may run.
    Keep(WaiterId),
    Remove(WaiterId),
    CancelProbe(WaiterId),
}

/// The multi-group blocking commands of one worker's connections.
pub(super) struct MultiGroupWaits {
    worker: u16,
    map: GroupMap,
    waits: HashMap<u64, MultiGroupWait>,
    last_number: u64,
    /// The commands whose timeouts have expired. Some may have ended since.
    timed_out: Vec<u64>,
    actions: VecDeque<MultiGroupAction>,
}

impl MultiGroupWaits {
    pub fn new(worker: u16, map: GroupMap) -> Self {
        Self {
            worker,
            map,
            waits: HashMap::new(),
            last_number: 0,
            timed_out: Vec::new(),
            actions: VecDeque::new(),
        }
    }

    #[cfg(feature = "testing")]
    pub fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }

    pub fn take_action(&mut self) -> Option<MultiGroupAction> {
        self.actions.pop_front()
    }

    /// Queues a command's parts, runs it for the first time, and returns its number.
    /// `decides_alone` says whether a group has no replicas on other nodes.
    pub fn begin(
        &mut self,
        invocation: &Invocation,
        target: ReplyTo,
        decides_alone: impl Fn(GroupId) -> bool,
    ) -> u64 {
        let (number, mut wait) = self.new_wait(invocation, target);
        wait.uses_probes = !wait.parts.iter().all(|part| decides_alone(part.group));
        let waits = invocation.command.command.waits;
        if let Some(waits) = waits.filter(|_| !wait.uses_probes) {
            for Part { group, keys, .. } in &wait.parts {
                let id = self.part_id(number, *group);
                let part = Box::new(BlockedCommand {
                    part_of: Some(number),
                    ..BlockedCommand::new(id, invocation, waits.kind, *group, keys.clone(), target)
                });
                let action = MultiGroupAction::ChangePart(*group, PartChange::Enqueue(part));
                self.actions.push_back(action);
            }
        }
        self.waits.insert(number, wait);
        self.try_run(number);
        number
    }

    /// Takes over a single-group command whose user has lost the permission to run it. The command
    /// may already have data, so the caller must route its reply to [`MultiGroupWaits::on_reply`].
    pub fn begin_revoked(&mut self, invocation: &Invocation, target: ReplyTo) -> u64 {
        let (number, mut wait) = self.new_wait(invocation, target);
        (wait.is_running, wait.is_revoked) = (true, true);
        self.waits.insert(number, wait);
        number
    }

    /// Divides the keys of all commands by a new map.
    pub fn set_map(&mut self, map: GroupMap) {
        let has_moved =
            |part: &Part| (part.keys.iter()).any(|it| map.group_of_key(it) != part.group);
        let moved = self
            .waits
            .iter()
            .filter(|(_, it)| it.parts.iter().any(has_moved));
        let mut numbers: Vec<u64> = moved.map(|(number, _)| *number).collect();
        numbers.sort_unstable();
        self.map = map;
        for number in numbers {
            let wait = self.waits.get_mut(&number).expect("it was just found");
            let queued = wait.queued_groups();
            let parts = parts_of(&self.map, &wait.call.invocation());
            // A probe with keys that have moved is answered, and is then sent again.
            let before = std::mem::replace(&mut wait.parts, parts);
            let mut incomplete = Vec::new();
            for part in &mut wait.parts {
                let probed = (before.iter()).find(|it| it.group == part.group && it.is_probing);
                part.is_probing = probed.is_some();
                // One that lacks keys which have moved in is made to answer.
                if probed.is_some_and(|it| part.keys.iter().any(|key| !it.keys.contains(key))) {
                    incomplete.push(part.group);
                }
            }
            wait.uses_probes = true;
            self.change_parts(number, queued, PartChange::Remove);
            self.change_parts(number, incomplete, PartChange::CancelProbe);
            self.actions.push_back(MultiGroupAction::RunLater(number));
        }
    }

    fn new_wait(&mut self, invocation: &Invocation, target: ReplyTo) -> (u64, MultiGroupWait) {
        let parts = parts_of(&self.map, invocation);
        let wait = MultiGroupWait {
            call: Arc::new(Forwarded::new(invocation, GroupId(0), target)),
            parts,
            uses_probes: true,
            is_running: false,
            runs_again: false,
            has_found_nothing: false,
            has_timed_out: false,
            pending_unblock: None,
            is_revoked: false,
        };
        self.last_number += 1;
        (self.last_number | MULTI_GROUP_BIT, wait)
    }

    /// The command's user has lost the permission to run it.
    pub fn revoke(&mut self, number: u64) {
        if let Some(wait) = self.waits.get_mut(&number) {
            wait.is_revoked = true;
        }
    }

    /// One of the command's keys may have data.
    pub fn try_run(&mut self, number: u64) {
        match self.waits.get(&number).filter(|wait| wait.is_revoked) {
            Some(wait) => {
                let check = MultiGroupAction::CheckPermission(number, wait.call.clone());
                self.actions.push_back(check);
            }
            None => self.run(number),
        }
    }

    /// `denial` is the error reply, if the user may not run the command.
    pub fn on_checked(&mut self, number: u64, denial: Option<Vec<u8>>) {
        match denial {
            Some(reply) => self.answer(number, reply),
            None => self.run(number),
        }
    }

    fn run(&mut self, number: u64) {
        match self.waits.get_mut(&number) {
            Some(wait) if wait.is_running => wait.runs_again = true,
            Some(wait) => {
                wait.is_running = true;
                let run = MultiGroupAction::Run(number, wait.call.clone());
                self.actions.push_back(run);
            }
            None => {}
        }
    }

    /// Replaces the command's queue entries by probes, because a group is now led elsewhere.
    pub fn use_probes(&mut self, number: u64) {
        if let Some(wait) = self.waits.get_mut(&number).filter(|it| !it.uses_probes) {
            let groups = wait.queued_groups();
            wait.uses_probes = true;
            self.change_parts(number, groups, PartChange::Remove);
            self.try_run(number);
        }
    }

    /// Remembers the TTLs that a probe has seen.
    pub fn note_expiries(&mut self, number: u64, group: GroupId, seen: Handover) {
        let wait = self.waits.get_mut(&number);
        if let Some(part) = wait.and_then(|it| it.parts.iter_mut().find(|it| it.group == group)) {
            part.seen = seen;
        }
    }

    /// A probe has found data or has failed.
    pub fn on_probe_reply(&mut self, number: u64, group: GroupId) {
        let wait = self.waits.get_mut(&number).filter(|it| it.uses_probes);
        let part = wait.and_then(|wait| wait.parts.iter_mut().find(|part| part.group == group));
        if let Some(part) = part {
            part.is_probing = false;
            self.try_run(number);
        }
    }

    /// Handles the reply of the whole command.
    pub fn on_reply(&mut self, number: u64, mut reply: Vec<u8>) {
        let Some(wait) = self.waits.get_mut(&number) else {
            return;
        };
        // A revoked command has waited in one group.
        reply.truncate(Handover::split(&reply).0.len());
        wait.is_running = false;
        wait.has_found_nothing |= is_nothing(&reply);
        // Until its timeout, a blocked command also waits out a leader election, but a removed node never gets a leader.
        let lacks_leader = wait.uses_probes
            && !wait.has_timed_out
            && reply.starts_with(b"-CLUSTERDOWN ")
            && !reply[1..].starts_with(REMOVED.as_bytes());
        if !is_nothing(&reply) && !is_retryable(&reply) && !lacks_leader {
            return self.answer(number, reply);
        }
        let has_timed_out = wait.has_timed_out && is_nothing(&reply);
        if let Some(reason) =
            (wait.pending_unblock).or(has_timed_out.then_some(UnblockReason::Timeout))
        {
            return self.unblock(number, reason);
        }
        let needs_probe = |part: &&mut Part| wait.uses_probes && !part.is_probing;
        for part in wait.parts.iter_mut().filter(needs_probe) {
            part.is_probing = true;
            let action = |probe| MultiGroupAction::Probe(number, probe);
            self.actions.extend(probe_for(&wait.call, part).map(action));
        }
        let (groups, runs_again) = (wait.queued_groups(), std::mem::take(&mut wait.runs_again));
        self.change_parts(number, groups, PartChange::Keep);
        if runs_again {
            self.actions.push_back(MultiGroupAction::RunLater(number));
        }
    }

    /// Unblocks a command. If it is running, it may still get data.
    pub fn unblock(&mut self, number: u64, reason: UnblockReason) {
        let Some(wait) = self.waits.get_mut(&number) else {
            return;
        };
        if reason.unconditional().is_none() && !std::mem::replace(&mut wait.has_timed_out, true) {
            self.timed_out.push(number);
        }
        if wait.is_running {
            wait.pending_unblock = wait.pending_unblock.or(reason.unconditional());
        } else if reason.unconditional().is_none() && !wait.has_found_nothing && !wait.is_revoked {
            self.actions.push_back(MultiGroupAction::RunLater(number));
        } else if let Some(call) = self.remove(number) {
            let action = MultiGroupAction::Unblocked(call, reason);
            self.actions.push_back(action);
        }
    }

    /// Runs the commands again that have timed out, and whose last run was aborted.
    pub fn retry_timed_out(&mut self) {
        self.timed_out
            .retain(|number| self.waits.contains_key(number));
        let idle = self
            .timed_out
            .iter()
            .filter(|it| !self.waits[it].is_running);
        self.actions
            .extend(idle.copied().map(MultiGroupAction::RunLater));
    }

    fn answer(&mut self, number: u64, reply: Vec<u8>) {
        let handover = self.waits.get(&number).and_then(MultiGroupWait::handover);
        if let Some(call) = self.remove(number) {
            self.actions.push_back(match handover {
                Some(handover) => MultiGroupAction::AnswerGone(call.target, reply, handover),
                None => MultiGroupAction::Answer(call.target, reply),
            });
        }
    }

    /// Removes a command and all its parts.
    fn remove(&mut self, number: u64) -> Option<Arc<Forwarded>> {
        let wait = self.waits.remove(&number)?;
        self.change_parts(number, wait.queued_groups(), PartChange::Remove);
        let probing = wait.parts.iter().filter(|part| part.is_probing);
        let groups = probing.map(|part| part.group).collect();
        self.change_parts(number, groups, PartChange::CancelProbe);
        Some(wait.call)
    }

    fn change_parts(
        &mut self,
        number: u64,
        groups: Vec<GroupId>,
        change: fn(WaiterId) -> PartChange,
    ) {
        for group in groups {
            let action = MultiGroupAction::ChangePart(group, change(self.part_id(number, group)));
            self.actions.push_back(action);
        }
    }

    fn part_id(&self, number: u64, group: GroupId) -> WaiterId {
        WaiterId::Part {
            worker: self.worker,
            number,
            group,
        }
    }
}

impl MultiGroupWait {
    /// How to undo it, if its client has left while it was blocked.
    fn handover(&self) -> Option<Handover> {
        let is_gone = self.pending_unblock.is_some_and(UnblockReason::is_gone);
        let expiries = self.parts.iter().flat_map(|part| &part.seen.expiries);
        (is_gone && self.has_found_nothing).then(|| Handover {
            waited: Waited::Yes,
            expiries: expiries.cloned().collect(),
        })
    }

    /// The groups in whose wait queues it has a part that is not a probe.
    fn queued_groups(&self) -> Vec<GroupId> {
        let parts = self.parts.iter().filter(|_| !self.uses_probes);
        parts.map(|part| part.group).collect()
    }
}

fn parts_of(map: &GroupMap, invocation: &Invocation) -> Vec<Part> {
    let mut parts: Vec<Part> = Vec::new();
    for key in blocking_keys(invocation) {
        let group = map.group_of_key(&key);
        match parts.iter_mut().find(|part| part.group == group) {
            Some(part) => part.keys.push(key),
            None => parts.push(Part {
                group,
                keys: vec![key],
                is_probing: false,
                seen: Handover::default(),
            }),
        }
    }
    parts
}

fn probe_for(call: &Forwarded, part: &Part) -> Option<Probe> {
    let keys = part.keys.iter().map(|key| &**key);
    let args = match call.command.command.waits?.kind {
        BlockingType::Stream => announcement(&call.args.as_args(), &part.keys),
        kind => OwnedArgs::new(std::iter::once(kind.announced_by().as_bytes()).chain(keys)),
    };
    Some(Probe {
        group: part.group,
        database: call.database,
        args,
    })
}

#[cfg(test)]
mod tests;
