//! How large the reply to one command may become on this node (docs/limits.md, "Replies").

use ringfort_commands::{Flags, Registered};
use ringfort_protocol::ReplyLimit;
use ringfort_settings::Live;

/// Without `maxmemory`, a reply may exceed the stored data by this much: Redis' default limit for one value.
const UNBUDGETED_BYTES: usize = 512 << 20;
/// With it, by a quarter of it and this much, which is what all unsent replies may take.
const SPARE_BYTES_MIN: usize = 4 << 20;

/// The figures that determine the limits. The worker renews them in each cycle.
#[derive(Clone, Copy, Debug)]
pub struct ReplyLimits {
    spare_bytes: usize,
    /// The data of the whole node.
    stored_bytes: usize,
    /// The hard `client-output-buffer-limit` of normal clients, or `usize::MAX`.
    client_bytes: usize,
}

impl Default for ReplyLimits {
    fn default() -> Self {
        Self {
            spare_bytes: UNBUDGETED_BYTES,
            stored_bytes: 0,
            client_bytes: usize::MAX,
        }
    }
}

impl ReplyLimits {
    pub fn new(live: &Live, stored_bytes: u64) -> Self {
        Self {
            spare_bytes: match live.maxmemory_bytes as usize {
                0 => UNBUDGETED_BYTES,
                bytes => bytes / 4 + SPARE_BYTES_MIN,
            },
            stored_bytes: stored_bytes as usize,
            client_bytes: match live.client_output_buffer_limit.normal.hard_bytes {
                0 => usize::MAX,
                bytes => bytes as usize,
            },
        }
    }

    /// For a reply that goes to one client as it is. `data_bytes` is the present size of what the command can read.
    #[inline]
    pub fn of_command(
        &self,
        command: &Registered,
        data_bytes: impl FnOnce() -> usize,
    ) -> ReplyLimit {
        let spec = command.command;
        let is_for_client = !spec.flags.has(Flags::INTERNAL)
            || spec.keys_within.is_some() && !spec.flags.has(Flags::PROTOCOL)
            || spec.is_scripting()
            || spec.stands_for.is_some();
        if !is_for_client {
            return ReplyLimit::NONE;
        }
        match self.of_transaction(data_bytes()) {
            limit if limit.bytes() <= self.client_bytes => limit,
            _ => ReplyLimit::Client(self.client_bytes),
        }
    }

    /// For the replies of a transaction between groups, which may be those of several clients.
    #[inline]
    pub fn of_transaction(&self, data_bytes: usize) -> ReplyLimit {
        ReplyLimit::Node(self.spare_bytes + self.stored_bytes.max(data_bytes))
    }
}
