//! Tracks a node's long-running scripts, for SCRIPT KILL, FUNCTION KILL and the clients that have to wait. Each thread
//! that runs scripts registers with its node ([`BusyScripts::join`]).

use super::callee::function_of;
use crate::state::scripts::sha1_hex;
use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use ringfort_protocol::{Args, OwnedArgs};

use super::texts;
use crate::scripting::callee::as_asked;

const NOT_BUSY: &str = "NOTBUSY No scripts in execution right now.";
/// The reply to SCRIPT KILL for a script that has finished on its leader, or whose entry needs no verdict.
pub const UNKILLABLE: &str = "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.";
/// What Redis answers while a script runs.
pub const SCRIPT_RUNS: &str =
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
const FUNCTION_RUNS: &str =
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.";

/// Characters of a script that [`LongScript::excerpt`] keeps.
const EXCERPT_CHARS_MAX: usize = 100;

/// How often a script that occupies a worker calls the thread's [hook](set_hook).
const HOOK_INTERVAL: Duration = Duration::from_millis(20);

/// A long-running script.
pub struct Busy {
    /// The function name; `None` for a script.
    pub function: Option<String>,
    /// The call as the client sent it; empty if that is unknown.
    pub asked: OwnedArgs,
    pub since: Instant,
    /// The worker whose thread it occupies until it ends; `None` if it runs on a background thread.
    worker: Option<u16>,
    /// It cannot be killed, because its writes have to stand.
    is_bound: bool,
    is_killed: AtomicBool,
    /// Its followers wait for its effects or its verdict.
    is_awaited: AtomicBool,
}

/// A running script, for the node's health report.
#[derive(Clone, Debug, Default)]
pub struct LongScript {
    /// `script <SHA1>` or `function '<name>'`.
    pub name: String,
    /// The start of its source, which may hold secrets. Empty for a function.
    pub excerpt: String,
    pub elapsed: Duration,
    /// The worker that it blocks, if any.
    pub worker: Option<u16>,
    /// SCRIPT KILL or FUNCTION KILL would end it.
    pub is_killable: bool,
}

/// The long-running scripts of one node, oldest first.
#[derive(Clone, Default)]
pub struct BusyScripts(Arc<All>);

#[derive(Default)]
struct All {
    list: Mutex<Vec<Arc<Busy>>>,
    /// The number of scripts that occupy a worker thread.
    holding: AtomicUsize,
    /// Set once the node is stopping: since when, and how many milliseconds a script may still run.
    stopping: OnceLock<Instant>,
    grace_ms: AtomicU64,
}

impl BusyScripts {
    /// Registers this thread, so that its scripts are tracked here. `worker` is set if it is a worker's thread.
    pub fn join(&self, worker: Option<u16>) {
        ALL.set(self.clone());
        WORKER.set(worker);
    }

    /// How long a script has blocked this worker, or `None` if none does. Costs one atomic load if no worker is
    /// blocked.
    #[inline]
    pub fn held_for(&self, worker: u16) -> Option<Duration> {
        match self.0.holding.load(Relaxed) {
            0 => None,
            _ => self.look_for(worker),
        }
    }

    /// Whether this worker runs a script for whose effects or verdict its followers wait.
    pub fn is_awaited_by(&self, worker: u16) -> bool {
        (self.list().iter()).any(|it| it.worker == Some(worker) && it.is_awaited.load(Relaxed))
    }

    /// Kills all present and future scripts that can be killed. Returns false if a worker runs another one.
    pub fn stop(&self) -> bool {
        self.0.stopping.get_or_init(Instant::now);
        self.0.grace_ms.store(0, Relaxed);
        !self.list().iter().any(|busy| busy.is_bound)
    }

    /// Like [`BusyScripts::stop`], but each script gets this much more time to finish.
    pub fn stop_after(&self, grace: Duration) {
        self.0.stopping.get_or_init(|| {
            self.0.grace_ms.store(grace.as_millis() as u64, Relaxed);
            Instant::now()
        });
    }

    /// Kills all killable functions, or all killable scripts.
    ///
    /// # Errors
    /// The error reply if there is nothing to kill.
    pub fn kill(&self, functions: bool) -> Result<(), &'static str> {
        let all = self.list();
        let is_meant = |busy: &&Arc<Busy>| busy.function.is_some() == functions && !busy.is_bound;
        let mut killed = all.iter().filter(is_meant).peekable();
        if killed.peek().is_some() {
            killed.for_each(|busy| busy.is_killed.store(true, Relaxed));
            return Ok(());
        }
        Err(match all.first() {
            None => NOT_BUSY,
            _ if all.iter().any(|busy| busy.is_bound) => UNKILLABLE,
            _ if functions => SCRIPT_RUNS,
            _ => FUNCTION_RUNS,
        })
    }

    /// The scripts that have run for at least `elapsed`, oldest first.
    pub fn running_for(&self, elapsed: Duration) -> Vec<LongScript> {
        let all = self.list().clone();
        let long = all.iter().filter(|busy| busy.since.elapsed() >= elapsed);
        long.map(|busy| busy.described()).collect()
    }

    #[cold]
    fn look_for(&self, worker: u16) -> Option<Duration> {
        let all = self.list();
        let holding = all.iter().find(|busy| busy.worker == Some(worker));
        holding.map(|busy| busy.since.elapsed())
    }

    fn list(&self) -> MutexGuard<'_, Vec<Arc<Busy>>> {
        self.0.list.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that keeps a script registered until it is dropped.
pub struct Entered(Arc<Busy>, BusyScripts);

thread_local! {
    static ALL: RefCell<BusyScripts> = RefCell::default();
    static WORKER: Cell<Option<u16>> = const { Cell::new(None) };
    /// The script that this thread runs speculatively.
    static SPECULATING: RefCell<Option<Entered>> = const { RefCell::new(None) };
    static HOOK: RefCell<Option<Hook>> = const { RefCell::new(None) };
}

struct Hook {
    call: Box<dyn Fn(Duration)>,
    called_at: Option<Instant>,
}

/// Has long scripts on this worker thread call `hook` periodically, with the time that they have run. The worker is locked then.
pub fn set_hook(hook: impl Fn(Duration) + 'static) {
    HOOK.set(Some(Hook {
        call: Box::new(hook),
        called_at: None,
    }));
}

impl Entered {
    /// Registers a script that runs on this thread. `args` come from the log entry or from the request.
    pub fn here(args: &Args, is_bound: bool) -> Self {
        Self::new(args, WORKER.get(), is_bound)
    }

    /// Registers a script that will run on its own thread.
    pub fn offloaded(args: &Args) -> Self {
        Self::new(args, None, false)
    }

    fn new(args: &Args, worker: Option<u16>, is_bound: bool) -> Self {
        let function = function_of(args);
        let asked = as_asked(args).unwrap_or_else(|| OwnedArgs::copy_of(args));
        let busy = Arc::new(Busy {
            function,
            asked,
            since: Instant::now(),
            worker,
            is_bound,
            is_killed: AtomicBool::new(false),
            is_awaited: AtomicBool::new(false),
        });
        let all = all();
        all.list().push(busy.clone());
        all.0
            .holding
            .fetch_add(usize::from(worker.is_some()), Relaxed);
        Self(busy, all)
    }

    /// Calls the thread's hook if its interval has elapsed.
    pub(super) fn call_hook(&self) {
        HOOK.with_borrow_mut(|hook| {
            if let Some(hook) = hook
                .as_mut()
                .filter(|it| it.called_at.is_none_or(|at| at.elapsed() >= HOOK_INTERVAL))
            {
                (hook.call)(self.0.since.elapsed());
                hook.called_at = Some(Instant::now());
            }
        });
    }

    pub(super) fn set_awaited(&self, is_awaited: bool) {
        self.0.is_awaited.store(is_awaited, Relaxed);
    }

    pub fn is_killed(&self) -> bool {
        let (busy, all) = (&self.0, &self.1 .0);
        let grace = || Duration::from_millis(all.grace_ms.load(Relaxed));
        let is_late = |stop: &Instant| !busy.is_bound && busy.since.max(*stop).elapsed() >= grace();
        busy.is_killed.load(Relaxed) || all.stopping.get().is_some_and(is_late)
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        self.1.list().retain(|busy| !Arc::ptr_eq(busy, &self.0));
        let held = usize::from(self.0.worker.is_some());
        self.1 .0.holding.fetch_sub(held, Relaxed);
    }
}

impl Busy {
    fn described(&self) -> LongScript {
        let args = self.asked.as_args();
        let source = args.get(1).unwrap_or_default();
        let named = |sha: &[u8]| format!("script {}", String::from_utf8_lossy(sha));
        let (name, excerpt) = match (&self.function, texts::digest(source)) {
            (Some(function), _) => (format!("function '{function}'"), String::new()),
            (None, Some(sha)) => (named(&sha), String::new()),
            (None, None) => {
                let text = String::from_utf8_lossy(source);
                let excerpt = text.chars().take(EXCERPT_CHARS_MAX).collect();
                (named(&sha1_hex(source)), excerpt)
            }
        };
        LongScript {
            name,
            excerpt,
            elapsed: self.since.elapsed(),
            worker: self.worker,
            is_killable: !self.is_bound,
        }
    }
}

/// Marks this thread as running `busy` speculatively while `f` runs.
pub fn while_speculating<R>(busy: Entered, f: impl FnOnce() -> R) -> R {
    SPECULATING.set(Some(busy));
    let result = f();
    SPECULATING.set(None);
    result
}

pub fn is_speculating() -> bool {
    SPECULATING.with_borrow(Option::is_some)
}

/// Whether the script that this thread runs speculatively has been killed.
pub fn is_killed_here() -> bool {
    SPECULATING.with_borrow(|busy| busy.as_ref().is_some_and(Entered::is_killed))
}

fn all() -> BusyScripts {
    ALL.with_borrow(Clone::clone)
}

/// The longest-running script.
pub fn oldest() -> Option<Arc<Busy>> {
    all().list().first().cloned()
}

/// The number of scripts that run on their own threads.
pub fn offloaded() -> usize {
    all()
        .list()
        .iter()
        .filter(|busy| busy.worker.is_none())
        .count()
}

/// [`BusyScripts::kill`] on this thread's node.
pub(super) fn kill(functions: bool) -> Result<(), &'static str> {
    all().kill(functions)
}

/// The reply to a kill that was sent to other nodes. Each answers with the text of its error, or with nothing if it has killed a script.
pub fn kill_reply<'a>(answers: impl Iterator<Item = &'a [u8]> + Clone) -> Vec<u8> {
    let has = |text: &&str| answers.clone().any(|it| it == text.as_bytes());
    let by_precedence = ["", UNKILLABLE, SCRIPT_RUNS, FUNCTION_RUNS];
    match by_precedence.into_iter().find(has).unwrap_or(NOT_BUSY) {
        "" => b"+OK\r\n".to_vec(),
        error => format!("-{error}\r\n").into_bytes(),
    }
}

/// Whether a reply says that no script is running.
pub fn is_idle(reply: &[u8]) -> bool {
    reply.starts_with(b"-NOTBUSY ")
}
