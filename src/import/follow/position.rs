//! The applied replication offset. It is stored in a key of the cluster, in the same transaction as
//! the commands that it covers.

use std::fmt;

/// A position in a server's replication stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamPosition {
    /// The server's replication id.
    pub id: String,
    /// The offset of the last applied byte.
    pub offset: u64,
    /// The database that the following commands apply to.
    pub database: u64,
    /// The writing process and its sequence number. They fence off a delayed transaction, which then changes nothing
    /// when it arrives.
    pub writer: u64,
    pub turn: u64,
    /// The number of splits in the shard map that the per-shard positions refer to.
    pub splits: usize,
}

impl fmt::Display for StreamPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            id,
            offset,
            database,
            writer,
            turn,
            splits,
        } = self;
        write!(f, "{id} {offset} {database} {writer} {turn} {splits}")
    }
}

impl StreamPosition {
    pub fn read(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let mut words = text.split(' ');
        let id = words.next()?.to_string();
        let mut number = || words.next()?.parse().ok();
        Some(Self {
            id,
            offset: number()?,
            database: number()?,
            writer: number()?,
            turn: number()?,
            // Earlier versions omit it.
            splits: number().unwrap_or(0) as usize,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_as_it_was_written() {
        let position = StreamPosition {
            id: "8f".into(),
            offset: u64::MAX,
            database: 3,
            writer: 4,
            turn: 5,
            splits: 6,
        };
        let text = position.to_string();
        assert_eq!(StreamPosition::read(text.as_bytes()), Some(position));
        let older = StreamPosition::read(b"8f 1 0 4 5");
        assert_eq!(older.map(|position| position.splits), Some(0));
        for damaged in ["", "id", "id x 0 1 1", "id 1 0 1"] {
            assert_eq!(StreamPosition::read(damaged.as_bytes()), None, "{damaged}");
        }
    }
}
