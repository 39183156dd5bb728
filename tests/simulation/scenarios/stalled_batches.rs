//! A group that loses its quorum blocks only the pipelines that need it.

use std::io::Write;

use super::support::{next_reply, simulated, sleep, with, TestCluster, TestConnection};
use crate::plan::SECOND;

fn increment(client: &mut TestConnection, keys: &[String]) {
    let lines = String::from_iter(keys.iter().map(|it| format!("INCR {it}\r\n")));
    client.0.get_mut().write_all(lines.as_bytes()).unwrap();
}

#[test]
fn a_pipeline_outlives_the_batch_that_it_has_shared_with_a_failed_group() {
    simulated(|| {
        let (cluster, learner) = TestCluster::start_four(&[("--auto-split", "no")]);
        let topology = with(|it| it.newest_topology()).unwrap();
        let holds = |key: &str, at: usize| {
            let group = topology.group_map().unwrap().group_of_key(key.as_bytes());
            let place = &topology.groups[group];
            place.replica_on(with(|it| it.nodes[at].id())).is_some()
        };
        let failing = [learner, (learner + 1) % 4];
        let is_lost = |key: &String| failing.iter().all(|at| holds(key, *at));
        let keys = (0..40).map(|it| format!("key:{it}"));
        let (lost, kept): (Vec<_>, Vec<_>) = keys.partition(is_lost);
        let [mut hit, mut spared] = [0; 2].map(|_| cluster.connect((learner + 2) % 4));
        let both = [kept[0].clone(), lost[0].clone()];

        failing.iter().for_each(|at| cluster.pause(*at));
        increment(&mut hit, &both);
        for round in 1..=5 {
            let began = with(|it| it.context.now());
            increment(&mut spared, &kept);
            assert!(next_reply(&mut spared).starts_with(':'));
            (1..kept.len()).for_each(|_| assert_eq!(next_reply(&mut spared), format!(":{round}")));
            let limit = if round == 1 { 3 * SECOND } else { SECOND / 2 };
            let waited = with(|it| it.context.now()) - began;
            assert!(waited < limit, "{waited} us in round {round}");
        }

        failing.iter().for_each(|at| cluster.resume(*at));
        assert!(next_reply(&mut hit).starts_with(':'));
        assert_eq!(next_reply(&mut hit), ":1");
        sleep(3 * SECOND);
        assert_eq!(cluster.ask(0, &["INCR", &kept[0]]), ":7");
        assert_eq!(cluster.ask(0, &["INCR", &lost[0]]), ":2");
    });
}
