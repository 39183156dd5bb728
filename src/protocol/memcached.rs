//! memcached's requests, and the parser of its text protocol. `binary` parses the binary protocol.
//!
//! Format: `doc/protocol.txt` of memcached 1.6, <https://github.com/memcached/memcached/blob/master/doc/protocol.txt>.

mod binary;
mod meta;
#[cfg(test)]
mod tests;
mod words;

pub use binary::{binary_response_body, BinaryCommand, BinaryHeader, BinaryStatus};
pub use meta::{MetaFlags, MetaKind, MetaRequest};
pub use words::ItemKeys;
use words::{number, Arguments, Words};

/// The version of memcached whose protocols are implemented.
pub const MEMCACHED_VERSION: &str = "1.6.18";
/// The longest key, as in memcached.
pub const ITEM_KEY_BYTES_MAX: usize = 250;
/// The slab class under which all items are reported.
pub const ITEM_CLASS: u32 = 1;
/// memcached's slab classes are below this number.
const CLASSES: u32 = 64;
/// The maximum length of a line, unless it lists keys.
const LINE_BYTES_MAX: usize = 2048;
/// The maximum length of a line that lists keys.
const KEYS_LINE_BYTES_MAX: usize = 1 << 20;

/// A client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemRequest<'a> {
    Get {
        keys: ItemKeys<'a>,
        with_version: bool,
        /// The new expiration to set while reading (get-and-touch).
        exptime: Option<i64>,
    },
    /// A binary get. It returns the CAS token, and its key may contain any byte.
    GetOne {
        key: &'a [u8],
        exptime: Option<i64>,
    },
    Store(StoreRequest<'a>),
    Count {
        key: &'a [u8],
        delta: u64,
        is_up: bool,
        /// The CAS token that the item must have.
        version: Option<u64>,
        /// The value and the expiration with which a missing key is created.
        initial: Option<(u64, i64)>,
        is_quiet: bool,
    },
    Touch {
        key: &'a [u8],
        exptime: i64,
        is_quiet: bool,
    },
    Delete {
        key: &'a [u8],
        /// The CAS token that the item must have.
        version: Option<u64>,
        is_quiet: bool,
    },
    Flush {
        /// When to flush, like an expiration; 0 means now.
        exptime: u32,
        is_quiet: bool,
    },
    List(ListingForm),
    /// `config get cluster`: the nodes, for the discovery clients of Amazon ElastiCache.
    Discover,
    Stats(StatsGroup),
    Login {
        user: &'a [u8],
        password: &'a [u8],
    },
    Quit,
    Meta(MetaRequest<'a>),
    /// Executes nothing and replies with this text.
    Say {
        text: &'static str,
        is_quiet: bool,
    },
    /// `Say` for the binary protocol.
    Respond {
        status: BinaryStatus,
        text: &'static str,
        /// Whether to close the connection after the response.
        closes: bool,
    },
    /// A store of a value that is too large.
    TooLarge {
        /// The key of a `set`, whose old value must not be served any longer.
        stale_key: Option<&'a [u8]>,
        is_quiet: bool,
    },
    /// Replies with this error and closes the connection, for example because the start of the next request cannot be found.
    Hopeless(&'static str),
}

/// How keys are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListingForm {
    /// `lru_crawler metadump`.
    Metadump,
    /// `stats cachedump`. A limit of 0 means none.
    Cachedump { limit: u64 },
}

/// The argument of `stats`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatsGroup {
    General,
    Settings,
    Items,
    Slabs,
    Sizes,
    Connections,
    Reset,
}

impl StatsGroup {
    fn named(name: &[u8]) -> Option<Self> {
        Some(match name {
            b"" => Self::General,
            b"settings" => Self::Settings,
            b"items" => Self::Items,
            b"slabs" => Self::Slabs,
            b"sizes" => Self::Sizes,
            b"conns" => Self::Connections,
            b"reset" => Self::Reset,
            _ => return None,
        })
    }
}

/// A request to store a value under a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreRequest<'a> {
    pub mode: StoreMode,
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub flags: u32,
    pub exptime: i64,
    /// The CAS token that the item must have.
    pub version: Option<u64>,
    pub is_quiet: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreMode {
    Set,
    Add,
    Replace,
    Append,
    Prepend,
}

/// What [`ItemParser::parse`] found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParsedItem<'a> {
    Request {
        request: ItemRequest<'a>,
        consumed: usize,
    },
    /// A request in the binary protocol.
    Binary {
        header: BinaryHeader,
        request: ItemRequest<'a>,
        consumed: usize,
    },
    /// Discarded bytes of a rejected value.
    Skipped {
        consumed: usize,
    },
    Incomplete,
}

/// Reads the requests of one connection.
#[derive(Default)]
pub struct ItemParser {
    /// The maximum size of a value.
    pub value_bytes_max: usize,
    /// The number of upcoming bytes to discard, because they belong to a rejected value.
    unwanted: usize,
    /// As in memcached, the first byte of a connection selects the protocol.
    is_binary: Option<bool>,
}

pub(crate) const BAD_LINE: &str = "CLIENT_ERROR bad command line format";
const BAD_EXPTIME: &str = "CLIENT_ERROR invalid exptime argument";
const BAD_DELTA: &str = "CLIENT_ERROR invalid numeric delta argument";
const BAD_DATA: &str = "CLIENT_ERROR bad data chunk";
const BAD_DELETE: &str = "CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]";
const LONG_LINE: &str = "CLIENT_ERROR line too long";
const NO_COMMAND: &str = "ERROR";

/// The data block that follows a command line.
enum Data<'a> {
    /// The value, and the total size of the request.
    Whole(&'a [u8], usize),
    Missing,
    /// The block does not end with CRLF at the declared length.
    Bad(usize),
}

impl ItemParser {
    /// Whether the rest of a refused value is still to arrive.
    pub fn is_skipping(&self) -> bool {
        self.unwanted > 0
    }

    /// Reads the request at the beginning of `input`.
    #[inline]
    pub fn parse<'a>(&mut self, input: &'a [u8]) -> ParsedItem<'a> {
        if self.unwanted > 0 {
            let consumed = self.unwanted.min(input.len());
            self.unwanted -= consumed;
            return ParsedItem::Skipped { consumed };
        }
        let has_magic = || Some(*input.first()? == binary::REQUEST_MAGIC);
        self.is_binary = self.is_binary.or_else(has_magic);
        if self.is_binary == Some(true) {
            return self.parse_binary(input);
        }
        let Some(end) = memchr::memchr(b'\n', input) else {
            return unfinished(input);
        };
        let line = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
        let end = end + 1;
        match line {
            [b'g', b'e', b't', b' ', keys @ ..] => of_line(get(keys, false, None), end),
            [b's', b'e', b't', b' ', rest @ ..] => {
                self.store(StoreMode::Set, rest, (input, end), false)
            }
            _ => self.other(line, (input, end)),
        }
    }

    fn other<'a>(&mut self, line: &'a [u8], (input, end): (&'a [u8], usize)) -> ParsedItem<'a> {
        let mut words = Words(line);
        let name = words.next().unwrap_or_default();
        let rest = words.0;
        let mode = match name {
            b"add" => StoreMode::Add,
            b"replace" => StoreMode::Replace,
            b"append" => StoreMode::Append,
            b"prepend" => StoreMode::Prepend,
            b"cas" => return self.store(StoreMode::Set, rest, (input, end), true),
            b"ms" => return self.meta_store(rest, (input, end)),
            _ => return of_line(of_one_line(name, rest), end),
        };
        self.store(mode, rest, (input, end), false)
    }

    fn store<'a>(
        &mut self,
        mode: StoreMode,
        rest: &'a [u8],
        (input, end): (&'a [u8], usize),
        has_version: bool,
    ) -> ParsedItem<'a> {
        let required = 4 + usize::from(has_version);
        let Some(arguments) = Arguments::read(rest, required..=required + 1) else {
            return of_line(say(NO_COMMAND), end);
        };
        let ([key, flags, exptime, bytes, version, _], is_quiet) =
            (arguments.words, arguments.is_quiet);
        let version = has_version.then(|| number::<u64>(version));
        let (Some(flags), Some(exptime), Some(bytes), true) = (
            number::<u32>(flags),
            number::<i64>(exptime),
            data_bytes(bytes),
            key.len() <= ITEM_KEY_BYTES_MAX && version != Some(None),
        ) else {
            // As in memcached, the length in a malformed line is not trusted: no data is skipped.
            return of_line(arguments.say(BAD_LINE), end);
        };
        if bytes > self.value_bytes_max {
            self.unwanted = bytes + 2;
            let stale_key = (mode == StoreMode::Set && !has_version).then_some(key);
            return of_line(
                ItemRequest::TooLarge {
                    stale_key,
                    is_quiet,
                },
                end,
            );
        }
        let (value, consumed) = match data(input, end, bytes) {
            Data::Whole(value, consumed) => (value, consumed),
            Data::Missing => return ParsedItem::Incomplete,
            Data::Bad(consumed) => return of_line(arguments.say(BAD_DATA), consumed),
        };
        let request = ItemRequest::Store(StoreRequest {
            mode,
            key,
            value,
            flags,
            exptime,
            version: version.flatten(),
            is_quiet,
        });
        ParsedItem::Request { request, consumed }
    }

    fn meta_store<'a>(
        &mut self,
        rest: &'a [u8],
        (input, end): (&'a [u8], usize),
    ) -> ParsedItem<'a> {
        let mut words = Words(rest);
        let (key, bytes) = (words.next(), words.next().and_then(data_bytes));
        let (Some(key), Some(bytes)) = (key.filter(|key| key.len() <= ITEM_KEY_BYTES_MAX), bytes)
        else {
            return of_line(say(if key.is_some() { BAD_LINE } else { NO_COMMAND }), end);
        };
        let request = match MetaRequest::new(MetaKind::Store, key, words.0) {
            Ok(request) if bytes <= self.value_bytes_max => request,
            Ok(_) => {
                self.unwanted = bytes + 2;
                let (stale_key, is_quiet) = (Some(key), false);
                return of_line(
                    ItemRequest::TooLarge {
                        stale_key,
                        is_quiet,
                    },
                    end,
                );
            }
            Err(text) => {
                self.unwanted = bytes + 2;
                return of_line(say(text), end);
            }
        };
        let (request, consumed) = match data(input, end, bytes) {
            Data::Whole(value, consumed) => (
                ItemRequest::Meta(MetaRequest { value, ..request }),
                consumed,
            ),
            Data::Missing => return ParsedItem::Incomplete,
            Data::Bad(consumed) => (say(BAD_DATA), consumed),
        };
        ParsedItem::Request { request, consumed }
    }
}

#[inline]
fn of_line(request: ItemRequest<'_>, consumed: usize) -> ParsedItem<'_> {
    ParsedItem::Request { request, consumed }
}

/// Handles a line whose terminator has not arrived.
fn unfinished(input: &[u8]) -> ParsedItem<'_> {
    let names_keys = [&b"get "[..], b"gets ", b"gat ", b"gats "];
    let bytes_max = match names_keys.iter().any(|name| input.starts_with(name)) {
        true => KEYS_LINE_BYTES_MAX,
        false => LINE_BYTES_MAX,
    };
    if input.len() <= bytes_max {
        return ParsedItem::Incomplete;
    }
    ParsedItem::Request {
        request: ItemRequest::Hopeless(LONG_LINE),
        consumed: input.len(),
    }
}

/// The length of a data block. In memcached, it must fit in an `int` with its line ending.
#[inline]
fn data_bytes(word: &[u8]) -> Option<usize> {
    number(word).filter(|bytes| *bytes <= i32::MAX as usize - 2)
}

/// The data block of `bytes` bytes after a line that ends at `end`.
#[inline]
fn data(input: &[u8], end: usize, bytes: usize) -> Data<'_> {
    match input.get(end..end + bytes + 2) {
        None => Data::Missing,
        Some(data) if data.ends_with(b"\r\n") => Data::Whole(&data[..bytes], end + bytes + 2),
        Some(_) => Data::Bad(end + bytes + 2),
    }
}

fn say<'a>(text: &'static str) -> ItemRequest<'a> {
    let is_quiet = false;
    ItemRequest::Say { text, is_quiet }
}

#[inline]
fn get(keys: &[u8], with_version: bool, exptime: Option<i64>) -> ItemRequest<'_> {
    match ItemKeys::read(keys) {
        Ok(keys) => ItemRequest::Get {
            keys,
            with_version,
            exptime,
        },
        Err(text) => say(text),
    }
}

fn of_one_line<'a>(name: &[u8], rest: &'a [u8]) -> ItemRequest<'a> {
    let mut words = Words(rest);
    let with = |counts, request: &dyn Fn(Arguments<'a>) -> ItemRequest<'a>| {
        Arguments::read(rest, counts).map_or(say(NO_COMMAND), request)
    };
    match name {
        b"gets" => get(rest, true, None),
        b"gat" | b"gats" => {
            let Some(exptime) = words.next() else {
                return say(NO_COMMAND);
            };
            match number::<i64>(exptime) {
                Some(exptime) => get(words.0, name == b"gats", Some(exptime)),
                None => say(BAD_EXPTIME),
            }
        }
        b"incr" | b"decr" | b"touch" => with(2..=3, &|it| number_of_key(name, it)),
        b"delete" => with(1..=3, &delete),
        b"flush_all" => with(0..=2, &flush),
        b"verbosity" => with(1..=2, &verbosity),
        // These are not supported, but a client that sends `noreply` does not read the error.
        b"cache_memlimit" | b"slabs" | b"lru" => with(1..=6, &|it| it.say(NO_COMMAND)),
        b"lru_crawler" => with(2..=2, &metadump),
        b"config" if words.eq([&b"get"[..], b"cluster"]) => ItemRequest::Discover,
        b"stats" if words.clone().next() == Some(b"cachedump") => with(1..=6, &cachedump),
        b"version" => say("VERSION 1.6.18"),
        b"stats" => match StatsGroup::named(words.next().unwrap_or_default()) {
            Some(group) => ItemRequest::Stats(group),
            None => say(NO_COMMAND),
        },
        b"quit" => ItemRequest::Quit,
        b"shutdown" => say("ERROR: shutdown not enabled"),
        b"mn" => say("MN"),
        _ => match MetaKind::named(name) {
            Some(kind) => meta(kind, words),
            None => say(NO_COMMAND),
        },
    }
}

/// incr, decr and touch: a key, and a number.
fn number_of_key<'a>(name: &[u8], arguments: Arguments<'a>) -> ItemRequest<'a> {
    let ([key, text, ..], is_quiet) = (arguments.words, arguments.is_quiet);
    if key.len() > ITEM_KEY_BYTES_MAX {
        return arguments.say(BAD_LINE);
    }
    if name == b"touch" {
        return match number(text) {
            Some(exptime) => ItemRequest::Touch {
                key,
                exptime,
                is_quiet,
            },
            None => arguments.say(BAD_EXPTIME),
        };
    }
    let is_up = name == b"incr";
    match number(text) {
        Some(delta) => ItemRequest::Count {
            key,
            delta,
            is_up,
            version: None,
            initial: None,
            is_quiet,
        },
        None => arguments.say(BAD_DELTA),
    }
}

/// Old clients send a time, which must be 0.
fn delete(mut arguments: Arguments<'_>) -> ItemRequest<'_> {
    let [key, second, third, ..] = arguments.words;
    // A single word is the key, even if it is `noreply`.
    arguments.is_quiet &= !second.is_empty();
    if !matches!(
        (second, third),
        (b"" | b"0" | b"noreply", b"") | (b"0", b"noreply")
    ) {
        return arguments.say(BAD_DELETE);
    }
    if key.len() > ITEM_KEY_BYTES_MAX {
        return arguments.say(BAD_LINE);
    }
    ItemRequest::Delete {
        key,
        version: None,
        is_quiet: arguments.is_quiet,
    }
}

fn flush(arguments: Arguments<'_>) -> ItemRequest<'_> {
    let delay = match arguments.words {
        [b"" | b"noreply", b"", ..] => Some(0),
        [delay, ..] => number::<i64>(delay),
    };
    match delay {
        Some(delay) => ItemRequest::Flush {
            exptime: delay.clamp(0, u32::MAX.into()) as u32,
            is_quiet: arguments.is_quiet,
        },
        None => arguments.say(BAD_EXPTIME),
    }
}

/// `lru_crawler metadump all|hash|class[,class...]`.
fn metadump(arguments: Arguments<'_>) -> ItemRequest<'_> {
    let classes = match arguments.words {
        [b"metadump", b"all" | b"hash", ..] => return ItemRequest::List(ListingForm::Metadump),
        [b"metadump", classes, ..] => classes.split(|byte| *byte == b','),
        _ => return say(NO_COMMAND),
    };
    let mut classes = classes.map(|it| number(it).filter(|it| (1..CLASSES).contains(it)));
    match () {
        () if classes.clone().any(|it| it.is_none()) => say("BADCLASS invalid class id"),
        () if classes.any(|it| it == Some(ITEM_CLASS)) => ItemRequest::List(ListingForm::Metadump),
        () => say("END"),
    }
}

/// `stats cachedump class limit`.
fn cachedump(arguments: Arguments<'_>) -> ItemRequest<'_> {
    let [_, class, limit, ..] = arguments.words;
    match (number(class), number(limit)) {
        _ if limit.is_empty() => say("CLIENT_ERROR bad command line"),
        (Some(ITEM_CLASS), Some(limit)) => ItemRequest::List(ListingForm::Cachedump { limit }),
        (Some(CLASSES..), Some(_)) => say("CLIENT_ERROR Illegal slab id"),
        (Some(_), Some(_)) => say("END"),
        _ => say(BAD_LINE),
    }
}

fn verbosity(arguments: Arguments<'_>) -> ItemRequest<'_> {
    arguments.say(number::<u32>(arguments.words[0]).map_or(BAD_LINE, |_| "OK"))
}

fn meta(kind: MetaKind, mut words: Words<'_>) -> ItemRequest<'_> {
    let Some(key) = words.next() else {
        return say(NO_COMMAND);
    };
    match MetaRequest::new(kind, key, words.0) {
        Ok(request) => ItemRequest::Meta(request),
        Err(text) => say(text),
    }
}
