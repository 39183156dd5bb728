//! The state machine: applies committed entries to a group's data.

use super::scratch::RECORDED_EXEC_BYTES_MAX;
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::replica::{EntryKind, MembershipChange};
use ringfort_cluster::topology::Topology;
use ringfort_cluster::{codec, Batch, LogEntry, Old, Stamp, Term};
use ringfort_commands::events::run_write;
use ringfort_commands::internal::sessions::ANCHOR;
use ringfort_commands::internal::{trial, uploads};
use ringfort_commands::steps::{put_serial, Answer, Step, StepKind, ABORTED, COMMITTED, STAGED};
use ringfort_commands::{scripting, tally, Call, CommandError, CommandResult, Run};
use ringfort_protocol::{Args, OwnedArgs, Proto, Reply, ReplyLimit};
use ringfort_store::{
    reach_values, zero_copy_scope, RedoNumber, Rng, Timestamp, WriteRun, REACHED_TOGETHER,
};

use super::large_apply::{Hindrance, Progress, Work};
use super::pending::{self, Commands, PendingCommand};
use super::split::split_in;
use super::verdicts::{runs_scripts, ScriptCommand};
use super::{once, GroupReplica, InFlight, ReplySink};
use crate::capability::Capability;
use crate::request::identity::SKIPPED;
use crate::request::look_ahead::{look_ahead, LookupStep};

/// An entry that is being applied.
struct Applying<'a> {
    entry: &'a [u8],
    stamp: Stamp,
    semantics: u16,
    /// The arguments of the reads that run between its writes.
    reads: &'a [u8],
    /// It was proposed here, so its commands get replies.
    is_local: bool,
    term: Term,
    is_prefetched: bool,
    progress: Progress,
}

impl Applying<'_> {
    /// `count` is the number of published messages before the command that has just run.
    #[inline]
    fn note_messages_since(&self, count: usize, replies: &mut impl ReplySink) {
        if self.is_local && scripting::published_count() > count {
            replies.note_published();
        }
    }

    /// The seed of the next write.
    #[inline(always)]
    fn seed(&self) -> u64 {
        let step = self.progress.writes.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let seed = self.stamp.seed.wrapping_add(step);
        match !Old::SeedsOverlap.is_in(self.semantics) {
            true => Rng::new(seed).next_u64(),
            false => seed,
        }
    }
}

impl GroupReplica {
    /// Applies a committed entry: on leaders, on followers and in a replay. Returns false if the
    /// entry is paused; [`GroupReplica::resume`] or [`GroupReplica::take_decided`] then returns it.
    ///
    /// # Panics
    /// If the entry cannot be decoded. Its checksum was verified, so that is a bug, and continuing
    /// would let replicas diverge.
    pub fn apply(&mut self, entry: &LogEntry, replies: &mut impl ReplySink) -> bool {
        if self.pauses.current.is_some() && self.queue_if_paused(entry) {
            return false;
        }
        // Invariant 9: no gap, no repeat.
        let (index, last) = (entry.index, self.applied.0);
        assert!(index == last.next(), "invariant 9: {index} after {last}");
        if self.is_deposed() {
            self.check_deposed(entry.term, replies);
        }
        if entry.kind == EntryKind::Membership {
            // The driver passes the change to the replica, which computes the same membership.
            let change: MembershipChange =
                codec::decode(&entry.data).expect("a committed change can be read");
            if let Some(next) = self.membership.after(&change) {
                self.membership = next;
            }
        }
        let split = split_in(entry);
        let is_plain = split.is_none() && self.pauses.current.is_none();
        self.changes.begin_entry(index, is_plain);
        if let Some(split) = split {
            self.apply_split(entry, split);
        } else if entry.kind == EntryKind::Commands && self.frozen_for().is_some() {
            self.apply_while_frozen(entry, replies);
        } else if entry.kind == EntryKind::Commands && !self.apply_batch(entry, replies) {
            return false;
        }
        self.applied = (entry.index, entry.term);
        true
    }

    /// The leader has handed its keys to the target already, so this replica's must not be seen or changed.
    #[cold]
    fn apply_while_frozen(&mut self, entry: &LogEntry, replies: &mut impl ReplySink) {
        let keys = self.databases.without_keys();
        let is_applied = self.apply_batch(entry, replies);
        assert!(is_applied, "a group without keys has no large write");
        self.databases.restore_keys(keys);
    }

    fn apply_batch(&mut self, entry: &LogEntry, replies: &mut impl ReplySink) -> bool {
        let _zero_copy = zero_copy_scope(&entry.data);
        let (turn, progress) = match (self.pauses.current.take(), self.proposals.in_flight.front())
        {
            (Some(paused), _) => self.finish_large_write(*paused, replies),
            (None, Some(first)) if first.index == entry.index => {
                (self.proposals.in_flight.pop_front(), Progress::default())
            }
            (None, _) => (None, Progress::default()),
        };
        let data = &entry.data[..];
        let batch = || Batch::decode(data).expect("a committed entry can be read");
        let (stamp, semantics) = match &turn {
            Some(turn) => (turn.stamp, turn.semantics),
            None => (batch().stamp(), batch().semantics()),
        };
        self.use_semantics(semantics);
        self.applied_clock = self.applied_clock.max(Timestamp(stamp.clock_ms));
        self.clock.advance_to(self.applied_clock);
        let mut applying = Applying {
            entry: data,
            stamp,
            semantics,
            reads: &[],
            is_local: turn.is_some(),
            term: entry.term,
            is_prefetched: false,
            progress,
        };
        let Some(mut turn) = turn else {
            let _counted_by_the_leader = tally::uncounted();
            let (mut large, own_messages) = (None, scripting::published_count());
            pending::in_chunks(&batch(), applying.progress.writes, |cursor, chunk| {
                let has_more = chunk.decode(cursor, data, &self.databases);
                let run = || self.run_commands(chunk, &mut applying, replies);
                large = ringfort_store::with_uncounted_lookups(run);
                has_more && large.is_none()
            });
            // The node that proposed the entry publishes its messages.
            drop(scripting::take_published_after(own_messages));
            let progress = Progress::after(applying.progress.writes, 0);
            return large.is_none_or(|(_, why)| self.pause(entry, why, None, progress));
        };
        debug_assert!(turn.commands.are_in(&batch()) && batch().stamp() == stamp);
        (applying.reads, applying.is_prefetched) = (&turn.reads, turn.is_prefetched);
        applying.progress.attached = std::mem::take(&mut turn.attached);
        applying.progress.attached.reverse();
        if let Some((at, why)) = self.run_commands(&mut turn.commands, &mut applying, replies) {
            let progress = Progress::after(applying.progress.writes, at);
            turn.attached = applying.progress.attached;
            turn.attached.reverse();
            return self.pause(entry, why, Some(turn), progress);
        }
        self.finish_turn(turn, replies);
        true
    }

    /// All commands of a turn have run.
    #[inline(always)]
    fn finish_turn(&mut self, turn: InFlight, replies: &mut impl ReplySink) {
        self.scratch.shrink();
        let list = &turn.commands.list;
        // The node's own writes say nothing about the latency of clients.
        if list.iter().any(PendingCommand::is_awaited) {
            replies.answered(turn.began_at, list.len());
        }
        for later in &turn.later {
            self.run_reads(later, replies);
        }
        self.turn.reuse(turn.commands);
    }

    /// Advances the lookups of the first commands in flight by one step. The worker applies several
    /// groups in a row, and prefetches for the next ones.
    pub fn look_up_turn(&mut self, step: LookupStep) {
        if let Some(turn) = self.proposals.in_flight.front_mut() {
            let first = turn.commands.list.iter_mut().take(step.ahead());
            first.for_each(|pending| pending.look_up(&self.databases, step));
            turn.is_prefetched = true;
        }
    }

    /// Prefetches what the next commands will touch inside their values.
    #[inline]
    fn prefetch_values(&self, commands: &Commands, from: usize, applying: &Applying) {
        let next = commands.list[from..].iter().take(REACHED_TOGETHER);
        let next = next.filter(|pending| pending.command.reaches_far && pending.hash != 0);
        if next.clone().nth(1).is_some() {
            reach_values(next.filter_map(|pending| {
                let (at, begun) = pending.key()?;
                let args = match pending.is_read {
                    true => pending.args_in(applying.reads, &commands.reads),
                    false => pending.args_in(applying.entry, &commands.writes),
                };
                let keyspace = self.databases.keyspace(pending.database);
                Some((keyspace, args.get(at)?, begun))
            }));
        }
    }

    /// Runs commands in order. Stops at one that cannot be applied now, and returns its position.
    fn run_commands(
        &mut self,
        commands: &mut Commands,
        applying: &mut Applying,
        replies: &mut impl ReplySink,
    ) -> Option<(usize, Hindrance)> {
        let elements_max = replies.writes_elements_max();
        self.scratch.limits = applying.is_local.then(|| replies.reply_limits());
        let writes_before = applying.progress.writes;
        for at in applying.progress.at..commands.list.len() {
            let advance = |it: &mut PendingCommand, step| it.look_up(&self.databases, step);
            look_ahead(&mut commands.list, at, applying.is_prefetched, advance);
            if at % REACHED_TOGETHER == 0 {
                self.prefetch_values(commands, at, applying);
            }
            let pending = &commands.list[at];
            if pending.is_read {
                let args = pending.args_in(applying.reads, &commands.reads);
                self.run_read(pending, &args, applying.stamp, at, replies);
                continue;
            }
            let run = self.databases.sessions.run();
            if run.is_some_and(|run| !self.databases.sessions.admits(run.first)) {
                self.databases.sessions.advance();
                applying.progress.writes += 1;
                if applying.is_local {
                    replies.answer(pending, SKIPPED);
                }
                continue;
            }
            let call = Call {
                args: pending.args_in(applying.entry, &commands.writes),
                now: self.applied_clock,
                seed: applying.seed(),
                database: pending.database,
                proto: run.map_or(pending.target.proto, |run| match run.is_resp3 {
                    true => Proto::Resp3,
                    false => Proto::Resp2,
                }),
                semantics: applying.semantics,
            };
            let is_older = !Capability::HASHES_EXPIRE.is_in(applying.semantics);
            self.databases.show_emptied_hashes(is_older);
            // Keys that the write changes get a version that is never 0.
            let has_versions = !Old::KeysHaveNoVersions.is_in(applying.semantics);
            (self.databases).use_version(if has_versions {
                (call.seed as u32).max(1)
            } else {
                0
            });
            if runs_scripts(pending.command, &call.args) {
                let leads = self.replica.is_leader() && self.replica.term() == applying.term;
                let command = ScriptCommand {
                    position: applying.progress.writes,
                    is_proposer: applying.is_local && leads,
                    is_local: applying.is_local,
                    decided: applying.progress.decided.take(),
                };
                let messages = scripting::published_count();
                let whole = match self.run_script(pending, &call, command, replies) {
                    Ok(whole) => whole,
                    Err(undecided) => return Some((at, Hindrance::Script(undecided))),
                };
                let args = whole.as_ref().map_or(call.args, OwnedArgs::as_args);
                self.scratch
                    .end_scripts(&self.databases, pending.command, &call);
                applying.note_messages_since(messages, replies);
                self.finish_write(pending, &args, run, applying, replies);
                continue;
            }
            if pending.command.is_assembly {
                match self.run_uploaded(pending, &call, applying, replies) {
                    Some(work) => return Some((at, Hindrance::Write(work))),
                    None => continue,
                }
            }
            let is_packed = pending.command.command.keys_within.is_some();
            let messages =
                (is_packed || pending.command.step.is_some()).then(scripting::published_count);
            match applying.progress.attached.pop_if(|it| it.0 == at) {
                Some((_, values)) => self.run_with(pending, &call, values),
                None if is_packed && is_exec(pending, &call) => self.run_exec(pending, &call),
                None if self.run_write(pending, &call, elements_max) => {}
                None if pending.is_atomic => _ = self.run_write(pending, &call, usize::MAX),
                None => return Some((at, Hindrance::Write(self.large_work(pending, &call)))),
            }
            if let Some(messages) = messages {
                applying.note_messages_since(messages, replies);
            }
            self.finish_write(pending, &call.args, run, applying, replies);
            if replies.awaits_anchors() && commands.list[at].command.command.name == ANCHOR {
                self.run_anchored(call.arg(1), applying.stamp, replies);
            }
        }
        (self.load).count_writes(applying.progress.writes - writes_before);
        None
    }

    /// Runs the write that an RF.ASSEMBLE stands for, or returns its work if it is a large write.
    #[cold]
    fn run_uploaded(
        &mut self,
        logged: &PendingCommand,
        call: &Call,
        applying: &mut Applying,
        replies: &mut impl ReplySink,
    ) -> Option<Work> {
        let run = self.databases.sessions.run();
        let Some((command, bytes, spans)) = uploads::assemble(&mut self.databases, &call.args)
        else {
            self.run_write(logged, call, usize::MAX);
            self.finish_write(logged, &call.args, run, applying, replies);
            return None;
        };
        crate::os::reached("uploads assembled", 1);
        let (pending, bytes) = (PendingCommand { command, ..*logged }, bytes.into());
        let (_zero_copy, args) = (zero_copy_scope(&bytes), Args::new(&bytes, &spans));
        let call = Call { args, ..*call };
        if !self.run_write(&pending, &call, replies.writes_elements_max()) {
            let mut work = self.large_work(&pending, &call);
            work.upload = Some(bytes);
            return Some(work);
        }
        self.finish_write(&pending, &args, run, applying, replies);
        None
    }

    /// Passes on the reply in `scratch`, and the events of the write that has just run. `run` is the one that it belongs to.
    #[inline(always)]
    fn finish_write(
        &mut self,
        pending: &PendingCommand,
        args: &Args,
        run: Option<WriteRun>,
        applying: &mut Applying,
        replies: &mut impl ReplySink,
    ) {
        applying.progress.writes += 1;
        (self.changes).note_write(pending.command, args, &self.databases);
        if let Some(run) = run {
            once::record(
                &mut self.databases.sessions,
                run.first,
                (pending.command, applying.semantics),
                self.scratch.recorded(),
                self.applied_clock,
            );
        }
        self.scratch.is_incomplete = false;
        let pending = applying.is_local.then_some(pending);
        if self.databases.is_heard() {
            self.collect_propagated();
            replies.heard(pending, self.databases.take_key_events(None));
        }
        if let Some(pending) = pending {
            self.scratch.send(pending, args, replies);
        }
    }

    #[inline]
    pub(super) fn collect_propagated(&mut self) {
        (self.propagation).collect(&mut self.databases, self.applied_clock, self.semantics);
    }

    /// Runs a transaction without scripts. Its large reads are held, and a session records only a short reply.
    fn run_exec(&mut self, pending: &PendingCommand, call: &Call) {
        let is_recorded = self.databases.sessions.run().is_some();
        let recorded_bytes = usize::from(is_recorded) * RECORDED_EXEC_BYTES_MAX;
        let limit = (self
            .scratch
            .limit_for_client(&self.databases, pending.command, call))
        .at_least(recorded_bytes);
        let holding = self
            .scratch
            .limits
            .map(|it| it.holding(call.seed, false, limit));
        let mut run = || _ = self.run_limited(pending, call, usize::MAX, limit);
        if let Some(mut holding) = holding {
            holding.built_bytes = holding.built_bytes.max(recorded_bytes);
            let reads = holding.during(run);
            self.scratch.hold(call.seed, reads);
        } else {
            run();
        }
        self.scratch.end_transaction();
    }

    /// Runs a write and leaves its reply in `scratch`. Returns false, having changed nothing, if it
    /// would process more than `elements_max` elements.
    #[inline(always)]
    pub(super) fn run_write(
        &mut self,
        pending: &PendingCommand,
        call: &Call,
        elements_max: usize,
    ) -> bool {
        let limit = self
            .scratch
            .limit_of_write(&self.databases, pending.command, call);
        self.run_limited(pending, call, elements_max, limit)
    }

    #[inline(always)]
    fn run_limited(
        &mut self,
        pending: &PendingCommand,
        call: &Call,
        elements_max: usize,
        limit: ReplyLimit,
    ) -> bool {
        self.scratch.reply.clear();
        let mut reply = Reply::new(&mut self.scratch.reply, call.proto);
        reply.limit_to(limit);
        let command = pending.command.command;
        let (untouched, mut reads) = (pending.target.untouched, Vec::new());
        if untouched {
            self.databases
                .set_untouched(command.run.only_database(call.database), true);
        }
        let mut events = Vec::new();
        let result = match command.run {
            Run::Write(run) => {
                reply = reply.expecting_up_to(elements_max);
                let run = (command, run);
                let keyspace = self.databases.keyspace_mut(call.database);
                match pending.key() {
                    Some((key, begun)) => keyspace.expect(call.arg(key), begun, |keyspace| {
                        run_write(run, keyspace, call, &mut reply)
                    }),
                    None => run_write(run, keyspace, call, &mut reply),
                }
            }
            Run::Databases(_)
                if planted!(FenceNotRaised)
                    && super::steps::finds_no_vote(&self.databases, call) =>
            {
                reply.raw(ABORTED);
                Ok(())
            }
            Run::Databases(run) => {
                // Transaction steps know their size before any change; scripts and EXEC do not.
                let is_step = pending.command.step.is_some();
                if is_step {
                    reply = reply.expecting_up_to(elements_max);
                    self.late_replies.before_step(&mut self.databases, call);
                    self.changes.note_step(&call.args, &self.databases);
                }
                let result = run(&mut self.databases, call, &mut reply);
                let is_awaited = is_step && pending.is_awaited() && reply.since(0) == STAGED;
                if is_awaited && Step::of(&call.args).is_some_and(|it| it.1.wants_replies()) {
                    reply = reply.expecting_up_to(usize::MAX);
                    reply.rewind(0);
                    let data_bytes = self.databases.keyspace(call.database).bytes();
                    let limits = self.scratch.limits.unwrap_or_default();
                    let limit = limits.of_transaction(data_bytes);
                    reply.limit_to(limit);
                    let mut write =
                        || events = trial::write_replies(&mut self.databases, call, &mut reply);
                    if self.scratch.limits.is_some() && Capability::HELD_READS.is_in(call.semantics)
                    {
                        reads = limits.holding(call.seed, true, limit).during(write);
                    } else {
                        write();
                    }
                } else if is_step && reply.since(0) == COMMITTED {
                    if let Some(replies) = self.late_replies.wanted_by(call) {
                        reply.rewind(0);
                        reply.raw(replies);
                    }
                }
                result
            }
            Run::Meta => apply_meta(self.meta.as_deref_mut(), call, &mut reply),
            // Invariant 4: a replica must not skip what another one runs.
            _ => panic!("invariant 4: {} in a log entry is no write", command.name),
        };
        let is_large = result == Err(CommandError::TooLong);
        if let Err(error) = result {
            reply.rewind(0);
            error.write(&mut reply);
        }
        self.scratch.is_incomplete = reply.finish(0);
        if !reads.is_empty() {
            self.scratch.hold(call.seed, reads);
        }
        if matches!(
            pending.command.step,
            Some(StepKind::Stage | StepKind::Resolve)
        ) && Capability::REDONE_PARTS.is_in(call.semantics)
            && Answer::of(&self.scratch.reply) == Answer::Data
        {
            let serial = self.databases.redo_number(RedoNumber::LastVote);
            self.scratch.reply.append(&mut events);
            put_serial(serial, &mut self.scratch.reply);
        }
        if untouched {
            self.databases
                .set_untouched(command.run.only_database(call.database), false);
        }
        !is_large
    }
}

/// Whether [`GroupReplica::run_exec`] applies to a command without scripts.
fn is_exec(pending: &PendingCommand, call: &Call) -> bool {
    matches!(pending.command.command.name, "RF.EXEC" | "RF.EXECFREE")
        && Capability::HELD_READS.is_in(call.semantics)
}

/// Applies a command of the meta group. Replies with the new epoch and whether anything changed.
fn apply_meta(topology: Option<&mut Topology>, call: &Call, reply: &mut Reply) -> CommandResult {
    let topology = topology.ok_or_else(|| CommandError::new("ERR not the meta group"))?;
    let command = MetaCommand::decode(call.arg(1))
        .map_err(|error| CommandError::new(format!("ERR {error}")))?;
    let done =
        (topology.apply(&command)).map_err(|error| CommandError::new(format!("META {error}")))?;
    reply.array(2);
    reply.int(done.epoch.0 as i64);
    reply.int(i64::from(done.changed));
    Ok(())
}
