//! How a commit stays whole if some of its groups lose their last entries (docs/design/power-cuts.md).

use ringfort_commands::internal::redo::{copies_for, Share};
use ringfort_commands::steps::AFTER_SYNC;
use ringfort_commands::transactions::items::{Item, Items};
use ringfort_protocol::OwnedArgs;

use super::{Coordinator, Participant, Protocol};

/// The size of all copies that the participants of one transaction keep.
const COPIES_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection {
    /// Logs are synced always or never, or the groups' parts need not survive together.
    None,
    /// Each participant keeps the parts of the others. Two-phase commit uses syncs instead.
    Copies,
    /// Each step waits until the one before it is on disk.
    Syncs,
}

impl Coordinator {
    /// To be called before the effects are staged.
    pub(super) fn keep_shares(&mut self) {
        if self.protection == Protection::None {
            return;
        }
        let writes = |it: &&Participant| {
            let items = Items::starting_at(it.effects.as_args(), 0);
            items.filter_map(Item::command).any(|it| it.1.is_write)
        };
        let all = &mut self.participants;
        let bytes: usize = all.iter().map(|it| it.effects.payload_bytes()).sum();
        if all.iter().filter(writes).count() <= 1 {
            self.protection = Protection::None;
        } else if bytes * (all.len() - 1) > COPIES_BYTES_MAX {
            self.protection = Protection::Syncs;
        } else if self.protection == Protection::Copies {
            (all.iter_mut()).for_each(|it| it.share = Share::of(&it.effects.as_args()));
        }
    }

    /// Completes the RF.FINISH or RF.SEAL with which the participant `at` commits.
    pub(super) fn protected(&self, at: usize, mut step: OwnedArgs) -> OwnedArgs {
        let own = &self.participants[at];
        let others = self.participants.iter().filter(|it| it.group != own.group);
        match self.protection {
            Protection::None => {}
            Protection::Copies if self.protocol != Protocol::TwoPhase => {
                let others = others.map(|it| (it.group.0, &it.share));
                copies_for(&mut step, &own.share, others);
            }
            _ => step.extend([AFTER_SYNC]),
        }
        step
    }
}
