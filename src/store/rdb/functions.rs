//! The payload of FUNCTION DUMP: an opcode and the code for each library, then the usual DUMP footer. Knows nothing of
//! Lua.

use super::wire::{self, Reader};
use super::{checked, seal, RestoreError};

/// The opcode that precedes a library's code.
const LIBRARY: u8 = 245;

/// The RDB version that introduced functions. Their format has not changed since, so both Redis 7.0 and 8.8 read it.
const VERSION: u16 = 10;

/// The maximum decompressed size of a payload's libraries, far above any realistic size.
const BYTES_MAX: usize = 64 << 20;

/// Why FUNCTION RESTORE refuses a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFunctions {
    #[error("{0}")]
    Payload(#[from] RestoreError),
    #[error("given type is not a function")]
    OtherType,
    #[error("Failed loading library payload")]
    Library,
}

/// The payload that holds these libraries.
pub fn dump_functions<'a>(codes: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for code in codes {
        out.push(LIBRARY);
        wire::put_blob(&mut out, code);
    }
    seal(&mut out, VERSION);
    out
}

/// The libraries of a payload, in its order.
///
/// # Errors
/// If the payload is corrupt, or contains anything but libraries.
pub fn restore_functions(payload: &[u8]) -> Result<Vec<Vec<u8>>, BadFunctions> {
    let mut reader = Reader::bounded(checked(payload, u16::MAX)?.0, BYTES_MAX);
    let mut codes = Vec::new();
    while !reader.is_at_end() {
        if reader.byte() != Ok(LIBRARY) {
            return Err(BadFunctions::OtherType);
        }
        let code = reader.string().map_err(|_| BadFunctions::Library)?;
        codes.push(code.into_owned());
    }
    Ok(codes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What redis-server 7.0.15 answers to FUNCTION DUMP: compressed.
    const OF_REDIS: &[u8] = b"\xf5\xc3@\x99@\xc9\x1f#!lua name=lib\nredis.register_fu\nnction(\"f\",\xe0\x00\x0c\x11k,a) return 1 end)\xe0\x0f7\x00{\xc03\x00_`a\x0c\"g\",callback=\xc0\x1a\xe0\x04N\x01#k@O\x14,flags={\"no-writes\",\" 7\x0fow-oom\"},descrip@\x9a\x01=\"@\x0c\x01\"}\n\x00\xd9Jl\xbc\x98\xe9\x8b\x06";

    #[test]
    fn payloads_of_redis_are_read() {
        let codes = restore_functions(OF_REDIS).unwrap();
        let code = std::str::from_utf8(&codes[0]).unwrap();
        assert!(code.starts_with("#!lua name=lib\nredis.register_function(\"f\""));
        assert!(code.ends_with("description=\"desc\"}"), "{code}");
        let empty = b"\n\x00]\x9b\\@\x0f\x7f\xa2\xda";
        assert_eq!(restore_functions(empty), Ok(Vec::new()));
        assert_eq!(dump_functions([]), empty);
    }

    #[test]
    fn what_is_written_is_read_and_damage_is_found() {
        let codes: [&[u8]; 2] = [b"#!lua name=a\n", &[b'x'; 200]];
        let payload = dump_functions(codes);
        assert_eq!(restore_functions(&payload).unwrap(), codes);
        for at in 0..payload.len() {
            let mut damaged = payload.clone();
            damaged[at] ^= 1;
            assert!(restore_functions(&damaged).is_err(), "byte {at}");
        }
        let sealed = |bytes: &[u8], version| {
            let mut out = bytes.to_vec();
            seal(&mut out, version);
            restore_functions(&out)
        };
        assert_eq!(sealed(b"\x00abc", 10), Err(BadFunctions::OtherType));
        assert_eq!(sealed(b"\xf5\x20abc", 10), Err(BadFunctions::Library));
        // Redis 8.2, Redis 8.10 and Valkey 9.
        for version in [12, 15, 80] {
            assert_eq!(sealed(b"\xf5\x01a", version), Ok(vec![b"a".to_vec()]));
        }
    }
}
