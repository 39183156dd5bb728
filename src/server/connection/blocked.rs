//! A connection whose command waits: a blocking command such as BLPOP, or deferred work. No further
//! command runs meanwhile. A disconnect must be noticed, or an element could be popped for a client
//! that is gone.

use std::future::{poll_fn, Future};
use std::pin::{pin, Pin};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::io::{Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{sleep, Sleep};

use ringfort_node::reply::outbox::Outbox;
use ringfort_node::{planted, Pending, UnblockReason};

use super::Connection;
use crate::deferred::{pending, wait_replicas};

#[cfg(test)]
mod tests;

/// Bytes read ahead while a command waits.
const AHEAD_BYTES_MAX: usize = 1 << 20;

/// How often a connection that is not being read checks whether its client is still connected.
const DISCONNECT_POLL: Duration = Duration::from_millis(200);

/// The state of a blocking command.
pub(super) struct Wait {
    /// `None` if there is no timeout, or it has expired.
    timer: Option<Pin<Box<Sleep>>>,
    /// Set once nothing more is read ahead.
    disconnect_poll: Option<Pin<Box<Sleep>>>,
    /// The client has closed its sending side, which counts as a disconnect.
    has_ended: bool,
    /// The wait was ended because of a shutdown.
    leaves: bool,
}

impl Connection {
    /// The wait of the command that has just been run, if it waits.
    pub(super) fn begin_wait(&self) -> Option<Box<Wait>> {
        let worker = self.local.worker.lock();
        let timeout_ms = worker.blocking.timeout_ms(self.handle.conn)?;
        let timeout_ms = timeout_ms.filter(|_| !planted!(BlockingTimeoutIgnored));
        let timer = timeout_ms.map(|ms| Box::pin(sleep(Duration::from_millis(ms))));
        Some(Box::new(Wait {
            timer,
            disconnect_poll: None,
            has_ended: false,
            leaves: false,
        }))
    }

    /// Ends the wait on timeout, disconnect or shutdown. The outcome always arrives as a reply.
    pub(super) fn poll_wait(&mut self, cx: &mut Context<'_>, leaves: bool) {
        let Some(mut wait) = self.wait.take() else {
            return;
        };
        if (wait
            .timer
            .take_if(|timer| timer.as_mut().poll(cx).is_ready()))
        .is_some()
        {
            self.end_wait(UnblockReason::TimeoutIfEmpty);
        }
        if leaves && !std::mem::replace(&mut wait.leaves, true) {
            self.end_wait(UnblockReason::Leaving);
        }
        if !wait.has_ended && self.reads_end(cx, &mut wait.disconnect_poll) {
            wait.has_ended = true;
            self.end_wait(UnblockReason::Gone);
        }
        self.wait = Some(wait);
    }

    fn end_wait(&self, end: UnblockReason) {
        let mut worker = self.local.worker.lock();
        ringfort_node::blocking::unblock_client(&mut *worker, self.handle.conn, end);
        self.local.want_turn();
    }

    /// Runs deferred work, and sends its reply.
    pub(super) async fn wait_for(&mut self, pending: Pending) {
        if let Pending::Psync(order) = pending {
            return self.follow(&order).await;
        }
        let wanted = std::mem::replace(&mut self.session.wants_pending, true);
        let runs_commands = matches!(
            pending,
            Pending::Steps
                | Pending::Migrate(_)
                | Pending::Redirect(_)
                | Pending::UnknownScript(_)
                | Pending::FlushWithIndexes(..)
        );
        self.with_outbox(|outbox| {
            outbox.set_composing(true);
            outbox.keep_messages(runs_commands);
        });
        let reply = match pending {
            Pending::Watch => self.watch().await,
            Pending::Steps => self.run_steps().await,
            Pending::Info(args) => self.run_info(&args).await,
            Pending::Search(database, args) => self.search(database, args).await,
            Pending::Migrate(order) => self.migrate(order).await,
            Pending::UnknownScript(args) => self.call_script(&args).await,
            Pending::Redirect(tracking) => self.redirect(tracking).await,
            Pending::Login(args) => self.log_in(&args).await,
            Pending::QueuedLogin(args) => self.check_queued_login(&args).await,
            Pending::FlushWithIndexes(database, args) => self.flush_boxed(database, args).await,
            Pending::Acknowledged(asked) => {
                let (local, handle) = (self.local.clone(), self.handle.clone());
                tokio::select! {
                    biased;
                    reply = wait_replicas::answer(&local, &handle.client, handle.conn, asked) => reply,
                    () = self.until_disconnected() => return handle.client.set_closing(),
                }
            }
            pending => self.run_deferred(pending).await,
        };
        if self.session.close_after_reply {
            self.input.clear();
            self.close_after_replies();
        }
        self.with_outbox(|outbox| outbox.set_composing(false));
        let mut worker = self.local.worker.lock();
        if worker.cx.io.hangs_up(&reply) {
            worker.cx.io.hang_up(self.handle.conn);
            return self.local.want_turn();
        }
        self.handle.show_changes(&mut self.session, &mut worker);
        worker.cx.answer_collected(&self.conn, wanted, &reply);
        worker.take_up_changes();
        if self.handle.client.is_closing() || !worker.host.knows_user(&mut self.session) {
            // Its user was deleted meanwhile, or has lost access to a subscribed channel.
            self.close_after_replies();
        }
        worker.cx.io.outbox(&self.conn).keep_messages(false);
        self.handle.send(&mut worker);
        // Invalidation messages follow the reply.
        self.local.want_turn();
    }

    fn with_outbox(&self, act: impl FnOnce(&mut Outbox)) {
        act(self.local.worker.lock().cx.io.outbox(&self.conn));
    }

    pub(super) async fn run_deferred(&self, pending: Pending) -> Vec<u8> {
        pending::run_deferred(&self.local, &self.handle.client, self.handle.conn, pending).await
    }

    /// Reads ahead meanwhile, because the end of the input may be behind requests that do not fit in the socket.
    async fn until_disconnected(&mut self) {
        // A half-closed client may still receive a reply that is about to be sent.
        sleep(DISCONNECT_POLL).await;
        let mut timer = None;
        poll_fn(|cx| match self.reads_end(cx, &mut timer) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        })
        .await;
    }

    /// Whether the client has closed or reset the connection, even behind unread requests. These
    /// keep the socket readable, so the caller has to poll.
    pub(super) fn is_read_closed(&self) -> bool {
        let stream: &TcpStream = self.read.as_ref();
        let state = pin!(stream.ready(Interest::READABLE));
        match state.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(state) => state.map_or(true, |ready| ready.is_read_closed()),
            Poll::Pending => false,
        }
    }

    /// Reads ahead. Returns true at the end of the input. Once enough is buffered, `timer` wakes the task to check again.
    fn reads_end(&mut self, cx: &mut Context<'_>, timer: &mut Option<Pin<Box<Sleep>>>) -> bool {
        let local = self.local.clone();
        let mut buffer = local.read_buffer.borrow_mut();
        while self.input.len() < AHEAD_BYTES_MAX {
            let mut into = ReadBuf::new(&mut buffer);
            let read = self.read_socket(cx, &mut into);
            let bytes = into.filled();
            match read {
                Poll::Pending => return false,
                Poll::Ready(Ok(())) if !bytes.is_empty() => {
                    self.input.add(bytes);
                    let worker = local.worker.lock();
                    worker.cx.io.stats.input_bytes.add(bytes.len() as u64);
                    self.handle.client.input_bytes.add(bytes.len() as u64);
                }
                Poll::Ready(_) => return true,
            }
        }
        while timer
            .as_mut()
            .is_none_or(|it| it.as_mut().poll(cx).is_ready())
        {
            *timer = Some(Box::pin(sleep(DISCONNECT_POLL)));
        }
        self.is_read_closed()
    }
}
