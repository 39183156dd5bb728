//! The latest [`Exclusion`] of each group, and the rule by which the meta group grants one. They are stored among the cluster's settings.

use super::apply::ApplyResult;
use crate::replica::{Exclusion, NUMBER_MAX};
use crate::topology::{GroupPlacement, Topology, META_GROUP};
use crate::types::{Epoch, GroupId, ReplicaId};
use crate::Old;
use bincode::{Decode, Encode};
use std::collections::BTreeMap;

/// The value has `group:replica:first:last:confirmed` for each group.
const EXCLUSIONS: &str = "ringfort.exclusions";

/// A voter's request to go on without another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ExclusionRequest {
    pub group: GroupId,
    pub by: ReplicaId,
    pub replica: ReplicaId,
    /// Of the requester's membership.
    pub epoch: Epoch,
}

impl GroupPlacement {
    /// The only voter that is known to have every acknowledged write, if the others are lost, demoted or excluded.
    #[must_use]
    pub fn only_copy(&self, exclusion: Option<&Exclusion>) -> Option<ReplicaId> {
        let excluded = exclusion
            .filter(|it| it.binds(self.changed))
            .map(|it| it.replica);
        let is_current = |id: &&ReplicaId| {
            Some(**id) != excluded && self.replicas.get(id).is_some_and(|it| !it.lost)
        };
        let mut current = self.members.voters.iter().filter(is_current);
        let first = current.next().filter(|_| self.members.voters.len() <= 2)?;
        current.next().is_none().then_some(*first)
    }
}

impl Topology {
    /// How many of a shard's `replicas` vote. An even number of voters tolerates no more failures than one fewer, except for a pair
    /// with a third node to decide between them.
    #[must_use]
    pub fn voters_among(&self, replicas: usize) -> usize {
        match replicas {
            2 if self.replicas == 2
                && !Old::PairsHaveOneVoter.is_in(self.semantics)
                && self.staying().nth(2).is_some() =>
            {
                2
            }
            _ => replicas - usize::from(replicas > 0 && replicas.is_multiple_of(2)),
        }
    }

    /// The latest exclusion of each group that has had one.
    #[must_use]
    pub fn exclusions(&self) -> BTreeMap<GroupId, Exclusion> {
        let text = self
            .settings
            .get(EXCLUSIONS)
            .map(|it| String::from_utf8_lossy(it));
        let parse = |item: &str| {
            let mut numbers = item.split(':').map_while(|it| it.parse::<u64>().ok());
            let group = GroupId(numbers.next()?.try_into().ok()?);
            let exclusion = Exclusion {
                replica: ReplicaId(numbers.next()?),
                first: Epoch(numbers.next()?),
                last: Epoch(numbers.next()?),
                is_confirmed: numbers.next()? == 1,
            };
            Some((group, exclusion))
        };
        text.unwrap_or_default()
            .split(' ')
            .filter_map(parse)
            .collect()
    }

    /// For a cluster whose groups all begin again at epoch zero.
    pub fn forget_exclusions(&mut self) {
        self.settings.remove(EXCLUSIONS);
    }

    /// Grants the requests that invariant 15 allows, or with `confirms` confirms those that were granted. Ignores the others.
    pub(super) fn exclude(&mut self, requests: &[ExclusionRequest], confirms: bool) -> ApplyResult {
        let mut all = self.exclusions();
        for &ExclusionRequest {
            group,
            replica,
            epoch,
            ..
        } in requests.iter().filter(|it| self.is_current(it))
        {
            match all.get_mut(&group).filter(|it| it.binds(epoch)) {
                Some(it) if it.replica != replica || epoch < it.first => {}
                Some(it) if epoch <= it.last => it.is_confirmed |= confirms && epoch == it.last,
                _ if confirms => {}
                Some(it) if it.is_confirmed => (it.last, it.is_confirmed) = (epoch, false),
                _ => {
                    all.insert(
                        group,
                        Exclusion {
                            replica,
                            first: epoch,
                            last: epoch,
                            is_confirmed: false,
                        },
                    );
                }
            }
        }
        self.store_exclusions(all)
    }

    /// Whether a request is from a replica that can still lead its group.
    fn is_current(&self, request: &ExclusionRequest) -> bool {
        let place = self
            .place_or_parents(request.group)
            .filter(|_| request.group != META_GROUP);
        place.is_some_and(|place| {
            place.replicas.get(&request.by).is_some_and(|it| !it.lost)
                && (place.changed.0.saturating_sub(1)..NUMBER_MAX).contains(&request.epoch.0)
        })
    }

    pub(super) fn store_exclusions(
        &mut self,
        mut all: BTreeMap<GroupId, Exclusion>,
    ) -> ApplyResult {
        all.retain(|group, _| {
            self.place_or_parents(*group)
                .is_some_and(|it| !it.is_retired())
        });
        let item = |(group, it): (&GroupId, &Exclusion)| {
            format!(
                "{group}:{}:{}:{}:{}",
                it.replica,
                it.first,
                it.last,
                u8::from(it.is_confirmed)
            )
        };
        let mut next = self.settings.clone();
        match Vec::from_iter(all.iter().map(item)).join(" ") {
            text if text.is_empty() => next.remove(EXCLUSIONS),
            text => next.insert(EXCLUSIONS.into(), text.into_bytes()),
        };
        self.replace_settings(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    /// Any three requests, each granted and confirmed, in any order.
    #[test]
    fn different_replicas_are_never_excluded_in_the_same_or_consecutive_epochs() {
        let group = GroupId(0);
        for number in 0..1000 {
            let groups = [GroupPlacement::beginning_on(NodeId(1))]
                .into_iter()
                .collect();
            let (mut topology, mut granted) = (
                Topology {
                    groups,
                    ..Topology::default()
                },
                Vec::<ExclusionRequest>::new(),
            );
            for digit in [number % 10, number / 10 % 10, number / 100] {
                let (replica, epoch) = (ReplicaId(2 + digit % 2), Epoch(digit / 2));
                let request = ExclusionRequest {
                    group,
                    by: ReplicaId(1),
                    replica,
                    epoch,
                };
                let is_new = topology.exclude(&[request], false).unwrap();
                assert!(!is_new || !topology.exclusions()[&group].applies_in(epoch));
                topology.exclude(&[request], true).unwrap();
                let stored = topology.exclusions()[&group];
                if stored.replica == replica && stored.applies_in(epoch) {
                    assert!(granted
                        .iter()
                        .all(|it| it.replica == replica || it.epoch.0.abs_diff(epoch.0) > 1));
                    granted.push(request);
                } else {
                    assert!(
                        granted.iter().any(|it| it.epoch.0 + 1 >= epoch.0),
                        "refused without a reason"
                    );
                }
            }
        }
    }
}
