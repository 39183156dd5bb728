//! Translates memcached requests into RESP calls, as any client could have sent them, and records how to translate each
//! reply. Knows no sockets.

use ringfort_protocol::memcached::{
    BinaryCommand, BinaryHeader, BinaryStatus, ItemKeys, ItemParser, ItemRequest, MetaKind,
    MetaRequest, ParsedItem, StoreMode, StoreRequest,
};

use super::answered::{ItemAnswer, ItemAnswers, Origin};
use super::counters::Operation;
use super::listing::Listing;
use super::stats;

/// The maximum bytes of calls per batch, unless a single request needs more.
const CALLS_BYTES_MAX: usize = 256 << 10;
/// A longer multi-get runs as several calls, so that its response is built no faster than the client reads it.
const GET_KEYS_MAX: usize = 32;
/// With large values a call has fewer keys, for a reply of about this size.
const GET_REPLY_BYTES: usize = 512 << 10;
const GET_KEYS_MIN: usize = 7;
/// Larger expiry values are Unix timestamps, which only our internal commands accept.
const SPAN_SECONDS_MAX: i64 = 30 * 86_400;

/// How much of the input was consumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    pub consumed: usize,
    /// Whether complete requests may remain after it.
    pub is_more: bool,
}

/// Reads requests from `input` and appends their calls to `calls`. A client that has not logged in may only log in, and
/// its requests are read one at a time.
pub fn ask(
    parser: &mut ItemParser,
    input: &[u8],
    is_known: bool,
    calls: &mut Vec<u8>,
    answers: &mut ItemAnswers,
) -> Asked {
    let mut consumed = 0;
    while consumed < input.len() {
        let (binary, request, bytes) = match parser.parse(&input[consumed..]) {
            ParsedItem::Request { request, consumed } => (None, request, consumed),
            ParsedItem::Binary {
                header,
                request,
                consumed,
            } => (Some(header), request, consumed),
            ParsedItem::Skipped { consumed: bytes } => {
                consumed += bytes;
                continue;
            }
            ParsedItem::Incomplete => break,
        };
        consumed += bytes;
        let request = match is_known {
            true => request,
            false => before_login(binary, request),
        };
        let origin = Origin {
            operation: Operation::of(&request),
            binary,
        };
        Calls {
            calls,
            answers,
            origin,
            item_bytes_max: parser.value_bytes_max,
        }
        .request(&request);
        let must_wait = !is_known && !calls.is_empty() || answers.is_listing();
        if must_wait || calls.len() >= CALLS_BYTES_MAX {
            let is_more = consumed < input.len();
            return Asked { consumed, is_more };
        }
    }
    Asked {
        consumed,
        is_more: false,
    }
}

pub(super) struct Calls<'a> {
    pub calls: &'a mut Vec<u8>,
    pub answers: &'a mut ItemAnswers,
    pub origin: Origin,
    /// The limit for appends.
    pub item_bytes_max: usize,
}

impl Calls<'_> {
    #[inline]
    pub fn expect(&mut self, answer: ItemAnswer, text: &[u8], is_quiet: bool) {
        self.answers.expect(self.origin, answer, text, is_quiet);
    }

    pub fn call(&mut self, args: &[&[u8]]) {
        self.header(b'*', args.len());
        args.iter().for_each(|arg| self.arg(arg));
    }

    #[inline]
    fn header(&mut self, kind: u8, count: usize) {
        self.calls.push(kind);
        let mut digits = itoa::Buffer::new();
        self.calls
            .extend_from_slice(digits.format(count).as_bytes());
        self.calls.extend_from_slice(b"\r\n");
    }

    #[inline]
    fn arg(&mut self, arg: &[u8]) {
        self.header(b'$', arg.len());
        ringfort_copy::append_line(self.calls, arg);
    }

    #[inline]
    fn request(&mut self, request: &ItemRequest) {
        match *request {
            ItemRequest::Get {
                keys,
                with_version: false,
                exptime: None,
            } if keys.count == 1 => {
                let key = keys.iter().next().expect("just counted");
                self.calls.extend_from_slice(b"*2\r\n$7\r\nRF.ITEM\r\n");
                self.arg(key);
                self.expect(ItemAnswer::Item, key, false);
            }
            ItemRequest::GetOne { key, exptime } => self.get_one(key, exptime),
            ItemRequest::Store(ref store) => self.store(store),
            _ => self.other(request),
        }
    }

    fn other(&mut self, request: &ItemRequest) {
        match *request {
            ItemRequest::Get {
                keys,
                with_version,
                exptime,
            } => self.get(&keys, with_version, exptime),
            ItemRequest::Count {
                key,
                delta,
                is_up,
                version,
                initial,
                is_quiet,
            } => {
                let name: &[u8] = if is_up { b"RF.INCR" } else { b"RF.DECR" };
                let (initial, exptime) = initial.unzip();
                let [a, b, c, d] = &mut [itoa::Buffer::new(); 4];
                let (delta, version) = (a.format(delta).as_bytes(), or_dash(b, version));
                let (initial, exptime) = (or_dash(c, initial), or_dash(d, exptime));
                self.call(&[name, key, delta, version, initial, exptime, b"-"]);
                self.expect(ItemAnswer::Count, b"", is_quiet);
            }
            ItemRequest::Touch {
                key,
                exptime,
                is_quiet,
            } => {
                let name: &[u8] = match self.origin.binary {
                    Some(_) => b"RF.TOUCHITEM",
                    None => b"RF.TOUCH",
                };
                self.call(&[name, key, exptime.to_string().as_bytes()]);
                self.expect(ItemAnswer::Touch, b"", is_quiet);
            }
            ItemRequest::Delete {
                key,
                version,
                is_quiet,
            } => {
                match version.map(|version| version.to_string()) {
                    Some(version) => self.call(&[b"RF.ERASE", key, version.as_bytes(), b"-", b"-"]),
                    None => self.call(&[b"DEL", key]),
                }
                self.expect(ItemAnswer::Delete, b"", is_quiet);
            }
            ItemRequest::Flush { exptime, is_quiet } => self.flush(exptime, is_quiet),
            ItemRequest::List(form) => {
                self.answers.listing = Some(Box::new(Listing::new(form)));
                Listing::ask_for_page(b"0", self);
            }
            ItemRequest::Discover => {
                self.call(&[b"RF.SERVERS"]);
                self.expect(ItemAnswer::Servers, b"", false);
            }
            ItemRequest::Stats(group) => {
                self.call(&[stats::command_for(group)]);
                self.expect(ItemAnswer::Stats(group), b"", false);
            }
            ItemRequest::Login { user, password } => {
                self.call(&[b"AUTH", user, password]);
                self.expect(ItemAnswer::Login, b"", false);
            }
            ItemRequest::Respond {
                status,
                text,
                closes,
            } => {
                self.call(&[if closes { b"QUIT" } else { b"PING" }]);
                self.expect(ItemAnswer::Status(status), text.as_bytes(), false);
            }
            ItemRequest::Quit => self.quit(),
            ItemRequest::Say { text, is_quiet } => self.say(text, is_quiet),
            ItemRequest::TooLarge {
                stale_key,
                is_quiet,
            } => {
                match stale_key {
                    Some(key) => self.call(&[b"DEL", key]),
                    None => self.call(&[b"PING"]),
                }
                let status = BinaryStatus::TooLarge;
                let (answer, text) = match self.origin.binary {
                    Some(_) => (ItemAnswer::Status(status), status.message()),
                    None => (ItemAnswer::Text, "SERVER_ERROR object too large for cache"),
                };
                self.expect(answer, text.as_bytes(), is_quiet);
            }
            ItemRequest::Hopeless(text) => {
                self.say(text, false);
                self.quit();
            }
            ItemRequest::Meta(ref request) => self.meta(request),
            ItemRequest::GetOne { key, exptime } => self.get_one(key, exptime),
            ItemRequest::Store(ref store) => self.store(store),
        }
    }

    /// As in memcached, any flush replaces one that was ordered for later.
    fn flush(&mut self, exptime: u32, is_quiet: bool) {
        if exptime > 0 {
            self.call(&[b"RF.FLUSHAT", exptime.to_string().as_bytes()]);
            return self.expect(ItemAnswer::Flush, b"", is_quiet);
        }
        self.call(&[b"RF.FLUSHAT", b"0"]);
        (self.answers).expect(Origin::default(), ItemAnswer::Cancelled, b"", true);
        self.call(&[b"FLUSHDB"]);
        self.expect(ItemAnswer::Flush, b"", is_quiet);
    }

    /// Records that a client was granted an item's recache lease.
    pub fn win(&mut self, key: &[u8]) {
        self.call(&[b"RF.GAT", key, b"-", b"-", b"-", b"-"]);
        self.expect(ItemAnswer::Text, b"", true);
    }

    /// Sends a fixed response. It goes through a PING to stay in order with the other responses.
    fn say(&mut self, text: &str, is_quiet: bool) {
        self.call(&[b"PING"]);
        self.expect(ItemAnswer::Text, text.as_bytes(), is_quiet);
    }

    pub fn quit(&mut self) {
        self.call(&[b"QUIT"]);
        self.expect(ItemAnswer::Text, b"", true);
    }

    #[inline]
    fn get_one(&mut self, key: &[u8], exptime: Option<i64>) {
        if let Some(exptime) = exptime {
            let exptime = exptime.to_string();
            self.call(&[b"RF.GAT", key, exptime.as_bytes(), b"-", b"-", b"c"]);
        } else {
            self.calls.extend_from_slice(b"*3\r\n$8\r\nRF.WHOLE\r\n");
            self.arg(key);
            self.calls.extend_from_slice(b"$1\r\nc\r\n");
        }
        self.expect(ItemAnswer::Item, key, false);
    }

    fn get(&mut self, keys: &ItemKeys, with_version: bool, exptime: Option<i64>) {
        let Some(exptime) = exptime else {
            let name: &[u8] = if with_version {
                b"RF.GETS"
            } else {
                b"RF.ITEMS"
            };
            let mut left = keys.count;
            let fitting = GET_REPLY_BYTES / self.answers.value_bytes.max(1);
            for keys in keys.chunks(fitting.clamp(GET_KEYS_MIN, GET_KEYS_MAX)) {
                self.header(b'*', 1 + keys.count);
                self.arg(name);
                keys.iter().for_each(|key| self.arg(key));
                left -= keys.count;
                let is_last = left == 0;
                self.expect(
                    ItemAnswer::Items {
                        with_version,
                        is_last,
                    },
                    keys.line(),
                    false,
                );
            }
            return;
        };
        let exptime = exptime.to_string();
        let version: &[u8] = if with_version { b"c" } else { b"-" };
        for (number, key) in (1..).zip(keys.iter()) {
            self.call(&[b"RF.GAT", key, exptime.as_bytes(), b"-", b"-", version]);
            let is_last = number == keys.count;
            self.expect(
                ItemAnswer::Gat {
                    with_version,
                    is_last,
                },
                key,
                false,
            );
        }
    }

    #[inline]
    fn store(&mut self, store: &StoreRequest) {
        // A binary response has the new CAS token, which SET does not return.
        let wants_version = self.origin.binary.is_some_and(|header| !header.command().1);
        let is_plain = store.mode == StoreMode::Set
            && store.version.is_none()
            && store.flags == 0
            && !wants_version;
        if is_plain && store.exptime == 0 {
            self.calls.extend_from_slice(b"*3\r\n$3\r\nSET\r\n");
            self.arg(store.key);
            self.arg(store.value);
            return self.expect(ItemAnswer::Stored, b"", store.is_quiet);
        }
        let mut digits = itoa::Buffer::new();
        let exptime = digits.format(store.exptime).as_bytes();
        if is_plain && (1..=SPAN_SECONDS_MAX).contains(&store.exptime) {
            self.call(&[b"SET", store.key, store.value, b"EX", exptime]);
            return self.expect(ItemAnswer::Stored, b"", store.is_quiet);
        }
        let mut digits = itoa::Buffer::new();
        let flags = digits.format(store.flags).as_bytes();
        let mut digits = itoa::Buffer::new();
        let version = or_dash(&mut digits, store.version);
        let (mode, exptime): (&[u8], &[u8]) = match store.mode {
            StoreMode::Set => (b"set", exptime),
            StoreMode::Add => (b"add", exptime),
            StoreMode::Replace => (b"replace", exptime),
            // These keep the item's TTL.
            StoreMode::Append => (b"append", b"-"),
            StoreMode::Prepend => (b"prepend", b"-"),
        };
        self.write([
            store.key,
            store.value,
            mode,
            flags,
            exptime,
            version,
            if wants_version { b"c" } else { b"-" },
        ]);
        self.expect(ItemAnswer::Stored, b"", store.is_quiet);
    }

    /// Calls the command for these arguments: key, value, mode, flags, expiration, the CAS token to
    /// compare, and whether the new one is wanted.
    #[inline]
    fn write(&mut self, args: [&[u8]; 7]) {
        let (name, bytes_max): (&[u8], _) = match args[2] {
            b"append" | b"prepend" => (b"RF.EXTEND", Some(self.item_bytes_max)),
            _ => (b"RF.STORE", None),
        };
        self.header(b'*', 1 + args.len() + usize::from(bytes_max.is_some()));
        self.arg(name);
        args.iter().for_each(|arg| self.arg(arg));
        if let Some(bytes_max) = bytes_max {
            self.arg(itoa::Buffer::new().format(bytes_max).as_bytes());
        }
    }

    fn meta(&mut self, request: &MetaRequest) {
        let key = &request.key()[..];
        let flag = |letter: u8| request.number(letter).unwrap_or(b"-");
        let version: &[u8] = if request.flags.has(b'c') { b"c" } else { b"-" };
        let mode = request.mode().unwrap_or_default();
        // No item has the CAS token 0. Some commands treat it as no token.
        let token = request
            .number(b'C')
            .filter(|digits| digits.iter().any(|it| *it != b'0'));
        let [get, get_and_touch]: [&[u8]; 2] = match request.flags.has(b'u') {
            true => [b"RF.PEEK", b"RF.PEEKEX"],
            false => [b"RF.WHOLE", b"RF.GAT"],
        };
        match request.kind {
            MetaKind::Get
                if [b'N', b'R', b'T']
                    .iter()
                    .any(|letter| request.flags.has(*letter)) =>
            {
                self.call(&[
                    get_and_touch,
                    key,
                    flag(b'T'),
                    flag(b'N'),
                    flag(b'R'),
                    version,
                ]);
            }
            MetaKind::Get => self.call(&[get, key, version]),
            MetaKind::Debug => self.call(&[b"RF.WHOLE", key, b"c"]),
            MetaKind::Store => {
                let is_joined = [b'A', b'P'].contains(&mode);
                let compared = match mode {
                    b'E' => b"-",
                    _ if is_joined => token.unwrap_or(b"-"),
                    _ => flag(b'C'),
                };
                let mode: &[u8] = match mode {
                    b'E' => b"add",
                    b'A' => b"append",
                    b'P' => b"prepend",
                    _ if request.flags.has(b'I') && token.is_some() => b"stale",
                    b'R' => b"replace",
                    _ => b"set",
                };
                let exptime = match is_joined {
                    true => flag(b'N'),
                    false => request.number(b'T').unwrap_or(b"0"),
                };
                self.write([
                    key,
                    request.value,
                    mode,
                    flag(b'F'),
                    exptime,
                    compared,
                    version,
                ]);
            }
            MetaKind::Delete => {
                let mode: &[u8] = if request.flags.has(b'I') {
                    b"stale"
                } else {
                    b"-"
                };
                self.call(&[b"RF.ERASE", key, flag(b'C'), mode, flag(b'T')]);
            }
            MetaKind::Count => {
                let name: &[u8] = if mode == b'D' { b"RF.DECR" } else { b"RF.INCR" };
                let (delta, compared) = (flag(b'D'), token.unwrap_or(b"-"));
                self.call(&[
                    name,
                    key,
                    delta,
                    compared,
                    flag(b'J'),
                    flag(b'N'),
                    flag(b'T'),
                ]);
            }
        }
        let line = [request.word, request.flags.line()].join(&b' ');
        self.expect(ItemAnswer::Meta(request.kind), &line, false);
    }
}

/// Filters the request of a client that has not logged in.
fn before_login(binary: Option<BinaryHeader>, request: ItemRequest<'_>) -> ItemRequest<'_> {
    use BinaryCommand::{SaslAuth, SaslMechanisms, Version};
    let say = |text| ItemRequest::Say {
        text,
        is_quiet: false,
    };
    match (binary.map(|header| header.command().0), request) {
        (Some(SaslAuth | SaslMechanisms | Version), _) | (None, ItemRequest::Quit) => request,
        (Some(_), _) => BinaryStatus::AuthError.response(true),
        // In the text protocol, the value of the first `set` is the user name and the password.
        (None, ItemRequest::Store(store)) if store.mode == StoreMode::Set => {
            match store.value.iter().position(|byte| *byte == b' ') {
                Some(space) => ItemRequest::Login {
                    user: &store.value[..space],
                    password: &store.value[space + 1..],
                },
                None => say("CLIENT_ERROR bad authentication token format"),
            }
        }
        (None, _) => say("CLIENT_ERROR unauthenticated"),
    }
}

/// An optional argument of a command.
fn or_dash(digits: &mut itoa::Buffer, number: Option<impl itoa::Integer>) -> &[u8] {
    match number {
        Some(number) => digits.format(number).as_bytes(),
        None => b"-",
    }
}
