//! Delivers each reply to its waiter: a connection, a collector, a callback, another worker, or a
//! subsystem's queue. It is separate from the worker so that a group can emit replies while it is
//! mutably borrowed to apply an entry.

mod brief_calls;
mod counting;
mod deferring;
mod events;
mod messages;
mod outlines;
mod reply_buffers;
mod slow_routing;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ringfort_cluster::{GroupId, Index, MapVersion};
use ringfort_commands::held_reads::is_outline;
use ringfort_commands::tally::{ScriptDenial, ScriptReads};
use ringfort_store::KeyEvents;
use slab::Slab;

use super::anchored::AnchoredReads;
use super::collector::{Collector, PartTargets, SnapshotRead};
use super::deferred::{KeyWalks, LargeRead, LargeReplies};
use super::held::HeldReads;
use super::limits::ReplyLimits;
use super::outbox::Outbox;
use super::pieces::WaitingReply;
use crate::clients::{Client, ConnTable, OpenConn};
use crate::metrics::slowlog::{Slow, TimedCommand};
use crate::metrics::stats::WorkerStats;
use crate::request::caller::Caller;
use crate::request::invocation::ClientCall;
use crate::request::target::{ConnKey, ReplyTo, Seq, Waiter};
pub use brief_calls::BriefCalls;
pub use counting::{ticks_of, Slice, SLICE_NS};
pub use events::{ChangedBy, KeyedEvent, MonitorQueue};
pub use messages::{
    BatchId, Forwarded, ForwardedReply, Gathered, Message, Published, StepReply, Task,
};
pub use reply_buffers::ReplyBuffers;
use ringfort_protocol::ReplyLimit;
pub use slow_routing::{PartsTime, RoundsTime};

/// Receives a reply inside this process.
pub type Callback = Box<dyn FnOnce(&[u8]) + Send>;

struct PendingCallback {
    call: Callback,
    takes_outline: bool,
}

/// The reply to a blocked command that CLIENT UNBLOCK ends with an error.
pub(crate) const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";

/// The reply path of one worker, known as `cx.io`.
pub struct ReplyRouter {
    pub worker: u16,
    /// The version of the worker's group map.
    pub(crate) map_version: MapVersion,
    /// One group has all keys, and no division is announced.
    pub(crate) is_one_group: bool,
    pub(crate) connections: ConnTable<Connection>,
    /// Client replies that go to a blocked command instead, with that command's number.
    redirected: BTreeMap<(ConnKey, u64), u64>,
    /// Addresses and names of clients that closed with a command in flight, newest first.
    departed: VecDeque<(ConnKey, String, Vec<u8>)>,
    /// Includes the connections with deferred commands, open or closed.
    deferring: Vec<ConnKey>,
    /// The weight of those commands. It falls only once per turn.
    pub(crate) deferred_weight: usize,
    /// The closed ones among them.
    lingering: BTreeMap<ConnKey, Outbox>,
    /// A log index that each of these groups is known to have applied.
    pub(crate) seen_indexes: BTreeMap<GroupId, u64>,
    pub buffers: ReplyBuffers,
    /// Socket work that the server has not collected yet, per thread.
    pub pending_io: Vec<PendingIo>,
    /// The `close-on-unknown` setting.
    pub(crate) closes_on_unknown: bool,
    /// The next reply of a group is for [`Queues::publishers_replies`].
    pub(crate) has_published: bool,
    /// `backup-log` is set.
    pub has_backup_log: bool,
    collectors: Slab<Collector>,
    callbacks: Slab<PendingCallback>,
    pub(crate) anchored: AnchoredReads,
    /// This turn's messages, per destination worker.
    pub outgoing: Vec<Vec<Message>>,

    /// Unserialized values of keys that a transaction has locked. They belong to the next reply.
    pub(crate) locked_values: Vec<Gathered>,
    pub queues: Queues,

    /// `notify-keyspace-events`, or 0 if that publishes nothing.
    pub(crate) event_kinds: u32,
    /// A write that touches more elements is applied on a background thread.
    pub(crate) writes_elements_max: usize,
    pub(crate) reply_limits: ReplyLimits,
    pub(crate) large_replies: LargeReplies,
    pub(crate) held_reads: Arc<HeldReads>,

    pub stats: Arc<WorkerStats>,
    pub(crate) ticks: quanta::Clock,
    /// The reading of `ticks` at which the current command started.
    since: u64,
    pub slow: Slow,
    pub(crate) brief: BriefCalls,
    /// The duration of the last command that ran on gathered values, until its caller logs it.
    pub(crate) gathered_run_ns: Option<u64>,
    /// The database of the connection being served.
    pub(crate) client_database: u16,
    /// The time slice of the connection being served.
    pub slice: Slice,
    slice_ticks: u64,
}

/// The reply to a step, which waits until a replica has its group's log on disk.
pub(crate) struct UnsyncedReply {
    pub target: ReplyTo,
    pub reply: Vec<u8>,
    /// The group and its commit index, if the step was applied from an entry.
    pub after: Option<(GroupId, Index)>,
    /// It then joins [`Queues::publishers_replies`].
    pub follows_messages: bool,
}

/// What groups leave for higher subsystems, which drain it at the end of the turn.
#[derive(Default)]
pub struct Queues {
    /// Replies to transaction steps.
    pub(crate) step_replies: Vec<StepReply>,
    /// Those that must wait until the log is on disk.
    pub(crate) unsynced_replies: Vec<UnsyncedReply>,
    /// Replies that wait until the messages and events of the commands applied so far are delivered.
    pub(crate) publishers_replies: Vec<(ReplyTo, Vec<u8>)>,
    /// Slow steps by transaction number. Each precedes its reply in `step_replies`.
    pub(crate) slow_steps: Vec<(u32, TimedCommand)>,
    /// Replies to [`Waiter::Run`].
    pub(crate) run_replies: Vec<(ConnKey, Vec<u8>)>,
    /// Reads that may not have seen one instant.
    pub(crate) refused_reads: Vec<SnapshotRead>,
    /// Blocked commands, each with a group that may have data for it, and the reply of its probe.
    pub(crate) wakeups: Vec<(u64, GroupId, Vec<u8>)>,
    /// Replies to retries of blocked commands.
    pub(crate) retry_replies: Vec<(u64, Vec<u8>)>,
    /// Replies to [`Waiter::Settlement`].
    pub(crate) settlements: Vec<(u64, Vec<u8>)>,
    /// Replies for other nodes, with the origin and number of each request.
    pub(crate) remote_replies: Vec<(u16, u64, WaitingReply)>,
    /// Slow commands among those requests. They are sent before the replies.
    pub(crate) remote_slow: Vec<(u16, u64, Vec<TimedCommand>)>,
    /// Scripts that took too long and must run speculatively first.
    pub(crate) deferred_scripts: Vec<Forwarded>,
    /// Reads that wait for a background thread.
    pub(crate) large_reads: VecDeque<LargeRead>,
    /// Complete collectors that wait for a background thread to merge their parts.
    pub(crate) large_merges: VecDeque<Collector>,
    pub key_walks: KeyWalks,
    /// This turn's key changes, for client tracking.
    pub(crate) key_changes: Vec<(ChangedBy, KeyEvents)>,
    /// Keyspace events that are not published yet.
    pub(crate) events: Vec<KeyedEvent>,
    pub(crate) monitor: MonitorQueue,
    /// ACL denials in scripts that are not logged yet.
    pub(crate) script_denials: Vec<ScriptDenial>,
    /// Reads of scripts that are not reported to their tracking clients yet.
    pub(crate) script_reads: Vec<ScriptReads>,
}

pub(crate) struct Connection {
    pub outbox: Outbox,
    client: Arc<Client>,
    /// It is listed in its thread's [`PendingIo::touched`].
    is_touched: bool,
    thread: u16,
}

/// The socket work of one of the worker's threads.
#[derive(Default)]
pub struct PendingIo {
    /// Connections with output to send.
    pub touched: Vec<ConnKey>,
    /// Connections to close.
    pub hung_up: Vec<ConnKey>,
    /// Replies whose references have to be fetched.
    pub outlines: Vec<(Waiter, Vec<u8>)>,
}

impl PendingIo {
    pub fn is_empty(&self) -> bool {
        self.touched.is_empty() && self.hung_up.is_empty() && self.outlines.is_empty()
    }
}

impl ReplyRouter {
    pub fn new(
        worker: u16,
        workers: u16,
        stats: Arc<WorkerStats>,
        slow: Slow,
        held_reads: Arc<HeldReads>,
    ) -> Self {
        let ticks = crate::os::clock::tick_counter();
        Self {
            worker,
            map_version: MapVersion::ZERO,
            is_one_group: false,
            anchored: AnchoredReads::default(),
            connections: ConnTable::new(),
            redirected: BTreeMap::new(),
            departed: VecDeque::new(),
            deferring: Vec::new(),
            deferred_weight: 0,
            lingering: BTreeMap::new(),
            seen_indexes: BTreeMap::new(),
            buffers: ReplyBuffers::default(),
            pending_io: vec![PendingIo::default()],
            closes_on_unknown: false,
            has_published: false,
            has_backup_log: false,
            collectors: Slab::new(),
            callbacks: Slab::new(),
            outgoing: (0..workers).map(|_| Vec::new()).collect(),
            locked_values: Vec::new(),
            queues: Queues::default(),
            event_kinds: 0,
            writes_elements_max: usize::MAX,
            reply_limits: ReplyLimits::default(),
            large_replies: LargeReplies::default(),
            held_reads,
            stats,
            slice_ticks: ticks_of(&ticks, SLICE_NS),
            ticks,
            since: 0,
            slow,
            brief: BriefCalls::default(),
            gathered_run_ns: None,
            client_database: 0,
            slice: Slice::default(),
        }
    }

    /// Registers a connection that is served by `thread`.
    pub fn open(&mut self, client: Arc<Client>, thread: u16) -> OpenConn {
        self.connections.open(Connection {
            outbox: Outbox::default(),
            client,
            is_touched: false,
            thread,
        })
    }

    /// Moves a connection to another thread, which also sends what arrived during the move.
    pub fn assign(&mut self, conn: &OpenConn, thread: u16) {
        let entry = self.connections.of(conn);
        (entry.thread, entry.is_touched) = (thread, false);
        self.touch(conn.key());
    }

    /// Unregisters a connection and returns its unsent output. Later replies to it are dropped.
    pub fn close(&mut self, conn: OpenConn) -> Outbox {
        let (conn, mut closed) = (conn.key(), self.connections.close(conn));
        if closed.outbox.is_waiting() {
            self.remember_departed(conn, &closed.client);
        }
        if closed.outbox.sequencer.has_deferred() {
            // Its commands were received, so they run, and in order.
            self.lingering.insert(conn, closed.outbox.take_sequencer());
        }
        closed.outbox
    }

    #[inline]
    pub fn outbox(&mut self, conn: &OpenConn) -> &mut Outbox {
        &mut self.connections.of(conn).outbox
    }

    /// The outbox of a connection, unless it has been closed.
    #[inline]
    pub fn outbox_of(&self, conn: ConnKey) -> Option<&Outbox> {
        Some(&self.connections.get(conn)?.outbox)
    }

    /// Like [`ReplyRouter::outbox_of`], for a change.
    #[inline]
    pub fn outbox_if_open(&mut self, conn: ConnKey) -> Option<&mut Outbox> {
        Some(&mut self.connections.get_mut(conn)?.outbox)
    }

    /// Whether a connection has a command in flight.
    #[inline]
    pub fn is_waiting(&self, conn: ConnKey) -> bool {
        self.outbox_of(conn).is_some_and(Outbox::is_waiting)
    }

    /// Whether a connection's command must not take effect before its unanswered ones, whatever their keys.
    #[inline]
    pub(crate) fn follows_others(&self, target: &ReplyTo) -> bool {
        let is_first = |(conn, seq): (ConnKey, Seq)| {
            target.worker == self.worker
                && (self.outbox_of(conn)).is_some_and(|it| it.first_unanswered() == seq.0)
        };
        target.waiter.follows() && !target.waiter.client().is_some_and(is_first)
    }

    /// Who waits for a command, or for the one of which it is a part, as far as this worker knows.
    pub(crate) fn waiter_of_whole(&self, target: &ReplyTo) -> Waiter {
        let whole = match target.waiter {
            Waiter::Part { collector, .. } if target.worker == self.worker => {
                self.collectors.get(collector as usize)
            }
            _ => None,
        };
        whole.map_or(target.waiter, |it| self.waiter_of_whole(&it.target))
    }

    /// The client of a connection, unless it has been closed.
    pub(crate) fn client(&self, conn: ConnKey) -> Option<&Arc<Client>> {
        Some(&self.connections.get(conn)?.client)
    }

    /// Gives a connection a reply buffer, if it has none.
    #[inline]
    pub fn lend_buffer(&mut self, conn: ConnKey) {
        let entry = self.connections.get_mut(conn);
        if let Some(entry) = entry.filter(|it| it.outbox.out.capacity() == 0) {
            entry.outbox.out = self.buffers.take();
        }
    }

    /// Records that `bytes` were written to the socket, and reclaims the reply buffer so that an
    /// idle connection holds none.
    #[inline]
    pub fn sent(&mut self, conn: ConnKey, bytes: usize) {
        if let Some(buffer) = self.outbox_if_open(conn).and_then(|it| it.sent(bytes)) {
            self.buffers.give_back(buffer);
        }
        self.stats.output_bytes.add(bytes as u64);
    }

    /// Moves a connection's ready output to its backlog.
    pub fn move_to_backlog(&mut self, conn: ConnKey) {
        if let Some(buffer) = self.outbox_if_open(conn).and_then(Outbox::move_to_backlog) {
            self.buffers.give_back(buffer);
        }
    }

    pub(crate) fn set_blocked(&self, conn: ConnKey, is_blocked: bool) {
        if let Some(client) = self.client(conn) {
            client.set_blocked(is_blocked);
        }
    }

    /// The connection runs no more commands, and closes once those in flight are answered.
    pub(crate) fn set_closing(&self, conn: ConnKey) {
        if let Some(client) = self.client(conn) {
            client.set_closing();
        }
    }

    /// Asks the server to send the connection's output at the end of the turn.
    #[inline]
    pub fn touch(&mut self, conn: ConnKey) {
        if let Some(entry) = self.connections.get_mut(conn).filter(|it| !it.is_touched) {
            entry.is_touched = true;
            self.pending_io[usize::from(entry.thread)]
                .touched
                .push(conn);
        }
    }

    /// The server has handled the last [`ReplyRouter::touch`].
    pub fn seen(&mut self, conn: ConnKey) {
        if let Some(entry) = self.connections.get_mut(conn) {
            entry.is_touched = false;
        }
    }

    /// Asks the server to close the connection at the end of the turn.
    pub fn hang_up(&mut self, conn: ConnKey) {
        if let Some(entry) = self.connections.get(conn) {
            self.pending_io[usize::from(entry.thread)]
                .hung_up
                .push(conn);
        }
    }

    /// Sends an out-of-band message, such as a published message or an invalidation.
    pub fn push(&mut self, conn: ConnKey, message: &[u8]) {
        if let Some(outbox) = self.outbox_if_open(conn) {
            outbox.push(message);
            self.touch(conn);
        }
    }

    /// Like [`Self::push`], without a copy.
    pub(crate) fn push_shared(&mut self, conn: ConnKey, message: bytes::Bytes) {
        if let Some(outbox) = self.outbox_if_open(conn) {
            outbox.push_shared(message);
            self.touch(conn);
        }
    }

    /// Reserves the next reply position of the call's connection.
    #[inline(always)]
    pub(crate) fn target_of(&mut self, call: &ClientCall) -> ReplyTo {
        self.target(call.conn, call.invocation.caller, call.wanted)
    }

    /// Reserves the next reply position of a connection.
    #[inline(always)]
    pub fn target(&mut self, conn: &OpenConn, caller: Caller, wanted: bool) -> ReplyTo {
        let outbox = self.outbox(conn);
        let (follows, seq) = (outbox.is_waiting(), outbox.reserve(wanted));
        let ConnKey { place: conn, uses } = conn.key();
        let waiter = Waiter::Client {
            conn,
            uses,
            seq,
            is_one_group: self.is_one_group,
            follows,
        };
        ReplyTo::new(self.worker, waiter, caller)
    }

    /// Registers a callback that receives the reply sent to the returned target.
    pub fn call_back(&mut self, call: Callback) -> ReplyTo {
        let callback = PendingCallback {
            call,
            takes_outline: false,
        };
        let waiter = Waiter::Callback(self.callbacks.insert(callback) as u32);
        ReplyTo::new(self.worker, waiter, Caller::default())
    }

    /// Registers a collector whose parts run with the options of `caller`.
    pub(crate) fn collect(&mut self, collector: Collector, caller: Caller) -> PartTargets {
        PartTargets {
            worker: self.worker,
            collector: self.collectors.insert(collector) as u32,
            map_version: self.map_version,
            caller,
        }
    }

    /// The outbox that gets this reply, if it belongs to an open connection of this worker, and the reply's position.
    pub(crate) fn outbox_for(&mut self, target: &ReplyTo) -> Option<(&mut Outbox, Seq)> {
        let (conn, seq) = target
            .waiter
            .client()
            .filter(|_| target.worker == self.worker)?;
        Some((self.outbox_if_open(conn)?, seq))
    }

    /// Delays the connection's next command until this reply has arrived.
    pub(crate) fn hold_next(&mut self, target: &ReplyTo) {
        if let Some((outbox, _)) = self.outbox_for(target) {
            outbox.sequencer.holds_next = true;
        }
    }

    /// See [`Sequencer::forget_lanes`](super::sequencer::Sequencer::forget_lanes).
    pub(crate) fn forget_lanes(&mut self) {
        let open = self.connections.values_mut().map(|it| &mut it.outbox);
        (open.chain(self.lingering.values_mut())).for_each(|it| it.sequencer.forget_lanes());
    }

    /// The connections with commands in flight, each with the number of its next one.
    pub(crate) fn waiting_connections(&self) -> impl Iterator<Item = (ConnKey, Seq)> + '_ {
        let waiting = self
            .connections
            .iter()
            .filter(|it| it.1.outbox.is_waiting());
        waiting.map(|(conn, it)| (conn, it.outbox.next_place()))
    }

    /// Whether it keeps anything for replies besides the outboxes of open connections.
    #[cfg(feature = "testing")]
    pub(crate) fn expects_replies(&self) -> bool {
        !(self.deferring.is_empty()
            && self.lingering.is_empty()
            && self.redirected.is_empty()
            && self.collectors.is_empty())
    }

    /// Treats the reply for a client as the reply to a retry of the blocked command `number`.
    pub(crate) fn redirect(&mut self, waiter: Waiter, number: u64) {
        (self.redirected).extend(waiter.client().map(|(conn, seq)| ((conn, seq.0), number)));
    }

    pub(crate) fn is_redirected(&self, waiter: Waiter) -> bool {
        (waiter.client()).is_some_and(|(conn, seq)| self.redirected.contains_key(&(conn, seq.0)))
    }

    /// Whether an open connection still lacks this reply, and will get it.
    pub(crate) fn awaits(&self, waiter: Waiter) -> bool {
        waiter.client().is_some_and(|(conn, seq)| {
            self.outbox_of(conn).is_some_and(|it| it.awaits(seq)) && !self.is_redirected(waiter)
        })
    }

    /// Whether a connection is closed instead of getting this reply, which says that the outcome
    /// of its command is unknown, or that it has exceeded its output buffer limit.
    #[inline]
    pub fn hangs_up(&self, reply: &[u8]) -> bool {
        self.closes_on_unknown && reply.starts_with(b"-UNKNOWN ")
            || ReplyLimit::closes_connection(reply)
    }

    /// Delivers a reply to its waiter on any worker.
    #[inline]
    pub fn complete(&mut self, target: ReplyTo, reply: &[u8]) {
        if target.worker != self.worker && !target.waiter.is_nobody() {
            return self.complete_waiting(target, WaitingReply::copy_of(reply));
        }
        self.complete_here(target.waiter, reply);
    }

    /// Like [`ReplyRouter::complete`], without copying the reply.
    pub fn complete_with(&mut self, target: ReplyTo, reply: Vec<u8>) {
        self.complete_waiting(target, WaitingReply::of(reply));
    }

    /// Like [`ReplyRouter::complete`], for a reply whose large pieces are already shared.
    pub fn complete_waiting(&mut self, target: ReplyTo, reply: WaitingReply) {
        let waiter = target.waiter;
        if target.worker == self.worker || waiter.is_nobody() {
            return self.complete_waiting_here(waiter, reply);
        }
        let done = ForwardedReply {
            waiter,
            reply,
            values: std::mem::take(&mut self.locked_values),
        };
        self.outgoing[usize::from(target.worker)].push(Message::Done(done));
    }

    /// Delivers a reply that another worker has sent.
    pub fn receive_reply(&mut self, done: ForwardedReply) {
        self.locked_values = done.values;
        self.complete_waiting_here(done.waiter, done.reply);
    }

    #[inline]
    fn complete_waiting_here(&mut self, waiter: Waiter, reply: WaitingReply) {
        match (waiter, reply) {
            (
                Waiter::Remote {
                    caller, request, ..
                },
                reply,
            ) => {
                self.queues.remote_replies.push((caller, request, reply));
            }
            (Waiter::Run(conn), WaitingReply::Short(reply)) => {
                self.queues.run_replies.push((conn, reply));
            }
            (_, WaitingReply::Short(reply)) => self.complete_here(waiter, &reply),
            (
                Waiter::Client {
                    conn, uses, seq, ..
                },
                reply,
            ) if self.redirected.is_empty() => {
                let conn = ConnKey { place: conn, uses };
                let Some(outbox) = self.outbox_if_open(conn) else {
                    return self.drop_reply(conn, seq);
                };
                outbox.fill_with(seq, reply);
                self.touch(conn);
            }
            (_, WaitingReply::Large(reply)) => self.complete_here(waiter, &reply.joined()),
        }
    }

    #[inline]
    fn complete_here(&mut self, waiter: Waiter, reply: &[u8]) {
        match waiter {
            Waiter::Nobody | Waiter::Eviction => {}
            Waiter::Client { .. } | Waiter::Callback(_)
                if is_outline(reply) && self.queue_outline(waiter, reply) => {}
            Waiter::Client {
                conn, uses, seq, ..
            } => {
                let conn = ConnKey { place: conn, uses };
                if !self.redirected.is_empty() && self.complete_redirected(conn, seq, reply) {
                    return;
                }
                match self.hangs_up(reply) {
                    true => {
                        if let Some(outbox) = self.open_or_lingering(conn) {
                            outbox.withhold(seq);
                        }
                        self.hang_up(conn);
                    }
                    false => self.fill(conn, seq, reply),
                }
            }
            Waiter::Remote {
                caller, request, ..
            } => {
                let reply = WaitingReply::copy_of(reply);
                self.queues.remote_replies.push((caller, request, reply));
            }
            Waiter::Transaction { number, part } => self.queues.step_replies.push(StepReply {
                number,
                part,
                reply: reply.to_vec(),
                values: std::mem::take(&mut self.locked_values),
            }),
            Waiter::Run(conn) => self.queues.run_replies.push((conn, reply.to_vec())),
            Waiter::Awaited { number, group } => {
                self.queues.wakeups.push((number, group, reply.to_vec()));
            }
            Waiter::Blocked(number) => self.queues.retry_replies.push((number, reply.to_vec())),
            Waiter::Settlement(request) => self.queues.settlements.push((request, reply.to_vec())),
            Waiter::Anchor(token) => self.anchored.on_reply(token, reply),
            Waiter::Callback(number) => {
                if let Some(callback) = self.callbacks.try_remove(number as usize) {
                    (callback.call)(reply);
                }
            }
            Waiter::Part {
                collector, part, ..
            } => {
                if self.collectors[collector as usize].add(part, reply) {
                    let whole = self.collectors.remove(collector as usize);
                    self.complete_collected(whole);
                }
            }
        }
    }

    #[inline]
    fn complete_collected(&mut self, mut whole: Collector) {
        if let Some(read) = whole.read.take_if(|read| !read.newer.is_empty()) {
            return self.queues.refused_reads.push(*read);
        }
        if whole.time.may_be_slow() {
            self.log_slow_parts(&whole);
        }
        if whole.is_large() {
            return self.queues.large_merges.push_back(whole);
        }
        let mut reply = self.buffers.take();
        if whole.finish_counted(&mut reply) {
            self.complete(whole.target, &reply);
            return self.buffers.give_back(reply);
        }
        self.buffers.give_back(reply);
        self.complete_with(whole.target, whole.finish());
    }

    /// Returns whether the reply was [redirected](ReplyRouter::redirect).
    #[cold]
    fn complete_redirected(&mut self, conn: ConnKey, seq: Seq, reply: &[u8]) -> bool {
        let Some(number) = self.redirected.remove(&(conn, seq.0)) else {
            return false;
        };
        // The first wait was cancelled only so that the second can start: that is not an error.
        let is_cancelled = reply == UNBLOCKED;
        let reply = if is_cancelled { b"*-1\r\n" } else { reply };
        self.queues.retry_replies.push((number, reply.to_vec()));
        true
    }

    /// Stores a reply at its reserved position, unless the connection has been closed.
    #[inline]
    pub(crate) fn fill(&mut self, conn: ConnKey, seq: Seq, reply: &[u8]) {
        let Some(outbox) = self.outbox_if_open(conn) else {
            return self.drop_reply(conn, seq);
        };
        outbox.fill(seq, reply);
        self.touch(conn);
    }
}
