//! Transactions on the same keys in many groups, on slow links. Each waited for one group after the other while it held the
//! first locks, and lost those after five seconds. Clients got CLUSTERDOWN, or no reply for half a minute.

use std::io::Write;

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
