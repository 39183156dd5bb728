//! Connects transactions and scripts to the rest of the worker.

use std::sync::Arc;

use crate::clients::OpenConn;
use crate::reply::io::Forwarded;
use ringfort_cluster::GroupId;
use ringfort_commands::scripting::{Functions, WhenFull};
use ringfort_commands::transactions::packed::Packing;
use ringfort_commands::transactions::Aside;
use ringfort_commands::{ClientReach, Host, Registered, Session, Topic};
use ringfort_protocol::{Args, Reply};

use super::Worker;
use crate::context::Context;
use crate::dispatch::observe;
use crate::memory::eviction::driver::{fullness, Fullness};
use crate::request::caller::Caller;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::plan::Plan;
use crate::request::target::ReplyTo;
use crate::scripting::{scripts, speculation, ScriptHost};
use crate::txn::driver::Transactions;
use crate::txn::multi::{is_script, ExecHost};
use crate::txn::offload::{Work, Worked};
use crate::txn::{exec_messages, TxnHost};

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

    fn publish(&mut self, call: &Forwarded) {
        let (args, mut reply) = (call.args.as_args(), Vec::new());
        self.cx.io.start_clock();
        let receivers =
            (self.host).publish(ClientReach::Cluster, Topic::Channel, args.at(1), args.at(2));
        Reply::new(&mut reply, call.target.proto).int(receivers as i64);
        (self.cx.io).count_reply(call.command, &args, call.database, &reply, &call.target);
        self.cx.io.complete(call.target, &reply);
        crate::notify::run_actions(self);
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
