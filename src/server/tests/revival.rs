//! Nodes restart after a power cut or with damaged files. They serve all acknowledged data, and
//! wait while it is uncertain which replica has it.

use std::time::{Duration, Instant};

use ringfort_cluster::topology::Topology;
use ringfort_cluster::{GroupId, NodeId, ReplicaId};

use super::harness::formed::{all_whole, both_ways, check_keys, SHARDS};
use super::harness::until;

fn replicas_on(topology: &Topology, node: NodeId) -> Vec<(GroupId, ReplicaId)> {
    let held = topology.held_by(node);
    held.map(|(group, id, _)| (group, id)).collect()
}

#[test]
#[ignore = "slow"]
fn a_node_with_a_damaged_log_is_rebuilt_by_its_peers_and_nothing_is_lost() {
    both_ways(|mut members| {
        let me = members[1].shared().node_id();
        let before = replicas_on(&members[0].topology(), me);
        members[1].end();
        for path in members[1].files("wal") {
            let mut bytes = std::fs::read(&path).unwrap();
            // Far from the end, where damage would count as a torn write.
            bytes[1024] ^= 0xFF;
            std::fs::write(&path, bytes).unwrap();
        }
        members[1].start();
        let doubts = members[1].shared().topology.doubts();
        assert_eq!(doubts.lost, before, "all of them were in the one log");
        until("none of the old replicas is left", || {
            let now = replicas_on(&members[0].topology(), me);
            now.len() == members[0].topology().places().count()
                && !now.iter().any(|held| before.contains(held))
        });
        all_whole(&members);
        check_keys(&members);
        // Also without the others' help: the new replicas have everything.
        members[0].end();
        check_keys(&members[1..]);
    });
}

#[test]
#[ignore = "slow"]
fn after_a_power_cut_of_all_nodes_they_wait_for_each_other_and_serve_what_was_there() {
    both_ways(|mut members| {
        let before = members[0].topology();
        for member in &mut members {
            member.lose_power();
        }
        members[0].start();
        members[1].start();
        let suspects = members[0].shared().topology.doubts().suspect;
        assert_eq!(suspects.len(), members[0].topology().places().count());
        // Two nodes could elect a leader, but the third may have newer data.
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(6) {
            for member in &members[..2] {
                let shared = member.shared();
                assert_eq!(shared.topology.doubts().suspect.len(), suspects.len());
                assert!((0..SHARDS as u32)
                    .map(ringfort_cluster::GroupId)
                    .chain([ringfort_cluster::topology::META_GROUP])
                    .all(|shard| !shared.leadership.leads(shard)));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        // Clients get a prompt error meanwhile.
        for member in &members[..2] {
            let mut client = member.client();
            for key in 0..2 {
                let answer = client.ask(&format!("GET key:{key}"));
                assert!(answer.starts_with("-CLUSTERDOWN"), "{answer}");
            }
        }
        members[2].start();
        until("no node is suspected", || {
            members.iter().all(|member| {
                let shared = member.shared();
                shared.topology.doubts().suspect.is_empty()
                    && shared.cluster_state().suspects().is_empty()
            })
        });
        all_whole(&members);
        check_keys(&members);
        for (group, place) in members[0].topology().places() {
            let now = &place.members.voters;
            assert_eq!(
                Some(now),
                before.place(group).map(|place| &place.members.voters)
            );
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_node_that_lost_power_alone_comes_back_under_new_ids() {
    both_ways(|mut members| {
        let me = members[2].shared().node_id();
        let before = replicas_on(&members[0].topology(), me);
        members[2].lose_power();
        members[2].start();
        until("none of the old replicas is left", || {
            let now = replicas_on(&members[0].topology(), me);
            now.len() == members[0].topology().places().count()
                && !now.iter().any(|held| before.contains(held))
        });
        all_whole(&members);
        check_keys(&members);
    });
}
