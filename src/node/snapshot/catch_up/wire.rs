//! The messages of a snapshot transfer: the header that precedes the file, and the response.

use ringfort_cluster::codec::CodecError;
use ringfort_cluster::{GroupId, Index, ReplicaId, Term};
use ringfort_controller::bootstrap::shortened;

use crate::snapshot::codec::{decode, encode};

/// Precedes both messages. Raise it whenever they change; unknown versions are refused.
const VERSION: u16 = 1;

/// Describes the snapshot file that follows. The file carries its own checksums.
#[derive(Debug, Clone, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct Header {
    pub group: GroupId,
    /// The group's leader.
    pub from: ReplicaId,
    pub to: ReplicaId,
    /// The leader's term.
    pub term: Term,
    /// The length of the file.
    pub bytes: u64,
    /// Index and term of the last entry that the snapshot covers.
    pub index: Index,
    pub index_term: Term,
}

/// The receiver's response.
#[derive(Debug, Clone, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum SnapshotAnswer {
    /// Installed, and durable unless the receiver is diskless.
    TakenIn,
    /// The replica has already reached that index.
    NotNeeded,
    Refused(String),
}

impl SnapshotAnswer {
    /// A refusal, with the reason truncated to the protocol's limit.
    pub fn refused(reason: impl AsRef<str>) -> Self {
        Self::Refused(shortened(reason.as_ref()))
    }

    pub fn encode(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// # Errors
    /// The bytes are malformed, or of another version.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        decode(VERSION, bytes)
    }
}

impl Header {
    pub fn encode(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// # Errors
    /// The bytes are malformed, or of another version.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        decode(VERSION, bytes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_controller::bootstrap::REASON_BYTES_MAX;

    use super::*;

    fn header() -> Header {
        Header {
            group: ringfort_cluster::topology::META_GROUP,
            from: ReplicaId(1),
            to: ReplicaId(2),
            term: Term(3),
            bytes: 4,
            index: Index(5),
            index_term: Term(3),
        }
    }

    #[test]
    fn headers_and_responses_round_trip() {
        assert_eq!(Header::decode(&header().encode()), Ok(header()));
        for answer in [
            SnapshotAnswer::TakenIn,
            SnapshotAnswer::NotNeeded,
            SnapshotAnswer::refused("no room"),
        ] {
            assert_eq!(SnapshotAnswer::decode(&answer.encode()), Ok(answer));
        }
    }

    #[test]
    fn other_versions_and_truncated_bytes_are_refused() {
        let bytes = header().encode();
        for end in 0..bytes.len() {
            assert!(Header::decode(&bytes[..end]).is_err());
        }
        let mut other = bytes;
        other[1] = 9;
        let error = Header::decode(&other).unwrap_err().to_string();
        assert!(error.contains("version 9"), "{error}");
    }

    proptest! {
        #[test]
        fn damaged_bytes_never_panic(at: prop::sample::Index, to: u8, noise: Vec<u8>) {
            let _ = (Header::decode(&noise), SnapshotAnswer::decode(&noise));
            for mut bytes in [header().encode(), SnapshotAnswer::refused("no room").encode()] {
                let place = at.index(bytes.len());
                bytes[place] = to;
                let _ = (Header::decode(&bytes), SnapshotAnswer::decode(&bytes));
            }
        }
    }

    #[test]
    fn a_long_reason_is_truncated_at_a_character_boundary() {
        let SnapshotAnswer::Refused(reason) =
            SnapshotAnswer::refused("ä".repeat(REASON_BYTES_MAX) + "x")
        else {
            panic!("a refusal");
        };
        assert_eq!(reason.len(), REASON_BYTES_MAX);
        let SnapshotAnswer::Refused(reason) =
            SnapshotAnswer::refused(format!("x{}", "ä".repeat(REASON_BYTES_MAX)))
        else {
            panic!("a refusal");
        };
        assert_eq!(reason.len(), REASON_BYTES_MAX - 1);
    }
}
