//! Connects [`crate::search`] to the worker.

use ringfort_commands::audit::flush_of;
use ringfort_commands::Session;
use ringfort_protocol::Args;

use super::Worker;
use crate::clients::OpenConn;
use crate::context::Context;
use crate::request::invocation::{ClientCall, Invocation};
use crate::search::{SearchHost, WorkerSearch};

impl SearchHost for Worker {
    fn search_parts(&mut self) -> (&mut WorkerSearch, &mut Context) {
        (&mut self.search, &mut self.cx)
    }
}

impl Worker {
    pub(super) fn search_cycle(&mut self) {
        let data_bytes = self.evictor.used_bytes() as usize;
        for place in self.search.cycle(&mut self.cx, data_bytes) {
            self.evictor.note_changed(place);
            self.published.is_stale = true;
        }
    }

    /// Whether a command is a flush that has to drop search indexes, as in Redis. Those of memcached clients and of an
    /// import keep them.
    pub(super) fn flushes_indexes(&self, session: &Session, call: &Invocation) -> bool {
        let has_indexes = |database: Option<u16>| {
            let databases = &self.shared.search.catalog(&self.shared.topology).databases;
            database.map_or(!databases.is_empty(), |it| databases.contains_key(&it))
        };
        let concerns_indexes = match call.command.command.name {
            "FLUSHALL" => has_indexes(None),
            "FLUSHDB" => has_indexes(Some(call.database)),
            _ => false,
        };
        concerns_indexes
            && !session.is_items
            && !session.is_own
            && flush_of(call.command, &call.args, 0).is_some()
    }

    /// Runs such a flush, after its indexes were dropped.
    pub fn flush_keys(&mut self, session: &Session, conn: &OpenConn, database: u16, args: Args) {
        let mut call = ClientCall::of(session, conn, args);
        call.invocation.database = database;
        self.run_on_keyspace(session, &call);
    }
}
