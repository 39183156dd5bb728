//! The entry points that run in Lua's protected mode: a script, a function, and a library's code for discovering its
//! functions. An error that they raise becomes the reply.

use std::ffi::{c_int, CStr};

use ringfort_protocol::Reply;

use super::limits::Excess;
use super::running::{running, text_buffer, with_running};
use super::stack::{ffi, LuaType, Stack, REGISTRY};
use super::{library, replies};

/// The input of a protected call of a script or function.
pub struct ProtectedCall<'a, 'r> {
    pub function: c_int,
    pub globals: c_int,
    pub reply: &'a mut Reply<'r>,
    /// The name used in errors: the script's digest, or the function's name.
    pub name: &'a [u8],
}

/// The state of a protected call that discovers a library's functions.
pub struct Discovery {
    pub function: c_int,
    pub globals: c_int,
    pub error: Option<String>,
}

/// Runs the function of a [`ProtectedCall`] and writes the reply.
pub unsafe extern "C-unwind" fn run(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: `Lua::answer` calls it.
    let (stack, step) = unsafe {
        let step = ffi::lua_touserdata(state, 1).cast::<ProtectedCall>();
        (Stack::new(state), &mut *step)
    };
    stack.set_len(0);
    stack.push_function(explain, 0);
    let status = match with_running(|script| script.loading.is_some()) {
        true => call_function(stack, step),
        false => {
            set_globals(stack, step.globals, true);
            stack.raw_get_index(REGISTRY, step.function as usize);
            // SAFETY: the function and its handler are on the stack.
            unsafe { ffi::lua_pcall(state, 0, 1, 1) }
        }
    };
    if status == ffi::LUA_OK {
        replies::write(stack, step.reply, with_running(|script| script.proto));
    } else if status == ffi::LUA_ERRMEM {
        note_out_of_memory();
    } else {
        write_error(stack, step);
    }
    0
}

/// Lets the library register its functions, and calls the requested one. Returns the status; the result or the error is
/// on top of the stack.
fn call_function(stack: Stack, step: &ProtectedCall) -> c_int {
    set_globals(stack, step.globals, false);
    let status = library::register(stack, step.function, step.globals);
    with_running(|script| script.loading = None);
    if status != ffi::LUA_OK {
        return status;
    }
    if !library::push_callee(stack) {
        stack.push_error_reply(b"ERR Function not found");
        return ffi::LUA_ERRRUN;
    }
    push_arguments(stack);
    // SAFETY: the function, its arguments and its handler are on the stack.
    unsafe { ffi::lua_pcall(stack.state(), 2, 1, 1) }
}

/// Runs the code of a [`Discovery`].
pub unsafe extern "C-unwind" fn learn(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: `Lua::learn` calls it.
    let (stack, discovery) = unsafe {
        let discovery = ffi::lua_touserdata(state, 1).cast::<Discovery>();
        (Stack::new(state), &mut *discovery)
    };
    stack.set_len(0);
    stack.push_function(explain, 0);
    match library::register(stack, discovery.function, discovery.globals) {
        ffi::LUA_OK => {}
        ffi::LUA_ERRMEM => note_out_of_memory(),
        _ => {
            if stack.kind(-1) == LuaType::Table {
                stack.get_field(-1, "err");
            }
            let text = stack.bytes(-1).unwrap_or(b"ERR unknown error");
            discovery.error = Some(String::from_utf8_lossy(text).into_owned());
        }
    }
    0
}

fn note_out_of_memory() {
    with_running(|script| script.excess = script.excess.or(Some(Excess::Memory)));
}

/// Pushes two tables: the keys of the call, and its further arguments.
fn push_arguments(stack: Stack) {
    // SAFETY: no Lua code runs, and nothing else accesses the script, while it is in use.
    let script = unsafe { running() };
    let (args, found) = (script.call.args, script.found_keys);
    // The key count has already been validated.
    let keys = ringfort_store::canonical_int(args.at(2)).unwrap_or(0) as usize;
    let named = keys.saturating_sub(found.unwrap_or(0) as usize);
    for (from, to) in [(3, 3 + named), (3 + keys, args.len())] {
        stack.new_table(to - from, 0);
        for at in from..to {
            stack.push_bytes(args.at(at));
            stack.raw_set_index(-2, at - from + 1);
        }
    }
}

/// Sets KEYS and ARGV. They are nil for functions, which receive them as parameters.
fn set_globals(stack: Stack, globals: c_int, is_script: bool) {
    stack.raw_get_index(REGISTRY, globals as usize);
    match is_script {
        true => push_arguments(stack),
        false => (0..2).for_each(|_| stack.push_nil()),
    }
    stack.set_field(-3, "ARGV");
    stack.set_field(-2, "KEYS");
    stack.pop(1);
}

/// The error handler: converts any error to a table with its source location. Lua calls it before it unwinds the stack.
unsafe extern "C-unwind" fn explain(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls it with the error.
    let stack = unsafe { Stack::new(state) };
    if stack.kind(1) == LuaType::Table {
        // Use a new table: the raised one may be visible to later scripts.
        stack.new_table(0, 3);
        stack.get_field(1, "err");
        stack.set_field(-2, "err");
    } else {
        stack.new_table(0, 3);
        stack.push_bytes(b"ERR ");
        match stack.kind(1) {
            LuaType::String | LuaType::Number => stack.push_copy(1),
            _ => stack.push_bytes(stack.kind_name(1).as_bytes()),
        }
        // SAFETY: two strings are on top of the stack.
        unsafe { ffi::lua_concat(state, 2) };
        stack.set_field(-2, "err");
    }
    // SAFETY: Lua fills in the record whenever it reports that the level exists.
    unsafe {
        let mut place: ffi::lua_Debug = std::mem::zeroed();
        // Level 1 is the function that raised. Report the first location that is in the script.
        for level in 1..=2 {
            let is_there = ffi::lua_getstack(state, level, &mut place) != 0
                && ffi::lua_getinfo(state, c"Sl".as_ptr(), &mut place) != 0;
            if !is_there {
                break;
            }
            if CStr::from_ptr(place.what) != c"C" {
                stack.push_bytes(CStr::from_ptr(place.source).to_bytes());
                stack.set_field(-2, "source");
                stack.push_number(f64::from(place.currentline));
                stack.set_field(-2, "line");
                break;
            }
        }
    }
    1
}

/// Writes the error on top of the stack as [`explain`] has left it.
fn write_error(stack: Stack, step: &mut ProtectedCall) {
    // SAFETY: no Lua code runs, and nothing else accesses the script, while it is in use.
    let buffer = unsafe { text_buffer() };
    buffer.clear();
    if stack.kind(-1) != LuaType::Table {
        // The handler itself has failed.
        buffer.extend_from_slice(b"ERR ");
        buffer.extend_from_slice(stack.bytes(-1).unwrap_or(b"unknown error"));
        return replies::write_line(step.reply, b'-', buffer);
    }
    stack.get_field(-1, "err");
    buffer.extend_from_slice(stack.bytes(-1).unwrap_or(b"ERR unknown error"));
    let source = stack.get_field(-2, "source");
    let line = stack.get_field(-3, "line");
    if source == LuaType::String && line == LuaType::Number {
        buffer.extend_from_slice(b" script: ");
        buffer.extend_from_slice(step.name);
        buffer.extend_from_slice(b", on ");
        buffer.extend_from_slice(stack.bytes(-2).unwrap_or_default());
        buffer.push(b':');
        buffer.extend_from_slice(stack.bytes(-1).unwrap_or_default());
        buffer.push(b'.');
    }
    replies::write_line(step.reply, b'-', buffer);
}
