//! The version header of what search stores and sends: index definitions, and requests between nodes.
//!
//! ```text
//! 255 u8 | version u8 | body in bincode
//! ```
//!
//! Release 5137c27e writes version 1 without a header. Its bodies begin with a varint, which bincode never starts with 255.

const MARKER: u8 = 255;
/// Raise it for any change to the layout of a body, and write the new one only from a new semantics version on.
const VERSION: u8 = 1;
/// The first semantics version at which every node reads the header.
const HEADER_SINCE: u16 = 10;

/// What precedes a body in a cluster at this semantics version.
pub fn header(semantics: u16) -> &'static [u8] {
    match semantics >= HEADER_SINCE {
        true => &[MARKER, VERSION],
        false => &[],
    }
}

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
