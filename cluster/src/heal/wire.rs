//! The messages of self-healing, and their encoding.

use crate::control_codec::{decode, encode, ControllerMessageError};
use crate::meta::ExclusionRequest;
use crate::types::{Epoch, ReplicaId};
use bincode::{Decode, Encode};

/// The highest valid ballot, so that ids and terms derived from one cannot overflow.
pub(super) const BALLOT_MAX: Epoch = Epoch(1 << 44);

/// What a node sends to the meta leader once a second, while leases are on or a replica is lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct CheckIn {
    /// All its workers have dropped the replicas that the topology of this epoch marks as lost or removed.
    pub follows: Epoch,
    /// It serves only under a lease, also after a restart: `Topology::leases_since` of its stored topology.
    pub leases_since: Option<Epoch>,
    /// It runs with `durability none`.
    pub is_diskless: bool,
}

/// The state of the meta group on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct MetaStatus {
    /// It runs with `durability none`.
    pub is_diskless: bool,
    /// Its replica is the leader, or is in contact with one.
    pub has_leader: bool,
    /// Its replica, if that knows the membership.
    pub replica: Option<ReplicaId>,
    /// No replica up to this id will run there again.
    pub lost_up_to: ReplicaId,
    /// The highest ballot that it has promised.
    pub promised: Epoch,
    /// Its stored topology, encoded, if that has anything newer than the requester's.
    pub stored: Option<Vec<u8>>,
}

/// A request to another node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum HealRequest {
    /// To the leader of the meta group.
    CheckIn(CheckIn),
    /// Asks for a [`MetaStatus`]. The requester has the topology of `epoch`, and the meta group's membership of epoch
    /// `changed`.
    Survey { epoch: Epoch, changed: Epoch },
    /// Asks a node to give up its replica of the meta group, and to start none of a lower ballot. `base` is the encoded topology from
    /// which the group is to restart.
    Promise { ballot: Epoch, base: Vec<u8> },
    /// To the leader of the meta group.
    Exclude(Vec<ExclusionRequest>),
}

/// The response to a request of the same kind.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum HealAnswer {
    /// A lease for a node that has adopted the topology of this epoch. `None` if the responder cannot prove that it is
    /// the leader.
    Lease(Option<Epoch>),
    Survey(MetaStatus),
    /// Whether the promise is given and stored.
    Promised(bool),
    /// The leader's encoded topology, which shows what was granted.
    Exclusions(Vec<u8>),
}

impl HealRequest {
    /// The request as bytes.
    ///
    /// # Errors
    /// When it is too large to be encoded.
    pub fn encode(&self) -> Result<Vec<u8>, ControllerMessageError> {
        encode(self)
    }

    /// Reads what [`HealRequest::encode`] wrote.
    ///
    /// # Errors
    /// When the bytes are of another version, damaged, or out of range.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControllerMessageError> {
        match decode(bytes)? {
            Self::Promise { ballot, .. } if ballot > BALLOT_MAX => {
                Err(ControllerMessageError::Unsound("ballot"))
            }
            request => Ok(request),
        }
    }
}

impl HealAnswer {
    /// The response as bytes.
    ///
    /// # Errors
    /// When it is too large to be encoded.
    pub fn encode(&self) -> Result<Vec<u8>, ControllerMessageError> {
        encode(self)
    }

    /// Reads what [`HealAnswer::encode`] wrote.
    ///
    /// # Errors
    /// When the bytes are of another version or damaged.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControllerMessageError> {
        decode(bytes)
    }
}
