//! How a command runs. `multikey/planner.rs` chooses the plan.

use ringfort_cluster::GroupId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plan {
    /// At once, on the connection or the node: PING, CONFIG, SUBSCRIBE.
    Node,
    /// EVAL and FCALL are prepared, and then planned by their keys.
    Script,
    /// BLPOP and the like are validated, and then planned by their keys.
    Blocking,
    /// On an empty keyspace, because the command names no key.
    NoKeys,
    /// On one group, at whichever worker or node leads it.
    Group(GroupId),
    /// Each group gets its own keys, and the replies are merged: MGET, DEL, XREAD.
    Split,
    /// On keys that the command does not name: DBSIZE, FLUSHALL, SCAN, RANDOMKEY.
    Keyspace,
    /// As a transaction between groups: RENAME, MSET.
    Atomic,
}
