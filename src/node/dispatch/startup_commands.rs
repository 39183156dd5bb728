//! Runs clients' commands while no worker can: during start-up those that Redis allows while
//! loading, and while scripts occupy all workers those that Redis allows during a script.
//! The Sentinel ports use it for logins.

use std::sync::Arc;

use ringfort_commands::transactions::WatchFailure;
use ringfort_commands::{
    gate, registry, Call, CommandFamily, CommandNames, Flags, LoginRefusal, Pending, Registered,
    Run, Session,
};
use ringfort_protocol::{Args, OwnedArgs, Reply, ReplyLimit};

pub use ringfort_commands::scripting::busy::{set_hook as set_script_hook, SCRIPT_RUNS};

use crate::host::NodeHost;
use crate::membership::lease::Need;
use crate::metrics::report::ServingState;
use crate::os::clock::wall_clock;
use crate::os::process;
use crate::shared::Shared;
use ringfort_commands::Host;

/// No command that is answered here has a longer reply, unless it repeats its arguments.
const REPLY_BYTES_MAX: usize = 4 << 20;

/// Redis' text. Clients retry on it.
const LOADING: &str = "LOADING Redis is loading the dataset in memory";

/// Commands that need a worker.
const LATER: &[&str] = &[
    "client|caching",
    "client|kill",
    "client|pause",
    "client|reply",
    "client|tracking",
    "client|unblock",
    "client|unpause",
    "monitor",
];

#[derive(Debug, PartialEq, Eq)]
pub enum EarlyOutcome {
    Answered,
    /// It must wait until the node serves. No reply was written.
    Later,
    /// Its password must be verified first ([`Shared::decide_login`]). No reply was written.
    LogsIn(OwnedArgs),
    /// SHUTDOWN.
    Ends,
}

/// Runs commands that need no data.
pub struct EarlyCommands {
    host: NodeHost,
    /// The flag that a command needs.
    allowed: Flags,
    names: Option<CommandNames>,
    /// The cluster's current users are not known yet.
    is_starting: bool,
}

impl EarlyCommands {
    /// For start-up. `shared` exists only for this phase.
    pub fn new(shared: Arc<Shared>) -> Self {
        Self {
            names: CommandNames::of(shared.settings.startup()),
            host: NodeHost::new(shared, 0),
            allowed: Flags::LOADING,
            is_starting: true,
        }
    }

    /// For when scripts occupy a client's worker. The thread must have joined the node's `busy_scripts`.
    pub fn for_busy_scripts(shared: Arc<Shared>) -> Self {
        Self {
            names: CommandNames::of(shared.settings.startup()),
            host: NodeHost::new(shared, 0),
            allowed: Flags::ALLOW_BUSY,
            is_starting: false,
        }
    }

    /// For the Sentinel ports, where `rename-command` does not apply.
    pub fn for_sentinel(shared: Arc<Shared>) -> Self {
        Self {
            names: None,
            host: NodeHost::new(shared, 0),
            allowed: Flags::LOADING,
            is_starting: false,
        }
    }

    /// Whether a command that got [`EarlyOutcome::Later`] at a starting node waits until the node serves. Redis never answers LOADING
    /// to a command with the flag `loading`, so clients do not expect it: some do not even look at the reply to SUBSCRIBE.
    pub fn holds(&self, session: &Session, args: Args, state: &ServingState) -> bool {
        let Some(command) = self
            .called(args)
            .filter(|it| it.command.flags.has(Flags::LOADING))
        else {
            return false;
        };
        match (&*command.full_name, &session.queue) {
            // [`EarlyCommands::give_up`] accepts these.
            ("multi" | "unwatch", None) | ("discard", Some(_)) => false,
            // A transaction that has lost a command fails anyway.
            (_, Some(queue)) => !queue.is_spoiled,
            // The password may be right by the cluster's current users, so the client is told to try again.
            ("auth" | "hello", None) => false,
            // These need other nodes. Without them, a node that serves would fail them too.
            (name, None) if name == "watch" || is_early(command, self.allowed) => {
                !matches!(state, ServingState::Waiting(_))
            }
            _ => true,
        }
    }

    /// Whether the node's users are confirmed, or the command does not need that.
    fn may_run(&self, command: &Registered, session: &Session) -> bool {
        let lease = &self.host.shared.topology.lease;
        let is_open = || self.host.users().default_user().is_open();
        lease.is_held() || lease.need_of(command, session, is_open()) == Need::Attempt
    }

    fn called(&self, args: Args) -> Option<&'static Registered> {
        let renamed = self
            .names
            .as_ref()
            .and_then(|names| names.translated(&args));
        registry().called(&renamed.as_ref().map_or(args, OwnedArgs::as_args), None)
    }

    /// Answers a command that cannot wait for [`EarlyOutcome::Later`] with the error `why`.
    ///
    /// MULTI succeeds, as in Redis. Otherwise the rest of a pipelined transaction would run as single
    /// commands if the node became ready in the middle of it.
    pub fn give_up(&self, session: &mut Session, args: Args, why: &str, out: &mut Vec<u8>) {
        let command = self.called(args);
        let mut reply = Reply::new(out, session.proto);
        match (command.map(|it| &*it.full_name), session.queue.is_some()) {
            (Some("multi"), false) => {
                session.queue = Some(Box::default());
                reply.ok();
            }
            (Some("discard"), true) => {
                (session.queue, session.watched) = (None, None);
                reply.ok();
            }
            (Some("exec"), true) => {
                (session.queue, session.watched) = (None, None);
                reply.error(why);
            }
            (Some("unwatch"), false) => {
                session.watched = None;
                reply.ok();
            }
            (Some("watch"), false) => {
                (session.watched.get_or_insert_default()).fail(WatchFailure::Unavailable);
                reply.error(why);
            }
            _ => _ = refuse(session, reply, why),
        }
    }

    /// Runs a command if it can be run now.
    pub fn run(&self, session: &mut Session, args: Args, out: &mut Vec<u8>) -> EarlyOutcome {
        let names = self.names.as_ref();
        let renamed = names.and_then(|names| names.translated(&args));
        let args = renamed.as_ref().map_or(args, OwnedArgs::as_args);
        let mark = out.len();
        let mut reply = Reply::new(out, session.proto);
        let command = match registry().resolve(&args) {
            Ok(command) if !command.command.flags.has(Flags::INTERNAL) => command,
            // An import would take "unknown command" for an earlier release.
            Ok(command) if command.command.flags.has(Flags::RESTORES) => command,
            Ok(_) => return refuse(session, reply, &registry().unknown(&args)),
            Err(text) => return refuse(session, reply, &text),
        };
        if let Some(refusal) = gate::refusal(command.command, session, &self.host) {
            return refuse(session, reply, refusal.text());
        }
        let is_queued =
            session.queue.is_some() && !["quit", "reset"].contains(&&*command.full_name);
        // A Sentinel port passes on only commands that it supports.
        let is_later = is_queued || !session.is_sentinel && !is_early(command, self.allowed);
        // The user may have been granted the right while this node was down.
        if !(is_later && self.is_starting) {
            if let Some(refusal) = gate::denial(command, &args, session, &self.host) {
                return refuse(session, reply, refusal.text());
            }
        }
        if is_later || !session.is_sentinel && !self.may_run(command, session) {
            return EarlyOutcome::Later;
        }
        let call = Call {
            args,
            now: wall_clock(),
            seed: 0,
            database: session.database,
            proto: session.proto,
            semantics: Call::SEMANTICS_NEWEST,
        };
        reply.limit_to(ReplyLimit::Node(REPLY_BYTES_MAX));
        let result = match command.command.run {
            Run::Session(run) => run(session, &self.host, &call, &mut reply),
            Run::Admin(run) => run(&self.host, &call, &mut reply),
            _ => return EarlyOutcome::Later,
        };
        // The verdict is valid for this command only.
        session.login = None;
        if self.is_starting
            && result
                .as_ref()
                .is_err_and(|error| error.text() == LoginRefusal::Wrong.text())
        {
            return EarlyOutcome::Later;
        }
        if let Err(error) = result {
            reply.rewind(mark);
            error.write(&mut reply);
        }
        reply.finish(mark);
        match session.pending.take() {
            Some(Pending::Shutdown(_)) => EarlyOutcome::Ends,
            Some(Pending::Login(args)) => EarlyOutcome::LogsIn(args),
            Some(_) => EarlyOutcome::Later,
            None => EarlyOutcome::Answered,
        }
    }
}

/// Carries out [`EarlyOutcome::Ends`]. The shutdown needs the workers, so it ends their scripts, or else the process.
pub fn shut_down(shared: &Shared) {
    if !shared.busy_scripts.stop() {
        tracing::warn!("SHUTDOWN during a script that cannot be killed; stopping immediately");
        std::process::exit(0);
    }
    process::end_in_order();
}

fn refuse(session: &mut Session, mut reply: Reply, text: &str) -> EarlyOutcome {
    session.spoil_queue();
    reply.error(text);
    EarlyOutcome::Answered
}

fn is_early(command: &Registered, allowed: Flags) -> bool {
    let needs_workers = matches!(
        command.command.family,
        CommandFamily::PubSub | CommandFamily::Transactions
    );
    command.command.flags.has(allowed) && !needs_workers && !LATER.contains(&&*command.full_name)
}

/// The error for a command that cannot be run yet.
pub fn why_not_yet(state: &ServingState) -> String {
    match state {
        ServingState::Waiting(why) => format!("CLUSTERDOWN {why}"),
        _ => LOADING.into(),
    }
}
