//! Bytes, estimates and errors of HyperLogLogs. The right bytes are those of redis-server 7.0.

use super::super::testing::TestGroup;
use super::super::CommandError;
use super::registers::{self, REGISTERS};
use super::sparse::RunPlace;
use ringfort_store::{Limits, Rng};

/// Raises one register, looked for from the first one on.
fn raise(bytes: &mut Vec<u8>, register: usize, value: u8) -> Result<bool, CommandError> {
    registers::raise(
        &mut bytes.into(),
        register,
        value,
        3000,
        &mut RunPlace::first(),
    )
}

fn bytes_of(group: &mut TestGroup, key: &str) -> Vec<u8> {
    use ringfort_store::{StrRef, ValueRef};
    let now = group.now;
    match group.databases.keyspace(0).peek(key.as_bytes(), now) {
        Some(ValueRef::Str(StrRef::Bytes(bytes))) => bytes.to_vec(),
        _ => panic!("{key} holds no bytes"),
    }
}

fn add(group: &mut TestGroup, key: &str, elements: std::ops::Range<u32>) -> String {
    let elements = elements.map(|element| element.to_string());
    let words = ["PFADD".to_string(), key.to_string()];
    group.run_args(words.into_iter().chain(elements))
}

/// FNV-1a, to tell thousands of bytes by one number.
fn sum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01B3)
    })
}

#[test]
fn a_new_one_has_seen_nothing() {
    let mut group = TestGroup::new();
    assert_eq!(group.run("PFADD h"), ":1");
    assert_eq!(group.run("PFADD h"), ":0");
    assert_eq!(
        bytes_of(&mut group, "h"),
        b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff"
    );
    assert_eq!(group.run("PFCOUNT h"), ":0");
    assert_eq!(group.run("OBJECT ENCODING h"), "$3 raw");
}

#[test]
fn the_bytes_are_those_of_redis() {
    let mut group = TestGroup::new();
    for (upto, length, wanted, estimate) in GROWTH {
        let from = GROWTH.iter().map(|row| row.0).rfind(|of| of < upto);
        add(&mut group, "h", from.unwrap_or(0)..*upto);
        let bytes = bytes_of(&mut group, "h");
        assert_eq!((bytes.len(), sum(&bytes)), (*length, *wanted), "{upto}");
        assert_eq!(group.run("PFCOUNT h"), format!(":{estimate}"), "{upto}");
    }
}

#[test]
fn the_bytes_are_the_same_whether_elements_come_together_or_one_by_one() {
    let mut group = TestGroup::new();
    for element in 0..4_000 {
        add(&mut group, "one by one", element..element + 1);
        if element % 97 == 0 {
            group.run("DEL together");
            add(&mut group, "together", 0..element + 1);
            let [one, other] =
                ["one by one", "together"].map(|key| bytes_of(&mut group, key)[16..].to_vec());
            assert!(one == other, "{element}");
        }
    }
}

#[test]
fn an_estimate_that_came_with_the_value_is_believed_until_the_value_changes() {
    let mut group = TestGroup::new();
    add(&mut group, "h", 0..10);
    let mut bytes = bytes_of(&mut group, "h");
    bytes[8..16].copy_from_slice(&77u64.to_le_bytes());
    group.run_args([b"SET", &b"h"[..], &bytes]);
    assert_eq!(group.run("PFCOUNT h"), ":77");
    assert_eq!(add(&mut group, "h", 0..10), ":0");
    assert_eq!(group.run("PFCOUNT h"), ":77");
    assert_eq!(add(&mut group, "h", 10..11), ":1");
    assert_eq!(group.run("PFCOUNT h"), ":11");
}

#[test]
fn a_merge_is_dense_where_one_of_its_keys_is() {
    let mut group = TestGroup::new();
    add(&mut group, "few", 0..100);
    add(&mut group, "many", 50..20_000);
    group.run("PFMERGE small few");
    assert_eq!(
        bytes_of(&mut group, "small").len(),
        bytes_of(&mut group, "few").len()
    );
    group.run("PFMERGE all few many none");
    add(&mut group, "same", 0..20_000);
    assert_eq!(bytes_of(&mut group, "all"), bytes_of(&mut group, "same"));
    assert_eq!(group.run("PFCOUNT few many"), group.run("PFCOUNT all"));
}

#[test]
fn registers_survive_the_change_of_encoding() {
    let mut sparse = registers::empty();
    let places = [(0, 1), (1, 1), (77, 32), (REGISTERS - 1, 5), (78, 32)];
    for (register, value) in places {
        assert_eq!(raise(&mut sparse, register, value), Ok(true));
        assert_eq!(raise(&mut sparse, register, value), Ok(false));
    }
    let mut dense = sparse.clone();
    registers::make_dense(&mut dense).unwrap();
    assert!(registers::is_dense(&dense) && !registers::is_dense(&sparse));
    let all = |bytes: &[u8]| {
        let mut all = [0; REGISTERS];
        registers::merge(&mut all, bytes).unwrap();
        all
    };
    assert!(all(&dense) == all(&sparse));
    assert_eq!(
        places.map(|(register, _)| all(&dense)[register]),
        places.map(|(_, value)| value)
    );
    // More than a sparse one can hold.
    assert_eq!(raise(&mut sparse, 3, 33), Ok(true));
    assert!(registers::is_dense(&sparse));
}

/// Runs that were joined may hold the next register, too.
#[test]
fn registers_raised_in_order_come_to_the_same_bytes() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let mut before = registers::empty();
        for _ in 0..rng.below(400) {
            let (register, value) = (rng.below(600), rng.below(4) as u8 + 1);
            raise(&mut before, register, value).unwrap();
        }
        let values: Vec<u8> = (0..600).map(|_| rng.below(5) as u8).collect();
        let (mut one_by_one, mut in_order) = (before.clone(), before);
        let mut from = RunPlace::first();
        for (register, &value) in values.iter().enumerate().filter(|(_, value)| **value > 0) {
            let first = &mut RunPlace::first();
            registers::raise(&mut (&mut one_by_one).into(), register, value, 3000, first).unwrap();
            registers::raise(
                &mut (&mut in_order).into(),
                register,
                value,
                3000,
                &mut from,
            )
            .unwrap();
        }
        assert!(one_by_one == in_order, "seed {seed}");
    }
}

#[test]
fn damage_is_told_and_changes_nothing() {
    let mut group = TestGroup::new();
    let sparse = |runs: &[u8]| [b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80", runs].concat();
    let ends_early = sparse(b"\x00\x84");
    let is_too_long = sparse(b"\x7f\xff\x7f\xff");
    let is_cut = sparse(b"\x7f");
    let is_endless = sparse(&[0x80; 40_000]);
    for damaged in [ends_early, is_too_long, is_cut, is_endless, sparse(b"")] {
        group.run_args([b"SET", &b"h"[..], &damaged]);
        for command in ["PFCOUNT h", "PFCOUNT h h", "PFMERGE d h", "PFMERGE h h"] {
            let reply = group.run(command);
            assert_eq!(
                reply, "-INVALIDOBJ Corrupted HLL object detected",
                "{command}"
            );
        }
        add(&mut group, "h", 0..100);
        assert_eq!(group.run("EXISTS d"), ":0");
    }
    group.run_args([b"SET", &b"h"[..], &sparse(b"\x00\x84")]);
    assert!(add(&mut group, "h", 0..100).starts_with("-INVALIDOBJ"));
    assert_eq!(bytes_of(&mut group, "h"), sparse(b"\x00\x84"));
}

#[test]
fn the_longest_sparse_one_is_as_the_limit_says() {
    let mut group = TestGroup::new();
    let limits = Limits {
        hll_sparse_max_bytes: 40,
        ..Limits::default()
    };
    group.databases.set_limits(limits);
    add(&mut group, "h", 0..5);
    assert!(bytes_of(&mut group, "h").len() <= 40);
    add(&mut group, "h", 5..10);
    assert_eq!(bytes_of(&mut group, "h").len(), 12_304);
    assert_eq!(group.run("PFCOUNT h"), ":10");
}

/// Elements from 0 on; length, [`sum`] and estimate of what redis-server 7.0 makes of them.
const GROWTH: &[(u32, usize, u64, u64)] = &[
    (1, 21, 0x09B3_A6FF_A7C5_6D77, 1),
    (2, 24, 0x9C54_ADE7_C414_5A85, 2),
    (10, 48, 0x9D80_BD34_6EF0_7C36, 10),
    (100, 287, 0xF1F9_664F_B7B7_74BC, 100),
    (500, 1_061, 0x7472_8B73_26B5_DC9D, 503),
    (1_000, 1_923, 0x6331_DF2D_5FDC_BE26, 1_001),
    (1_500, 2_766, 0x5984_7B7C_E607_4CC2, 1_512),
    (2_000, 12_304, 0xFD9E_0FBA_D280_50F4, 2_007),
    (5_000, 12_304, 0x1923_2E3F_33A1_5078, 4_985),
    (20_000, 12_304, 0x2DB5_7983_D144_77E6, 19_891),
    (100_000, 12_304, 0x6EC0_4028_D59D_8FA6, 99_565),
    (400_000, 12_304, 0x48CD_4A9F_267D_EC1F, 399_963),
];
