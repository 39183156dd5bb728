//! The origins of inbound commands (workers of other nodes), and the rounds that were refused.

use std::collections::HashMap;

use ringfort_cluster::GroupId;

use crate::peer::PeerWorker;
use crate::request::target::{ReplyTo, Waiter};

/// The origins known to one worker, which numbers them.
#[derive(Default)]
pub struct Origins {
    known: Vec<PeerWorker>,
    /// The highest refused round, by receiving worker, origin and group.
    refused: HashMap<(u16, u16, GroupId), u32>,
}

impl Origins {
    pub fn number_of(&mut self, peer: PeerWorker) -> u16 {
        self.find(peer).unwrap_or_else(|| {
            self.known.push(peer);
            (self.known.len() - 1) as u16
        })
    }

    pub fn find(&self, peer: PeerWorker) -> Option<u16> {
        let at = self.known.iter().position(|known| *known == peer);
        at.map(|at| at as u16)
    }

    pub fn get(&self, origin: u16) -> PeerWorker {
        self.known[usize::from(origin)]
    }

    /// From now on refuses this command's round and all earlier ones, so that no later command
    /// overtakes it.
    pub fn refuse(&mut self, target: &ReplyTo, group: GroupId) {
        if let Waiter::Remote { caller, round, .. } = target.waiter {
            let refused = self.refused.entry((target.worker, caller, group));
            let refused = refused.or_default();
            *refused = round.max(*refused);
        }
    }

    /// Whether a command comes from another node and belongs to a refused round.
    pub fn was_refused(&self, target: &ReplyTo, group: GroupId) -> bool {
        let Waiter::Remote { caller, round, .. } = target.waiter else {
            return false;
        };
        let refused = self.refused.get(&(target.worker, caller, group));
        refused.is_some_and(|&refused| round <= refused)
    }

    pub fn retain_groups(&mut self, keeps: impl Fn(GroupId) -> bool) {
        self.refused.retain(|of, _| keeps(of.2));
    }

    /// An origin has disconnected or come back. After a restart it counts its rounds from the start.
    pub fn forget_rounds(&mut self, receiver: u16, origin: u16) {
        self.refused
            .retain(|of, _| (of.0, of.1) != (receiver, origin));
    }
}
