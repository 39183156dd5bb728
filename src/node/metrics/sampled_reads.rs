//! The latest sampled reads of a worker, and whether each found its key.

use std::collections::VecDeque;

use super::key_census::surveyed;
use crate::api::{KeySample, SurveyedKey};

/// Older reads are dropped.
const AGE_MS_MAX: u64 = 60_000;

pub(crate) struct SampledReads {
    reads: VecDeque<SampledRead>,
    reads_max: usize,
    /// `reads` has all samples since this time.
    since_ms: u64,
}

struct SampledRead {
    key: SurveyedKey,
    is_hit: Option<bool>,
    /// The number of reads that it stands for.
    weight: u32,
    at_ms: u64,
}

impl SampledReads {
    pub fn new(reads_max: usize, now_ms: u64) -> Self {
        Self {
            reads: VecDeque::new(),
            reads_max,
            since_ms: now_ms,
        }
    }

    pub fn record(&mut self, key: (u16, &[u8]), is_hit: Option<bool>, weight: u32, now_ms: u64) {
        if self.reads.len() >= self.reads_max {
            self.since_ms = self.reads.pop_front().map_or(now_ms, |it| it.at_ms);
        }
        self.reads.push_back(SampledRead {
            key: surveyed(key.0, key.1),
            is_hit,
            weight,
            at_ms: now_ms,
        });
    }

    pub fn samples(&self, now_ms: u64) -> impl Iterator<Item = KeySample> + '_ {
        let since_ms = self.since_ms.max(now_ms.saturating_sub(AGE_MS_MAX));
        let seconds = (now_ms.saturating_sub(since_ms) as f32 / 1e3).max(1.0);
        let recent = self.reads.iter().filter(move |it| it.at_ms >= since_ms);
        recent.map(move |read| KeySample {
            key: read.key.clone(),
            reads_per_sec: read.weight as f32 / seconds,
            is_hit: read.is_hit,
            ..KeySample::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_right_although_old_reads_are_dropped() {
        let mut reads = SampledReads::new(100, 0);
        for at_ms in (100..=30_000).step_by(100) {
            reads.record((0, b"key"), Some(true), 5, at_ms);
        }
        assert_eq!(reads.samples(30_000).count(), 100);
        let per_sec: f32 = reads.samples(30_000).map(|it| it.reads_per_sec).sum();
        assert_eq!(per_sec, 50.0);
        assert_eq!(reads.samples(100_000).count(), 0);
    }
}
