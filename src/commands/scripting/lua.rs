//! Runs scripts. Each thread has one Lua state and caches its compiled scripts.
//!
//! Every script starts from the same observable state on every replica; `globals`, `limits` and `determinism.h` ensure that.

mod admission;
mod base;
mod bits;
mod calls;
mod globals;
mod growth;
mod json;
pub(crate) mod json_options;
mod key_checks;
mod library;
mod limits;
mod loan;
mod msgpack;
mod own;
mod own_slots;
mod pattern;
mod reads;
mod redis;
mod replies;
mod running;
mod sealed;
mod session;
pub(super) mod stack;
mod steps;
mod strings;
mod structs;
#[cfg(test)]
mod tests;
mod text;
mod watch;

use std::cell::Cell;
use std::collections::{HashMap, HashSet};
use std::ffi::{c_int, CStr};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;

use crate::{tally, Call};
use ringfort_protocol::{Args, Proto, Reply};
use ringfort_store::{Databases, Limits, Timestamp};

use super::own_keys::names_its_keys;
use super::supervised::{self, Runner};
use super::terms::Terms;
use super::{finding, key_predictor, texts};
use crate::scripting::lua::running::Loading;
use crate::state::functions::Mentions;
use crate::state::shebang;
use crate::state::shebang::ScriptFlags;
use limits::{check_source, Excess, ScriptMemory};
use running::{while_running, Buffers};
use stack::{ffi, Stack, REGISTRY};
use steps::{learn, run, Discovery, ProtectedCall};

pub use crate::state::functions::Function;
pub use crate::state::scripts::sha1_hex;
pub use library::{is_name, NAME};
pub use loan::{Borrower, Loan};
pub(crate) use running::{forget_own_subscriptions, note_own_subscription};
pub use running::{
    keep_published, published_count, take_published, take_published_after, Data, RunningScript,
    Said,
};

/// The maximum number and total text size of a thread's compiled scripts. Beyond that the cache is cleared, so that a
/// client that generates a new script for each call cannot exhaust memory.
const COMPILED_MAX: usize = 1_000;
const COMPILED_BYTES_MAX: usize = 16 << 20;
/// The maximum number of scripts cached by the address of their text.
const PLACED_MAX: usize = 100;

/// The instruction limit for a library's code to register its functions. That code runs again on every function call.
const LOADING_INSTRUCTIONS_MAX: i64 = 5_000_000;

/// The kind of source code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Code {
    Script,
    Library,
}

/// A compiled script or library.
#[derive(Clone)]
pub struct Compiled {
    pub body: Arc<[u8]>,
    pub sha: [u8; 40],
    pub flags: ScriptFlags,
    /// Whether it may contain a loop, and so run for a long time.
    pub may_loop: bool,
    /// Whether it uses only the keys in KEYS.
    pub names_its_keys: bool,
    /// For a script; a library has its own.
    pub mentions: Mentions,
    code: Code,
    /// The function's reference in the Lua registry.
    function: c_int,
}

/// The state of one thread.
pub struct Lua {
    state: *mut ffi::lua_State,
    memory: *mut ScriptMemory,
    compiled: HashMap<Arc<[u8]>, Compiled, BuildHasherDefault<TextHasher>>,
    compiled_bytes: usize,
    /// Compiled scripts by the address of their text, which is stable while the `Arc` is held here.
    placed: HashMap<usize, (Arc<[u8]>, Compiled)>,
    /// The functions whose scripts were reported to the node's cache in the current epoch.
    noted: HashSet<c_int>,
    epoch: u64,
    /// The registry reference of the globals table.
    globals: c_int,
    /// The memory usage above which a garbage collection step runs.
    collect_at: usize,
    /// What [`lua_bytes`] counts for this thread.
    reported: usize,
    buffers: Buffers,
    /// The Redis version that scripts currently see.
    version: &'static str,
}

static LUA_BYTES: AtomicU64 = AtomicU64::new(0);

/// The memory that Lua uses on all threads of the process, accurate to about 64 KiB per thread.
pub fn lua_bytes() -> u64 {
    LUA_BYTES.load(Relaxed)
}

/// Hashes the texts of scripts, which are long and looked up for every call.
#[derive(Default)]
struct TextHasher(u64);

impl Hasher for TextHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = self.0.rotate_left(32) ^ u64::from(crc32fast::hash(bytes));
    }

    fn finish(&self) -> u64 {
        self.0.wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }
}

thread_local! {
    static LUA: Cell<Option<Box<Lua>>> = const { Cell::new(None) };
}

/// Runs `f` with this thread's Lua state, which is created on first use.
pub fn with<R>(f: impl FnOnce(&mut Lua) -> R) -> R {
    let mut lua = LUA.take().unwrap_or_else(|| Box::new(Lua::new()));
    let result = f(&mut lua);
    LUA.set(Some(lua));
    result
}

/// The digest of a script that this thread has compiled, or that a call names.
pub fn digest_of(named: &[u8]) -> Option<[u8; 40]> {
    texts::digest(named).or_else(|| {
        let known = with(|lua| lua.known(named, Code::Script));
        known.map(|known| known.sha)
    })
}

impl Lua {
    fn new() -> Self {
        let memory = Box::into_raw(Box::new(ScriptMemory::new()));
        // SAFETY: the memory lives as long as the state; see `drop`.
        let state = unsafe { ffi::lua_newstate(limits::allocate, memory.cast()) };
        assert!(
            !state.is_null(),
            "there is memory for an empty state of Lua"
        );
        let mut lua = Self {
            state,
            memory,
            compiled: HashMap::default(),
            compiled_bytes: 0,
            placed: HashMap::new(),
            noted: HashSet::new(),
            epoch: 0,
            globals: 0,
            collect_at: 0,
            reported: 0,
            buffers: Buffers::default(),
            version: "",
        };
        let globals: *mut c_int = &mut lua.globals;
        // SAFETY: the state is open, and `prepare` gets what it expects.
        let status = unsafe {
            ffi::lua_gc(state, ffi::LUA_GCSTOP, 0);
            ffi::lua_cpcall(state, prepare, globals.cast())
        };
        assert!(status == ffi::LUA_OK, "{}", lua.take_text());
        lua.collect_at = lua.used() + COLLECT_AFTER_MIN;
        lua.tell(lua.used());
        lua
    }

    fn used(&self) -> usize {
        // SAFETY: the memory record is freed only when `self` is dropped.
        unsafe { (*self.memory).used() }
    }

    fn stack(&self) -> Stack<'_> {
        // SAFETY: the state is open while this lives.
        unsafe { Stack::new(self.state) }
    }

    /// Pops the string on top of the stack.
    fn take_text(&self) -> String {
        let stack = self.stack();
        let text = stack.bytes(-1).unwrap_or(b"unknown error");
        let text = String::from_utf8_lossy(text).into_owned();
        stack.pop(1);
        text
    }

    /// Compiles a script, or returns it from the cache.
    ///
    /// # Errors
    /// The text of an error reply.
    pub fn compile(&mut self, body: &[u8]) -> Result<Compiled, String> {
        if let Some(compiled) = self.known(body, Code::Script) {
            return Ok(compiled);
        }
        let (flags, code) = shebang::parse(body)?;
        let function = self.load(code, c"@user_script");
        let function = function
            .map_err(|text| format!("ERR Error compiling script (new function): {text}"))?;
        Ok(self.keep(body, flags, Code::Script, function))
    }

    /// [`Lua::compile`] for a script from a client. One from the log has been accepted, whatever its length.
    ///
    /// # Errors
    /// The text of an error reply.
    pub fn compile_new(&mut self, body: &[u8]) -> Result<Compiled, String> {
        check_source(body).map_err(|why| format!("ERR {why}"))?;
        self.compile(body)
    }

    /// Compiles a library, or returns it from the cache. The caller has validated its shebang line.
    ///
    /// # Errors
    /// The text of an error reply.
    pub fn compile_library(&mut self, body: &[u8]) -> Result<Compiled, String> {
        if let Some(compiled) = self.known(body, Code::Library) {
            return Ok(compiled);
        }
        // Keep the shebang's newline, so that errors have the right line numbers.
        let code = &body[memchr::memchr(b'\n', body).unwrap_or(body.len())..];
        let function = self.load(code, c"@user_function");
        let function = function.map_err(|text| format!("ERR Error compiling function: {text}"))?;
        Ok(self.keep(body, ScriptFlags::default(), Code::Library, function))
    }

    fn known(&self, body: &[u8], code: Code) -> Option<Compiled> {
        let known = self.compiled.get(body);
        known.filter(|known| known.code == code).cloned()
    }

    /// Compiles code and returns the function's registry reference, or the compile error.
    fn load(&mut self, code: &[u8], name: &CStr) -> Result<c_int, String> {
        if self.compiled.len() >= COMPILED_MAX || self.compiled_bytes > COMPILED_BYTES_MAX {
            self.forget();
        }
        // This byte starts Lua bytecode, which cannot be trusted. A leading space turns it into a syntax error.
        let code = match code.first() {
            Some(0x1b) => b" \x1b",
            _ => code,
        };
        // SAFETY: the state is open. Nothing can raise: compile errors are returned, and memory is
        // not limited now.
        unsafe {
            let (start, len) = (code.as_ptr().cast(), code.len());
            match ffi::luaL_loadbuffer(self.state, start, len, name.as_ptr()) {
                ffi::LUA_OK => Ok(ffi::luaL_ref(self.state, REGISTRY)),
                _ => Err(self.take_text()),
            }
        }
    }

    fn keep(&mut self, body: &[u8], flags: ScriptFlags, code: Code, function: c_int) -> Compiled {
        let body: Arc<[u8]> = body.into();
        let compiled = Compiled {
            body: body.clone(),
            sha: sha1_hex(&body),
            may_loop: may_loop(&body),
            names_its_keys: code == Code::Library || names_its_keys(&body),
            mentions: match code {
                Code::Script => Mentions::of(&body),
                Code::Library => Mentions::default(),
            },
            flags,
            code,
            function,
        };
        self.compiled_bytes += body.len();
        self.compiled.insert(body, compiled.clone());
        compiled
    }

    /// Like [`Lua::compile`], for a shared text. It is looked up by address, without hashing it.
    ///
    /// # Errors
    /// The text of an error reply.
    pub fn compile_kept(&mut self, body: &Arc<[u8]>) -> Result<Compiled, String> {
        let place = body.as_ptr() as usize;
        if let Some((text, compiled)) = self.placed.get(&place) {
            if Arc::ptr_eq(text, body) {
                return Ok(compiled.clone());
            }
        }
        let compiled = self.compile(body)?;
        if self.placed.len() >= PLACED_MAX {
            self.placed.clear();
        }
        self.placed.insert(place, (body.clone(), compiled.clone()));
        Ok(compiled)
    }

    /// Records the use of a script. Returns whether it is the first in this epoch of the node's script cache.
    pub fn note(&mut self, compiled: &Compiled, epoch: u64) -> bool {
        if self.epoch != epoch {
            self.epoch = epoch;
            self.noted.clear();
            self.placed.clear();
        }
        self.noted.insert(compiled.function)
    }

    /// Whether [`Lua::note`] has been called for a script in this epoch.
    pub fn is_noted(&self, compiled: &Compiled, epoch: u64) -> bool {
        self.epoch == epoch && self.noted.contains(&compiled.function)
    }

    fn forget(&mut self) {
        self.noted.clear();
        self.placed.clear();
        for (_, compiled) in self.compiled.drain() {
            // SAFETY: the state is open, and the function is no longer used.
            unsafe { ffi::luaL_unref(self.state, REGISTRY, compiled.function) };
        }
        self.compiled_bytes = 0;
        let stack = self.stack();
        while !limits::collect_step(stack, 1 << 20) {}
        self.collect_at = self.used() + COLLECT_AFTER_MIN;
    }

    /// Runs a script and writes its reply or error.
    pub fn run(&mut self, script: &Compiled, running: RunningScript, reply: &mut Reply) {
        self.answer(script, &script.sha, running, reply);
    }

    /// Calls a library's function and writes its reply or error.
    pub fn call<'a>(
        &mut self,
        library: &Compiled,
        function: &'a str,
        mut running: RunningScript<'a>,
        reply: &mut Reply,
    ) {
        running.loading = Some(Loading::One(function));
        self.answer(library, function.as_bytes(), running, reply);
    }

    fn answer(
        &mut self,
        code: &Compiled,
        name: &[u8],
        mut running: RunningScript,
        reply: &mut Reply,
    ) {
        tally::script_begins();
        running.watch.supervised = supervised::current();
        let runner = running.watch.supervised.map(|it| it.runner);
        if let (Some(Runner::Proposer | Runner::Replica), Data::Write(databases)) =
            (runner, &mut running.data)
        {
            databases.begin_undo();
        }
        let may_end = running.budget.may_be_put_off() || running.found_keys.is_some();
        if running.found_keys.is_some() {
            key_predictor::begins();
        }
        let counted = may_end.then(tally::copy);
        let mark = reply.mark();
        let mut step = ProtectedCall {
            function: code.function,
            globals: self.globals,
            reply,
            name,
        };
        self.protect(&mut running, run, &mut step);
        if running.needs_values {
            // A request without keys says so. The next run finds these again.
            running.wanted = Default::default();
        }
        if !running.wanted.is_empty() && running.excess != Some(Excess::Killed) {
            running.wanted.dedup();
            if code.code == Code::Script {
                let found = running.found_keys.unwrap_or(0);
                key_predictor::missed(&code.sha, &running.call.args, found, &running.wanted);
            }
            if running.excess.is_some() || !finding::may_assume(&running.wanted) {
                running.excess = Some(Excess::Wants);
            }
        }
        if runner.is_some() {
            end_supervision(&mut running, name);
        }
        if let Some(excess) = running.excess {
            reply.rewind(mark);
            if code.code == Code::Script && excess == Excess::PutOff {
                key_predictor::took_long(&code.sha);
            }
            if code.code == Code::Script && running.needs_entries {
                key_predictor::needed_entries(&code.sha);
            }
            end_early(excess, &running, name, reply);
            if let Some(before) =
                counted.filter(|_| matches!(excess, Excess::PutOff | Excess::Wants))
            {
                tally::go_back_to(before);
                running.published.clear();
            }
        }
        if matches!(
            running.excess,
            None | Some(Excess::Instructions | Excess::Memory)
        ) {
            running.flushed.write(reply, mark);
        }
        if let Some(reads) = running.reads.take() {
            reads.report(&running.call.args, running.found_keys);
        }
        if !running.published.is_empty() {
            keep_published(running.published);
        }
    }

    /// Runs a library's code and returns the functions that it registers.
    ///
    /// # Errors
    /// The text of an error reply.
    pub fn learn(&mut self, library: &Compiled) -> Result<Vec<Function>, String> {
        // Registration accesses no data and has no caller.
        let databases = Databases::new(0, (0, 0), Limits::default());
        let call = Call {
            args: Args::new(&[], &[]),
            now: Timestamp(0),
            seed: 0,
            database: 0,
            proto: Proto::Resp2,
            semantics: Call::SEMANTICS_NEWEST,
        };
        let terms = Terms {
            instructions_max: LOADING_INSTRUCTIONS_MAX,
            ..Terms::of(Call::SEMANTICS_NEWEST)
        };
        let mut running = RunningScript::new(Data::Read(&databases), &call, terms);
        running.loading = Some(Loading::All(Vec::new()));
        let mut discovery = Discovery {
            function: library.function,
            globals: self.globals,
            error: None,
        };
        self.protect(&mut running, learn, &mut discovery);
        let error = match running.excess {
            Some(Excess::Instructions) => Some(format!(
                "ERR FUNCTION LOAD timeout: more than {LOADING_INSTRUCTIONS_MAX} instructions"
            )),
            Some(excess) => Some(limits::text_of(excess, &running)),
            None => discovery.error,
        };
        match (error, running.loading) {
            (None, Some(Loading::All(functions))) => Ok(functions),
            (error, _) => Err(format!(
                "ERR Error registering functions: {}",
                error.unwrap_or_default()
            )),
        }
    }

    /// Calls `call` with `step` in Lua's protected mode, with `running` as the current script.
    fn protect<T>(&mut self, running: &mut RunningScript, call: ffi::lua_CFunction, step: &mut T) {
        let version = redis::version(running.call.semantics);
        if self.version != version {
            self.version = version;
            redis::put_version(self.stack(), version);
        }
        running.buffers = std::mem::take(&mut self.buffers);
        running.memory = self.memory;
        let step: *mut T = step;
        // SAFETY: the state is open, and the function gets what it expects.
        let (status, left) = unsafe {
            (*self.memory).begin(running.collects, running.watch.processed_max());
            (*self.memory).count_slots(running.call.semantics >= limits::SLOW_STEPS_COUNTED_SINCE);
            limits::count_instructions(self.stack());
            let status = while_running(running, || ffi::lua_cpcall(self.state, call, step.cast()));
            (status, (*self.memory).end())
        };
        if status != ffi::LUA_OK {
            // Memory ran out outside any script's error handler, possibly while a library's code was running.
            self.stack().set_len(0);
            library::leave(self.stack(), self.globals);
            running.excess.get_or_insert(Excess::Memory);
        }
        self.buffers = std::mem::take(&mut running.buffers);
        self.buffers.shrink();
        self.collect(left);
    }

    /// Garbage is collected in small steps between scripts.
    fn collect(&mut self, left: usize) {
        if self.used() > self.collect_at && limits::collect_step(self.stack(), left) {
            let used = self.used();
            self.collect_at = used + (used / 2).max(COLLECT_AFTER_MIN);
        }
        /// The minimum change that is reported to `LUA_BYTES`.
        const STEP: usize = 64 << 10;
        if self.used().abs_diff(self.reported) > STEP {
            self.tell(self.used());
        }
    }

    fn tell(&mut self, used: usize) {
        LUA_BYTES.fetch_add(used as u64, Relaxed);
        LUA_BYTES.fetch_sub(self.reported as u64, Relaxed);
        self.reported = used;
    }
}

/// Whether the code has a keyword that allows a loop or recursion.
fn may_loop(body: &[u8]) -> bool {
    let has = |word: &str| memchr::memmem::find(body, word.as_bytes()).is_some();
    ["for", "while", "repeat", "function"].into_iter().any(has)
}

/// Reports the end of a supervised script.
fn end_supervision(running: &mut RunningScript, name: &[u8]) {
    let work = running.work();
    running.is_undone = match running.excess {
        Some(Excess::Killed) => true,
        // Otherwise every replica would spend the same time and memory on it.
        Some(Excess::Instructions | Excess::Memory) => running.watch.needs_verdict(work),
        _ => false,
    };
    let excess = running.excess.filter(|_| running.is_undone);
    supervised::script_ended(work, excess.map(|it| error_of(it, running, name)));
}

/// The text of the error for a script that was killed or has exceeded a limit.
fn error_of(excess: Excess, running: &RunningScript, name: &[u8]) -> String {
    let (text, name) = (
        limits::text_of(excess, running),
        String::from_utf8_lossy(name),
    );
    match (excess, &running.ended_at[..]) {
        (Excess::Killed, "") => format!("{text} script: {name}."),
        (Excess::Killed, place) => format!("{text} script: {name}, on {place}."),
        _ => text,
    }
}

/// Writes the reply for a script that was stopped before it completed.
fn end_early(excess: Excess, running: &RunningScript, name: &[u8], reply: &mut Reply) {
    match excess {
        Excess::PutOff => {
            finding::puts_off();
            reply.raw(PUT_OFF);
        }
        Excess::Tried => reply.raw(TRIED),
        Excess::Lost => reply.raw(LOST),
        Excess::Wants => {
            finding::misses(&running.wanted);
            running.wanted.write(reply);
        }
        Excess::Killed | Excess::Instructions | Excess::Memory | Excess::Undecided => {
            reply.error(&error_of(excess, running, name));
        }
    }
}

/// Markers that replace a reply; no real reply starts with a NUL. In order: the script must first run speculatively,
/// its speculative run needs to do more than read, or its data is no longer available.
pub const PUT_OFF: &[u8] = b"\0put off";
pub const TRIED: &[u8] = b"\0tried";
pub const LOST: &[u8] = b"\0lost";
/// The minimum growth in bytes that justifies a garbage collection cycle.
const COLLECT_AFTER_MIN: usize = 1 << 20;

impl Drop for Lua {
    fn drop(&mut self) {
        self.tell(0);
        // SAFETY: neither the state nor its memory record is used after `drop`.
        unsafe {
            ffi::lua_close(self.state);
            drop(Box::from_raw(self.memory));
        }
    }
}

/// Initializes a new state, and stores the registry reference of the globals in the integer passed as its argument.
unsafe extern "C-unwind" fn prepare(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: `Lua::new` calls it.
    unsafe {
        let stack = Stack::new(state);
        let place = ffi::lua_touserdata(state, 1).cast::<c_int>();
        globals::prepare(stack);
        *place = ffi::luaL_ref(state, REGISTRY);
    }
    0
}
