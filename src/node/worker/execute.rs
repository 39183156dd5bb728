//! Carries out the [`Plan`] of a command, and takes commands to their group.

use ringfort_cluster::GroupId;
use ringfort_commands::growth::grows_any;
use ringfort_commands::internal::sessions::is_recorded;
use ringfort_commands::scripting::busy::SCRIPT_RUNS;
use ringfort_commands::search::SEARCH_PART;
use ringfort_commands::transactions::confined::NO_ROOM;
use ringfort_commands::transactions::items::EXEC_CONFINED;
use ringfort_commands::{streams, Flags, Pending, Registered, Run, Session, Spread};
use ringfort_copy::COPIED_BYTES_MAX;
use ringfort_protocol::OwnedArgs;
use ringfort_store::{BegunLookup, WriteId};

use super::Worker;
use crate::capability::Capability;
use crate::context::{Context, Dispatcher, LocalRead};
use crate::dispatch::local_read::{
    local_read, may_read_key, reader_of_group, reader_of_key, Reader,
};
use crate::dispatch::{noop_writes, observe};
use crate::forward::misrouted::is_misrouted;
use crate::forward::unblock::WaiterId;
use crate::group::{KeyToRead, PendingCommand, ReplySink};
use crate::memory::eviction::driver::{fullness, has_room};
use crate::metrics::paths::Path;
use crate::multikey::cost::has_many_keys;
use crate::multikey::many_keys::{self, KeyLookup};
use crate::multikey::{gather, planner, random_key, scan, scratch, spread};
use crate::offload::large_reads;
use crate::reply::io::{Forwarded, Message};
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::plan::Plan;
use crate::request::reader::PreparedCommand;
use crate::request::target::{ReplyTo, Waiter};
use crate::scripting::scripts;
use crate::txn::multi::{EXEC_OOM, OOM};
use crate::txn::pipeline::{self, ScriptFacts};
use crate::txn::{contention, steps};
use crate::{blocking, forward, search};

impl Worker {
    /// Plans and runs a command that has passed admission.
    #[inline(always)]
    pub(super) fn run_admitted(
        &mut self,
        session: &mut Session,
        call: &ClientCall,
        prepared: &PreparedCommand,
    ) {
        let (invocation, command) = (&call.invocation, call.invocation.command);
        if self.lacks_room(invocation) && !invocation.caller.has_begun {
            self.cx.io.stats.rejected(command.id);
            return self.cx.answer_error(call.conn, call.wanted, OOM);
        }
        match prepared.group().filter(|_| command.runs_on_groups) {
            Some(group) => self.run_on_one_key(session, call, prepared, group),
            None => self.plan_and_run(session, *call),
        }
    }

    /// Whether `maxmemory`, or the quota of a database that the command writes, refuses it.
    #[inline(always)]
    fn lacks_room(&mut self, call: &Invocation) -> bool {
        match call.command.may_grow_elsewhere {
            false => call.command.takes_memory && !self.admits_growth(call.database),
            true => self.lacks_room_elsewhere(call),
        }
    }

    #[inline(never)]
    fn lacks_room_elsewhere(&mut self, call: &Invocation) -> bool {
        let full = fullness(self);
        self.expect_growth();
        let is_full = |database| full.databases.contains(&database);
        full.is_node_full && call.command.takes_memory
            || !full.databases.is_empty()
                && grows_any((call.command, &call.args, call.database), is_full)
    }

    /// Runs a command whose plan is `Plan::Group(group)`, because it has one key.
    #[inline(always)]
    fn run_on_one_key(
        &mut self,
        session: &mut Session,
        call: &ClientCall,
        prepared: &PreparedCommand,
        group: GroupId,
    ) {
        let reader = reader_of_key(self, call, prepared);
        session.wrote |= u64::from(call.invocation.command.is_write) * group.bit();
        if !matches!(reader, Some(Reader::Here(_))) && pipeline::is_sequenced(&self.cx) {
            let (place, is_remote_read) = ((group, prepared.slot), self.is_remote_read(prepared));
            if pipeline::takes_simple(&mut self.cx, session, call, place, is_remote_read) {
                return;
            }
        }
        self.execute_on_group(call, group, reader, prepared.key());
    }

    /// Runs a command that has no key or several. It takes `call` by value so that the single-key path need not keep it in memory.
    #[inline(never)]
    fn plan_and_run(&mut self, session: &mut Session, call: ClientCall) {
        let (invocation, call) = (&call.invocation, &call);
        session.lane = None;
        if many_keys::try_local_keys(self, call) || noop_writes::try_missing_keys(self, call) {
            return pipeline::update_session(&mut self.cx, session, call.conn);
        }
        let plan = planner::plan(&self.cx, invocation);
        if plan == Plan::Node {
            return self.run_on_node(session, call);
        }
        if invocation.command.is_write {
            session.wrote = u64::MAX;
        }
        if plan == Plan::Script && scripts::misses_code(self, session, invocation) {
            session.wants_pending = call.wanted;
            return;
        }
        let can_be_deferred = match plan {
            Plan::Group(_) => true,
            Plan::Split => !many_keys::needs_batches(invocation) && !invocation.command.may_wait,
            Plan::Atomic => !has_many_keys(invocation),
            Plan::Script => !scripts::declares_no_keys(invocation),
            Plan::Node | Plan::Blocking | Plan::NoKeys | Plan::Keyspace => false,
        };
        if !can_be_deferred
            && pipeline::is_sequenced(&self.cx)
            && pipeline::must_wait(&mut self.cx, call, plan)
        {
            return session.run_later(call.wanted);
        }
        match plan {
            Plan::Script => {
                let is_lower_case = invocation.args.at(0)[0].is_ascii_lowercase();
                self.cx.io.outbox(call.conn).has_lower_case_scripts = is_lower_case;
                scripts::run(self, session, call);
                if session.subscribed.is_any() {
                    self.cx.io.outbox(call.conn).hold_messages();
                }
            }
            Plan::Blocking if blocking::begin(self, session, call) => {}
            Plan::Blocking => self.run_now(call),
            Plan::Keyspace if self.flushes_indexes(session, invocation) => {
                let args = OwnedArgs::copy_of(&invocation.args);
                session.pending = Some(Pending::FlushWithIndexes(invocation.database, args));
                session.wants_pending = call.wanted;
            }
            Plan::Keyspace => self.run_on_keyspace(session, call),
            _ if can_be_deferred
                && pipeline::takes(&mut self.cx, call, plan, ScriptFacts::default()) => {}
            _ => self.execute(call, plan),
        }
        pipeline::update_session(&mut self.cx, session, call.conn);
    }

    /// Plans and runs a command on named keys that is no script, does not block, and is not deferred.
    pub(crate) fn run_now(&mut self, call: &ClientCall) {
        if !many_keys::try_local_keys(self, call) {
            self.execute(call, planner::plan_data(&self.cx, &call.invocation));
        }
    }

    /// Carries out `Plan::Keyspace`.
    pub(super) fn run_on_keyspace(&mut self, session: &Session, call: &ClientCall) {
        match call.invocation.command.command.spread {
            Spread::Everywhere(merge) => {
                observe::audit_flush(&self.cx, session, &call.invocation);
                spread::everywhere(self, call, merge);
            }
            Spread::Cursor => scan::rounds::run(self, call),
            _ => random_key::run(self, call),
        }
    }

    /// Carries out the plan of a command on named keys.
    pub(crate) fn execute(&mut self, call: &ClientCall, plan: Plan) {
        let invocation = &call.invocation;
        match plan {
            Plan::NoKeys => scratch::run_without_keys(self, call),
            Plan::Group(group) => {
                self.execute_on_group(call, group, reader_of_group(self, call, group), None)
            }
            Plan::Atomic => gather::run(self, call),
            Plan::Split if invocation.command.command.spread == Spread::EachStream => {
                if let Err(error) = streams::check(&invocation.call(self.cx.now()), true) {
                    return self.cx.answer_error(call.conn, call.wanted, error.text());
                }
                let target = self.cx.io.target_of(call);
                self.cx.io.hold_next(&target);
                planner::send(self, invocation, plan, target);
            }
            plan => {
                let target = self.cx.io.target_of(call);
                planner::send(self, invocation, plan, target);
            }
        }
    }

    /// `key` is the command's only key, if its lookup has begun.
    #[inline(always)]
    fn execute_on_group(
        &mut self,
        call: &ClientCall,
        group: GroupId,
        reader: Option<Reader>,
        key: Option<BegunLookup>,
    ) {
        match reader {
            Some(Reader::Here(place)) => self.read(call, place, key),
            Some(Reader::OtherWorker) => self.read_on_worker(call, group),
            None => {
                let target = self.cx.io.target_of(call);
                match key {
                    Some(_) => self.ask(&call.invocation, group, key, target),
                    None => self.send(&call.invocation, group, target),
                }
            }
        }
    }

    #[inline(always)]
    fn read(&mut self, call: &ClientCall, place: usize, key: Option<BegunLookup>) {
        let (cx, invocation) = (&mut self.cx, &call.invocation);
        cx.count(Path::LocalRead);
        if cx.io.outbox(call.conn).is_waiting() {
            let target = cx.io.target_of(call);
            return self.read_for(invocation, place, key, target);
        }
        let (command, database) = (invocation.command, invocation.database);
        let (seed, now, proto) = (cx.rng.next_u64(), cx.now(), invocation.caller.proto);
        let read = cx.groups[place].read_call(invocation.args, database, now, seed, proto);
        let out = &mut cx.io.outbox(call.conn).out;
        let mark = out.len();
        if cx.groups[place].read_at(command, &read, key.zip(command.single_key), out) {
            return cx.io.end_reply(call, mark);
        }
        let pending = PendingCommand::read(cx.io.target_of(call), command, database);
        cx.groups[place].offload_read(pending, &read, &mut cx.io);
        large_reads::start_queued(self);
    }

    /// Reads the applied state now, for a reply that cannot go straight to its connection.
    #[inline(never)]
    pub(super) fn read_for(
        &mut self,
        invocation: &Invocation,
        place: usize,
        key: Option<BegunLookup>,
        target: ReplyTo,
    ) {
        let (cx, command, args) = (&mut self.cx, invocation.command, invocation.args);
        let (seed, now, database) = (cx.rng.next_u64(), cx.now(), invocation.database);
        let (group, mut out) = (&mut cx.groups[place], cx.io.buffers.take());
        let read = group.read_call(args, database, now, seed, target.proto);
        let pending = PendingCommand::read(target, command, database);
        let is_answered = group.read_at(command, &read, key.zip(command.single_key), &mut out);
        match is_answered {
            true => cx.io.reply(&pending, &args, &out),
            false => group.offload_read(pending, &read, &mut cx.io),
        }
        cx.io.buffers.give_back(out);
        cx.flush_wanted |= target.worker != cx.number;
        if !is_answered {
            large_reads::start_queued(self);
        }
    }

    #[inline(never)]
    fn read_on_worker(&mut self, call: &ClientCall, group: GroupId) {
        let request = Forwarded::new(&call.invocation, group, self.cx.io.target_of(call));
        self.task(self.cx.worker_of(group), move |there| {
            let (invocation, at) = (request.invocation(), request.command.single_key);
            match at.and_then(|at| KeyLookup::readable(there, &invocation, at)) {
                Some(key) => {
                    there.cx.count(Path::LocalRead);
                    there.read_for(&invocation, key.place, None, request.target);
                }
                None => there.run_forwarded(&request),
            }
        });
    }

    /// Whether a write only has to be appended to the group's entry: the group is led here, and
    /// there are no locks, no held commands and no blocked clients to consider.
    #[inline(always)]
    pub(super) fn accepts_writes_at_once(&self, place: usize, group: GroupId) -> bool {
        self.accepts_writes(place, group)
            && !self.cx.groups[place].is_locked()
            && !self.blocking.is_used()
    }

    #[inline(always)]
    fn accepts_writes(&self, place: usize, group: GroupId) -> bool {
        self.cx.groups[place].leads() && !self.forwarding.has_waiting(group)
    }

    /// Whether a command for a group of this worker runs on this node, or must be forwarded.
    pub(super) fn runs_here(&self, invocation: &Invocation, place: usize, group: GroupId) -> bool {
        match invocation.command.is_write {
            true => self.accepts_writes(place, group),
            false => self.local_read(place, group) != LocalRead::No,
        }
    }

    /// Runs a command on a group that is led here, or queues it while its keys are locked.
    pub(super) fn join_when_free(
        &mut self,
        invocation: &Invocation,
        group: GroupId,
        target: ReplyTo,
    ) {
        let place = self.cx.place(group);
        if invocation.command.command.flags.has(Flags::PROTOCOL) {
            steps::track_locks(self, place);
        }
        let cx = &mut self.cx;
        if !cx.groups[place].is_locked() || steps::admit(cx, invocation, group, target) {
            self.join_turn(invocation, place, None, target);
        }
    }

    /// At the leader: runs a command that may block, wraps another, or reads the Raft group's state.
    #[cold]
    pub(super) fn run_special(&mut self, invocation: &Invocation, group: GroupId, target: ReplyTo) {
        let (command, args) = (invocation.command.command, &invocation.args);
        let waits = command.waits.filter(|waits| waits.is_wanted(args));
        match waits.zip(WaiterId::of(&target)) {
            Some((waits, id)) => blocking::enqueue(self, invocation, group, waits, id, target),
            None if command.name == SEARCH_PART => {
                search::serve::answer(self, invocation, group, target)
            }
            None if matches!(command.run, Run::Group) => {
                let place = self.cx.place(group);
                blocking::wait_replicas::answer(self, args, place, target);
            }
            None if command.name == "RF.DELEGATE" => contention::accept(self, invocation, target),
            None => self.join_when_free(invocation, group, target),
        }
    }

    /// Adds a command to the turn of the group at `place`, which this node leads.
    pub(super) fn join_turn(
        &mut self,
        invocation: &Invocation,
        place: usize,
        key: Option<BegunLookup>,
        target: ReplyTo,
    ) {
        let (command, args, database) = (invocation.command, &invocation.args, invocation.database);
        let id = self.identity_of(command, &target);
        let was_idle = self.cx.groups[place].is_idle();
        self.cx.io.stats.changes.add(u64::from(command.is_write));
        self.cx.count(Path::Leader);
        let group = &mut self.cx.groups[place];
        let added = if !command.is_write {
            group.turn.queue_read(database, args, command, target)
        } else if command.is_writing_script
            || command.may_log_scripts && command.command.name == EXEC_CONFINED
        {
            group.queue_script(id, database, args, command, target)
        } else {
            let hash = key.map(|key| key.hash);
            let added = group.queue_write_once(id, database, args, command, hash, target);
            if let Some(arrival) = self.cx.turn.arrival.as_ref().filter(|_| added.is_ok()) {
                group.turn.note_arrival(arrival, args);
            }
            added
        };
        match added {
            Ok(bytes) => self.mark_dirty(place, was_idle, bytes),
            Err(error) => return self.cx.complete_error(target, error.text()),
        }
        if self.blocking.is_used() && command.is_write {
            blocking::after_write(self, invocation, self.cx.groups[place].id, &target);
        }
    }

    /// Runs a command that another worker or node has admitted.
    pub(super) fn run_for_other(
        &mut self,
        invocation: &Invocation,
        group: GroupId,
        target: ReplyTo,
    ) {
        let command = invocation.command;
        if self.lacks_room(invocation) {
            if command.command.name == EXEC_CONFINED && self.cx.has(Capability::NO_ROOM_REPLIES) {
                return self.cx.io.complete(target, NO_ROOM);
            }
            let is_exec = command.command.keys_within.is_some();
            let error = if is_exec { EXEC_OOM } else { OOM };
            self.cx.io.stats.cache.count_error(invocation.database);
            return self.cx.complete_error(target, error);
        }
        match command.command.is_scripting() {
            true => scripts::run_forwarded(self, invocation, group, target),
            false => self.ask(invocation, group, None, target),
        }
    }

    /// The identity of a write that another node has forwarded.
    #[inline]
    fn identity_of(&self, command: &Registered, target: &ReplyTo) -> Option<WriteId> {
        let waiter = match target.waiter {
            Waiter::Blocked(number) => self.blocking.waiters.waiter_of(number)?,
            waiter => waiter,
        };
        let request = waiter.session_request()?;
        is_recorded(command).then(|| request.id())
    }
}

impl Dispatcher for Worker {
    #[inline(always)]
    fn cx(&self) -> &Context {
        &self.cx
    }

    #[inline(always)]
    fn cx_mut(&mut self) -> &mut Context {
        &mut self.cx
    }

    fn send(&mut self, invocation: &Invocation, group: GroupId, target: ReplyTo) {
        match self.cx.worker_of(group) == self.cx.number {
            true => self.ask(invocation, group, None, target),
            false => self.hand_over(Forwarded::new(invocation, group, target)),
        }
    }

    fn hand_over(&mut self, forwarded: Forwarded) {
        let (cx, target) = (&mut self.cx, forwarded.target);
        let to = cx.worker_of(forwarded.group);
        if to == cx.number {
            return self.run_forwarded(&forwarded);
        }
        let held = cx.shared.busy_scripts.held_for(to);
        let is_client = matches!(target.waiter, Waiter::Client { .. });
        if is_client && held.is_some_and(|held| cx.shared.exceeds_busy_threshold(held)) {
            return cx.complete_error(target, SCRIPT_RUNS);
        }
        cx.io.outgoing[usize::from(to)].push(Message::Run(forwarded));
        cx.flush_wanted = true;
    }

    /// The general path: every command for a group passes here, unless a shortcut has run it.
    fn ask(
        &mut self,
        invocation: &Invocation,
        group: GroupId,
        key: Option<BegunLookup>,
        target: ReplyTo,
    ) {
        let (command, place) = (invocation.command, self.cx.place(group));
        let is_step = command.command.flags.has(Flags::PROTOCOL);
        if is_step {
            steps::track_locks(self, place);
        }
        if !self.runs_here(invocation, place, group) {
            if is_step {
                steps::on_step_held(&mut self.cx, place, invocation);
            }
            return forward::submit(self, invocation, group, target);
        }
        if key.is_none() && is_misrouted(&self.cx, invocation, group, &target) {
            return self.reroute(invocation, group, target);
        }
        if command.is_special {
            return self.run_special(invocation, group, target);
        }
        if let Some(error) = is_step
            .then(|| self.refusal_of_run(invocation, group))
            .flatten()
        {
            return self
                .cx
                .io
                .complete(target, format!("-{error}\r\n").as_bytes());
        }
        let cx = &mut self.cx;
        if cx.groups[place].is_locked() && !steps::admit(cx, invocation, group, target) {
            return;
        }
        let is_noop = invocation.args.len() >= command.may_idle_from
            // If a reply without a record is lost, its write looks as if it had yet to run.
            && (self.identity_of(command, &target).is_none() && !self.cx.io.follows_others(&target)
                || planted!(NoOpNotLogged))
            && self.local_read(place, group) == LocalRead::Now
            && noop_writes::answer_target(&mut self.cx, invocation, place, key, target);
        if !is_noop {
            self.join_turn(invocation, place, key, target);
        }
    }

    fn run_forwarded(&mut self, forwarded: &Forwarded) {
        let (group, target) = (forwarded.group, forwarded.target);
        if target.worker != self.cx.number && self.forwarding.origins.was_refused(&target, group) {
            return forward::inbound::refuse(self, target, group);
        }
        self.run_for_other(&forwarded.invocation(), group, target);
    }

    #[inline(always)]
    fn local_read(&self, place: usize, group: GroupId) -> LocalRead {
        let (replica, now) = (&self.cx.groups[place], self.cx.monotonic());
        local_read(replica, group, &self.raft.healing, &self.forwarding, now)
    }

    #[inline(always)]
    fn may_read_key(&self, place: usize, key: KeyToRead) -> bool {
        let (group, now) = (&self.cx.groups[place], self.cx.monotonic());
        // Only a leader publishes key-miss events.
        may_read_key(group, key, &self.raft.healing, &self.forwarding, now)
            && (!self.cx.events.misses || group.leads())
    }

    #[inline]
    fn mark_dirty(&mut self, place: usize, was_idle: bool, bytes: usize) {
        let cx = &mut self.cx;
        if was_idle {
            cx.turn.dirty.push(place);
            cx.groups[place].turn.begin(cx.io.last_reading());
        }
        cx.flush_wanted = true;
        cx.turn.bytes += bytes;
        // Replicas keep a long value in its entry if nothing follows it. That is not worth an fsync.
        let is_long = bytes > COPIED_BYTES_MAX
            && cx.groups[place].turn.has_long_value()
            && !cx.log.sync_always;
        let must_end = cx.turn.bytes > cx.turn.bytes_max || is_long || cx.log.write_error.is_some();
        if must_end && !cx.turn.is_held {
            self.end_full_turn();
        }
    }

    fn flush(&mut self) -> bool {
        Worker::flush(self)
    }

    #[inline]
    fn admits_growth(&mut self, database: u16) -> bool {
        let has_room = has_room(self, Some(database));
        self.expect_growth();
        has_room
    }
}
