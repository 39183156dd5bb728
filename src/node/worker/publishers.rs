//! Decides which commands may publish, and so have to [catch up](behind_commits) first.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::{scripting, Host, Registered, Session, Topic};
use ringfort_protocol::Args;

use super::Worker;
use crate::auth::users::may_call;
use crate::clients::OpenConn;
use crate::notify::behind_commits;
use crate::request::caller::Caller;
use crate::txn::multi::is_script;

impl Worker {
    /// Whether a command has to run again later. To be called while the cluster has subscribers.
    #[inline(never)]
    pub(super) fn catches_up(
        &mut self,
        session: &Session,
        conn: &OpenConn,
        command: &'static Registered,
        args: &Args,
        caller: Caller,
    ) -> bool {
        let is_exec = session.queue.is_some() && command.command.name == "EXEC";
        let may_publish = command.is_write && (is_script(command) || self.may_events_swap())
            || Topic::published_by(args.at(0)).is_some();
        let runs_now = is_exec || may_publish && session.queue.is_none();
        let waits = runs_now
            && !caller.has_begun
            && behind_commits::is_behind(&mut self.cx, conn)
            && session.authenticated
            && may_call(session, command, args)
            && self.may_pass_commits(session, command, args);
        if waits {
            behind_commits::wait(self, conn, caller);
        } else if command.may_wait {
            // Its reply does not wait for its events.
            self.cx.io.outbox(conn).sequencer.caught_up_below = 0;
        }
        waits
    }

    /// The same for a plain write, without any effect.
    pub(super) fn write_must_catch_up(&mut self, conn: &OpenConn) -> bool {
        self.shared.interests.has_subscribers()
            && self.may_events_swap()
            && behind_commits::is_behind(&mut self.cx, conn)
    }

    /// With one group, its log orders the events of all writes.
    fn may_events_swap(&self) -> bool {
        self.cx.io.writes_publish() && !self.cx.io.is_one_group
    }

    /// Whether a command may publish something from another place than earlier commits have.
    fn may_pass_commits(
        &mut self,
        session: &Session,
        command: &'static Registered,
        args: &Args,
    ) -> bool {
        let interests = &self.shared.interests;
        if let Some(topic) = Topic::published_by(args.at(0)) {
            return (self.cx.io.event_kinds != 0 || interests.commits_publish.load(Relaxed))
                && !interests.destinations(topic, args.at(1)).is_empty();
        }
        let queued = session.queue.iter().flat_map(|it| it.commands());
        let commands = queued.chain(session.queue.is_none().then_some((command, *args)));
        let (mut writes, mut publishes, mut is_logged) = (false, false, true);
        for (command, args) in commands {
            let is_publish = Topic::published_by(args.at(0)).is_some();
            let is_keyless = is_script(command) && args.get(2) == Some(b"0");
            writes |= command.is_write;
            publishes |=
                is_publish || is_script(command) && self.may_script_publish(command, &args);
            is_logged &= command.runs_on_groups && !is_keyless || is_publish;
        }
        if publishes {
            behind_commits::announce(self);
        }
        let is_in_sole_log = writes && is_logged && self.cx.io.is_one_group;
        publishes && !(is_in_sole_log && self.host.notifier.publishers.is_announced)
            || writes && self.may_events_swap()
    }

    fn may_script_publish(&self, command: &'static Registered, args: &Args) -> bool {
        let known = (&*self.shared.scripts, &*self.host.functions());
        let is_named = || args.from(3).any(|it| Topic::published_by(it).is_some());
        match scripting::prepare(command, args, known, false) {
            Ok(script) if self.cx.reader.names.is_none() => {
                script.is_write && (script.mentions.publish || is_named())
            }
            // Another node may have its text, or PUBLISH may have been renamed.
            _ => self.shared.interests.commits_publish.load(Relaxed),
        }
    }
}
