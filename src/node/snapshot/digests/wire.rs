//! The RPC messages of a digest comparison.

use bincode::{Decode, Encode};
use ringfort_cluster::codec::CodecError;
use ringfort_cluster::{GroupId, Index, ReplicaId};
use ringfort_controller::bootstrap::{shortened, REASON_BYTES_MAX};

use crate::snapshot::codec::{decode, encode};

const VERSION: u16 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum DigestAsk {
    /// Hash the state at the mark, once the mark is applied.
    Await,
    /// Append the mark to the group's log.
    Mark,
    /// Report progress.
    Tell,
    /// End the comparison.
    End,
}

/// A request about one group. The token identifies the comparison and its mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct DigestRequest {
    pub group: GroupId,
    pub token: u64,
    pub ask: DigestAsk,
}

/// A replica's progress in a comparison.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum DigestAnswer {
    /// The mark has not been applied. Carries the last applied index.
    Awaiting(ReplicaId, Index),
    /// Not possible at the moment, for this reason.
    Busy(String),
    /// The mark was proposed at this index. It is lost if the leader fails before it commits.
    Marked(Index),
    /// The state at this index is being hashed; this many keys are done.
    Walking(Index, u64),
    /// The digest of the state at `index`.
    Done { index: Index, sum: u128, keys: u64 },
    /// There will be no digest, for this reason.
    Failed(String),
}

impl DigestRequest {
    pub fn encode(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// # Errors
    /// The bytes are malformed, or of another version.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        decode(VERSION, bytes)
    }
}

impl DigestAnswer {
    pub fn busy(reason: impl AsRef<str>) -> Self {
        Self::Busy(shortened(reason.as_ref()))
    }

    pub fn failed(reason: impl AsRef<str>) -> Self {
        Self::Failed(shortened(reason.as_ref()))
    }

    pub fn encode(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// # Errors
    /// The bytes are malformed, or of another version.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        match decode(VERSION, bytes)? {
            Self::Busy(reason) | Self::Failed(reason) if reason.len() > REASON_BYTES_MAX => {
                Err(CodecError::Damaged("the reason is too long".into()))
            }
            response => Ok(response),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn damaged_bytes_never_panic(at: prop::sample::Index, to: u8, noise: Vec<u8>) {
            let _ = (DigestRequest::decode(&noise), DigestAnswer::decode(&noise));
            let mut bytes = DigestAnswer::busy("so").encode();
            let place = at.index(bytes.len());
            bytes[place] = to;
            let _ = (DigestRequest::decode(&bytes), DigestAnswer::decode(&bytes));
        }
    }

    #[test]
    fn requests_and_responses_round_trip() {
        for ask in [
            DigestAsk::Await,
            DigestAsk::Mark,
            DigestAsk::Tell,
            DigestAsk::End,
        ] {
            let request = DigestRequest {
                group: GroupId(7),
                token: u64::MAX,
                ask,
            };
            let bytes = request.encode();
            assert_eq!(DigestRequest::decode(&bytes).unwrap(), request);
            assert!(DigestRequest::decode(&bytes[..bytes.len() - 1]).is_err());
        }
        let answers = [
            DigestAnswer::Awaiting(ReplicaId(3), Index(4)),
            DigestAnswer::busy("so"),
            DigestAnswer::Marked(Index(5)),
            DigestAnswer::Walking(Index(5), 6),
            DigestAnswer::Done {
                index: Index(5),
                sum: u128::MAX - 1,
                keys: 8,
            },
            DigestAnswer::failed("x".repeat(10_000)),
        ];
        for answer in answers {
            let bytes = answer.encode();
            assert_eq!(DigestAnswer::decode(&bytes).unwrap(), answer);
        }
    }

    #[test]
    fn other_versions_and_overlong_reasons_are_refused() {
        let mut bytes = DigestAnswer::Marked(Index(5)).encode();
        bytes[1] = 2;
        let error = DigestAnswer::decode(&bytes).unwrap_err();
        assert!(error.to_string().contains("version 2"), "{error}");
        let long = DigestAnswer::Failed("x".repeat(REASON_BYTES_MAX + 1));
        let error = DigestAnswer::decode(&long.encode()).unwrap_err();
        assert!(error.to_string().contains("too long"), "{error}");
    }
}
