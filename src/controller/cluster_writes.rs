//! Decides whether each master should have groups of its own for the sake of cluster clients. That saves forwarding their writes,
//! and turns the pipelines and multi-key commands of plain clients into transactions.

use crate::writer::ClusterTraffic;
use ringfort_cluster::Monotonic;

/// It pays from this many writes per second on the cluster port, if they are this percentage of the plain commands. Fewer
/// writes save about a hundredth of a core, and a plain command loses at most about as much as such a write gains.
const ENTER: (u64, u64) = (2_000, 150);
const ENTER_AFTER_US: u64 = 4_000_000;
/// It ends when they have been below these for `LEAVE_AFTER_US`.
const STAY: (u64, u64) = (500, 67);
const LEAVE_AFTER_US: u64 = 10_000_000;
/// Only plain clients gain from the joins, so it lasts longer without them.
const IDLE_US: u64 = 300_000_000;
const IDLE_COMMANDS_MAX: u64 = 50;

#[derive(Debug, Default)]
pub(super) struct ClusterWrites {
    pub applies: bool,
    /// Since when the traffic has been calling for the opposite.
    contradicted_since: Option<Monotonic>,
}

impl ClusterWrites {
    pub fn update(&mut self, traffic: &ClusterTraffic, now: Monotonic) {
        let nodes = traffic.nodes.values();
        let writes: u64 = nodes.clone().map(|it| u64::from(it.cluster_writes)).sum();
        let plain: u64 = nodes.map(|it| u64::from(it.plain_commands)).sum();
        let ((per_sec, percent), after_us) = match self.applies {
            false => (ENTER, ENTER_AFTER_US),
            true if plain < IDLE_COMMANDS_MAX => (STAY, IDLE_US),
            true => (STAY, LEAVE_AFTER_US),
        };
        let is_met = writes >= per_sec && writes * 100 >= plain * percent;
        self.contradicted_since =
            (is_met != self.applies).then(|| self.contradicted_since.unwrap_or(now));
        self.applies ^= self
            .contradicted_since
            .take_if(|it| now.since_us(*it) >= after_us)
            .is_some();
    }

    /// Whether it applies or is about to, so that a new meta leader keeps the divisions of its predecessor.
    pub fn is_likely(&self) -> bool {
        self.applies || self.contradicted_since.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::writer::Traffic;
    use ringfort_cluster::NodeId;

    /// Runs phases of cluster writes and plain commands per second, each for some seconds. Returns whether it applies after each.
    fn applies<const N: usize>(phases: [(u32, u32, u64); N]) -> [bool; N] {
        let (mut state, mut now) = (ClusterWrites::default(), Monotonic(0));
        phases.map(|(cluster_writes, plain_commands, seconds)| {
            let node = Traffic {
                cluster_writes,
                plain_commands,
                ..Traffic::default()
            };
            let traffic = ClusterTraffic {
                nodes: [(NodeId(1), node)].into(),
                commands: 0,
                writes: 0,
            };
            for _ in 0..seconds {
                now = now.plus_us(1_000_000);
                state.update(&traffic, now);
            }
            state.applies
        })
    }

    #[test]
    fn only_lasting_writes_that_outweigh_plain_commands_divide_the_groups() {
        let weak = [(300, 0, 60), (5_000, 5_000, 60), (5_000, 0, 3), (0, 0, 1)];
        assert_eq!(applies(weak), [false; 4]);
        assert_eq!(applies([(5_000, 3_000, 5)]), [true]);
    }

    #[test]
    fn the_groups_are_joined_soon_for_plain_clients_and_late_without_them() {
        let enter = (5_000, 0, 5);
        let busy = [enter, (600, 600, 60), (600, 6_000, 9), (600, 6_000, 2)];
        assert_eq!(applies(busy), [true, true, true, false]);
        assert_eq!(
            applies([enter, (0, 0, 290), (0, 0, 20)]),
            [true, true, false]
        );
    }
}
