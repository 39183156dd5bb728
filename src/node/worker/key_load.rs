//! The periodic work for a HOTKEYS session.

use ringfort_commands::Host;

use super::Worker;
use crate::context::Dispatcher;
use crate::metrics::key_load::SampledRead;

impl Worker {
    /// Called every cycle: counts the replies to sampled reads, and ends a session that is over.
    pub(super) fn track_key_load(&mut self) {
        for read in self.key_load.take_reads() {
            let owner = self.cx.worker_of(self.cx.shard_of(&read.key));
            self.task(owner, move |there| there.count_reply(&read));
        }
        let tracker = &self.cx.shared.hot_keys;
        if self.cx.number != 0 || !tracker.is_active() {
            return;
        }
        let (now, commands) = (self.host.now(), self.host.command_use());
        let is_over = tracker.session().as_mut().is_some_and(|session| {
            session.learn_costs(commands);
            session.is_over(now)
        });
        if is_over {
            tracker.stop(now, self.host.report().cpu);
        }
    }

    /// A node without a replica of the key's shard counts nothing.
    fn count_reply(&self, read: &SampledRead) {
        let place = self.cx.place_here(self.cx.shard_of(&read.key));
        let Some(shard) = place.and_then(|place| self.cx.shards.get(place)) else {
            return;
        };
        let keyspace = shard.databases.keyspace(read.database);
        if let Ok(Some(value)) = keyspace.peek_str(&read.key, shard.read_clock(self.cx.now())) {
            self.key_load.note_reply(read, value.len());
        }
    }
}
