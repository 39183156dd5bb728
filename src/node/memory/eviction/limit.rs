//! A memory limit, and how far below it eviction starts.

/// Keys are evicted in batches of this part of the limit, and of at most [`BATCH_BYTES_MAX`].
const BATCH_PART: u64 = 256;
const BATCH_BYTES_MAX: u64 = 256 << 10;
/// At most this part of the limit is kept free for bursts of writes.
const HEADROOM_PART_MAX: u64 = 16;

/// `maxmemory`, or the quota of a database.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemoryLimit {
    bytes: u64,
    /// Kept free for the writes that arrive while evictions pass through the log.
    headroom: u64,
    /// Since the last [`MemoryLimit::adapt`]: the most by which the limit was exceeded, and how
    /// much was written.
    overshoot: u64,
    growth: u64,
}

impl MemoryLimit {
    /// A limit of `bytes`, with the state of `before` if that is the same limit.
    pub fn following(before: Option<Self>, bytes: u64) -> Self {
        before.filter(|it| it.bytes == bytes).unwrap_or(Self {
            bytes,
            ..Self::default()
        })
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn has_headroom(&self) -> bool {
        self.headroom > 0
    }

    /// Bytes to evict when `used` are in use, of which `growth` are new since the last call: none,
    /// or at least a batch.
    pub fn deficit(&mut self, used: u64, growth: u64) -> u64 {
        self.overshoot = self.overshoot.max(used.saturating_sub(self.bytes));
        self.growth += growth;
        let batch = (self.bytes / BATCH_PART).min(BATCH_BYTES_MAX);
        match used.saturating_sub(self.bytes - batch - self.headroom) {
            0 => 0,
            above => above + batch,
        }
    }

    /// Widens the headroom while writes overshoot the limit, and narrows it otherwise. An overshoot
    /// from lowering the limit does not count.
    pub fn adapt(&mut self) {
        let headroom = match self.overshoot.min(self.growth) {
            0 => self.headroom - self.headroom.div_ceil(16),
            overshoot => self.headroom + overshoot / 4,
        };
        self.headroom = headroom.min(self.bytes / HEADROOM_PART_MAX);
        (self.overshoot, self.growth) = (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn eviction_begins_below_the_limit_and_frees_a_batch() {
        let mut limit = MemoryLimit::following(None, 32 * MB);
        assert_eq!(limit.deficit(32 * MB - MB / 8, 0), 0);
        assert_eq!(limit.deficit(32 * MB - MB / 8 + 1, 0), MB / 8 + 1);
        assert_eq!(MemoryLimit::following(None, 1).deficit(100, 0), 99);
    }

    #[test]
    fn headroom_follows_bursts_of_writes_and_not_a_lowered_limit() {
        let mut limit = MemoryLimit::following(None, 32 * MB);
        limit.deficit(64 * MB, 0);
        limit.adapt();
        assert_eq!(limit.headroom, 0);
        for _ in 0..100 {
            limit.deficit(33 * MB, MB);
            limit.adapt();
        }
        assert_eq!(limit.headroom, 2 * MB);
        (0..300).for_each(|_| limit.adapt());
        assert_eq!(limit.headroom, 0);
    }
}
