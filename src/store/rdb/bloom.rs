//! Bloom filters as module values of Redis and of Valkey, and the header of BF.SCANDUMP.
//!
//! A filter is written in the format of the server whose hashing it uses: its bits mean nothing to
//! the other one.

use super::module::{
    double, end, number, put_bytes_start, put_double, put_end, put_number, put_start, string,
    string_in_pieces, ModuleId,
};
use super::output::Output;
use super::wire::{BadFormat, Reader};
use crate::{Bloom, BloomBits, BloomHashing, BloomLayer, BloomScaling};
use crate::{BLOOM_BYTES_MAX, BLOOM_LAYERS_MAX};

const REDIS: ModuleId = ModuleId::new(b"MBbloom--", 4);
const VALKEY: ModuleId = ModuleId::new(b"bloomfltr", 1);
/// Redis' versions 2 and 3 lack the expansion, which was always 2.
pub(super) const MODULES: &[ModuleId] = &[
    REDIS,
    ModuleId::new(b"MBbloom--", 3),
    ModuleId::new(b"MBbloom--", 2),
    VALKEY,
];

/// Redis' option bits.
const EXACT_SIZE: usize = 1;
const HASH_64_BITS: usize = 4;
const NOT_SCALING: usize = 8;

/// Before the bits of each of Valkey's layers: version u8, length u64, hashes u32 and the seed.
const VALKEY_HEADER_BYTES: usize = 1 + 8 + 4 + 32;

pub(super) fn put_bloom(filter: &Bloom, out: &mut Output) {
    match filter.scaling().hashing {
        BloomHashing::Redis => put_redis(filter, out),
        BloomHashing::Valkey { seed } => put_valkey(filter, &seed, out),
    }
    put_end(out);
}

pub(super) fn read_bloom(id: ModuleId, reader: &mut Reader<'_>) -> Result<Bloom, BadFormat> {
    let filter = match id {
        VALKEY => read_valkey(reader)?,
        id => read_redis(reader, id == REDIS)?,
    };
    end(reader)?;
    filter.ok_or(BadFormat)
}

/// Redis' options and expansion. It keeps the default expansion in a filter that does not scale.
fn redis_settings(scaling: BloomScaling) -> (usize, u32) {
    let options = EXACT_SIZE | HASH_64_BITS;
    match scaling.expansion {
        0 => (options | NOT_SCALING, Bloom::DEFAULT_EXPANSION),
        expansion => (options, expansion),
    }
}

/// Refuses the 32-bit hashes of RedisBloom 1.0, and unknown options.
fn redis_scaling(options: usize, expansion: usize) -> Result<BloomScaling, BadFormat> {
    let expansion = u32::try_from(expansion).map_err(|_| BadFormat)?;
    match options & !EXACT_SIZE {
        HASH_64_BITS => Ok(BloomScaling::of_redis(expansion)),
        both if both == HASH_64_BITS | NOT_SCALING => Ok(BloomScaling::of_redis(0)),
        _ => Err(BadFormat),
    }
}

/// Whether Redis uses all `bytes` of a layer. `log2_bits` is 0 unless it rounded the size up.
fn uses_all_bytes(bytes: usize, bits: usize, log2_bits: usize) -> bool {
    bytes.checked_mul(8) == Some(bits)
        && (log2_bits == 0 || bits.is_power_of_two() && bits.ilog2() as usize == log2_bits)
}

fn layer_count(count: usize) -> Result<usize, BadFormat> {
    (count <= BLOOM_LAYERS_MAX)
        .then_some(count)
        .ok_or(BadFormat)
}

fn put_bits(bits: &BloomBits, out: &mut Output) {
    for at in (0..bits.len()).step_by(BloomBits::PAGE_BYTES) {
        bits.read(at, BloomBits::PAGE_BYTES, out);
        out.flush_if_full();
    }
}

fn put_redis(filter: &Bloom, out: &mut Output) {
    let (options, expansion) = redis_settings(filter.scaling());
    put_start(out, REDIS);
    put_number(out, filter.items() as usize);
    put_number(out, filter.layers().len());
    put_number(out, options);
    put_number(out, expansion as usize);
    for layer in filter.layers() {
        let bytes = layer.bits.len();
        put_number(out, layer.capacity as usize);
        put_double(out, layer.error_rate);
        put_number(out, layer.hashes as usize);
        put_double(out, BloomHashing::bits_per_item(layer.error_rate));
        put_number(out, bytes * 8);
        put_number(out, 0);
        put_bytes_start(out, bytes);
        put_bits(&layer.bits, out);
        put_number(out, layer.items as usize);
    }
}

fn read_redis(reader: &mut Reader<'_>, has_expansion: bool) -> Result<Option<Bloom>, BadFormat> {
    let items = number(reader)? as u64;
    let count = layer_count(number(reader)?)?;
    let options = number(reader)?;
    let expansion = match has_expansion {
        true => number(reader)?,
        false => Bloom::DEFAULT_EXPANSION as usize,
    };
    let scaling = redis_scaling(options, expansion)?;
    let mut layers = Vec::with_capacity(count);
    for _ in 0..count {
        let capacity = number(reader)? as u64;
        let error_rate = double(reader)?;
        let hashes = u32::try_from(number(reader)?).map_err(|_| BadFormat)?;
        let _bits_per_item = double(reader)?;
        let (bits, log2_bits) = (number(reader)?, number(reader)?);
        let pages = BloomBits::from_pages(string_in_pieces(reader, BloomBits::PAGE_BYTES)?);
        if !uses_all_bytes(pages.len(), bits, log2_bits) {
            return Err(BadFormat);
        }
        layers.push(BloomLayer {
            capacity,
            items: number(reader)? as u64,
            error_rate,
            hashes,
            bits: pages,
        });
    }
    Ok(Bloom::from_layers(scaling, layers).filter(|filter| filter.items() == items))
}

fn put_valkey(filter: &Bloom, seed: &[u8; 32], out: &mut Output) {
    let (scaling, layers) = (filter.scaling(), filter.layers());
    put_start(out, VALKEY);
    put_number(out, layers.len());
    put_number(out, scaling.expansion as usize);
    put_double(out, layers[0].error_rate);
    put_double(out, scaling.tightening);
    // Set the "seed is random" flag, so that Valkey accepts any seed.
    put_number(out, 1);
    for layer in layers {
        let bytes = layer.bits.len();
        put_bytes_start(out, VALKEY_HEADER_BYTES + bytes);
        out.push(1);
        out.extend_from_slice(&(bytes as u64).to_le_bytes());
        out.extend_from_slice(&layer.hashes.to_le_bytes());
        out.extend_from_slice(seed);
        put_bits(&layer.bits, out);
        put_number(out, layer.capacity as usize);
    }
    // The other layers are full.
    put_number(out, layers[layers.len() - 1].items as usize);
}

fn read_valkey(reader: &mut Reader<'_>) -> Result<Option<Bloom>, BadFormat> {
    let count = layer_count(number(reader)?)?;
    let expansion = u32::try_from(number(reader)?).map_err(|_| BadFormat)?;
    let (mut error_rate, tightening) = (double(reader)?, double(reader)?);
    let _is_seed_random = number(reader)?;
    let (mut layers, mut shared_seed) = (Vec::with_capacity(count), None);
    for _ in 0..count {
        let bytes = string(reader)?;
        let mut layer = Reader::new(&bytes);
        let (version, len, hashes) = (layer.byte()?, layer.u64()?, layer.u32()?);
        let seed = layer.array()?;
        if version != 1 || len != layer.left() as u64 || *shared_seed.get_or_insert(seed) != seed {
            return Err(BadFormat);
        }
        let capacity = number(reader)? as u64;
        layers.push(BloomLayer {
            capacity,
            items: capacity,
            error_rate,
            hashes,
            bits: BloomBits::from_bytes(layer.rest()),
        });
        error_rate *= tightening;
    }
    layers.last_mut().ok_or(BadFormat)?.items = number(reader)? as u64;
    let scaling = BloomScaling {
        hashing: BloomHashing::Valkey {
            seed: shared_seed.ok_or(BadFormat)?,
        },
        expansion,
        tightening,
    };
    Ok(Bloom::from_layers(scaling, layers))
}

/// The first chunk of BF.SCANDUMP: a filter without its bits. `None` for one with Valkey's hashing.
///
/// ```text
/// filter  items u64 | layers u32 | options u32 | expansion u32                      (little-endian)
/// layer   bytes u64 | bits u64 | items u64 | error rate f64 | bits per item f64 | hashes u32 |
///         capacity u64 | log2 of the bits, or 0: u8
/// ```
pub fn bloom_header(filter: &Bloom) -> Option<Vec<u8>> {
    if filter.scaling().hashing != BloomHashing::Redis {
        return None;
    }
    let (options, expansion) = redis_settings(filter.scaling());
    let mut out = filter.items().to_le_bytes().to_vec();
    for word in [filter.layers().len() as u32, options as u32, expansion] {
        out.extend_from_slice(&word.to_le_bytes());
    }
    for layer in filter.layers() {
        let bytes = layer.bits.len() as u64;
        let bits_per_item = BloomHashing::bits_per_item(layer.error_rate);
        let rates = [layer.error_rate, bits_per_item].map(f64::to_bits);
        for word in [bytes, bytes * 8, layer.items, rates[0], rates[1]] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.extend_from_slice(&layer.hashes.to_le_bytes());
        out.extend_from_slice(&layer.capacity.to_le_bytes());
        out.push(0);
    }
    Some(out)
}

/// A parsed [`bloom_header`]. Nothing large is allocated until [`BloomHeader::into_filter`].
pub struct BloomHeader {
    scaling: BloomScaling,
    items: u64,
    /// The layers, still without their bits, each with its size in bytes.
    layers: Vec<(BloomLayer, usize)>,
}

impl BloomHeader {
    pub fn parse(header: &[u8]) -> Result<Self, BadFormat> {
        let mut reader = Reader::new(header);
        let (items, count) = (reader.u64()?, layer_count(reader.u32()? as usize)?);
        let scaling = redis_scaling(reader.u32()? as usize, reader.u32()? as usize)?;
        let mut layers = Vec::with_capacity(count);
        for _ in 0..count {
            let (bytes, bits) = (reader.u64()? as usize, reader.u64()? as usize);
            let (items, error_rate) = (reader.u64()?, reader.double()?);
            let _bits_per_item = reader.double()?;
            let layer = BloomLayer {
                items,
                error_rate,
                hashes: reader.u32()?,
                capacity: reader.u64()?,
                bits: BloomBits::zeroed(0),
            };
            if !uses_all_bytes(bytes, bits, reader.byte()?.into()) || bytes > BLOOM_BYTES_MAX {
                return Err(BadFormat);
            }
            layers.push((layer, bytes));
        }
        let header = Self {
            scaling,
            items,
            layers,
        };
        let is_valid = reader.is_at_end() && header.bit_bytes() <= BLOOM_BYTES_MAX;
        is_valid.then_some(header).ok_or(BadFormat)
    }

    pub fn bit_bytes(&self) -> usize {
        self.layers.iter().map(|(_, bytes)| bytes).sum()
    }

    /// The filter, with all bits clear.
    pub fn into_filter(self) -> Result<Bloom, BadFormat> {
        let layers = self.layers.into_iter().map(|(layer, bytes)| BloomLayer {
            bits: BloomBits::zeroed(bytes),
            ..layer
        });
        let filter = Bloom::from_layers(self.scaling, layers.collect());
        (filter.filter(|filter| filter.items() == self.items)).ok_or(BadFormat)
    }
}
