//! Counts the keys that the cluster evicts during an import. A cluster at `maxmemory` acknowledges every write and still ends up without some keys.

use crate::link::{Answer, LinkError, ServerLink};

/// Tracks `evicted_keys` of the node at the other end of one connection.
#[derive(Default)]
pub struct EvictionWatch {
    last: Option<u64>,
}

impl EvictionWatch {
    /// Returns the number of keys evicted since the last call; 0 for the first call, or if the user may not run INFO.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn poll(&mut self, link: &mut ServerLink) -> Result<u64, LinkError> {
        let Answer::Text(info) = link.ask(&[b"INFO", b"stats"])? else {
            return Ok(0);
        };
        let info = String::from_utf8_lossy(&info);
        let now = info_field(&info, "evicted_keys").and_then(|count| count.parse::<u64>().ok());
        let last = std::mem::replace(&mut self.last, now);
        Ok(now
            .zip(last)
            .map_or(0, |(now, last)| now.saturating_sub(last)))
    }
}

/// The value of a field in a reply to INFO.
pub fn info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}
