//! The requests and responses that nodes with suspects exchange, and their encoding. Decoding rejects invalid content.

use super::ReplicaStatus;
use crate::control_codec::{decode, encode, ControllerMessageError};
use crate::replica::{MEMBERS_MAX, NUMBER_MAX};
use crate::types::{GroupId, Index, ReplicaId, Term};
use bincode::{Decode, Encode};

/// The maximum number of groups in one request. Further ones wait for the next round.
pub const GROUPS_PER_REQUEST_MAX: usize = 1024;

/// A request about many groups at once.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SuspectsRequest {
    /// Asks for the state of the node's replicas of these groups.
    Tell(Vec<GroupId>),
    /// Asks these replicas to agree to an election.
    Agree(Vec<Agree>),
}

/// Asks one replica to agree to an election.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Agree {
    pub group: GroupId,
    /// The replica that must agree.
    pub replica: ReplicaId,
    /// Its reported state. It refuses if that has changed.
    pub suspect: bool,
    pub last: (Term, Index),
    /// The replica to elect, in a term after `term`.
    pub elected: ReplicaId,
    pub term: Term,
}

/// The response to a request of the same kind.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SuspectsAnswer {
    Statuses(Vec<(GroupId, Option<ReplicaStatus>)>),
    /// The groups whose replicas agree.
    Agreed(Vec<GroupId>),
}

/// Whether a reported state is within the limits.
pub(crate) fn is_valid_status(status: &ReplicaStatus) -> bool {
    let numbers = [
        status.term.0,
        status.last.0 .0,
        status.last.1 .0,
        status.replica.0,
    ];
    let lists = [
        &status.members.voters,
        &status.members.outgoing,
        &status.members.learners,
        &status.members.learners_next,
    ];
    numbers.iter().all(|&number| number <= NUMBER_MAX)
        && lists.iter().all(|list| list.len() <= MEMBERS_MAX)
}

impl SuspectsRequest {
    /// Encodes the request.
    ///
    /// # Errors
    /// If it exceeds the codec's size limit.
    pub fn encode(&self) -> Result<Vec<u8>, ControllerMessageError> {
        encode(self)
    }

    /// Decodes the output of [`SuspectsRequest::encode`].
    ///
    /// # Errors
    /// If the input has another schema version, is corrupt, or has invalid content.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControllerMessageError> {
        let request: Self = decode(bytes)?;
        let (count, is_sound) = match &request {
            Self::Tell(groups) => (groups.len(), true),
            Self::Agree(all) => (all.len(), all.iter().all(|one| one.term.0 <= NUMBER_MAX)),
        };
        match () {
            () if count > GROUPS_PER_REQUEST_MAX => {
                Err(ControllerMessageError::Unsound("number of groups"))
            }
            () if !is_sound => Err(ControllerMessageError::Unsound("term")),
            () => Ok(request),
        }
    }
}

impl SuspectsAnswer {
    /// Encodes the response.
    ///
    /// # Errors
    /// If it exceeds the codec's size limit.
    pub fn encode(&self) -> Result<Vec<u8>, ControllerMessageError> {
        encode(self)
    }

    /// Decodes the output of [`SuspectsAnswer::encode`].
    ///
    /// # Errors
    /// If the input has another schema version, is corrupt, or has invalid content.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControllerMessageError> {
        let answer: Self = decode(bytes)?;
        let (count, is_sound) = match &answer {
            Self::Statuses(all) => {
                let mut status = all.iter().filter_map(|(_, status)| status.as_ref());
                (all.len(), status.all(is_valid_status))
            }
            Self::Agreed(groups) => (groups.len(), true),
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
