//! Matches the replies to commands with the requests of a memcached client, and writes those of the
//! text protocol. Knows no sockets.

use std::collections::VecDeque;

use ringfort_protocol::memcached::{
    BinaryHeader, BinaryStatus, ItemKeys, MetaFlags, MetaKind, MetaRequest, StatsGroup,
};
use ringfort_protocol::replies::{Frame, ReplyReader};

use super::asked::Calls;
use super::binary;
use super::counters::{ItemCounters, Operation};
use super::listing::Listing;
use super::read::{Whole, ITEM_HEAD_BYTES};
use super::stats::{self, ItemNode};

/// How to translate the reply to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemAnswer {
    /// Ignore the reply and send the stored text.
    Text,
    /// Likewise in the binary protocol, with this status.
    Status(BinaryStatus),
    Item,
    /// Some keys of a multi-key get.
    Items {
        with_version: bool,
        is_last: bool,
    },
    /// One key of a multi-key get-and-touch.
    Gat {
        with_version: bool,
        is_last: bool,
    },
    Stored,
    Count,
    Touch,
    Delete,
    Flush,
    /// The cancellation of a delayed flush, which precedes an immediate one.
    Cancelled,
    /// A page of a key listing, or its end.
    ListedPage,
    ListedItem,
    Servers,
    Stats(StatsGroup),
    Login,
    Meta(MetaKind),
}

/// The request that a command belongs to.
#[derive(Clone, Copy, Default)]
pub(super) struct Origin {
    pub operation: Operation,
    /// `None` in the text protocol.
    pub binary: Option<BinaryHeader>,
}

struct Expected {
    origin: Origin,
    answer: ItemAnswer,
    is_quiet: bool,
    text_bytes: u32,
}

/// The replies that one client still has to get.
#[derive(Default)]
pub struct ItemAnswers {
    expected: VecDeque<Expected>,
    /// The stored texts of the expected replies, concatenated. The first `gone` bytes are already consumed.
    texts: Vec<u8>,
    gone: usize,
    /// Keys for which a read has granted the client the recache lease. Reads change nothing, so the lease has yet to be
    /// recorded.
    won: Vec<Vec<u8>>,
    pub(super) listing: Option<Box<Listing>>,
    /// A key of a multi-key request has failed, so the rest of its response is suppressed.
    has_failed: bool,
    /// Why a delayed flush was not cancelled. The immediate flush that follows must not report success.
    not_cancelled: Option<Vec<u8>>,
    /// The size to expect of a value; 0 if it does not matter.
    pub value_bytes: usize,
}

/// Consumed text is drained once it exceeds this many bytes.
const GONE_BYTES_MAX: usize = 64 << 10;

/// The first frame in `bytes`, and the bytes after it.
#[inline]
fn next_reply(bytes: &[u8]) -> Option<(Frame<'_>, &[u8])> {
    let mut reader = ReplyReader::new(bytes);
    match reader.frame().ok()? {
        Frame::Unknown => None,
        frame => Some((frame, reader.rest())),
    }
}

impl ItemAnswers {
    #[inline]
    pub(super) fn expect(
        &mut self,
        origin: Origin,
        answer: ItemAnswer,
        text: &[u8],
        is_quiet: bool,
    ) {
        self.texts.extend_from_slice(text);
        self.expected.push_back(Expected {
            origin,
            answer,
            is_quiet,
            text_bytes: text.len() as u32,
        });
    }

    /// Whether [`ItemAnswers::follow_up`] has something to do.
    pub fn has_follow_ups(&self) -> bool {
        !self.won.is_empty() || self.listing.as_ref().is_some_and(|it| it.has_calls())
    }

    /// Whether a key listing is in progress. Later requests must wait for its end.
    pub fn is_listing(&self) -> bool {
        self.listing.is_some()
    }

    /// Appends the calls that earlier replies require: they record recache leases, and continue a listing.
    pub fn follow_up(&mut self, calls: &mut Vec<u8>) {
        let (won, mut listing) = (std::mem::take(&mut self.won), self.listing.take());
        let mut calls = Calls {
            calls,
            answers: self,
            origin: Origin::default(),
            item_bytes_max: 0,
        };
        won.iter().for_each(|key| calls.win(key));
        listing.iter_mut().for_each(|it| it.ask(&mut calls));
        self.listing = listing;
    }

    /// The bytes held for outstanding replies.
    pub fn held_bytes(&self) -> usize {
        let listed = self.listing.as_ref().map_or(0, |it| it.held_bytes());
        self.texts.len() + self.expected.len() * std::mem::size_of::<Expected>() + listed
    }

    /// Appends the responses for `replies`, which must be complete. Returns false if they are unexpected, after which
    /// no later reply can be matched either.
    pub fn translate(&mut self, mut replies: &[u8], node: &ItemNode, out: &mut Vec<u8>) -> bool {
        let counters = &node.counters[node.worker];
        while !replies.is_empty() {
            let Some((expected, (reply, rest))) =
                self.expected.pop_front().zip(next_reply(replies))
            else {
                out.extend_from_slice(b"SERVER_ERROR unexpected internal reply\r\n");
                return false;
            };
            let end = self.gone + expected.text_bytes as usize;
            let (text, mark) = (&self.texts[self.gone..end], out.len());
            self.gone = end;
            replies = rest;
            counters.count(expected.origin.operation, reply);
            let error = (self.not_cancelled).take_if(|_| expected.answer == ItemAnswer::Flush);
            let reply = error.as_deref().map_or(reply, Frame::Error);
            if let Some(header) = expected.origin.binary {
                binary::write(header, (expected.answer, text), reply, node, out);
                continue;
            }
            match (expected.answer, reply) {
                (ItemAnswer::Item, Frame::Bulk(item)) => {
                    write_item(text, item, out);
                    out.extend_from_slice(b"END\r\n");
                }
                (ItemAnswer::Item, Frame::Null) => out.extend_from_slice(b"END\r\n"),
                (ItemAnswer::Stored, Frame::Status(b"OK")) => out.extend_from_slice(b"STORED\r\n"),
                (
                    ItemAnswer::Items {
                        with_version,
                        is_last,
                    },
                    Frame::Array(count),
                ) => {
                    match write_items(with_version, (text, count), replies, counters, out) {
                        Some(rest) => replies = rest,
                        None => return false,
                    }
                    match self.has_failed {
                        true => out.truncate(mark),
                        false if is_last => line(out, b"END"),
                        false => {}
                    }
                    self.has_failed &= !is_last;
                }
                (ItemAnswer::Stats(group), Frame::Bulk(_) | Frame::Int(_)) => {
                    write_stats(group, reply, node, out)
                }
                (ItemAnswer::Cancelled, Frame::Error(error)) => {
                    self.not_cancelled = Some(error.to_vec())
                }
                (ItemAnswer::Cancelled, _) => {}
                (ItemAnswer::ListedPage, reply) => {
                    let is_over = |it: &mut Box<Listing>| it.take_page(reply, &mut replies, out);
                    self.listing.take_if(is_over);
                }
                (ItemAnswer::ListedItem, reply) => {
                    (self.listing.iter_mut()).for_each(|it| it.take_item(text, reply, out));
                }
                (ItemAnswer::Servers, Frame::Bulk(config)) => {
                    line(out, format!("CONFIG cluster 0 {}", config.len()).as_bytes());
                    line(out, config);
                    line(out, b"END");
                }
                (ItemAnswer::Meta(kind), reply) => {
                    self.won.extend(write_meta(kind, text, &reply, out));
                }
                (answer, reply) => {
                    self.has_failed = write_other((answer, text), reply, self.has_failed, out);
                }
            }
            if expected.is_quiet {
                out.truncate(mark);
            }
        }
        self.forget_answered();
        true
    }

    fn forget_answered(&mut self) {
        if self.expected.is_empty() {
            self.texts.clear();
            self.gone = 0;
            if self.texts.capacity() > GONE_BYTES_MAX {
                (self.texts, self.expected) = (Vec::new(), VecDeque::new());
            }
        } else if self.gone > GONE_BYTES_MAX {
            self.texts.drain(..self.gone);
            self.gone = 0;
        }
    }
}

/// `item` is the flags followed by the string.
#[inline]
fn write_item(key: &[u8], item: &[u8], out: &mut Vec<u8>) {
    let Some((flags, string)) = item.split_first_chunk::<ITEM_HEAD_BYTES>() else {
        return;
    };
    write_value(key, (u32::from_le_bytes(*flags), None), string, out);
}

#[inline]
fn write_value(key: &[u8], (flags, version): (u32, Option<u64>), string: &[u8], out: &mut Vec<u8>) {
    out.reserve(key.len() + string.len() + 64);
    out.extend_from_slice(b"VALUE ");
    out.extend_from_slice(key);
    let numbers = [Some(u64::from(flags)), Some(string.len() as u64), version];
    for number in numbers.into_iter().flatten() {
        out.push(b' ');
        out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    }
    out.extend_from_slice(b"\r\n");
    ringfort_copy::append_line(out, string);
}

/// Writes the items of a multi-key get, and returns the remaining replies.
fn write_items<'a>(
    with_version: bool,
    (keys, count): (&[u8], usize),
    mut replies: &'a [u8],
    counters: &ItemCounters,
    out: &mut Vec<u8>,
) -> Option<&'a [u8]> {
    for key in ItemKeys::again(keys).take(count) {
        let (reply, rest) = next_reply(replies)?;
        replies = rest;
        counters.count(Operation::Get, reply);
        match reply {
            Frame::Bulk(item) if with_version => {
                let item = Whole::read(item)?;
                write_value(key, (item.flags(), Some(item.version)), item.string, out);
            }
            Frame::Bulk(item) => write_item(key, item, out),
            _ => {}
        }
    }
    Some(replies)
}

fn write_stats(group: StatsGroup, reply: Frame, node: &ItemNode, out: &mut Vec<u8>) {
    stats::report(group, reply, node, &mut |name, value| {
        line(out, format!("STAT {name} {value}").as_bytes());
    });
    match group {
        StatsGroup::Reset => line(out, b"RESET"),
        _ => line(out, b"END"),
    }
}

fn line(out: &mut Vec<u8>, text: &[u8]) {
    ringfort_copy::append_line(out, text);
}

/// Returns whether the remaining replies of the same request must be suppressed.
fn write_other(
    (answer, text): (ItemAnswer, &[u8]),
    reply: Frame,
    has_failed: bool,
    out: &mut Vec<u8>,
) -> bool {
    if let ItemAnswer::Gat {
        with_version,
        is_last,
    }
    | ItemAnswer::Items {
        with_version,
        is_last,
    } = answer
    {
        match reply {
            _ if has_failed => return !is_last,
            Frame::Error(error) => {
                write_error(error, out);
                return !is_last;
            }
            Frame::Bulk(item) => {
                if let Some(item) = Whole::read(item) {
                    let version = with_version.then_some(item.version);
                    write_value(text, (item.flags(), version), item.string, out);
                }
            }
            _ => {}
        }
        if is_last {
            line(out, b"END");
        }
        return false;
    }
    match (answer, reply) {
        (ItemAnswer::Text, _) => line(out, text),
        (ItemAnswer::Login, Frame::Status(_)) => line(out, b"STORED"),
        (ItemAnswer::Login, _) => line(out, b"CLIENT_ERROR authentication failure"),
        (_, Frame::Error(error)) => write_error(error, out),
        (ItemAnswer::Stored, Frame::Status(said)) => {
            let word = said.split(|byte| *byte == b' ').next();
            line(out, word.unwrap_or_default());
        }
        (ItemAnswer::Count, Frame::Bulk(item)) => {
            line(out, Whole::read(item).unwrap_or_default().string);
        }
        (ItemAnswer::Touch, Frame::Int(1)) => line(out, b"TOUCHED"),
        (ItemAnswer::Delete, Frame::Int(1)) => line(out, b"DELETED"),
        (ItemAnswer::Flush, _) => line(out, b"OK"),
        _ => line(out, b"NOT_FOUND"),
    }
    false
}

/// Uses memcached's message where it has one, and ringfort's otherwise.
pub(super) fn write_error(error: &[u8], out: &mut Vec<u8>) {
    if error.starts_with(b"CLIENT_ERROR ") {
        return line(out, error);
    }
    if error.starts_with(b"NOAUTH ") {
        return line(out, b"CLIENT_ERROR unauthenticated");
    }
    if error.starts_with(b"OOM ") {
        return line(out, b"SERVER_ERROR out of memory storing object");
    }
    out.extend_from_slice(b"SERVER_ERROR ");
    line(out, error.strip_prefix(b"ERR ").unwrap_or(error));
}

/// `request` is the key as it was sent, followed by the flags. Returns the key if this read grants the client the
/// recache lease.
fn write_meta(kind: MetaKind, request: &[u8], reply: &Frame, out: &mut Vec<u8>) -> Option<Vec<u8>> {
    let space = request.iter().position(|byte| *byte == b' ');
    let (key, flags) = request.split_at(space.unwrap_or(request.len()));
    let flags = MetaFlags::again(flags);
    let is_quiet = flags.has(b'q');
    let (item, version) = match reply {
        Frame::Bulk(item) => (Whole::read(item), None),
        Frame::Status(said) => (None, said.strip_prefix(b"STORED ")),
        _ => (None, None),
    };
    let status: &[u8] = match reply {
        Frame::Error(error) => {
            write_error(error, out);
            return None;
        }
        Frame::Null if matches!(kind, MetaKind::Get | MetaKind::Debug) => b"EN",
        Frame::Null | Frame::Int(0) | Frame::Status(b"NOT_FOUND") => b"NF",
        Frame::Status(b"EXISTS") => b"EX",
        Frame::Status(b"NOT_STORED") => b"NS",
        Frame::Bulk(_) if kind == MetaKind::Debug => {
            write_debug(key, &item.unwrap_or_default(), out);
            return None;
        }
        Frame::Bulk(_) if flags.has(b'v') => b"VA",
        _ => b"HD",
    };
    let is_hidden = match kind {
        MetaKind::Get => status == b"EN",
        // memcached does not hide the creation of a counter.
        MetaKind::Count => item.is_some_and(|item| !item.wins()),
        _ => status == b"HD",
    };
    if is_quiet && is_hidden {
        return None;
    }
    out.extend_from_slice(status);
    if let Some(item) = item.filter(|_| status == b"VA") {
        out.extend_from_slice(format!(" {}", item.string.len()).as_bytes());
    }
    write_flags(&flags, key, (item, version), out);
    let read = item.filter(|_| kind == MetaKind::Get);
    if let Some(item) = &read {
        write_lease(item, out);
    }
    out.extend_from_slice(b"\r\n");
    if let Some(item) = item.filter(|_| status == b"VA") {
        line(out, item.string);
    }
    let is_asked = read.is_some_and(|item| item.is_stale() && !item.is_won() && !item.wins());
    is_asked.then(|| MetaRequest::key_in(key, &flags))
}

/// Writes the return flags that the client requested, in the requested order.
fn write_flags(
    flags: &MetaFlags,
    key: &[u8],
    (item, stored): (Option<Whole>, Option<&[u8]>),
    out: &mut Vec<u8>,
) {
    for (letter, text) in flags.iter() {
        let known = match (letter, item) {
            (b'O', _) => text.to_vec(),
            (b'k', _) => key.to_vec(),
            (b'b', _) if flags.has(b'k') => Vec::new(),
            (b'c', None) => match stored {
                Some(version) => version.to_vec(),
                None => continue,
            },
            (_, None) => continue,
            (b'c', Some(item)) => item.version.to_string().into_bytes(),
            (b'f', Some(item)) => item.flags().to_string().into_bytes(),
            (b'h', Some(item)) => vec![b'0' + u8::from(item.was_fetched())],
            (b'l', Some(item)) => item.idle_seconds.to_string().into_bytes(),
            (b's', Some(item)) => item.string.len().to_string().into_bytes(),
            (b't', Some(item)) => match item.seconds_left {
                Some(seconds) => seconds.to_string().into_bytes(),
                None => b"-1".to_vec(),
            },
            _ => continue,
        };
        out.extend_from_slice(&[b' ', letter]);
        out.extend_from_slice(&known);
    }
}

/// Writes whether the item is stale, and who holds the recache lease.
fn write_lease(item: &Whole, out: &mut Vec<u8>) {
    let wins = item.wins() || item.is_stale() && !item.is_won();
    let state = [(item.is_won(), " Z"), (item.is_stale(), " X"), (wins, " W")];
    for (_, mark) in state.iter().filter(|(is_so, _)| *is_so) {
        out.extend_from_slice(mark.as_bytes());
    }
}

fn write_debug(key: &[u8], item: &Whole, out: &mut Vec<u8>) {
    out.extend_from_slice(b"ME ");
    out.extend_from_slice(key);
    let expires = item
        .seconds_left
        .map_or("-1".into(), |seconds| seconds.to_string());
    let (idle, version, size) = (item.idle_seconds, item.version, item.string.len());
    let text = format!(" exp={expires} la={idle} cas={version} size={size}");
    line(out, text.as_bytes());
}
