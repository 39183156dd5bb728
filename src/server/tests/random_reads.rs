//! Random reads on three nodes are random wherever they run.

use std::collections::HashSet;

use super::harness::{both_ways, fill, rows};

/// Regression: forwarded reads used the same random numbers each time.
#[test]
#[ignore = "slow"]
fn random_reads_differ_wherever_they_are_answered() {
    both_ways([1, 2, 1], |nodes| {
        let mut client = nodes[0].client();
        for shard in 0..8 {
            fill(&mut client, &format!("SADD set:{shard}"), 500, |n| {
                format!(" {n}")
            });
            fill(&mut client, &format!("HSET hash:{shard}"), 500, |n| {
                format!(" {n} v")
            });
            fill(&mut client, &format!("ZADD zset:{shard}"), 500, |n| {
                format!(" 1 {n}")
            });
        }
        for node in &nodes {
            let mut client = node.client();
            for number in 0..8 {
                for read in ["SRANDMEMBER set", "HRANDFIELD hash", "ZRANDMEMBER zset"] {
                    let read = format!("{read}:{number}");
                    let mut drawn: Vec<String> = (0..10).map(|_| client.ask(&read)).collect();
                    client.send(&[read.as_str(); 10]);
                    drawn.extend((0..10).map(|_| client.reply()));
                    assert_eq!(client.ask("MULTI"), "+OK");
                    (0..10).for_each(|_| assert_eq!(client.ask(&read), "+QUEUED"));
                    drawn.extend(rows(&mut client, "EXEC"));
                    drawn.sort_unstable();
                    drawn.dedup();
                    // 30 draws from 500 elements give less than one duplicate on average.
                    assert!(drawn.len() > 20, "{read}: {drawn:?}");
                }
            }
            let keys: HashSet<String> = (0..60).map(|_| client.ask("RANDOMKEY")).collect();
            assert!(keys.len() > 8, "{keys:?}");
        }
    });
}

/// Regression: a follower sampled its own stale replicas, and always returned the same key.
#[test]
fn randomkey_returns_keys_that_were_just_written() {
    both_ways([1, 2, 1], |nodes| {
        for node in &nodes {
            let mut client = node.client();
            assert_eq!(client.ask("FLUSHDB"), "+OK");
            assert_eq!(client.ask("SET foo 1"), "+OK");
            assert_eq!(client.ask("SET bar 1"), "+OK");
            let drawn: HashSet<String> = (0..40).map(|_| client.ask("RANDOMKEY")).collect();
            assert_eq!(drawn, HashSet::from(["foo".into(), "bar".into()]));
        }
    });
}
