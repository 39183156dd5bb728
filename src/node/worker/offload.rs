//! What the worker provides to [`crate::offload`].

use ringfort_cluster::GroupId;
use ringfort_durability::wal::record_bytes;

use super::Worker;
use crate::group::large_write::LargeWrite;
use crate::offload::{Offload, OffloadHost};
use crate::request::invocation::Invocation;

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
