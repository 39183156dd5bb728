//! A client connection without a socket, after `src/server/connection.rs`: runs parsed commands by
//! the fast paths or through `Worker::run_part`, and takes the replies from the outbox.

use std::collections::VecDeque;
use std::sync::Arc;

use ringfort::node::testing::take_replies;
use ringfort::node::txn::multi::{fetch_watched, take_states};
use ringfort::node::{
    blocking, notify, Client, ConnKey, ParsedRequest, PartStop, Pending, PendingIo, PipelinePart,
    Requester, Session, Slice, UnblockReason, PIPELINE_PART_MAX,
};
use ringfort::protocol::OwnedArgs;
use ringfort_cluster::sim::Micros;

use super::worker::SimWorker;
use crate::context::Context;
use crate::plan::MILLISECOND;
use crate::system;
use crate::users::Admission;

pub struct Connection {
    session: Session,
    key: ConnKey,
    client: Arc<Client>,
    input: VecDeque<OwnedArgs>,
    /// Nothing more runs until all earlier commands are answered.
    is_barred: bool,
    /// Nothing is run or sent until its WATCH is complete.
    watch: Option<WatchStep>,
    /// When its blocking command times out.
    waits_until: Option<Micros>,
    /// The number of the thread's turn in which it has staged writes.
    staged_in: Option<u64>,
    /// The user of a connection of the ACL workload, which has no simulated socket.
    user: Option<String>,
}

/// What a WATCH waits for, as in `src/server/connection/transaction.rs`.
#[derive(Clone, Copy)]
enum WatchStep {
    EarlierReplies,
    States,
}

impl Connection {
    pub fn has_socket(&self) -> bool {
        self.user.is_none()
    }
}

impl SimWorker {
    /// So many more commands have arrived on a socket.
    pub fn read(&mut self, socket: usize, count: usize, context: &mut Context) {
        let mut connection = self
            .connections
            .remove(&socket)
            .unwrap_or_else(|| self.open());
        connection
            .input
            .extend(context.sockets[socket].commands.drain(..count));
        self.serve(socket, connection, context);
    }

    fn serve(&mut self, socket: usize, mut connection: Connection, context: &mut Context) {
        // If the process dies in here, the client must still get its reset.
        let reset = ResetOnUnwind { socket, context };
        let stays_open = self.run(&mut connection, reset.context);
        drop(reset);
        self.connections.insert(socket, connection);
        if !stays_open {
            self.hang_up(socket, context);
        }
    }

    fn open(&self) -> Connection {
        let worker = &mut *self.lock();
        worker.take_up_changes();
        let shared = worker.cx.shared.clone();
        let mut session =
            Session::new(shared.clients.next_id(), String::new(), String::new(), true);
        session.speak_as(shared.users_now().default_user());
        let client = Client::new(session.clone(), worker.cx.number, 0, worker.cx.now());
        let key = worker.cx.io.open(client.clone(), 0);
        client.set_conn(key);
        shared.clients.add(client.clone());
        Connection {
            session,
            key,
            client,
            input: VecDeque::new(),
            is_barred: false,
            watch: None,
            waits_until: None,
            staged_in: None,
            user: None,
        }
    }

    pub fn close(&mut self, socket: usize) {
        let Some(Connection { session, key, .. }) = self.connections.remove(&socket) else {
            return;
        };
        let worker = &mut *self.lock();
        worker.cx.shared.clients.remove(session.id);
        notify::on_disconnect(worker, session.id);
        blocking::on_disconnect(worker, key);
        worker.cx.io.close(key);
    }

    fn hang_up(&mut self, socket: usize, context: &mut Context) {
        if self.connections[&socket].has_socket() {
            context.reset(socket, system::now());
        }
        self.close(socket);
    }

    /// Runs as much of the input as may run now. False if the connection is to be closed.
    fn run(&mut self, connection: &mut Connection, context: &mut Context) -> bool {
        while self.finish_watch(connection) && !connection.is_barred && !connection.input.is_empty()
        {
            let (mut input, mut spans, mut requests) = (Vec::new(), Vec::new(), Vec::new());
            for args in connection.input.iter().take(PIPELINE_PART_MAX) {
                let (args, start, first) = (args.as_args(), input.len(), spans.len());
                input.extend_from_slice(args.parts().0);
                spans.extend_from_slice(args.parts().1);
                let before = requests.last().map(|it: &ParsedRequest| &it.prepared);
                let prepared = self.lock().cx.reader.prepare_asked(&args, before);
                let (end, last) = (input.len(), spans.len());
                requests.push(ParsedRequest {
                    start,
                    end,
                    first,
                    last,
                    prepared,
                });
            }
            let mut part = PipelinePart {
                input: &input,
                spans: &spans,
                requests: &mut requests,
            };
            let done = self.run_fast(connection, &mut part, context);
            connection.input.drain(..done);
            part.requests = &mut part.requests[done..];
            if !part.requests.is_empty() && !self.run_locked(connection, &mut part) {
                return false;
            }
        }
        self.lock().cx.io.touch(connection.key);
        true
    }

    /// Continues a WATCH. Returns false while it waits for replies.
    fn finish_watch(&self, connection: &mut Connection) -> bool {
        while let Some(step) = connection.watch {
            let (worker, key) = (&mut *self.lock(), connection.key);
            let outbox = worker.cx.io.outbox(key);
            if outbox.is_waiting() {
                return false;
            }
            match step {
                WatchStep::EarlierReplies => {
                    outbox.collect();
                    worker.cx.refresh_clock();
                    fetch_watched(worker, &connection.session, key);
                    connection.watch = Some(WatchStep::States);
                }
                WatchStep::States => {
                    let reply = take_states(&mut connection.session, &outbox.take_collected());
                    outbox.set_composing(false);
                    worker.cx.answer(key, true, &reply);
                    (connection.watch, connection.session.waits_for_reply) = (None, false);
                }
            }
        }
        true
    }

    /// The paths that do not take the worker's lock. Returns how many requests they have run.
    fn run_fast(
        &mut self,
        connection: &mut Connection,
        part: &mut PipelinePart,
        context: &mut Context,
    ) -> usize {
        let (mut slice, mut out) = (Slice::default(), Vec::new());
        let has_staged = connection.staged_in == Some(self.writes.number());
        let mut requester = Requester {
            session: &mut connection.session,
            conn: connection.key,
            client: &connection.client,
            slice: &mut slice,
            out: &mut out,
        };
        let (mut reads, mut writes) = (0, 0);
        if !has_staged && part.requests[0].prepared.is_simple_read() {
            let thread = &mut self.reads;
            reads = self
                .worker
                .read(0, |view| view.run_reads(&mut requester, part, thread));
        }
        if self.stages_writes && reads < part.requests.len() {
            writes = self
                .writes
                .put(&mut requester, part, reads, &mut self.reads);
        }
        if writes > 0 {
            connection.staged_in = Some(self.writes.number());
            self.want_turn();
        }
        self.lock()
            .cx
            .io
            .outbox(connection.key)
            .out
            .append(&mut out);
        context.count("fast-path reads", reads as u64);
        context.count("fast-path writes", writes as u64);
        reads + writes
    }

    /// False if the connection is to be closed.
    fn run_locked(&mut self, connection: &mut Connection, part: &mut PipelinePart) -> bool {
        let Connection {
            session,
            key,
            client,
            ..
        } = connection;
        let worker = &mut *self.worker.lock();
        if !self.writes.is_empty() {
            self.writes.submit(worker);
        }
        worker.cx.refresh_clock();
        worker.take_up_changes();
        worker.cx.io.slice = Slice::default();
        if client.is_closing() || !worker.host.knows_user(session) {
            return false;
        }
        let (done, stop) = worker.run_part(session, *key, client, part);
        if std::mem::take(&mut session.is_changed) {
            client.update(session);
        }
        connection.input.drain(..done);
        match stop {
            None | Some(PartStop::Yields) => {}
            Some(PartStop::Barred) => {
                let timeout_ms = worker.blocking.timeout_ms(*key).flatten();
                connection.waits_until = timeout_ms.map(|ms| system::now() + ms * MILLISECOND);
                connection.is_barred = true;
            }
            Some(PartStop::Closes) => return false,
            Some(PartStop::Pending(Pending::Watch)) => {
                worker.cx.io.outbox(*key).set_composing(true);
                connection.watch = Some(WatchStep::EarlierReplies);
            }
            Some(PartStop::Paused | PartStop::Pending(_)) => {
                let last = part.requests[done - 1].start..part.requests[done - 1].end;
                let last = String::from_utf8_lossy(&part.input[last]);
                panic!("only the server can complete {last}")
            }
        }
        true
    }

    /// At the end of a turn.
    pub(super) fn send_replies(&mut self, errands: PendingIo, context: &mut Context) {
        for key in errands.touched {
            let Some(socket) = self.socket_of(key) else {
                continue;
            };
            if self.connections[&socket].watch.is_some() {
                self.lock().cx.io.seen(key);
                if !self.lock().cx.io.outbox(key).is_waiting() {
                    let connection = self.connections.remove(&socket).expect("it was just found");
                    self.serve(socket, connection, context);
                }
                continue;
            }
            let (replies, is_waiting) = {
                let worker = &mut *self.lock();
                worker.cx.io.seen(key);
                worker.blocking.on_answered(&mut worker.cx, key);
                let outbox = worker.cx.io.outbox(key);
                (take_replies(outbox), outbox.is_waiting())
            };
            let connection = self
                .connections
                .get_mut(&socket)
                .expect("it was just found");
            if connection.has_socket() && !replies.is_empty() {
                context.send_replies(socket, system::now(), replies);
            }
            if is_waiting {
                continue;
            }
            connection.waits_until = None;
            if connection.client.is_closing() {
                self.hang_up(socket, context);
            } else if std::mem::take(&mut connection.is_barred) && !connection.input.is_empty() {
                let connection = self.connections.remove(&socket).expect("it was just found");
                self.serve(socket, connection, context);
            }
        }
        for key in errands.hung_up {
            if let Some(socket) = self.socket_of(key) {
                self.hang_up(socket, context);
            }
        }
    }

    fn socket_of(&self, key: ConnKey) -> Option<usize> {
        let mut connections = self.connections.iter();
        connections.find_map(|(socket, it)| (it.key == key).then_some(*socket))
    }

    pub(super) fn end_overdue_waits(&mut self) {
        for connection in self.connections.values_mut() {
            if connection
                .waits_until
                .take_if(|until| *until <= system::now())
                .is_some()
            {
                blocking::unblock_client(
                    &mut *self.worker.lock(),
                    connection.key,
                    UnblockReason::Timeout,
                );
            }
        }
    }

    /// Runs a GET for a client of the ACL workload, after a login if it needs one. A refusal comes
    /// at once; the value is of no interest.
    pub fn get_as_user(
        &mut self,
        client: usize,
        user: &str,
        key: &str,
        context: &mut Context,
    ) -> Admission {
        let number = usize::MAX - client;
        let is_usable = self.connections.get(&number).is_some_and(|connection| {
            let is_waiting = self.lock().cx.io.outbox(connection.key).is_waiting();
            connection.user.as_deref() == Some(user) && !is_waiting
        });
        if !is_usable {
            self.close(number);
        }
        let mut connection = self
            .connections
            .remove(&number)
            .unwrap_or_else(|| self.open());
        connection.user = Some(user.into());
        let mut run = |words: &[&str]| {
            let take = |this: &Self, key| take_replies(this.lock().cx.io.outbox(key));
            take(self, connection.key);
            connection.input.push_back(OwnedArgs::new(words));
            let stays_open = self.run(&mut connection, context);
            stays_open.then(|| take(self, connection.key))
        };
        let admission = if !is_usable && run(&["AUTH", user, "any"]).as_deref() != Some(b"+OK\r\n")
        {
            Admission::LoginRefused
        } else {
            match run(&["GET", key]) {
                None => Admission::LoginRefused,
                Some(reply) if reply.starts_with(b"-NOPERM") => Admission::Denied,
                Some(_) if is_usable => Admission::Passed,
                Some(_) => Admission::LoggedIn,
            }
        };
        self.connections.insert(number, connection);
        if admission == Admission::LoginRefused {
            self.close(number);
        }
        admission
    }
}

struct ResetOnUnwind<'a> {
    socket: usize,
    context: &'a mut Context,
}

impl Drop for ResetOnUnwind<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.context.reset(self.socket, self.context.now());
        }
    }
}
