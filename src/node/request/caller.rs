//! The client's options that affect how a command runs.

use ringfort_commands::{Coverage, Session};
use ringfort_protocol::Proto;

/// The default is the node itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct Caller {
    pub proto: Proto,
    /// Lookups do not update LRU or LFU data (CLIENT NO-TOUCH).
    pub untouched: bool,
    /// It is on the cluster port, where commands over all keys cover only this node's slots.
    pub is_cluster: bool,
    pub coverage: Coverage,
    /// The client has sent nothing after this command so far.
    pub is_last: bool,
    /// What the client has sent after this command may concern other groups.
    pub has_other_groups_next: bool,
    /// It speaks memcached's protocol.
    pub is_items: bool,
    /// It only reads, and its connection has no other command in flight until it is answered.
    pub reads_alone: bool,
    /// The command is part of a transaction that has begun, so `maxmemory` does not reject it.
    pub has_begun: bool,
    /// The client's ID if it uses CLIENT TRACKING NOLOOP ([`Session::author`]).
    pub author: u32,
}

impl Caller {
    pub fn of(session: &Session) -> Self {
        Self {
            proto: session.proto,
            untouched: session.no_touch,
            is_cluster: session.is_cluster,
            is_items: session.is_items,
            coverage: session.coverage,
            author: session.author(),
            ..Self::default()
        }
    }
}

impl From<Proto> for Caller {
    fn from(proto: Proto) -> Self {
        Self {
            proto,
            ..Self::default()
        }
    }
}
