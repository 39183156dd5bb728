//! Item reads, and the encoding in which items reach the connection: little-endian numbers, followed by the string.

use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::{Item, Keyspace, StrRef, ITEM_STALE, ITEM_WON};

use super::super::{Call, CommandResult};

/// The header of an RF.ITEM reply: the item's flags.
pub const ITEM_HEAD_BYTES: usize = 4;

/// The header of the other item replies.
const WHOLE_HEAD_BYTES: usize = 32;

/// Set only in replies: the client that receives it holds the recache lease.
const WINS: u64 = 1 << 34;
/// Not stored with the flags either: [`Item::was_fetched`].
const FETCHED: u64 = 1 << 35;

/// An item with all the metadata that clients can request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Whole<'a> {
    pub string: &'a [u8],
    /// As in [`KeyMarks`](ringfort_store::KeyMarks), with [`WINS`] and [`FETCHED`].
    marks: u64,
    /// 0 if it was not requested.
    pub version: u64,
    /// `None` if it never expires.
    pub seconds_left: Option<u64>,
    pub idle_seconds: u64,
}

impl<'a> Whole<'a> {
    /// Parses the output of [`write_whole`].
    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let (head, string) = bytes.split_at_checked(WHOLE_HEAD_BYTES)?;
        let number = |at: usize| head[at * 8..][..8].try_into().map(u64::from_le_bytes).ok();
        Some(Self {
            string,
            marks: number(0)?,
            version: number(1)?,
            seconds_left: number(2).filter(|seconds| *seconds != u64::MAX),
            idle_seconds: number(3)?,
        })
    }

    pub fn flags(&self) -> u32 {
        self.marks as u32
    }

    pub fn is_stale(&self) -> bool {
        self.marks & ITEM_STALE != 0
    }

    /// Whether another client holds the recache lease.
    pub fn is_won(&self) -> bool {
        self.marks & ITEM_WON != 0
    }

    pub fn was_fetched(&self) -> bool {
        self.marks & FETCHED != 0
    }

    pub fn wins(&self) -> bool {
        self.marks & WINS != 0
    }
}

pub fn item(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    write_item(keyspace.get_item(call.arg(1), call.now)?, reply)
}

pub fn items(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.array(call.len() - 1);
    let mut result = Ok(());
    keyspace.expect_each(call.args.from(1), |key| {
        let item = keyspace.get_item(key, call.now).map_err(Into::into);
        let written = item.and_then(|item| write_item(item, reply));
        result = std::mem::replace(&mut result, Ok(())).and(written);
    });
    result
}

#[inline]
fn write_item(item: Option<Item>, reply: &mut Reply) -> CommandResult {
    let Some(item) = item else {
        reply.null();
        return Ok(());
    };
    let flags = (item.marks.item_flags as u32).to_le_bytes();
    write_with_head(&flags, item.string, reply)
}

pub fn wholes(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.array(call.len() - 1);
    for key in call.args.from(1) {
        write_found(
            keyspace,
            keyspace.get_item(key, call.now)?,
            call,
            true,
            reply,
        )?;
    }
    Ok(())
}

pub fn whole(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let item = keyspace.get_item(call.arg(1), call.now)?;
    write_found(keyspace, item, call, call.is_word(2, "c"), reply)
}

pub fn peek(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let item = keyspace.get_item_untouched(call.arg(1), call.now)?;
    write_found(keyspace, item, call, call.is_word(2, "c"), reply)
}

#[inline]
fn write_found(
    keyspace: &Keyspace,
    item: Option<Item>,
    call: &Call,
    with_version: bool,
    reply: &mut Reply,
) -> CommandResult {
    match item {
        Some(mut item) => {
            let deadline = &mut item.marks.deadline;
            *deadline = deadline.map(|at| keyspace.limits().shown_deadline(at));
            write_whole(call, &item, (with_version, false), reply)?
        }
        None => reply.null(),
    }
    Ok(())
}

/// An item's CAS number: its version, or a hash of it if it was last written before there were
/// versions. libmemcached cannot send more than 19 digits.
pub fn cas_of(item: &Item, call: &Call) -> u64 {
    match item.marks.version {
        _ if call.has(Old::KeysHaveNoVersions) => item.content_hash(),
        0 => item.content_hash() >> 1 | 1 << 32,
        version => version.into(),
    }
}

/// `wins` grants the client the recache lease.
pub fn write_whole(
    call: &Call,
    item: &Item,
    (with_version, wins): (bool, bool),
    reply: &mut Reply,
) -> CommandResult {
    let head = head_of(call, item, (with_version, wins));
    write_with_head(&head, item.string, reply)
}

/// Like [`write_whole`] with the CAS token, but without the string.
pub fn write_metadata(call: &Call, item: &Item, reply: &mut Reply) {
    reply.bulk(&head_of(call, item, (true, false)));
}

#[inline]
fn head_of(call: &Call, item: &Item, (with_version, wins): (bool, bool)) -> [u8; WHOLE_HEAD_BYTES] {
    let left = item
        .marks
        .deadline
        .map(|at| at.0.saturating_sub(call.now.0));
    let numbers = [
        item.marks.item_flags
            | if wins { WINS } else { 0 }
            | if item.was_fetched { FETCHED } else { 0 },
        if with_version { cas_of(item, call) } else { 0 },
        left.map_or(u64::MAX, |ms| ms.div_ceil(1000)),
        item.access.idle_seconds(call.now),
    ];
    let mut head = [0; WHOLE_HEAD_BYTES];
    for (place, number) in head.chunks_exact_mut(8).zip(numbers) {
        place.copy_from_slice(&number.to_le_bytes());
    }
    head
}

#[inline]
fn write_with_head(head: &[u8], string: StrRef, reply: &mut Reply) -> CommandResult {
    let len = string.len();
    reply.expect_bytes(len)?;
    reply.bulk_with(head.len() + len, |range, out| {
        let [start, end] = [range.start, range.end].map(|it| it.min(head.len()));
        out.extend_from_slice(&head[start..end]);
        string.append_to(range.start - start..range.end - end, out);
    });
    Ok(())
}
