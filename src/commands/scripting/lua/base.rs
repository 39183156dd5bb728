//! Replacements for functions of Lua's base library. The originals would let replicas diverge, escape the sandbox, or
//! load untrusted bytecode.

use ringfort_cluster::Old;
use std::ffi::c_int;

use quanta::Instant;
use ringfort_store::Rng;

use super::limits::{check_source, count_caught_error, count_work, excess, SOURCES_LIMITED_SINCE};
use super::running::{running, text_buffer, with_running};
use super::sealed;
use super::stack::{ffi, functions, LuaResult, LuaType, Raise, Stack, REGISTRY};

/// Registers the functions in the table on top of the stack.
pub fn put(stack: Stack) {
    functions!(stack,
        "collectgarbage" => collectgarbage,
        "gcinfo" => collectgarbage,
        "load" => load,
        "loadstring" => loadstring,
        "next" => next,
        "pairs" => pairs,
        "pcall" => pcall,
        "rawget" => rawget,
        "rawset" => rawset,
        "setmetatable" => setmetatable,
        "tostring" => tostring,
        "unpack" => unpack,
        "xpcall" => xpcall,
    );
}

// ---- errors ----------------------------------------------------------------------------------------------

/// A caught error reply is converted to its text.
fn pcall(stack: Stack) -> LuaResult {
    stack.check_any(1);
    if stack.try_call(stack.len() - 1, 0) {
        stack.push_bool(true);
        stack.insert(1);
        return Ok(stack.len());
    }
    pass_on_end()?;
    count_caught_error();
    if stack.kind(-1) == LuaType::Table {
        match stack.get_field(-1, "err") {
            LuaType::String | LuaType::Number => stack.replace(-2),
            _ => stack.pop(1),
        }
    }
    stack.push_bool(false);
    stack.insert(-2);
    Ok(2)
}

fn xpcall(stack: Stack) -> LuaResult {
    unsafe extern "C-unwind" fn entry(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua calls it.
        unsafe { super::stack::enter(state, handle) }
    }
    stack.check_any(2);
    stack.set_len(2);
    // Our handler keeps the script's handler as an upvalue.
    stack.push_function(entry, 1);
    stack.insert(1);
    let is_done = stack.try_call(0, 1);
    if !is_done {
        pass_on_end()?;
        count_caught_error();
    }
    stack.push_bool(is_done);
    stack.replace(1);
    Ok(stack.len())
}

/// Calls a script's error handler, unless the script must stop. Lua no longer counts instructions at that point, so the
/// handler could run without limit.
fn handle(stack: Stack) -> LuaResult {
    stack.set_len(1);
    if excess().is_none() {
        stack.push_copy(Stack::kept(1));
        stack.insert(1);
        stack.call(1, 1);
    }
    Ok(1)
}

/// Raises the error again if the script must stop: it cannot catch that.
fn pass_on_end() -> Result<(), Raise> {
    match excess() {
        Some(_) => Err(Raise::Top),
        None => Ok(()),
    }
}

// ---- code ------------------------------------------------------------------------------------------------

fn loadstring(stack: Stack) -> LuaResult {
    let code = stack.check_bytes(1);
    let name = match stack.kind(2) {
        LuaType::None | LuaType::Nil => 1,
        _ => 2,
    };
    stack.check_bytes(name);
    compile(stack, code, name)
}

/// Pushes the compiled function, or nil and the error. The chunk name is the value at index `name`.
fn compile(stack: Stack, code: &[u8], name: c_int) -> LuaResult {
    /// The first byte of Lua bytecode, which could escape the sandbox. After a space it is just a syntax error.
    const COMPILED: &[u8] = b"\x1b";
    if with_running(|script| script.call.semantics) >= SOURCES_LIMITED_SINCE {
        check_source(code).map_err(Raise::placed)?;
        count_work(code.len() as i64);
    }
    let code = match code.starts_with(COMPILED) {
        true => b" \x1b",
        false => code,
    };
    // SAFETY: Lua strings are NUL-terminated.
    let status = unsafe {
        let name = ffi::lua_tostring(stack.state(), name);
        ffi::luaL_loadbuffer(stack.state(), code.as_ptr().cast(), code.len(), name)
    };
    if status == ffi::LUA_OK {
        return Ok(1);
    }
    stack.push_nil();
    stack.insert(-2);
    Ok(2)
}

/// Loads a chunk from the pieces that a reader function returns.
fn load(stack: Stack) -> LuaResult {
    if stack.kind(1) != LuaType::Function {
        let text = format!("function expected, got {}", stack.kind_name(1));
        return Err(Raise::Argument(1, text.into()));
    }
    if matches!(stack.kind(2), LuaType::None | LuaType::Nil) {
        stack.set_len(1);
        stack.push_bytes(b"=(load)");
    }
    stack.check_bytes(2);
    stack.set_len(2);
    stack.push_bytes(b"");
    loop {
        stack.push_copy(1);
        stack.call(0, 1);
        match stack.kind(-1) {
            LuaType::Nil => break,
            LuaType::String if stack.raw_len(-1) == 0 => break,
            // SAFETY: two strings are on top of the stack.
            LuaType::String => unsafe { ffi::lua_concat(stack.state(), 2) },
            _ => return Err(Raise::placed("reader function must return a string")),
        }
    }
    stack.pop(1);
    compile(stack, stack.bytes(3).unwrap_or_default(), 2)
}

// ---- tables ----------------------------------------------------------------------------------------------

fn next(stack: Stack) -> LuaResult {
    stack.check_table(1);
    stack.set_len(2);
    if stack.kind(2) == LuaType::Nil {
        check_order(stack)?;
    }
    match stack.next(1) {
        true => Ok(2),
        false => {
            stack.push_nil();
            Ok(1)
        }
    }
}

/// In an older entry, raises an error if argument 1 has keys that older nodes hash by address.
fn check_order(stack: Stack) -> Result<(), Raise> {
    /// The number of fields checked per instruction charged.
    const FIELDS: usize = 4;
    if !with_running(|script| script.call.has(Old::ObjectKeysCannotBeWalked)) {
        return Ok(());
    }
    let mut seen = 0;
    stack.push_nil();
    while stack.next(1) {
        stack.pop(1);
        seen += 1;
        if seen % FIELDS == 0 {
            super::limits::spend(1)?;
        }
        let has_address = matches!(
            stack.kind(-1),
            LuaType::Table | LuaType::Function | LuaType::UserData | LuaType::Thread
        );
        if has_address {
            return Err(Raise::placed("cannot walk over a table whose keys are tables or functions: their order would differ between replicas"));
        }
    }
    Ok(())
}

fn pairs(stack: Stack) -> LuaResult {
    unsafe extern "C-unwind" fn entry(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua calls it.
        unsafe { super::stack::enter(state, next) }
    }
    stack.check_table(1);
    stack.set_len(1);
    if sealed::unseal(stack) {
        copy_table(stack);
    }
    stack.push_function(entry, 0);
    stack.insert(1);
    stack.push_nil();
    Ok(3)
}

/// Replaces the table on top of the stack with a copy.
fn copy_table(stack: Stack) {
    stack.new_table(0, 0);
    stack.push_nil();
    while stack.next(-3) {
        stack.push_copy(-2);
        stack.insert(-2);
        stack.raw_set(-4);
    }
    stack.replace(-2);
}

/// `table.foreach`.
pub fn foreach(stack: Stack) -> LuaResult {
    stack.check_table(1);
    if stack.kind(2) != LuaType::Function {
        let text = format!("function expected, got {}", stack.kind_name(2));
        return Err(Raise::Argument(2, text.into()));
    }
    check_order(stack)?;
    stack.set_len(2);
    stack.push_nil();
    while stack.next(1) {
        stack.push_copy(2);
        stack.push_copy(-3);
        stack.push_copy(-3);
        stack.call(2, 1);
        if stack.kind(-1) != LuaType::Nil {
            return Ok(1);
        }
        stack.pop(2);
    }
    Ok(0)
}

fn rawget(stack: Stack) -> LuaResult {
    stack.check_table(1);
    stack.check_any(2);
    stack.set_len(2);
    stack.push_copy(1);
    sealed::unseal(stack);
    stack.push_copy(2);
    stack.raw_get(-2);
    Ok(1)
}

fn rawset(stack: Stack) -> LuaResult {
    stack.check_table(1);
    stack.check_any(2);
    stack.check_any(3);
    sealed::check_open(stack, 1)?;
    stack.set_len(3);
    stack.raw_set(1);
    Ok(1)
}

fn setmetatable(stack: Stack) -> LuaResult {
    stack.check_table(1);
    if !matches!(stack.kind(2), LuaType::Nil | LuaType::Table) {
        return Err(Raise::Argument(2, "nil or table expected".into()));
    }
    sealed::check_open(stack, 1)?;
    if stack.get_metatable(1) {
        if stack.get_field(-1, "__metatable") != LuaType::Nil {
            return Err(Raise::placed("cannot change a protected metatable"));
        }
        stack.pop(2);
    }
    stack.set_len(2);
    stack.set_metatable(1);
    Ok(1)
}

fn unpack(stack: Stack) -> LuaResult {
    stack.check_table(1);
    let from = stack.integer_or(2, 1);
    let to = stack.integer_or(3, stack.raw_len(1) as i64);
    if from > to {
        return Ok(0);
    }
    let count = c_int::try_from(i128::from(to) - i128::from(from) + 1).ok();
    let Some(count) = count.filter(|count| stack.has_room(*count)) else {
        return Err(Raise::placed("too many results to unpack"));
    };
    count_work(count.into());
    for index in from..=to {
        stack.push_number(index as f64);
        stack.raw_get(1);
    }
    Ok(count)
}

// ---- all else --------------------------------------------------------------------------------------------

/// Always reports 0 bytes in use, because the real figure depends on this replica's history.
fn collectgarbage(stack: Stack) -> LuaResult {
    stack.push_number(0.0);
    Ok(1)
}

/// Shows tables and similar values with sequential numbers, in order of first use, instead of their addresses.
fn tostring(stack: Stack) -> LuaResult {
    const NAMED: &str = "named";
    stack.check_any(1);
    if stack.get_metatable(1) {
        if stack.get_field(-1, "__tostring") != LuaType::Nil {
            stack.push_copy(1);
            stack.call(1, 1);
            return Ok(1);
        }
        stack.pop(2);
    }
    match stack.kind(1) {
        LuaType::String => stack.push_copy(1),
        LuaType::Number => {
            stack.push_copy(1);
            // Reading a number as a string converts it in place.
            stack.bytes(-1);
        }
        LuaType::Boolean => stack.push_bytes(if stack.truth(1) { b"true" } else { b"false" }),
        LuaType::Nil => stack.push_bytes(b"nil"),
        LuaType::LightUserData if stack.address(1).is_null() => {
            stack.push_bytes(b"userdata: (nil)")
        }
        _ => {
            // SAFETY: only raw table operations follow its use, and they run no Lua code.
            let running = unsafe { running() };
            if running.named == 0 {
                stack.new_table(0, 0);
                stack.set_field(REGISTRY, NAMED);
            }
            stack.get_field(REGISTRY, NAMED);
            stack.push_copy(1);
            stack.raw_get(-2);
            if stack.kind(-1) == LuaType::Nil {
                running.named += 1;
                stack.push_copy(1);
                stack.push_number(f64::from(running.named));
                stack.raw_set(-4);
            }
            stack.pop(1);
            stack.push_copy(1);
            stack.raw_get(-2);
            let number = stack.number(-1).unwrap_or(0.0) as u64;
            let text = format!("{}: 0x{:012x}", stack.kind_name(1), number << 4);
            return give_text(stack, text);
        }
    }
    Ok(1)
}

/// Pushes an owned string by way of the script's buffer, so that it cannot leak if Lua raises.
fn give_text(stack: Stack, text: String) -> LuaResult {
    // SAFETY: no Lua code runs, and nothing else accesses the script, while it is in use.
    let buffer = unsafe { text_buffer() };
    buffer.clear();
    buffer.extend_from_slice(text.as_bytes());
    drop(text);
    stack.push_bytes(buffer);
    Ok(1)
}

/// `os.clock`: seconds. A read-only script measures real time. One that may write must see the same values on every replica, so its clock advances
/// with the instructions that it has run.
pub fn clock(stack: Stack) -> LuaResult {
    /// The approximate duration of one instruction.
    const INSTRUCTION_SECONDS: f64 = 1e-8;
    // SAFETY: no Lua code runs, and nothing else accesses the script, while it is in use.
    let running = unsafe { running() };
    let elapsed = if running.is_read_only {
        let first_reading = running.clock_origin.get_or_insert_with(Instant::now);
        first_reading.elapsed().as_secs_f64()
    } else if !running.call.has(Old::ScriptClockStandsStill) {
        running.budget.run() as f64 * INSTRUCTION_SECONDS
    } else {
        0.0
    };
    stack.push_number(running.call.now.0 as f64 / 1_000.0 + elapsed);
    Ok(1)
}

/// Registers the random number functions in the table on top of the stack.
pub fn put_random(stack: Stack) {
    functions!(stack, "random" => random, "randomseed" => randomseed);
}

fn random(stack: Stack) -> LuaResult {
    /// The number of values that the mantissa can represent.
    const STEPS: f64 = (1u64 << 53) as f64;
    let drawn = (with_running(|script| script.rng.next_u64()) >> 11) as f64 / STEPS;
    let (low, high) = match stack.len() {
        0 => {
            stack.push_number(drawn);
            return Ok(1);
        }
        1 => (1.0, stack.check_number(1).trunc()),
        2 => (stack.check_number(1).trunc(), stack.check_number(2).trunc()),
        _ => return Err(Raise::placed("wrong number of arguments")),
    };
    if low > high || low.is_nan() || high.is_nan() {
        let text = "interval is empty".into();
        return Err(Raise::Argument(stack.len(), text));
    }
    stack.push_number((drawn * (high - low + 1.0)).floor() + low);
    Ok(1)
}

fn randomseed(stack: Stack) -> LuaResult {
    let seed = stack.check_number(1).to_bits();
    with_running(|script| script.rng = Rng::new(seed));
    Ok(0)
}
