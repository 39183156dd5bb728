//! The entry point for clients' requests: [`Worker::run_part`] runs one part of a pipeline.

use ringfort_commands::acl::DEFAULT_USER;
use ringfort_commands::items::FLUSH_ONCE;
use ringfort_commands::{login_in, Flags, Host, Registered, Session, SessionChecks};
use ringfort_protocol::{Args, OwnedArgs, Span};

use super::admission::UncheckedCall;
use super::turn::TURN_BYTES_MAX;
use super::Worker;
use crate::clients::{Client, OpenConn};
use crate::dispatch::fast_path::FastPath;
use crate::membership::delayed_flush::FLUSH_OVERDUE;
use crate::membership::lease::{Need, NO_LEASE};
use crate::membership::Passage;
use crate::notify::monitor::report_command;
use crate::request::caller::Caller;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::request::look_ahead::{first_steps, look_up, LookupStep};
use crate::request::reader::PreparedCommand;
use crate::request::rewrite::rewritten;
use crate::request::{PartStop, PipelinePart};
use crate::scripting::scripts;

impl Worker {
    /// Runs the requests of a part in order. Returns how many it ran, and why it stopped early.
    pub fn run_part(
        &mut self,
        session: &mut Session,
        conn: &OpenConn,
        client: &Client,
        part: &mut PipelinePart,
    ) -> (usize, Option<PartStop>) {
        let (reader, version) = (&self.cx.reader, self.cx.reader.map.version());
        if (part.requests.first()).is_some_and(|it| it.prepared.map_version != version) {
            (part.requests.iter_mut()).for_each(|it| reader.relocate(&mut it.prepared));
        }
        // Copying large arguments can take long, also when EXEC finds them queued.
        if part.input.len() > TURN_BYTES_MAX || session.queue.is_some() {
            self.cx.execution.begin(self.cx.monotonic(), None);
        }
        let (ran, stop) = self.run_until_stop(session, conn, client, part);
        self.cx.execution.end();
        self.sampler.time_part(&self.cx, conn.key(), part, ran);
        let (mut commands, mut writes) = (0, 0);
        for command in part.requests[..ran]
            .iter()
            .filter_map(|it| it.prepared.command)
        {
            commands += usize::from(command.runs_on_groups);
            writes += usize::from(command.is_write);
        }
        (self.cx.io.stats).count_traffic(session.is_cluster, commands, writes);
        (ran, stop)
    }

    #[inline(always)]
    fn run_until_stop(
        &mut self,
        session: &mut Session,
        conn: &OpenConn,
        client: &Client,
        part: &mut PipelinePart,
    ) -> (usize, Option<PartStop>) {
        first_steps(part.requests, usize::MAX, |request, step| {
            self.prefetch(session, &mut request.prepared, step);
        });
        self.sampler.sample_part(&self.cx, session, part);
        self.cx.io.client_database = session.database;
        let count = part.requests.len();
        // A master's slots are normally in one group.
        let one_group_from = match self.cx.io.is_one_group || session.is_cluster {
            true => 0,
            false => one_group_from(part),
        };
        // The requests before this one are known to pass the session's checks.
        let mut admitted = 0;
        for (at, request) in part.requests.iter().enumerate() {
            if self.cx.io.must_yield() {
                return (at, Some(PartStop::Yields));
            }
            let caller = Caller {
                is_last: at + 1 == count,
                has_other_groups_next: at < one_group_from,
                ..Caller::of(session)
            };
            let (args, prepared, shared) = (part.args(at), &request.prepared, &self.shared);
            let is_observed = !self.host.has_lease
                || shared.may_hold_commands()
                || shared.interests.is_monitored();
            if !is_observed && prepared.command.is_some() {
                let mut checks = session.checks();
                if !checks.is_empty() {
                    if at >= admitted {
                        admitted = at + self.count_admitted(session, part, at);
                    }
                    if at < admitted {
                        checks = SessionChecks::NONE;
                    }
                }
                client.commands.add(1);
                self.dispatch_with(session, checks, conn, args, prepared, caller);
            } else if !self.dispatch_observed(session, conn, client, args, *prepared, caller) {
                return (at, Some(PartStop::Paused));
            }
            if session.pending.is_some() || session.waits_for_reply || session.close_after_reply {
                if let Some((runs_again, stop)) = self.stop_after(session, conn) {
                    return (at + usize::from(!runs_again), Some(stop));
                }
            }
        }
        (count, None)
    }

    /// Looks up a single command and its key.
    pub fn prepare(&self, args: &Args) -> PreparedCommand {
        self.cx.reader.prepare(args, None)
    }

    /// Admits and runs one command. Its reply reaches the connection's outbox now or in a later
    /// turn.
    pub fn dispatch(
        &mut self,
        session: &mut Session,
        conn: &OpenConn,
        args: (&[u8], &[Span]),
        prepared: PreparedCommand,
        caller: Caller,
    ) {
        self.cx.io.client_database = session.database;
        self.dispatch_with(session, session.checks(), conn, args, &prepared, caller);
    }

    /// [`Worker::dispatch`], with the checks that are still to be made. The arguments stay in two
    /// slices, which fit in registers; one shared `Args` would have to be loaded from memory.
    #[inline(always)]
    fn dispatch_with(
        &mut self,
        session: &mut Session,
        checks: SessionChecks,
        conn: &OpenConn,
        raw_args: (&[u8], &[Span]),
        prepared: &PreparedCommand,
        mut caller: Caller,
    ) {
        let args = || Args::new(raw_args.0, raw_args.1);
        self.cx.io.outbox(conn).sequencer.holds_next = false;
        let command = prepared.command.filter(|command| {
            let flags = command.command.flags;
            !flags.has(Flags::INTERNAL)
                || session.is_items
                || flags.has(Flags::RESTORES)
                || session.is_own && command.command.name == FLUSH_ONCE
        });
        let has_subscribers = self.shared.interests.has_subscribers();
        if let Some(command) = command.filter(|_| has_subscribers) {
            if self.catches_up(session, conn, command, &args(), caller) {
                return session.run_later(true);
            }
        }
        let checks = checks.with_those_of(command);
        let mut wanted = true;
        if !checks.is_empty() || command.is_none() {
            let mut call = UncheckedCall {
                session,
                conn,
                command,
                args: args(),
                caller,
                wanted,
            };
            if call.admit(self, checks).is_break() {
                return;
            }
            if command.is_none() {
                return call.reject_unknown(&mut self.cx);
            }
            wanted = call.wanted;
            caller.coverage = session.coverage;
        }
        if let Some(command) = command {
            session.last_command = command.id;
            let line = CommandLine::expecting(command, args());
            let call = ClientCall {
                invocation: Invocation::new(line, session.database, caller),
                conn,
                wanted,
            };
            let (live, shared) = (&self.cx.live, &self.cx.shared);
            match rewritten(live, &shared.compression, &line) {
                None => self.run_admitted(session, &call, prepared),
                Some(form) => self.run_rewritten(session, call, prepared, form),
            }
            // Its keyspace events follow its reply.
            if has_subscribers
                && command.is_write
                && self.cx.io.writes_publish()
                && session.subscribed.is_any()
                && !command.may_wait
            {
                self.cx.io.outbox(conn).hold_messages();
            }
        }
    }

    /// Runs `form` instead of `call`. Its keys are the same, so `prepared` still applies.
    #[inline(never)]
    fn run_rewritten(
        &mut self,
        session: &mut Session,
        call: ClientCall,
        prepared: &PreparedCommand,
        form: CommandLine<OwnedArgs>,
    ) {
        let args = form.args.as_args();
        // A turn's time goes by the original bytes, so those limit its size.
        self.cx.turn.bytes += call
            .invocation
            .args
            .payload_bytes()
            .saturating_sub(args.payload_bytes());
        self.cx.flush_wanted = true;
        self.run_admitted(session, &call.with_args(args), prepared);
    }

    /// How many requests from `from` on pass the session's checks on the fast path.
    #[inline(never)]
    pub(crate) fn count_admitted(
        &mut self,
        session: &Session,
        part: &PipelinePart,
        from: usize,
    ) -> usize {
        let path = FastPath::of(session, &mut self.cx.view, &self.cx.shared.view);
        path.map_or(0, |path| path.each(session, part, from, |_, _, _| true))
    }

    /// [`Worker::dispatch`] with `rename-command`, CLIENT PAUSE, a missing lease, delayed flushes and MONITOR. False if it has to wait.
    #[cold]
    fn dispatch_observed(
        &mut self,
        session: &mut Session,
        conn: &OpenConn,
        client: &Client,
        raw_args: (&[u8], &[Span]),
        mut prepared: PreparedCommand,
        caller: Caller,
    ) -> bool {
        let args = Args::new(raw_args.0, raw_args.1);
        let names = self.cx.reader.names.as_ref();
        let renamed = match names.filter(|_| prepared.command.is_none()) {
            // The node's own connections use the original names.
            Some(_) if session.is_own => Some(OwnedArgs::copy_of(&args)),
            names => names.and_then(|names| names.translated(&args)),
        };
        let args = renamed.as_ref().map_or(args, OwnedArgs::as_args);
        if renamed.is_some() {
            prepared = self.prepare(&args);
        }
        if self.cx.shared.pause.is_set() && scripts::is_paused(self, session, prepared, &args) {
            return false;
        }
        if let Some(command) = prepared.command {
            match self.passage(command, &args, session) {
                (Passage::Open, _) => {}
                (Passage::Wait, _) => return false,
                (Passage::Refused, error) => {
                    let call = UncheckedCall {
                        session,
                        conn,
                        command: Some(command),
                        args,
                        caller,
                        wanted: true,
                    };
                    call.refuse(&mut self.cx, error, command);
                    return true;
                }
            }
        }
        client.commands.add(1);
        let is_monitored = self.shared.interests.is_monitored();
        let reported = prepared.command.filter(|_| is_monitored);
        report_command(self, session, reported, &args, |worker, session| {
            worker.dispatch(session, conn, args.parts(), prepared, caller);
        });
        true
    }

    /// Whether the metadata lease or a delayed flush holds a command back, and its error if it is refused.
    fn passage(
        &self,
        command: &Registered,
        args: &Args,
        session: &mut Session,
    ) -> (Passage, &'static str) {
        let (topology, wait_ms) = (&self.cx.shared.topology, self.cx.live.unavailable_wait_ms);
        if !self.host.has_lease && !session.is_own {
            let users = self.host.users();
            let need = match login_in(args) {
                // Operators need a way in. Other users would only get errors.
                Some((name, _)) if name != DEFAULT_USER => Need::Lease,
                _ => (topology.lease).need_of(command, session, users.default_user().is_open()),
            };
            match topology.lease.passage(need, wait_ms) {
                Passage::Open if command.command.flags.has(Flags::NO_AUTH) => {
                    session.distrust_login(users);
                }
                Passage::Open => {}
                held => return (held, NO_LEASE),
            }
        }
        let passage = topology.flush_barrier.passage(command, session, wait_ms);
        (passage, FLUSH_OVERDUE)
    }

    /// Why the connection must stop after the last command, and whether that must run again.
    fn stop_after(&mut self, session: &mut Session, conn: &OpenConn) -> Option<(bool, PartStop)> {
        if let Some(pending) = session.pending.take() {
            return Some((false, PartStop::Pending(pending)));
        }
        if std::mem::take(&mut session.waits_for_reply) && self.cx.io.outbox(conn).is_waiting() {
            return Some((std::mem::take(&mut session.runs_again), PartStop::Barred));
        }
        let closes = session.close_after_reply;
        closes.then_some((false, PartStop::Closes))
    }

    #[inline]
    fn prefetch(&self, session: &Session, prepared: &mut PreparedCommand, step: LookupStep) {
        let Some(command) = prepared.command.filter(|_| prepared.is_here) else {
            return;
        };
        let group = || &self.cx.groups[usize::from(prepared.group_place)];
        // A write looks its key up when it is applied. For now it needs only the group's entry.
        match step {
            LookupStep::Segment if command.is_write => {}
            LookupStep::Place if command.is_write => group().prefetch_write(),
            LookupStep::Entry if command.is_write => group().turn.prefetch_tails(),
            _ => {
                let keyspace = group().databases.keyspace(session.database);
                look_up(keyspace, prepared.hash, &mut prepared.place, step);
            }
        }
    }
}

/// The position from which all requests of a part are known to concern the same group, or none.
pub(super) fn one_group_from(part: &PipelinePart) -> usize {
    let mut on_groups = (part
        .requests
        .iter()
        .map(|it| &it.prepared)
        .enumerate()
        .rev())
    .filter(|(_, it)| it.command.is_some_and(|it| it.runs_on_groups));
    let last = on_groups.next().and_then(|it| it.1.group());
    let other = on_groups.find(|(_, it)| last.is_none() || it.group() != last);
    other.map_or(0, |it| it.0 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Alone, FakeClient};

    #[test]
    fn a_write_pause_holds_what_redis_would_replicate() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        for (command, is_held) in [
            (&["EVAL", "#!lua flags=no-writes\nreturn 1", "0"][..], false),
            (&["EVAL", "return 1", "0"], true),
            (&["GET", "a"], false),
            (&["PFCOUNT", "a"], true),
            (&["PUBLISH", "a", "b"], true),
        ] {
            let mut caller = FakeClient::of(worker);
            caller.send(worker, &["CLIENT", "UNPAUSE"]);
            caller.send(worker, &["MULTI"]);
            caller.send(worker, command);
            FakeClient::of(worker).send(worker, &["CLIENT", "PAUSE", "60000", "WRITE"]);
            let (_, stop) = caller.send_part(worker, &["EXEC"]);
            assert_eq!(
                matches!(stop, Some(PartStop::Paused)),
                is_held,
                "{command:?}"
            );
        }
        alone.stop();
    }

    #[test]
    fn a_part_runs_until_a_command_wants_something_of_its_connection() {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = Alone::start(dir.path(), "none");
        let worker = &mut alone.worker;
        let mut caller = FakeClient::of(worker);
        let mut run = |lines: &[&str]| {
            let ran = caller.send_part(worker, lines);
            worker.flush();
            (ran, caller.heard(worker))
        };
        let (ran, heard) = run(&["SET a 1", "GET a", "INCR a", "PING", "GET b"]);
        assert!(matches!(ran, (5, None)));
        assert_eq!(heard, "+OK $1 1 :2 +PONG $-1 ");
        let (ran, heard) = run(&["RPUSH l x", "BLPOP l 0", "PING"]);
        assert!(matches!(ran, (2, Some(PartStop::Barred))));
        assert_eq!(heard, ":1 *2 $1 l $1 x ");
        let (ran, _) = run(&["INFO", "PING"]);
        assert!(matches!(ran, (1, Some(PartStop::Pending(_)))));
        let (ran, heard) = run(&["CLIENT PAUSE 60000 WRITE", "GET a", "DEL a"]);
        assert!(matches!(ran, (2, Some(PartStop::Paused))));
        assert_eq!(heard, "+OK $1 2 ");
        let (ran, heard) = run(&["QUIT", "PING"]);
        assert!(matches!(ran, (1, Some(PartStop::Closes))));
        assert_eq!(heard, "+OK ");
        alone.stop();
    }
}
