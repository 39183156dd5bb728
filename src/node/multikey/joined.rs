//! Merges single-key replies into one reply, directly in the output buffer.

use ringfort_commands::Merge;
use ringfort_protocol::replies::integer;
use ringfort_protocol::{Proto, Reply};

/// The merged reply of MGET, EXISTS or TOUCH while it is being written.
pub struct Joined<'a> {
    merge: Merge,
    proto: Proto,
    out: &'a mut Vec<u8>,
    /// The offset in `out` at which the reply starts.
    mark: usize,
    sum: i64,
}

/// The header of an array reply for a single key.
pub(crate) const ONE_ELEMENT: &[u8] = b"*1\r\n";

impl<'a> Joined<'a> {
    /// `merge` must belong to a read command.
    pub fn new(merge: Merge, keys: usize, proto: Proto, out: &'a mut Vec<u8>) -> Self {
        let mark = out.len();
        if merge == Merge::InKeyOrder {
            Reply::new(out, proto).array(keys);
        }
        Self {
            merge,
            proto,
            out,
            mark,
            sum: 0,
        }
    }

    /// Adds the reply that `read` writes for the next key. Returns false if it is an error, which
    /// then replaces the whole reply.
    pub fn add(&mut self, read: impl FnOnce(&mut Vec<u8>)) -> bool {
        let before = self.out.len();
        match self.merge {
            Merge::InKeyOrder => {
                // To avoid moving the element, its header overwrites the end of the output, which
                // is restored afterwards.
                let kept = before - ONE_ELEMENT.len();
                let mut end = [0; ONE_ELEMENT.len()];
                end.copy_from_slice(&self.out[kept..]);
                self.out.truncate(kept);
                read(self.out);
                if self.out[kept..].starts_with(ONE_ELEMENT) {
                    self.out[kept..before].copy_from_slice(&end);
                    return true;
                }
                self.out.drain(self.mark..kept);
            }
            _ => {
                read(self.out);
                if let Some(number) = integer(&self.out[before..]) {
                    self.sum += number;
                    self.out.truncate(before);
                    return true;
                }
                self.out.drain(self.mark..before);
            }
        }
        false
    }

    pub fn finish(self) {
        if self.merge == Merge::Sum {
            Reply::new(self.out, self.proto).int(self.sum);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_key_replies_are_merged_in_place() {
        let joined = |merge: Merge, parts: &[&str]| {
            let mut out = b"+before\r\n".to_vec();
            let mut joined = Joined::new(merge, parts.len(), Proto::Resp2, &mut out);
            let are_whole = parts
                .iter()
                .all(|part| joined.add(|out| out.extend_from_slice(part.as_bytes())));
            if are_whole {
                joined.finish();
            }
            let out = String::from_utf8(out).expect("text");
            out.strip_prefix("+before\r\n").expect("kept").to_owned()
        };
        let list = |parts: &[&str]| joined(Merge::InKeyOrder, parts);
        assert_eq!(list(&["*1\r\n$1\r\na\r\n"]), "*1\r\n$1\r\na\r\n");
        let many = ["*1\r\n$-1\r\n"; 12];
        assert_eq!(list(&many), format!("*12\r\n{}", "$-1\r\n".repeat(12)));
        assert_eq!(list(&["*1\r\n$-1\r\n", "-ERR no\r\n"]), "-ERR no\r\n");
        let sum = |parts: &[&str]| joined(Merge::Sum, parts);
        assert_eq!(sum(&[":1\r\n", ":0\r\n", ":41\r\n"]), ":42\r\n");
        assert_eq!(sum(&[":1\r\n", "-ERR no\r\n", ":1\r\n"]), "-ERR no\r\n");
    }
}
