//! The requests and responses that nodes with suspects exchange, and their encoding. Decoding rejects invalid content.

use super::ReplicaStatus;
use crate::controller::{decode, encode, ControllerMessageError};
use crate::replica::{MEMBERS_MAX, NUMBER_MAX};
use crate::types::{Index, ReplicaId, ShardId, Term};
use bincode::{Decode, Encode};

/// The maximum number of groups in one request. Further ones wait for the next round.
pub const GROUPS_OF_QUESTION_MAX: usize = 1024;

/// A request about many groups at once.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SuspectsQuestion {
    /// Asks for the state of the node's replicas of these groups.
    Tell(Vec<ShardId>),
    /// Asks these replicas to agree to an election.
    Agree(Vec<Agree>),
}

/// Asks one replica to agree to an election.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Agree {
    pub shard: ShardId,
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
    Told(Vec<(ShardId, Option<ReplicaStatus>)>),
    /// The groups whose replicas agree.
    Agreed(Vec<ShardId>),
}

/// Whether a reported state is within the limits.
pub(crate) fn is_sound_told(told: &ReplicaStatus) -> bool {
    let numbers = [told.term.0, told.last.0 .0, told.last.1 .0, told.replica.0];
    let lists = [
        &told.members.voters,
        &told.members.outgoing,
        &told.members.learners,
        &told.members.learners_next,
    ];
    numbers.iter().all(|&number| number <= NUMBER_MAX)
        && lists.iter().all(|list| list.len() <= MEMBERS_MAX)
}

impl SuspectsQuestion {
    /// Encodes the request.
    ///
    /// # Errors
    /// If it exceeds the codec's size limit.
    pub fn encode(&self) -> Result<Vec<u8>, ControllerMessageError> {
        encode(self)
    }

    /// Decodes the output of [`SuspectsQuestion::encode`].
    ///
    /// # Errors
    /// If the input has another schema version, is corrupt, or has invalid content.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControllerMessageError> {
        let question: Self = decode(bytes)?;
        let (count, is_sound) = match &question {
            Self::Tell(groups) => (groups.len(), true),
            Self::Agree(all) => (all.len(), all.iter().all(|one| one.term.0 <= NUMBER_MAX)),
        };
        match () {
            () if count > GROUPS_OF_QUESTION_MAX => {
                Err(ControllerMessageError::Unsound("number of groups"))
            }
            () if !is_sound => Err(ControllerMessageError::Unsound("term")),
            () => Ok(question),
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
            Self::Told(all) => {
                let mut told = all.iter().filter_map(|(_, told)| told.as_ref());
                (all.len(), told.all(is_sound_told))
            }
            Self::Agreed(groups) => (groups.len(), true),
        };
        match () {
            () if count > GROUPS_OF_QUESTION_MAX => {
                Err(ControllerMessageError::Unsound("number of groups"))
            }
            () if !is_sound => Err(ControllerMessageError::Unsound("replica")),
            () => Ok(answer),
        }
    }
}
