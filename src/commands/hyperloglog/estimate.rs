//! Estimates the cardinality from the registers, with the improved raw estimator of Otmar Ertl, "New cardinality
//! estimation algorithms for HyperLogLog sketches", <https://arxiv.org/abs/1702.01284>.

use super::registers::REGISTERS;

/// The hash bits left after the register index. The highest register value is one more than this.
const HASH_BITS: usize = 50;

/// A histogram of the 6-bit register values.
pub struct RegisterCounts([u32; 64]);

impl RegisterCounts {
    pub fn new() -> Self {
        Self([0; 64])
    }

    #[inline]
    pub fn add(&mut self, value: u8, count: usize) {
        self.0[usize::from(value)] += count as u32;
    }

    /// The estimate. It is the same on every replica, because IEEE 754 defines each operation's result exactly.
    pub fn estimate(&self) -> u64 {
        let all = REGISTERS as f64;
        let share = |value: usize| f64::from(self.0[value]) / all;
        let mut sum = all * tau((all - f64::from(self.0[HASH_BITS + 1])) / all);
        for value in (1..=HASH_BITS).rev() {
            sum = 0.5 * (sum + f64::from(self.0[value]));
        }
        sum += all * sigma(share(0));
        (0.5 / std::f64::consts::LN_2 * all * all / sum).round() as u64
    }
}

/// The correction term for registers that are still zero.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight, mut sum) = (share, 1.0, share);
    until_still(&mut sum, |sum| {
        power *= power;
        let more = sum + power * weight;
        weight += weight;
        more
    });
    sum
}

/// The correction term for saturated registers.
fn tau(share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let (mut root, mut weight, mut sum) = (share, 1.0, 1.0 - share);
    until_still(&mut sum, |sum| {
        root = root.sqrt();
        weight *= 0.5;
        sum - (1.0 - root) * (1.0 - root) * weight
    });
    sum / 3.0
}

/// Applies `step` until the sum stops changing.
fn until_still(sum: &mut f64, mut step: impl FnMut(f64) -> f64) {
    loop {
        let next = step(*sum);
        if std::mem::replace(sum, next) == next {
            return;
        }
    }
}
