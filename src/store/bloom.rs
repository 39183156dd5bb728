//! Scalable Bloom filters (Almeida et al., 2007): a chain of layers, each larger and more precise than the one before.
//! Knows nothing of commands or serialization.
//!
//! Sizes and bit positions are those of Redis, or of Valkey for a filter that came from there, so a
//! filter can be copied between servers and both copies then change identically. Logarithms come
//! from `libm`, because those of the platform may differ between replicas.

mod bits;
mod hashing;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::defrag::Mover;
use crate::memory::allocation_bytes;
use crate::sharing::{own, ARC_BYTES};
pub use bits::BloomBits;
pub use hashing::BloomHashing;

/// The size limit for all layers together. A DUMP payload of this size still fits into one request.
pub const BLOOM_BYTES_MAX: usize = 500 << 20;
/// Bounds the time of a lookup, which visits every layer.
pub const BLOOM_LAYERS_MAX: usize = 1024;
/// Exceeds the number of hashes that the smallest positive error rate needs.
const HASHES_MAX: u32 = 1100;

/// A Bloom filter. Clones share their bits until one of them changes.
#[derive(Clone, Debug, PartialEq)]
pub struct Bloom(Arc<Chain>);

#[derive(Clone, Debug, PartialEq)]
struct Chain {
    scaling: BloomScaling,
    /// Never empty. Items are added to the last one.
    layers: Vec<BloomLayer>,
    /// Cached, because every write needs it.
    layers_heap_bytes: usize,
}

/// How a filter hashes and grows. Fixed when it is created.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BloomScaling {
    pub hashing: BloomHashing,
    /// A new layer's capacity, as a multiple of the previous one's. 0: the filter does not grow.
    pub expansion: u32,
    /// A new layer's error rate, as a fraction of the previous one's.
    pub tightening: f64,
}

/// One plain Bloom filter of the chain.
#[derive(Clone, Debug, PartialEq)]
pub struct BloomLayer {
    pub capacity: u64,
    pub items: u64,
    pub error_rate: f64,
    /// The number of bits that an item sets.
    pub hashes: u32,
    pub bits: BloomBits,
}

/// Why an item cannot be added, or a filter cannot be created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BloomFull {
    /// The filter is at capacity and does not scale.
    NotScaling,
    /// It would exceed [`BLOOM_BYTES_MAX`] or [`BLOOM_LAYERS_MAX`].
    TooLarge,
}

impl BloomScaling {
    /// Redis' rules.
    pub const fn of_redis(expansion: u32) -> Self {
        Self {
            hashing: BloomHashing::Redis,
            expansion,
            tightening: 0.5,
        }
    }

    /// The bytes of a new filter's bits.
    pub fn first_layer_bytes(&self, capacity: u64, error_rate: f64) -> usize {
        let error_rate = self.first_error_rate(error_rate);
        self.hashing.dimensions(capacity, error_rate).0
    }

    /// Redis starts a scaling filter at half the rate, so that the rates of all layers add up to
    /// less than the requested one.
    fn first_error_rate(&self, requested: f64) -> f64 {
        match self.hashing {
            BloomHashing::Redis if self.expansion > 0 => requested * self.tightening,
            _ => requested,
        }
    }

    /// The capacity and error rate of the next layer, given those of the current one.
    fn next(&self, (capacity, error_rate): (u64, f64)) -> (u64, f64) {
        let capacity = capacity.saturating_mul(self.expansion.into());
        (capacity, error_rate * self.tightening)
    }

    fn layer(&self, size: (u64, f64), bytes_max: usize) -> Result<BloomLayer, BloomFull> {
        let (capacity, error_rate) = size;
        let (bytes, hashes) = self.hashing.dimensions(capacity, error_rate);
        if bytes > bytes_max || hashes > HASHES_MAX {
            return Err(BloomFull::TooLarge);
        }
        Ok(BloomLayer {
            capacity,
            items: 0,
            error_rate,
            hashes,
            bits: BloomBits::zeroed(bytes),
        })
    }
}

impl Bloom {
    /// The defaults that BF.ADD uses in Redis.
    pub const DEFAULT_CAPACITY: u64 = 100;
    pub const DEFAULT_ERROR_RATE: f64 = 0.01;
    pub const DEFAULT_EXPANSION: u32 = 2;

    /// An empty filter. `capacity` must be positive, and `error_rate` between 0 and 1.
    pub fn new(scaling: BloomScaling, capacity: u64, error_rate: f64) -> Result<Self, BloomFull> {
        let size = (capacity, scaling.first_error_rate(error_rate));
        let layer = scaling.layer(size, BLOOM_BYTES_MAX)?;
        Self::from_layers(scaling, vec![layer]).ok_or(BloomFull::TooLarge)
    }

    /// A filter from untrusted parts; `None` unless they form a valid one.
    pub fn from_layers(scaling: BloomScaling, layers: Vec<BloomLayer>) -> Option<Self> {
        let is_fraction = |rate: f64| rate > 0.0 && rate < 1.0;
        // This limit keeps sums of counts within the range of an integer reply.
        let count_max = i64::MAX as u64 / BLOOM_LAYERS_MAX as u64;
        let is_valid = |layer: &BloomLayer| {
            (1..=count_max).contains(&layer.capacity)
                && layer.items <= layer.capacity
                && is_fraction(layer.error_rate)
                && (1..=HASHES_MAX).contains(&layer.hashes)
                && !layer.bits.is_empty()
        };
        let filter = Self(Arc::new(Chain {
            scaling,
            layers_heap_bytes: layers.iter().map(|layer| layer.bits.heap_bytes()).sum(),
            layers,
        }));
        let is_valid = (1..=BLOOM_LAYERS_MAX).contains(&filter.layers().len())
            && filter.layers().iter().all(is_valid)
            && is_fraction(scaling.tightening)
            && filter.bit_bytes() <= BLOOM_BYTES_MAX;
        is_valid.then_some(filter)
    }

    /// Whether the item may have been added. Never false for one that was.
    pub fn contains(&self, item: &[u8]) -> bool {
        self.has(self.0.scaling.hashing.hash(item))
    }

    /// Adds an item. Returns false, and changes nothing, if [`Bloom::contains`] it already.
    pub fn add(&mut self, item: &[u8]) -> Result<bool, BloomFull> {
        let hashing = self.0.scaling.hashing;
        let hash = hashing.hash(item);
        if self.has(hash) {
            return Ok(false);
        }
        if self.last().items == self.last().capacity {
            self.grow()?;
        }
        let layer = own(&mut self.0).layers.last_mut().expect("never empty");
        for bit in hashing.positions(hash, layer.hashes, layer.bits.len()) {
            layer.bits.set(bit);
        }
        layer.items += 1;
        Ok(true)
    }

    /// An upper bound of the bytes that adding this many items allocates.
    pub fn growth_bytes(&self, items: usize) -> usize {
        let (scaling, last) = (&self.0.scaling, self.last());
        let mut left = (items as u64).saturating_sub(last.capacity - last.items);
        let (mut size, mut bytes) = ((last.capacity, last.error_rate), 0_usize);
        while left > 0 && scaling.expansion > 0 && bytes < BLOOM_BYTES_MAX {
            size = scaling.next(size);
            bytes = bytes.saturating_add(scaling.hashing.dimensions(size.0, size.1).0);
            left = left.saturating_sub(size.0);
        }
        bytes.min(BLOOM_BYTES_MAX)
    }

    /// Overwrites bits of a layer. `offset + bytes.len()` must not exceed its size.
    pub fn write_bits(&mut self, layer: usize, offset: usize, bytes: &[u8]) {
        own(&mut self.0).layers[layer].bits.write(offset, bytes);
    }

    pub fn scaling(&self) -> BloomScaling {
        self.0.scaling
    }

    pub fn layers(&self) -> &[BloomLayer] {
        &self.0.layers
    }

    /// The number of items added, excluding those treated as duplicates.
    pub fn items(&self) -> u64 {
        self.layers().iter().map(|layer| layer.items).sum()
    }

    /// Items that it can hold before it has to grow.
    pub fn capacity(&self) -> u64 {
        self.layers().iter().map(|layer| layer.capacity).sum()
    }

    /// The size of all bit arrays.
    pub fn bit_bytes(&self) -> usize {
        self.layers().iter().map(|layer| layer.bits.len()).sum()
    }

    /// Its size in 64-bit words, which is what copying or encoding it costs.
    pub(crate) fn len(&self) -> usize {
        self.0.layers_heap_bytes / size_of::<u64>()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        allocation_bytes(ARC_BYTES + size_of::<Chain>())
            + allocation_bytes(size_of_val(self.layers()))
            + self.0.layers_heap_bytes
    }

    pub(crate) fn encoding(&self) -> &'static str {
        "raw"
    }

    pub(crate) fn defrag(&mut self, mover: &mut Mover<'_>) {
        if let Some(chain) = mover.arc(&mut self.0) {
            mover.vec(&mut chain.layers);
            mover.each(chain.layers.len(), |mover, at| {
                chain.layers[at].bits.defrag(mover);
            });
        }
    }

    fn last(&self) -> &BloomLayer {
        self.layers().last().expect("never empty")
    }

    fn has(&self, hash: [u64; 2]) -> bool {
        let hashing = self.0.scaling.hashing;
        // The last layers are the largest, and hold most items.
        self.layers().iter().rev().any(|layer| {
            let mut positions = hashing.positions(hash, layer.hashes, layer.bits.len());
            positions.all(|bit| layer.bits.is_set(bit))
        })
    }

    fn grow(&mut self) -> Result<(), BloomFull> {
        let scaling = self.0.scaling;
        if scaling.expansion == 0 {
            return Err(BloomFull::NotScaling);
        }
        if self.layers().len() == BLOOM_LAYERS_MAX {
            return Err(BloomFull::TooLarge);
        }
        let size = scaling.next((self.last().capacity, self.last().error_rate));
        let layer = scaling.layer(size, BLOOM_BYTES_MAX - self.bit_bytes())?;
        // Validated like a payload, so that every filter can be read back from a snapshot.
        let layers = [self.layers(), &[layer]].concat();
        *self = Self::from_layers(scaling, layers).ok_or(BloomFull::TooLarge)?;
        Ok(())
    }
}

impl Default for Bloom {
    fn default() -> Self {
        let scaling = BloomScaling::of_redis(Self::DEFAULT_EXPANSION);
        Self::new(scaling, Self::DEFAULT_CAPACITY, Self::DEFAULT_ERROR_RATE).expect("it is small")
    }
}
