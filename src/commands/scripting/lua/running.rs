//! The state of the script that this thread is running: the data it works on and its remaining budget.

use crate::framework::call::IS_IN_SCRIPT;
use crate::state::functions::Function;
use std::cell::{Cell, RefCell};
use std::ptr::null_mut;
use std::rc::Rc;

use crate::acl::{acting, User};
use crate::{names, Call, CommandError, CommandNames, Registered, Topic};
use ringfort_protocol::{Proto, ReplyLimit, Span};
use ringfort_store::{Databases, Rng};

use super::super::flushes::Flushed;
use super::super::terms::{ClusterPort, Terms, FOUND_KEYS_MAX};
use super::super::wanted_keys::WantedKeys;
use super::super::{busy, finding};
use super::limits::{Budget, Excess, ScriptMemory, BYTES_MAX, REPLIES_LIMITED_SINCE};
use super::loan::Borrower;
use super::reads::ReadKeys;
use super::watch::Watch;
use crate::scripting::lua::json_options::JsonOptions;

/// The databases that a script runs on.
pub enum Data<'a> {
    Write(&'a mut Databases),
    Read(&'a Databases),
    /// A group's databases, lent read-only to a speculative run.
    Lent(&'a Borrower),
}

impl Data<'_> {
    pub fn databases(&self) -> &Databases {
        match self {
            Data::Write(databases) => databases,
            Data::Read(databases) => databases,
            Data::Lent(borrower) => borrower.databases(busy::is_killed_here),
        }
    }
}

/// A message that a script has published.
pub struct Said {
    pub topic: Topic,
    pub channel: Box<[u8]>,
    pub message: Box<[u8]>,
}

thread_local! {
    static SAID: RefCell<Vec<Said>> = const { RefCell::new(Vec::new()) };
    static OWN_SUBSCRIPTIONS: RefCell<Vec<(Topic, Vec<u8>, i64)>> = const { RefCell::new(Vec::new()) };
}

/// The running transaction has added a subscription (1) or ended one (-1). The node learns that later, but its scripts must count it.
pub(crate) fn note_own_subscription(topic: Topic, name: &[u8], step: i64) {
    OWN_SUBSCRIPTIONS.with_borrow_mut(|all| all.push((topic, name.into(), step)));
}

pub(crate) fn forget_own_subscriptions() {
    OWN_SUBSCRIPTIONS.take();
}

/// What those changes add to the receivers of a message.
pub(super) fn own_receivers(topic: Topic, channel: &[u8]) -> i64 {
    let hears = |it: &&(Topic, Vec<u8>, i64)| match it.0 {
        Topic::Pattern => {
            topic == Topic::Channel && ringfort_settings::glob::matches(&it.1, channel)
        }
        other => other == topic && it.1 == channel,
    };
    OWN_SUBSCRIPTIONS.with_borrow(|all| all.iter().filter(hears).map(|it| it.2).sum())
}

/// Takes the messages that this thread's scripts have published since the last call. Every replica has them, but only
/// one delivers them.
pub fn take_published() -> Vec<Said> {
    SAID.take()
}

/// The number of messages that [`take_published`] would take.
pub fn published_count() -> usize {
    SAID.with_borrow(Vec::len)
}

/// Like [`take_published`], but leaves the first `count` messages.
pub fn take_published_after(count: usize) -> Vec<Said> {
    SAID.with_borrow_mut(|all| all.split_off(count))
}

/// Stores the messages of a finished script.
pub fn keep_published(mut said: Vec<Said>) {
    SAID.with_borrow_mut(|all| all.append(&mut said));
}

/// Buffers that are reused across scripts.
#[derive(Default)]
pub struct Buffers {
    /// The arguments of a call of a command.
    pub arguments: Vec<u8>,
    pub spans: Vec<Span>,
    /// Its reply.
    pub reply: Vec<u8>,
    /// Text that a library function builds.
    pub text: Vec<u8>,
}

impl Buffers {
    /// Releases excess capacity, so that one script's peak usage is not retained.
    pub fn shrink(&mut self) {
        const KEPT_BYTES_MAX: usize = 64 << 10;
        self.arguments.clear();
        self.reply.clear();
        self.text.clear();
        self.arguments.shrink_to(KEPT_BYTES_MAX);
        self.reply.shrink_to(KEPT_BYTES_MAX);
        self.text.shrink_to(KEPT_BYTES_MAX);
        self.spans.shrink_to(KEPT_BYTES_MAX);
    }
}

/// A script while it runs.
pub struct RunningScript<'a> {
    pub data: Data<'a>,
    pub call: &'a Call<'a>,
    /// The database selected within the script.
    pub database: u16,
    /// The protocol selected by `redis.setresp`.
    pub proto: Proto,
    /// Whether writes are forbidden.
    pub is_read_only: bool,
    /// See [`Terms::slots`].
    pub slots: Option<Rc<[u8]>>,
    /// See [`Terms::port`].
    pub port: Option<ClusterPort>,
    /// See [`Terms::is_on_replica`].
    pub is_on_replica: bool,
    /// Whether memory was full when it was submitted.
    pub is_out_of_memory: bool,
    /// See [`Terms::full_databases`].
    pub full_databases: Vec<u16>,
    /// It has called a command that may have changed data.
    pub has_written: bool,
    pub(in super::super) flushed: Flushed,
    /// The calling user, if its permissions are restricted.
    pub user: Option<Rc<User>>,
    /// When a read-only script first called `os.clock`.
    pub clock_origin: Option<quanta::Instant>,
    /// The renamed commands, if any.
    pub names: Option<Rc<CommandNames>>,
    pub budget: Budget,
    /// Whether it works on copies, so that its writes are invisible until it ends.
    on_copies: bool,
    /// It was prepared for copies, but runs on all replicas of a group.
    pub is_confined: bool,
    /// The number of its keys that the caller did not declare; `None` if it may use only declared keys.
    pub found_keys: Option<u32>,
    /// The additional keys that it has tried to access.
    pub wanted: WantedKeys,
    /// Whether it needs the entries of a stream that was copied without them.
    pub needs_entries: bool,
    /// Whether it needs the value of a key that was copied without one.
    pub needs_values: bool,
    /// The last command that it has called.
    pub called: Option<&'static Registered>,
    /// Garbage is collected while it runs.
    pub collects: bool,
    /// The bytes of its own that survived the last collection.
    pub live_bytes: usize,
    /// See [`Terms::caller`].
    pub caller: Option<Box<[u8]>>,
    /// Set if its caller tracks the keys that it reads.
    pub reads: Option<Box<ReadKeys>>,
    /// Whether it uses the reply to the command that it is calling.
    pub uses_reply: bool,
    pub watch: Watch<'a>,
    /// It has been stopped, and its writes will not stand.
    pub is_undone: bool,
    /// The source location at which it was killed.
    pub ended_at: String,
    pub excess: Option<Excess>,
    /// Set while a library's code is running.
    pub loading: Option<Loading<'a>>,
    /// The generator for `math.random`.
    pub rng: Rng,
    /// Seeds of the commands that it calls.
    pub seeds: Rng,
    /// How many tables, functions and threads have been given a name by `tostring`.
    pub named: u32,
    pub json: JsonOptions,
    pub published: Vec<Said>,
    pub published_bytes: usize,
    /// What its reply has been charged so far.
    pub reply_cost: i64,
    pub buffers: Buffers,
    pub memory: *mut ScriptMemory,
}

impl<'a> RunningScript<'a> {
    pub fn new(data: Data<'a>, call: &'a Call<'a>, terms: Terms) -> Self {
        Self {
            watch: Watch::new(call.args, matches!(data, Data::Write(_))),
            is_undone: false,
            data,
            call,
            database: call.database,
            proto: Proto::Resp2,
            is_read_only: false,
            slots: terms.slots.map(Rc::from),
            port: terms.port,
            is_on_replica: terms.is_on_replica,
            is_out_of_memory: terms.is_full,
            full_databases: (terms.full_databases).map_or_else(Vec::new, Terms::databases_in),
            has_written: false,
            flushed: Flushed::default(),
            user: terms.rights.map(acting),
            clock_origin: None,
            names: terms.names.map(names::of_script),
            budget: Budget::new(terms.instructions_max, terms.may_be_put_off),
            on_copies: terms.on_copies,
            is_confined: finding::is_confined(),
            found_keys: terms.found_keys.or(finding::is_on().then_some(0)),
            wanted: WantedKeys::default(),
            needs_values: false,
            needs_entries: false,
            called: None,
            collects: terms.collects,
            live_bytes: 0,
            caller: terms.caller.map(Box::from),
            reads: terms.reader.map(ReadKeys::new),
            uses_reply: true,
            ended_at: String::new(),
            excess: None,
            loading: None,
            rng: call.rng(),
            seeds: Rng::new(!call.seed),
            named: 0,
            json: JsonOptions::default(),
            published: Vec::new(),
            published_bytes: 0,
            reply_cost: 0,
            buffers: Buffers::default(),
            memory: null_mut(),
        }
    }
}

impl RunningScript<'_> {
    /// Called periodically between instructions. Returns the reason if the script was killed or has lost its data.
    pub fn check_interrupt(&mut self) -> Option<Excess> {
        // Check this first: a script killed while waiting for its data gets none, and must not be retried for that.
        if busy::is_killed_here() {
            return Some(Excess::Killed);
        }
        if let Data::Lent(borrower) = &self.data {
            // SAFETY: the data is reached through `self.data`, which is borrowed exclusively.
            unsafe { borrower.rest() };
            if borrower.is_over() {
                return Some(Excess::Lost);
            }
        }
        // SAFETY: it lives as long as the Lua state. Only the allocator writes to it, and none is running.
        self.watch.check(&self.budget, unsafe { &*self.memory })
    }

    /// Its [work](Watch::work). The script must have begun.
    pub fn work(&self) -> i64 {
        // SAFETY: as in `check_interrupt`.
        self.watch.work(&self.budget, unsafe { &*self.memory })
    }

    /// Whether its command needs no verdict for its length so far.
    pub fn is_short(&self) -> bool {
        !self.watch.needs_verdict(self.work())
    }

    /// Records that the script accesses keys that it does not have. It continues as if they did not exist. The run will
    /// be discarded, but this way it discovers most of the keys that the next run needs.
    ///
    /// # Errors
    /// If it exceeds the limit on undeclared keys.
    pub fn want(&mut self, keys: Vec<Vec<u8>>, with_values: bool) -> Result<(), CommandError> {
        match with_values {
            true => self.wanted.with_values.extend(keys),
            false => self.wanted.without_values.extend(keys),
        }
        let keys_max = if self.is_confined { 0 } else { FOUND_KEYS_MAX };
        if self.wanted.len() <= keys_max as usize {
            return Ok(());
        }
        self.excess = Some(Excess::Wants);
        Err(not_allowed())
    }

    /// Ends the run, which is repeated with the values of all its keys.
    pub fn want_values(&mut self) -> CommandError {
        (self.needs_values, self.excess) = (true, Some(Excess::Wants));
        not_allowed()
    }

    /// Ends the run, which is repeated with copies from all databases.
    pub fn want_other_databases(&mut self) -> CommandError {
        (self.wanted.other_databases, self.excess) = (true, Some(Excess::Wants));
        not_allowed()
    }

    /// Ends the run, which is repeated with all groups locked.
    pub fn want_all_groups(&mut self) -> CommandError {
        (self.wanted.all_groups, self.excess) = (true, Some(Excess::Wants));
        not_allowed()
    }

    /// Ends the run, which is repeated with the answers in its verdict.
    pub fn await_verdict(&mut self) -> CommandError {
        self.excess = Some(Excess::Undecided);
        not_allowed()
    }

    /// The limit for the reply of a command that it calls, and why it ends beyond that.
    pub fn limit_for_calls(&self) -> (ReplyLimit, Excess) {
        match self.watch.reply_bytes_max(self.call) {
            // The reply is charged, so with it the script would have to wait for a verdict anyway.
            Some(bytes) => (ReplyLimit::Unread(bytes), Excess::Undecided),
            None if self.call.semantics < REPLIES_LIMITED_SINCE => {
                (ReplyLimit::NONE, Excess::Memory)
            }
            None => (ReplyLimit::Unread(BYTES_MAX), Excess::Memory),
        }
    }

    /// Whether its writes are invisible until it ends.
    pub fn works_on_copies(&self) -> bool {
        (self.on_copies || self.found_keys.is_some()) && !self.is_confined
    }

    /// Records that it calls a command that may change data.
    pub fn writes(&mut self) {
        if !std::mem::replace(&mut self.has_written, true) && !self.on_copies {
            self.budget.is_bound();
        }
    }
}

thread_local! {
    static RUNNING: Cell<*mut RunningScript<'static>> = const { Cell::new(null_mut()) };
}

/// Runs `f`, in which [`with_running`] and the functions after it reach `script`.
pub fn while_running<R>(script: &mut RunningScript, f: impl FnOnce() -> R) -> R {
    assert!(RUNNING.get().is_null(), "a script cannot run another");
    /// Clears the pointer even if `f` panics.
    struct Ended;
    impl Drop for Ended {
        fn drop(&mut self) {
            RUNNING.set(null_mut());
            IS_IN_SCRIPT.set(false);
        }
    }
    IS_IN_SCRIPT.set(true);
    RUNNING.set(std::ptr::from_mut(script).cast());
    let _ended = Ended;
    f()
}

fn running_ptr<'r>() -> *mut RunningScript<'r> {
    let script = RUNNING.get();
    assert!(!script.is_null(), "no script runs");
    script.cast()
}

/// Calls `f` with the running script. `f` must not call Lua, whose errors would jump past the code
/// that makes the script available again.
///
/// # Panics
/// If no script is running, or within another `f`.
#[inline]
pub fn with_running<R>(f: impl FnOnce(&mut RunningScript) -> R) -> R {
    let script = running_ptr();
    RUNNING.set(null_mut());
    // SAFETY: `while_running` borrows the script. No other accessor can reach it while the pointer
    // is cleared, and callers of the unsafe ones promise not to hold their reference across this
    // call.
    let result = f(unsafe { &mut *script });
    RUNNING.set(script.cast());
    result
}

/// As [`with_running`] for what decides whether the script must stop. It borrows only those fields,
/// so it may be called while [`text_buffer`] is in use.
#[inline]
pub fn with_budget<R>(
    f: impl FnOnce(&mut Budget, &mut Option<Excess>, &mut Watch, &ScriptMemory) -> R,
) -> R {
    let script = running_ptr();
    RUNNING.set(null_mut());
    // SAFETY: as in `with_running`. The text buffer is another field, and `f` does not call Lua's allocator.
    let result = unsafe {
        let (budget, excess) = (&mut (*script).budget, &mut (*script).excess);
        f(budget, excess, &mut (*script).watch, &*(*script).memory)
    };
    RUNNING.set(script.cast());
    result
}

/// The running script, for a library function that needs it while it uses the Lua stack.
///
/// # Safety
/// The reference must not be used after the library function has returned, has run Lua code (whose
/// hook accesses the script), or has called another accessor of this module, as `spend` does.
pub unsafe fn running<'r>() -> &'r mut RunningScript<'r> {
    // SAFETY: `while_running` borrows the script, and the caller keeps this reference unique.
    unsafe { &mut *running_ptr() }
}

/// The running script's buffer for text that is about to be pushed.
///
/// # Safety
/// As for [`running`], except that [`with_budget`], and therefore `spend`, may be called.
pub unsafe fn text_buffer<'r>() -> &'r mut Vec<u8> {
    // SAFETY: as in `running`. Only this field is borrowed.
    unsafe { &mut (*running_ptr()).buffers.text }
}

pub fn not_allowed() -> CommandError {
    CommandError::new("ERR This Redis command is not allowed from script")
}

/// The purpose for which a library's code is running.
pub enum Loading<'a> {
    /// To collect all its functions.
    All(Vec<Function>),
    /// To find the function with this name.
    One(&'a str),
}
