//! Tracks the latest hard state of every group across successive records.

use ringfort_cluster::{GroupNumber, HardState, Index};

#[derive(Debug, Default)]
pub(super) struct HardStates {
    by_group: Vec<Option<HardState>>,
    known: usize,
}

impl HardStates {
    /// Replaces the term and the vote. The commit index only increases.
    pub fn set(&mut self, group: GroupNumber, state: HardState) {
        let slot = self.slot(group);
        let commit = state.commit.max(slot.commit);
        *slot = HardState { commit, ..state };
    }

    /// Keeps the commit index from a run of entries after their segment is freed. Without it, their loss could not be
    /// detected.
    pub fn raise_commit(&mut self, group: GroupNumber, commit: Index) {
        let slot = self.slot(group);
        slot.commit = slot.commit.max(commit);
    }

    /// The group's next replica starts from nothing.
    pub fn forget(&mut self, group: GroupNumber) {
        let slot = self.by_group.get_mut(usize::from(group.0));
        if slot.and_then(Option::take).is_some() {
            self.known -= 1;
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (GroupNumber, HardState)> + '_ {
        let groups = (0..=u16::MAX).map(GroupNumber).zip(&self.by_group);
        groups.filter_map(|(group, state)| state.map(|state| (group, state)))
    }

    pub fn len(&self) -> usize {
        self.known
    }

    fn slot(&mut self, group: GroupNumber) -> &mut HardState {
        let at = usize::from(group.0);
        if at >= self.by_group.len() {
            self.by_group.resize(at + 1, None);
        }
        let slot = &mut self.by_group[at];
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
