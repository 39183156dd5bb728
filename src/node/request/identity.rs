//! The identity of a forwarded command, and the replies with which a leader tells the sender that it
//! has to find out the outcome (docs/design/writes.md, "A write is applied exactly once").

use ringfort_cluster::slot::SLOTS;
use ringfort_cluster::{GroupId, GroupMap};
use ringfort_store::WriteId;

// Neither is RESP, so no script can return one. Only senders with a session get them.
/// The leader cannot tell whether the command is applied.
pub const IN_DOUBT: &[u8] = b"\x01in doubt";
/// The command was not applied, because it is behind its session's fence.
pub const SKIPPED: &[u8] = b"\x01skipped";

const GROUP_BITS: u32 = SLOTS.ilog2();
/// Sequence numbers follow the wall clock at this rate. They last until the year 2109.
pub const SEQUENCE_PER_MS: u64 = 256;
pub const SEQUENCE_MAX: u64 = u64::MAX >> GROUP_BITS;

/// A forwarded command. Its request id consists of its group's tag and its sequence number. The session is
/// added to the latter, so that a late reply from before a restart matches no request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionRequest {
    pub session: u64,
    pub request: u64,
}

impl SessionRequest {
    #[inline]
    pub fn new(id: WriteId, group: GroupId) -> Self {
        Self {
            session: id.session,
            request: id.sequence.wrapping_add(id.session) << GROUP_BITS | u64::from(group.tag()),
        }
    }

    #[inline]
    pub fn id(self) -> WriteId {
        WriteId {
            session: self.session,
            sequence: (self.request >> GROUP_BITS).wrapping_sub(self.session) & SEQUENCE_MAX,
        }
    }
}

/// The group of a request that this node has sent.
#[inline]
pub fn group_of_request(request: u64, map: &GroupMap) -> GroupId {
    map.with_tag(tag_of_request(request))
}

/// The [tag](GroupId::tag) of its group.
#[inline]
pub fn tag_of_request(request: u64) -> u16 {
    request as u16 % SLOTS
}
