//! The connection's side of a blocking command: starts it, remembers where it waits, and unblocks
//! it there on a timeout, a disconnect or CLIENT UNBLOCK.

use ringfort_cluster::GroupId;
use ringfort_commands::blocking::{BlockingType, BlockingWait};
use ringfort_commands::streams::{check, last_ids_query, with_last_ids};
use ringfort_commands::{CommandError, Merge, Session};
use ringfort_protocol::replies::strings;
use ringfort_protocol::OwnedArgs;

use super::abandoned::can_put_back;
use super::{blocking_keys, run_multi_group_actions, with_multi_group};
use super::{Blocking, BlockingHost};
use crate::context::Context;
use crate::forward::unblock::{answer_blocked, UnblockReason, WaiterId};
use crate::multikey::copy_run::CopyRun;
use crate::multikey::{planner, scratch, spread};
use crate::reply::io::Forwarded;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::request::plan::Plan;
use crate::request::target::{ConnKey, ReplyTo};

/// A connection whose command is blocked.
pub(super) struct BlockedClient {
    conn: ConnKey,
    location: Location,
    /// The connection had no other command in flight.
    is_alone: bool,
    /// Its reply goes to [`super::abandoned`].
    is_abandoned: bool,
    /// Why it is to be unblocked. The request can miss a command that is moving to another group.
    unblocked: Option<UnblockReason>,
    /// Likewise for its timeout.
    has_timed_out: bool,
    /// `None` blocks indefinitely.
    timeout_ms: Option<u64>,
    /// Kept because the user may lose the permission to run it. Its `group` is unused.
    call: Forwarded,
}

/// Where a command waits.
#[derive(Clone, Copy)]
enum Location {
    Group(GroupId, WaiterId),
    /// Its number among this worker's multi-group commands.
    MultiGroup(u64),
    /// Its `$` stream IDs are being resolved.
    Resolving,
}

impl Blocking {
    fn client(&mut self, conn: ConnKey) -> Option<&mut BlockedClient> {
        let client = self.clients.get_mut(&conn.place);
        client.filter(|client| client.conn == conn)
    }

    /// The timeout of a connection's command, if it is blocked. `Some(None)` means no timeout.
    pub fn timeout_ms(&self, conn: ConnKey) -> Option<Option<u64>> {
        let client = self.clients.get(&conn.place)?;
        (client.conn == conn).then_some(client.timeout_ms)
    }

    /// The keys on which this worker's connections are blocked: each with its database, and whether its deletion ends the wait.
    pub fn awaited_keys(&self) -> Vec<(u16, Box<[u8]>, bool)> {
        let calls = self.clients.values().map(|client| &client.call);
        let keys = calls.flat_map(|call| {
            let needs_key = call.command.command.name == "XREADGROUP";
            let keys = blocking_keys(&call.invocation()).into_iter();
            keys.map(move |key| (call.database, key, needs_key))
        });
        keys.collect()
    }

    /// To be called when a connection may have received all the replies that it waited for.
    pub fn on_answered(&mut self, cx: &mut Context, conn: ConnKey) {
        if self.client(conn).is_some() && !cx.io.is_waiting(conn) {
            self.clients.remove(&conn.place);
            cx.io.set_blocked(conn, false);
        }
    }

    /// Reports invalid arguments before the command blocks. Returns its timeout.
    fn validate(
        &mut self,
        cx: &mut Context,
        invocation: &Invocation,
        waits: BlockingWait,
    ) -> Result<Option<u64>, CommandError> {
        let call = invocation.call(cx.now());
        if waits.kind == BlockingType::Stream {
            check(&call, planner::by_keys(cx, invocation) == Plan::Split)?;
        } else {
            let empty = || scratch::empty_databases(cx, None);
            let databases = self.scratch.get_or_insert_with(empty);
            if let CopyRun::Failed(error) = scratch::run(cx, databases, invocation, cx.wall()) {
                return Err(error);
            }
        }
        waits.timeout_ms(&call)
    }

    /// Intercepts the reply to a command whose client is gone.
    fn abandon(&mut self, cx: &mut Context, conn: ConnKey) {
        let client = self.clients.get_mut(&conn.place);
        let Some(client) = client.filter(|it| it.conn == conn && !it.is_abandoned) else {
            return;
        };
        let (call, waiter) = (&client.call, client.call.target.waiter);
        if can_put_back(cx)
            && !matches!(client.location, Location::Resolving)
            && cx.io.awaits(waiter)
        {
            client.is_abandoned = true;
            let call = Forwarded::new(&call.invocation(), GroupId(0), call.target);
            cx.io
                .redirect(waiter, self.abandoned.add(call, client.is_alone));
        }
    }

    fn add_client(&mut self, cx: &Context, client: BlockedClient) {
        cx.io.set_blocked(client.conn, true);
        self.clients.insert(client.conn.place, client);
    }
}

/// Starts a command that may block; the connection runs nothing else until it is answered. Returns
/// false, having done nothing, if this call does not block (XREAD without BLOCK).
pub fn begin(worker: &mut impl BlockingHost, session: &mut Session, call: &ClientCall) -> bool {
    let invocation = &call.invocation;
    let waits = invocation.command.command.waits;
    let Some(waits) = waits.filter(|waits| waits.is_wanted(&invocation.args)) else {
        return false;
    };
    let (blocking, cx) = worker.blocking();
    let timeout_ms = match blocking.validate(cx, invocation, waits) {
        Ok(timeout_ms) => timeout_ms,
        Err(error) => {
            cx.answer_error(call.conn, call.wanted, error.text());
            return true;
        }
    };
    session.waits_for_reply = true;
    let client = BlockedClient {
        conn: call.conn.key(),
        location: Location::Resolving,
        is_alone: !cx.io.is_waiting(call.conn.key()),
        is_abandoned: false,
        unblocked: None,
        has_timed_out: false,
        timeout_ms,
        call: Forwarded::new(invocation, GroupId(0), cx.io.target_of(call)),
    };
    let is_stream = waits.kind == BlockingType::Stream;
    match is_stream.then(|| last_ids_query(&invocation.args)) {
        Some(Some(query)) => resolve_last_ids(worker, client, &query),
        _ => start_waiting(worker, client, invocation),
    }
    true
}

fn start_waiting(worker: &mut impl BlockingHost, client: BlockedClient, invocation: &Invocation) {
    let (conn, target, has_timed_out) = (client.conn, client.call.target, client.has_timed_out);
    let (blocking, cx) = worker.blocking();
    let location = match planner::by_keys(cx, invocation) {
        Plan::Group(group) => {
            Location::Group(group, WaiterId::of(&target).expect("a client can block"))
        }
        _ => {
            let decides_alone = |group| cx.shared.leadership.decides_alone(group);
            let waits = &mut blocking.multi_group;
            Location::MultiGroup(waits.begin(invocation, target, decides_alone))
        }
    };
    blocking.add_client(cx, BlockedClient { location, ..client });
    match location {
        Location::Group(group, _) => worker.send(invocation, group, target),
        _ => run_multi_group_actions(worker),
    }
    if has_timed_out {
        unblock_client(worker, conn, UnblockReason::TimeoutIfEmpty);
    }
    let (blocking, cx) = worker.blocking();
    blocking.on_answered(cx, conn);
}

/// `$` means a stream's last ID as of now, however often the command runs again.
fn resolve_last_ids(worker: &mut impl BlockingHost, client: BlockedClient, query: &OwnedArgs) {
    let (conn, target, database) = (client.conn, client.call.target, client.call.database);
    let (blocking, cx) = worker.blocking();
    blocking.add_client(cx, client);
    let callback =
        worker.call_back_later(move |worker, reply| on_last_ids(worker, conn, target, &reply));
    let query = Invocation::internal(query.as_args(), database);
    spread::by_key(worker, &query, Merge::InKeyOrder, callback);
}

fn on_last_ids(worker: &mut impl BlockingHost, conn: ConnKey, target: ReplyTo, reply: &[u8]) {
    let (blocking, cx) = worker.blocking();
    let Some(ids) = strings(reply) else {
        return cx.io.complete(target, reply);
    };
    let Some(client) = blocking.client(conn) else {
        return; // It has disconnected.
    };
    if !matches!(client.location, Location::Resolving) {
        return;
    }
    let pending_unblock = client.unblocked;
    let args = with_last_ids(&client.call.args.as_args(), &ids);
    let database = client.call.database;
    let invocation = Invocation::for_reply(&target, CommandLine::of(args.as_args()), database);
    let client = BlockedClient {
        call: Forwarded::new(&invocation, GroupId(0), target),
        ..*client
    };
    start_waiting(worker, client, &invocation);
    if let Some(reason) = pending_unblock {
        unblock_client(worker, conn, reason);
    }
    recheck_permissions(worker, conn);
}

/// Starts a command again whose group has split, and which has taken nothing.
pub fn restart(worker: &mut impl BlockingHost, target: ReplyTo) {
    let Some((conn, _)) = target.waiter.client() else {
        return;
    };
    let client = worker.blocking().0.client(conn);
    let reason = match client.map(|it| (it.unblocked, it)) {
        Some((None, client)) => {
            let call = Forwarded::new(&client.call.invocation(), GroupId(0), target);
            let client = BlockedClient {
                call: Forwarded::new(&call.invocation(), GroupId(0), target),
                ..*client
            };
            return start_waiting(worker, client, &call.invocation());
        }
        Some((Some(reason), _)) => reason,
        None => UnblockReason::Gone,
    };
    answer_blocked(worker, target, &reason.reply(target.proto));
}

/// To be called for each connection when the users have changed; see `revoked`.
pub fn recheck_permissions(worker: &mut impl BlockingHost, conn: ConnKey) {
    let users = worker.users();
    let (blocking, cx) = worker.blocking();
    let client = blocking.clients.get(&conn.place);
    let client = client.filter(|it| it.conn == conn && !it.is_abandoned);
    let Some(BlockedClient { call, location, .. }) = client else {
        return;
    };
    let user = cx
        .io
        .client(conn)
        .and_then(|it| users.find(&it.user_name()));
    let args = call.args.as_args();
    if user.is_none_or(|user| user.check(call.command, &args, call.database).is_ok()) {
        return;
    }
    match *location {
        Location::MultiGroup(number) => blocking.multi_group.revoke(number),
        Location::Resolving => {}
        Location::Group(..) => {
            // Replace it by probes, which take nothing. Its reply is redirected to the new wait.
            let waits = &mut blocking.multi_group;
            let number = waits.begin_revoked(&call.invocation(), call.target);
            cx.io.redirect(call.target.waiter, number);
            unblock_client(worker, conn, UnblockReason::Unblocked);
            if let Some(client) = worker.blocking().0.client(conn) {
                client.location = Location::MultiGroup(number);
                if client.has_timed_out {
                    unblock_client(worker, conn, UnblockReason::TimeoutIfEmpty);
                }
            }
        }
    }
}

/// Unblocks a connection's command. The reply takes the usual path and may still contain data.
pub fn unblock_client(worker: &mut impl BlockingHost, conn: ConnKey, reason: UnblockReason) {
    let (blocking, cx) = worker.blocking();
    if reason == UnblockReason::Gone {
        blocking.abandon(cx, conn);
    }
    let Some(client) = blocking.client(conn) else {
        return;
    };
    let reason = match reason {
        UnblockReason::Gone if client.is_abandoned && client.is_alone => UnblockReason::GoneAlone,
        reason => reason,
    };
    client.unblocked = client.unblocked.or(reason.unconditional());
    client.has_timed_out |= reason.unconditional().is_none();
    match client.location {
        Location::Group(group, id) => worker.task(worker.cx().worker_of(group), move |there| {
            super::unblock(there, group, id, reason);
        }),
        Location::MultiGroup(number) => with_multi_group(worker, |it| it.unblock(number, reason)),
        Location::Resolving => {}
    }
    worker.cx_mut().flush_wanted = true;
}

/// Cancels the blocked command of a connection that is closed, or about to be.
pub fn on_disconnect(worker: &mut impl BlockingHost, conn: ConnKey) {
    if worker.blocking().0.client(conn).is_some() {
        unblock_client(worker, conn, UnblockReason::Gone);
        worker.blocking().0.clients.remove(&conn.place);
    }
}
