//! A wrapper around the Lua stack for library functions. Errors are raised in one place.
//!
//! Lua raises errors, including out-of-memory errors, with a long jump past any Rust frames in between. To avoid leaks,
//! a library function holds nothing that needs dropping while it pushes values or raises; variable-length text is
//! stored in the buffers of [`super::RunningScript`]. Our own errors are returned as [`Raise`], and [`enter`] raises
//! them once everything is dropped.
//!
//! The garbage collector runs only between instructions (`super::limits`), never inside a library function, so bytes
//! read from the stack stay valid until the function returns.

use std::borrow::Cow;
use std::ffi::{c_int, CStr};
use std::marker::PhantomData;

pub use mlua_sys as ffi;

use ffi::lua_State;

/// The result of a library function: the number of return values on top of the stack.
pub type LuaResult = Result<c_int, Raise>;

/// An error that a library function raises.
#[derive(Debug, PartialEq, Eq)]
pub enum Raise {
    /// A message, prefixed with the source location.
    Placed(Cow<'static, str>),
    /// A message without a location.
    Plain(Cow<'static, str>),
    /// An invalid argument: its 1-based number and the reason.
    Argument(c_int, Cow<'static, str>),
    /// An error in the style of the `redis` library: a table with the message in `err`.
    Reply(Cow<'static, str>),
    /// The value on top of the stack.
    Top,
}

impl Raise {
    pub fn placed(text: impl Into<Cow<'static, str>>) -> Self {
        Raise::Placed(text.into())
    }

    pub fn reply(text: impl Into<Cow<'static, str>>) -> Self {
        Raise::Reply(text.into())
    }
}

/// The type of a value, in the order of Lua's type codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LuaType {
    /// No value: an index past the last argument.
    None,
    Nil,
    Boolean,
    LightUserData,
    Number,
    String,
    Table,
    Function,
    UserData,
    Thread,
}

/// The stack of one call from Lua.
#[derive(Clone, Copy)]
pub struct Stack<'a> {
    state: *mut lua_State,
    call: PhantomData<&'a ()>,
}

/// The pseudo-index of the registry, which scripts cannot access.
pub const REGISTRY: c_int = ffi::LUA_REGISTRYINDEX;

/// Runs a library function for Lua.
///
/// # Safety
/// `state` must be the state that Lua passed to the current call.
pub unsafe fn enter(state: *mut lua_State, function: fn(Stack) -> LuaResult) -> c_int {
    // SAFETY: as the caller promises.
    let stack = unsafe { Stack::new(state) };
    let paid = super::limits::spend_on_arguments(stack);
    let argument = match paid.and_then(|()| function(stack)) {
        Ok(results) => return results,
        Err(raise) => stack.push_error(raise),
    };
    // SAFETY: the error is on top of the stack, and nothing here needs dropping.
    unsafe {
        match argument {
            None => ffi::lua_error(state),
            Some(number) => ffi::luaL_argerror(state, number, ffi::lua_tostring(state, -1)),
        }
    }
}

/// Puts functions into the table on top of the stack: `functions!(stack, "name" => function, ..)`.
macro_rules! functions {
    ($stack:expr, $($name:literal => $function:path),* $(,)?) => {$({
        unsafe extern "C-unwind" fn entry(state: *mut $crate::scripting::lua::stack::ffi::lua_State) -> std::ffi::c_int {
            // SAFETY: Lua calls it.
            unsafe { $crate::scripting::lua::stack::enter(state, $function) }
        }
        $stack.push_bytes($name.as_bytes());
        $stack.push_function(entry, 0);
        $stack.raw_set(-3);
    })*};
}
pub(super) use functions;

// Lua's C API does not check its arguments. The methods below are sound only under its rules, which
// the library functions of this module's parent, their only callers, follow: an index is valid, a
// value has the type that a raw operation expects, and `has_room` precedes deep pushes.
impl<'a> Stack<'a> {
    /// False if the running library function was called as a statement, so that Lua drops its results.
    pub fn are_results_used(self) -> bool {
        extern "C" {
            /// In `determinism.h`.
            fn ringfort_lua_wanted_results(state: *mut lua_State) -> c_int;
        }
        // SAFETY: it only reads the current call of an open state.
        unsafe { ringfort_lua_wanted_results(self.state) != 0 }
    }

    /// # Safety
    /// `state` must be open, and no other code may use it while the result is alive.
    pub unsafe fn new(state: *mut lua_State) -> Self {
        Self {
            state,
            call: PhantomData,
        }
    }

    pub fn state(self) -> *mut lua_State {
        self.state
    }

    /// The number of values on the stack. On entry to a library function, this is its number of arguments.
    pub fn len(self) -> c_int {
        // SAFETY: the state is open.
        unsafe { ffi::lua_gettop(self.state) }
    }

    pub fn set_len(self, len: c_int) {
        // SAFETY: the state is open, and the new length is within the stack's capacity.
        unsafe { ffi::lua_settop(self.state, len) }
    }

    pub fn pop(self, count: c_int) {
        self.set_len(-count - 1);
    }

    /// Reserves space for `count` more values; returns false if that fails.
    pub fn has_room(self, count: c_int) -> bool {
        // SAFETY: the state is open.
        unsafe { ffi::lua_checkstack(self.state, count) != 0 }
    }

    pub fn kind(self, at: c_int) -> LuaType {
        // SAFETY: the state is open, and an index above the top reads as no value.
        match unsafe { ffi::lua_type(self.state, at) } {
            ffi::LUA_TNIL => LuaType::Nil,
            ffi::LUA_TBOOLEAN => LuaType::Boolean,
            ffi::LUA_TLIGHTUSERDATA => LuaType::LightUserData,
            ffi::LUA_TNUMBER => LuaType::Number,
            ffi::LUA_TSTRING => LuaType::String,
            ffi::LUA_TTABLE => LuaType::Table,
            ffi::LUA_TFUNCTION => LuaType::Function,
            ffi::LUA_TUSERDATA => LuaType::UserData,
            ffi::LUA_TTHREAD => LuaType::Thread,
            _ => LuaType::None,
        }
    }

    /// The name of the value's type, as `type` gives it.
    pub fn kind_name(self, at: c_int) -> &'static str {
        // SAFETY: the state is open, and Lua's type names are static C strings.
        let name =
            unsafe { CStr::from_ptr(ffi::lua_typename(self.state, ffi::lua_type(self.state, at))) };
        name.to_str().unwrap_or("value")
    }

    // ---- reading -------------------------------------------------------------------------------------

    /// The bytes of a string. A number is converted to a string in place.
    pub fn bytes(self, at: c_int) -> Option<&'a [u8]> {
        let mut len = 0;
        // SAFETY: the state is open, and an index above the top reads as no value.
        let start = unsafe { ffi::lua_tolstring(self.state, at, &mut len) };
        // SAFETY: Lua returns `len` bytes, which stay valid; see the top of this file.
        (!start.is_null()).then(|| unsafe { std::slice::from_raw_parts(start.cast(), len) })
    }

    /// The value as a number, including a string that Lua can convert to one.
    pub fn number(self, at: c_int) -> Option<f64> {
        // SAFETY: the state is open, and an index above the top reads as no value.
        let is_number = unsafe { ffi::lua_isnumber(self.state, at) } != 0;
        // SAFETY: the state is open, and an index above the top reads as no value.
        is_number.then(|| unsafe { ffi::lua_tonumber(self.state, at) })
    }

    /// Everything is true but `nil` and `false`.
    pub fn truth(self, at: c_int) -> bool {
        // SAFETY: the state is open, and an index above the top reads as no value.
        unsafe { ffi::lua_toboolean(self.state, at) != 0 }
    }

    /// The address of a table, function, thread or userdata. Only for comparisons: never expose it to scripts.
    pub fn address(self, at: c_int) -> *const std::ffi::c_void {
        // SAFETY: the state is open, and an index above the top reads as no value.
        unsafe { ffi::lua_topointer(self.state, at) }
    }

    /// The length of a table or string, without metamethods.
    pub fn raw_len(self, at: c_int) -> usize {
        // SAFETY: the state is open, and an index above the top reads as no value.
        unsafe { ffi::lua_objlen(self.state, at) }
    }

    /// Argument `number` as a string, raising like Lua's standard libraries. The caller must hold nothing that needs
    /// dropping.
    pub fn check_bytes(self, number: c_int) -> &'a [u8] {
        let mut len = 0;
        // SAFETY: as in `bytes`.
        unsafe {
            let start = ffi::luaL_checklstring(self.state, number, &mut len);
            std::slice::from_raw_parts(start.cast(), len)
        }
    }

    /// Argument `number` as a number; as [`Stack::check_bytes`].
    pub fn check_number(self, number: c_int) -> f64 {
        // SAFETY: the state is open, and the caller holds nothing that an error would leak.
        unsafe { ffi::luaL_checknumber(self.state, number) }
    }

    /// Argument `number` as an integer, or `default` if it is missing. Raises like [`Stack::check_bytes`].
    pub fn integer_or(self, number: c_int, default: i64) -> i64 {
        match self.kind(number) {
            LuaType::None | LuaType::Nil => default,
            _ => self.check_number(number) as i64,
        }
    }

    /// Raises unless argument `number` is a table.
    pub fn check_table(self, number: c_int) {
        // SAFETY: the state is open, and the caller holds nothing that an error would leak.
        unsafe { ffi::luaL_checktype(self.state, number, ffi::LUA_TTABLE) }
    }

    /// Raises if argument `number` is missing.
    pub fn check_any(self, number: c_int) {
        // SAFETY: the state is open, and the caller holds nothing that an error would leak.
        unsafe { ffi::luaL_checkany(self.state, number) }
    }

    // ---- pushing -------------------------------------------------------------------------------------

    pub fn push_nil(self) {
        // SAFETY: the state is open, and the stack has room for one value.
        unsafe { ffi::lua_pushnil(self.state) }
    }

    pub fn push_bool(self, value: bool) {
        // SAFETY: the state is open, and the stack has room for one value.
        unsafe { ffi::lua_pushboolean(self.state, value.into()) }
    }

    pub fn push_number(self, value: f64) {
        // SAFETY: the state is open, and the stack has room for one value.
        unsafe { ffi::lua_pushnumber(self.state, value) }
    }

    pub fn push_bytes(self, bytes: &[u8]) {
        // SAFETY: the state is open, and the stack has room for one value. Lua copies the bytes.
        unsafe { ffi::lua_pushlstring_(self.state, bytes.as_ptr().cast(), bytes.len()) }
    }

    /// Pushes JSON's null, which is represented as a null pointer.
    pub fn push_null(self) {
        // SAFETY: the state is open, and the stack has room for one value.
        unsafe { ffi::lua_pushlightuserdata(self.state, std::ptr::null_mut()) }
    }

    /// A copy of the value at `at`.
    pub fn push_copy(self, at: c_int) {
        // SAFETY: the state is open, `at` is valid, and the stack has room for one value.
        unsafe { ffi::lua_pushvalue(self.state, at) }
    }

    /// Pushes a closure, popping the top `kept` values as its upvalues.
    pub fn push_function(self, function: ffi::lua_CFunction, kept: c_int) {
        // SAFETY: the state is open, and the caller has pushed `kept` values.
        unsafe { ffi::lua_pushcclosure(self.state, function, kept) }
    }

    /// Pushes an empty table with capacity for this many elements and fields.
    pub fn new_table(self, elements: usize, fields: usize) {
        /// Caps the preallocation, since the lengths may come from untrusted input.
        const ROOM_MAX: usize = 1 << 16;
        let room = |count: usize| count.min(ROOM_MAX) as c_int;
        // SAFETY: the state is open, and the stack has room for one value.
        unsafe { ffi::lua_createtable(self.state, room(elements), room(fields)) }
    }

    /// Moves the top value to index `at`, shifting the values above it up.
    pub fn insert(self, at: c_int) {
        // SAFETY: the state is open, and `at` is a valid index of a non-empty stack.
        unsafe { ffi::lua_insert(self.state, at) }
    }

    /// Pops the top value and stores it at index `at`.
    pub fn replace(self, at: c_int) {
        // SAFETY: the state is open, and `at` is a valid index of a non-empty stack.
        unsafe { ffi::lua_replace(self.state, at) }
    }

    // ---- tables --------------------------------------------------------------------------------------

    /// Pops a value and stores it as an element of the table at `at`.
    pub fn raw_set_index(self, at: c_int, index: usize) {
        // SAFETY: the state is open, `at` is a table, and the value is on top.
        unsafe { ffi::lua_rawseti_(self.state, at, index as c_int) }
    }

    /// Pops a value and the key below it, and sets that field of the table at `at`.
    pub fn raw_set(self, at: c_int) {
        // SAFETY: the state is open, `at` is a table, and the key and the value are on top.
        unsafe { ffi::lua_rawset(self.state, at) }
    }

    /// Pops a value and stores it as a field of the table at `at`.
    pub fn set_field(self, at: c_int, name: &str) {
        let at = self.absolute(at);
        self.push_bytes(name.as_bytes());
        self.insert(-2);
        self.raw_set(at);
    }

    /// Pushes an element of the table at `at`.
    pub fn raw_get_index(self, at: c_int, index: usize) {
        // SAFETY: the state is open, `at` is a table, and the stack has room for one value.
        unsafe { ffi::lua_rawgeti_(self.state, at, index as c_int) }
    }

    /// Replaces the key on top with its value in the table at `at`.
    pub fn raw_get(self, at: c_int) {
        // SAFETY: the state is open, `at` is a table, and the key is on top.
        unsafe { ffi::lua_rawget_(self.state, at) }
    }

    /// Like [`Stack::raw_get`], with metamethods. The caller must hold nothing that needs dropping.
    pub fn get(self, at: c_int) {
        // SAFETY: the state is open, `at` is valid, and the key is on top.
        unsafe { ffi::lua_gettable_(self.state, at) }
    }

    /// Pushes a field of the table at `at`, and returns its type.
    pub fn get_field(self, at: c_int, name: &str) -> LuaType {
        let at = self.absolute(at);
        self.push_bytes(name.as_bytes());
        self.raw_get(at);
        self.kind(-1)
    }

    /// Replaces the key on top with the next key and its value. At the end, pops the key and returns false.
    pub fn next(self, at: c_int) -> bool {
        // SAFETY: the state is open, `at` is a table, the key is on top, and one more value fits.
        unsafe { ffi::lua_next(self.state, at) != 0 }
    }

    /// Pops a table and makes it the metatable of the value at `at`.
    pub fn set_metatable(self, at: c_int) {
        // SAFETY: the state is open, `at` is valid, and a table or nil is on top.
        unsafe { ffi::lua_setmetatable(self.state, at) };
    }

    /// Pushes the metatable of the value at `at`, if it has one.
    pub fn get_metatable(self, at: c_int) -> bool {
        // SAFETY: the state is open, `at` is valid, and the stack has room for one value.
        unsafe { ffi::lua_getmetatable(self.state, at) != 0 }
    }

    /// Calls the function below the top `arguments` values, popping it and them. Errors propagate, so the caller must
    /// hold nothing that needs dropping.
    pub fn call(self, arguments: c_int, results: c_int) {
        // SAFETY: the state is open, and the caller has pushed the function and its arguments.
        unsafe { ffi::lua_call(self.state, arguments, results) }
    }

    /// Like [`Stack::call`], but protected and with all results. On failure, leaves the error instead and returns
    /// false. Reserves space for one more value.
    pub fn try_call(self, arguments: c_int, handler: c_int) -> bool {
        // SAFETY: the state is open, and the caller has pushed the function and its arguments.
        let status = unsafe { ffi::lua_pcall(self.state, arguments, ffi::LUA_MULTRET, handler) };
        self.has_room(1) && status == ffi::LUA_OK
    }

    /// Converts an index to an absolute one, which stays valid as the stack grows.
    pub fn absolute(self, at: c_int) -> c_int {
        match at {
            REGISTRY..0 if at > REGISTRY => self.len() + at + 1,
            _ => at,
        }
    }

    /// The pseudo-index of an upvalue.
    pub const fn kept(number: c_int) -> c_int {
        ffi::lua_upvalueindex(number)
    }

    /// Pushes an error. Returns the number of the offending argument, if there is one.
    fn push_error(self, raise: Raise) -> Option<c_int> {
        /// The maximum number of stack slots needed to build an error.
        const VALUES: c_int = 8;
        if raise != Raise::Top && !self.has_room(VALUES) {
            self.set_len(0);
        }
        match raise {
            Raise::Placed(text) => {
                // SAFETY: the state is open.
                unsafe { ffi::luaL_where(self.state, 1) };
                self.push_bytes(text.as_bytes());
                // SAFETY: the state is open, and two strings were just pushed.
                unsafe { ffi::lua_concat(self.state, 2) };
            }
            Raise::Argument(number, text) => {
                self.push_bytes(text.as_bytes());
                return Some(number);
            }
            Raise::Plain(text) => self.push_bytes(text.as_bytes()),
            Raise::Reply(text) => self.push_error_reply(text.as_bytes()),
            Raise::Top => {}
        }
        None
    }

    /// Pushes an error reply as a table, as `redis.pcall` returns it.
    pub fn push_error_reply(self, text: &[u8]) {
        self.new_table(0, 2);
        self.push_bytes(text);
        self.set_field(-2, "err");
        self.push_bool(true);
        self.set_field(-2, "ignore_error_stats_update");
    }
}
