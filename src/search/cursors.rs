//! The cursors of FT.AGGREGATE on one node. A cursor holds the rest of a finished result.

use std::collections::BTreeMap;

use ringfort_commands::CommandError;
use ringfort_protocol::Reply;
use ringfort_store::Timestamp;

use crate::arguments::{invalid, unsupported, Arguments};
use crate::part::{Row, ROW_BYTES_MAX};
use crate::{Result, Table};

pub const IDLE_MS_MAX: u64 = 300_000;
const CURSORS_MAX: usize = 1024;

#[derive(Clone, Copy)]
pub struct CursorOptions {
    pub count: usize,
    pub idle_ms: u64,
}

/// A cursor is found only with the same user, database and index.
#[derive(PartialEq, Eq)]
pub struct CursorOwner {
    pub user: Vec<u8>,
    pub database: u16,
    pub index: Vec<u8>,
}

struct Cursor {
    owner: CursorOwner,
    table: Table,
    options: CursorOptions,
    bytes: usize,
    used_at: Timestamp,
}

#[derive(Default)]
pub struct Cursors(BTreeMap<u64, Cursor>);

impl Table {
    /// Writes the whole result, or returns it if the query has asked for a cursor.
    pub fn write(mut self, reply: &mut Reply) -> Option<Self> {
        if self.cursor.is_some() {
            return Some(self);
        }
        self.write_rows(usize::MAX, reply);
        None
    }
}

impl Cursors {
    /// Writes the first rows of a result that [`Table::write`] has returned, and keeps the others.
    ///
    /// # Errors
    /// The node has too many cursors, or too large ones.
    pub fn open(
        &mut self,
        table: Table,
        owner: CursorOwner,
        random: u64,
        now: Timestamp,
        reply: &mut Reply,
    ) -> Result<()> {
        let options = table.cursor.expect("it has asked for a cursor");
        let bytes = table.rows.iter().skip(options.count).map(Row::bytes).sum();
        let held: usize = self.0.values().map(|it| it.bytes).sum();
        if bytes > 0 && (self.0.len() >= CURSORS_MAX || held + bytes > ROW_BYTES_MAX) {
            return Err(invalid(format!("a node keeps at most {CURSORS_MAX} cursors with 512 MiB in all; delete some with FT.CURSOR DEL")));
        }
        // JavaScript clients read it as a double.
        let id = ((random >> 12) + 1..)
            .find(|id| !self.0.contains_key(id))
            .expect("few are in use");
        self.advance(
            id,
            Cursor {
                owner,
                table,
                options,
                bytes,
                used_at: now,
            },
            reply,
        );
        Ok(())
    }

    /// FT.CURSOR. `arguments` are the subcommand, the index, the cursor and its options.
    ///
    /// # Errors
    /// There is no such cursor, or an option is invalid.
    pub fn command(
        &mut self,
        arguments: &[Vec<u8>],
        owner: &CursorOwner,
        now: Timestamp,
        reply: &mut Reply,
    ) -> Result<()> {
        let mut args = Arguments(arguments);
        let (deletes, _index) = (
            args.value("FT.CURSOR")?.eq_ignore_ascii_case(b"DEL"),
            args.next(),
        );
        let id = args.integer("the cursor", 0, i64::MAX as usize)? as u64;
        let count = args
            .takes("COUNT")
            .then(|| args.integer("COUNT", 1, u32::MAX as usize))
            .transpose()?;
        if let Some(option) = args.next() {
            return Err(unsupported("FT.CURSOR option", option));
        }
        let is_usable = self
            .0
            .get(&id)
            .is_some_and(|it| it.owner == *owner && !it.is_idle(now));
        let Some(mut cursor) = is_usable.then(|| self.0.remove(&id)).flatten() else {
            return Err(CommandError::new(if deletes {
                "Cursor does not exist"
            } else {
                "Cursor not found"
            }));
        };
        if deletes {
            reply.ok();
        } else {
            (cursor.used_at, cursor.options.count) = (now, count.unwrap_or(cursor.options.count));
            self.advance(id, cursor, reply);
        }
        Ok(())
    }

    fn advance(&mut self, id: u64, mut cursor: Cursor, reply: &mut Reply) {
        reply.array(2);
        cursor.table.write_rows(cursor.options.count, reply);
        if cursor.table.rows.is_empty() {
            reply.int(0);
        } else {
            reply.int(id as i64);
            self.0.insert(id, cursor);
        }
    }

    pub fn has_idle(&self, now: Timestamp) -> bool {
        self.0.values().any(|it| it.is_idle(now))
    }

    pub fn remove_idle(&mut self, now: Timestamp) {
        self.0.retain(|_, it| !it.is_idle(now));
    }
}

impl Cursor {
    fn is_idle(&self, now: Timestamp) -> bool {
        now.0 > self.used_at.0 + self.options.idle_ms
    }
}
