//! Transactions on the same keys in many groups, on slow links. Each waited for one group after the other while it held the
//! first locks, and lost those after five seconds. Clients got CLUSTERDOWN, or no reply for half a minute.

use std::io::Write;

use ringfort_store::Rng;

use super::support::{ask, next_reply, sleep, until, with, with_separate_groups, TestCluster};
use crate::plan::{MILLISECOND, SECOND};

#[test]
fn transactions_on_hot_keys_take_turns_on_slow_links() {
    with_separate_groups(|| {
        const CLIENTS: usize = 15;
        const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
        let cluster = TestCluster::start();
        until("the cluster is whole", || cluster.is_whole());
        let mut clients = Vec::from_iter((0..CLIENTS).map(|it| cluster.connect(it % 3)));
        for client in &mut clients {
            // A transaction with guards joins no batch.
            assert_eq!(ask(client, &["WATCH", "a:unchanged"]), "+OK");
        }
        with(|it| it.context.network.settings.delay_us = (50 * MILLISECOND, 51 * MILLISECOND));
        sleep(SECOND);
        let began = with(|it| it.context.now());
        let increments = KEYS.map(|key| format!("INCR {key}\r\n")).concat();
        for client in &mut clients {
            let request = format!("MULTI\r\n{increments}EXEC\r\n");
            client.0.get_mut().write_all(request.as_bytes()).unwrap();
        }
        for client in &mut clients {
            (0..=KEYS.len()).for_each(|_| drop(next_reply(client)));
            assert_eq!(next_reply(client), format!("*{}", KEYS.len()));
            let counts = KEYS.map(|_| next_reply(client));
            assert!(counts.iter().all(|it| *it == counts[0]), "{counts:?}");
        }
        // A transaction holds its locks for four round trips.
        let took_us = with(|it| it.context.now()) - began;
        assert!(took_us < CLIENTS as u64 * 550 * MILLISECOND, "{took_us}");
        assert_eq!(ask(&mut clients[0], &["GET", "h"]), CLIENTS.to_string());
    });
}

/// The batches of the nodes took turns, so each pipeline waited for about 30 round trips.
#[test]
fn pipelines_that_conflict_on_a_slow_network_share_their_commits() {
    with_separate_groups(|| {
        const ROUND_TRIP_US: u64 = 10 * MILLISECOND;
        const ROUNDS: u64 = 60;
        with(|it| {
            it.context.network.settings.delay_us = (ROUND_TRIP_US / 2, ROUND_TRIP_US / 2 + 50)
        });
        let (cluster, _) = TestCluster::start_four(&[("--auto-split", "no")]);
        let mut clients = Vec::from_iter((0..40).map(|it| cluster.connect(it % 4)));
        let (began, mut rng) = (with(|it| it.context.now()), Rng::new(1));
        for _ in 0..ROUNDS {
            for client in &mut clients {
                let lines =
                    String::from_iter((0..12).map(|_| format!("INCR n{}\r\n", rng.below(500))));
                client.0.get_mut().write_all(lines.as_bytes()).unwrap();
            }
            for client in &mut clients {
                (0..12).for_each(|_| assert!(next_reply(client).starts_with(':')));
            }
        }
        // A round ends with its slowest client, who has often just missed a batch.
        let round_trips = (with(|it| it.context.now()) - began) / ROUNDS / ROUND_TRIP_US;
        assert!(round_trips <= 14, "{round_trips}");
        let count = |it| {
            ask(&mut clients[0], &["GET", &format!("n{it}")])
                .parse()
                .unwrap_or(0)
        };
        assert_eq!((0..500).map(count).sum::<u64>(), ROUNDS * 40 * 12);
    });
}
