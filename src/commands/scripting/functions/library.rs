//! One function library: its shebang line and its stored encoding.

use crate::state::functions::{Function, Library};
use crate::CommandError;
use ringfort_protocol::split_words;

use super::super::lua::{self, is_name};
use super::super::own_keys::names_its_keys;
use crate::state::functions::Mentions;
use crate::state::shebang::ScriptFlags;

/// The library name from the shebang line.
///
/// # Errors
/// If the name is missing or invalid, or the engine is not Lua.
pub fn name_of(code: &[u8]) -> Result<String, CommandError> {
    let error = |text: &'static str| Err(CommandError::new(text));
    let Some(line) = code.strip_prefix(b"#!") else {
        return error("ERR Missing library metadata");
    };
    let Some(end) = memchr::memchr(b'\n', line) else {
        return error("ERR Invalid library metadata");
    };
    let mut line = line[..end].to_vec();
    let mut spans = Vec::new();
    // The engine name directly follows `#!`.
    let has_engine = line.first().is_some_and(|byte| !byte.is_ascii_whitespace());
    if split_words(&mut line, &mut spans).is_err() {
        return error("ERR Invalid library metadata");
    }
    let mut words = spans
        .iter()
        .map(|&(start, end)| &line[start as usize..end as usize]);
    let engine = if has_engine { words.next() } else { None };
    let mut name = None;
    for word in words {
        let (key, value) = word.split_at(word.len().min(5));
        if !key.eq_ignore_ascii_case(b"name=") {
            return Err(CommandError::new(format!(
                "ERR Invalid metadata value given: {}",
                String::from_utf8_lossy(word)
            )));
        }
        if name.replace(value).is_some() {
            return error("ERR Invalid metadata value, name argument was given multiple times");
        }
    }
    let Some(name) = name else {
        return error("ERR Library name was not given");
    };
    if !is_name(name) {
        return error(lua::NAME);
    }
    let engine = engine.unwrap_or_default();
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(CommandError::new(format!(
            "ERR Engine '{}' not found",
            String::from_utf8_lossy(engine)
        )));
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}

impl Library {
    /// Runs the code to discover the functions that it registers.
    ///
    /// # Errors
    /// If the code fails or registers no function.
    pub fn learn(name: String, code: &[u8]) -> Result<Self, CommandError> {
        let functions = lua::with(|lua| {
            let compiled = lua.compile_library(code)?;
            lua.learn(&compiled)
        });
        let functions = functions.map_err(CommandError::new)?;
        if functions.is_empty() {
            return Err(CommandError::new("ERR No functions registered"));
        }
        Ok(Self {
            name,
            code: code.to_vec(),
            digest: lua::sha1_hex(code),
            functions,
            names_its_keys: names_its_keys(code),
            mentions: Mentions::of(code),
        })
    }

    /// Encodes the library: the number of functions; the flags, name and optional description of each; then the code.
    /// Numbers are little-endian, and strings are length-prefixed.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = (self.functions.len() as u16).to_le_bytes().to_vec();
        for function in &self.functions {
            out.push(function.flags.bits());
            put(&mut out, function.name.as_bytes());
            out.push(function.description.is_some().into());
            put(&mut out, function.description.as_deref().unwrap_or(b""));
        }
        out.extend(&self.code);
        out
    }

    /// Reads what [`Library::encode`] wrote.
    pub fn decode(name: &str, mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        let count = u16::from_le_bytes(take_array(rest)?);
        let mut function = || {
            let flags = ScriptFlags::from_bits(take_array::<1>(rest)?[0]);
            let name = String::from_utf8(take(rest)?.to_vec()).ok()?;
            let is_described = take_array::<1>(rest)?[0] != 0;
            let description = take(rest)?;
            Some(Function {
                name,
                description: is_described.then(|| description.to_vec()),
                flags,
            })
        };
        let functions = (0..count).map(|_| function()).collect::<Option<_>>()?;
        Some(Self {
            name: name.into(),
            code: bytes.to_vec(),
            digest: lua::sha1_hex(bytes),
            functions,
            names_its_keys: names_its_keys(bytes),
            mentions: Mentions::of(bytes),
        })
    }
}

fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend((bytes.len() as u32).to_le_bytes());
    out.extend(bytes);
}

fn take_array<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, behind) = rest.split_first_chunk()?;
    *rest = behind;
    Some(*taken)
}

fn take<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = u32::from_le_bytes(take_array(rest)?) as usize;
    let (taken, behind) = rest.split_at_checked(len)?;
    *rest = behind;
    Some(taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_names_the_library() {
        for line in [
            "#!lua name=a_1",
            "#!LUA  NAME=a_1",
            "#!lua\tname=\"a_1\"",
            "#!\"lua\" name=a_1 ",
        ] {
            let code = format!("{line}\nreturn 1");
            assert_eq!(name_of(code.as_bytes()).unwrap(), "a_1", "{line}");
        }
    }

    #[test]
    fn a_library_comes_back_as_it_was_kept() {
        let code = b"#!lua name=l\nredis.register_function('f', function() end)
            redis.register_function{function_name='g', callback=function() end, flags={'No-Writes'}, description='\\0d'}";
        let library = Library::learn("l".into(), code).unwrap();
        let [f, g] = &library.functions[..] else {
            panic!("{library:?}");
        };
        assert_eq!(
            (&*f.name, f.flags.names(), &f.description),
            ("f", vec![], &None)
        );
        assert_eq!(g.flags.names(), ["no-writes"]);
        assert_eq!(g.description.as_deref(), Some(&b"\0d"[..]));
        let bytes = library.encode();
        assert_eq!(Library::decode("l", &bytes).as_ref(), Some(&library));
        for end in 0..bytes.len() - code.len() {
            assert_eq!(Library::decode("l", &bytes[..end]), None, "{end} bytes");
        }
    }
}
