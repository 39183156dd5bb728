//! A script's global environment: Lua's standard libraries without the parts that escape the sandbox, and Redis'
//! libraries.
//!
//! Replicas run the same scripts and must end up with the same data, so nothing here exposes an address, a clock or the
//! effects of an earlier script.

use ringfort_cluster::Old;
use std::ffi::{c_int, c_void};

use super::limits::spend_on_coroutine;
use super::running::with_running;
use super::stack::{ffi, functions, LuaResult, LuaType, Raise, Stack};
use super::{base, bits, json, library, msgpack, redis, sealed, strings, structs};

/// The globals that are taken from Lua unchanged.
const KEPT: &[&str] = &[
    "_VERSION",
    "assert",
    "error",
    "getmetatable",
    "ipairs",
    "rawequal",
    "select",
    "tonumber",
    "type",
];

/// Pushes the table of a library.
type Push = fn(Stack);

/// Initializes a new state. Leaves the globals table, in which KEYS and ARGV will be set, on the stack.
pub fn prepare(stack: Stack) {
    let open: [ffi::lua_CFunction; 4] = [
        ffi::luaopen_base,
        ffi::luaopen_table,
        ffi::luaopen_string,
        ffi::luaopen_math,
    ];
    for library in open {
        stack.push_function(library, 0);
        stack.push_bytes(b"");
        stack.call(1, 0);
    }
    sealed::prepare(stack);
    library::prepare(stack);
    stack.new_table(0, 64);
    for name in KEPT {
        push_own(stack, name);
        stack.set_field(-2, name);
    }
    base::put(stack);
    for name in ["coroutine", "math", "string", "table"] {
        push_own(stack, name);
        match name {
            "coroutine" => put_coroutines(stack),
            "math" => base::put_random(stack),
            "string" => put_strings(stack),
            _ => put_tables(stack),
        }
        sealed::seal(stack);
        stack.set_field(-2, name);
    }
    let ours: [(&str, Push); 6] = [
        ("bit", bits::push),
        ("cjson", json::push),
        ("cmsgpack", msgpack::push),
        ("os", push_os),
        ("redis", redis::push),
        ("struct", structs::push),
    ];
    for (name, push) in ours {
        push(stack);
        sealed::seal(stack);
        stack.set_field(-2, name);
    }
    close_globals(stack);
}

/// Pushes a global that Lua's standard libraries define.
fn push_own(stack: Stack, name: &str) {
    stack.push_copy(ffi::LUA_GLOBALSINDEX);
    stack.get_field(-1, name);
    stack.replace(-2);
}

/// Installs a sealed view of the table on top of the stack as the globals of all scripts.
fn close_globals(stack: Stack) {
    miss_all(stack);
    stack.push_copy(-1);
    sealed::seal(stack);
    stack.push_copy(-1);
    stack.set_field(-3, "_G");
    stack.replace(ffi::LUA_GLOBALSINDEX);
}

/// Makes reading a missing key of the table on top of the stack an error instead of nil, since it is usually a mistake.
pub fn miss_all(stack: Stack) {
    stack.new_table(0, 1);
    functions!(stack, "__index" => missing);
    stack.set_metatable(-2);
}

/// `server` is Valkey's name for `redis`. It is resolved here and not stored, because older entries must not see it.
fn missing(stack: Stack) -> LuaResult {
    let name = stack.bytes(2).unwrap_or_default();
    if name == b"server" && !with_running(|script| script.call.has(Old::ScriptsHaveNoServer)) {
        stack.push_bytes(b"redis");
        stack.raw_get(1);
        if stack.kind(-1) == LuaType::Table {
            return Ok(1);
        }
    }
    let name = String::from_utf8_lossy(name);
    Err(Raise::placed(format!(
        "Script attempted to access nonexistent global variable '{name}'"
    )))
}

/// Pushes the `os` table, which has only `clock`.
fn push_os(stack: Stack) {
    stack.new_table(0, 1);
    functions!(stack, "clock" => base::clock);
}

/// Installs our pattern functions, and charges instructions for work on long strings.
fn put_strings(stack: Stack) {
    strings::put(stack);
    for name in ["format", "lower", "reverse", "upper"] {
        // Every guarded function is charged for its arguments.
        guard(stack, name, |_| Ok(()));
    }
    guard(stack, "rep", pay_for_repetition);
    // Strings have this table as the `__index` of their metatable.
    stack.push_bytes(b"");
    stack.get_metatable(-1);
    stack.new_table(0, 0);
    sealed::seal(stack);
    stack.set_field(-2, "__metatable");
    stack.pop(2);
}

/// Charges for `string.rep`, whose output and iterations grow with its second argument.
fn pay_for_repetition(stack: Stack) -> Result<(), Raise> {
    let times = stack.number(2).unwrap_or(1.0).max(0.0);
    let bytes = stack.bytes(1).map_or(0, <[u8]>::len);
    super::limits::spend((times * bytes.max(1) as f64 / 16.0) as i64)
}

/// Charges for shifting the elements after the insert position.
fn pay_for_moving(stack: Stack) -> Result<(), Raise> {
    sealed::check_open(stack, 1)?;
    let len = stack.raw_len(1) as f64 + 1.0;
    let place = stack.number(2).filter(|_| stack.len() > 2);
    super::limits::spend((place.map_or(0.0, |place| (len - place).abs()) / 4.0) as i64)
}

fn pay_for_removing(stack: Stack) -> Result<(), Raise> {
    sealed::check_open(stack, 1)?;
    let len = stack.raw_len(1) as f64;
    let place = stack.number(2).unwrap_or(len);
    super::limits::spend(((len - place).max(0.0) / 4.0) as i64)
}

/// Supplies a counting comparator. Lua's built-in comparisons are not counted, and there may be very many.
fn count_comparisons(stack: Stack) -> Result<(), Raise> {
    unsafe extern "C-unwind" fn entry(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua calls it.
        unsafe { super::stack::enter(state, is_less) }
    }
    sealed::check_open(stack, 1)?;
    if stack.len() == 1 {
        stack.push_function(entry, 0);
    }
    Ok(())
}

fn is_less(stack: Stack) -> LuaResult {
    super::limits::spend(1)?;
    // SAFETY: `table.sort` passes two values.
    let is_less = unsafe { ffi::lua_lessthan(stack.state(), 1, 2) } != 0;
    stack.push_bool(is_less);
    Ok(1)
}

fn put_tables(stack: Stack) {
    functions!(stack, "foreach" => base::foreach);
    guard(stack, "insert", pay_for_moving);
    guard(stack, "remove", pay_for_removing);
    guard(stack, "sort", count_comparisons);
    guard(stack, "maxn", |stack| {
        super::limits::count_work(stack.raw_len(1) as i64);
        Ok(())
    });
    guard(stack, "setn", |stack| sealed::check_open(stack, 1));
    guard(stack, "concat", |stack| {
        super::limits::spend(stack.raw_len(1) as i64)
    });
}

fn put_coroutines(stack: Stack) {
    for name in ["create", "wrap"] {
        guard(stack, name, |_| spend_on_coroutine());
    }
}

/// A check that runs before a standard Lua function.
type Guard = fn(Stack) -> Result<(), Raise>;

/// Wraps the function `name` of the table on top of the stack, so that `guard` runs before it.
fn guard(stack: Stack, name: &str, guard: Guard) {
    unsafe extern "C-unwind" fn entry(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua calls it.
        unsafe { super::stack::enter(state, run_guarded) }
    }
    stack.get_field(-1, name);
    // SAFETY: the value is a C function: these libraries have no other kind.
    let function = unsafe { ffi::lua_tocfunction(stack.state(), -1) };
    stack.pop(1);
    let function = function.expect("a function of Lua's own libraries");
    // SAFETY: the function pointers are stored as light userdata, and only `run_guarded` calls them.
    unsafe {
        ffi::lua_pushlightuserdata(stack.state(), function as *mut c_void);
        ffi::lua_pushlightuserdata(stack.state(), guard as *mut c_void);
    }
    stack.push_function(entry, 2);
    stack.set_field(-2, name);
}

fn run_guarded(stack: Stack) -> LuaResult {
    // SAFETY: `guard` stored these upvalues. The function runs in this call's frame, so that errors use the script's
    // name for it.
    unsafe {
        let kept = |number| ffi::lua_touserdata(stack.state(), Stack::kept(number));
        let function = std::mem::transmute::<*mut c_void, ffi::lua_CFunction>(kept(1));
        let guard = std::mem::transmute::<*mut c_void, Guard>(kept(2));
        guard(stack)?;
        Ok(function(stack.state()))
    }
}
