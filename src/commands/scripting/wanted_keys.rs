//! The undeclared keys that a run of a script has lacked, and the reply with which it asks for them.

use ringfort_protocol::Reply;

/// Takes the place of a length in the reply, before the keys that need no values.
const WITHOUT_VALUES: u32 = u32::MAX;
/// Takes the place of a length, for [`WantedKeys::other_databases`].
const OTHER_DATABASES: u32 = u32::MAX - 1;
/// Likewise, for [`WantedKeys::all_groups`].
const ALL_GROUPS: u32 = u32::MAX - 2;

/// Keys to fetch before a script runs again. With none, it needs the values that were left out of its copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WantedKeys {
    pub with_values: Vec<Vec<u8>>,
    /// Keys that it lists, deletes or tests. Their existence and expiry time are enough.
    pub without_values: Vec<Vec<u8>>,
    /// Its copies are from the selected database, and it has tried to use another. It has to start over with all of them.
    pub other_databases: bool,
    /// It has used a whole database, and has to start over as an [exclusive](crate::internal::exclusive) transaction.
    pub all_groups: bool,
}

impl From<Vec<Vec<u8>>> for WantedKeys {
    fn from(with_values: Vec<Vec<u8>>) -> Self {
        Self {
            with_values,
            ..Self::default()
        }
    }
}

impl WantedKeys {
    /// None if the reply is not a request for keys.
    pub fn read(reply: &[u8]) -> Option<Self> {
        let (mut rest, mut wanted) = (reply.strip_prefix(WANTS)?, Self::default());
        let mut keys = &mut wanted.with_values;
        while let Some((len, behind)) = rest.split_first_chunk() {
            rest = behind;
            match u32::from_le_bytes(*len) {
                WITHOUT_VALUES => keys = &mut wanted.without_values,
                OTHER_DATABASES => wanted.other_databases = true,
                ALL_GROUPS => wanted.all_groups = true,
                len => {
                    let (key, after) = rest.split_at_checked(len as usize)?;
                    keys.push(key.to_vec());
                    rest = after;
                }
            }
        }
        Some(wanted)
    }

    pub fn write(&self, reply: &mut Reply) {
        let put = |keys: &[Vec<u8>], reply: &mut Reply| {
            for key in keys {
                reply.raw(&(key.len() as u32).to_le_bytes());
                reply.raw(key);
            }
        };
        reply.raw(WANTS);
        put(&self.with_values, reply);
        reply.raw(&WITHOUT_VALUES.to_le_bytes());
        put(&self.without_values, reply);
        if self.all_groups {
            reply.raw(&ALL_GROUPS.to_le_bytes());
        }
        if self.other_databases {
            reply.raw(&OTHER_DATABASES.to_le_bytes());
        }
    }

    /// Whether more keys are not enough, and it needs a new transaction.
    pub fn needs_restart(&self) -> bool {
        self.other_databases || self.all_groups
    }

    pub fn len(&self) -> usize {
        self.with_values.len() + self.without_values.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Those with values come first.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.with_values
            .iter()
            .chain(&self.without_values)
            .map(Vec::as_slice)
    }

    pub(super) fn extend(&mut self, other: &Self) {
        self.with_values.extend_from_slice(&other.with_values);
        self.without_values.extend_from_slice(&other.without_values);
        self.other_databases |= other.other_databases;
        self.all_groups |= other.all_groups;
    }

    /// Sorts both lists and removes duplicates. A key that is in both needs its value.
    pub(super) fn dedup(&mut self) {
        for keys in [&mut self.with_values, &mut self.without_values] {
            keys.sort_unstable();
            keys.dedup();
        }
        (self.without_values).retain(|key| self.with_values.binary_search(key).is_err());
    }
}

/// The marker for a script that needs more keys. [`WantedKeys`](super::WantedKeys) follow.
pub const WANTS: &[u8] = b"\0wants";

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_protocol::Proto;

    #[test]
    fn a_key_that_is_read_and_deleted_is_requested_with_its_value() {
        let keys = |names: &[&str]| names.iter().map(|it| it.as_bytes().to_vec()).collect();
        let mut wanted = WantedKeys {
            all_groups: true,
            with_values: keys(&["tag", "", "tag"]),
            without_values: keys(&["b", "tag", "a", "b"]),
            other_databases: true,
        };
        wanted.dedup();
        assert_eq!(wanted.with_values, keys(&["", "tag"]));
        assert_eq!(wanted.without_values, keys(&["a", "b"]));
        let mut reply = Vec::new();
        wanted.write(&mut Reply::new(&mut reply, Proto::Resp2));
        assert_eq!(WantedKeys::read(&reply), Some(wanted));
        assert_eq!(WantedKeys::read(b"+OK\r\n"), None);
    }
}
