//! The requests and responses that survivors exchange in a forced recovery, and their encoding. Decoding rejects
//! invalid content.

use crate::control_codec::{decode, encode, ControllerMessageError};
use crate::meta::Recovery;
use crate::replica::{Force, MEMBERS_MAX, NUMBER_MAX};
use crate::suspects::{is_valid_status, ReplicaStatus, GROUPS_PER_REQUEST_MAX};
use crate::topology::NODES_MAX;
use crate::types::{Epoch, GroupId, Index, ReplicaId, Term};
use crate::NodeId;
use bincode::{Decode, Encode};

/// A request to a survivor. Requests are never forwarded.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RecoverRequest {
    /// Asks for the state of its replicas of these groups, which of the lost nodes it is connected to, and its topology
    /// if that is newer.
    Tell {
        lost: Vec<NodeId>,
        known: Epoch,
        groups: Vec<GroupId>,
    },
    /// These replicas must vote only for the chosen ones from now on.
    Yield(Vec<Yield>),
    /// These replicas must become the only voters of their groups.
    Choose(Vec<Choose>),
    /// The meta leader must propose this.
    Settle(Recovery),
}

/// The response to a request of the same kind.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RecoverAnswer {
    Statuses {
        linked: Vec<NodeId>,
        newest: Option<Vec<u8>>,
        groups: Vec<(GroupId, Option<ReplicaStatus>)>,
    },
    /// The groups whose replicas have yielded.
    Yielded(Vec<GroupId>),
    /// The groups whose replicas have written and applied the forced change.
    Chosen(Vec<GroupId>),
    /// The error, if the request failed.
    Settled(Option<String>),
}

/// Asks one replica to yield to the chosen one.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Yield {
    pub group: GroupId,
    /// The replica that must yield.
    pub replica: ReplicaId,
    /// Its reported last entry. It refuses if that has changed.
    pub last: (Term, Index),
    /// The chosen replica, which will lead in a term after `term`.
    pub to: ReplicaId,
    pub term: Term,
}

/// Asks one replica to become the only voter.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Choose {
    pub group: GroupId,
    /// The chosen replica.
    pub replica: ReplicaId,
    /// Its reported last entry. It refuses if that has changed.
    pub last: (Term, Index),
    pub term: Term,
    pub learners: Vec<ReplicaId>,
    pub epoch: Epoch,
}

impl Choose {
    /// The parameters for `Replica::force`.
    #[must_use]
    pub fn force(&self) -> Force {
        Force {
            term: self.term,
            learners: self.learners.clone(),
            epoch: self.epoch,
        }
    }

    fn is_sound(&self) -> bool {
        let numbers = [self.term.0, self.epoch.0];
        let learners = self.learners.len() < MEMBERS_MAX;
        learners && self.term > Term(0) && numbers.iter().all(|&number| number <= NUMBER_MAX)
    }
}

impl RecoverRequest {
    /// Encodes the request.
    ///
    /// # Errors
    /// If it exceeds the codec's size limit.
    pub fn encode(&self) -> Result<Vec<u8>, ControllerMessageError> {
        encode(self)
    }

    /// Decodes the output of [`RecoverRequest::encode`].
    ///
    /// # Errors
    /// If the input has another schema version, is corrupt, or has invalid content.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControllerMessageError> {
        let request: Self = decode(bytes)?;
        let (count, is_sound) = match &request {
            Self::Tell { lost, groups, .. } => (groups.len(), lost.len() <= NODES_MAX),
            Self::Yield(all) => (all.len(), all.iter().all(|one| one.term.0 <= NUMBER_MAX)),
            Self::Choose(all) => (all.len(), all.iter().all(Choose::is_sound)),
            Self::Settle(recovery) => (0, recovery.lost.len() <= NODES_MAX),
        };
        match () {
            () if count > GROUPS_PER_REQUEST_MAX => {
                Err(ControllerMessageError::Unsound("number of groups"))
            }
            () if !is_sound => Err(ControllerMessageError::Unsound(
                "term, epoch or number of nodes",
            )),
            () => Ok(request),
        }
    }
}

impl RecoverAnswer {
    /// Encodes the response.
    ///
    /// # Errors
    /// If it exceeds the codec's size limit.
    pub fn encode(&self) -> Result<Vec<u8>, ControllerMessageError> {
        encode(self)
    }

    /// Decodes the output of [`RecoverAnswer::encode`].
    ///
    /// # Errors
    /// If the input has another schema version, is corrupt, or has invalid content.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControllerMessageError> {
        let answer: Self = decode(bytes)?;
        let (count, is_sound) = match &answer {
            Self::Statuses { linked, groups, .. } => {
                let mut status = groups.iter().filter_map(|(_, status)| status.as_ref());
                let is_sound = linked.len() <= NODES_MAX && status.all(is_valid_status);
                (groups.len(), is_sound)
            }
            Self::Yielded(groups) | Self::Chosen(groups) => (groups.len(), true),
            Self::Settled(_) => (0, true),
        };
        match () {
            () if count > GROUPS_PER_REQUEST_MAX => {
                Err(ControllerMessageError::Unsound("number of groups"))
            }
            () if !is_sound => Err(ControllerMessageError::Unsound("replica")),
            () => Ok(answer),
        }
    }
}
