//! Measures this node's traffic and utilization for its reports. The controller places leaders by
//! them.

use std::collections::BTreeMap;
use std::time::Duration;

use ringfort_controller::Traffic;
use ringfort_node::metrics::stats::NodeStats;
use tokio::time::Instant;

/// Changes cause observations in quick succession, which would be too short to give a rate.
const WINDOW_MIN: Duration = Duration::from_millis(900);

/// The busy time of each worker's main thread. A worker that did not answer in time is missing.
pub(super) type BusyTimes = BTreeMap<u16, Duration>;

/// Turns totals into rates.
#[derive(Default)]
pub(super) struct TrafficMeter {
    last: Option<Sample>,
}

/// Totals since the node started.
struct Sample {
    at: Instant,
    /// In the order of the fields of [`Traffic`].
    counts: [u64; 4],
    worked: BusyTimes,
}

impl TrafficMeter {
    /// The traffic since the last result, or `None` if that is too recent.
    pub fn measure(&mut self, stats: &NodeStats, worked: BusyTimes) -> Option<Traffic> {
        let at = Instant::now();
        if (self.last.as_ref()).is_some_and(|last| at - last.at < WINDOW_MIN) {
            return None;
        }
        let counts = [
            stats.sum(|it| &it.plain_port.commands),
            stats.sum(|it| &it.plain_port.writes),
            stats.sum(|it| &it.cluster_port.commands),
            stats.sum(|it| &it.cluster_port.writes),
        ];
        let sample = Sample { at, counts, worked };
        let traffic = self.last.as_ref().map(|last| sample.since(last));
        self.last = Some(sample);
        traffic
    }
}

impl Sample {
    fn since(&self, before: &Self) -> Traffic {
        let elapsed = self.at - before.at;
        let per_second = |amount: f64| (amount / elapsed.as_secs_f64()) as u32;
        let rate = |at: usize| per_second(self.counts[at].wrapping_sub(before.counts[at]) as f64);
        // A worker that has stopped answering counts as fully busy.
        let busy = before.worked.iter().map(|(worker, before)| {
            let now = self.worked.get(worker);
            now.map_or(elapsed, |now| now.saturating_sub(*before))
        });
        Traffic {
            plain_commands: rate(0),
            plain_writes: rate(1),
            cluster_commands: rate(2),
            cluster_writes: rate(3),
            busy_percent: per_second(busy.max().unwrap_or_default().as_secs_f64() * 100.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_is_per_second_and_utilization_that_of_the_busiest_worker() {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        let before = Sample {
            at: start,
            counts: [100, 100, 0, 0],
            worked: [(0, seconds(9)), (1, seconds(1))].into(),
        };
        let mut after = Sample {
            at: start + seconds(4),
            counts: [900, 500, 80, 40],
            worked: [(0, seconds(10)), (1, seconds(4))].into(),
        };
        let expected = Traffic {
            plain_commands: 200,
            plain_writes: 100,
            cluster_commands: 20,
            cluster_writes: 10,
            busy_percent: 75,
        };
        assert_eq!(after.since(&before), expected);
        after.worked.remove(&0);
        assert_eq!(after.since(&before).busy_percent, 100);
    }
}
