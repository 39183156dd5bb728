//! The bootstrap messages, which nodes exchange before they belong to the same cluster, and their encoding. Does not
//! interpret them.

use bincode::{Decode, Encode};
use ringfort_cluster::codec::{self, CodecError};
use ringfort_cluster::topology::{ClusterId, Node};
use ringfort_cluster::NodeId;

/// The schema version of an encoded message.
const SCHEMA: u16 = 1;

/// The longest address, `host:port`.
pub const ADDRESS_BYTES_MAX: usize = 270;

/// The maximum number of addresses that one response passes on.
pub const OTHERS_MAX: usize = 64;

/// The longest reason for a refusal.
pub const REASON_BYTES_MAX: usize = 1024;

/// Truncates a text to the maximum length of a reason.
#[must_use]
pub fn shortened(text: &str) -> String {
    let mut ends = (0..=text.len().min(REASON_BYTES_MAX)).rev();
    let end = ends.find(|&end| text.is_char_boundary(end));
    text[..end.unwrap_or(0)].to_owned()
}

/// A pledge: a node's promise to support only this initiator in forming a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct BootstrapVote {
    /// The initiator; an initiator's first pledge is to itself.
    pub to: NodeId,
    /// The number of the initiator's attempt, so that the end of one attempt is not mistaken for the end of the next.
    pub attempt: u64,
}

/// A node's status. Its contents are persisted before they are sent.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct About {
    pub node: Node,
    /// Chosen at random when the process starts, to detect two processes with the same node id.
    pub incarnation: u64,
    /// Its `bootstrap_expect`. Without one, it never initiates a cluster.
    pub expects: Option<u32>,
    /// The cluster that it belongs to.
    pub cluster_id: Option<ClusterId>,
    pub pledge: Option<BootstrapVote>,
    /// Its own attempts up to this number have ended without forming a cluster.
    pub gave_up: u64,
}

impl About {
    /// The number of this node's current attempt, if it is an initiator.
    #[must_use]
    pub fn initiates(&self) -> Option<u64> {
        let own = self.pledge.filter(|pledge| pledge.to == self.node.id);
        own.map(|pledge| pledge.attempt)
    }

    /// Whether this node is pledged to another one and has no cluster yet. Such a node has never run a replica.
    #[must_use]
    pub fn may_be_cofounder(&self) -> bool {
        self.cluster_id.is_none() && self.pledge.is_some_and(|pledge| pledge.to != self.node.id)
    }
}

/// The response to a join request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum JoinAnswer {
    /// The node is a member of the cluster, which has this topology.
    Welcome { topology: Vec<u8> },
    /// Ask this address, which probably leads the meta group.
    Redirect { address: String },
    /// The meta group has no leader, or is busy.
    TryAgain,
    /// The cluster rejects the node. The reason is for the operator.
    Refused {
        cluster_id: ClusterId,
        reason: String,
    },
    /// The responding node does not belong to a cluster either.
    NoCluster,
}

/// A request or a response.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum BootstrapMessage {
    /// Sends the node's status and asks for the receiver's. An initiator's status requests a pledge, and a pledged
    /// node's status grants one.
    Hello { about: About },
    /// The response to `Hello`.
    HelloAnswer {
        about: About,
        /// The addresses of other nodes without a cluster.
        others: Vec<String>,
        /// From a member: the address of the meta leader, if known.
        leader: Option<String>,
    },
    /// Asks to join. From a returning member, it announces the node's current address.
    Join { about: About },
    /// The response to `Join`.
    JoinAnswer(JoinAnswer),
}

/// Why a message is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    #[error("the other node uses bootstrap protocol version {0}, this node uses {SCHEMA}; run the same ringfort version on both")]
    Schema(u16),
    #[error("message cannot be read: {0}")]
    Codec(#[from] CodecError),
    #[error("invalid message: {0}")]
    Unsound(&'static str),
}

impl BootstrapMessage {
    /// Encodes the message.
    ///
    /// # Errors
    /// If it exceeds the codec's size limit.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let mut bytes = codec::encode(&SCHEMA)?;
        codec::encode_into(self, &mut bytes)?;
        Ok(bytes)
    }

    /// Decodes the output of [`BootstrapMessage::encode`].
    ///
    /// # Errors
    /// If the input has another schema version, is corrupt, or has invalid content.
    pub fn decode(bytes: &[u8]) -> Result<Self, MessageError> {
        let (schema, length) = codec::decode_prefix::<u16>(bytes)?;
        if schema != SCHEMA {
            return Err(MessageError::Schema(schema));
        }
        let message: Self = codec::decode(&bytes[length..])?;
        message.check().map_err(MessageError::Unsound)?;
        Ok(message)
    }

    fn check(&self) -> Result<(), &'static str> {
        let about = match self {
            Self::Hello { about } | Self::Join { about } | Self::HelloAnswer { about, .. } => {
                Some(about)
            }
            Self::JoinAnswer(_) => None,
        };
        if about.is_some_and(|about| about.node.check().is_err()) {
            return Err("invalid node description");
        }
        match self {
            Self::HelloAnswer { others, leader, .. } => {
                let fits = |address: &String| address.len() <= ADDRESS_BYTES_MAX;
                let all_fit = others.iter().chain(leader).all(fits);
                match others.len() <= OTHERS_MAX && all_fit {
                    true => Ok(()),
                    false => Err("too many or too long addresses"),
                }
            }
            Self::JoinAnswer(JoinAnswer::Redirect { address })
                if address.len() > ADDRESS_BYTES_MAX =>
            {
                Err("address too long")
            }
            Self::JoinAnswer(JoinAnswer::Refused { reason, .. })
                if reason.len() > REASON_BYTES_MAX =>
            {
                Err("reason too long")
            }
            _ => Ok(()),
        }
    }
}
