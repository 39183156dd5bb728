//! The version header of what search stores and sends: index definitions, and requests between nodes.
//!
//! ```text
//! 255 u8 | version u8 | body in bincode
//! ```
//!
//! Release 5137c27e writes version 1 without a header. Its bodies begin with a varint, which bincode never starts with 255.

use bincode::de::Decoder;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};
pub use ringfort_commands::search::EXTENDED_SINCE;

const MARKER: u8 = 255;
/// Raise it for any change to the layout of a body, other than a new last variant or an [`Appended`] field, and write the new one only from a new semantics version on.
const VERSION: u8 = 1;

/// A field at the end of a message. 0.6.0 ignores it, and does not send it.
#[derive(Clone, Debug, Default, Encode)]
pub struct Appended<T>(pub T);

impl<C, T: Decode<C> + Default> Decode<C> for Appended<T> {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        match bincode::de::read::Reader::peek_read(decoder.reader(), 1) {
            Some(_) => T::decode(decoder).map(Self),
            None => Ok(Self::default()),
        }
    }
}

impl<'de, C, T: Decode<C> + Default> bincode::BorrowDecode<'de, C> for Appended<T> {
    fn borrow_decode<D: bincode::de::BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, DecodeError> {
        Self::decode(decoder)
    }
}

/// What precedes a body.
pub const HEADER: [u8; 2] = [MARKER, VERSION];

/// The body of `bytes`, with or without a header.
///
/// # Errors
/// The reason, if this program does not know the version.
pub fn body(bytes: &[u8]) -> Result<&[u8], String> {
    match bytes {
        [MARKER, VERSION, body @ ..] => Ok(body),
        [MARKER, version, ..] => Err(format!(
            "it has format version {version}, but this ringfort supports up to {VERSION}"
        )),
        body => Ok(body),
    }
}
