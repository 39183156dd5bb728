//! SORT with patterns on three nodes, with more referenced keys than a worker reads in one step.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;

use super::harness::{both_ways, fill, rows, TestNode};

/// Enough elements to need several steps in each shard.
const ELEMENTS: usize = 5_000;

/// Distinct weights that permute the elements.
fn weight(number: usize) -> usize {
    number * 7_919 % ELEMENTS
}

fn by_weight() -> Vec<usize> {
    let mut numbers: Vec<usize> = (0..ELEMENTS).collect();
    numbers.sort_by_key(|&number| weight(number));
    numbers
}

/// Regression: it took quadratic time and ended in TRYAGAIN.
#[test]
#[ignore = "slow"]
fn elements_are_sorted_by_keys_of_all_nodes() {
    both_ways([1, 2, 1], |nodes| {
        let mut client = nodes[0].client();
        fill(&mut client, "RPUSH list", ELEMENTS, |n| format!(" {n}"));
        fill(&mut client, "MSET", ELEMENTS, |n| {
            format!(" w_{n} {}", weight(n))
        });
        for number in [0, 17, 4_999] {
            let hash = format!("HSET d_{number} name of{number} other x");
            assert_eq!(client.ask(&hash), ":2");
        }
        let expected: Vec<String> = by_weight().iter().map(usize::to_string).collect();
        for node in &nodes {
            let mut client = node.client();
            assert_eq!(rows(&mut client, "SORT list BY w_*"), expected);
            let found = rows(
                &mut client,
                "SORT_RO list BY w_* DESC LIMIT 1 2 GET # GET w_*",
            );
            let expected = [1, 2].map(|at| by_weight()[ELEMENTS - 1 - at]);
            let expected = expected.map(|number| [number, weight(number)].map(|n| n.to_string()));
            assert_eq!(found, expected.concat());
            let found = rows(&mut client, "SORT list GET d_*->name");
            assert_eq!(found.len(), ELEMENTS);
            assert_eq!(
                [&found[0], &found[17], &found[4_999]],
                ["of0", "of17", "of4999"]
            );
            assert_eq!(
                found.iter().filter(|row| *row == "(nil)").count(),
                ELEMENTS - 3
            );
            let found = rows(
                &mut client,
                "SORT list BY nosort LIMIT 4998 9 GET d_*->name",
            );
            assert_eq!(found, ["(nil)", "of4999"]);
        }
        let mut client = nodes[1].client();
        let stored = client.ask("SORT list BY w_* STORE sorted");
        assert_eq!(stored, format!(":{ELEMENTS}"));
        assert_eq!(rows(&mut client, "LRANGE sorted 0 -1"), expected);
        assert_eq!(client.ask("SET w_9 heavy"), "+OK");
        let wrong = "-ERR One or more scores can't be converted into double";
        assert_eq!(client.ask("SORT list BY w_* STORE sorted"), wrong);
        assert_eq!(client.ask("LLEN sorted"), format!(":{ELEMENTS}"));
    });
}

/// Atomically sets all keys to successive numbers until stopped.
fn setter(node: &TestNode, keys: usize, stop: &Arc<AtomicBool>) -> std::thread::JoinHandle<usize> {
    let (mut client, stop) = (node.client(), stop.clone());
    std::thread::spawn(move || {
        let mut round = 0;
        while !stop.load(Relaxed) {
            round += 1;
            let words: String = (0..keys).map(|key| format!(" w_{key} {round}")).collect();
            assert_eq!(client.ask(&format!("MSET{words}")), "+OK");
        }
        round
    })
}

#[test]
#[ignore = "slow"]
fn a_sort_sees_all_keys_at_one_moment_and_others_do_not_lock_it_out() {
    const KEYS: usize = 1_200;
    both_ways([2, 1, 1], |nodes| {
        let mut client = nodes[0].client();
        fill(&mut client, "RPUSH list", KEYS, |n| format!(" {n}"));
        fill(&mut client, "RPUSH other", KEYS, |n| format!(" {n}"));
        fill(&mut client, "MSET", KEYS, |n| format!(" w_{n} 0"));
        let stop = Arc::new(AtomicBool::new(false));
        let setter = setter(&nodes[1], KEYS, &stop);
        let sorter = |node: &TestNode, list: &'static str| {
            let mut client = node.client();
            std::thread::spawn(move || {
                for round in 0..15 {
                    let found = rows(&mut client, &format!("SORT {list} BY nosort GET w_*"));
                    assert_eq!(found.len(), KEYS);
                    let first = &found[0];
                    assert!(found.iter().all(|row| row == first), "round {round}");
                }
            })
        };
        let sorters =
            [(0, "list"), (2, "list"), (1, "other")].map(|(at, list)| sorter(&nodes[at], list));
        for sorter in sorters {
            sorter.join().expect("whole answers");
        }
        stop.store(true, Relaxed);
        assert!(setter.join().expect("it ends") > 0);
    });
}
