//! The commands blocked on one worker's groups: decides which of them run again and what their
//! replies mean. Runs no command itself; it emits [`WaitAction`]s.

use std::collections::VecDeque;

use ringfort_cluster::{GroupId, Monotonic};
use ringfort_commands::blocking::{BlockingKeyState, BlockingType};
use ringfort_commands::for_each_key;
use ringfort_commands::streams::AwaitedStreams;
use ringfort_protocol::OwnedArgs;
use ringfort_store::Timestamp;

use super::abandoned::{can_put_back, undo};
use super::reservations::Reservations;
use super::wait_queues::{BlockedCommand, BlockingKey, WaitQueues};
use super::{is_nothing, is_retryable};
use crate::context::Context;
use crate::forward::handover::{Handover, Waited};
use crate::forward::unblock::{UnblockReason, WaiterId};
use crate::group::LEADER_LOST;
use crate::request::identity::IN_DOUBT;
use crate::request::target::{ReplyTo, Waiter};

/// What the worker has to do.
pub(super) enum WaitAction {
    /// Run this command again and pass its reply to [`Waiters::on_reply`].
    Run(u64),
    Answer(ReplyTo, Vec<u8>),
    /// Run this command in this database, to undo one whose client is gone.
    PutBack(u16, OwnedArgs),
    /// This node lost the group's leadership. The command took nothing and moves to the new leader.
    Forward(Box<BlockedCommand>),
}

/// The commands blocked on one worker's groups.
#[derive(Default)]
pub struct Waiters {
    pub(super) queues: WaitQueues,
    /// Keys that may have data for a blocked command.
    ready: Vec<BlockingKey>,
    /// The same, but not to be checked before the next cycle: the key was reserved or locked.
    deferred: Vec<BlockingKey>,
    /// The commands whose timeouts have expired while their keys were not known to be empty.
    timed_out: Vec<u64>,
    pub reservations: Reservations,
    /// Groups that this node has stopped leading.
    lost_groups: Vec<GroupId>,
    actions: VecDeque<WaitAction>,
}

impl Waiters {
    /// The actions must be drained after every call that can add one.
    pub(super) fn take_action(&mut self) -> Option<WaitAction> {
        self.actions.pop_front()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.queues.len()
    }

    #[inline]
    pub(super) fn has_work(&self) -> bool {
        !self.ready.is_empty() || !self.lost_groups.is_empty()
    }

    /// Who waits for a blocked command.
    pub fn waiter_of(&self, number: u64) -> Option<Waiter> {
        Some(self.queues.get(number)?.target.waiter)
    }

    /// Whether any is blocked on this key of a database.
    pub fn wait_for(&self, group: GroupId, (database, key): (u16, &[u8])) -> bool {
        (self.queues).has_waiters(&BlockingKey::new(group, database, key.into()))
    }

    /// Takes the groups for [`Waiters::forward_idle`] and the keys for [`Waiters::serve`].
    pub(super) fn take_work(&mut self) -> (Vec<GroupId>, Vec<BlockingKey>) {
        let lost_groups = std::mem::take(&mut self.lost_groups);
        (lost_groups, std::mem::take(&mut self.ready))
    }

    /// Watched keys of a group have changed. Each comes with its database.
    #[cold]
    pub fn on_keys_changed(&mut self, group: GroupId, changed: Vec<(u16, Box<[u8]>)>) {
        let keys = changed.into_iter();
        let keys = keys.map(|(database, key)| BlockingKey::new(group, database, key));
        let blocked_on = keys.filter(|key| self.queues.has_waiters(key));
        self.ready
            .extend(blocked_on.filter(|_| !planted!(WakeUpLost)));
    }

    pub fn on_leadership_lost(&mut self, group: GroupId) {
        self.lost_groups.push(group);
    }

    pub(super) fn on_cycle(&mut self, now: Monotonic) {
        let timed_out = self.timed_out.iter().filter_map(|it| self.queues.get(*it));
        self.ready
            .extend(timed_out.flat_map(|it| it.keys.iter().cloned()));
        self.ready.append(&mut self.deferred);
        self.ready.extend(self.queues.keys_of_claimers().cloned());
        self.reservations.expire(now);
    }

    /// Queues a new command. Its keys are watched before its first run, so no push is missed.
    pub(super) fn begin(&mut self, mut command: BlockedCommand, group: GroupId, cx: &mut Context) {
        let kind = command.kind;
        let mut states = command.keys.iter().map(|key| key_state(key, cx));
        let found = states.find(|state| *state != BlockingKeyState::Nothing);
        let group = &cx.groups[cx.place(group)];
        let is_all_applied = group.is_idle() && group.is_drained();
        command.waited = self.waited_on_arrival(&command, is_all_applied, cx);
        let number = self.enqueue(command, cx);
        match found {
            // As in Redis, a stream read always runs once before it blocks: it may fail, return
            // pending entries, or create its consumer.
            _ if kind == BlockingType::Stream => self.run(number, None),
            None if is_all_applied => {}
            // A push may be in flight, even from this connection. Earlier commands have priority.
            None if self.queues.is_next(number) => self.run(number, None),
            None => self.set_waited(number),
            // Run it now if possible, or a later command in this turn could take the data.
            Some(BlockingKeyState::Elements(of, _)) if of == kind => match self.is_next(number) {
                true => self.run(number, None),
                false => self.mark_ready(number),
            },
            // The command itself reports the wrong type.
            Some(_) => self.run(number, None),
        }
    }

    /// Whether a new command would block, if the writes in flight came after it.
    fn waited_on_arrival(
        &self,
        new: &BlockedCommand,
        is_all_applied: bool,
        cx: &Context,
    ) -> Waited {
        let has_data = |key: &BlockingKey| match (&new.streams, key_state(key, cx)) {
            _ if is_being_committed(key, cx) => true,
            (Some(streams), _) => has_new_entries(key, streams, cx),
            (None, BlockingKeyState::Elements(_, count)) => count > self.queues.len_of(key),
            (None, _) => false,
        };
        match (new.keys.iter().any(has_data), is_all_applied) {
            (true, _) => Waited::No,
            (false, false) => Waited::ForUnacknowledged,
            (false, true) => Waited::Yes,
        }
    }

    fn set_waited(&mut self, number: u64) {
        if let Some(command) = self.queues.get_mut(number) {
            command.waited = Waited::Yes;
        }
    }

    /// Queues a command without running it, and returns its number.
    pub(super) fn enqueue(&mut self, command: BlockedCommand, cx: &mut Context) -> u64 {
        for key in &command.keys {
            let place = cx.place(key.group);
            cx.groups[place].databases.watch(key.database, &key.key);
        }
        self.queues.push(command)
    }

    fn remove(&mut self, number: u64, cx: &mut Context) -> Option<BlockedCommand> {
        let command = self.queues.remove(number)?;
        for key in &command.keys {
            let place = cx.place(key.group);
            cx.groups[place].databases.unwatch(key.database, &key.key);
        }
        Some(command)
    }

    /// Whether the newest command may take data: no earlier command or reservation has priority.
    fn is_next(&self, number: u64) -> bool {
        let command = self.queues.get(number);
        let mut keys = command.iter().flat_map(|command| &command.keys);
        self.queues.is_next(number) && !keys.any(|key| self.reservations.contains(key))
    }

    /// Schedules a check of a command's keys, for it or for an earlier command.
    fn mark_ready(&mut self, number: u64) {
        if let Some(command) = self.queues.get(number) {
            self.ready.extend(command.keys.iter().cloned());
        }
    }

    /// A multi-group command found nothing, so its part keeps its position in the queue.
    pub(super) fn keep_part(&mut self, id: WaiterId) {
        if let Some(number) = self.queues.find(id) {
            self.queues.set_running(number, false);
            self.mark_ready(number);
        }
    }

    /// Removes a part of a multi-group command. Any data that it left goes to the next commands.
    pub(super) fn remove_part(&mut self, id: WaiterId, cx: &mut Context) {
        if let Some(number) = self.queues.find(id) {
            self.mark_ready(number);
            self.remove(number, cx);
        }
    }

    /// A write that may add this many elements has joined the turn. Runs their takers after it.
    pub(super) fn expect_elements(&mut self, key: &BlockingKey, kind: BlockingType, count: usize) {
        let numbers = match kind {
            BlockingType::Stream => self.queues.stream_readers(key, |_| true),
            _ if self.reservations.contains(key) => Vec::new(),
            _ => self.queues.next_takers(key, kind, count),
        };
        for number in numbers {
            self.run(number, Some(key));
        }
    }

    /// Runs the earliest commands for the data at a key, if there is any.
    pub(super) fn serve(&mut self, key: &BlockingKey, cx: &mut Context) {
        if !leads(key.group, cx) {
            return self.forward_idle(key.group, cx);
        }
        let has_data = |streams: &AwaitedStreams| has_new_entries(key, streams, cx);
        for number in self.queues.stream_readers(key, has_data) {
            self.run(number, None);
        }
        if let BlockingKeyState::Elements(kind, count) = key_state(key, cx) {
            if self.reservations.holds(key, count, cx.monotonic()) {
                return self.deferred.push(key.clone());
            }
            for number in self.queues.next_takers(key, kind, count) {
                self.run(number, None);
            }
        }
    }

    fn run(&mut self, number: u64, guessed_key: Option<&BlockingKey>) {
        // A turn that ended in the meantime may have started it. Running it twice would take two
        // elements and lose the second.
        if self.queues.get(number).is_some_and(|it| !it.is_running) {
            self.queues.set_running(number, true);
            if let Some(command) = self.queues.get_mut(number) {
                command.guessed_key = guessed_key.cloned();
            }
            self.actions.push_back(WaitAction::Run(number));
        }
    }

    /// Handles the reply to a [`WaitAction::Run`].
    pub(super) fn on_reply(&mut self, number: u64, reply: Vec<u8>, cx: &mut Context) {
        self.queues.set_running(number, false);
        let Some(command) = self.queues.get_mut(number) else {
            return;
        };
        let (guessed_key, keys) = (command.guessed_key.take(), command.keys.clone());
        let is_retryable = is_retryable(&reply);
        // It would not have run if the key had been known to hold another type.
        let is_wrong_guess = reply.starts_with(b"-")
            && !reply.starts_with(b"-UNKNOWN ")
            && guessed_key.is_some_and(|key| is_wrong_type(command, &key, cx))
            && !has_wrong_destination(command, cx);
        if reply == LEADER_LOST && command.target.waiter.session_request().is_some() {
            self.finish(number, IN_DOUBT.to_vec(), cx);
        } else if !is_retryable && !is_nothing(&reply) && !is_wrong_guess {
            self.finish(number, reply, cx);
        } else if let Some(reason) = command.pending_unblock {
            self.unblock_when_idle(number, reason, cx);
        } else if !is_retryable {
            command.waited = Waited::Yes;
        }
        match is_retryable && keys.iter().any(|key| leads(key.group, cx)) {
            true => self.deferred.extend(keys),
            // Any data that it left goes to the next command.
            false => self.ready.extend(keys),
        }
    }

    fn finish(&mut self, number: u64, mut reply: Vec<u8>, cx: &mut Context) {
        let needs_handover = can_put_back(cx) && Handover::may_follow(&reply);
        let command = self.queues.get(number).filter(|_| needs_handover);
        let handover = command.map(|command| Handover {
            waited: command.waited,
            expiries: expiries(command, cx),
        });
        let Some(command) = self.remove(number, cx) else {
            return;
        };
        // A probe's multi-group command will now come to take the data.
        for key in command.keys.iter().filter(|_| command.is_probe()) {
            match key_state(key, cx) {
                BlockingKeyState::Elements(kind, count) if kind == command.kind && count > 0 => {
                    self.reservations
                        .reserve(key.clone(), count, cx.monotonic());
                }
                _ => {}
            }
        }
        if let Some(handover) = handover {
            self.hand_over(&command, &handover, &mut reply);
        }
        let answer = WaitAction::Answer(command.target, reply);
        self.actions.push_back(answer);
    }

    /// Puts back what a command has taken if its client is gone. Otherwise the reply enables the client's node to do so.
    fn hand_over(&mut self, command: &BlockedCommand, handover: &Handover, reply: &mut Vec<u8>) {
        let gone = command.pending_unblock.filter(|it| it.is_gone());
        let undo = gone.map_or(Vec::new(), |reason| {
            let line = (command.command, &command.args.as_args());
            let is_alone = reason == UnblockReason::GoneAlone;
            undo(line, (reply, handover), is_alone)
        });
        match undo.is_empty() {
            true => handover.append_to(reply),
            false => reply.clear(),
        }
        let put_back = |args| WaitAction::PutBack(command.keys[0].database, args);
        self.actions.extend(undo.into_iter().map(put_back));
    }

    /// Unblocks a command. Returns false if it is not queued here.
    pub(super) fn unblock(&mut self, id: WaiterId, why: UnblockReason, cx: &mut Context) -> bool {
        let Some(number) = self.queues.find(id) else {
            return false;
        };
        // A short timeout can expire before the command's keys were ever checked.
        let keys = self.queues.get(number).map(|command| command.keys.clone());
        for key in keys.iter().flatten() {
            if leads(key.group, cx) {
                self.serve(key, cx);
            }
        }
        if why.unconditional().is_some() {
            self.unblock_when_idle(number, why, cx);
        } else if let Some(command) = self.queues.get_mut(number) {
            let is_new = !std::mem::replace(&mut command.has_timed_out, true);
            if is_new && !self.end_if_empty(number, cx) {
                self.timed_out.push(number);
            }
        }
        true
    }

    /// Ends the commands that have timed out, and whose keys are empty now.
    pub(super) fn end_timed_out(&mut self, cx: &mut Context) {
        let mut numbers = std::mem::take(&mut self.timed_out);
        numbers.retain(|number| !self.end_if_empty(*number, cx));
        self.timed_out = numbers;
    }

    /// Returns false if a command that has timed out is still queued.
    fn end_if_empty(&mut self, number: u64, cx: &mut Context) -> bool {
        let Some(command) = self.queues.get(number) else {
            return true;
        };
        let is_over = !command.is_running
            && (command.keys.iter()).all(|key| has_nothing_for(command, key, cx));
        if is_over {
            self.unblock_when_idle(number, UnblockReason::TimeoutIfEmpty, cx);
        }
        is_over
    }

    fn unblock_when_idle(&mut self, number: u64, reason: UnblockReason, cx: &mut Context) {
        if let Some(running) = self.queues.get_mut(number).filter(|it| it.is_running) {
            // It may still get data. The first reason wins.
            running.pending_unblock = running.pending_unblock.or(Some(reason));
        } else if let Some(command) = self.remove(number, cx) {
            if reason != UnblockReason::Returned {
                cx.io.stats.called_often(command.command.id, 1, 0);
            }
            let answer = WaitAction::Answer(command.target, reason.reply(command.target.proto));
            self.actions.push_back(answer);
        }
    }

    /// Whether a command that `receiver` got from this origin is waiting.
    #[cfg(feature = "testing")]
    pub(crate) fn has_origin(&self, receiver: u16, origin: u16) -> bool {
        let waits = |it: &BlockedCommand| it.is_from(receiver, origin) && !it.is_running;
        !self.queues.matching(waits).is_empty()
    }

    /// See [`super::on_origin_lost`].
    pub(super) fn on_origin_lost(&mut self, receiver: u16, lost: u16, cx: &mut Context) {
        for number in self.queues.matching(|it| it.is_from(receiver, lost)) {
            // A sender without a session fails the command itself.
            let reason = match self.waiter_of(number).and_then(|it| it.session_request()) {
                Some(_) if !planted!(WaiterLostWithLink) => UnblockReason::Returned,
                _ => UnblockReason::Gone,
            };
            self.unblock_when_idle(number, reason, cx);
        }
    }

    /// If this node no longer leads the group, forwards its commands that are not running.
    pub(super) fn forward_idle(&mut self, group: GroupId, cx: &mut Context) {
        if planted!(BlockedAtFormerLeader) {
            return;
        }
        if leads(group, cx) {
            return;
        }
        for number in self.queues.idle_in(group) {
            let command = self.remove(number, cx).map(Box::new);
            self.actions.extend(command.map(WaitAction::Forward));
        }
    }
}

fn leads(group: GroupId, cx: &Context) -> bool {
    cx.groups[cx.place(group)].leads()
}

/// What the key holds in the applied state.
fn key_state(key: &BlockingKey, cx: &Context) -> BlockingKeyState {
    let group = &cx.groups[cx.place(key.group)];
    let keyspace = group.databases.keyspace(key.database);
    BlockingKeyState::at(keyspace, &key.key, group.read_clock(cx.now()))
}

/// Whether a command may time out as far as this key goes. Elements that are reserved or about to be
/// taken may be left for it, and a transaction is acknowledged before its pushes are applied.
fn has_nothing_for(command: &BlockedCommand, key: &BlockingKey, cx: &Context) -> bool {
    let group = &cx.groups[cx.place(key.group)];
    let has_elements = command.kind != BlockingType::Stream
        && matches!(key_state(key, cx), BlockingKeyState::Elements(kind, 1..) if kind == command.kind);
    group.leads() && !has_elements && !is_being_committed(key, cx)
}

fn is_being_committed(key: &BlockingKey, cx: &Context) -> bool {
    let locks = cx.groups[cx.place(key.group)].locks.as_ref();
    locks.is_some_and(|it| it.is_being_committed(&key.key))
}

/// The keys of a pop that have a TTL, or had one when it emptied them.
fn expiries(command: &BlockedCommand, cx: &Context) -> Vec<(Box<[u8]>, Timestamp)> {
    let keys = command.keys.iter().filter(|_| command.streams.is_none());
    let expiries = keys.filter_map(|key| {
        let group = &cx.groups[cx.place(key.group)];
        let keyspace = group.databases.keyspace(key.database);
        let at = keyspace.last_deadline(&key.key)?;
        Some((key.key.clone(), at))
    });
    expiries.collect()
}

fn has_new_entries(key: &BlockingKey, streams: &AwaitedStreams, cx: &Context) -> bool {
    let group = &cx.groups[cx.place(key.group)];
    let keyspace = group.databases.keyspace(key.database);
    streams.is_ready(keyspace, &key.key, group.read_clock(cx.now()))
}

fn is_wrong_type(command: &BlockedCommand, key: &BlockingKey, cx: &Context) -> bool {
    match key_state(key, cx) {
        BlockingKeyState::Nothing => false,
        BlockingKeyState::Elements(kind, _) => kind != command.kind,
        BlockingKeyState::Other => true,
    }
}

/// Whether the destination of a BLMOVE has the wrong type. The error is then the command's own,
/// even if other commands have emptied its source since.
fn has_wrong_destination(command: &BlockedCommand, cx: &Context) -> bool {
    let (args, source) = (command.args.as_args(), &command.keys[0]);
    let mut is_wrong = false;
    for_each_key(command.command.command, &args, |at, flags| {
        let key = BlockingKey::new(source.group, source.database, args.at(at).into());
        is_wrong |=
            flags.writes() && !command.keys.contains(&key) && is_wrong_type(command, &key, cx);
    });
    is_wrong
}
