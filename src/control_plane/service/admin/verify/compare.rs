//! Tracks each replica through a verification, and judges the digests. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::{GroupId, Index, NodeId, ReplicaId};
use ringfort_node::api::{VerifiedReplica, VerifiedShard, VerifyView};
use ringfort_node::snapshot::digests::{Digest, DigestAnswer};

/// How far a replica has got, as of its last response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It has not agreed to wait for the marker yet, for this reason.
    NotReady(String),
    /// It waits for the marker, and has applied the log up to this index.
    Awaiting(Index),
    /// It is digesting its state as of this index.
    Digesting(Index),
    Done(Index, Digest),
    /// It could not be compared this time; a retry may succeed.
    Missed(String),
    Failed(String),
}

impl Progress {
    /// Whether a further response is expected.
    pub fn is_open(&self) -> bool {
        !matches!(self, Self::Done(..) | Self::Missed(_) | Self::Failed(_))
    }

    /// Whether its node may still be waiting for the marker after the comparison.
    pub fn needs_cleanup(&self) -> bool {
        matches!(self, Self::Awaiting(_) | Self::Missed(_))
    }

    pub fn is_awaiting(&self) -> bool {
        matches!(self, Self::Awaiting(_))
    }

    /// Whether it has applied `marker` and still waits, so that it can never see that marker.
    fn has_skipped(&self, marker: Index) -> bool {
        matches!(self, Self::Awaiting(applied) if *applied >= marker)
    }

    /// The index at which it found the marker.
    fn marker(&self) -> Option<Index> {
        match self {
            Self::Digesting(index) | Self::Done(index, _) => Some(*index),
            _ => None,
        }
    }
}

/// One replica in a comparison.
#[derive(Clone, Debug)]
pub struct ReplicaCheck {
    pub replica: ReplicaId,
    pub node: NodeId,
    pub is_voter: bool,
    pub progress: Progress,
}

impl ReplicaCheck {
    /// Stops waiting for a stalled replica. A voter has failed; a learner may just be waiting for
    /// its first snapshot.
    pub fn give_up(&mut self) {
        if let Progress::Awaiting(applied) = self.progress {
            let why = format!("it stalled at log index {applied}, before the index to compare");
            self.progress = match self.is_voter {
                true => Progress::Failed(why),
                false => Progress::Missed(why),
            };
        }
    }

    /// Records a response. Returns whether the replica has advanced or is digesting.
    pub fn update(&mut self, answer: DigestAnswer) -> bool {
        let has_begun = matches!(
            self.progress,
            Progress::Awaiting(_) | Progress::Digesting(_)
        );
        let next = match answer {
            DigestAnswer::Awaiting(replica, _) if replica != self.replica => {
                Progress::Missed(format!("its node has replaced it with replica {replica}"))
            }
            DigestAnswer::Awaiting(_, applied) => Progress::Awaiting(applied),
            DigestAnswer::Walking(index, _) => Progress::Digesting(index),
            DigestAnswer::Done { index, sum, keys } => Progress::Done(index, Digest { sum, keys }),
            // A slow worker has not forgotten the comparison.
            DigestAnswer::Busy(_) if has_begun => return false,
            DigestAnswer::Busy(why) => Progress::NotReady(why),
            DigestAnswer::Failed(why) => Progress::Missed(why),
            DigestAnswer::Marked(_) => Progress::Failed("unexpected response".into()),
        };
        let has_advanced = next != self.progress || matches!(next, Progress::Digesting(_));
        self.progress = next;
        has_advanced
    }
}

/// Stops waiting for replicas that skipped a marker which others have found.
pub fn note_skipped(replicas: &mut [ReplicaCheck]) {
    let Some(marker) = replicas.iter().filter_map(|it| it.progress.marker()).min() else {
        return;
    };
    for check in replicas {
        if check.progress.has_skipped(marker) {
            let why = format!("it skipped log index {marker} by loading a snapshot; verify again");
            check.progress = Progress::Missed(why);
        }
    }
}

/// Whether a leader change overwrote the marker: a replica is past its index, and none found it.
pub fn is_marker_lost(replicas: &[ReplicaCheck], marker: Index) -> bool {
    replicas.iter().all(|it| it.progress.marker().is_none())
        && replicas.iter().any(|it| it.progress.has_skipped(marker))
}

/// Whether the result is incomplete for a reason that may be transient. `current` are the shard's
/// replicas now. A mismatch is final, whatever happened to the other replicas.
pub fn should_retry(
    replicas: &[ReplicaCheck],
    result: &VerifiedShard,
    current: &BTreeSet<ReplicaId>,
) -> bool {
    let is_transient = |(check, shown): (&ReplicaCheck, &VerifiedReplica)| match check.progress {
        Progress::Failed(_) | Progress::NotReady(_) => !current.contains(&check.replica),
        _ => shown.digest.is_none(),
    };
    let mut pairs = replicas.iter().zip(&result.replicas);
    is_incomplete(result) && (replicas.is_empty() || pairs.any(is_transient))
}

/// Whether a digest is missing, and the others are equal.
pub fn is_incomplete(result: &VerifiedShard) -> bool {
    verdict(result) == Verdict::Incomplete
}

/// The result for a shard, at the index that most replicas have digested.
pub fn verified(group: GroupId, replicas: &[ReplicaCheck]) -> VerifiedShard {
    let mut counts = BTreeMap::<Index, usize>::new();
    for check in replicas {
        if let Progress::Done(index, _) = check.progress {
            *counts.entry(index).or_default() += 1;
        }
    }
    let index = counts.into_iter().max_by_key(|&(_, count)| count);
    let index = index.map_or(Index::ZERO, |(index, _)| index);
    VerifiedShard {
        shard: group.0,
        index: index.0,
        replicas: replicas.iter().map(|it| replica_view(it, index)).collect(),
    }
}

fn replica_view(check: &ReplicaCheck, index: Index) -> VerifiedReplica {
    use Progress::{Awaiting, Digesting, Done, Failed, Missed, NotReady};
    let digest = match &check.progress {
        Done(at, digest) if *at == index => Ok(digest),
        Done(at, _) => Err(format!("its digest is for log index {at}; verify again")),
        NotReady(why) | Missed(why) | Failed(why) => Err(why.clone()),
        Awaiting(at) => Err(format!(
            "timed out at log index {at}, before the index to compare"
        )),
        Digesting(_) => Err("timed out while computing its digest".into()),
    };
    VerifiedReplica {
        replica: check.replica.get(),
        node: check.node.to_string(),
        digest: digest.as_ref().ok().map(ToString::to_string),
        keys: digest.as_ref().map_or(0, |digest| digest.keys),
        error: digest.err(),
    }
}

#[derive(PartialEq, Eq)]
enum Verdict {
    Equal,
    Differ,
    Incomplete,
}

fn verdict(shard: &VerifiedShard) -> Verdict {
    let digests = || shard.replicas.iter().map(|it| it.digest.as_ref());
    let first = digests().flatten().next();
    match () {
        () if digests().flatten().any(|digest| Some(digest) != first) => Verdict::Differ,
        () if first.is_none() || digests().any(|digest| digest.is_none()) => Verdict::Incomplete,
        () => Verdict::Equal,
    }
}

/// Counts the shards by verdict.
pub fn view(shards: Vec<VerifiedShard>) -> VerifyView {
    let count = |wanted| shards.iter().filter(|it| verdict(it) == wanted).count() as u32;
    VerifyView {
        equal: count(Verdict::Equal),
        differ: count(Verdict::Differ),
        incomplete: count(Verdict::Incomplete),
        shards,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicas<const N: usize>(states: [Progress; N]) -> Vec<ReplicaCheck> {
        let check = |(number, progress): (u64, Progress)| ReplicaCheck {
            replica: ReplicaId(number + 1),
            node: NodeId(u128::from(number) + 1),
            is_voter: true,
            progress,
        };
        (0..).zip(states).map(check).collect()
    }

    fn done(index: u64, sum: u128) -> Progress {
        Progress::Done(Index(index), Digest { sum, keys: 7 })
    }

    fn counts(states: [Progress; 3]) -> (u32, u32, u32) {
        let view = view(vec![verified(GroupId(4), &replicas(states))]);
        assert_eq!((view.shards.len(), view.shards[0].shard), (1, 4));
        (view.equal, view.differ, view.incomplete)
    }

    #[test]
    fn copies_are_equal_when_all_have_one_digest_of_one_entry() {
        assert_eq!(counts([done(5, 1), done(5, 1), done(5, 1)]), (1, 0, 0));
        assert_eq!(counts([done(5, 1), done(5, 2), done(5, 1)]), (0, 1, 0));
        assert_eq!(counts([done(5, 1), done(6, 1), done(5, 1)]), (0, 0, 1));
    }

    #[test]
    fn a_mismatch_is_reported_even_if_a_replica_is_missing() {
        let gone = || Progress::Failed("gone".into());
        assert_eq!(counts([done(5, 1), gone(), done(5, 2)]), (0, 1, 0));
        assert_eq!(counts([done(5, 1), gone(), done(5, 1)]), (0, 0, 1));
        assert_eq!(counts([gone(), gone(), gone()]), (0, 0, 1));
        assert_eq!(view(vec![verified(GroupId(0), &[])]).incomplete, 1);
    }

    #[test]
    fn every_copy_without_a_digest_says_why() {
        let states = [
            Progress::NotReady("busy".into()),
            Progress::Awaiting(Index(3)),
            Progress::Digesting(Index(5)),
            Progress::Failed("gone".into()),
            done(9, 1),
            done(5, 1),
            done(5, 1),
        ];
        let shard = verified(GroupId(0), &replicas(states));
        assert_eq!(shard.index, 5);
        for check in &shard.replicas {
            assert_ne!(check.digest.is_some(), check.error.is_some(), "{check:?}");
        }
        assert_eq!(shard.replicas[5].keys, 7);
        let digest = shard.replicas[5].digest.as_ref().unwrap();
        assert_eq!(digest.len(), 40);
    }

    #[test]
    fn a_copy_that_got_past_the_mark_is_not_waited_for() {
        let mut all = replicas([
            Progress::Digesting(Index(5)),
            Progress::Awaiting(Index(4)),
            Progress::Awaiting(Index(5)),
        ]);
        note_skipped(&mut all);
        assert!(all[1].progress.is_awaiting());
        assert!(matches!(&all[2].progress, Progress::Missed(why) if why.contains("index 5")));
    }

    #[test]
    fn a_marker_is_lost_if_a_replica_passed_it_and_none_found_it() {
        let lost = |states| is_marker_lost(&replicas(states), Index(5));
        assert!(lost([
            Progress::Awaiting(Index(6)),
            Progress::Awaiting(Index(4))
        ]));
        assert!(!lost([
            Progress::Awaiting(Index(4)),
            Progress::Awaiting(Index(4))
        ]));
        assert!(!lost([Progress::Awaiting(Index(6)), done(5, 1)]));
    }

    #[test]
    fn another_replica_in_the_place_of_the_one_asked_is_not_taken_for_it() {
        let mut all = replicas([Progress::NotReady(String::new())]);
        assert!(all[0].update(DigestAnswer::Awaiting(ReplicaId(1), Index(3))));
        assert!(!all[0].update(DigestAnswer::Awaiting(ReplicaId(1), Index(3))));
        assert!(all[0].update(DigestAnswer::Awaiting(ReplicaId(1), Index(4))));
        all[0].update(DigestAnswer::Awaiting(ReplicaId(9), Index(3)));
        assert!(matches!(&all[0].progress, Progress::Missed(why) if why.contains('9')));
    }

    #[test]
    fn a_shard_is_compared_again_when_what_kept_it_from_being_compared_may_have_passed() {
        let all: BTreeSet<ReplicaId> = (1..4).map(ReplicaId).collect();
        let is_again = |replicas: &[ReplicaCheck], now: &BTreeSet<ReplicaId>| {
            should_retry(replicas, &verified(GroupId(4), replicas), now)
        };
        let again = |states| is_again(&replicas::<3>(states), &all);
        let missed = || Progress::Missed("moved".into());
        let failed = || Progress::Failed("down".into());
        assert!(!again([done(5, 1), done(5, 1), done(5, 1)]));
        assert!(again([done(5, 1), missed(), done(5, 1)]));
        assert!(again([done(5, 1), done(6, 1), done(5, 1)]));
        assert!(again([failed(), Progress::Awaiting(Index(3)), done(5, 1)]));
        assert!(!again([done(5, 1), failed(), done(5, 1)]));
        assert!(!again([done(5, 1), missed(), done(5, 2)]), "they differ");
        // The one that failed is none of the shard's any more.
        let now = (2..4).map(ReplicaId).collect();
        let states = replicas([failed(), done(5, 1), done(5, 1)]);
        assert!(is_again(&states, &now));
    }
}
