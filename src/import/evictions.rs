//! Counts the keys that the cluster evicts during an import. A cluster at `maxmemory` acknowledges every write and still ends up without some keys.

use std::collections::BTreeMap;

use crate::link::{Answer, LinkError, ServerLink};

/// Tracks the evictions of all nodes. Each is counted only by the node that leads the key's group.
#[derive(Default)]
pub struct EvictionWatch {
    /// By the run ID of the node.
    last: BTreeMap<String, u64>,
}

impl EvictionWatch {
    /// Returns the number of keys evicted since the last call; 0 for the first call.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn poll(&mut self, link: &mut ServerLink) -> Result<u64, LinkError> {
        let text = |answer| match answer {
            Answer::Text(text) => Some(String::from_utf8_lossy(&text).into_owned()),
            _ => None,
        };
        let counts = match text(link.ask(&[b"RF.EVICTED"])?) {
            Some(lines) => lines,
            // A node of an earlier release knows only its own.
            None => {
                let info = text(link.ask(&[b"INFO", b"stats"])?).unwrap_or_default();
                format!(":{}", info_field(&info, "evicted_keys").unwrap_or_default())
            }
        };
        let mut evicted = 0;
        for (node, count) in counts.lines().filter_map(|line| line.split_once(':')) {
            if let Ok(count) = count.parse::<u64>() {
                let last = self.last.insert(node.into(), count);
                evicted += last.map_or(0, |last| count.saturating_sub(last));
            }
        }
        Ok(evicted)
    }
}

/// The value of a field in a reply to INFO.
pub fn info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}
