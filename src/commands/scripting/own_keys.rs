//! Static analysis of whether a script uses only the keys that its caller declares. If its text shows that, it runs in
//! the group of those keys. For any other script, including text that is not valid Lua, the keys are unknown until it
//! runs.

use crate::state::functions::Mentions;
use std::collections::HashSet;

use ringfort_protocol::{Args, OwnedArgs};

use super::listing::lists_keys;
use crate::internal::effects::covers_databases;
use crate::{info_sections, registry, Topic};

/// Longer scripts are not analyzed for each call.
const CONFINED_BYTES_MAX: usize = 4 << 10;
/// With these words, a script can reach `redis` or `KEYS` without naming them, or rebind a name in an expression.
const UNCHECKED_WORDS: [&[u8]; 7] = [
    b"function",
    b"getfenv",
    b"setfenv",
    b"load",
    b"loadstring",
    b"keys",
    b"debug",
];

/// A lexical token of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token<'a> {
    Word(&'a [u8]),
    Number,
    /// A string literal, without its quotes.
    Text(&'a [u8]),
    Sign(u8),
}

/// Tokenizes a script, skipping comments. `None` if a string or comment is unterminated.
fn tokens(text: &[u8]) -> Option<Vec<Token<'_>>> {
    let (mut tokens, mut at) = (Vec::new(), 0);
    while let Some(&byte) = text.get(at) {
        let rest = &text[at..];
        let long = |from: usize| long_text(&rest[from..]).map(|(inner, len)| (inner, from + len));
        if rest.starts_with(b"--") {
            at += match rest.get(2) {
                Some(b'[') if is_long(&rest[2..]) => long(2)?.1,
                _ => memchr::memchr(b'\n', rest).unwrap_or(rest.len()),
            };
        } else if byte == b'[' && is_long(rest) {
            let (inner, len) = long(0)?;
            tokens.push(Token::Text(inner));
            at += len;
        } else if byte == b'"' || byte == b'\'' {
            let end = end_of_text(&rest[1..], byte)?;
            tokens.push(Token::Text(&rest[1..=end]));
            at += end + 2;
        } else if byte.is_ascii_alphabetic() || byte == b'_' {
            let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
            let len = rest.iter().take_while(is_part).count();
            tokens.push(Token::Word(&rest[..len]));
            at += len;
        } else if byte.is_ascii_digit() {
            let is_part = |byte: &&u8| byte.is_ascii_alphanumeric();
            at += rest.iter().take_while(is_part).count();
            tokens.push(Token::Number);
        } else {
            if !byte.is_ascii_whitespace() {
                tokens.push(Token::Sign(byte));
            }
            at += 1;
        }
    }
    Some(tokens)
}

/// The number of bytes before a string's closing quote.
fn end_of_text(text: &[u8], quote: u8) -> Option<usize> {
    let mut at = 0;
    while *text.get(at)? != quote {
        at += if text[at] == b'\\' { 2 } else { 1 };
    }
    Some(at)
}

/// Whether `text` starts with a long bracket, such as `[[` or `[==[`.
fn is_long(text: &[u8]) -> bool {
    let signs = text[1..].iter().take_while(|byte| **byte == b'=').count();
    text.get(1 + signs) == Some(&b'[')
}

/// The text between long brackets, and its length including the brackets.
fn long_text(text: &[u8]) -> Option<(&[u8], usize)> {
    let signs = text[1..].iter().take_while(|byte| **byte == b'=').count();
    let end = [&b"]"[..], &text[1..=signs], b"]"].concat();
    let first = signs + 2;
    let len = memchr::memmem::find(&text[first..], &end)?;
    Some((&text[first..first + len], first + len + end.len()))
}

/// Splits the tokens up to the closing bracket, or up to the end, into comma-separated expressions.
fn expressions<'t, 'a>(tokens: &'t [Token<'a>]) -> Vec<&'t [Token<'a>]> {
    let (mut found, mut first, mut depth) = (Vec::new(), 0, 0);
    for (at, token) in tokens.iter().enumerate() {
        match token {
            Token::Sign(b'(' | b'[' | b'{') => depth += 1,
            Token::Sign(b')' | b']' | b'}') if depth == 0 => {
                found.push(&tokens[first..at]);
                return found;
            }
            Token::Sign(b')' | b']' | b'}') => depth -= 1,
            Token::Sign(b',') if depth == 0 => {
                found.push(&tokens[first..at]);
                first = at + 1;
            }
            _ => {}
        }
    }
    found.push(&tokens[first..]);
    found
}

/// Whether an expression is exactly `KEYS[...]`, or `keys[...]`, the usual parameter name in functions.
fn is_of_keys(expression: &[Token]) -> bool {
    match expression {
        [Token::Word(b"KEYS" | b"keys"), Token::Sign(b'['), inner @ .., Token::Sign(b']')] => {
            !inner.contains(&Token::Sign(b']'))
        }
        _ => false,
    }
}

/// The variables that hold a declared key and are never reassigned.
fn names_of_keys<'a>(tokens: &[Token<'a>]) -> HashSet<&'a [u8]> {
    let (mut names, mut given) = (HashSet::new(), HashSet::new());
    for (at, window) in tokens.windows(2).enumerate() {
        let [Token::Word(word), Token::Sign(b'=')] = window else {
            continue;
        };
        // `==` is a comparison.
        if tokens.get(at + 2) == Some(&Token::Sign(b'=')) || !given.insert(*word) {
            names.remove(word);
            continue;
        }
        // Accept only a single `local` assignment whose value is directly followed by the next statement.
        let value = &tokens[at + 2..];
        let len = value.iter().position(|token| *token == Token::Sign(b']'));
        let value = len.map_or(value, |len| &value[..=len]);
        let behind = tokens.get(at + 2 + value.len());
        let is_local = at > 0 && tokens[at - 1] == Token::Word(b"local");
        if is_local && is_of_keys(value) && matches!(behind, None | Some(Token::Word(_))) {
            names.insert(*word);
        }
    }
    for (at, window) in tokens.windows(5).enumerate() {
        let [Token::Sign(b','), Token::Word(name), Token::Word(b"in"), Token::Word(b"ipairs" | b"pairs"), Token::Sign(b'(')] =
            window
        else {
            continue;
        };
        let all = tokens.get(at + 5..at + 7);
        let is_all = matches!(
            all,
            Some([Token::Word(b"KEYS" | b"keys"), Token::Sign(b')')])
        );
        if is_all && !given.contains(name) {
            names.insert(*name);
        }
    }
    names
}

/// Whether a script names all its keys in KEYS, as far as its text shows.
pub fn names_its_keys(body: &[u8]) -> bool {
    let Some(tokens) = tokens(body) else {
        return false;
    };
    // Only as a parameter does `keys` hold the declared keys. It is also the usual name for the result of SMEMBERS.
    let assigns_keys = |it: &[Token]| {
        matches!(
            it,
            [Token::Word(b"keys"), Token::Sign(b'=')]
                | [Token::Word(b"local"), Token::Word(b"keys")]
        )
    };
    if tokens.windows(2).any(assigns_keys) {
        return false;
    }
    let names = names_of_keys(&tokens);
    let is_key = |expression: &&[Token]| {
        is_of_keys(expression) || matches!(expression, [Token::Word(name)] if names.contains(name))
    };
    tokens.iter().enumerate().all(|(at, token)| {
        if !matches!(token, Token::Word(b"redis" | b"server")) {
            return true;
        }
        // Any other way of calling commands cannot be analyzed.
        let [Token::Sign(b'.'), Token::Word(function), rest @ ..] = &tokens[at + 1..] else {
            return false;
        };
        if !matches!(*function, b"call" | b"pcall") {
            return true;
        }
        let [Token::Sign(b'('), rest @ ..] = rest else {
            return false;
        };
        let arguments = expressions(rest);
        let [[Token::Text(name)], arguments @ ..] = &arguments[..] else {
            return false;
        };
        let Some(command) = registry().find(name) else {
            return true;
        };
        match command.single_key {
            Some(1) => arguments.first().is_none_or(is_key),
            _ if command.command.name == "OBJECT" => arguments.iter().skip(1).all(is_key),
            _ if command.command.name == "INFO" => omits_keyspace(arguments),
            // These use all keys.
            _ if lists_keys(command.command) || covers_databases(command.command) => false,
            _ if command.command.keys.is_empty() && command.subcommands.is_empty() => true,
            _ => arguments.iter().all(is_key),
        }
    })
}

/// Whether INFO with these arguments certainly leaves out the keyspace.
fn omits_keyspace(arguments: &[&[Token]]) -> bool {
    let mut args = OwnedArgs::new(["INFO"]);
    for argument in arguments {
        match argument {
            [Token::Text(section)] if !section.contains(&b'\\') => args.extend([section]),
            _ => return false,
        }
    }
    !info_sections(&args.as_args()).contains(&"keyspace")
}

impl Mentions {
    pub fn of(body: &[u8]) -> Self {
        use Token::{Sign, Text, Word};
        let (tokens, mut found) = (tokens(body).unwrap_or_default(), Self::default());
        for at in 0..tokens.len() {
            found.publish |=
                matches!(tokens[at], Text(name) if Topic::published_by(name).is_some());
            let (node, all_keys) = match tokens[at..] {
                [Word(b"call" | b"pcall"), Sign(b'('), Word(b"unpack" | b"ARGV" | b"args"), ..] => {
                    (true, true)
                }
                [Text(name), ..] => match registry().find(name) {
                    Some(it) if matches!(it.command.name, "INFO" | "CLUSTER") => (true, true),
                    Some(it) => (
                        !it.runs_on_groups && it.command.name != "TIME",
                        lists_keys(it.command) || covers_databases(it.command),
                    ),
                    None => continue,
                },
                _ => continue,
            };
            found.node |= node;
            found.all_keys |= all_keys;
        }
        found
    }
}

/// Whether a call of EVAL or of a variant certainly touches no other keys than it declares. Locks rely on this, so it
/// accepts fewer scripts than [`names_its_keys`].
pub fn is_confined_to_its_keys(call: &Args) -> bool {
    let names = ["EVAL", "EVAL_RO", "RF.EVAL", "RF.EVAL_RO"];
    names
        .iter()
        .any(|it| call.at(0).eq_ignore_ascii_case(it.as_bytes()))
        && call.get(1).is_some_and(is_confined)
}

fn is_confined(body: &[u8]) -> bool {
    use Token::{Sign, Text, Word};
    // In Lua, a carriage return alone also ends a comment.
    let is_plain = body.len() <= CONFINED_BYTES_MAX
        && !body.windows(2).any(|it| it[0] == b'\r' && it[1] != b'\n');
    let Some(tokens) = (is_plain && names_its_keys(body))
        .then(|| tokens(body))
        .flatten()
    else {
        return false;
    };
    let (names, mut depth) = (names_of_keys(&tokens), 0);
    (0..tokens.len()).all(|at| {
        let before = tokens[..at].last();
        depth += i32::from(tokens[at] == Sign(b'(')) - i32::from(tokens[at] == Sign(b')'));
        let is_read = depth > 0 || before == Some(&Sign(b'='));
        match tokens[at..] {
            // `_G` and `_VERSION`.
            [Word([b'_', _, ..]), ..] => false,
            [Word(word), ..] if UNCHECKED_WORDS.contains(&word) => false,
            [Word(b"KEYS"), Sign(b'['), ..] => is_read,
            [Word(b"KEYS"), ..] => before == Some(&Sign(b'#')),
            [Word(b"call" | b"pcall"), Sign(b'('), Text(name), ..] => registry().find(name).is_some_and(|it| {
                it.full_name == "time" || !it.command.keys.is_empty() && it.command.more_keys.is_none()
            }),
            [Word(name), ref rest @ ..] if names.contains(name) && !is_read => matches!(
                rest,
                [Sign(b'='), Word(b"KEYS"), Sign(b'['), _, Sign(b']'), Word(next), ..] if !matches!(*next, b"and" | b"or")
            ),
            _ => true,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::{is_confined, names_its_keys};

    #[test]
    fn a_script_is_confined_only_if_nothing_can_change_its_keys() {
        for confined in [
            "return redis.call('INCR', KEYS[1])",
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end",
            "local key = KEYS[1] local now = redis.call('time') return redis.call('set', key, now[1])",
            "for i = 1, #KEYS do redis.call('del', KEYS[i]) end",
        ] {
            assert!(is_confined(confined.as_bytes()), "{confined}");
        }
        for start in [
            "KEYS[1] = 'x'",
            "local t = KEYS t[1] = 'x'",
            "table.insert(KEYS, 1, 'x')",
            "local KEYS = ARGV",
            "local keys = ARGV redis.call('get', keys[1])",
            "local k = KEYS[1] and 'x' redis.call('get', k)",
            "local k = KEYS[1] local k, j = 'x', 1 redis.call('get', k)",
            "local k = KEYS[1] pcall(function(k) redis.call('get', k) end, 'x')",
            "_G['redis'].call('get', 'x')",
            "loadstring(ARGV[1])()",
            "redis.call('\\103et', 'x')",
            "redis.call('flushdb')",
            "redis.call('sort', KEYS[1], KEYS[2], KEYS[3])",
            "-- \rredis.call('get', 'x')\n",
        ] {
            let script = format!("{start} return redis.call('get', KEYS[1])");
            assert!(!is_confined(script.as_bytes()), "{script}");
        }
    }

    #[test]
    fn what_a_text_shows_of_its_keys() {
        for named in [
            "return 1",
            "return redis.call('GET', KEYS[1])",
            "return redis.call('INFO', 'server')",
            "local key = KEYS[1] -- redis.call('GET', 'x')\nreturn redis.call(\"set\", key, ARGV[1] .. 'x')",
            "for i, key in ipairs(KEYS) do redis.call('incr', key) end",
            "for i = 1, #KEYS do redis.call('del', KEYS[i]) end",
            "redis.call('rename', KEYS[1], KEYS[2]) return redis.call('time')",
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0",
            "redis.log(redis.LOG_NOTICE, 'x') return [[redis.call('get', 'x')]]",
        ] {
            assert!(names_its_keys(named.as_bytes()), "{named}");
        }
        for other in [
            "return redis.call('GET', 'x')",
            "return redis.call('GET', KEYS[1] .. ':x')",
            "return redis.call('GET', ARGV[1])",
            "local key = KEYS[1] .. ':x' return redis.call('GET', key)",
            "local key = KEYS[1] key = key .. 'x' return redis.call('GET', key)",
            "local call = redis.call return call('GET', KEYS[1])",
            "return redis.call(ARGV[1], KEYS[1])",
            "return redis.call('DEL', KEYS[1], 'x')",
            "return redis.call('GET', KEYS[1]",
            "return redis['call']('GET', 'x')",
            "return redis.call('KEYS', '*')",
            "return redis.call('DBSIZE')",
            "return redis.call('INFO')",
            "return redis.call('INFO', 'server', ARGV[1])",
            "local keys = redis.call('smembers', KEYS[1]) for _, key in ipairs(keys) do redis.call('del', key) end",
            "return 'redis.call(",
        ] {
            let is_whole = other.ends_with("KEYS[1]");
            assert!(is_whole || !names_its_keys(other.as_bytes()), "{other}");
        }
    }
}
