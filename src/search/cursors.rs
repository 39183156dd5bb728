//! The cursors of FT.AGGREGATE on one node. A cursor holds the rest of a result, usually as an [outline](Pass::Outline). If no step
//! needs all rows, it holds only their next batch and its [`Members`].
//!
//! Any node can read it: it copies a page, loads the page's fields, and only then advances the cursor. So a failed read loses no rows.

mod members;
mod packed;

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bincode::{Decode, Encode};
use ringfort_commands::CommandError;
use ringfort_store::Timestamp;

use crate::arguments::{invalid, unsupported, Arguments};
use crate::query::Output;
use crate::rows::Row;
use crate::{Account, Pass, Query, Result, Table, TOO_LARGE};
pub use members::Members;
pub(crate) use members::{member_id, MEMBER_BYTES};
use packed::PackedRow;

pub const IDLE_MS_MAX: u64 = 300_000;
pub const CURSORS_MAX: usize = 1024;
/// A page or a batch must fit into a control message.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Each batch runs the query again, so batches grow with the rows that were read.
const BATCH_ROWS_MIN: usize = 1024;
const BATCH_ROWS_MAX: usize = 32_768;
/// A batch takes at most one in this many of the bytes for cursors.
const BATCH_SHARE: usize = 8;
/// A sorted cursor copies its rows with all fields if they have at most this size.
const COPY_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Copy)]
pub struct CursorOptions {
    pub count: usize,
    pub idle_ms: u64,
}

/// A cursor is found only with the same user, database and index.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CursorOwner {
    pub user: Vec<u8>,
    pub database: u16,
    pub index: Vec<u8>,
}

/// The upper 20 bits are from the id of the node that has the cursor. There are 52 in all, because JavaScript reads it as a double.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct CursorId(pub u64);

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct CursorRequest {
    pub id: CursorId,
    pub owner: CursorOwner,
    pub call: CursorCall,
}

/// A change names the [version](CursorPage::version) that it is based on.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum CursorCall {
    /// With a new page size, if the client has given one.
    Peek(Option<usize>),
    Append(u64, Batch),
    /// Removes this many rows.
    Advance(u64, usize),
    Delete,
    /// Like `Peek`, but after this many rows. A transaction advances its cursors only when it has committed.
    PeekPast(usize, Option<usize>),
}

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Batch {
    rows: Vec<Row>,
    /// The last key, if more may follow.
    continues_after: Option<Box<[u8]>>,
}

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum CursorAnswer {
    Page(CursorPage),
    Changed,
    /// It was read to its end, or deleted.
    Closed,
    /// Another client has changed it since that version.
    Conflict,
    NotFound,
    /// The node has no memory for the batch.
    Full,
    /// For `PeekPast`: the page, and whether it is the last one.
    LaterPage(CursorPage, bool),
}

#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct CursorPage {
    pub version: u64,
    /// The name and the id of the definition.
    pub index: (String, u64),
    pub arguments: Vec<Vec<u8>>,
    /// The pass for further rows, if the cursor has too few for the page.
    pub next_batch: Option<Pass>,
    total: u64,
    rows: Vec<Row>,
    lacks_fields: bool,
}

struct Cursor {
    owner: CursorOwner,
    /// What its pages have in common.
    header: CursorPage,
    rows: VecDeque<PackedRow>,
    continues_after: Option<Box<[u8]>>,
    /// `None` if it has no further batches.
    members: Option<Members>,
    /// Includes those of later documents, which were skipped.
    rows_read: usize,
    options: CursorOptions,
    memory: Arc<Account>,
    used_at: Timestamp,
    /// A page was copied, and the cursor has not advanced yet. That may take longer than MAXIDLE.
    is_being_read: bool,
}

#[derive(Default)]
pub struct Cursors(BTreeMap<CursorId, Cursor>);

/// The first rows that have at most this size, but at least one.
fn fitting<R: Borrow<Row>>(
    rows: impl Iterator<Item = R>,
    bytes_max: usize,
) -> impl Iterator<Item = R> {
    let mut bytes = 0;
    rows.take_while(move |row| {
        let is_first = bytes == 0;
        bytes += row.borrow().bytes();
        is_first || bytes <= bytes_max
    })
}

impl CursorId {
    pub fn new(node: u128, random: u32) -> Self {
        Self((node as u64 & 0xf_ffff) << 32 | u64::from(random.max(1)))
    }

    pub fn may_be_on(self, node: u128) -> bool {
        self == Self::new(node, self.0 as u32)
    }
}

impl CursorRequest {
    /// `arguments` are those of FT.CURSOR: the subcommand, the index, the cursor and its options.
    ///
    /// # Errors
    /// One is invalid.
    pub fn parse(arguments: &[Vec<u8>], owner: CursorOwner) -> Result<Self> {
        let mut args = Arguments(arguments);
        let (deletes, _index) = (
            args.value("FT.CURSOR")?.eq_ignore_ascii_case(b"DEL"),
            args.next(),
        );
        let id = CursorId(args.integer("the cursor", 0, i64::MAX as usize)? as u64);
        let count = args
            .takes("COUNT")
            .then(|| args.integer("COUNT", 1, u32::MAX as usize))
            .transpose()?;
        let call = if deletes {
            CursorCall::Delete
        } else {
            CursorCall::Peek(count)
        };
        args.next().map_or(Ok(Self { id, owner, call }), |option| {
            Err(unsupported("FT.CURSOR option", option))
        })
    }
}

impl Query {
    /// The pass that opens its cursor, if it asks for one.
    pub fn cursor_pass(&self) -> Option<Pass> {
        let Output::Aggregate(pipeline, Some(options)) = &self.output else {
            return None;
        };
        let batch = Pass::Batch(options.count.clamp(BATCH_ROWS_MIN, BATCH_ROWS_MAX), None);
        Some(
            if pipeline.barrier().is_none() && self.is_reduced_in(&batch) {
                batch
            } else if self.is_copied_in(&Pass::Whole) {
                Pass::Whole
            } else {
                Pass::Outline
            },
        )
    }

    /// Whether the pass gets whole rows for a sorted cursor. An outline would combine old sort keys with new fields.
    pub(crate) fn is_copied_in(&self, pass: &Pass) -> bool {
        *pass == Pass::Whole
            && matches!(self.output, Output::Aggregate(_, Some(_)))
            && self.is_sorted()
            && self.has_deferrable_fields()
    }

    /// Fails if rows of this size are too many for a cursor to copy. It is then opened with an outline.
    pub(crate) fn check_copy(&self, pass: &Pass, bytes: u64) -> Result<()> {
        match bytes > COPY_BYTES_MAX && self.is_copied_in(pass) {
            true => Err(CommandError::Fixed(&TOO_LARGE)),
            false => Ok(()),
        }
    }
}

impl Table {
    /// Cuts the result of a batch down to what a cursor may keep.
    pub(crate) fn limit_batch(&mut self) {
        let count = fitting(
            self.rows.iter(),
            MESSAGE_BYTES_MAX.min(self.memory.cursor_bytes_max() / BATCH_SHARE),
        )
        .count();
        self.rows.truncate(count);
        self.is_partial = self.total > count as u64;
    }

    /// The memory that the [`Members`] of its cursor need, if further batches follow.
    pub fn member_bytes(&self) -> Option<usize> {
        (self.is_partial).then_some(self.total as usize * MEMBER_BYTES)
    }

    pub fn into_batch(self) -> Batch {
        let last = self.rows.last().filter(|_| self.is_partial);
        Batch {
            continues_after: last.and_then(|it| it.key.clone()),
            rows: self.rows,
        }
    }
}

impl CursorPage {
    pub fn row_count(&self) -> usize {
        self.rows.len()
    }

    /// Its first rows. `query` is parsed from its arguments.
    pub fn table(&self, count: usize, query: Arc<Query>, memory: Arc<Account>) -> Table {
        let table = Table {
            query,
            total: self.total,
            rows: self.rows[..count].to_vec(),
            lacks_fields: self.lacks_fields,
            is_copy: false,
            is_partial: false,
            memory,
        };
        table.count_bytes();
        table
    }
}

impl Cursors {
    /// Checks that a new cursor may keep members of this size. They leave a quarter of the memory for cursors to rows.
    ///
    /// # Errors
    /// It may not. Without them it would return documents that are written later.
    pub fn check_room_for_members(&self, bytes: usize, memory: &Account) -> Result<()> {
        let room = (memory.cursor_bytes_max() / 4 * 3).saturating_sub(self.bytes());
        match bytes <= room {
            true => Ok(()),
            false => Err(invalid(format!("the cursor needs {bytes} bytes for its matches, and {room} are free; narrow the query, delete cursors with FT.CURSOR DEL, or raise maxmemory"))),
        }
    }

    /// Keeps the result of a query that has asked for a cursor. It needs `members` if it has [`Table::member_bytes`].
    ///
    /// # Errors
    /// The node has too many cursors, or too large ones.
    pub fn open(
        &mut self,
        mut table: Table,
        members: Option<Members>,
        owner: CursorOwner,
        (node, random): (u128, u32),
        now: Timestamp,
    ) -> Result<CursorId> {
        let (query, memory) = (table.query.clone(), table.memory.clone());
        let Output::Aggregate(_, Some(options)) = query.output else {
            return Err(CommandError::Syntax);
        };
        if let Some(members) = &members {
            self.check_room_for_members(members.bytes(), &memory)?;
        }
        if table.is_copy
            && (self.bytes() + table.bytes() > memory.copied_bytes_max()
                || table.rows.iter().any(|it| it.bytes() > MESSAGE_BYTES_MAX))
        {
            table.omit_fields();
        }
        let mut ids = (0..).map(|it| CursorId::new(node, random.wrapping_add(it)));
        let id = ids
            .find(|id| !self.0.contains_key(id))
            .expect("few are in use");
        let header = CursorPage {
            version: 0,
            index: (query.definition.name.clone(), query.definition.id),
            arguments: query.arguments.clone(),
            next_batch: None,
            total: table.total,
            rows: Vec::new(),
            lacks_fields: table.lacks_fields,
        };
        let is_one_page = table.rows.len() <= options.count && !table.is_partial;
        let mut batch = table.into_batch();
        if let Some(members) = &members {
            // They were found after the batch. A document that was renamed in between would come twice.
            (batch.rows).retain(|row| row.key.as_ref().is_some_and(|it| members.contains(it)));
        }
        let mut cursor = Cursor {
            owner,
            header,
            rows: VecDeque::with_capacity(batch.rows.len()),
            continues_after: batch.continues_after,
            members,
            rows_read: 0,
            options,
            memory,
            used_at: now,
            is_being_read: true,
        };
        let arguments = query.arguments.iter().map(|it| size_of_val(it) + it.len());
        let bytes = arguments.sum::<usize>() + cursor.push(batch.rows);
        cursor.memory.set(bytes);
        let bytes_max = cursor.memory.cursor_bytes_max();
        if !is_one_page && (self.0.len() >= CURSORS_MAX || self.bytes() + bytes > bytes_max) {
            return Err(invalid(format!("a node keeps at most {CURSORS_MAX} cursors with {} MiB in all; delete some with FT.CURSOR DEL", bytes_max >> 20)));
        }
        self.0.insert(id, cursor);
        Ok(id)
    }

    pub fn answer(&mut self, request: CursorRequest, now: Timestamp) -> CursorAnswer {
        let held = self.bytes();
        let Some(cursor) = self
            .0
            .get_mut(&request.id)
            .filter(|it| it.owner == request.owner && !it.is_idle(now))
        else {
            return CursorAnswer::NotFound;
        };
        cursor.used_at = now;
        cursor.is_being_read = !matches!(request.call, CursorCall::Advance(..));
        let answer = match request.call {
            CursorCall::Peek(count) => CursorAnswer::Page(cursor.peek(0, count)),
            CursorCall::PeekPast(skipped, count) => {
                let page = cursor.peek(skipped, count);
                let has_all = skipped.saturating_add(page.rows.len()) >= cursor.rows.len();
                CursorAnswer::LaterPage(page, has_all && cursor.continues_after.is_none())
            }
            CursorCall::Append(version, _) | CursorCall::Advance(version, _)
                if version != cursor.header.version =>
            {
                CursorAnswer::Conflict
            }
            CursorCall::Append(_, batch) => cursor.append(batch, held),
            CursorCall::Advance(_, count) => cursor.advance(count),
            CursorCall::Delete => CursorAnswer::Closed,
        };
        match answer {
            CursorAnswer::Changed => cursor.header.version += 1,
            CursorAnswer::Closed => drop(self.0.remove(&request.id)),
            _ => {}
        }
        answer
    }

    /// The number of all cursors, and of those of one index.
    pub fn counts(&self, database: u16, index: &str) -> (usize, usize) {
        let own = self
            .0
            .values()
            .filter(|it| it.owner.database == database && it.header.index.0 == index);
        (self.0.len(), own.count())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has_idle(&self, now: Timestamp) -> bool {
        self.0.values().any(|it| it.is_idle(now))
    }

    pub fn remove_idle(&mut self, now: Timestamp) {
        self.0.retain(|_, it| !it.is_idle(now));
    }

    /// Whether they hold memory that was free when they were opened, and that the data has taken since.
    pub fn exceed(&self, memory: &Account) -> bool {
        self.bytes() > memory.open_cursor_bytes_max()
    }

    /// Returns that memory, by closing the largest cursors. Returns their number.
    pub fn shrink(&mut self, memory: &Account) -> usize {
        let before = self.0.len();
        while self.exceed(memory) {
            let Some((&id, _)) = self.0.iter().max_by_key(|it| it.1.bytes()) else {
                break;
            };
            self.0.remove(&id);
        }
        before - self.0.len()
    }

    fn bytes(&self) -> usize {
        self.0.values().map(Cursor::bytes).sum()
    }
}

impl Cursor {
    fn bytes(&self) -> usize {
        self.memory.bytes() + self.members.as_ref().map_or(0, Members::bytes)
    }

    /// Returns the memory that the rows now take.
    fn push(&mut self, rows: Vec<Row>) -> usize {
        let before = self.rows.len();
        self.rows.extend(rows.into_iter().map(PackedRow::new));
        self.rows.range(before..).map(PackedRow::bytes).sum()
    }

    fn peek(&mut self, skipped: usize, count: Option<usize>) -> CursorPage {
        let count = count.unwrap_or(self.options.count);
        self.options.count = count;
        let left = self.rows.iter().skip(skipped);
        let (left_count, unpacked) = (left.len(), left.take(count).map(PackedRow::unpacked));
        let rows = Vec::from_iter(fitting(unpacked, MESSAGE_BYTES_MAX));
        let taken = rows.len();
        // The rows that are left must not pile up when pages are cut short.
        let needs_batch = taken == left_count
            && taken < count
            && self.memory.bytes() < self.memory.cursor_bytes_max() / BATCH_SHARE / 2
            || taken == 0;
        let batch = |key| {
            Pass::Batch(
                count
                    .max(self.rows_read)
                    .clamp(BATCH_ROWS_MIN, BATCH_ROWS_MAX),
                Some(key),
            )
        };
        CursorPage {
            rows,
            next_batch: self
                .continues_after
                .clone()
                .filter(|_| needs_batch)
                .map(batch),
            ..self.header.clone()
        }
    }

    /// Keeps as much of the batch as fits beside the bytes that all cursors have `held`.
    fn append(&mut self, mut batch: Batch, held: usize) -> CursorAnswer {
        let Some(room) = self.memory.cursor_bytes_max().checked_sub(held) else {
            return CursorAnswer::Full;
        };
        if let Some(members) = &self.members {
            let is_new = |row: &mut Row| !row.key.as_ref().is_some_and(|it| members.contains(it));
            self.rows_read += batch.rows.extract_if(.., is_new).count();
        }
        let count = fitting(batch.rows.iter(), room / 2).count();
        if count < batch.rows.len() {
            batch.rows.truncate(count);
            batch.continues_after.clone_from(&batch.rows[count - 1].key);
        }
        let bytes = self.push(batch.rows);
        self.memory.set(self.memory.bytes() + bytes);
        self.continues_after = batch.continues_after;
        CursorAnswer::Changed
    }

    fn advance(&mut self, count: usize) -> CursorAnswer {
        let read = self.rows.drain(..count.min(self.rows.len()));
        self.rows_read += read.len();
        self.memory.release(read.map(|it| it.bytes()).sum());
        if self.rows.len() < self.rows.capacity() / 2 {
            self.rows.shrink_to_fit();
        }
        match self.rows.is_empty() && self.continues_after.is_none() {
            true => CursorAnswer::Closed,
            false => CursorAnswer::Changed,
        }
    }

    fn is_idle(&self, now: Timestamp) -> bool {
        now.0
            > self.used_at.0
                + if self.is_being_read {
                    IDLE_MS_MAX
                } else {
                    self.options.idle_ms
                }
    }
}
