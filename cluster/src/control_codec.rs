//! The versioned encoding of control messages: reports, orders, and the requests of recovery and self-healing.

use crate::codec::{self, CodecError};
use bincode::{Decode, Encode};

/// The schema version of reports, orders and the requests about suspect replicas.
const SCHEMA: u16 = 2;

/// Why a report or an order cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ControllerMessageError {
    #[error("schema version {0}, but this ringfort supports only version {SCHEMA}: it was sent by a newer ringfort")]
    Schema(u16),
    #[error("cannot be read: {0}")]
    Codec(#[from] CodecError),
    #[error("invalid content: {0}")]
    Unsound(&'static str),
}

/// # Errors
/// If the value exceeds the codec's size limit.
pub fn encode<T: Encode>(value: &T) -> Result<Vec<u8>, ControllerMessageError> {
    let mut bytes = codec::encode(&SCHEMA)?;
    codec::encode_into(value, &mut bytes)?;
    Ok(bytes)
}

/// # Errors
/// If the input has another schema version, or is corrupt.
pub fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, ControllerMessageError> {
    let (schema, length) = codec::decode_prefix::<u16>(bytes)?;
    if schema != SCHEMA {
        return Err(ControllerMessageError::Schema(schema));
    }
    Ok(codec::decode(&bytes[length..])?)
}
