//! Read-only tables, for the globals and the libraries. Otherwise a script could leave state for the next one, and only
//! on this replica.
//!
//! A sealed table is an empty proxy. Its metatable forwards reads to the real table, which scripts can never obtain.

use super::stack::{functions, LuaResult, LuaType, Raise, Stack, REGISTRY};

const READ_ONLY: &str = "Attempt to modify a readonly table";

/// The registry key of the map from sealed tables to real ones.
const REAL: &str = "sealed";

/// Initializes the registry entry.
pub fn prepare(stack: Stack) {
    stack.new_table(0, 32);
    stack.set_field(REGISTRY, REAL);
}

/// Replaces the table on top of the stack with a sealed proxy.
pub fn seal(stack: Stack) {
    stack.new_table(0, 0); // real, sealed
    stack.get_field(REGISTRY, REAL);
    stack.push_copy(-2);
    stack.push_copy(-4);
    stack.raw_set(-3);
    stack.pop(1);
    stack.new_table(0, 3);
    stack.push_copy(-3);
    stack.set_field(-2, "__index"); // real, sealed, metatable
    functions!(stack, "__newindex" => refuse);
    // Make `getmetatable` return a sealed table too.
    stack.push_copy(-2);
    stack.set_field(-2, "__metatable");
    stack.set_metatable(-2);
    stack.replace(-2);
}

fn refuse(_: Stack) -> LuaResult {
    Err(Raise::placed(READ_ONLY))
}

/// Replaces the sealed table on top of the stack with the real one. Returns false if the value is not sealed.
pub fn unseal(stack: Stack) -> bool {
    if stack.kind(-1) != LuaType::Table || !stack.get_metatable(-1) {
        return false;
    }
    stack.pop(1);
    stack.get_field(REGISTRY, REAL);
    stack.push_copy(-2);
    stack.raw_get(-2); // table, all, real
    let is_sealed = stack.kind(-1) == LuaType::Table;
    if is_sealed {
        stack.replace(-3);
        stack.pop(1);
    } else {
        stack.pop(2);
    }
    is_sealed
}

/// Raises an error if the argument at `at` is read-only.
pub fn check_open(stack: Stack, at: i32) -> Result<(), Raise> {
    if !stack.get_metatable(at) {
        return Ok(());
    }
    stack.pop(1);
    stack.push_copy(at);
    let is_sealed = unseal(stack);
    stack.pop(1);
    match is_sealed {
        true => Err(Raise::Plain(READ_ONLY.into())),
        false => Ok(()),
    }
}
