//! Commands that run on the connection or the node, and touch no group.

use std::collections::BTreeMap;

use ringfort_cluster::{GroupId, SlotSet};
use ringfort_commands::cluster::SlotList;
use ringfort_commands::internal::sizes;
use ringfort_commands::report::{DatabaseSize, GatheredInfo};
use ringfort_commands::scripting::busy::is_idle;
use ringfort_commands::{
    registry, Call, ClusterClientCall, Flags, Pending, Registered, ReplyMode, Run, Session,
    CLUSTER_CLIENT_COMMANDS,
};
use ringfort_protocol::{Args, OwnedArgs, Reply};

use super::host::run_deferred;
use super::Worker;
use crate::auth::audit::{self, Actor};
use crate::clients::OpenConn;
use crate::context::Dispatcher;
use crate::multikey::own_slots::own_slots;
use crate::notify;
use crate::reply::sequencer::Lane;
use crate::request::caller::Caller;
use crate::request::invocation::{ClientCall, Invocation};
use crate::scripting::{denials, speculation};
use crate::txn::pipeline;

/// The sizes of a group's databases.
pub enum GroupSizes {
    Known(Vec<DatabaseSize>),
    /// Its keys are being counted by slot, which each request advances.
    Counting,
    Unknown,
}

impl GroupSizes {
    /// Decodes a reply to RF.SIZES.
    pub fn of_reply(reply: &[u8]) -> Self {
        match sizes::read(reply) {
            Some(sizes) => Self::Known(sizes),
            None if reply == sizes::COUNTING => Self::Counting,
            None => Self::Unknown,
        }
    }

    /// The reply to RF.SIZES, if they are known.
    pub fn to_reply(&self) -> Option<Vec<u8>> {
        let Self::Known(known) = self else {
            return None;
        };
        let mut out = Vec::new();
        sizes::write(
            known,
            &mut Reply::new(&mut out, ringfort_protocol::Proto::Resp2),
        );
        Some(out)
    }
}

impl Worker {
    /// Carries out `Plan::Node`.
    pub(super) fn run_on_node(&mut self, session: &mut Session, call: &ClientCall) {
        let (command, args) = (call.invocation.command, call.invocation.args);
        let flags = command.command.flags;
        let is_publish = matches!(command.command.name, "PUBLISH" | "SPUBLISH");
        if flags.has(Flags::AFTER_OTHERS) {
            // A subscriber's own messages have to follow the reply.
            let is_message = is_publish && !session.subscribed.is_any();
            let lane = if is_message {
                Lane::Messages
            } else {
                Lane::Alone
            };
            if !pipeline::may_enter(&mut self.cx, call.conn, lane) {
                return session.run_later(call.wanted);
            }
        }
        if notify::catch_up::delays(self, session, call) {
            return session.run_later(call.wanted);
        }
        if command.full_name == "info" {
            session.pending = Some(Pending::Info(OwnedArgs::copy_of(&args)));
            session.wants_pending = call.wanted;
            return;
        }
        // The command may show or reset the statistics.
        denials::settle(&mut self.cx, self.peers.as_mut());
        let mut out = self.run_on_session(session, command, args);
        session.is_changed = true;
        self.cx.io.client_database = session.database;
        if is_idle(&out) {
            session.pending = speculation::kill_task(&self.cx, &call.invocation);
            if session.pending.is_some() {
                out.clear();
            }
        }
        self.cx.io.count(command, &args, &out, call.conn.key());
        if session.pending.is_some() {
            // The reply follows when the pending work is done.
            session.wants_pending = call.wanted;
            return run_deferred(self);
        }
        if flags.has(Flags::ADMIN) && !out.starts_with(b"-") {
            audit::commanded(Actor::of(session), command, &args);
        }
        // CLIENT REPLY ON is answered although replies were off. OFF and SKIP write no reply.
        let switched_on = session.replies == ReplyMode::On && command.full_name == "client|reply";
        let wanted = call.wanted || switched_on || flags.has(Flags::PUSHES);
        let needs_barrier = self.spread_changed_settings();
        notify::answer(
            self,
            session,
            call.conn,
            wanted,
            &out,
            notify::Answered {
                needs_barrier,
                is_publish,
            },
        );
        self.cx.io.buffers.give_back(out);
        notify::run_actions(self);
        run_deferred(self);
    }

    /// Calls the command's handler and returns its reply. Updates no statistics.
    pub(super) fn run_on_session(
        &mut self,
        session: &mut Session,
        command: &'static Registered,
        args: Args,
    ) -> Vec<u8> {
        let call = Call {
            args,
            now: self.cx.now(),
            seed: self.cx.rng.next_u64(),
            database: session.database,
            proto: session.proto,
            semantics: Call::SEMANTICS_NEWEST,
        };
        let mut out = self.cx.io.buffers.take();
        let mut reply = Reply::new(&mut out, session.proto);
        reply.limit_to(self.cx.io.own_reply_limit());
        let result = match command.command.run {
            Run::Session(run) => run(session, &self.host, &call, &mut reply),
            Run::Admin(run) => run(&self.host, &call, &mut reply),
            _ => unreachable!("{} runs on groups", command.full_name),
        };
        if let Err(error) = result {
            reply.rewind(0);
            error.write(&mut reply);
        }
        reply.finish(0);
        out
    }

    /// Runs a CLIENT command for a client of another node. Returns the reply in RESP2, or `None`
    /// for any other command.
    pub fn run_client_command(&mut self, args: &OwnedArgs) -> Option<Vec<u8>> {
        let args = Some(args.as_args()).filter(|args| !args.is_empty())?;
        let command = registry().resolve(&args).ok();
        let command = command.filter(|it| CLUSTER_CLIENT_COMMANDS.contains(&&*it.full_name))?;
        let mut session = ClusterClientCall::remote_session();
        self.cx.refresh_clock();
        let reply = self.run_on_session(&mut session, command, args);
        run_deferred(self);
        Some(reply)
    }

    /// The groups whose keys INFO counts for a session, each with the slots to count unless those are all of its own.
    pub fn counted_groups(&self, session: &Session) -> BTreeMap<GroupId, Option<SlotSet>> {
        let (map, own) = (
            &self.cx.reader.map,
            own_slots(&self.cx, Caller::of(session)),
        );
        let part = |group: &GroupId| match own.as_ref().zip(map.slots(*group)) {
            Some((own, slots)) if !own.overlaps(slots) => None,
            Some((own, slots)) if !own.includes(slots) => Some((*group, Some(own.clone()))),
            _ => Some((*group, None)),
        };
        map.serving().iter().filter_map(part).collect()
    }

    /// Asks a group's leader for the sizes of its databases.
    pub fn ask_sizes(
        &mut self,
        (group, slots): (GroupId, Option<&SlotSet>),
        then: impl FnOnce(GroupSizes) + Send + 'static,
    ) {
        if !self.cx.reader.map.knows(group) {
            return then(GroupSizes::Unknown);
        }
        self.cx.refresh_clock();
        let mut args = OwnedArgs::new([sizes::SIZES]);
        args.extend(slots.map(SlotList::of));
        let target = (self.cx.io).call_back(Box::new(|reply| then(GroupSizes::of_reply(reply))));
        self.send(&Invocation::internal(args.as_args(), 0), group, target);
    }

    /// The same from this worker's replica, if it has one.
    pub fn replica_sizes(&self, group: GroupId, slots: Option<&SlotSet>) -> GroupSizes {
        let Some(replica) = self.cx.held_place(group).map(|it| &self.cx.groups[it]) else {
            return GroupSizes::Unknown;
        };
        let (databases, now) = (&replica.databases, replica.read_clock(self.cx.now()));
        match slots {
            Some(slots) => DatabaseSize::within(databases, slots, now)
                .map_or(GroupSizes::Counting, GroupSizes::Known),
            None => GroupSizes::Known(DatabaseSize::of_all(databases, now).collect()),
        }
    }

    /// The reply to INFO. Call it after every worker has run [`Worker::publish`].
    pub fn write_info(
        &mut self,
        session: &mut Session,
        conn: &OpenConn,
        args: &OwnedArgs,
        gathered: GatheredInfo,
    ) -> Vec<u8> {
        let command = registry().find(b"INFO").expect("the table has it");
        self.host.gathered_info.set(gathered);
        let out = self.run_on_session(session, command, args.as_args());
        self.cx.io.count(command, &args.as_args(), &out, conn.key());
        out
    }

    /// Runs AUTH or HELLO again once its password has been verified, and returns the reply.
    pub fn end_login(&mut self, session: &mut Session, args: &OwnedArgs) -> Vec<u8> {
        let args = args.as_args();
        let command = registry().find(args.at(0)).expect("it was called before");
        let reply = self.run_on_session(session, command, args);
        // The verdict is valid for this command only.
        session.login = None;
        if let Some(error) = reply.strip_prefix(b"-") {
            self.cx.io.stats.failed(command.id);
            self.cx.io.stats.error_reply(error);
        }
        reply
    }
}
