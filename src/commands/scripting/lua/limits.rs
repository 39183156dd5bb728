//! Instruction and memory limits, so that no script runs forever or exhausts the node's memory.
//!
//! Every replica runs a script, and it must end the same way on each. Instruction counts are exact, and library
//! functions are charged for the bytes they process. Memory is checked every [`INSTRUCTIONS_PER_CHECK`] instructions;
//! between checks, the allocator refuses requests far beyond the limit. Scripts can observe garbage collection (weak
//! tables, the order of `pairs`), so within a script it runs deterministically, as a full cycle after a fixed number of
//! instructions. Until then, garbage counts as used memory. Only the script's own allocations count, because earlier
//! scripts may have left different amounts behind. The one inexactness in the memory limit is that a string left by an
//! earlier script is not allocated again.

use std::alloc::{alloc, dealloc, realloc, Layout};
use std::ffi::{c_int, c_void, CStr};

use super::running::{with_budget, with_running, RunningScript};
use super::stack::{ffi, LuaType, Raise, Stack};

/// A deferrable script is deferred after this many instructions without a write: about 5 to 10 ms.
pub const INSTRUCTIONS_FIRST: i64 = 1_000_000;

/// The number of instructions between two garbage collection cycles.
const INSTRUCTIONS_A_ROUND: i64 = 10_000_000;

/// The cost of a command call, in instructions.
pub const CALL_INSTRUCTIONS: i64 = 100;

/// The number of instructions between two checks of a script.
const INSTRUCTIONS_PER_CHECK: c_int = 1_000;

/// A script's memory limit in bytes, including the garbage of the last [`INSTRUCTIONS_A_ROUND`] instructions.
pub const BYTES_MAX: usize = 512 << 20;

/// The first semantics version in which that limit applies to its reply, and to that of each command that it calls.
pub const REPLIES_LIMITED_SINCE: u16 = 12;

/// The limit for the text of a script. Compiling cannot be interrupted, and takes many times the text's size in memory.
const SOURCE_BYTES_MAX: usize = 4 << 20;

/// The first semantics version in which it applies to code that a script loads.
pub const SOURCES_LIMITED_SINCE: u16 = 12;

/// The first semantics version in which work includes the slots of tables and argument lists that a step passes, digests, graph searches,
/// formatted values and caught errors.
pub const SLOW_STEPS_COUNTED_SINCE: u16 = 12;

/// The hard limit in bytes at which the allocator fails.
const BYTES_REFUSED: usize = 2 * BYTES_MAX;

/// Why a script was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Excess {
    Instructions,
    Memory,
    /// It is deferred, to run speculatively first.
    PutOff,
    /// Its speculative run is about to write, or needs data that cannot be lent.
    Tried,
    /// Its speculative run has lost access to the data.
    Lost,
    /// It accesses keys that it does not have: [`RunningScript::wanted`].
    Wants,
    /// By SCRIPT KILL or FUNCTION KILL.
    Killed,
    /// This replica may go on only after a verdict.
    Undecided,
}

/// A script's instruction budget.
pub struct Budget {
    /// The remainder of the instructions granted so far.
    pub left: i64,
    given: i64,
    /// The instructions granted at its first write.
    later: i64,
    max: i64,
    /// The instruction count at which the next garbage collection runs.
    collect_at: i64,
}

impl Budget {
    pub fn new(max: i64, may_be_put_off: bool) -> Self {
        let given = match may_be_put_off {
            true => max.min(INSTRUCTIONS_FIRST),
            false => max,
        };
        Self {
            left: given,
            given,
            later: max - given,
            max,
            collect_at: INSTRUCTIONS_A_ROUND,
        }
    }

    /// Called at the script's first write. Grants the full budget, since it can no longer be deferred.
    pub fn is_bound(&mut self) {
        let later = std::mem::take(&mut self.later);
        self.left += later;
        self.given += later;
    }

    /// Instructions that the script has run.
    pub fn run(&self) -> i64 {
        self.given - self.left
    }

    pub fn may_be_put_off(&self) -> bool {
        self.later > 0
    }

    fn excess(&self) -> Excess {
        match self.may_be_put_off() {
            true => Excess::PutOff,
            false => Excess::Instructions,
        }
    }
}

/// The text of the error with which a script ends.
pub fn text_of(excess: Excess, running: &RunningScript) -> String {
    let written = match running.has_written {
        true if running.is_undone => "its writes were undone",
        true => "what it has written before stays",
        false => "it has written nothing",
    };
    match excess {
        Excess::Memory => format!(
            "ERR the script was ended because it needs more than {} MB of memory; {written}",
            BYTES_MAX >> 20
        ),
        Excess::Killed => "ERR Script killed by user with SCRIPT KILL...".into(),
        _ => format!(
            "ERR the script was ended after {} instructions; {written}",
            running.budget.max
        ),
    }
}

/// # Errors
/// The reason why this text is not compiled.
pub fn check_source(code: &[u8]) -> Result<(), String> {
    match code.len() <= SOURCE_BYTES_MAX {
        true => Ok(()),
        false => Err(format!(
            "script is too long, maximum is {SOURCE_BYTES_MAX} bytes"
        )),
    }
}

/// What `determinism.h` keeps for each thread.
#[repr(C)]
struct Counters {
    /// The running or last script, as in a block's [`Header`]; 0 before the first.
    script: u64,
    /// How many of its objects have serial numbers.
    serials: u64,
    /// See [`ScriptMemory::processed_bytes`].
    bytes: u64,
    /// What a slot adds to `bytes`.
    slot_bytes: u64,
}

extern "C" {
    fn ringfort_lua_count_varargs(state: *mut ffi::lua_State, instructions: c_int);
    fn ringfort_lua_counters() -> *mut Counters;
}

/// Counts the memory of one state.
pub struct ScriptMemory {
    counters: *mut Counters,
    used: usize,
    /// Allocations beyond this limit fail.
    limit: usize,
    /// An allocation of the running script was refused.
    refused: bool,
    /// `used` when the running script began.
    at_start: usize,
    /// The current script, as in a [`Header`].
    script: u64,
    /// The bytes allocated by the running script.
    own: usize,
    /// Allocations also fail once the script has processed more bytes than this.
    processed_max: u64,
    /// Whether the limit applies to `own`. Under older semantics it applies to the growth of `used`.
    limits_own: bool,
}

impl ScriptMemory {
    /// For a state that stays on this thread.
    pub fn new() -> Self {
        // SAFETY: it returns the address of a thread-local variable.
        let counters = unsafe { ringfort_lua_counters() };
        // SAFETY: as in `processed_bytes`.
        unsafe { (*counters).script = 0 };
        Self {
            counters,
            used: 0,
            limit: usize::MAX,
            refused: false,
            at_start: 0,
            script: 0,
            own: 0,
            processed_max: u64::MAX,
            limits_own: false,
        }
    }

    /// Starts the accounting for a script.
    pub fn begin(&mut self, limits_own: bool, processed_max: u64) {
        self.refused = false;
        self.at_start = self.used;
        self.script = (self.script.wrapping_add(1 << SERIAL_BITS)).max(1 << SERIAL_BITS);
        (self.own, self.limits_own, self.processed_max) = (0, limits_own, processed_max);
        self.limit = match limits_own {
            true => BYTES_REFUSED,
            false => self.used + BYTES_REFUSED,
        };
        let counters = Counters {
            script: self.script,
            serials: 0,
            bytes: 0,
            slot_bytes: 0,
        };
        // SAFETY: as in `processed_bytes`.
        unsafe { self.counters.write(counters) };
    }

    /// See [`SLOW_STEPS_COUNTED_SINCE`].
    pub fn count_slots(&mut self, are_counted: bool) {
        // SAFETY: as in `processed_bytes`.
        unsafe { (*self.counters).slot_bytes = are_counted.into() };
    }

    /// Ends the accounting for a script. Returns the bytes that it left allocated.
    pub fn end(&mut self) -> usize {
        (self.limit, self.processed_max) = (usize::MAX, u64::MAX);
        self.used.saturating_sub(self.at_start)
    }

    pub fn used(&self) -> usize {
        self.used
    }

    /// The bytes of the strings and tables that the script has built, compared or parsed. It is the same on all replicas.
    #[inline]
    pub fn processed_bytes(&self) -> u64 {
        // SAFETY: the counters belong to this thread, and no reference to them exists.
        unsafe { (*self.counters).bytes }
    }

    fn may_have(&self, more: usize) -> bool {
        let has = if self.limits_own { self.own } else { self.used };
        has.saturating_add(more) <= self.limit && self.processed_bytes() <= self.processed_max
    }

    fn is_too_much(&self) -> bool {
        match self.limits_own {
            true => self.own > BYTES_MAX,
            false => self.used > self.at_start + BYTES_MAX,
        }
    }

    /// Records that a block owned by `script` has changed its size.
    fn note(&mut self, script: u64, old: usize, new: usize) {
        self.used = self.used + new - old;
        if script == self.script {
            self.own = self.own + new - old;
        }
    }
}

/// The header of each block: the number of the script that allocated it, above the serial number that `determinism.h` gives an
/// object. Its alignment is sufficient for all Lua data.
type Header = u64;
const HEADER_BYTES: usize = size_of::<Header>();
const SERIAL_BITS: u32 = 20;

/// Lua's allocator.
///
/// # Safety
/// `memory` must be the [`ScriptMemory`] that the state was created with. The other arguments must follow the contract
/// of `lua_Alloc` in Lua's manual.
pub unsafe extern "C" fn allocate(
    memory: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: as the caller promises: `block` was allocated here, with the size `old`.
    unsafe {
        let memory = &mut *memory.cast::<ScriptMemory>();
        let layout =
            |bytes| Layout::from_size_align_unchecked(bytes + HEADER_BYTES, align_of::<Header>());
        if new > old && !memory.may_have(new - old) {
            memory.refused = true;
            return std::ptr::null_mut();
        }
        let given = match (block.is_null(), new) {
            (true, 0) => return std::ptr::null_mut(),
            (true, _) => {
                let given = alloc(layout(new)).cast::<Header>();
                if !given.is_null() {
                    given.write(memory.script);
                    memory.note(memory.script, 0, new);
                }
                given
            }
            (false, _) => {
                let start = block.cast::<Header>().sub(1);
                let script = start.read() >> SERIAL_BITS << SERIAL_BITS;
                if new == 0 {
                    dealloc(start.cast(), layout(old));
                    memory.note(script, old, 0);
                    return std::ptr::null_mut();
                }
                let given = realloc(start.cast(), layout(old), new + HEADER_BYTES).cast::<Header>();
                if !given.is_null() {
                    memory.note(script, old, new);
                }
                given
            }
        };
        match given.is_null() {
            true => std::ptr::null_mut(),
            false => given.add(1).cast(),
        }
    }
}

/// Starts counting a script's instructions.
pub fn count_instructions(stack: Stack) {
    // SAFETY: the state is open, and `count_hook` is a valid hook.
    unsafe {
        ffi::lua_sethook(
            stack.state(),
            Some(count_hook),
            ffi::LUA_MASKCOUNT,
            INSTRUCTIONS_PER_CHECK,
        );
    }
}

/// The count hook, which Lua calls between two instructions.
unsafe extern "C-unwind" fn count_hook(state: *mut ffi::lua_State, at: *mut ffi::lua_Debug) {
    // SAFETY: Lua calls it, and a script is running.
    unsafe {
        let stack = Stack::new(state);
        ringfort_lua_count_varargs(state, INSTRUCTIONS_PER_CHECK);
        let excess = charge(INSTRUCTIONS_PER_CHECK.into())
            .or_else(|| is_greedy().then_some(Excess::Memory))
            .or_else(|| with_running(|script| script.check_interrupt()));
        let Some(excess) = excess else {
            return collect_in_time(stack);
        };
        with_running(|script| script.excess = Some(excess));
        if excess == Excess::Killed && ffi::lua_getinfo(state, c"Sl".as_ptr(), at) != 0 {
            let source = CStr::from_ptr((*at).source).to_string_lossy();
            with_running(|script| script.ended_at = format!("{source}:{}", (*at).currentline));
        }
        stack.push_bytes(b"the script was ended");
        ffi::lua_error(state);
    }
}

/// Runs a full garbage collection if one is due.
fn collect_in_time(stack: Stack) {
    let is_due = with_running(|script| {
        let budget = &mut script.budget;
        let is_due = budget.run() >= budget.collect_at && script.collects;
        if is_due {
            budget.collect_at = budget.run() + INSTRUCTIONS_A_ROUND;
        }
        // Replicas must collect at the same points. A run on copies is not repeated by any, and avoids
        // walking a large heap again and again.
        is_due
            && (!script.works_on_copies()
                || own_bytes(script) >= (2 * script.live_bytes).min(BYTES_MAX / 2))
    });
    if !is_due {
        return;
    }
    // SAFETY: the state is open. A full collection restarts the collector, so it is stopped again.
    unsafe {
        ffi::lua_gc(stack.state(), ffi::LUA_GCCOLLECT, 0);
        ffi::lua_gc(stack.state(), ffi::LUA_GCSTOP, 0);
    }
    with_running(|script| script.live_bytes = own_bytes(script));
}

fn own_bytes(script: &RunningScript) -> usize {
    // SAFETY: as in `is_greedy`.
    unsafe { (*script.memory).own }
}

/// Deducts instructions from the script's budget. Returns the reason if the script must stop.
pub fn charge(instructions: i64) -> Option<Excess> {
    with_budget(|budget, excess, watch, memory| {
        budget.left -= instructions;
        if budget.left < 0 {
            excess.get_or_insert(budget.excess());
        } else if excess.is_none() && watch.is_due(budget, memory) {
            *excess = watch.check(budget, memory);
        }
        *excess
    })
}

/// [`charge`] for a function that builds a string outside Lua's memory, and has `len` bytes so far.
pub fn charge_for_text(instructions: i64, len: usize) -> Option<Excess> {
    if len > BYTES_REFUSED {
        with_budget(|_, excess, _, _| _ = excess.get_or_insert(Excess::Memory));
    }
    charge(instructions)
}

/// [`charge`] for a value in the script's reply. Shared tables and strings can make that far larger than the script's memory, so
/// it counts against the memory limit too. The count does not depend on how much of the reply this node builds.
pub fn charge_for_reply(instructions: i64) -> Option<Excess> {
    with_running(|script| {
        script.reply_cost += instructions;
        if script.reply_cost > cost(BYTES_MAX) && script.call.semantics >= REPLIES_LIMITED_SINCE {
            script.excess.get_or_insert(Excess::Memory);
        }
    });
    charge(instructions)
}

/// [`charge_for_text`] for library functions.
pub fn spend_on_text(instructions: i64, len: usize) -> Result<(), Raise> {
    charge_for_text(instructions, len)
        .map_or(Ok(()), |_| Err(Raise::placed("the script was ended")))
}

/// Counts work that is not charged as instructions, because logged scripts must keep their results.
pub fn count_work(instructions: i64) {
    with_budget(|_, _, watch, _| watch.count(instructions));
}

/// Counts the work of unwinding to a `pcall` or `xpcall`.
pub fn count_caught_error() {
    const WORK: i64 = 20;
    if with_running(|script| script.call.semantics >= SLOW_STEPS_COUNTED_SINCE) {
        count_work(WORK);
    }
}

/// The cost of processing this many bytes, in instructions.
pub fn cost(bytes: usize) -> i64 {
    1 + (bytes / 8) as i64
}

/// The cost of serializing the value on top of the stack. A string may be long and referenced many times.
pub fn cost_of_top(stack: Stack) -> i64 {
    match stack.kind(-1) {
        LuaType::String => cost(stack.raw_len(-1)),
        _ => cost(0),
    }
}

/// Charges for a library function's string arguments. The same long string may be passed many times.
pub fn spend_on_arguments(stack: Stack) -> Result<(), Raise> {
    /// Below this size, the cost of the call itself covers them.
    const BYTES_MIN: usize = 4 << 10;
    let strings = (1..=stack.len()).filter(|at| stack.kind(*at) == LuaType::String);
    let bytes = strings.fold(0usize, |bytes, at| bytes.saturating_add(stack.raw_len(at)));
    match bytes < BYTES_MIN {
        true => Ok(()),
        false => spend(cost(bytes)),
    }
}

/// [`charge`] for library functions.
pub fn spend(instructions: i64) -> Result<(), Raise> {
    spend_on_text(instructions, 0)
}

/// A new coroutine restarts the hook's counter, so its first instructions are charged when it is created.
pub fn spend_on_coroutine() -> Result<(), Raise> {
    spend(INSTRUCTIONS_PER_CHECK.into())
}

/// Why the script must stop, if it must. Every function that catches errors checks this.
pub fn excess() -> Option<Excess> {
    with_running(|script| {
        // SAFETY: as in `is_greedy`.
        if unsafe { (*script.memory).refused } {
            script.excess.get_or_insert(Excess::Memory);
        }
        script.excess
    })
}

/// Whether the script has exceeded its memory limit.
fn is_greedy() -> bool {
    let memory = with_running(|script| script.memory);
    // SAFETY: it lives as long as the Lua state. Only the allocator writes to it, and none is
    // running.
    let memory = unsafe { &*memory };
    memory.refused || memory.is_too_much()
}

/// Runs one incremental garbage collection step between scripts, sized by the bytes that the last one `left`. Returns
/// true if the cycle has finished.
pub fn collect_step(stack: Stack, left: usize) -> bool {
    /// The minimum size of a step.
    const KILOBYTES_MIN: usize = 32;
    let kilobytes = (left >> 9) + KILOBYTES_MIN;
    // SAFETY: the state is open.
    unsafe {
        let ended = ffi::lua_gc(stack.state(), ffi::LUA_GCSTEP, kilobytes as c_int) != 0;
        ffi::lua_gc(stack.state(), ffi::LUA_GCSTOP, 0);
        ended
    }
}
