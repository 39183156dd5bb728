//! Tracks the latest hard state of every group across successive records.

use ringfort_cluster::{ByGroup, GroupNumber, HardState, Index};

#[derive(Debug, Default)]
pub(super) struct HardStates {
    by_group: ByGroup<HardState, GroupNumber>,
}

impl HardStates {
    /// Replaces the term and the vote. The commit index only increases.
    pub fn set(&mut self, group: GroupNumber, state: HardState) {
        let slot = self.by_group.entry(group);
        let commit = state.commit.max(slot.commit);
        *slot = HardState { commit, ..state };
    }

    /// Keeps the commit index from a run of entries after their segment is freed. Without it, their loss could not be
    /// detected.
    pub fn raise_commit(&mut self, group: GroupNumber, commit: Index) {
        let slot = self.by_group.entry(group);
        slot.commit = slot.commit.max(commit);
    }

    /// The group's next replica starts from nothing.
    pub fn forget(&mut self, group: GroupNumber) {
        self.by_group.remove(group);
    }

    pub fn iter(&self) -> impl Iterator<Item = (GroupNumber, HardState)> + '_ {
        self.by_group.pairs().map(|it| (it.0, *it.1))
    }

    pub fn len(&self) -> usize {
        self.by_group.len()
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
