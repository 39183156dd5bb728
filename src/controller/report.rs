//! The report that a node sends to the controller, about once a second and after changes. Does not interpret it.

use super::{decode, encode, ControllerMessageError};
use crate::placement::SMALL_BYTES;
use bincode::{Decode, Encode};
use ringfort_cluster::replica::Replica;
use ringfort_cluster::topology::{Members, Node, META_GROUP, REPLICAS_OF_GROUP_MAX};
use ringfort_cluster::types::{Epoch, GroupId, Index, ReplicaId, Term};
use ringfort_cluster::SLOTS;

/// The limit on each list in a report: one element for every group and one for the meta group.
pub const GROUPS_OF_REPORT_MAX: usize = SLOTS as usize + 1;

/// The status of a node and its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NodeReport {
    /// The node's own description. The topology is updated if it differs.
    pub node: Node,
    /// The epoch of the newest topology that it knows.
    pub epoch: Epoch,
    pub groups: Vec<GroupReport>,
    /// Replicas in the topology whose data it no longer has.
    pub lost: Vec<(GroupId, ReplicaId)>,
    /// Replicas that may lack entries that they acknowledged. They do not participate until that is resolved.
    pub suspect: Vec<(GroupId, ReplicaId)>,
    /// Its load, for display.
    pub load: NodeLoad,
}

/// How busy a node is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeLoad {
    /// The memory use of the process.
    pub memory_bytes: u64,
    pub ops_per_sec: u64,
    pub clients: u32,
    /// The p99 latency of its clients' commands over the last few seconds; 0 if unknown.
    pub p99_us: u64,
    pub uptime_s: u64,
    /// Its disk is full or failing.
    pub refuses_writes: bool,
}

/// One replica of a node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct GroupReport {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub term: Term,
    /// How much data it holds.
    pub bytes: u64,
    /// The last entry that it has applied.
    pub applied: Index,
    /// The state that only the leader knows; `None` on other replicas.
    pub leads: Option<LedGroup>,
}

/// A group as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LedGroup {
    pub members: Members,
    /// The epoch of `members`.
    pub changed: Epoch,
    /// A membership change or leadership transfer is in progress.
    pub changing: bool,
    /// The members that lack at most the newest entries, including the leader.
    pub caught_up: Vec<ReplicaId>,
}

impl GroupReport {
    /// Builds a replica's report. A leader that has not applied an entry of its own term does not report as leader,
    /// because it may not know the latest membership.
    #[must_use]
    pub fn of(replica: &Replica, bytes: u64) -> Self {
        let leads = replica.is_leader() && replica.has_applied_own_term();
        Self {
            group: replica.group(),
            replica: replica.id(),
            term: replica.term(),
            bytes,
            applied: replica.last_applied(),
            leads: leads.then(|| LedGroup::of(replica)),
        }
    }

    /// Whether it is small enough to be copied almost instantly.
    pub(super) fn is_small(&self) -> bool {
        self.bytes < SMALL_BYTES
    }
}

impl LedGroup {
    fn of(replica: &Replica) -> Self {
        let membership = replica.membership();
        let members = Members::from(&membership);
        let caught_up = |id: &ReplicaId| *id == replica.id() || replica.has_caught_up(*id);
        Self {
            caught_up: members.all().into_iter().filter(caught_up).collect(),
            changed: membership.epoch,
            changing: replica.is_changing() || replica.transferring_to().is_some(),
            members,
        }
    }

    fn is_sound(&self, group: GroupId) -> bool {
        let count = self.members.all().len();
        let fits = group == META_GROUP || count <= REPLICAS_OF_GROUP_MAX;
        fits && self.members.is_sound() && self.caught_up.len() <= count
    }
}

impl NodeReport {
    /// Encodes the report.
    ///
    /// # Errors
    /// If it exceeds the codec's size limit.
    pub fn encode(&self) -> Result<Vec<u8>, ControllerMessageError> {
        encode(self)
    }

    /// Decodes the output of [`NodeReport::encode`].
    ///
    /// # Errors
    /// If the input has another schema version, is corrupt, or has invalid content.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControllerMessageError> {
        let report: Self = decode(bytes)?;
        let sound = |group: &GroupReport| {
            let led = group.leads.as_ref();
            led.is_none_or(|led| led.is_sound(group.group))
        };
        let lists = [report.groups.len(), report.lost.len(), report.suspect.len()];
        match () {
            () if report.node.check().is_err() => Err(ControllerMessageError::Unsound("node")),
            () if lists.iter().any(|&count| count > GROUPS_OF_REPORT_MAX) => {
                Err(ControllerMessageError::Unsound("number of groups"))
            }
            () if !report.groups.iter().all(sound) => Err(ControllerMessageError::Unsound("group")),
            () => Ok(report),
        }
    }
}
