//! The record of shards that have restarted empty. It is stored among the cluster's settings, so it
//! reaches every node and survives restarts.
//!
//! The command that empties shards counts them, so no reset can go unrecorded. Commands carry no
//! time, so the meta leader adds it with [`HealCommand::DateResets`](super::HealCommand::DateResets).

use crate::topology::{metadata_fits, Topology};
use crate::Old;

/// The value is a list of numbers: the total, the undated shards, and a time and a count per reset.
const RESETS: &str = "ringfort.resets";
const RESETS_MAX: usize = 8;
/// One failure can reset its shards in several commands. Those within this long count as one reset.
const SAME_RESET_MS: u64 = 10_000;

/// The shards that have lost all their keys, by self-healing or by a forced recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResetHistory {
    /// Since the cluster was created. A shard counts each time that it is reset.
    pub shards_total: u64,
    /// The part of the total that is not yet in `latest`.
    pub shards_undated: u64,
    /// The last resets, oldest first.
    pub latest: Vec<Reset>,
}

/// Shards that restarted empty together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reset {
    pub unix_ms: u64,
    pub shards: u64,
}

impl Topology {
    /// The recorded resets.
    #[must_use]
    pub fn resets(&self) -> ResetHistory {
        let text = self
            .settings
            .get(RESETS)
            .map(|it| String::from_utf8_lossy(it));
        let text = text.unwrap_or_default();
        let mut numbers = text.split(' ').map_while(|it| it.parse().ok());
        let (total, undated) = (numbers.next(), numbers.next());
        let reset = || {
            let (unix_ms, shards) = numbers.next().zip(numbers.next())?;
            Some(Reset { unix_ms, shards })
        };
        ResetHistory {
            shards_total: total.unwrap_or_default(),
            shards_undated: undated.unwrap_or_default(),
            latest: std::iter::from_fn(reset).collect(),
        }
    }

    /// Records a reset of all shards, in the topology with which a single node restarts.
    pub fn record_reset_of_all(&mut self, unix_ms: u64) {
        self.count_reset(self.shard_count());
        self.date_resets(unix_ms);
    }

    pub(super) fn count_reset(&mut self, shards: usize) {
        if shards == 0 || Old::ResetsAreNotCounted.is_in(self.semantics) {
            return;
        }
        let mut history = self.resets();
        history.shards_total = history.shards_total.saturating_add(shards as u64);
        history.shards_undated = history.shards_undated.saturating_add(shards as u64);
        self.store_resets(&history);
    }

    /// Returns whether anything changed.
    pub(super) fn date_resets(&mut self, unix_ms: u64) -> bool {
        let mut history = self.resets();
        let shards = std::mem::take(&mut history.shards_undated);
        match history.latest.last_mut() {
            _ if shards == 0 => return false,
            Some(last) if last.unix_ms.abs_diff(unix_ms) < SAME_RESET_MS => {
                last.shards = last.shards.saturating_add(shards);
            }
            _ => history.latest.push(Reset { unix_ms, shards }),
        }
        let surplus = history.latest.len().saturating_sub(RESETS_MAX);
        history.latest.drain(..surplus);
        self.store_resets(&history)
    }

    /// If the settings are full, the record is dropped rather than the reset refused. Returns whether it was stored.
    fn store_resets(&mut self, history: &ResetHistory) -> bool {
        let mut text = format!("{} {}", history.shards_total, history.shards_undated);
        let latest = history.latest.iter();
        text.extend(latest.map(|it| format!(" {} {}", it.unix_ms, it.shards)));
        let mut next = self.settings.clone();
        next.insert(RESETS.into(), text.into_bytes());
        let fits = metadata_fits(&next);
        if fits {
            self.settings = next;
        }
        fits
    }
}
