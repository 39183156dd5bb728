//! Tracks for how many groups this node can reach no leader, and so whether it is ready to serve.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The result of the latest check; `None` before the first.
#[derive(Default)]
pub struct Readiness(Mutex<Option<Check>>);

#[derive(Clone, Copy)]
struct Check {
    groups: usize,
    without_leader: usize,
    /// Since when most groups have had no leader.
    outage_since: Option<Instant>,
    /// How long commands wait for a leader.
    wait: Duration,
}

impl Readiness {
    /// Records how many groups have no reachable leader. Commands wait `wait_ms` for one.
    pub fn note(&self, groups: usize, without_leader: usize, wait_ms: u64) {
        self.note_at(Instant::now(), groups, without_leader, wait_ms);
    }

    fn note_at(&self, now: Instant, groups: usize, without_leader: usize, wait_ms: u64) {
        let (mut last, wait) = (self.last(), Duration::from_millis(wait_ms));
        let since = match *last {
            Some(last) => last.outage_since.or(Some(now)),
            // A node that has never reached the leaders gets no grace period.
            None => now.checked_sub(wait),
        };
        *last = Some(Check {
            groups,
            without_leader,
            // A few leaderless groups affect all nodes alike, and a load balancer that removed
            // every node would only make that worse.
            outage_since: since.filter(|_| without_leader * 2 > groups),
            wait,
        });
    }

    /// The number of groups without a reachable leader.
    pub fn without_leader(&self) -> usize {
        self.last().map_or(0, |last| last.without_leader)
    }

    /// For how long most groups have had no reachable leader.
    pub fn outage(&self) -> Option<Duration> {
        Some((*self.last())?.outage_since?.elapsed())
    }

    /// Why the node is not ready: most groups have had no leader for longer than commands wait.
    pub fn refusal(&self) -> Option<String> {
        self.refusal_at(Instant::now())
    }

    fn refusal_at(&self, now: Instant) -> Option<String> {
        let last = (*self.last())?;
        (now.saturating_duration_since(last.outage_since?) >= last.wait).then(|| {
            format!(
                "waiting for a leader of {} of {} shards: a majority of their replicas is down or \
                 unreachable from this node",
                last.without_leader, last.groups
            )
        })
    }

    fn last(&self) -> MutexGuard<'_, Option<Check>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_stays_ready_during_an_election_but_not_without_a_quorum() {
        let serving = Readiness::default();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!(serving.refusal_at(start), None, "nothing is known yet");
        serving.note_at(at(0), 64, 0, 2_000);
        serving.note_at(at(1_000), 64, 64, 2_000);
        assert_eq!(serving.refusal_at(at(2_900)), None);
        serving.note_at(at(2_500), 64, 64, 2_000);
        let reason = serving.refusal_at(at(3_000)).expect("not ready");
        assert!(reason.contains("64 of 64 shards"), "{reason}");
        serving.note_at(at(3_100), 64, 3, 2_000);
        assert_eq!(serving.refusal_at(at(9_000)), None, "most keys are served");
        assert_eq!(serving.without_leader(), 3);
    }

    #[test]
    fn a_node_that_has_never_reached_a_leader_is_not_ready() {
        let serving = Readiness::default();
        let now = Instant::now();
        serving.note_at(now, 64, 64, 100);
        assert!(serving.refusal_at(now).is_some());
    }
}
