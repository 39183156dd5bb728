//! Commands that their connection runs in several steps with one reply: WATCH, stepwise EXEC, INFO,
//! and EVALSHA of a script that this node does not have yet. Meanwhile the connection runs and
//! sends nothing else.

use std::future::Future;
use std::pin::Pin;
use std::task::Poll;

use ringfort_control_plane::script_copies::fetch;
use ringfort_node::notify::catch_up;
use ringfort_node::notify::monitor::report_transaction;
use ringfort_node::os::reached;
use ringfort_node::scripting::{scripts, sharing::parse_sha};
use ringfort_node::txn::exec_messages;
use ringfort_node::txn::multi::{self, ExecHost};
use ringfort_node::txn::pause::{self, Pause, Resume};
use ringfort_node::{
    keep_script, planted, take_notes, take_states, Aside, AsideReplies, AsideTask, LoginRefusal,
    MigrateOrder, OpenConn, OwnMessages, PausedFor, Pending, QueuedLogin, ReplyMode, Session,
    Steps, View, Worker,
};
use ringfort_protocol::OwnedArgs;

use super::migrate::Migrations;
use super::Connection;
use crate::deferred::search::Searches;
use crate::deferred::{info, search};

/// What a commit has to publish before the commands at these places.
type PlacedMessages = Vec<(usize, OwnMessages)>;

impl Connection {
    /// Records the state of the watched keys.
    pub(super) async fn watch(&mut self) -> Vec<u8> {
        let was_blocked = self.handle.is_blocked.replace(true);
        let ask = |worker: &mut Worker, session: &mut Session, conn: &OpenConn| {
            multi::fetch_watched(worker, session, conn);
        };
        let mut states = self.capture_reply(ask).await;
        if let Some(request) = Worker::tombstone_request(&self.session, &states) {
            let ask = |worker: &mut Worker, session: &mut Session, conn: &OpenConn| {
                request.send(worker, session, conn);
            };
            let reply = self.capture_reply(ask).await;
            states = request.merge(&states, &reply).unwrap_or(states);
        }
        self.handle.is_blocked.set(was_blocked);
        take_states(&mut self.session, &states)
    }

    /// Asks the other nodes for the script of an EVALSHA, and then calls it.
    pub(super) async fn call_script(&mut self, args: &OwnedArgs) -> Vec<u8> {
        let sha = parse_sha(args.as_args().at(1));
        Box::pin(fetch(&self.local.shared, sha.into_iter())).await;
        let ask = |worker: &mut Worker, session: &mut Session, conn: &OpenConn| {
            scripts::run_after_fetch(worker, session, conn, &args.as_args());
        };
        self.capture_blocked(ask).await
    }

    /// [`Self::capture_reply`], with the connection marked as blocked meanwhile.
    pub(super) async fn capture_blocked(
        &mut self,
        ask: impl FnOnce(&mut Worker, &mut Session, &OpenConn),
    ) -> Vec<u8> {
        let was_blocked = self.handle.is_blocked.replace(true);
        let reply = self.capture_reply(ask).await;
        self.handle.is_blocked.set(was_blocked);
        reply
    }

    /// Drops the search indexes first, so that a refusal leaves everything as it was.
    async fn flush_with_indexes(&mut self, database: u16, args: &OwnedArgs) -> Vec<u8> {
        let reply = search::change_indexes(&self.local.shared, database, args).await;
        if reply.starts_with(b"-") {
            return reply;
        }
        let ask = |worker: &mut Worker, session: &mut Session, conn: &OpenConn| {
            worker.flush_keys(session, conn, database, args.as_args());
        };
        self.capture_blocked(ask).await
    }

    /// INFO includes all commands that have been answered, and this client's earlier ones.
    pub(super) async fn run_info(&mut self, args: &OwnedArgs) -> Vec<u8> {
        let was_blocked = self.handle.is_blocked.replace(true);
        self.all_answered().await;
        self.handle.is_blocked.set(was_blocked);
        let gathered = match Box::pin(info::gather(&self.local, &self.session, args)).await {
            Ok(gathered) => gathered,
            Err(reply) => return reply,
        };
        let mut worker = self.local.worker.lock();
        worker.write_info(&mut self.session, &self.conn, args, gathered)
    }

    /// Runs the steps of EXEC, all of them even if the client leaves meanwhile.
    pub(super) async fn run_steps(&mut self) -> Vec<u8> {
        let Some(steps) = self.session.steps.take() else {
            return Vec::new();
        };
        let was_blocked = self.handle.is_blocked.replace(true);
        let room = self.local.worker.lock().cx.io.own_reply_limit();
        let (mut asides, mut mode) = (AsideReplies::within(room), steps.mode);
        let is_mark = |it: &PausedFor| matches!(it, PausedFor::Messages(_));
        if !steps.paused_for.iter().any(is_mark) {
            self.reserve_subscriptions(&steps).await;
        }
        self.run_asides(&steps.before, &mut asides, &mut mode).await;
        let (mut reply, mut messages) = (Vec::new(), Vec::new());
        let is_publish = |it: &Aside| exec_messages::is_publish(&it.args.as_args());
        let debt = (steps.paused_for.iter().any(is_mark) || steps.after.iter().any(is_publish))
            .then(|| catch_up::owe(&mut *self.local.worker.lock()));
        if !self.has_unknown_outcome() {
            reply = match steps.paused_for.is_empty() {
                true => self.commit(&steps).await,
                false => {
                    Box::pin(self.commit_with_pauses(&steps, &mut asides, &mut messages)).await
                }
            };
        }
        if let Some(report) = &steps.report {
            let worker = &mut *self.local.worker.lock();
            report_transaction(worker, report, Steps::has_committed(&reply));
            self.local.want_turn();
        }
        if Steps::has_committed(&reply) || planted!(AsidesRunAfterAbort) {
            let mut after = [take_notes(&mut reply), steps.after.clone()].concat();
            after.sort_by_key(|it| it.place);
            let mut rest = &after[..];
            for (place, messages) in messages {
                let earlier;
                (earlier, rest) = rest.split_at(rest.partition_point(|it| it.place < place));
                self.run_asides(earlier, &mut asides, &mut mode).await;
                let publish = |worker: &mut Worker, session: &mut Session, conn: &OpenConn| {
                    exec_messages::publish(worker, session, conn, messages);
                };
                self.capture_reply(publish).await;
                self.local.want_turn();
            }
            self.run_asides(rest, &mut asides, &mut mode).await;
            self.session.database = steps.database;
            multi::end_steps(&mut *self.local.worker.lock(), &mut self.session, &steps);
        }
        if debt.map(drop).is_some() {
            self.local.want_turn();
        }
        self.release_subscriptions(&steps);
        self.handle.is_blocked.set(was_blocked);
        (self.session.replies, self.session.is_changed) = (mode, true);
        steps.reply(reply, &asides)
    }

    async fn reserve_subscriptions(&mut self, steps: &Steps) {
        if !steps.reservations.is_empty() {
            let ask = |worker: &mut Worker, session: &mut Session, conn: &OpenConn| {
                exec_messages::reserve(worker, session, conn, steps);
            };
            self.capture_reply(ask).await;
        }
    }

    fn release_subscriptions(&self, steps: &Steps) {
        if !steps.reservations.is_empty() {
            exec_messages::release(&mut *self.local.worker.lock(), self.session.id, &self.conn);
            self.local.want_turn();
        }
    }

    async fn commit(&mut self, steps: &Steps) -> Vec<u8> {
        let ask = |worker: &mut Worker, session: &mut Session, conn: &OpenConn| {
            multi::run_commit(worker, session, conn, steps);
        };
        self.capture_reply(ask).await
    }

    /// MIGRATE outside a transaction.
    pub(super) async fn migrate(&mut self, order: Box<MigrateOrder>) -> Vec<u8> {
        self.session.steps = Some(Box::new(Steps::of_migration(&self.session, order)));
        self.steps_boxed().await
    }

    /// An FT.* command that is not part of a commit.
    pub(super) async fn search(&mut self, database: u16, args: OwnedArgs) -> Vec<u8> {
        let unlocked = Box::pin(search::run(&self.local, &self.session, database, &args));
        if let Some(reply) = unlocked.await {
            return reply;
        }
        reached("searches that have locked", 1);
        self.session.steps = Some(Box::new(Steps::of_search(&self.session, database, args)));
        self.steps_boxed().await
    }

    /// Erases the future's type, which would otherwise contain itself.
    fn steps_boxed(&mut self) -> Pin<Box<dyn Future<Output = Vec<u8>> + '_>> {
        Box::pin(self.run_steps())
    }

    /// Searches, migrates and subscribes whenever the commit pauses for that. Only the replies and the messages of the attempt
    /// that commits count.
    async fn commit_with_pauses(
        &mut self,
        steps: &Steps,
        replies: &mut AsideReplies,
        messages: &mut PlacedMessages,
    ) -> Vec<u8> {
        let (local, mut searches) = (self.local.clone(), Searches::begin());
        let mut migrations = Migrations::new(&local.shared, &self.session, steps);
        let mut reply = self.commit(steps).await;
        let (mut has_reserved, mut starts_over) = (false, false);
        loop {
            let paused = pause::take(&mut *local.worker.lock(), &self.conn);
            reply = if let Some(paused) = paused {
                let number = paused.number;
                messages.clear();
                let work = (&mut searches, &mut migrations, &mut *messages);
                // After a lost lock it has run again, and its scripts have counted the reservations as subscribers.
                starts_over = std::mem::take(&mut has_reserved);
                let how = if starts_over {
                    self.release_subscriptions(steps);
                    Resume::Abandon
                } else {
                    self.use_pause(steps, paused, work).await
                };
                if matches!(how, Resume::Commit) {
                    self.reserve_subscriptions(steps).await;
                    has_reserved = !steps.reservations.is_empty();
                }
                let ask = |worker: &mut Worker, session: &mut Session, conn: &OpenConn| {
                    pause::resume(worker, session, conn, number, how);
                };
                self.capture_reply(ask).await
            } else if std::mem::take(&mut starts_over)
                || searches.await_index(&local, &self.session).await
            {
                self.commit(steps).await
            } else {
                break;
            };
        }
        if Steps::has_committed(&reply) {
            replies.extend(searches.finish(&local, &self.session).await);
            replies.extend(migrations.finish().await);
        }
        reply
    }

    /// Completes the commands of a paused transaction in order, unless it turns out that it has to run again.
    async fn use_pause<'a>(
        &self,
        steps: &'a Steps,
        pause: Pause,
        (searches, migrations, messages): (&mut Searches, &mut Migrations<'a>, &mut PlacedMessages),
    ) -> Resume {
        searches.start_run(pause.id);
        for (at, seen) in steps.paused_for.iter().zip(pause.views).enumerate() {
            let end = match seen {
                (PausedFor::Search(call), View::Search(view)) => {
                    let of = (&**self.local, &self.session, steps);
                    searches.search(of, at, call, view).await
                }
                (PausedFor::Migration(place, order), View::Migration(keys)) => {
                    let deleted = migrations.run(pause.id, *place, order, keys).await;
                    deleted.map(|keys| Resume::Delete(at, keys))
                }
                (PausedFor::Messages(place), View::Messages(earlier)) => {
                    messages.push((*place, earlier));
                    None
                }
                _ => unreachable!("each command has a view of its own kind"),
            };
            if let Some(end) = end {
                return end;
            }
        }
        Resume::Commit
    }

    /// Checks the credentials of the command that was queued last, and returns its reply.
    pub(super) async fn check_queued_login(&mut self, args: &OwnedArgs) -> Vec<u8> {
        let (shared, session) = (&self.local.shared, &mut self.session);
        let users = shared.users_now();
        let verdict = shared.decide_login(args, &session.address).await;
        if let Some(Err(refusal @ LoginRefusal::TooMany)) = verdict {
            session.spoil_queue();
            return format!("-{}\r\n", refusal.text()).into_bytes();
        }
        if let Some(queue) = &mut session.queue {
            queue.logins.push(QueuedLogin {
                place: queue.len() - 1,
                users,
                is_valid: verdict == Some(Ok(())),
            });
        }
        b"+QUEUED\r\n".to_vec()
    }

    /// `mode` is the connection's reply mode after EXEC.
    async fn run_asides(
        &mut self,
        all: &[Aside],
        replies: &mut AsideReplies,
        mode: &mut ReplyMode,
    ) {
        for aside in all {
            if self.has_unknown_outcome() {
                return;
            } else if replies.has(aside) {
                // An FT.DROPINDEX that could not delete its documents.
                continue;
            }
            match aside.task {
                AsideTask::Run => {
                    let ask = |worker: &mut Worker, session: &mut Session, conn: &OpenConn| {
                        *mode = multi::run_aside(worker, session, conn, aside).unwrap_or(*mode);
                    };
                    replies.add(aside, self.capture_reply(ask).await);
                }
                AsideTask::DropIndexes => self.drop_indexes(aside, replies).await,
                AsideTask::KeepScript => {
                    keep_script(aside.args.as_args().at(1), &self.local.shared.scripts);
                }
            }
        }
    }

    async fn drop_indexes(&mut self, flush: &Aside, replies: &mut AsideReplies) {
        if (self.local.worker.lock()).drops_indexes(&self.session, &self.conn, flush) {
            if let Err(error) = search::drop_indexes(&self.local.shared, flush).await {
                replies.add(flush, error);
            }
        }
    }

    /// Runs `ask` once all earlier commands are answered, and captures its reply instead of sending
    /// it.
    pub(super) async fn capture_reply(
        &mut self,
        ask: impl FnOnce(&mut Worker, &mut Session, &OpenConn),
    ) -> Vec<u8> {
        if !planted!(StepTakesEarlierReplies) {
            self.all_answered().await;
        }
        {
            let mut worker = self.local.worker.lock();
            worker.cx.refresh_clock();
            worker.cx.io.outbox(&self.conn).collect();
            ask(&mut worker, &mut self.session, &self.conn);
        }
        self.all_answered().await;
        self.session.waits_for_reply = false;
        let collected = {
            let mut worker = self.local.worker.lock();
            worker.cx.io.outbox(&self.conn).take_collected()
        };
        match self.session.pending.take() {
            // Commands do not block inside a transaction.
            Some(Pending::Acknowledged(mut asked)) => {
                asked.timeout_ms = Some(0);
                self.run_deferred(Pending::Acknowledged(asked)).await
            }
            Some(Pending::Steps) => self.steps_boxed().await,
            Some(Pending::Search(database, args)) => self.search(database, args).await,
            Some(Pending::Info(args)) => self.run_info(&args).await,
            Some(Pending::Redirect(tracking)) => self.redirect(tracking).await,
            Some(Pending::Login(args)) => self.log_in(&args).await,
            Some(Pending::FlushWithIndexes(database, args)) => {
                self.flush_boxed(database, args).await
            }
            Some(pending) => self.run_deferred(pending).await,
            None => collected,
        }
    }

    /// Erases the future's type, which would otherwise contain itself.
    pub(super) fn flush_boxed(
        &mut self,
        database: u16,
        args: OwnedArgs,
    ) -> Pin<Box<dyn Future<Output = Vec<u8>> + '_>> {
        Box::pin(async move { self.flush_with_indexes(database, &args).await })
    }

    /// Whether a reply will never come, because `close-on-unknown` closes the connection instead.
    fn has_unknown_outcome(&self) -> bool {
        let mut worker = self.local.worker.lock();
        worker.cx.io.outbox(&self.conn).has_unknown_outcome()
    }

    /// Waits until no reply is outstanding. Each reply wakes the task, because the handle is marked
    /// as blocked.
    async fn all_answered(&self) {
        std::future::poll_fn(|cx| {
            self.handle.remember(cx.waker());
            if self.has_unknown_outcome() {
                return Poll::Ready(());
            }
            if self.handle.is_broken.get() {
                // The client is gone, even if its transaction has to wait.
                self.local.shared.clients.remove(self.session.id);
            }
            let mut worker = self.local.worker.lock();
            if !worker.cx.io.outbox(&self.conn).is_waiting() {
                return Poll::Ready(());
            }
            if worker.cx.flush_wanted {
                self.local.want_turn();
            }
            Poll::Pending
        })
        .await;
    }
}
