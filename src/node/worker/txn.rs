//! Connects transactions and scripts to the rest of the worker.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::clients::OpenConn;
use crate::reply::io::Forwarded;
use ringfort_cluster::GroupId;
use ringfort_commands::for_each_key;
use ringfort_commands::internal::staged::commands_of;
use ringfort_commands::scripting::{Functions, WhenFull};
use ringfort_commands::steps::{StageHead, StepKind};
use ringfort_commands::transactions::packed::Packing;
use ringfort_commands::transactions::Aside;
use ringfort_commands::{Host, Registered, Session, Topic};
use ringfort_protocol::Args;

use super::Worker;
use crate::batched_reads::{self, runs::Attempt};
use crate::context::{Context, Dispatcher};
use crate::dispatch::observe;
use crate::forward::ForwardHost;
use crate::memory::eviction::driver::{fullness, Fullness};
use crate::reply::sequencer::Queue;
use crate::request::caller::Caller;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::plan::Plan;
use crate::request::target::{ConnKey, ReplyTo};
use crate::scripting::{scripts, speculation, ScriptHost};
use crate::txn::driver::Transactions;
use crate::txn::multi::{is_script, ExecHost, OOM};
use crate::txn::offload::{Work, Worked};
use crate::txn::runs::is_push;
use crate::txn::{exec_messages, TxnHost};

const AWAITED: &str =
    "RF.AWAITED clients are blocked on a key that the run pushes to and then uses";

impl Worker {
    /// The error for the RF.STAGE of a run whose commands this leader would treat differently one by one. They are then sent that way.
    pub(super) fn refusal_of_run(
        &mut self,
        step: &Invocation,
        group: GroupId,
    ) -> Option<&'static str> {
        let is_stage = step.command.step == Some(StepKind::Stage);
        let head = StageHead::of(&step.args).filter(|it| is_stage && it.is_run)?;
        let (mut has_room_in, mut pushed) = (None, BTreeSet::new());
        for (database, command, args) in commands_of(&step.args) {
            let is_new = command.takes_memory && has_room_in.replace(database) != Some(database);
            if is_new && !self.admits_growth(database) {
                return Some(OOM);
            }
            let mut is_early = false;
            if head.follows_push && self.blocking.is_used() {
                for_each_key(command.command, &args, |at, _| {
                    let key = (database, args.at(at));
                    if !is_push(command) {
                        is_early |= pushed.contains(&key);
                    } else if self.blocking.waiters.wait_for(group, key) {
                        pushed.insert(key);
                    }
                });
            }
            if is_early {
                return Some(AWAITED);
            }
        }
        None
    }
}

impl TxnHost for Worker {
    #[inline]
    fn transactions_and_cx(&mut self) -> (&mut Transactions, &mut Context) {
        (&mut self.transactions, &mut self.cx)
    }

    fn start_slow_script(&self, number: u32, work: Box<Work>) -> Option<Worked> {
        speculation::start_in_transaction(self, number, work)
    }

    fn runs_here(&self, invocation: &Invocation, place: usize, group: GroupId) -> bool {
        Worker::runs_here(self, invocation, place, group)
    }

    fn join_turn(&mut self, invocation: &Invocation, place: usize, target: ReplyTo) {
        Worker::join_turn(self, invocation, place, None, target);
    }

    fn fullness(&mut self) -> Fullness {
        fullness(self)
    }

    fn expect_growth(&mut self) {
        Worker::expect_growth(self);
    }

    fn take_back(&mut self, commands: Vec<Forwarded>) {
        crate::forward::take_back(self, commands);
    }

    fn execute(&mut self, call: &ClientCall, plan: Plan) {
        Worker::execute(self, call, plan);
    }

    fn read_at_replicas(&mut self, conn: ConnKey, queue: &mut Queue, count: usize) -> Attempt {
        batched_reads::runs::start(self, conn, queue, count)
    }

    fn unreachable_groups(&mut self) -> Vec<GroupId> {
        let (forwarding, links) = self.forwarding();
        forwarding.unreachable_groups(&links)
    }
}

impl ExecHost for Worker {
    fn script_grows(&self, command: &Registered, args: &Args) -> bool {
        is_script(command) && scripts::when_full(self, command, args) == WhenFull::Refused
    }

    fn libraries(&self) -> Arc<Functions> {
        self.host.functions()
    }

    fn pack_script(
        &mut self,
        session: &Session,
        packing: &mut Packing,
        invocation: &Invocation,
        functions: &Functions,
    ) -> bool {
        scripts::pack(self, session, packing, invocation, functions)
    }

    fn subscriptions(&self, session: &Session, topic: Topic) -> Vec<Arc<[u8]>> {
        self.host.notifier.pubsub.subscriptions(session.id, topic)
    }

    fn drops_indexes(&self, session: &Session, conn: &OpenConn, flush: &Aside) -> bool {
        let mut call = ClientCall::of(session, conn, flush.args.as_args());
        call.invocation.database = flush.database;
        self.flushes_indexes(session, &call.invocation)
    }

    fn invalidate_cache(&mut self, session: &Session) {
        self.host.notifier.caches.invalidate_client(session.id);
        crate::notify::run_actions(self);
    }

    fn audit_flush(&self, session: &Session, invocation: &Invocation) {
        observe::audit_flush(&self.cx, session, invocation);
    }

    fn run_on_session(
        &mut self,
        session: &mut Session,
        command: &'static Registered,
        args: Args,
    ) -> Vec<u8> {
        Worker::run_on_session(self, session, command, args)
    }

    fn run_now(&mut self, call: &ClientCall) {
        Worker::run_now(self, call);
    }

    fn dispatch_step(
        &mut self,
        session: &mut Session,
        conn: &OpenConn,
        args: &Args,
        caller: Caller,
    ) {
        exec_messages::as_client(self, session.id, |it| {
            it.dispatch(session, conn, args.parts(), it.prepare(args), caller);
        });
    }
}

impl ScriptHost for Worker {
    fn functions(&self) -> Arc<Functions> {
        self.host.functions()
    }
}
