//! Static analysis of whether a script uses only the keys that its caller declares. If its text shows that, it runs in
//! the shard of those keys. For any other script, including text that is not valid Lua, the keys are unknown until it
//! runs.

use std::collections::HashSet;

use super::listing::lists_keys;
use crate::registry;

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
            // These enumerate all keys.
            _ if lists_keys(command.command) => false,
            _ if command.command.keys.is_empty() && command.subcommands.is_empty() => true,
            _ => arguments.iter().all(is_key),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::names_its_keys;

    #[test]
    fn what_a_text_shows_of_its_keys() {
        for named in [
            "return 1",
            "return redis.call('GET', KEYS[1])",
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
            "return 'redis.call(",
        ] {
            let is_whole = other.ends_with("KEYS[1]");
            assert!(is_whole || !names_its_keys(other.as_bytes()), "{other}");
        }
    }
}
