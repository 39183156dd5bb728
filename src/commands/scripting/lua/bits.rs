//! The `bit` library: operations on 32-bit integers, with signed results.

use std::ffi::c_int;

use super::stack::{functions, LuaResult, LuaType, Stack};

/// Pushes the table.
pub fn push(stack: Stack) {
    stack.new_table(0, 12);
    functions!(stack,
        "tobit" => tobit,
        "bnot" => bnot,
        "band" => band,
        "bor" => bor,
        "bxor" => bxor,
        "lshift" => lshift,
        "rshift" => rshift,
        "arshift" => arshift,
        "rol" => rol,
        "ror" => ror,
        "bswap" => bswap,
        "tohex" => tohex,
    );
}

/// Converts a number to 32 bits: rounds to the nearest integer, ties to even, and truncates.
fn bits(stack: Stack, at: c_int) -> u32 {
    /// Adding this to a number of up to 51 bits leaves the integer in the low bits of the mantissa.
    const ALIGNING: f64 = 6_755_399_441_055_744.0;
    (stack.check_number(at) + ALIGNING).to_bits() as u32
}

fn give(stack: Stack, bits: u32) -> LuaResult {
    stack.push_number(f64::from(bits as i32));
    Ok(1)
}

fn tobit(stack: Stack) -> LuaResult {
    give(stack, bits(stack, 1))
}

fn bnot(stack: Stack) -> LuaResult {
    give(stack, !bits(stack, 1))
}

fn fold(stack: Stack, join: fn(u32, u32) -> u32) -> LuaResult {
    let first = bits(stack, 1);
    let all = (2..=stack.len()).fold(first, |all, at| join(all, bits(stack, at)));
    give(stack, all)
}

fn band(stack: Stack) -> LuaResult {
    fold(stack, |a, b| a & b)
}

fn bor(stack: Stack) -> LuaResult {
    fold(stack, |a, b| a | b)
}

fn bxor(stack: Stack) -> LuaResult {
    fold(stack, |a, b| a ^ b)
}

/// Shifts by the lowest five bits of the second argument.
fn shift(stack: Stack, shift: fn(u32, u32) -> u32) -> LuaResult {
    let value = bits(stack, 1);
    give(stack, shift(value, bits(stack, 2) & 31))
}

fn lshift(stack: Stack) -> LuaResult {
    shift(stack, |value, by| value << by)
}

fn rshift(stack: Stack) -> LuaResult {
    shift(stack, |value, by| value >> by)
}

fn arshift(stack: Stack) -> LuaResult {
    shift(stack, |value, by| (value as i32 >> by) as u32)
}

fn rol(stack: Stack) -> LuaResult {
    shift(stack, u32::rotate_left)
}

fn ror(stack: Stack) -> LuaResult {
    shift(stack, u32::rotate_right)
}

fn bswap(stack: Stack) -> LuaResult {
    give(stack, bits(stack, 1).swap_bytes())
}

/// Formats the low hexadecimal digits. The second argument gives their number, and selects upper case if it is
/// negative.
fn tohex(stack: Stack) -> LuaResult {
    let value = bits(stack, 1);
    let wanted = match stack.kind(2) {
        LuaType::None => 8,
        _ => bits(stack, 2) as i32,
    };
    let digits = wanted.unsigned_abs().min(8) as usize;
    let letters: &[u8; 16] = match wanted < 0 {
        true => b"0123456789ABCDEF",
        false => b"0123456789abcdef",
    };
    let mut text = [0u8; 8];
    for (place, letter) in text.iter_mut().rev().enumerate() {
        *letter = letters[(value >> (4 * place) & 15) as usize];
    }
    stack.push_bytes(&text[8 - digits..]);
    Ok(1)
}
