//! Tracks the latest hard state of every shard across successive records.

use ringfort_cluster::{GroupNumber, HardState, Index};

#[derive(Debug, Default)]
pub(super) struct HardStates {
    by_shard: Vec<Option<HardState>>,
    known: usize,
}

impl HardStates {
    /// Replaces the term and the vote. The commit index only increases.
    pub fn set(&mut self, shard: GroupNumber, state: HardState) {
        let slot = self.slot(shard);
        let commit = state.commit.max(slot.commit);
        *slot = HardState { commit, ..state };
    }

    /// Keeps the commit index from a run of entries after their segment is freed. Without it, their loss could not be
    /// detected.
    pub fn raise_commit(&mut self, shard: GroupNumber, commit: Index) {
        let slot = self.slot(shard);
        slot.commit = slot.commit.max(commit);
    }

    /// The shard's next replica starts from nothing.
    pub fn forget(&mut self, shard: GroupNumber) {
        let slot = self.by_shard.get_mut(usize::from(shard.0));
        if slot.and_then(Option::take).is_some() {
            self.known -= 1;
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (GroupNumber, HardState)> + '_ {
        let shards = (0..=u16::MAX).map(GroupNumber).zip(&self.by_shard);
        shards.filter_map(|(shard, state)| state.map(|state| (shard, state)))
    }

    pub fn len(&self) -> usize {
        self.known
    }

    fn slot(&mut self, shard: GroupNumber) -> &mut HardState {
        let at = usize::from(shard.0);
        if at >= self.by_shard.len() {
            self.by_shard.resize(at + 1, None);
        }
        let slot = &mut self.by_shard[at];
        self.known += usize::from(slot.is_none());
        slot.get_or_insert_default()
    }
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::{ReplicaId, Term};

    use super::*;

    #[test]
    fn the_commit_index_never_falls_and_the_vote_is_the_last() {
        let mut states = HardStates::default();
        states.raise_commit(GroupNumber(3), Index(9));
        let vote = HardState {
            term: Term(2),
            vote: ReplicaId(1),
            commit: Index(4),
        };
        states.set(GroupNumber(3), vote);
        states.set(GroupNumber(0), HardState::default());
        let expected = [
            (GroupNumber(0), HardState::default()),
            (
                GroupNumber(3),
                HardState {
                    commit: Index(9),
                    ..vote
                },
            ),
        ];
        assert_eq!(states.iter().collect::<Vec<_>>(), expected);
        assert_eq!(states.len(), 2);
        states.forget(GroupNumber(3));
        states.forget(GroupNumber(9));
        assert_eq!(states.iter().collect::<Vec<_>>(), expected[..1]);
        assert_eq!(states.len(), 1);
    }
}
