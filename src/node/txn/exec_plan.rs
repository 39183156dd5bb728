//! Divides the queued commands of an EXEC into one commit and the commands that run by themselves, its *asides*.
//!
//! An aside that uses no data runs after the commit, so it has no effect if the transaction aborts. One that reads data runs
//! on the side of the commit on which it stands. Where no order gives the result of one step, EXEC is refused.

use std::collections::HashMap;
use std::sync::Arc;

use ringfort_commands::audit::flush_of;
use ringfort_commands::internal::effects::covers_databases;
use ringfort_commands::internal::exclusive::lists_names;
use ringfort_commands::scripting::{parse_sha, sha1_hex, Functions, Sha};
use ringfort_commands::transactions::messages::{self, SubscriptionChange};
use ringfort_commands::transactions::on_copies::{may_read_more, needs_copies};
use ringfort_commands::transactions::packed::Packing;
use ringfort_commands::transactions::searches::{deletes_documents, is_search, may_pack};
use ringfort_commands::transactions::{migration, Aside, AsideTask, PausedFor, Queue, Steps};
use ringfort_commands::{
    compression, login_in, protocol_in, Pending, Registered, Run, Session, Spread,
};
use ringfort_protocol::{Args, OwnedArgs, Proto, Reply};

use super::exec_messages::{self, is_publish, needs_pause, subscription_of, Subscriptions};
use super::multi::{is_script, ExecHost};
use crate::capability::Capability;
use crate::clients::OpenConn;
use crate::context::Context;
use crate::multikey::own_slots::own_slots;
use crate::request::caller::Caller;
use crate::request::invocation::ClientCall;

/// Commands that run while the transaction is packed, because no other client can affect them.
const RUN_AHEAD: [&str; 4] = ["echo", "ping", "select", "unwatch"];

/// Stands for an aside in the reply of the commit.
const PLACEHOLDER: &[u8] = b"+\r\n";

const UNKNOWN_LOGIN: &str =
    "EXECABORT Transaction discarded because of: the user of a login has changed since it was queued";

/// What an aside does, as far as its place matters.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    /// A PUBLISH, or a change of subscriptions that cannot run first.
    Messages,
    NoData,
    /// It changes how later commands behave. It runs first if it stands before them, and no guard can abort them.
    Configures,
    Reads,
    /// It cannot share a transaction with guards or commands on keys.
    Writes,
}

/// The places of the commit's first and last command of some kind.
#[derive(Clone, Copy, Default)]
struct Places(Option<(usize, usize)>);

impl Places {
    fn add(&mut self, place: usize) {
        self.0 = Some((self.0.map_or(place, |it| it.0), place));
    }

    fn any_before(self, place: usize) -> bool {
        self.0.is_some_and(|it| it.0 < place)
    }

    fn any_after(self, place: usize) -> bool {
        self.0.is_some_and(|it| it.1 > place)
    }
}

/// What a transaction's commit contains.
#[derive(Default)]
struct Contents {
    has_guards: bool,
    commands: Places,
    writes: Places,
    scripts: Places,
    publishes: Places,
    /// The changes of subscriptions that run after the commit.
    subscriptions: Places,
}

struct PlacedAside {
    aside: Aside,
    name: &'static str,
    using: Use,
}

/// The plan of the commands so far.
struct Planner<'a> {
    queue: &'a Queue,
    packing: Packing,
    contents: Contents,
    asides: Vec<PlacedAside>,
    paused_for: Vec<PausedFor>,
    /// For the audit log.
    flushes: Vec<Aside>,
    code: Code,
    /// The protocol of the next reply.
    proto: Proto,
    reach: Reach,
    /// `None` until the first search.
    packs_searches: Option<bool>,
    /// `None` until the first aside that uses [messages](Use::Messages).
    marks_messages: Option<bool>,
    /// `None` until the first PUBLISH.
    packs_messages: Option<bool>,
    subscriptions: Subscriptions,
    /// The place of the first login whose result is unknown, because its user may have changed since it was queued.
    unknown_login: Option<usize>,
}

/// Packs a transaction, and takes the connection's watched keys. The error is the reply of EXEC.
pub(super) fn plan(
    host: &mut impl ExecHost,
    session: &mut Session,
    conn: &OpenConn,
    queue: &Queue,
) -> Result<Steps, String> {
    let (first_database, mut plan) = (session.database, Planner::new(host.cx(), session, queue));
    let first_user = (!queue.logins.is_empty()).then(|| (session.user.clone(), session.is_limited));
    for (place, (command, args)) in queue.commands().enumerate() {
        plan.add(host, session, conn, place, (command, args));
    }
    let database = std::mem::replace(&mut session.database, first_database);
    let mut tracking = plan.asides.iter().filter(|it| it.name == "client|tracking");
    let has_untracked_keys = tracking.any(|it| plan.contents.commands.any_after(it.aside.place));
    if let Some(first) = first_user {
        (session.user, session.is_limited) = first;
    }
    if (plan.unknown_login).is_some_and(|it| plan.contents.commands.any_after(it)) {
        return Err(UNKNOWN_LOGIN.into());
    }
    if plan.marks_messages == Some(true) {
        plan.add_mark(queue.len(), database, &SubscriptionChange::NONE);
    }
    let (before, after) = plan.contents.divide(plan.asides)?;
    let changes_before = before.iter().any(|it| it.using != Use::Reads);
    for flush in plan.flushes {
        let mut call = ClientCall::of(session, conn, flush.args.as_args());
        call.invocation.database = flush.database;
        host.audit_flush(session, &call.invocation);
    }
    let [before, after] = [before, after].map(|all| all.into_iter().map(|it| it.aside).collect());
    let commit = plan.packing.take(changes_before);
    Ok(Steps {
        before,
        commit: commit.expect("it has a guard or a command"),
        has_scripts_for_one_group: plan.contents.scripts.0.is_some() && host.cx().io.is_one_group,
        paused_for: plan.paused_for,
        after,
        changes_before,
        has_untracked_keys,
        reservations: plan.subscriptions.reservations(),
        replies: queue.len(),
        is_bare: false,
        database,
        proto: plan.proto,
        mode: session.replies,
        report: None,
    })
}

impl<'a> Planner<'a> {
    fn new(cx: &Context, session: &mut Session, queue: &'a Queue) -> Self {
        let watched = session.watched.take().filter(|_| !planted!(WatchIgnored));
        let (args, bytes) = queue.size();
        let mut packing = Packing::with_capacity(queue.len(), args, bytes);
        packing.watched(watched.as_deref());
        let contents = Contents {
            has_guards: watched.is_some(),
            ..Contents::default()
        };
        Self {
            queue,
            packing,
            reach: Reach::of(cx, session, queue, &contents),
            contents,
            asides: Vec::new(),
            paused_for: Vec::new(),
            flushes: Vec::new(),
            code: Code::default(),
            proto: session.proto,
            packs_searches: None,
            marks_messages: None,
            packs_messages: None,
            subscriptions: Subscriptions::default(),
            unknown_login: None,
        }
    }

    fn add(
        &mut self,
        host: &mut impl ExecHost,
        session: &mut Session,
        conn: &OpenConn,
        place: usize,
        (command, args): (&'static Registered, Args),
    ) {
        let (database, name) = (session.database, command.full_name.as_str());
        let aside = || Aside {
            place,
            database,
            args: OwnedArgs::copy_of(&args),
            task: AsideTask::Run,
        };
        if let Some(error) = denial(session, command, &args) {
            host.cx().io.stats.rejected(command.id);
            return self.packing.known(error);
        } else if can_be_packed(command, &args) {
            self.packing.command(database, command, args.from(0));
        // A subscription changes the reply of PING.
        } else if RUN_AHEAD.contains(&name) && (name != "ping" || self.asides.is_empty()) {
            self.packing
                .known(host.run_on_session(session, command, args));
            return host.cx().io.stats.called_often(command.id, 1, 0);
        } else if name == "migrate" {
            // Its handler only parses it.
            let reply = host.run_on_session(session, command, args);
            host.cx().io.stats.called_often(command.id, 1, 0);
            let Some(Pending::Migrate(order)) = session.pending.take() else {
                return self.packing.known(reply);
            };
            migration::pack(&mut self.packing, &order);
            self.paused_for.push(PausedFor::Migration(place, order));
        } else if is_script(command) {
            self.contents.scripts.add(place);
            let resolved = self.code.resolve(command, &args);
            let args = resolved.as_ref().map_or(args, OwnedArgs::as_args);
            let call = ClientCall::of(session, conn, args);
            let functions = self.code.functions.get_or_insert_with(|| host.libraries());
            let is_uncached =
                host.pack_script(session, &mut self.packing, &call.invocation, functions);
            if resolved.is_none() && (is_uncached || self.code.is_flushed && has_text(command)) {
                self.code.load(args.at(1));
                let task = AsideTask::KeepScript;
                let (aside, using) = (Aside { task, ..aside() }, Use::NoData);
                self.asides.push(PlacedAside { aside, name, using });
            }
        } else if may_pack(command, &args) && self.packs_searches(host.cx()) {
            self.add_search(command, aside());
        } else if may_read_more(command, &args) || self.can_lock_all(host.cx(), command) {
            self.packing.command_on_copies(database, command, &args);
            if flush_of(command, &args, host.cx().databases() as u32).is_some() {
                let has_indexes = host.drops_indexes(session, conn, &aside());
                self.add_flush(name, aside(), has_indexes);
            }
        } else if is_publish(&args) && self.packs_message(host.cx(), session) {
            let publish = exec_messages::in_commit(host, session, &args);
            messages::pack_publish(&mut self.packing, database, &publish);
            return host.cx().io.stats.called_often(command.id, 1, 0);
        } else if is_publish(&args) || subscription_of(command).is_some() {
            return self.add_messages(host, session, command, aside());
        } else {
            self.code.follow(host, name, &args);
            let succeeds = self.follow_login(host.cx(), session, place, &args);
            return self.add_aside(session, command, aside(), succeeds);
        }
        self.contents.commands.add(place);
        if command.is_write {
            self.contents.writes.add(place);
        }
    }

    /// A message must not pass an aside that stands before it.
    fn packs_message(&mut self, cx: &Context, session: &Session) -> bool {
        let (queue, has_guards) = (self.queue, self.contents.has_guards);
        let is_packed = |(it, args): (_, Args)| can_be_packed(it, &args) || is_script(it);
        let decide = || {
            (has_guards || queue.commands().any(is_packed))
                && exec_messages::is_in_commit(cx, session, queue)
        };
        *self.packs_messages.get_or_insert_with(decide)
            && (self.asides.iter()).all(|it| it.aside.task == AsideTask::KeepScript)
    }

    fn packs_searches(&mut self, cx: &Context) -> bool {
        let decide = || should_pack_searches(cx, self.queue, self.contents.has_guards);
        *self.packs_searches.get_or_insert_with(decide)
    }

    fn add_search(&mut self, command: &'static Registered, search: Aside) {
        let (database, args) = (search.database, search.args.as_args());
        if deletes_documents(command, &args) {
            self.contents.writes.add(search.place);
            // The commit deletes the documents, and an aside then drops the index.
            self.packing.command_on_copies(database, command, &args);
            let aside = Aside {
                args: OwnedArgs::new(args.from(0).take(2)),
                ..search
            };
            let (name, using) = (command.full_name.as_str(), Use::NoData);
            self.asides.push(PlacedAside { aside, name, using });
        } else {
            self.packing.command(database, command, args.from(0));
            self.packing.may_find_keys();
        }
        self.paused_for.push(PausedFor::Search(search));
    }

    fn creates_indexes(&self) -> bool {
        self.asides.iter().any(|it| it.name == "FT.CREATE")
    }

    /// The commit removes the keys, and an aside then drops their indexes.
    fn add_flush(&mut self, name: &'static str, mut flush: Aside, has_indexes: bool) {
        flush.task = AsideTask::DropIndexes;
        if has_indexes || self.creates_indexes() {
            let (aside, using) = (flush.clone(), Use::NoData);
            self.asides.push(PlacedAside { aside, name, using });
        }
        self.flushes.push(flush);
    }

    /// If a command is a login, lets its user run the later commands. Returns false if it will be refused.
    fn follow_login(
        &mut self,
        cx: &Context,
        session: &mut Session,
        place: usize,
        args: &Args,
    ) -> bool {
        let login = self.queue.logins.iter().find(|it| it.place == place);
        let Some((login, (name, _))) = login.zip(login_in(args)) else {
            return true;
        };
        let users = cx.shared.users_now();
        let changes_users = |it: &PlacedAside| may_change_user(cx, it, name);
        if !login.users.has_same_login(&users, name) || self.asides.iter().any(changes_users) {
            self.unknown_login.get_or_insert(place);
        }
        let is_refused = args.len() == 2 && users.default_user().has_no_password();
        let user = users.find(name).filter(|_| login.is_valid && !is_refused);
        user.inspect(|it| session.speak_as(it)).is_some()
    }

    /// Adds a PUBLISH or a change of subscriptions.
    fn add_messages(
        &mut self,
        host: &impl ExecHost,
        session: &Session,
        command: &'static Registered,
        aside: Aside,
    ) {
        let (contents, place) = (&mut self.contents, aside.place);
        let follow = |it| (self.subscriptions).follow(host, session, it, &aside.args.as_args());
        let change = subscription_of(command).map(follow);
        let is_first = contents.is_open_at(place) && !contents.publishes.any_before(place);
        let using = match change {
            Some(_) if is_first => Use::Configures,
            Some(_) => {
                contents.subscriptions.add(place);
                Use::Messages
            }
            None => {
                contents.publishes.add(place);
                Use::Messages
            }
        };
        let decide = || needs_pause(host.cx(), self.queue, contents.has_guards);
        if using == Use::Messages && *self.marks_messages.get_or_insert_with(decide) {
            let change = change.unwrap_or(SubscriptionChange::NONE);
            self.add_mark(place, aside.database, &change);
        } else {
            self.packing.known(PLACEHOLDER);
        }
        let name = command.full_name.as_str();
        self.asides.push(PlacedAside { aside, name, using });
    }

    fn add_mark(&mut self, place: usize, database: u16, change: &SubscriptionChange) {
        messages::pack(&mut self.packing, database, change);
        self.paused_for.push(PausedFor::Messages(place));
    }

    /// Whether a command on whole databases can be part of the commit, which then locks all groups.
    fn can_lock_all(&self, cx: &Context, command: &Registered) -> bool {
        let lists_a_part = matches!(command.command.spread, Spread::Cursor | Spread::Draw);
        // A flush is the way out of a full log, whose reserve has no room for a transaction.
        let frees_log = cx.log.write_error.is_some()
            && command.command.name.starts_with("FLUSH")
            && is_alone(self.queue, &self.contents);
        (covers_databases(command.command) || lists_names(command.command))
            && (!lists_a_part || cx.has(Capability::PARTIAL_LISTINGS))
            && self.reach != Reach::OwnSlotsAside
            && !frees_log
    }

    /// `succeeds` is false for a login that will be refused.
    fn add_aside(
        &mut self,
        session: &Session,
        command: &'static Registered,
        aside: Aside,
        succeeds: bool,
    ) {
        let (name, args) = (command.full_name.as_str(), aside.args.as_args());
        let using = use_of(session, command, &args);
        match protocol_in(&args).filter(|it| succeeds && *it != self.proto) {
            Some(asked) => {
                self.proto = asked;
                // Without its options, which may hold a password.
                let hello = OwnedArgs::new(args.from(0).take(2));
                (self.packing).command_on_copies(aside.database, command, &hello.as_args());
            }
            None => self.packing.known(PLACEHOLDER),
        }
        self.asides.push(PlacedAside { aside, name, using });
    }
}

impl Contents {
    /// The asides that run before the commit, and those that run after it.
    fn divide(
        &self,
        all: Vec<PlacedAside>,
    ) -> Result<(Vec<PlacedAside>, Vec<PlacedAside>), String> {
        let refuse = |it: &PlacedAside, reason| {
            let name = it.name.to_uppercase().replace('|', " ");
            Err(format!(
                "EXECABORT Transaction discarded because of: {name} {reason}"
            ))
        };
        let has_keys = self.has_guards || self.commands.0.is_some();
        if let Some(it) = all.iter().find(|it| it.using == Use::Writes && has_keys) {
            return refuse(it, "cannot be combined with WATCH or commands on keys");
        }
        let goes_first = |it: &&PlacedAside| match it.using {
            Use::Reads => self.writes.any_after(it.aside.place),
            Use::Configures => self.commands.any_after(it.aside.place) && self.may_go_first(it),
            _ => false,
        };
        let Some(last) = all.iter().rfind(goes_first) else {
            return Ok((Vec::new(), all));
        };
        // The asides before it may affect it, so they go first too.
        let end = last.aside.place;
        let is_first = |it: &PlacedAside| {
            it.aside.place <= end
                && match it.using {
                    Use::Messages => false,
                    Use::NoData => self.may_go_first(it) && it.aside.task == AsideTask::Run,
                    _ => true,
                }
        };
        match all.iter().find(|it| is_first(it) && !self.may_go_first(it)) {
            Some(_) => refuse(last, "must stand before or after all writes"),
            None => Ok(all.into_iter().partition(is_first)),
        }
    }

    fn may_go_first(&self, it: &PlacedAside) -> bool {
        match it.using {
            Use::Reads => !self.writes.any_before(it.aside.place),
            _ => self.is_open_at(it.aside.place),
        }
    }

    /// Whether nothing stands before this place that can abort, or that depends on running earlier.
    fn is_open_at(&self, place: usize) -> bool {
        !self.has_guards
            && !self.commands.any_before(place)
            && !self.subscriptions.any_before(place)
    }
}

/// Whether an aside can change the result of a later login as `user`.
fn may_change_user(cx: &Context, aside: &PlacedAside, user: &[u8]) -> bool {
    let args = aside.aside.args.as_args();
    match aside.name {
        "acl|setuser" | "acl|deluser" => args.from(2).any(|it| it == user),
        "config|set" => args
            .from(2)
            .any(|it| it.eq_ignore_ascii_case(b"requirepass")),
        name => name == "acl|load" && !cx.shared.settings.startup().acl_file.is_empty(),
    }
}

fn use_of(session: &Session, command: &Registered, args: &Args) -> Use {
    match command.full_name.as_str() {
        "ft.dropindex" if may_pack(command, args) => Use::Writes,
        "config|set" | "client|no-touch" | "FT.CREATE" | "FT.ALTER" | "ft.dropindex" => {
            Use::Configures
        }
        _ if is_search(command, args) => Use::Reads,
        "cluster|countkeysinslot" | "cluster|getkeysinslot" | "cluster|slot-stats"
            if session.is_cluster =>
        {
            Use::Reads
        }
        _ if !command.runs_on_groups => Use::NoData,
        _ if command.is_write => Use::Writes,
        _ => Use::Reads,
    }
}

/// What the commands on whole databases of a transaction cover.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    AllSlots,
    /// The slots of a master on the cluster port. They are part of the commit.
    OwnSlots,
    /// The same, but they run by themselves.
    OwnSlotsAside,
}

impl Reach {
    fn of(cx: &Context, session: &Session, queue: &Queue, contents: &Contents) -> Self {
        if own_slots(cx, Caller::of(session)).is_none() {
            return Self::AllSlots;
        }
        // Only an aside can cover the former slots, but none can stand between two writes.
        let mut writes = queue.commands().filter(|it| it.0.is_write);
        let scans_more = queue.scans_other_slots && writes.nth(1).is_none();
        // A command that is alone is one step anyway, and costs less.
        match is_alone(queue, contents) || scans_more || !cx.has(Capability::SLOT_LISTS) {
            true => Self::OwnSlotsAside,
            false => Self::OwnSlots,
        }
    }
}

/// Whether a call of a script comes with its text.
fn has_text(command: &Registered) -> bool {
    matches!(command.command.name, "EVAL" | "EVAL_RO")
}

fn uses_keys(command: &Registered) -> bool {
    command.runs_on_groups || command.full_name == "migrate"
}

/// Whether a transaction has no guards, and one command on keys at most.
fn is_alone(queue: &Queue, contents: &Contents) -> bool {
    let mut on_keys = queue.commands().filter(|it| uses_keys(it.0));
    !contents.has_guards && on_keys.nth(1).is_none()
}

/// Whether searches are part of the commit, which then locks all groups. One that is alone needs no locks.
fn should_pack_searches(cx: &Context, queue: &Queue, has_guards: bool) -> bool {
    let mut on_data = (queue.commands()).filter(|it| uses_keys(it.0) || is_search(it.0, &it.1));
    cx.has(Capability::SEARCH_IN_TRANSACTIONS) && (has_guards || on_data.nth(1).is_some())
}

/// Whether a command works on exactly the keys that it names. Scripts are prepared separately.
pub(super) fn can_be_packed(command: &'static Registered, args: &Args) -> bool {
    let spec = command.command;
    let by_key = matches!(
        spec.spread,
        Spread::Together | Spread::ByKey(_) | Spread::EachStream
    );
    let is_special = matches!(spec.run, Run::Meta) || spec.is_scripting();
    command.runs_on_groups && by_key && !is_special && !needs_copies(command, args)
}

/// The error reply for a command whose permission was revoked after it was queued.
pub(super) fn denial(
    session: &Session,
    command: &'static Registered,
    args: &Args,
) -> Option<Vec<u8>> {
    let user = session.user.as_ref().filter(|_| session.is_limited)?;
    let original = compression::original(args);
    let (command, args) = original
        .as_ref()
        .map_or((command, *args), |it| (it.0, it.1.as_args()));
    let denied = user.check(command, &args, session.database).err()?;
    let mut reply = Vec::new();
    (denied.since_queued()).write(&mut Reply::new(&mut reply, session.proto));
    Some(reply)
}

/// The scripts and functions as the transaction's own commands leave them. These commands run after the commit, but the calls
/// that follow them must see their effect.
#[derive(Default)]
struct Code {
    /// `None` until they are needed.
    functions: Option<Arc<Functions>>,
    loaded: HashMap<Sha, Vec<u8>>,
    is_flushed: bool,
}

impl Code {
    fn follow(&mut self, host: &impl ExecHost, name: &str, args: &Args) {
        let has_valid_mode = || {
            let is_mode =
                |it: &[u8]| it.eq_ignore_ascii_case(b"sync") || it.eq_ignore_ascii_case(b"async");
            args.len() <= 3 && args.from(2).all(is_mode)
        };
        match name {
            "script|load" => self.load(args.at(2)),
            "script|flush" | "function|flush" if !has_valid_mode() => {}
            "script|flush" => (self.loaded, self.is_flushed) = (HashMap::new(), true),
            "function|load" | "function|delete" | "function|flush" | "function|restore" => {
                let functions = self.functions.get_or_insert_with(|| host.libraries());
                if let Ok((after, _)) = functions.after(args) {
                    *functions = Arc::new(after);
                }
            }
            _ => {}
        }
    }

    fn load(&mut self, text: &[u8]) {
        self.loaded.insert(sha1_hex(text), text.to_vec());
    }

    /// The call that replaces an EVALSHA for which the node's cache would give the wrong answer.
    fn resolve(&self, command: &Registered, args: &Args) -> Option<OwnedArgs> {
        let name = command.command.name;
        let suffix = name.strip_prefix("EVALSHA")?;
        let (name, script) = match self.loaded.get(&parse_sha(args.at(1))?) {
            Some(text) => (format!("EVAL{suffix}"), &text[..]),
            // No script has this digest.
            None => self.is_flushed.then(|| (name.into(), &b"flushed"[..]))?,
        };
        Some(OwnedArgs::new(
            [name.as_bytes(), script].into_iter().chain(args.from(2)),
        ))
    }
}
