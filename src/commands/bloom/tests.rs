//! What the conformance files cannot show: binary chunks, payloads and mixed versions.

use ringfort_protocol::OwnedArgs;

use crate::testing::TestGroup;

/// The integers and the bulk string of a reply that ends with one.
fn chunk(group: &mut TestGroup, line: &str) -> (Vec<String>, Vec<u8>) {
    let reply = group.raw(&OwnedArgs::new(line.split(' ')).as_args());
    let (mut rest, mut numbers) = (&reply[..], Vec::new());
    loop {
        let end = rest.iter().position(|&it| it == b'\r').expect("a line");
        let (kind, text) = (rest[0], String::from_utf8_lossy(&rest[1..end]).into_owned());
        rest = &rest[end + 2..];
        match kind {
            b'$' => return (numbers, rest[..rest.len() - 2].to_vec()),
            b':' => numbers.push(text),
            _ => assert_eq!(kind, b'*', "{text}"),
        }
    }
}

#[test]
fn chunks_rebuild_a_filter_of_several_layers_and_pages() {
    let mut group = TestGroup::new();
    assert_eq!(group.run("BF.RESERVE from 0.0001 10 EXPANSION 9000"), "+OK");
    for item in 0..500 {
        group.run(&format!("BF.ADD from {item}"));
    }
    let (mut cursor, mut chunks) = ("0".to_string(), 0);
    loop {
        let (next, data) = chunk(&mut group, &format!("BF.SCANDUMP from {cursor}"));
        cursor.clone_from(&next[0]);
        if cursor == "0" {
            break;
        }
        let load = [b"BF.LOADCHUNK", &b"to"[..], cursor.as_bytes(), &data];
        assert_eq!(group.run_args(load), "+OK");
        chunks += 1;
    }
    assert_eq!(chunks, 3);
    assert_eq!(chunk(&mut group, "DUMP to"), chunk(&mut group, "DUMP from"));
    assert_eq!(group.run("BF.MEXISTS to 0 499 500"), "*3 :1 :1 :0");
}

#[test]
fn restore_refuses_a_filter_until_all_nodes_know_the_type() {
    let mut group = TestGroup::new();
    group.run("BF.ADD from item");
    let (_, payload) = chunk(&mut group, "DUMP from");
    let restore = [b"RESTORE", &b"to"[..], b"0", &payload];
    group.semantics = 7;
    assert_eq!(group.run_args(restore), "-ERR Bad data format");
    group.semantics = 8;
    assert_eq!(group.run_args(restore), "+OK");
    assert_eq!(group.run("BF.EXISTS to item"), ":1");
}

#[test]
fn what_valkey_replicates_for_a_new_filter_is_accepted() {
    let mut group = TestGroup::new();
    let seed = "s".repeat(32);
    let create =
        format!("BF.INSERT f CAPACITY 2 ERROR 0.001 TIGHTENING 0.8 SEED {seed} EXPANSION 2");
    assert_eq!(group.run(&create), "*0");
    assert_eq!(group.run("BF.MADD f a b c a"), "*4 :1 :1 :1 :0");
    assert_eq!(group.run("BF.INFO f CAPACITY"), "*1 :6");
    assert!(group.run("BF.SCANDUMP f 0").contains("use DUMP"));
}

#[test]
fn a_full_filter_that_does_not_scale_keeps_its_error_rate() {
    const PROBES: usize = 40_000;
    let mut group = TestGroup::new();
    let mut call = |name: &str, key: &str, prefix: &str, count: usize| {
        let items = (0..count).map(|item| format!("{prefix}{item}"));
        group.run(&format!("BF.RESERVE {key} {key} 10000 NONSCALING"));
        group.run_args([name.into(), key.into()].into_iter().chain(items))
    };
    for rate in ["0.25", "0.1", "0.01"] {
        assert!(call("BF.MADD", rate, "item", 15_000).ends_with("filter is full"));
        let found = call("BF.MEXISTS", rate, "absent", PROBES);
        let found = found.matches(":1").count() as f64 / PROBES as f64;
        assert!(found <= rate.parse().unwrap(), "{found} at {rate}");
    }
}
