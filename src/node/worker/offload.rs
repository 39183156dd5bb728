//! What the worker provides to [`crate::offload`].

use ringfort_cluster::GroupId;
use ringfort_commands::Session;
use ringfort_durability::wal::record_bytes;
use ringfort_protocol::Args;

use super::Worker;
use crate::clients::OpenConn;
use crate::group::large_write::{LargeWrite, LargeWriteTarget};
use crate::offload::{large_writes, Offload, OffloadHost};
use crate::request::invocation::Invocation;
use crate::request::PipelinePart;

impl Worker {
    /// Admits the first request of `part`, a large single-key write, to [`large_writes`]. Its connection must have no command in flight.
    /// `None` if it has to take the general path.
    pub fn admit_large_write(
        &mut self,
        session: &mut Session,
        conn: &OpenConn,
        part: &mut PipelinePart,
    ) -> Option<LargeWriteTarget> {
        session.is_ordered = self.cx.io.outbox(conn).is_constrained();
        session.lane = None;
        let prepared = part.requests[0].prepared;
        // The checks are the same for a key of another worker.
        part.requests[0].prepared.is_here = true;
        let is_admitted = self.count_admitted(session, part, 0) > 0;
        part.requests[0].prepared = prepared;
        if !is_admitted
            || !self.host.has_lease
            || self.shared.may_hold_commands()
            || self.shared.interests.is_monitored()
            || self.write_must_catch_up(conn)
        {
            return None;
        }
        let (bytes, spans) = part.args(0);
        let target = large_writes::admit(self, session, conn, prepared, &Args::new(bytes, spans))?;
        self.cx.io.stats.count_traffic(session.is_cluster, 1, 1);
        Some(target)
    }
}

impl OffloadHost for Worker {
    #[inline]
    fn offload(&self) -> &Offload {
        &self.offload
    }

    #[inline]
    fn offload_mut(&mut self) -> &mut Offload {
        &mut self.offload
    }

    #[inline(always)]
    fn accepts_plain_write(&self, invocation: &Invocation, place: usize, group: GroupId) -> bool {
        let command = invocation.command;
        command.is_write && !command.is_special && self.accepts_writes_at_once(place, group)
    }

    fn propose_large_write(&mut self, place: usize, write: LargeWrite) {
        self.expect_growth();
        if let Err(error) = self.reserve_bytes(record_bytes(2, 1, write.region.len())) {
            self.refuse(&[], &error);
            let text = self.cx.log.write_error.clone().unwrap_or_default();
            return self.cx.complete_error(write.to.target, &text);
        }
        let cx = &mut self.cx;
        cx.io.stats.changes.add(1);
        let (now, seed) = (cx.refresh_clock(), cx.rng.next_u64());
        cx.groups[place].propose_large(write, now, seed, &mut cx.io);
        cx.turn.rounds.begin(&cx.groups, &[place], &cx.io);
        self.drive(&mut vec![place]);
    }

    fn resume_applying(&mut self, place: usize) {
        self.apply_all(place);
    }
}
