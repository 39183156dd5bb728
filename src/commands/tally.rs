//! Statistics for nested commands: those in a transaction and those called by scripts. They run on every replica when
//! the entry is applied, but only the replica that answers the client counts them; the others use [`uncounted`]. Each
//! thread has a tally, which its worker drains on every event loop iteration.

use crate::state::script_callers::ScriptClient;
use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use quanta::Instant;

use ringfort_protocol::{Args, OwnedArgs};

use super::acl::DeniedWhat;
use super::audit::ScriptFlush;
use super::monitor;
use super::{CommandNames, Registered};

/// The maximum number of slow commands buffered until they are collected. Further ones are dropped.
const SLOW_MAX: usize = 128;

/// The maximum bytes of script calls buffered for monitors until they are collected. Further calls are only counted.
const SHOWN_BYTES_MAX: usize = 1 << 20;

/// The maximum number of ACL denials in scripts buffered until they are collected.
const DENIED_MAX: usize = 32;

/// Flushes by scripts that are logged per turn.
const FLUSHES_MAX: usize = 128;

/// The number of nodes in this process that report script calls to a monitor.
static SHOWING: AtomicUsize = AtomicUsize::new(0);

/// The call statistics of one command.
#[derive(Clone)]
pub struct CommandCalls {
    /// [`Registered::id`].
    pub command: usize,
    pub calls: u64,
    pub nanoseconds: u64,
    pub failed: u64,
    /// Calls that were rejected before they ran.
    pub rejected: u64,
}

/// A command that took long.
#[derive(Clone)]
pub struct SlowCall {
    pub command: &'static Registered,
    pub args: OwnedArgs,
    pub nanoseconds: u64,
}

/// What one thread has counted.
#[derive(Clone, Default)]
pub struct CommandTally {
    pub ran: Vec<CommandCalls>,
    /// Kinds of errors (`WRONGTYPE`), and how often each came.
    pub errors: Vec<(String, u64)>,
    /// The script calls to report.
    pub shown: Option<Box<ScriptCalls>>,
}

/// A script call that the caller's ACL denied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptDenial {
    pub what: DeniedWhat,
    /// The command, key or channel.
    pub object: Vec<u8>,
    pub user: Vec<u8>,
    /// None while the cluster has nodes that cannot pass it on.
    pub client: Option<ScriptClient>,
}

/// A client that caches the result of its script (CLIENT TRACKING).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptReader {
    pub client: ScriptClient,
    /// How far its worker had followed the changes of keys when the script was called.
    pub since: u64,
}

impl ScriptReader {
    /// The first semantics version whose nodes report reads.
    pub const SEMANTICS: u16 = 12;
}

/// The keys that a script has read although its caller has not declared them.
#[derive(Clone, Debug)]
pub struct ScriptReads {
    pub reader: ScriptReader,
    /// Empty if they `are_too_many`.
    pub keys: Vec<Box<[u8]>>,
    pub are_too_many: bool,
}

/// Script calls to report to monitors and logs.
#[derive(Clone, Default)]
pub struct ScriptCalls {
    /// Recorded only while a monitor is attached.
    pub calls: Vec<ScriptCall>,
    bytes: usize,
    /// The number of calls dropped because the buffer was full.
    pub dropped: u64,
    /// For the audit log.
    pub flushes: Vec<ScriptFlush>,
    /// For ACL LOG.
    pub denied: Vec<ScriptDenial>,
    /// For client-side caching.
    pub reads: Vec<ScriptReads>,
}

/// A command that a script has called, for monitors.
#[derive(Clone)]
pub struct ScriptCall {
    pub database: u16,
    /// See [`monitor::put_args`].
    pub text: Vec<u8>,
}

/// The start time of a command; `None` if counting is disabled.
pub type Started = Option<Instant>;

thread_local! {
    static TALLY: RefCell<CommandTally> = const { RefCell::new(CommandTally { ran: Vec::new(), errors: Vec::new(), shown: None }) };
    static SLOW: RefCell<Vec<SlowCall>> = const { RefCell::new(Vec::new()) };
    /// The last error that was counted.
    static LAST_ERROR: RefCell<String> = const { RefCell::new(String::new()) };
    static IS_COUNTED: Cell<bool> = const { Cell::new(true) };
    static SLOW_NS: Cell<u64> = const { Cell::new(u64::MAX) };
}

/// A guard that disables counting on this thread until it is dropped.
pub struct Uncounted(bool);

impl Drop for Uncounted {
    fn drop(&mut self) {
        IS_COUNTED.set(self.0);
    }
}

/// Disables counting for commands that another node counts or has counted.
pub fn uncounted() -> Uncounted {
    Uncounted(IS_COUNTED.replace(false))
}

/// Sets the duration from which commands are recorded as slow, with their arguments.
pub fn keep_slower_than(nanoseconds: u64) {
    SLOW_NS.set(nanoseconds);
}

/// Starts timing a command.
#[inline]
pub fn start() -> Started {
    IS_COUNTED.get().then(Instant::now)
}

/// Records that a node starts or stops reporting script calls to a monitor.
pub fn show_scripts(begins: bool) {
    match begins {
        true => SHOWING.fetch_add(1, Relaxed),
        false => SHOWING.fetch_sub(1, Relaxed),
    };
}

/// Records a script's call for monitors. `names` holds the script's renamed commands, if any.
#[inline]
pub fn called_by_script(
    command: &Registered,
    database: u16,
    args: &Args,
    names: Option<&CommandNames>,
) {
    if SHOWING.load(Relaxed) > 0 && IS_COUNTED.get() && monitor::is_shown(command) {
        let called = names.and_then(|names| names.as_called(args));
        keep_shown(database, &called.as_ref().map_or(*args, OwnedArgs::as_args));
    }
}

#[cold]
fn keep_shown(database: u16, args: &Args) {
    TALLY.with_borrow_mut(|tally| {
        let shown = tally.shown.get_or_insert_default();
        if shown.bytes >= SHOWN_BYTES_MAX {
            shown.dropped += 1;
            return;
        }
        let mut text = Vec::new();
        monitor::put_args(args, &mut text);
        shown.bytes += text.len() + std::mem::size_of::<ScriptCall>();
        shown.calls.push(ScriptCall { database, text });
    });
}

/// Records a script call that the caller's ACL denied.
#[cold]
pub fn denied(denial: ScriptDenial) {
    if !IS_COUNTED.get() {
        return;
    }
    TALLY.with_borrow_mut(|tally| {
        let denied = &mut tally.shown.get_or_insert_default().denied;
        if denied.len() < DENIED_MAX {
            denied.push(denial);
        }
    });
}

/// Records the reads of a script that has ended.
#[cold]
pub fn read_by_script(reads: ScriptReads) {
    if IS_COUNTED.get() {
        TALLY.with_borrow_mut(|tally| tally.shown.get_or_insert_default().reads.push(reads));
    }
}

/// Called when a script has run an all-shard command. Records it if it is a flush.
#[cold]
pub fn flushed(command: &Registered, call: &super::Call, caller: Option<&[u8]>) {
    let Some(flush) = ScriptFlush::of(command, call, caller).filter(|_| IS_COUNTED.get()) else {
        return;
    };
    TALLY.with_borrow_mut(|tally| {
        let flushes = &mut tally.shown.get_or_insert_default().flushes;
        if flushes.len() < FLUSHES_MAX {
            flushes.push(flush);
        }
    });
}

/// Records the completion of the command that began at `started`.
pub fn ended(started: Started, command: &'static Registered, args: &Args, error: Option<&[u8]>) {
    let Some(started) = started else { return };
    let nanoseconds = started.elapsed().as_nanos() as u64;
    note(command, |ran| {
        ran.calls += 1;
        ran.nanoseconds += nanoseconds;
        ran.failed += u64::from(error.is_some());
    });
    if let Some(error) = error {
        note_error(error);
    }
    if nanoseconds >= SLOW_NS.get() {
        note_slow(command, args, nanoseconds);
    }
}

/// Records a rejected call. `command` is `None` if the command is unknown.
#[cold]
pub fn refused(command: Option<&'static Registered>, error: &str) {
    if IS_COUNTED.get() {
        if let Some(command) = command {
            note(command, |ran| ran.rejected += 1);
        }
        note_error(error.as_bytes());
    }
}

fn note(command: &Registered, count: impl FnOnce(&mut CommandCalls)) {
    TALLY.with_borrow_mut(|tally| {
        let known = tally.ran.iter().rposition(|ran| ran.command == command.id);
        let at = known.unwrap_or_else(|| {
            tally.ran.push(CommandCalls {
                command: command.id,
                calls: 0,
                nanoseconds: 0,
                failed: 0,
                rejected: 0,
            });
            tally.ran.len() - 1
        });
        count(&mut tally.ran[at]);
    });
}

#[cold]
fn note_error(text: &[u8]) {
    if is_already_counted(text) {
        return;
    }
    let text = String::from_utf8_lossy(text.trim_ascii_end());
    let kind = text.split(' ').next().unwrap_or_default();
    TALLY.with_borrow_mut(
        |tally| match tally.errors.iter_mut().find(|(known, _)| known == kind) {
            Some((_, count)) => *count += 1,
            None => tally.errors.push((kind.into(), 1)),
        },
    );
    LAST_ERROR.set(text.into_owned());
}

#[cold]
fn note_slow(command: &'static Registered, args: &Args, nanoseconds: u64) {
    SLOW.with_borrow_mut(|slow| {
        if slow.len() < SLOW_MAX {
            slow.push(SlowCall {
                command,
                args: OwnedArgs::copy_of(args),
                nanoseconds,
            });
        }
    });
}

/// Called when a script starts, so that earlier errors are not attributed to it.
#[inline]
pub fn script_begins() {
    LAST_ERROR.with_borrow_mut(String::clear);
}

/// Whether a script's final error came from a command that it called, and so is already counted.
pub fn is_already_counted(error: &[u8]) -> bool {
    LAST_ERROR.with_borrow(|last| !last.is_empty() && error.starts_with(last.as_bytes()))
}

/// Takes the tally, unless it is empty.
#[inline]
pub fn take() -> Option<CommandTally> {
    TALLY.with_borrow_mut(|tally| {
        let is_empty = tally.ran.is_empty() && tally.errors.is_empty();
        (!is_empty).then(|| std::mem::take(tally))
    })
}

/// A copy of the current tally, for [`go_back_to`].
pub fn copy() -> CommandTally {
    TALLY.with_borrow(Clone::clone)
}

/// Restores an earlier tally and discards the recorded slow commands.
pub fn go_back_to(before: CommandTally) {
    TALLY.set(before);
    SLOW.take();
}

/// Takes the slow commands recorded since the last call.
pub fn take_slow() -> Vec<SlowCall> {
    SLOW.take()
}

/// Puts back commands from [`take_slow`], as if they had just run.
pub fn give_back_slow(mut slow: Vec<SlowCall>) {
    SLOW.with_borrow_mut(|all| all.append(&mut slow));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry;

    #[test]
    fn an_error_that_a_script_passes_on_counts_once() {
        let command = registry().find(b"GET").unwrap();
        let args = OwnedArgs::new(["GET", "k"]);
        ended(start(), command, &args.as_args(), Some(b"WRONGTYPE a\r\n"));
        assert!(is_already_counted(b"WRONGTYPE a script: 1"));
        note_error(b"WRONGTYPE a script: 1");
        script_begins();
        assert!(!is_already_counted(b"WRONGTYPE a"));
        {
            let _others = uncounted();
            ended(start(), command, &args.as_args(), None);
            refused(None, "ERR b");
        }
        refused(Some(command), "ERR b");
        let tally = take().unwrap();
        let [ran] = &tally.ran[..] else {
            panic!("one command ran")
        };
        assert_eq!((ran.calls, ran.failed, ran.rejected), (1, 1, 1));
        let errors = [("WRONGTYPE".to_string(), 1), ("ERR".to_string(), 1)];
        assert_eq!(tally.errors, errors);
        assert!(take().is_none());
    }
}
