//! Decides whether a backup may call itself current: every group's leader must have confirmed a position, in the history in which
//! the backup began. Stores nothing.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ringfort_api::PositionsView;
use ringfort_cluster::GroupId;
use ringfort_node::recovery::named_few;

use super::BackupError;

/// How long a backup waits for an election, and how long if it may do without one.
const PATIENCE: Duration = Duration::from_millis(if cfg!(test) { 300 } else { 20_000 });
const PATIENCE_IF_STALE_IS_ALLOWED: Duration =
    Duration::from_millis(if cfg!(test) { 100 } else { 3000 });
const NAMED_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Freshness {
    allows_stale: bool,
    /// `None` until the nodes have named one.
    pub history: Option<u64>,
    unconfirmed_since: Option<Instant>,
    /// The groups without a confirmation that were taken anyway.
    pub stale: BTreeSet<GroupId>,
}

pub(super) enum Verdict {
    Accepted,
    AskAgain,
    /// It has lasted too long; with the text for the operator.
    Overdue(String),
}

impl Freshness {
    pub fn new(allows_stale: bool) -> Self {
        Self {
            allows_stale,
            ..Self::default()
        }
    }

    /// Judges the answer to one request, for a backup of these groups.
    ///
    /// # Errors
    /// The history has changed, so the log cannot continue.
    pub fn judge(
        &mut self,
        positions: &PositionsView,
        mut groups: BTreeSet<GroupId>,
    ) -> Result<Verdict, BackupError> {
        if *self.history.get_or_insert(positions.history) < positions.history {
            let text = "the cluster was recovered or shards have restarted empty, so the log cannot continue";
            return Err(BackupError::Nodes(text.into()));
        }
        positions
            .groups
            .iter()
            .for_each(|it| _ = groups.remove(&GroupId(it.group)));
        if groups.is_empty() {
            self.unconfirmed_since = None;
            return Ok(Verdict::Accepted);
        }
        let waited = self
            .unconfirmed_since
            .get_or_insert_with(Instant::now)
            .elapsed();
        if self.allows_stale && waited >= PATIENCE_IF_STALE_IS_ALLOWED {
            self.stale.append(&mut groups);
            return Ok(Verdict::Accepted);
        }
        Ok(match waited < PATIENCE {
            true => Verdict::AskAgain,
            false => Verdict::Overdue(format!(
                "no leader confirms the position of {}, so the reachable copies may lack acknowledged writes",
                named_few(&Vec::from_iter(groups), NAMED_MAX)
            )),
        })
    }
}
