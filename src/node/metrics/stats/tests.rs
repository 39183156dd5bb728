//! Tests of the node's counters.

use super::*;

fn node() -> NodeStats {
    let workers = (0..2).map(|_| WorkerStats::new([false, false, true]));
    let names = ["get", "set", "rf.sweep"];
    NodeStats::new(workers.collect(), names.map(String::from).to_vec())
}

#[test]
fn figures_of_all_workers_add_up() {
    let node = node();
    node.workers()[0].called_often(0, 1, 5_000);
    node.workers()[1].called_often(0, 10, 20_000);
    node.workers()[1].failed(0);
    let commands = node.commands();
    assert_eq!(commands.len(), 1, "set was not used");
    let get = &commands[0];
    assert_eq!((get.name.as_str(), get.calls, get.failed), ("get", 11, 1));
    assert_eq!(get.microseconds(), 25);
    assert_eq!(get.latency.count(), 11);
    assert_eq!(node.totals().commands_processed, 11);
}

#[test]
fn internal_commands_are_not_counted_as_processed() {
    let node = node();
    for tick in 0..10u64 {
        node.sample_rates(tick * 100_000);
        node.workers()[0].called_often(2, 100, 0);
        node.workers()[1].called_often(1, 1, 5_000);
    }
    assert_eq!(node.totals().commands_processed, 10);
    assert_eq!(node.rates().commands_per_second, 10);
    let calls: Vec<u64> = node.commands().iter().map(|used| used.calls).collect();
    assert_eq!(calls, [10, 1_000], "each is told by its name");
}

#[test]
fn a_reset_restarts_the_counters() {
    let node = node();
    let worker = &node.workers()[0];
    worker.called_often(0, 1, 5_000);
    worker.rejected(1);
    worker.error_reply(b"ERR no");
    worker.connected_clients.add(3);
    node.reset();
    assert!(node.commands().is_empty());
    assert!(node.errors().is_empty());
    assert_eq!(node.totals(), WorkerTotals::default());
    assert_eq!(node.sum(|w| &w.connected_clients), 3, "gauges stay");
    worker.called_often(1, 1, 1_000);
    assert_eq!(node.commands()[0].name, "set");
    assert_eq!(node.commands()[0].latency.count(), 1);
}

#[test]
fn errors_count_by_their_first_word_and_are_bounded() {
    let node = node();
    node.workers()[0].error_reply(b"ERR no");
    node.workers()[1].error_reply(b"ERR other");
    node.workers()[1].error_reply(b"WRONGTYPE x");
    let expected = [("ERR".to_string(), 2), ("WRONGTYPE".to_string(), 1)];
    assert_eq!(node.errors(), expected);
    for n in 0..1_000 {
        node.workers()[0].error_reply(format!("E{n} x").as_bytes());
    }
    assert!(node.errors().len() <= ERROR_KINDS_MAX + 2);
    assert_eq!(node.totals().error_replies, 1_003);
}

#[test]
fn databases_add_up_and_their_time_to_live_is_a_weighted_mean() {
    let node = node();
    let part = |keys, expires, ttl_ms_mean| {
        vec![DatabaseSize {
            number: 3,
            keys,
            expires,
            ttl_ms_mean,
            with_timed_fields: keys / 5,
            bytes: keys * 100,
        }]
    };
    node.workers()[0].publish_databases(part(10, 1, 1_000));
    node.workers()[1].publish_databases(part(5, 3, 2_000));
    let sum = node.databases()[0];
    assert_eq!((sum.keys, sum.expires, sum.ttl_ms_mean), (15, 4, 1_750));
    assert_eq!(sum.with_timed_fields, 3);
    node.workers()[0].publish_databases(part(10, 9, 1 << 62));
    node.workers()[1].publish_databases(part(5, 3, 1 << 62));
    assert_eq!(node.databases()[0].ttl_ms_mean, 1 << 62);
    node.workers()[0].publish_databases(part(0, 0, 0));
    node.workers()[1].publish_databases(part(0, 0, 0));
    assert!(node.databases().is_empty());
}

#[test]
fn rates_are_means_over_the_last_samples() {
    let node = node();
    assert_eq!(node.rates().commands_per_second, 0);
    for tick in 0..40u64 {
        node.sample_rates(tick * 100_000);
        node.workers()[0].called_often(0, 50, 0);
        node.workers()[0].input_bytes.add(1_000);
    }
    let rates = node.rates();
    assert_eq!(rates.commands_per_second, 500);
    assert_eq!(rates.input_bytes_per_second, 10_000);
}
