//! The JSON commands that only read.

use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::json::{escape, unescape, Json, JsonRef, Kind, Number, Step, BYTES_MAX};
use ringfort_store::Keyspace;

use super::path::Path;
use super::select::{is_container, Matches, Selector, BYTES_PER_STEP};
use super::{parse_value, path_at, NO_KEY};
use crate::framework::registry::wrong_arity_of;
use crate::{Call, CommandError, CommandResult};

const REPLY_BYTES_MAX: usize = 2 * BYTES_MAX;

/// The options of JSON.GET.
#[derive(Clone, Copy, Default, PartialEq)]
struct Style<'a> {
    indent: &'a [u8],
    newline: &'a [u8],
    space: &'a [u8],
}

/// JSON text under construction.
struct Printer<'a> {
    style: Style<'a>,
    reply: &'a Reply<'a>,
    out: Vec<u8>,
    /// Its length. Past `bytes_max`, the text is no longer kept.
    bytes: usize,
    bytes_max: usize,
}

impl<'a> Printer<'a> {
    fn new(style: Style<'a>, document: &Json, reply: &'a Reply<'a>) -> Self {
        Self {
            style,
            reply,
            out: Vec::new(),
            bytes: 0,
            bytes_max: reply.room().saturating_add(document.root().text_len()),
        }
    }

    /// `None` if it is too large for the reply.
    fn text(self) -> Option<Vec<u8>> {
        (self.bytes <= self.bytes_max).then_some(self.out)
    }

    fn add(&mut self, bytes: usize, write: impl FnOnce(&mut Vec<u8>)) {
        self.bytes += bytes;
        if self.bytes <= self.bytes_max {
            write(&mut self.out);
        }
    }

    fn put(&mut self, bytes: &[u8]) -> CommandResult {
        expect_text(self.reply, self.bytes + bytes.len())?;
        self.add(bytes.len(), |out| out.extend_from_slice(bytes));
        Ok(())
    }

    fn value(&mut self, value: JsonRef, level: usize) -> CommandResult {
        if self.style == Style::default() || !is_container(value) {
            expect_text(self.reply, self.bytes + value.text_len())?;
            self.add(value.text_len(), |out| value.write(out));
            return Ok(());
        }
        let brackets = if value.kind() == Kind::Object {
            b"{}"
        } else {
            b"[]"
        };
        self.list(*brackets, value.members(), level, |this, (step, value)| {
            if let Step::Key(key) = step {
                this.label(key)?;
            }
            this.value(value, level + 1)
        })
    }

    /// All matches as an array, or for a legacy path the first one.
    fn matches(
        &mut self,
        found: &Matches,
        path: &Path,
        is_legacy: bool,
        level: usize,
    ) -> CommandResult {
        match is_legacy {
            true => self.value(found.first().ok_or_else(|| path.missing(""))?.value, level),
            false => self.list(*b"[]", found.iter(), level, |this, it| {
                this.value(it.value, level + 1)
            }),
        }
    }

    fn list<T>(
        &mut self,
        [open, close]: [u8; 2],
        items: impl Iterator<Item = T>,
        level: usize,
        mut put: impl FnMut(&mut Self, T) -> CommandResult,
    ) -> CommandResult {
        self.add(1, |out| out.push(open));
        let start = self.bytes;
        for item in items {
            if self.bytes > start {
                self.add(1, |out| out.push(b','));
            }
            self.line(level + 1)?;
            put(self, item)?;
        }
        if self.bytes > start {
            self.line(level)?;
        }
        self.put(&[close])
    }

    fn label(&mut self, key: &[u8]) -> CommandResult {
        [b"\"", key, b"\":", self.style.space]
            .into_iter()
            .try_for_each(|it| self.put(it))
    }

    fn line(&mut self, level: usize) -> CommandResult {
        self.put(self.style.newline)?;
        (0..level).try_for_each(|_| self.put(self.style.indent))
    }
}

fn expect_text(reply: &Reply, bytes: usize) -> CommandResult {
    if bytes > REPLY_BYTES_MAX {
        return Err(CommandError::Fixed(&"ERR the reply would exceed 512 MiB"));
    }
    Ok(reply.expect(bytes / BYTES_PER_STEP)?)
}

const UNSUPPORTED_FORMAT: CommandError =
    CommandError::Fixed(&"ERR FORMAT argument is not supported, other than STRING");

pub fn get(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (mut style, mut paths, mut args) =
        (Style::default(), Vec::new(), call.args.from(2).peekable());
    while let Some(arg) = args.next() {
        let is = |word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
        let option = match arg {
            _ if is("INDENT") => &mut style.indent,
            _ if is("NEWLINE") => &mut style.newline,
            _ if is("SPACE") => &mut style.space,
            _ if is("NOESCAPE") => continue,
            // A legacy path may be `format` too, so the value decides.
            _ if is("FORMAT") && !call.has(Old::JsonGetHasNoFormat) => {
                match args.peek().map(|it| it.to_ascii_uppercase()).as_deref() {
                    Some(b"STRING") => _ = args.next(),
                    Some(b"STRINGS" | b"EXPAND" | b"EXPAND1" | b"JSON") => {
                        return Err(UNSUPPORTED_FORMAT)
                    }
                    _ => paths.push(Path::parse(arg, true)?),
                }
                continue;
            }
            _ => {
                paths.push(Path::parse(arg, !call.has(Old::JsonPathsTakeAnyBlank))?);
                continue;
            }
        };
        *option = args.next().ok_or(CommandError::Syntax)?;
    }
    if paths.is_empty() {
        paths.push(Path::parse(b".", !call.has(Old::JsonPathsTakeAnyBlank))?);
    }
    let Some(document) = keyspace.get_as::<Json>(call.arg(1), call.now)? else {
        reply.null();
        return Ok(());
    };
    let (mut selector, mut printer) = (
        Selector::new(document, call, reply),
        Printer::new(style, document, reply),
    );
    let is_legacy = paths.iter().all(|path| path.is_legacy);
    if let [path] = &paths[..] {
        printer.matches(&selector.select(&path.segments)?, path, is_legacy, 0)?;
    } else {
        let mut seen = std::collections::BTreeSet::new();
        let distinct = paths.iter().filter(|path| seen.insert(path.text));
        printer.list(*b"{}", distinct, 0, |printer, path| {
            printer.label(&escape(path.text))?;
            printer.matches(&selector.select(&path.segments)?, path, is_legacy, 1)
        })?;
    }
    write_text(printer.text(), reply);
    Ok(())
}

fn write_text(text: Option<Vec<u8>>, reply: &mut Reply) {
    match text {
        Some(text) => reply.bulk(&text),
        None => reply.give_up(),
    }
}

pub fn mget(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (path, count, mark) = (path_at(call, call.len() - 1)?, call.len() - 2, reply.mark());
    reply.array(count);
    for key in call.args.from(1).take(count) {
        let Ok(Some(document)) = keyspace.get_as::<Json>(key, call.now) else {
            reply.null();
            continue;
        };
        let found = Selector::new(document, call, reply).select(&path.segments)?;
        if path.is_legacy && found.is_empty() {
            reply.null();
            continue;
        }
        let mut printer = Printer::new(Style::default(), document, reply);
        printer.matches(&found, &path, path.is_legacy, 0)?;
        expect_text(reply, reply.mark() - mark + printer.bytes)?;
        write_text(printer.text(), reply);
    }
    Ok(())
}

/// The matches in the document at argument `key`, and the path in the next argument.
fn lookup<'d, 'a>(
    keyspace: &'d Keyspace,
    call: &Call<'a>,
    key: usize,
    reply: &Reply,
) -> Result<(Option<Matches<'d>>, Path<'a>), CommandError> {
    let path = path_at(call, key + 1)?;
    let document = keyspace.get_as::<Json>(call.arg(key), call.now)?;
    let found = document.map(|it| Selector::new(it, call, reply).select(&path.segments));
    Ok((found.transpose()?, path))
}

/// Answers for each match in an array, or for a legacy path for the first one alone.
fn each(
    found: &Matches,
    path: &Path,
    reply: &mut Reply,
    mut answer: impl FnMut(JsonRef, &mut Reply) -> CommandResult,
) -> CommandResult {
    if path.is_legacy {
        return answer(found.first().ok_or_else(|| path.missing(""))?.value, reply);
    }
    reply.array(found.len());
    found.iter().try_for_each(|it| answer(it.value, reply))
}

/// Answers a question about values of one kind. Others give null, or with a legacy path an error.
fn each_of_kind(
    kind: Kind,
    (found, path): (Option<Matches>, Path),
    reply: &mut Reply,
    mut answer: impl FnMut(JsonRef, &mut Reply) -> CommandResult,
) -> CommandResult {
    let is_null = |found: &Matches| path.is_legacy && kind == Kind::Object && found.is_empty();
    let Some(found) = found.filter(|it| !is_null(it)) else {
        return path.is_legacy.then(|| reply.null()).ok_or(NO_KEY);
    };
    each(&found, &path, reply, |value, reply| match value.kind() {
        other if other == kind => answer(value, reply),
        other if path.is_legacy => Err(wrong_kind(kind, other)),
        _ => {
            reply.null();
            Ok(())
        }
    })
}

pub fn wrong_kind(expected: Kind, found: Kind) -> CommandError {
    let (expected, found) = (name_of(expected), name_of(found));
    CommandError::new(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
    ))
}

fn name_of(kind: Kind) -> &'static str {
    match kind {
        Kind::Null => "null",
        Kind::Boolean => "boolean",
        Kind::Integer => "integer",
        Kind::Float => "number",
        Kind::String => "string",
        Kind::Array => "array",
        Kind::Object => "object",
    }
}

pub fn type_of(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (found, path) = lookup(keyspace, call, 1, reply)?;
    if reply.is_resp3() {
        reply.array(1);
    }
    let Some(found) = found.filter(|it| !(path.is_legacy && it.is_empty())) else {
        reply.null();
        return Ok(());
    };
    each(&found, &path, reply, |value, reply| {
        reply.bulk(name_of(value.kind()).as_bytes());
        Ok(())
    })
}

pub fn strlen(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let mut bytes = 0;
    each_of_kind(
        Kind::String,
        lookup(keyspace, call, 1, reply)?,
        reply,
        |value, reply| {
            bytes += value.text_len();
            expect_text(reply, bytes)?;
            reply.int(value.as_string().unwrap_or_default().len() as i64);
            Ok(())
        },
    )
}

fn put_count(value: JsonRef, reply: &mut Reply) -> CommandResult {
    reply.int(value.member_count().unwrap_or(0) as i64);
    Ok(())
}

pub fn arrlen(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    each_of_kind(
        Kind::Array,
        lookup(keyspace, call, 1, reply)?,
        reply,
        put_count,
    )
}

pub fn objlen(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    each_of_kind(
        Kind::Object,
        lookup(keyspace, call, 1, reply)?,
        reply,
        put_count,
    )
}

pub fn objkeys(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let mark = reply.mark();
    each_of_kind(
        Kind::Object,
        lookup(keyspace, call, 1, reply)?,
        reply,
        |value, reply| {
            let count = value.member_count().unwrap_or(0);
            reply.expect(count)?;
            reply.array(count);
            for (step, _) in value.members() {
                if let Step::Key(key) = step {
                    reply.bulk(&unescape(key));
                }
            }
            expect_text(reply, reply.mark() - mark)
        },
    )
}

pub fn arrindex(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (path, wanted) = (path_at(call, 2)?, parse_value(call.arg(3), reply)?.value);
    let bound = |at| if at < call.len() { call.int(at) } else { Ok(0) };
    let (start, stop) = (bound(4)?, bound(5)?);
    if call.len() > 6 {
        return Err(match !call.has(Old::JsonArrindexHasSyntaxError) {
            true => CommandError::new(wrong_arity_of("json.arrindex")),
            false => CommandError::Syntax,
        });
    }
    let document = keyspace.get_as::<Json>(call.arg(1), call.now)?;
    let mut selector = Selector::new(document.ok_or_else(|| path.missing(""))?, call, reply);
    let (found, mut indexes) = (selector.select(&path.segments)?, Vec::new());
    for array in found
        .iter()
        .map(|it| it.value)
        .filter(|it| it.kind() == Kind::Array)
    {
        let len = array.member_count().unwrap_or(0) as i64;
        let first = clamp_index(start, len);
        let end = if stop <= 0 { len + stop } else { stop };
        let mut index = -1;
        for (at, (_, element)) in (first..end).zip(array.elements_from(first as usize)) {
            if selector.equals(element, wanted.root())? {
                index = at;
                break;
            }
        }
        indexes.push(index);
    }
    let mut indexes = indexes.into_iter();
    each_of_kind(Kind::Array, (Some(found), path), reply, |_, reply| {
        reply.int(indexes.next().unwrap_or(-1));
        Ok(())
    })
}

/// The element nearest to an index, which counts from the end if it is negative.
pub fn clamp_index(index: i64, len: i64) -> i64 {
    if index < 0 {
        len + index
    } else {
        index.min(len - 1)
    }
    .max(0)
}

pub fn resp(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    /// A reply takes up to about this many bytes for each byte of text.
    const EXPANSION: usize = 4;
    let (Some(found), path) = lookup(keyspace, call, 1, reply)? else {
        reply.null();
        return Ok(());
    };
    expect_text(
        reply,
        found.iter().map(|it| it.value.text_len() * EXPANSION).sum(),
    )?;
    each(&found, &path, reply, |value, reply| {
        put_resp(value, reply);
        Ok(())
    })
}

fn put_resp(value: JsonRef, reply: &mut Reply) {
    match value.kind() {
        Kind::Null | Kind::Integer | Kind::Float => put_number(value.as_number(), reply),
        Kind::Boolean => reply.simple(if value.as_bool() == Some(true) {
            "true"
        } else {
            "false"
        }),
        Kind::String => reply.bulk(&value.as_string().unwrap_or_default()),
        kind @ (Kind::Array | Kind::Object) => {
            let (bracket, each) = if kind == Kind::Array {
                ("[", 1)
            } else {
                ("{", 2)
            };
            reply.array(1 + each * value.member_count().unwrap_or(0));
            reply.simple(bracket);
            for (step, child) in value.members() {
                if let Step::Key(key) = step {
                    reply.bulk(&unescape(key));
                }
                put_resp(child, reply);
            }
        }
    }
}

pub fn put_number(number: Option<Number>, reply: &mut Reply) {
    match number {
        Some(Number::Integer(integer)) if integer <= i64::MAX.into() => reply.int(integer as i64),
        Some(number) => reply.double(number.as_f64()),
        None => reply.null(),
    }
}

/// Returns the length of the text, which, unlike the memory usage, is the same on all replicas.
pub fn debug_memory(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    match lookup(keyspace, call, 2, reply)? {
        (None, path) if path.is_legacy => reply.int(0),
        (found, path) => each(&found.unwrap_or_default(), &path, reply, |value, reply| {
            reply.int(value.text_len() as i64);
            Ok(())
        })?,
    }
    Ok(())
}
