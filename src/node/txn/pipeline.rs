//! Keeps the order of a connection's commands where it matters, without waiting for each reply.
//!
//! A command is sent at once unless [`CommandOrder`] says that it must wait for an earlier one. It
//! is then deferred, and so are all later writes of the connection. Transactions are deferred too,
//! at least to the end of the turn. Once the earlier commands have their replies, the deferred ones
//! are sent together. If they depend on each other, they run as one transaction, which keeps their
//! order however many groups they use. So a pipeline takes two rounds, whatever its length. Only
//! reads of large values take more, because a transaction would copy the values for each of them.
//! Consecutive MGETs need no transaction: they are [merged](merged_reads).
//!
//! A node with one worker and no peers applies writes in order anyway, and skips all this.

use std::collections::{BTreeMap, VecDeque};

use ringfort_cluster::{slot_of, GroupId, Slot};
use ringfort_commands::scripting::ScriptText;
use ringfort_commands::transactions::packed::Items;
use ringfort_commands::{for_each_key, Flags, Merge, Session, Spread};
use ringfort_store::hash_key;

use super::batches::WEIGHT_MAX;
use super::multi::may_read_more;
use super::plan::Cluster;
use super::request::TransactionRequest;
use super::{contention, TxnHost};
use crate::clients::OpenConn;
use crate::context::Context;
use crate::multikey::cost::{has_many_keys, visits_whole_values, OFFLOAD_COST_MIN};
use crate::multikey::gather;
use crate::multikey::gathered::named_keys;
use crate::multikey::many_keys::{prefetch, KeyLookup, LocalKeys};
use crate::multikey::merged_reads::{self, MergedReads, MERGED_KEYS_MAX};
use crate::multikey::snapshot_reads;
use crate::multikey::spread::{is_indivisible, needs_all_locks, send_parts, split_and_join};
use crate::reply::io::Forwarded;
use crate::reply::order::{CommandOrder, Footprint};
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::request::target::{ConnKey, Seq};

/// The bytes of a script that tell it from others.
const SCRIPT_TAG_BYTES: usize = 1024;

/// The connections of a worker that have deferred commands.
pub(super) type Pipelines = BTreeMap<(u32, u32), Pipeline>;

#[derive(Default)]
pub(super) struct Pipeline {
    commands: VecDeque<Deferred>,
    /// Calls of PUBLISH. Each waits for all replies before its own, and needs no transaction.
    messages: VecDeque<(Seq, Forwarded)>,
    /// The weight of all that was deferred since the pipeline was last empty.
    weight: usize,
    /// The commands wait for all replies before theirs.
    waits: bool,
}

struct Deferred {
    seq: Seq,
    request: TransactionRequest,
    route: Route,
    footprint: Footprint,
    may_merge: bool,
}

/// How a command runs by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Group(GroupId),
    Split(Merge),
    Transaction,
}

/// What only the caller knows about the scripts of a command.
#[derive(Default)]
pub(crate) struct ScriptFacts {
    /// They may use undeclared keys.
    pub finds_keys: bool,
    pub is_slow: bool,
    /// The script that the call names by digest.
    pub text: Option<ScriptText>,
}

/// Whether the order of this session's commands is kept here. Cluster clients expect none between
/// slots, and memcached's commands send no signals.
#[inline(always)]
pub(crate) fn is_kept(cx: &Context, session: &Session) -> bool {
    cx.turn.is_distributed && !session.is_cluster && !session.is_items
}

/// Like [`defers`], for a command with one key in `slot`.
#[inline(always)]
pub(crate) fn defers_simple(
    host: &mut impl TxnHost,
    session: &mut Session,
    call: &ClientCall,
    slot: u16,
) -> bool {
    let (cx, command) = (host.cx_mut(), call.invocation.command);
    if !session.is_ordered && !cx.is_order_strict() {
        let (tag, group) = (
            command.id as u32 + 1,
            cx.reader.fine_map.group_of(Slot(slot)),
        );
        if !command.is_write
            || cx
                .io
                .outbox(call.conn)
                .try_write(tag, group, command.signals)
        {
            return false;
        }
    }
    let is_deferred = defers(host, call, ScriptFacts::default());
    update_session(host.cx_mut(), session, call.conn);
    is_deferred
}

/// Tells the session how the last command constrains the next one.
#[inline]
pub(crate) fn update_session(cx: &mut Context, session: &mut Session, conn: &OpenConn) {
    let outbox = cx.io.outbox(conn);
    session.waits_for_reply |= outbox.sequencing.waits;
    session.is_ordered = outbox.is_ordered();
}

/// For a command that cannot be deferred: whether it has to run after all replies have arrived.
pub(crate) fn must_wait(cx: &mut Context, call: &ClientCall) -> bool {
    let (command, is_strict) = (call.invocation.command, cx.is_order_strict());
    // A command on all keys has no connection at its groups, so nothing would keep a retry in order.
    let runs_alone = cx.io.is_one_group
        && matches!(
            command.command.spread,
            Spread::Everywhere(_) | Spread::Cursor | Spread::Draw
        )
        && !command.command.is_scripting()
        || needs_all_locks(cx, &call.invocation);
    let outbox = cx.io.outbox(call.conn);
    let footprint = Footprint {
        is_write: command.is_write || is_strict,
        signals: command.signals || is_strict,
        has_unknown_keys: has_many_keys(&call.invocation),
        ..Footprint::default()
    };
    let must_wait = runs_alone && outbox.is_waiting()
        || outbox.is_ordered()
        || outbox.must_wait(&footprint)
        || outbox.must_wait_in_transaction(&footprint);
    if !must_wait {
        outbox.note(&footprint);
        outbox.sequencing.waits |= runs_alone;
    }
    must_wait
}

/// Defers a command on keys, unless it can be sent now. The caller must then do that.
#[inline(never)]
pub(crate) fn defers(host: &mut impl TxnHost, call: &ClientCall, scripts: ScriptFacts) -> bool {
    let (transactions, cx) = host.transactions_and_cx();
    let (route, footprint) = classify(cx, &call.invocation, scripts.finds_keys);
    let may_merge = route != Route::Transaction && merged_reads::may_merge(cx, &call.invocation);
    let outbox = cx.io.outbox(call.conn);
    let awaits_more = may_merge
        && footprint.may_repeat
        && outbox.begins_small_reads()
        && !call.invocation.caller.is_last;
    // It will run together with the MGET before it, so comparing their slots would be wasted.
    let last = || {
        transactions
            .pipelines
            .get(&key_of(call.conn.key()))?
            .commands
            .back()
    };
    let waits = may_merge && outbox.order.has_deferred && last().is_some_and(|it| it.may_merge)
        || outbox.must_wait(&footprint);
    // The deferred commands wait only for what is before the first of them.
    let follows =
        outbox.order.has_deferred && (footprint.is_write || footprint.may_repeat || may_merge);
    if !waits && !follows && !awaits_more && route != Route::Transaction {
        outbox.note(&footprint);
        return false;
    }
    let waits = waits || outbox.must_wait_in_transaction(&footprint);
    let seq = outbox.next_place();
    outbox.order.has_large_replies &= outbox.order.has_deferred;
    outbox.note_deferred(&footprint);
    let target = cx.io.target_of(call);
    let mut request = TransactionRequest::new(cx, &call.invocation, target);
    request.texts.extend(scripts.text);
    request.is_batchable &=
        !scripts.is_slow && !may_take_long(cx, &call.invocation, &footprint.slots);
    let pipeline = transactions
        .pipelines
        .entry(key_of(call.conn.key()))
        .or_default();
    pipeline.waits |= waits;
    pipeline.weight += request.weight();
    if pipeline.weight >= WEIGHT_MAX || !request.is_batchable {
        cx.io.hold_next(&target);
    }
    pipeline.commands.push_back(Deferred {
        seq,
        request,
        route,
        footprint,
        may_merge,
    });
    cx.flush_wanted = true;
    true
}

/// Defers a PUBLISH of a connection that waits for replies.
pub(crate) fn defer_message(host: &mut impl TxnHost, call: &ClientCall) {
    let (transactions, cx) = host.transactions_and_cx();
    let outbox = cx.io.outbox(call.conn);
    let seq = outbox.next_place();
    outbox.note_write();
    outbox.order.has_messages = true;
    let message = Forwarded::new(&call.invocation, GroupId(0), cx.io.target_of(call));
    let pipeline = transactions
        .pipelines
        .entry(key_of(call.conn.key()))
        .or_default();
    pipeline.weight += 1 + (call.invocation.args.payload_bytes() >> 10);
    if pipeline.weight >= WEIGHT_MAX {
        cx.io.hold_next(&message.target);
    }
    pipeline.messages.push_back((seq, message));
}

/// Whether a command may visit much of a large value, as far as the local replicas tell. Alone it
/// would then run on another thread, which it cannot within a transaction. `slots` are those of its keys.
fn may_take_long(cx: &Context, call: &Invocation, slots: &[u16]) -> bool {
    let command = call.command.command;
    let is_slow_read =
        call.command.single_key.is_some() && !command.is_write() && !command.flags.has(Flags::FAST);
    if !is_slow_read && !visits_whole_values(call) {
        return false;
    }
    let (mut keys, mut slots, mut bytes) = (LocalKeys::new(), slots.iter(), 0);
    for_each_key(command, &call.args, |at, _| {
        let group = slots.next().map(|it| cx.reader.map.group_of(Slot(*it)));
        let place = group.and_then(|it| cx.held_place(it));
        keys.extend(place.map(|place| KeyLookup::new(cx, place, at, call.args.at(at))));
    });
    for number in 0..keys.len() {
        prefetch(cx, call.database, &mut keys, number);
        let KeyLookup { place, at, begun } = keys[number];
        let (group, key) = (&cx.groups[place], call.args.at(at));
        let (keyspace, now) = (
            group.databases.keyspace(call.database),
            group.read_clock(cx.now()),
        );
        let size = keyspace.expect_read(key, begun, |it| it.key_bytes(key, now));
        bytes += size.unwrap_or(0);
    }
    bytes > OFFLOAD_COST_MIN
}

fn key_of(conn: ConnKey) -> (u32, u32) {
    (conn.place, conn.uses)
}

fn classify(cx: &Context, call: &Invocation, finds_keys: bool) -> (Route, Footprint) {
    let (command, args) = (call.command, &call.args);
    let mut footprint = Footprint {
        is_write: command.is_write,
        signals: command.signals,
        tag: command.id as u32 + 1,
        has_unknown_keys: finds_keys || may_read_more(command, args),
        ..Footprint::default()
    };
    for_each_key(command.command, args, |at, _| {
        footprint.slots.push(slot_of(args.at(at)).0);
    });
    if command.command.keys_within.is_some() {
        let mut commands = Items::new(*args).filter_map(|item| item.command());
        (footprint.signals, footprint.tag) = (commands.any(|it| it.1.signals), 0);
    } else if command.command.is_scripting() {
        let script = args.at(1);
        let hash = hash_key(
            (0, script.len() as u64),
            &script[..script.len().min(SCRIPT_TAG_BYTES)],
        );
        footprint.tag = hash as u32 | 1 << 31;
    }
    let mut groups = footprint
        .slots
        .iter()
        .map(|it| cx.reader.fine_map.group_of(Slot(*it)));
    // A command without keys only fails, or is a script, for which any slot will do.
    let slot = Slot(footprint.slots.first().copied().unwrap_or(0));
    let first = cx.reader.fine_map.group_of(slot);
    let route = match command.command.spread {
        _ if footprint.has_unknown_keys => Route::Transaction,
        _ if groups.all(|group| group == first) => Route::Group(cx.reader.map.group_of(slot)),
        Spread::ByKey(merge) if merge != Merge::Ok && !is_indivisible(cx, command) => {
            Route::Split(merge)
        }
        _ => Route::Transaction,
    };
    match route {
        Route::Group(_) => footprint.group = Some(first),
        Route::Split(_) => footprint.may_repeat = snapshot_reads::applies_to(cx, command),
        Route::Transaction => footprint.may_repeat = true,
    }
    // In the only group, every command follows those that are deferred or may be repeated.
    let is_one_group = cx.io.is_one_group;
    footprint.has_unknown_keys |= is_one_group;
    if cx.is_order_strict() {
        (footprint.is_write, footprint.signals, footprint.tag) = (true, true, 0);
        footprint.group = footprint.group.filter(|_| is_one_group);
    }
    (route, footprint)
}

impl Pipeline {
    /// Whether all commands before `seq` have their replies. A closed connection only counts them.
    fn is_next(&self, cx: &Context, conn: ConnKey, seq: Seq) -> bool {
        match cx.io.outbox_of(conn) {
            Some(outbox) => outbox.first_unanswered() >= seq.0,
            None => {
                let firsts = [
                    self.commands.front().map(|it| it.seq),
                    self.messages.front().map(|it| it.0),
                ];
                let deferred = self.commands.len() + self.messages.len();
                cx.io.missing_replies(conn) <= deferred
                    && firsts.iter().flatten().all(|it| it.0 >= seq.0)
            }
        }
    }

    fn has_due_message(&self, cx: &Context, conn: ConnKey) -> bool {
        (self.messages.front()).is_some_and(|it| self.is_next(cx, conn, it.0))
    }

    fn has_due_commands(&self, cx: &Context, conn: ConnKey) -> bool {
        (self.commands.front()).is_some_and(|it| !self.waits || self.is_next(cx, conn, it.seq))
    }

    /// The first command, and those after it that may be sent with it. Without key versions, a
    /// transaction fetches whole values, so plain commands are not made into one.
    /// Nor are reads that follow a large reply: a transaction would build all their replies at once.
    fn take_group(&mut self, has_versions: bool, has_large_replies: bool) -> Vec<Deferred> {
        let batchable = self
            .commands
            .iter()
            .take_while(|it| it.request.is_batchable);
        let is_read =
            |it: &&Deferred| it.route != Route::Transaction && !it.request.command.is_write;
        let count = match self.commands[0].route {
            _ if has_large_replies && is_read(&&self.commands[0]) => {
                count_independent(batchable.take_while(is_read), &mut CommandOrder::default())
            }
            _ if self.commands[0].may_merge => match count_mergeable(batchable.clone()) {
                all if all == self.commands.len() => all,
                some => some.max(count_independent(batchable, &mut CommandOrder::default())),
            },
            _ if has_versions => batchable.count(),
            Route::Transaction => batchable
                .take_while(|it| it.route == Route::Transaction)
                .count(),
            _ => count_independent(batchable, &mut CommandOrder::default()),
        };
        self.waits = count.max(1) < self.commands.len();
        self.commands.drain(..count.max(1)).collect()
    }
}

/// How many of the first commands can run as one MGET.
fn count_mergeable<'a>(commands: impl Iterator<Item = &'a Deferred>) -> usize {
    let (mut first, mut keys) = (None, 0);
    let mergeable = commands.take_while(
        |Deferred {
             request,
             footprint,
             may_merge,
             ..
         }| {
            let options = (
                request.database,
                request.target.proto,
                request.target.untouched,
            );
            keys += footprint.slots.len();
            *may_merge && keys <= MERGED_KEYS_MAX && options == *first.get_or_insert(options)
        },
    );
    mergeable.count()
}

/// How many of the first commands can be sent at once. They are recorded in `order`.
fn count_independent<'a>(
    commands: impl Iterator<Item = &'a Deferred>,
    order: &mut CommandOrder,
) -> usize {
    let mut first = None;
    let independent = commands.take_while(|it| {
        let first = *first.get_or_insert(it.seq.0);
        let must_wait = order.must_wait(first, &it.footprint);
        order.note(first, it.seq, &it.footprint);
        !must_wait && it.route != Route::Transaction
    });
    independent.count()
}

fn connections(pipelines: &Pipelines) -> impl Iterator<Item = (ConnKey, &Pipeline)> {
    (pipelines.iter()).map(|(&(place, uses), it)| (ConnKey { place, uses }, it))
}

/// Whether [`release`] has anything to do.
pub(super) fn has_due(pipelines: &Pipelines, cx: &Context) -> bool {
    connections(pipelines)
        .any(|(conn, it)| it.has_due_commands(cx, conn) || it.has_due_message(cx, conn))
}

/// Sends the deferred commands that need not wait any longer. Called before each turn is proposed.
#[inline]
pub(crate) fn release(host: &mut impl TxnHost) {
    if !host.transactions().pipelines.is_empty() {
        release_all(host);
    }
}

fn release_all(host: &mut impl TxnHost) {
    // A turn that ended in between would find the pipelines half released.
    let was_held = std::mem::replace(&mut host.cx_mut().turn.is_held, true);
    let mut pipelines = std::mem::take(&mut host.transactions().pipelines);
    pipelines.retain(|&(place, uses), pipeline| {
        let conn = ConnKey { place, uses };
        let io = &host.cx().io;
        if (io.outbox_of(conn)).map_or_else(
            || io.missing_replies(conn) == 0,
            |it| it.order.drops_deferred,
        ) {
            return false;
        }
        while pipeline.has_due_message(host.cx(), conn) {
            let (_, message) = pipeline.messages.pop_front().expect("it is due");
            host.publish(&message);
        }
        if pipeline.has_due_commands(host.cx(), conn) {
            let deferred = pipeline.commands.len() + pipeline.messages.len();
            let is_idle = host.cx().io.missing_replies(conn) == deferred;
            let outbox = host.cx().io.outbox_of(conn);
            let has_large_replies = outbox.is_some_and(|it| it.order.has_large_replies);
            let group = pipeline.take_group(Cluster::of(host.cx()).has_versions, has_large_replies);
            let is_all = group.len() == deferred;
            if group.len() > 1 && !has_large_replies && count_mergeable(group.iter()) == group.len()
            {
                let reads = group
                    .iter()
                    .map(|it| (it.request.invocation(), it.request.target));
                let reads = MergedReads::of(&Vec::from_iter(reads));
                match outbox.is_some_and(|it| {
                    it.first_unanswered() == group[0].seq.0 && !it.expects_large_replies()
                }) {
                    true => host.read_in_batches(reads),
                    false => reads.send_to_leaders(host),
                }
            } else {
                send(host, conn, group, is_idle, is_all);
            }
        }
        let (has_commands, has_messages) =
            (!pipeline.commands.is_empty(), !pipeline.messages.is_empty());
        host.cx_mut()
            .io
            .set_deferred(conn, has_commands, has_messages);
        has_commands || has_messages
    });
    host.transactions().pipelines = pipelines;
    host.cx_mut().turn.is_held = was_held;
}

/// `is_idle`: the connection has no command in flight. `is_all`: it has no other one deferred.
fn send(host: &mut impl TxnHost, conn: ConnKey, group: Vec<Deferred>, is_idle: bool, is_all: bool) {
    let mut order = CommandOrder::default();
    if count_independent(group.iter(), &mut order) < group.len() {
        let mut members: Vec<_> = group.into_iter().map(|it| it.request).collect();
        for request in &mut members {
            // The delegate would not know the client's id for CLIENT TRACKING NOLOOP.
            request.may_delegate =
                (is_idle || planted!(DelegateOvertakesRead)) && request.target.author == 0;
        }
        return transact(host, members);
    }
    if is_idle && is_all {
        host.cx_mut().io.set_order(conn, order);
    }
    for Deferred { request, route, .. } in &group {
        let (call, target) = (&request.invocation(), request.target);
        match *route {
            Route::Group(local) => host.send(call, local, target),
            Route::Split(_) if snapshot_reads::applies_to(host.cx(), call.command) => {
                snapshot_reads::start(host, call, target);
            }
            Route::Split(merge) => {
                let (parts, join) = split_and_join(call, merge, |key| host.cx().group_of(key));
                send_parts(host, call, parts, join, target);
            }
            Route::Transaction => unreachable!("transactions are never independent"),
        }
    }
}

fn transact<H: TxnHost>(host: &mut H, members: Vec<TransactionRequest>) {
    match &members[..] {
        // A script that has yet to ask for its keys. It may end a turn, so it waits for the end of this one.
        [only] if only.claims.is_empty() && named_keys(&only.invocation()).is_empty() => {
            let (line, target) = (CommandLine::of(only.with_texts()), only.target);
            let call = Forwarded {
                group: GroupId(0),
                database: only.database,
                target,
                line,
            };
            host.task_after_turn(host.cx().number, move |host| {
                gather::run_for(host, &call.invocation(), target)
            });
        }
        _ => contention::submit(host, members),
    }
}
