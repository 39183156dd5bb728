//! The code of functions and scripts that a group's log entries have loaded, to which later entries refer by digest. It is stored in an
//! internal keyspace, so it is replicated like any key, as transaction records are. The code is opaque here.

use super::value::{StrRef, ValueRef};
use super::{Databases, Deadline, Timestamp};

/// Nothing here expires, so the time does not matter.
const ANY_TIME: Timestamp = Timestamp(0);

impl Databases {
    /// The code with this digest, if the group has it.
    pub fn code(&self, digest: &[u8]) -> Option<&[u8]> {
        match self.codes.peek(digest, ANY_TIME)? {
            ValueRef::Str(StrRef::Bytes(bytes)) => Some(bytes),
            _ => None,
        }
    }

    pub fn put_code(&mut self, digest: &[u8], code: &[u8]) {
        let code = code.to_vec();
        self.codes
            .set_bytes(digest, code, true, Deadline::None, ANY_TIME);
    }

    pub fn drop_codes(&mut self) {
        self.codes.clear();
    }

    /// The digests of all stored code, in no particular order, and its total size.
    pub fn codes(&self) -> (Vec<Vec<u8>>, usize) {
        let (mut digests, mut bytes) = (Vec::new(), 0);
        self.codes.for_each(ANY_TIME, |digest, value, _| {
            digests.push(digest.to_vec());
            if let ValueRef::Str(StrRef::Bytes(code)) = value {
                bytes += code.len();
            }
        });
        (digests, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    #[test]
    fn code_is_part_of_the_data_until_it_is_dropped() {
        let mut databases = Databases::new(2, (1, 2), Limits::default());
        let empty = databases.digest();
        databases.put_code(b"one", b"#!lua name=a\n");
        databases.put_code(b"two", &[b'x'; 5000]);
        assert!(databases.digest() != empty);
        databases.clear();
        assert_eq!(databases.code(b"one"), Some(&b"#!lua name=a\n"[..]));
        let (mut digests, bytes) = databases.codes();
        digests.sort_unstable();
        assert_eq!(
            (digests, bytes),
            (vec![b"one".to_vec(), b"two".to_vec()], 5013)
        );
        databases.drop_codes();
        assert_eq!(databases.code(b"one"), None);
        assert!(databases.digest() == empty);
    }
}
