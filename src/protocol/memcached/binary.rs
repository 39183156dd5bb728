//! memcached's binary protocol: parses packets into the requests that the text protocol has, and
//! encodes responses.
//!
//! ```text
//! magic: u8 | opcode: u8 | key length: u16 | extras length: u8 | data type: u8 | status: u16
//! | body length: u32 | opaque: u32 | CAS: u64 | extras | key | value
//! ```
//! Numbers are big-endian. The body length covers the extras, the key and the value.

#[cfg(test)]
mod tests;

use super::{
    ItemParser, ItemRequest, ParsedItem, StatsGroup, StoreMode, StoreRequest, ITEM_KEY_BYTES_MAX,
    MEMCACHED_VERSION,
};

/// The first byte of a request. No text command begins with it.
pub(super) const REQUEST_MAGIC: u8 = 0x80;
const RESPONSE_MAGIC: u8 = 0x81;
const HEADER_BYTES: usize = 24;
/// As the expiration of an increment or decrement: do not create a missing key.
const NO_CREATE: u32 = u32::MAX;
/// The only SASL mechanism (RFC 4616).
const PLAIN: &str = "PLAIN";

/// The fields of a request that its response echoes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BinaryHeader {
    opcode: u8,
    opaque: [u8; 4],
}

/// An opcode, without the distinction between normal and quiet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinaryCommand {
    Get {
        with_key: bool,
    },
    GetAndTouch {
        with_key: bool,
    },
    Touch,
    Store(StoreMode),
    Delete,
    Count {
        is_up: bool,
    },
    Flush,
    Stat,
    Noop,
    Version,
    Quit,
    SaslMechanisms,
    SaslAuth,
    /// An extension of Amazon ElastiCache.
    GetConfig,
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinaryStatus {
    Success = 0x00,
    NotFound = 0x01,
    Exists = 0x02,
    TooLarge = 0x03,
    InvalidArguments = 0x04,
    NotStored = 0x05,
    NotANumber = 0x06,
    AuthError = 0x20,
    AuthContinue = 0x21,
    UnknownCommand = 0x81,
    OutOfMemory = 0x82,
    InternalError = 0x84,
}

impl BinaryStatus {
    /// The body that memcached sends with this status.
    pub fn message(self) -> &'static str {
        match self {
            Self::Success | Self::AuthContinue => "",
            Self::NotFound => "Not found",
            Self::Exists => "Data exists for key.",
            Self::TooLarge => "Too large.",
            Self::InvalidArguments => "Invalid arguments",
            Self::NotStored => "Not stored.",
            Self::NotANumber => "Non-numeric server-side value for incr or decr",
            Self::AuthError => "Auth failure.",
            Self::UnknownCommand => "Unknown command",
            Self::OutOfMemory => "Out of memory",
            Self::InternalError => "Internal error",
        }
    }

    /// The request that is answered with this status and its message.
    pub fn response<'a>(self, closes: bool) -> ItemRequest<'a> {
        ItemRequest::Respond {
            status: self,
            text: self.message(),
            closes,
        }
    }
}

impl BinaryHeader {
    /// The command, and whether this is its quiet form. A quiet get sends no miss, and any other
    /// quiet command no success.
    #[inline]
    pub fn command(self) -> (BinaryCommand, bool) {
        use BinaryCommand::*;
        let command = match self.opcode {
            0x00 | 0x09 => Get { with_key: false },
            0x0c | 0x0d => Get { with_key: true },
            0x1d | 0x1e => GetAndTouch { with_key: false },
            0x23 | 0x24 => GetAndTouch { with_key: true },
            0x1c => Touch,
            0x01 | 0x11 => Store(StoreMode::Set),
            0x02 | 0x12 => Store(StoreMode::Add),
            0x03 | 0x13 => Store(StoreMode::Replace),
            0x0e | 0x19 => Store(StoreMode::Append),
            0x0f | 0x1a => Store(StoreMode::Prepend),
            0x04 | 0x14 => Delete,
            0x05 | 0x15 => Count { is_up: true },
            0x06 | 0x16 => Count { is_up: false },
            0x07 | 0x17 => Quit,
            0x08 | 0x18 => Flush,
            0x0a => Noop,
            0x0b => Version,
            0x10 => Stat,
            0x20 => SaslMechanisms,
            0x21 | 0x22 => SaslAuth,
            0x60 => GetConfig,
            _ => Unknown,
        };
        let is_quiet = matches!(self.opcode, 0x09 | 0x0d | 0x11..=0x1a | 0x1e | 0x24);
        (command, is_quiet)
    }

    /// Appends a response whose body is extras, key and value.
    #[inline]
    pub fn respond(self, status: BinaryStatus, cas: u64, body: [&[u8]; 3], out: &mut Vec<u8>) {
        let [extras, key, value] = body;
        let body_bytes = extras.len() + key.len() + value.len();
        let mut header = [0; HEADER_BYTES];
        (header[0], header[1], header[4]) = (RESPONSE_MAGIC, self.opcode, extras.len() as u8);
        header[2..4].copy_from_slice(&(key.len() as u16).to_be_bytes());
        header[6..8].copy_from_slice(&(status as u16).to_be_bytes());
        header[8..12].copy_from_slice(&(body_bytes as u32).to_be_bytes());
        header[12..16].copy_from_slice(&self.opaque);
        header[16..].copy_from_slice(&cas.to_be_bytes());
        out.reserve(HEADER_BYTES + body_bytes);
        out.extend_from_slice(&header);
        body.iter().for_each(|part| out.extend_from_slice(part));
    }
}

/// The position of the body of the response at the start of `bytes`, if there is one.
pub fn binary_response_body(bytes: &[u8]) -> Option<std::ops::Range<usize>> {
    let header = bytes.first_chunk::<HEADER_BYTES>()?;
    let end = HEADER_BYTES + u32::from_be_bytes(field(header, 8)) as usize;
    (header[0] == RESPONSE_MAGIC).then_some(HEADER_BYTES..end)
}

impl BinaryCommand {
    /// Whether a request with parts of these lengths is well-formed.
    #[inline]
    fn accepts(self, extras: usize, key: usize, value: usize) -> bool {
        match self {
            _ if key > ITEM_KEY_BYTES_MAX => false,
            Self::Get { .. } | Self::Delete | Self::GetConfig => {
                extras == 0 && key > 0 && value == 0
            }
            Self::GetAndTouch { .. } | Self::Touch => extras == 4 && key > 0 && value == 0,
            Self::Store(StoreMode::Append | StoreMode::Prepend) | Self::SaslAuth => {
                extras == 0 && key > 0
            }
            Self::Store(_) => extras == 8 && key > 0,
            Self::Count { .. } => extras == 20 && key > 0 && value == 0,
            Self::Flush => matches!(extras, 0 | 4) && key + value == 0,
            Self::Stat => extras + value == 0,
            Self::Noop | Self::Version | Self::Quit | Self::SaslMechanisms => {
                extras + key + value == 0
            }
            Self::Unknown => true,
        }
    }
}

impl ItemParser {
    /// Parses the packet at the start of `input`. An unwanted value is skipped, not buffered.
    #[inline]
    pub(super) fn parse_binary<'a>(&mut self, input: &'a [u8]) -> ParsedItem<'a> {
        if input.first().is_some_and(|magic| *magic != REQUEST_MAGIC) {
            // As in memcached, the connection is closed without a response.
            let (request, consumed) = (ItemRequest::Quit, input.len());
            return ParsedItem::Request { request, consumed };
        }
        let Some((head, body)) = input.split_first_chunk::<HEADER_BYTES>() else {
            return ParsedItem::Incomplete;
        };
        let header = BinaryHeader {
            opcode: head[1],
            opaque: field(head, 12),
        };
        let found = |request, consumed| ParsedItem::Binary {
            header,
            request,
            consumed,
        };
        let (command, _) = header.command();
        let key_bytes = usize::from(u16::from_be_bytes(field(head, 2)));
        let extras_bytes = usize::from(head[4]);
        let value_at = extras_bytes + key_bytes;
        let body_bytes = u32::from_be_bytes(field(head, 8)) as usize;
        let Some(value_bytes) = body_bytes.checked_sub(value_at) else {
            return found(BinaryStatus::UnknownCommand.response(true), input.len());
        };
        if !command.accepts(extras_bytes, key_bytes, value_bytes) {
            return found(BinaryStatus::InvalidArguments.response(true), input.len());
        }
        let is_unwanted = value_bytes > self.value_bytes_max || command == BinaryCommand::Unknown;
        let Some(body) = body.get(..if is_unwanted { value_at } else { body_bytes }) else {
            return ParsedItem::Incomplete;
        };
        let (extras, rest) = body.split_at(extras_bytes);
        let (key, value) = rest.split_at(key_bytes);
        if is_unwanted {
            self.unwanted = value_bytes;
        }
        let request = match command {
            BinaryCommand::Store(mode) if is_unwanted => ItemRequest::TooLarge {
                stale_key: (mode == StoreMode::Set).then_some(key),
                is_quiet: false,
            },
            BinaryCommand::SaslAuth if is_unwanted => BinaryStatus::AuthError.response(false),
            _ => {
                let cas = u64::from_be_bytes(field(head, 16));
                request(command, [extras, key, value], (cas != 0).then_some(cas))
            }
        };
        found(request, HEADER_BYTES + body.len())
    }
}

/// The `N` bytes at `at`, or zeros for optional extras that are absent.
#[inline]
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let found = bytes.get(at..).and_then(<[u8]>::first_chunk);
    found.copied().unwrap_or([0; N])
}

/// The request of a well-formed packet. Its opcode, not `is_quiet`, decides what is answered.
#[inline]
fn request(command: BinaryCommand, body: [&[u8]; 3], version: Option<u64>) -> ItemRequest<'_> {
    let [extras, key, value] = body;
    let word = |at| u32::from_be_bytes(field(extras, at));
    let respond = |status, text| ItemRequest::Respond {
        status,
        text,
        closes: false,
    };
    let is_quiet = false;
    match command {
        BinaryCommand::Get { .. } => ItemRequest::GetOne { key, exptime: None },
        BinaryCommand::GetAndTouch { .. } => ItemRequest::GetOne {
            key,
            exptime: Some(word(0).into()),
        },
        BinaryCommand::Touch => ItemRequest::Touch {
            key,
            exptime: word(0).into(),
            is_quiet,
        },
        BinaryCommand::Store(mode) => ItemRequest::Store(StoreRequest {
            mode: match mode {
                // With a CAS token, memcached treats these like `cas`.
                StoreMode::Add | StoreMode::Replace if version.is_some() => StoreMode::Set,
                mode => mode,
            },
            key,
            value,
            flags: word(0),
            exptime: word(4).into(),
            version,
            is_quiet,
        }),
        BinaryCommand::Delete => ItemRequest::Delete {
            key,
            version,
            is_quiet,
        },
        BinaryCommand::Count { is_up } => ItemRequest::Count {
            key,
            delta: u64::from_be_bytes(field(extras, 0)),
            is_up,
            version,
            initial: (word(16) != NO_CREATE)
                .then(|| (u64::from_be_bytes(field(extras, 8)), word(16).into())),
            is_quiet,
        },
        BinaryCommand::Flush => ItemRequest::Flush {
            exptime: word(0),
            is_quiet,
        },
        BinaryCommand::Stat => match StatsGroup::named(key) {
            Some(group) => ItemRequest::Stats(group),
            None => BinaryStatus::NotFound.response(false),
        },
        BinaryCommand::Noop => BinaryStatus::Success.response(false),
        BinaryCommand::Version => respond(BinaryStatus::Success, MEMCACHED_VERSION),
        BinaryCommand::Quit => BinaryStatus::Success.response(true),
        BinaryCommand::SaslMechanisms => respond(BinaryStatus::Success, PLAIN),
        BinaryCommand::SaslAuth => sasl(key, value),
        BinaryCommand::GetConfig if key == b"cluster" => ItemRequest::Discover,
        BinaryCommand::GetConfig => BinaryStatus::NotFound.response(false),
        BinaryCommand::Unknown => BinaryStatus::UnknownCommand.response(false),
    }
}

/// A PLAIN message is `authorization identity NUL user NUL password`. A client without an initial
/// response sends it in a second step. Acting as another user is refused.
fn sasl<'a>(mechanism: &[u8], message: &'a [u8]) -> ItemRequest<'a> {
    let mut parts = message.splitn(3, |byte| *byte == 0);
    match (parts.next(), parts.next(), parts.next()) {
        _ if mechanism != PLAIN.as_bytes() => BinaryStatus::AuthError.response(false),
        _ if message.is_empty() => BinaryStatus::AuthContinue.response(false),
        (Some(identity), Some(user), Some(password)) if identity.is_empty() || identity == user => {
            ItemRequest::Login { user, password }
        }
        _ => BinaryStatus::AuthError.response(false),
    }
}
