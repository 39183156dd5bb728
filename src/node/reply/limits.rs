//! How large the reply to one command may become on this node (docs/limits.md, "Replies").

use ringfort_cluster::NodeId;
use ringfort_commands::held_reads::Holding;
use ringfort_commands::{Flags, Registered};
use ringfort_protocol::ReplyLimit;
use ringfort_settings::Live;

/// Without `maxmemory`, a reply may exceed the stored data by this much: Redis' default limit for one value.
const UNBUDGETED_BYTES: usize = 512 << 20;
/// With it, by a quarter of it and this much, which is what all unsent replies may take.
const SPARE_BYTES_MIN: usize = 4 << 20;
/// A group's share of a reply is built up to this size, however many groups there are.
const SHARE_BYTES_MIN: usize = 256 << 10;

/// The figures that determine the limits. The worker renews them in each cycle.
#[derive(Clone, Copy, Debug)]
pub struct ReplyLimits {
    spare_bytes: usize,
    /// The data of the whole node.
    stored_bytes: usize,
    /// The hard `client-output-buffer-limit` of normal clients, or `usize::MAX`.
    client_bytes: usize,
    node: NodeId,
    groups: usize,
}

impl Default for ReplyLimits {
    fn default() -> Self {
        Self {
            spare_bytes: UNBUDGETED_BYTES,
            stored_bytes: 0,
            client_bytes: usize::MAX,
            node: NodeId::ZERO,
            groups: 1,
        }
    }
}

impl ReplyLimits {
    pub fn new(live: &Live, stored_bytes: u64, node: NodeId, groups: usize) -> Self {
        Self {
            node,
            groups,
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

    /// For a reply that is sent in parts.
    pub fn of_parts(&self) -> ReplyLimit {
        ReplyLimit::Client(self.client_bytes)
    }

    /// The size up to which a read's reply is built at once.
    pub fn built_bytes(&self) -> usize {
        crate::os::reply_size(self.spare_bytes / 4)
    }

    /// How much of all larger ones is written ahead.
    pub fn buffer_bytes(&self) -> usize {
        self.spare_bytes
    }

    /// When the reads of a command are held. `is_share`: its reply may be merged with one of each other group.
    #[inline]
    pub fn holding(&self, token: u64, is_share: bool, limit: ReplyLimit) -> Holding {
        let share = (self.spare_bytes / self.groups.max(4)).max(SHARE_BYTES_MIN);
        Holding {
            built_bytes: match is_share {
                true => crate::os::reply_size(share),
                false => self.built_bytes(),
            },
            snapshot_bytes_max: limit.bytes(),
            node: self.node.0,
            token,
        }
    }
}
