//! The pattern functions of `string`: find, match, gmatch and gsub. The rest of that table is Lua's own.

use std::ffi::c_int;
use std::mem::MaybeUninit;

use super::limits::{charge, spend};
use super::pattern::{Extent, Matcher, PatternCapture, EXHAUSTED};
use super::running::with_budget;
use super::stack::{enter, ffi, functions, LuaResult, LuaType, Raise, Stack};

/// Puts the functions into the table on top of the stack.
pub fn put(stack: Stack) {
    functions!(stack,
        "find" => find,
        "match" => match_once,
        "gmatch" => gmatch,
        "gfind" => gmatch,
        "gsub" => gsub,
    );
}

/// Matches at `at`, charging each step to the script's instruction budget.
fn match_at(matcher: &mut Matcher, at: usize) -> Result<Option<usize>, Raise> {
    matcher.steps = with_budget(|budget, _, _, _| budget.left);
    matcher.may_go_on = may_go_on;
    let matched = matcher.match_at(at);
    with_budget(|budget, _, _, _| budget.left = matcher.steps);
    match matched {
        Ok(end) => Ok(end),
        Err(EXHAUSTED) => {
            spend(0)?;
            Ok(None)
        }
        Err(fault) => Err(Raise::placed(fault)),
    }
}

/// Lets a script be stopped in the middle of a match.
fn may_go_on(steps_left: i64) -> bool {
    with_budget(|budget, _, _, _| budget.left = steps_left);
    charge(0).is_none()
}

/// The first match from `from` on.
fn search(
    matcher: &mut Matcher,
    from: usize,
    len: usize,
    is_bound: bool,
) -> Result<Option<(usize, usize)>, Raise> {
    for start in from..=len {
        if let Some(end) = match_at(matcher, start)? {
            return Ok(Some((start, end)));
        }
        if is_bound {
            break;
        }
    }
    Ok(None)
}

/// The pattern without its `^` anchor, and whether it had one.
fn unbound(pattern: &[u8]) -> (&[u8], bool) {
    match pattern {
        [b'^', rest @ ..] => (rest, true),
        _ => (pattern, false),
    }
}

/// The start offset, from argument 3. A negative value counts from the end.
fn beginning(stack: Stack, len: usize) -> usize {
    let at = match stack.integer_or(3, 1) {
        at if at < 0 => at + len as i64 + 1,
        at => at,
    };
    (at.max(1) as usize - 1).min(len)
}

fn find(stack: Stack) -> LuaResult {
    let (text, pattern) = (stack.check_bytes(1), stack.check_bytes(2));
    let from = beginning(stack, text.len());
    let is_plain = stack.truth(4) || !pattern.iter().any(|sign| b"^$*+?.([%-".contains(sign));
    if is_plain {
        spend(text.len() as i64 / 16)?;
        let Some(at) = memchr::memmem::find(&text[from..], pattern) else {
            stack.push_nil();
            return Ok(1);
        };
        stack.push_number((from + at + 1) as f64);
        stack.push_number((from + at + pattern.len()) as f64);
        return Ok(2);
    }
    let (pattern, is_bound) = unbound(pattern);
    let mut matcher = Matcher::new(text, pattern, 0);
    let Some((start, end)) = search(&mut matcher, from, text.len(), is_bound)? else {
        stack.push_nil();
        return Ok(1);
    };
    stack.push_number((start + 1) as f64);
    stack.push_number(end as f64);
    let captures = push_captures(stack, text, &matcher, None)?;
    Ok(2 + captures)
}

fn match_once(stack: Stack) -> LuaResult {
    let (text, pattern) = (stack.check_bytes(1), stack.check_bytes(2));
    let from = beginning(stack, text.len());
    let (pattern, is_bound) = unbound(pattern);
    let mut matcher = Matcher::new(text, pattern, 0);
    match search(&mut matcher, from, text.len(), is_bound)? {
        Some(found) => push_captures(stack, text, &matcher, Some(found)),
        None => {
            stack.push_nil();
            Ok(1)
        }
    }
}

/// Pushes all captures, or `whole` if there are none.
fn push_captures(
    stack: Stack,
    text: &[u8],
    matcher: &Matcher,
    whole: Option<(usize, usize)>,
) -> LuaResult {
    let captures = matcher.captures();
    if let (true, Some((start, end))) = (captures.is_empty(), whole) {
        stack.push_bytes(&text[start..end]);
        return Ok(1);
    }
    if !stack.has_room(captures.len() as c_int + 2) {
        return Err(Raise::placed("stack overflow (too many captures)"));
    }
    for capture in captures {
        push_capture(stack, text, *capture)?;
    }
    Ok(captures.len() as c_int)
}

fn push_capture(stack: Stack, text: &[u8], capture: PatternCapture) -> Result<(), Raise> {
    match capture.extent {
        Extent::Unfinished => return Err(Raise::placed("unfinished capture")),
        Extent::Position => stack.push_number((capture.start + 1) as f64),
        Extent::Len(len) => stack.push_bytes(&text[capture.start..capture.start + len]),
    }
    Ok(())
}

/// Returns an iterator whose upvalues are the text, the pattern and the next position.
fn gmatch(stack: Stack) -> LuaResult {
    unsafe extern "C-unwind" fn entry(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua calls it.
        unsafe { enter(state, next_match) }
    }
    stack.check_bytes(1);
    stack.check_bytes(2);
    stack.set_len(2);
    stack.push_number(0.0);
    stack.push_function(entry, 3);
    Ok(1)
}

fn next_match(stack: Stack) -> LuaResult {
    let kept = |number| stack.bytes(Stack::kept(number)).unwrap_or_default();
    let (text, pattern) = (kept(1), kept(2));
    let from = stack.number(Stack::kept(3)).unwrap_or(0.0) as usize;
    let mut matcher = Matcher::new(text, pattern, 0);
    let Some((start, end)) = search(&mut matcher, from, text.len(), false)? else {
        return Ok(0);
    };
    // After an empty match, continue at the next byte.
    let next = end + usize::from(end == start);
    stack.push_number(next as f64);
    stack.replace(Stack::kept(3));
    push_captures(stack, text, &matcher, Some((start, end)))
}

/// A string buffer on the Lua stack. A replacement function may raise, which would leak a buffer owned by Rust.
struct Growing(MaybeUninit<ffi::luaL_Buffer>);

impl Growing {
    fn begin(&mut self, stack: Stack) {
        // SAFETY: the buffer is initialized here and is not moved afterwards.
        unsafe { ffi::luaL_buffinit(stack.state(), self.0.as_mut_ptr()) }
    }

    fn add(&mut self, bytes: &[u8]) {
        // SAFETY: `begin` was called.
        unsafe { ffi::luaL_addlstring(self.0.as_mut_ptr(), bytes.as_ptr().cast(), bytes.len()) }
    }

    /// Pops the value on top of the stack and appends it.
    fn add_value(&mut self) {
        // SAFETY: `begin` was called.
        unsafe { ffi::luaL_addvalue(self.0.as_mut_ptr()) }
    }

    fn push(&mut self) {
        // SAFETY: `begin` was called.
        unsafe { ffi::luaL_pushresult(self.0.as_mut_ptr()) }
    }
}

fn gsub(stack: Stack) -> LuaResult {
    let (text, pattern) = (stack.check_bytes(1), stack.check_bytes(2));
    let count_max = stack.integer_or(4, text.len() as i64 + 1);
    let kind = stack.kind(3);
    if !matches!(
        kind,
        LuaType::Number | LuaType::String | LuaType::Table | LuaType::Function
    ) {
        let why = "string/function/table expected";
        return Err(Raise::Argument(3, why.into()));
    }
    let (pattern, is_bound) = unbound(pattern);
    let mut matcher = Matcher::new(text, pattern, 0);
    let mut out = Growing(MaybeUninit::uninit());
    out.begin(stack);
    let (mut at, mut count) = (0, 0);
    while count < count_max {
        let matched = match_at(&mut matcher, at)?;
        if let Some(end) = matched {
            count += 1;
            replace(stack, text, &matcher, (at, end), kind, &mut out)?;
        }
        match matched.filter(|end| *end > at) {
            Some(end) => at = end,
            None if at < text.len() => {
                out.add(&text[at..=at]);
                at += 1;
            }
            None => break,
        }
        if is_bound {
            break;
        }
    }
    out.add(&text[at..]);
    out.push();
    stack.push_number(count as f64);
    Ok(2)
}

/// Appends the replacement for a match, as given by argument 3.
fn replace(
    stack: Stack,
    text: &[u8],
    matcher: &Matcher,
    found: (usize, usize),
    kind: LuaType,
    out: &mut Growing,
) -> Result<(), Raise> {
    match kind {
        LuaType::Function => {
            stack.push_copy(3);
            let captures = push_captures(stack, text, matcher, Some(found))?;
            stack.call(captures, 1);
        }
        LuaType::Table => {
            match matcher.captures().first() {
                Some(first) => push_capture(stack, text, *first)?,
                None => stack.push_bytes(&text[found.0..found.1]),
            }
            stack.get(3);
        }
        _ => return fill_in(stack, text, matcher, found, out),
    }
    if !stack.truth(-1) {
        // Keep the original text.
        stack.pop(1);
        stack.push_bytes(&text[found.0..found.1]);
    } else if !matches!(stack.kind(-1), LuaType::String | LuaType::Number) {
        let kind = stack.kind_name(-1);
        let text = format!("invalid replacement value (a {kind})");
        return Err(Raise::placed(text));
    }
    out.add_value();
    Ok(())
}

/// Appends the string in argument 3, substituting captures for `%1` and so on.
fn fill_in(
    stack: Stack,
    text: &[u8],
    matcher: &Matcher,
    (start, end): (usize, usize),
    out: &mut Growing,
) -> Result<(), Raise> {
    let mut rest = stack.bytes(3).unwrap_or_default();
    while let Some(at) = memchr::memchr(b'%', rest) {
        out.add(&rest[..at]);
        let sign = rest.get(at + 1).copied().unwrap_or(0);
        rest = &rest[(at + 2).min(rest.len())..];
        match (sign, matcher.captures()) {
            (b'0', _) | (b'1', []) => out.add(&text[start..end]),
            (b'1'..=b'9', captures) => {
                let capture = captures.get(usize::from(sign - b'1'));
                let capture = capture.ok_or(Raise::placed("invalid capture index"))?;
                push_capture(stack, text, *capture)?;
                out.add_value();
            }
            _ => out.add(&[sign]),
        }
    }
    out.add(rest);
    Ok(())
}
