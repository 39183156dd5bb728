//! Function libraries: code that does nothing but register functions when it runs.
//!
//! The code runs when the library is loaded, to discover its functions. It runs again before each function call, so
//! that no call sees state that an earlier one left in the library's variables, which other replicas would not have.
//! Its environment is nearly empty, so it gives the same result each time.

use crate::scripting::lua::running::Loading;
use crate::state::functions::Function;
use std::ffi::c_int;

use super::globals::miss_all;
use super::running::{running, with_running};
use super::stack::{ffi, functions, LuaResult, LuaType, Raise, Stack, REGISTRY};
use super::{redis, sealed, ScriptFlags};

/// The maximum number of functions in a library.
const FUNCTIONS_MAX: usize = 4096;

/// The registry key of the globals that a library's code sees.
const GLOBALS: &str = "library";

/// The registry key of the requested function.
const CALLEE: &str = "callee";

/// Initializes a new state.
pub fn prepare(stack: Stack) {
    stack.new_table(0, 1);
    stack.new_table(0, 8);
    functions!(stack, "register_function" => register_function, "log" => log);
    redis::put_constants(stack, redis::LIBRARIES_TABLE);
    miss_all(stack);
    sealed::seal(stack);
    stack.set_field(-2, "redis");
    miss_all(stack);
    stack.set_field(REGISTRY, GLOBALS);
}

/// Runs a library's code. Returns the status of `pcall`, whose handler is at index 1; an error is left on top of the
/// stack. `globals` is the registry reference of the script globals.
pub fn register(stack: Stack, code: c_int, globals: c_int) -> c_int {
    stack.push_nil();
    stack.set_field(REGISTRY, CALLEE);
    stack.get_field(REGISTRY, GLOBALS);
    show_globals(stack);
    stack.raw_get_index(REGISTRY, code as usize);
    // SAFETY: the function and its handler are on the stack.
    let status = unsafe { ffi::lua_pcall(stack.state(), 0, 0, 1) };
    leave(stack, globals);
    status
}

/// Restores the script globals after a library's code has ended, normally or not.
pub fn leave(stack: Stack, globals: c_int) {
    stack.raw_get_index(REGISTRY, globals as usize);
    show_globals(stack);
}

/// Pops the table on top of the stack and makes it the globals of all code.
fn show_globals(stack: Stack) {
    stack.push_copy(ffi::LUA_GLOBALSINDEX);
    stack.get_metatable(-1);
    stack.push_copy(-3);
    stack.set_field(-2, "__index");
    stack.pop(3);
}

/// Pushes the requested function. Returns false if the library registered none with that name.
pub fn push_callee(stack: Stack) -> bool {
    stack.get_field(REGISTRY, CALLEE) == LuaType::Function
}

/// Whether a library or a function can have this name.
pub fn is_name(name: &[u8]) -> bool {
    let is_known = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    !name.is_empty() && name.iter().all(is_known)
}

/// The error for an invalid library or function name.
pub const NAME: &str = "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

// ---- what the code calls ---------------------------------------------------------------------------------

/// The arguments of `redis.register_function`. The callback is at 2.
#[derive(Default)]
struct Named<'a> {
    name: Option<&'a [u8]>,
    description: Option<&'a [u8]>,
    flags: ScriptFlags,
}

fn register_function(stack: Stack) -> LuaResult {
    if with_running(|script| script.loading.is_none()) {
        return Err(Raise::reply(
            "ERR redis.register_function can only be called on FUNCTION LOAD command",
        ));
    }
    let named = match stack.len() {
        1 => read_named(stack)?,
        2 => read_positional(stack)?,
        _ => {
            return Err(Raise::reply(
                "ERR wrong number of arguments to redis.register_function",
            ))
        }
    };
    let name = named.name.filter(|name| is_name(name));
    let name = name.and_then(|name| std::str::from_utf8(name).ok());
    let name = name.ok_or(Raise::reply(NAME))?;
    // SAFETY: no Lua code runs, and nothing else accesses the script, while it is in use.
    let running = unsafe { running() };
    match &mut running.loading {
        Some(Loading::All(functions)) => note(functions, name, &named)?,
        Some(Loading::One(wanted)) if *wanted == name => {
            running.is_read_only |= named.flags.has(ScriptFlags::NO_WRITES);
            stack.push_copy(2);
            stack.set_field(REGISTRY, CALLEE);
        }
        _ => {}
    }
    Ok(0)
}

fn note(functions: &mut Vec<Function>, name: &str, named: &Named) -> Result<(), Raise> {
    if functions.iter().any(|known| known.name == name) {
        return Err(Raise::reply("ERR Function already exists in the library"));
    }
    if functions.len() >= FUNCTIONS_MAX {
        return Err(Raise::reply(format!(
            "ERR a library may have {FUNCTIONS_MAX} functions at most"
        )));
    }
    functions.push(Function {
        name: name.into(),
        description: named.description.map(<[u8]>::to_vec),
        flags: named.flags.and(ScriptFlags::DECLARED),
    });
    Ok(())
}

/// A string, or a number as text.
fn text_at<'a>(stack: Stack<'a>, at: c_int) -> Option<&'a [u8]> {
    match stack.kind(at) {
        LuaType::String | LuaType::Number => stack.bytes(at),
        _ => None,
    }
}

fn read_positional(stack: Stack) -> Result<Named, Raise> {
    let Some(name) = text_at(stack, 1) else {
        return Err(Raise::reply(
            "ERR first argument to redis.register_function must be a string",
        ));
    };
    if stack.kind(2) != LuaType::Function {
        return Err(Raise::reply(
            "ERR second argument to redis.register_function must be a function",
        ));
    }
    Ok(Named {
        name: Some(name),
        ..Named::default()
    })
}

fn read_named(stack: Stack) -> Result<Named, Raise> {
    if stack.kind(1) != LuaType::Table {
        return Err(Raise::reply("ERR calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments)."));
    }
    let mut named = Named::default();
    stack.push_nil(); // 2: the callback
    stack.push_nil(); // 3: the name of an argument; its value is pushed at 4
    while stack.next(1) {
        let key = match stack.kind(3) {
            LuaType::String => stack.bytes(3).unwrap_or_default(),
            // No argument has a numeric name, and converting the key to a string would break the iteration.
            LuaType::Number => b"",
            _ => {
                return Err(Raise::reply(
                    "ERR named argument key given to redis.register_function is not a string",
                ))
            }
        };
        read_argument(stack, key, &mut named)?;
        stack.set_len(3);
    }
    if named.name.is_none() {
        return Err(Raise::reply(
            "ERR redis.register_function must get a function name argument",
        ));
    }
    if stack.kind(2) != LuaType::Function {
        return Err(Raise::reply(
            "ERR redis.register_function must get a callback argument",
        ));
    }
    Ok(named)
}

/// Reads the argument `key`, whose value is on top of the stack.
fn read_argument<'a>(stack: Stack<'a>, key: &[u8], named: &mut Named<'a>) -> Result<(), Raise> {
    let is = |name: &str| key.eq_ignore_ascii_case(name.as_bytes());
    let wrong = if is("function_name") {
        named.name = text_at(stack, 4);
        let text = "ERR function_name argument given to redis.register_function must be a string";
        named.name.is_none().then_some(text)
    } else if is("description") {
        named.description = text_at(stack, 4);
        let text = "ERR description argument given to redis.register_function must be a string";
        named.description.is_none().then_some(text)
    } else if is("callback") {
        stack.push_copy(4);
        stack.replace(2);
        let text = "ERR callback argument given to redis.register_function must be a function";
        (stack.kind(2) != LuaType::Function).then_some(text)
    } else if !is("flags") {
        Some("ERR unknown argument given to redis.register_function")
    } else if stack.kind(4) != LuaType::Table {
        Some("ERR flags argument to redis.register_function must be a table representing function flags")
    } else {
        let flags = read_flags(stack);
        named.flags = flags.unwrap_or_default();
        flags.is_none().then_some("ERR unknown flag given")
    };
    wrong.map_or(Ok(()), |text| Err(Raise::reply(text)))
}

/// The flags listed in the table on top of the stack; `None` if one is unknown.
fn read_flags(stack: Stack) -> Option<ScriptFlags> {
    let mut flags = ScriptFlags::default();
    for index in 1.. {
        stack.raw_get_index(4, index);
        if stack.kind(-1) == LuaType::Nil {
            break;
        }
        flags = flags.and(ScriptFlags::named_in_any_case(text_at(stack, -1)?)?);
        stack.pop(1);
    }
    Some(flags)
}

/// A library's log messages are written only once, when it is loaded.
fn log(stack: Stack) -> LuaResult {
    match with_running(|script| matches!(script.loading, Some(Loading::One(_)))) {
        true => Ok(0),
        false => redis::log(stack),
    }
}
