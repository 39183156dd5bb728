//! When each group last restarted empty. Such a group knows nothing of earlier writes and
//! transactions, so its answers about them prove nothing (docs/design/failures.md, "A group that restarts
//! empty"). The epochs are stored among the cluster's settings.

use super::MetaError;
use crate::topology::{metadata_fits, Topology};
use crate::types::{Epoch, GroupId};
use crate::{ByGroup, Old, SLOTS};

/// The value is one number per group, up to the last one that has restarted. Once groups are forgotten, it is
/// `group:epoch` for each one that has.
const RESTARTS: &str = "ringfort.restart-epochs";

impl Topology {
    /// For each group, the epoch of its last empty restart. Zero or missing for a group that has never restarted. Forgotten
    /// groups are listed until the next restart of any group.
    #[must_use]
    pub fn restart_epochs(&self) -> ByGroup<Epoch> {
        let text = self.settings.get(RESTARTS);
        let text = text.map(|it| String::from_utf8_lossy(it));
        let text = text.unwrap_or_default();
        let parse = |(item, position): (&str, u32)| {
            let (group, epoch) = match item.split_once(':') {
                Some((group, epoch)) => (group.parse().ok()?, epoch),
                None => (position, item),
            };
            Some((GroupId(group), Epoch(epoch.parse().ok()?)))
        };
        ByGroup::of_pairs(text.split(' ').zip(0..).map_while(parse))
    }

    /// Records that the command being applied restarts these groups. Changes nothing on an error.
    pub(super) fn note_restarts(&mut self, groups: &[GroupId]) -> Result<(), MetaError> {
        if groups.is_empty() || Old::RestartsAreNotRecorded.is_in(self.semantics) {
            return Ok(());
        }
        let mut epochs = self.restart_epochs();
        // The old replicas may have applied the split in progress. The new ones apply it again.
        let child = self
            .pending_child()
            .filter(|(parent, _)| groups.contains(parent));
        for group in groups.iter().copied().chain(child.map(|it| it.1)) {
            epochs.insert(group, self.epoch.next());
        }
        let numbers: Vec<String> = if self.map_base.is_some() {
            epochs.retain(|group, epoch| *epoch > Epoch::ZERO && !self.is_forgotten(group));
            epochs
                .pairs()
                .map(|(group, epoch)| format!("{group}:{epoch}"))
                .collect()
        } else {
            let ids = 0..=epochs.ids().last().map_or(0, |it| it.0.min(SLOTS.into()));
            ids.map(|id| epochs.entry(GroupId(id)).to_string())
                .collect()
        };
        let mut next = self.settings.clone();
        next.insert(RESTARTS.into(), numbers.join(" ").into_bytes());
        if !metadata_fits(&next) {
            return Err(MetaError::MetadataFull);
        }
        self.settings = next;
        Ok(())
    }
}
