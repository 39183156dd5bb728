//! Large requests that reach a group in parts. They are stored in an internal keyspace, so snapshots and digests include them.
//! They are buffers, not data, and do not count towards [`Databases::bytes`].

use super::{Databases, Keyspace, Timestamp, Value};

pub(super) const ID_BYTES: usize = 16;

/// Only the log removes an upload, so its deadline must not hide it.
const ANY_TIME: Timestamp = Timestamp(0);

impl Databases {
    pub(super) fn uploads_mut(&mut self) -> &mut Keyspace {
        let (seed, limits) = (self.seed(), self.limits);
        self.uploads
            .get_or_insert_with(|| Keyspace::for_records(seed, limits))
    }

    /// Appends the part at `offset` to an upload of `total` bytes, which is abandoned unless it continues before `deadline`. Returns
    /// false unless it is the next part.
    pub fn add_to_upload(
        &mut self,
        id: &[u8; ID_BYTES],
        (offset, total): (usize, usize),
        part: &[u8],
        deadline: Timestamp,
    ) -> bool {
        let uploads = self.uploads_mut();
        let added = uploads.edit_str(id, ANY_TIME, |bytes| {
            let is_next = bytes.len() == offset && offset + part.len() <= total;
            if is_next {
                // The buffer becomes the stored value, and is never moved.
                bytes.as_vec().reserve_exact(total - offset);
                bytes.extend_from_slice(part);
            }
            is_next
        });
        added == Ok(true) && uploads.set_deadline(id, Some(deadline), ANY_TIME)
    }

    /// Removes an upload, and returns what has arrived of it.
    pub fn take_upload(&mut self, id: &[u8]) -> Option<Vec<u8>> {
        match self.uploads.as_mut()?.take(id, ANY_TIME)?.value.own() {
            Value::Str(bytes) => Some(std::mem::take(bytes)),
            _ => None,
        }
    }

    pub fn has_uploads(&self) -> bool {
        self.uploads.as_ref().is_some_and(|it| !it.is_empty())
    }

    /// The ids of the uploads whose deadlines have passed.
    pub fn abandoned_uploads(&self, now: Timestamp) -> Vec<Vec<u8>> {
        let mut ids = Vec::new();
        if let Some(uploads) = &self.uploads {
            uploads.for_each(ANY_TIME, |id, _, deadline| {
                ids.extend((deadline < Some(now)).then(|| id.to_vec()));
            });
        }
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    const ID: &[u8; ID_BYTES] = &[7; ID_BYTES];

    #[test]
    fn an_upload_takes_only_its_next_part() {
        let mut databases = Databases::new(1, (1, 2), Limits::default());
        let (empty, bytes) = (databases.digest(), databases.bytes());
        let mut add =
            |offset, part: &[u8]| databases.add_to_upload(ID, (offset, 4), part, Timestamp(9));
        let added = [
            add(2, b"cd"),
            add(0, b"ab"),
            add(0, b"ab"),
            add(2, b"cde"),
            add(2, b"cd"),
        ];
        assert_eq!(added, [false, true, false, false, true]);
        assert!(databases.digest() != empty && databases.bytes() == bytes);
        assert!(databases.abandoned_uploads(Timestamp(9)).is_empty());
        assert_eq!(databases.abandoned_uploads(Timestamp(10)), [ID]);
        assert_eq!(databases.take_upload(ID).unwrap(), b"abcd");
        assert!(databases.digest() == empty && !databases.has_uploads());
    }
}
