//! Error rates, sizes, sharing and the stored forms of Bloom filters.

use proptest::prelude::*;

use super::*;
use crate::rdb::{bloom_header, decode_value, encode_value, BloomHeader, Decoding, Form};
use crate::{Limits, Value, ValueRef};

fn valkey(expansion: u32) -> BloomScaling {
    let seed = std::array::from_fn(|at| at as u8 + 1);
    BloomScaling {
        hashing: BloomHashing::Valkey { seed },
        ..BloomScaling::of_redis(expansion)
    }
}

fn filled(scaling: BloomScaling, capacity: u64, error_rate: f64, items: u32) -> Bloom {
    let mut filter = Bloom::new(scaling, capacity, error_rate).expect("it is small");
    for item in 0..items {
        filter.add(item.to_string().as_bytes()).expect("it fits");
    }
    filter
}

fn false_positive_rate(filter: &Bloom) -> f64 {
    const PROBES: u32 = 100_000;
    let is_found = |probe: &u32| filter.contains(format!("absent:{probe}").as_bytes());
    (0..PROBES).filter(is_found).count() as f64 / f64::from(PROBES)
}

fn encoded(filter: &Bloom) -> Vec<u8> {
    let mut out = Vec::new();
    encode_value(ValueRef::Bloom(filter), Form::Dump, &mut out);
    out
}

fn decoded(bytes: &[u8]) -> Option<Bloom> {
    match decode_value(bytes, Decoding::Natural(&Limits::default())) {
        Ok(Value::Bloom(filter)) => Some(filter),
        _ => None,
    }
}

#[test]
fn a_full_filter_keeps_its_error_rate_in_little_more_than_the_optimal_size() {
    for error_rate in [0.01, 0.001] {
        let filter = filled(BloomScaling::of_redis(2), 30_000, error_rate, 30_000);
        assert!((0..30_000).all(|item| filter.contains(item.to_string().as_bytes())));
        assert!(false_positive_rate(&filter) <= error_rate);
        let optimum = 30_000.0 * BloomHashing::bits_per_item(error_rate) / 8.0;
        assert!(filter.bit_bytes() as f64 <= 1.2 * optimum);
    }
}

#[test]
fn a_filter_keeps_its_error_rate_while_it_grows() {
    let filter = filled(BloomScaling::of_redis(2), 4_000, 0.01, 25_000);
    assert_eq!(filter.layers().len(), 3);
    assert!(false_positive_rate(&filter) <= 0.01);
}

/// Which items are false positives depends on every bit. RedisBloom arrives at these counts.
#[test]
fn a_filter_takes_the_same_items_as_in_redis() {
    let filter = filled(BloomScaling::of_redis(2), 100, 0.001, 4_000);
    let bytes = filter.layers().iter().map(|layer| layer.bits.len());
    assert!(bytes.eq([200, 432, 936, 2016, 4320, 9216]));
    assert_eq!(filter.items(), 3_997);
    assert_eq!(
        filled(BloomScaling::of_redis(1), 4, 0.01, 100)
            .layers()
            .len(),
        23
    );
}

/// The expected bits come from the `bloomfilter` crate 3, which Valkey uses.
#[test]
fn a_filter_with_a_seed_sets_the_same_bits_as_in_valkey() {
    let mut filter = Bloom::new(valkey(2), 10, 0.01).expect("it is small");
    for item in ["ash", "birch", "a much longer name than sixteen bytes"] {
        assert_eq!(filter.add(item.as_bytes()), Ok(true));
    }
    let mut bits = Vec::new();
    filter.last().bits.read(0, usize::MAX, &mut bits);
    assert_eq!(bits, [68, 32, 128, 33, 9, 98, 64, 6, 16, 128, 72, 140]);
}

#[test]
fn a_clone_does_not_see_later_items() {
    let mut filter = filled(BloomScaling::of_redis(2), 100_000, 0.01, 10);
    let (clone, before) = (filter.clone(), encoded(&filter));
    assert_eq!(filter.add(b"later"), Ok(true));
    assert!(filter.contains(b"later") && !clone.contains(b"later"));
    assert_eq!(encoded(&clone), before);
}

#[test]
fn a_filter_that_cannot_grow_refuses_and_stays_as_it_is() {
    let huge = Bloom::new(BloomScaling::of_redis(2), 1 << 30, 1e-9);
    assert_eq!(huge, Err(BloomFull::TooLarge));
    for (expansion, rate, refusal) in [
        (0, 0.001, BloomFull::NotScaling),
        (u32::MAX, 0.001, BloomFull::TooLarge),
        // The next rate underflows to 0.
        (1, 1e-323, BloomFull::TooLarge),
    ] {
        let mut filter = filled(BloomScaling::of_redis(expansion), 3, rate, 3);
        let before = filter.clone();
        assert!(filter.growth_bytes(usize::MAX) <= BLOOM_BYTES_MAX);
        assert_eq!(filter.add(b"one more"), Err(refusal));
        assert_eq!(filter, before);
    }
}

#[test]
fn filters_of_both_servers_are_read_back_whole() {
    for scaling in [2, 0]
        .map(BloomScaling::of_redis)
        .into_iter()
        .chain([valkey(3)])
    {
        let items = if scaling.expansion == 0 { 20 } else { 500 };
        let filter = filled(scaling, 20, 0.01, items);
        assert_eq!(decoded(&encoded(&filter)), Some(filter));
    }
}

proptest! {
    #[test]
    fn a_damaged_payload_is_refused_or_gives_a_usable_filter(
        is_valkey: bool,
        damage in prop::collection::vec((any::<usize>(), any::<u8>()), 1..4),
    ) {
        let scaling = if is_valkey { valkey(2) } else { BloomScaling::of_redis(2) };
        let filter = filled(scaling, 2, 0.1, 5);
        let damaged = |mut bytes: Vec<u8>| {
            let len = bytes.len();
            damage.iter().for_each(|&(at, byte)| bytes[at % len] = byte);
            bytes
        };
        let header = bloom_header(&filter).map(damaged);
        let header = header.and_then(|bytes| BloomHeader::parse(&bytes).ok());
        let from_header = header.and_then(|header| header.into_filter().ok());
        for mut read in decoded(&damaged(encoded(&filter))).into_iter().chain(from_header) {
            if read.growth_bytes(1) < 1 << 20 && read.add(b"new").is_ok() {
                prop_assert!(read.contains(b"new"));
            }
            prop_assert!(decoded(&encoded(&read)).is_some());
        }
    }
}
