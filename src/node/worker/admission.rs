//! Admission: the checks that a session requires ([`Session::checks`]) before a command may run.

use std::ops::ControlFlow::{self, Break, Continue};

use ringfort_commands::by_http::http_refusal;
use ringfort_commands::framework::patterns;
use ringfort_commands::{
    gate, registry, Pending, Registered, ReplyMode, Session, SessionCheck, SessionChecks, Topic,
};
use ringfort_protocol::{Args, OwnedArgs};

use super::{follower_reads, Worker};
use crate::auth::users::may_call;
use crate::clients::OpenConn;
use crate::context::Context;
use crate::dispatch::cluster_port::{has_old_map, refuse_old_map};
use crate::request::caller::Caller;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::scripting::scripts;
use crate::txn::{multi, pipeline};

/// Commands on the connection that may run before its deferred commands.
const OVERTAKING: [&str; 5] = ["echo", "multi", "ping", "select", "unwatch"];

/// A client's command before admission.
pub(super) struct UncheckedCall<'a> {
    pub session: &'a mut Session,
    pub conn: &'a OpenConn,
    /// `None` if the arguments name no command that this client can call.
    pub command: Option<&'static Registered>,
    pub args: Args<'a>,
    pub caller: Caller,
    /// Whether the reply is sent (CLIENT REPLY).
    pub wanted: bool,
}

impl UncheckedCall<'_> {
    /// Breaks if the call is finished with: it was rejected, queued, answered or postponed.
    pub(super) fn admit(&mut self, worker: &mut Worker, checks: SessionChecks) -> ControlFlow<()> {
        checks
            .iter()
            .try_for_each(|check| self.check(worker, check))
    }

    #[inline]
    fn check(&mut self, worker: &mut Worker, check: SessionCheck) -> ControlFlow<()> {
        let (session, args, conn) = (&mut *self.session, &self.args, self.conn);
        let (cx, host) = (&mut worker.cx, &mut worker.host);
        let mut refusal = None;
        match (check, self.command) {
            (SessionCheck::Replies, _) => self.wanted = is_reply_wanted(session, args),
            (SessionCheck::Order, command) => {
                session.is_ordered = cx.io.outbox(conn).is_constrained();
                let runs_now = |it: &&Registered| !it.runs_on_groups && session.queue.is_none();
                let command = command.filter(runs_now).map(|it| it.full_name.as_str());
                if session.is_ordered && command.is_some_and(|it| !OVERTAKING.contains(&it)) {
                    session.run_later(self.wanted);
                    return Break(());
                }
            }
            (SessionCheck::Tracking, command) => {
                // A client must not get invalidations for keys that it may not read.
                let command = command.filter(|command| may_call(session, command, args));
                let caches = &mut host.notifier.caches;
                caches.note_reads(session, conn.key(), command, args, &cx.io);
            }
            // "Unknown command" takes precedence over all other errors.
            (_, None) => {}
            (SessionCheck::Gate, Some(it)) => {
                refusal = gate::refusal(it.command, session, host)
                    .or_else(|| patterns::refusal(it, args));
            }
            (SessionCheck::Http, Some(it)) => refusal = http_refusal(it, args),
            (SessionCheck::Rights, Some(it)) => refusal = gate::denial(it, args, session, host),
            (SessionCheck::Subscriber, Some(it)) => {
                // The node ends the shard subscriptions of slots that it loses.
                if session.is_cluster {
                    session.subscribed.shard_channels = host
                        .notifier
                        .pubsub
                        .count_of(session.id, Topic::ShardChannel);
                    session.is_changed = true;
                }
                // The commands of a transaction were checked when they were queued.
                refusal = gate::subscriber_refusal(it, session).filter(|_| !self.caller.has_begun);
            }
            (SessionCheck::Slot, Some(command)) => {
                // It may have connected while the node was starting.
                cx.shared.note_cluster_client();
                let is_tls = session.is_tls;
                let error = (cx.view.write_at_replica(&cx.shared, session, command, args))
                    .or_else(|| cx.view.misdirected(&cx.shared, command, args, is_tls));
                let error = error.filter(|_| {
                    !cx.view
                        .is_read_at_standby(&cx.shared, session, command, args)
                });
                if let Some(error) = error {
                    self.redirect(worker, &error, command);
                    return Break(());
                }
                if let Some(error) = cx.view.refusal_for_all_keys(&cx.shared, session, command) {
                    self.reject(cx, error, command);
                    return Break(());
                }
                if multi::is_script(command)
                    && args.get(2) == Some(b"0")
                    && has_old_map(cx.view.current(&cx.shared.view), session)
                    && scripts::may_cover_all_keys(worker, command, args)
                {
                    let error = refuse_old_map(&worker.cx.shared.view.current(), session, false);
                    self.reject(&mut worker.cx, error, command);
                    return Break(());
                }
            }
            (SessionCheck::Writes, Some(command)) => {
                let is_alone = session.queue.is_none() && !session.is_cluster;
                if command.full_name == "flushall" && is_alone {
                    session.pending = Some(Pending::AbandonImport(OwnedArgs::copy_of(args)));
                    session.wants_pending = self.wanted;
                    return Break(());
                }
                refusal = gate::import_refusal(command, args);
            }
            (SessionCheck::Queue, Some(command)) => {
                session.last_command = command.id;
                if multi::queue(worker, session, conn, self.wanted, command, args) {
                    pipeline::update_session(&mut worker.cx, session, conn);
                    return Break(());
                }
            }
        }
        let Some((refusal, command)) = refusal.zip(self.command) else {
            return Continue(());
        };
        self.reject(&mut worker.cx, refusal.text(), command);
        Break(())
    }

    #[cold]
    fn reject(&mut self, cx: &mut Context, error: &str, command: &Registered) {
        self.session.spoil_queue();
        cx.io.stats.rejected(command.id);
        cx.answer_error(self.conn, self.wanted, error);
    }

    /// Answers with an error instead of making any check. A refused EXEC ends its transaction.
    #[cold]
    pub(super) fn refuse(mut self, cx: &mut Context, error: &str, command: &Registered) {
        self.wanted = is_reply_wanted(self.session, &self.args);
        if command.command.name == "EXEC" {
            (self.session.queue, self.session.watched) = (None, None);
            self.session.is_changed = true;
        }
        self.reject(cx, error, command);
    }

    /// Answers MOVED or CROSSSLOT on the cluster port, unless a follower may answer the read.
    #[cold]
    fn redirect(&mut self, worker: &mut Worker, error: &str, command: &'static Registered) {
        let session = &mut *self.session;
        let read = ClientCall {
            invocation: Invocation::new(
                CommandLine::expecting(command, self.args),
                session.database,
                self.caller,
            ),
            conn: self.conn,
            wanted: self.wanted,
        };
        // A follower's answer may be older than an invalidation that the client already has.
        let may_be_stale = session.is_readonly && session.tracking.is_none();
        if may_be_stale && session.queue.is_none() && follower_reads::run(worker, session, &read) {
            session.last_command = command.id;
        } else {
            self.reject(&mut worker.cx, error, command);
        }
    }

    /// Answers a request that names no command, or has the wrong number of arguments.
    #[cold]
    pub(super) fn reject_unknown(self, cx: &mut Context) {
        let (session, args) = (self.session, &self.args);
        let mut error = match registry().resolve(args) {
            Err(error) => {
                if let Some(command) = registry().named(args) {
                    cx.io.stats.rejected(command.id);
                }
                error
            }
            // An internal command must look like an unknown one.
            Ok(_) => registry().unknown(args),
        };
        let is = |name: &[u8]| args.at(0).eq_ignore_ascii_case(name);
        if is(b"exec") {
            (session.queue, session.watched) = (None, None);
            if let Some(reason) = error.strip_prefix("ERR ") {
                error = format!("EXECABORT Transaction discarded because of: {reason}");
            }
        }
        session.spoil_queue();
        // As in Redis: a web page must not be able to make a browser send commands.
        if is(b"post") || is(b"host:") {
            tracing::warn!(
                client = session.id,
                "HTTP request on the Redis port, possibly a cross-protocol attack; closing the connection"
            );
            session.close_after_reply = true;
            return;
        }
        // On an open connection, the client would take this error for the reply to its first
        // command.
        if args.at(0) == b"PROXY" && matches!(args.get(1), Some(b"TCP4" | b"TCP6" | b"UNKNOWN")) {
            error = "ERR unexpected PROXY protocol header: only the addresses in proxy-protocol-from may send one".into();
            session.close_after_reply = true;
        }
        cx.answer_error(self.conn, self.wanted, &error);
    }
}

/// Applies CLIENT REPLY OFF and SKIP. That command decides about its own reply when it has run.
fn is_reply_wanted(session: &mut Session, args: &Args) -> bool {
    let is_on = session.replies == ReplyMode::On;
    let is = |at, word: &[u8]| args.get(at).is_some_and(|it| it.eq_ignore_ascii_case(word));
    if session.replies == ReplyMode::SkipNext && !(is(0, b"client") && is(1, b"reply")) {
        session.replies = ReplyMode::On;
    }
    is_on
}
