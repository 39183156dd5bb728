//! Forced recovery: most nodes are permanently lost, the survivors continue with their data, and
//! new nodes restore the replication.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ringfort_cluster::topology::Topology;
use ringfort_cluster::{GroupId, NodeId};

use ringfort_node::api::{
    MovesView, OperatorAnswer, OperatorError, OperatorRequest, RecoverView, Refusal,
};
use ringfort_node::metrics::report::ServingState;
use ringfort_node::NodeHandle;

use super::harness::formed::{all_whole, both_ways, check_keys, KEYS, SHARDS};
use super::harness::{until, TestNode};

fn recover(at: &TestNode, lost: &[NodeId], accept: bool) -> Result<RecoverView, OperatorError> {
    let answer = at.operate(OperatorRequest::Recover {
        lost: lost.iter().map(NodeId::to_string).collect(),
        accept_data_loss: accept,
    });
    match answer {
        OperatorAnswer::Recover(view) => Ok(*view),
        OperatorAnswer::Refused(error) => Err(error),
        other => panic!("{other:?}"),
    }
}

fn ids(members: &[TestNode]) -> Vec<NodeId> {
    let ids = members.iter().map(|member| member.shared().node_id());
    ids.collect()
}

/// A recovery is refused until the survivors have seen the connections of the stopped nodes close.
fn until_disconnected(survivors: &[TestNode], lost: &[NodeId]) {
    until("the links to the lost nodes are closed", || {
        let is_linked = |it: &TestNode| lost.iter().any(|id| it.shared().links.has(*id));
        !survivors.iter().any(is_linked)
    });
}

fn is_led(member: &TestNode) -> bool {
    let leads = |(group, _)| member.shared().leadership.leads(group);
    member.topology().places().all(leads)
}

/// Regression: a group's id was reported as a shard, so one group of 64 shards was "shard 0".
fn check_all_shards_are_listed(view: &RecoverView) {
    let shards = view.groups.iter().flat_map(|it| it.shards.clone());
    assert_eq!(Vec::from_iter(shards), Vec::from_iter(0..SHARDS as u32));
    let meta_groups = view.groups.iter().filter(|it| it.shard.is_none()).count();
    assert_eq!((meta_groups, view.left_alone), (1, 0));
}

/// Waits for the writes to reach every node, not only a majority.
fn settle() {
    std::thread::sleep(Duration::from_secs(1));
}

#[test]
#[ignore = "slow"]
fn one_of_three_recovers_all_data_and_grows_again() {
    both_ways(recover_one_of_three);
}

fn recover_one_of_three(mut members: Vec<TestNode>) {
    settle();
    let all = ids(&members);
    let error = recover(&members[2], &all[..2], true).unwrap_err();
    assert_eq!(error.kind, Refusal::Conflict);
    assert!(
        error.reason.contains("still responds: stop it first"),
        "{error}"
    );
    let error = recover(&members[2], &all[2..], true).unwrap_err();
    assert!(error.reason.contains("is not lost"), "{error}");
    let survivor = members.pop().unwrap();
    members.iter_mut().for_each(TestNode::end);
    until_disconnected(std::slice::from_ref(&survivor), &all[..2]);

    // One is lost, and the other does not answer.
    let error = recover(&survivor, &all[..1], true).unwrap_err();
    assert!(
        error
            .reason
            .contains(&format!("node {} does not answer", all[1])),
        "{error}"
    );
    let plan = recover(&survivor, &all[..2], false).unwrap();
    assert!(!plan.done && plan.notes[0].starts_with("Nothing was changed"));
    check_all_shards_are_listed(&plan);
    assert!(plan
        .groups
        .iter()
        .all(|group| group.node == all[2].to_string()));
    assert!(!is_led(&survivor), "nothing was changed");

    let done = recover(&survivor, &all[..2], true).unwrap();
    assert!(done.done && done.empty_shards.is_empty());
    until("it leads everything", || is_led(&survivor));
    let topology = survivor.topology();
    assert_eq!(topology.nodes.keys().collect::<Vec<_>>(), [&all[2]]);
    assert!(topology.removed.contains_key(&all[0]));
    let error = recover(&survivor, &all[..2], true).unwrap_err();
    assert!(error.reason.contains("nothing to recover"), "{error}");
    let survivors = [survivor];
    check_keys(&survivors);

    // A lost node that returns with its data learns that it was removed, and exits.
    members[0].start();
    until("it is told that it is out", || {
        let why = members[0].shared().lifecycle.failure().unwrap_or_default();
        why.is_rejection
            && why.reason.contains("was removed from the cluster")
            && why.reason.contains("start it with an empty --dir")
    });
    assert!((0..SHARDS as u32)
        .map(ringfort_cluster::GroupId)
        .chain([ringfort_cluster::topology::META_GROUP])
        .all(|group_id| !members[0].shared().leadership.leads(group_id)));
    drop(members);
    check_keys(&survivors);

    let [survivor] = survivors;
    let (second, third) = (survivor.add_node(), survivor.add_node());
    let members = [survivor, second, third];
    all_whole(&members);
    check_keys(&members);
    // A restart finds all of it again, in the log and in snapshots.
    let [mut survivor, second, third] = members;
    survivor.end();
    survivor.start();
    check_keys(&[survivor, second, third]);
}

#[test]
#[ignore = "slow"]
fn forced_recovery_releases_suspects_that_wait_for_a_lost_node() {
    both_ways(recover_suspects);
}

fn recover_suspects(mut members: Vec<TestNode>) {
    settle();
    let all = ids(&members);
    members.iter_mut().for_each(TestNode::lose_power);
    members.pop();
    members.iter_mut().for_each(TestNode::start);
    let error = recover(&members[0], &all[1..2], true).unwrap_err();
    assert!(error.reason.contains("still responds"), "{error}");
    let done = recover(&members[0], &all[2..], true).unwrap();
    check_all_shards_are_listed(&done);
    assert!(done.groups.iter().all(|group| group.suspect));
    check_keys(&members);
    until("nobody is doubted any more", || {
        members.iter().all(|member| {
            let shared = member.shared();
            shared.topology.doubts().suspect.is_empty()
                && shared.cluster_state().suspects().is_empty()
        })
    });
    members.push(members[0].add_node());
    all_whole(&members);
    check_keys(&members);
}

fn on_nodes(topology: &Topology, group: GroupId) -> BTreeSet<NodeId> {
    let place = topology.place(group).unwrap();
    let voters = place.members.voters.iter();
    voters.filter_map(|id| place.node_of(*id)).collect()
}

#[test]
#[ignore = "slow"]
fn two_of_five_recover_and_shards_without_survivors_restart_empty() {
    recover_two_of_five(TestNode::new);
    recover_two_of_five(TestNode::with_separate_groups);
}

fn recover_two_of_five(new: fn(Option<u16>) -> TestNode) {
    let first = new(None);
    let join = Some(first.peer_port);
    let mut members = vec![first];
    members.extend((0..4).map(|_| new(join)));
    until(
        "every shard has three voters and nothing is under way",
        || {
            let OperatorAnswer::Cluster(view) = members[0].operate(OperatorRequest::Cluster) else {
                return false;
            };
            let is_balanced = view.nodes.len() == 5 && view.moves == MovesView::default();
            is_balanced
                && members.iter().all(|member| {
                    let topology = member.topology();
                    let is_whole = |group| {
                        let members = &topology.place(group).unwrap().members;
                        members.learners.is_empty() && on_nodes(&topology, group).len() == 3
                    };
                    topology.nodes.len() == 5
                        && topology.groups_of_shards().into_iter().all(is_whole)
                        && topology
                            .nodes
                            .keys()
                            .all(|node| topology.held_by(*node).count() > 1)
                })
        },
    );
    let mut client = members[0].client();
    for key in 0..KEYS {
        until("a write is taken", || {
            client.ask(&format!("SET key:{key} {key}")) == "+OK"
        });
    }
    settle();
    let topology = members[0].topology();
    let (groups, map) = (topology.groups_of_shards(), topology.shard_map().unwrap());
    let lost = on_nodes(&topology, groups[0]);
    let empty: Vec<u32> = (0..SHARDS as u32)
        .filter(|shard| on_nodes(&topology, groups[*shard as usize]) == lost)
        .collect();
    members.retain(|member| !lost.contains(&member.shared().node_id()));
    assert_eq!(members.len(), 2);
    let lost: Vec<NodeId> = lost.into_iter().collect();
    until_disconnected(&members, &lost);
    let done = recover(&members[1], &lost, true).unwrap();
    assert_eq!(done.empty_shards, empty);
    until(
        "every shard is served, with all that was not only on the lost",
        || {
            let mut client = members[0].client();
            (0..KEYS).all(|key| {
                let name = format!("key:{key}");
                let shard = u32::from(map.shard_of_key(name.as_bytes()).0);
                let expected = match empty.contains(&shard) {
                    true => "(nil)".to_owned(),
                    false => key.to_string(),
                };
                client.ask(&format!("GET {name}")) == expected
            })
        },
    );
    let join = Some(members[0].peer_port);
    members.push(new(join));
    all_whole(&members);
    let started = Instant::now();
    check_keys_written(&members);
    assert!(started.elapsed() < Duration::from_secs(60));
}

fn order(at: &TestNode, request: &OperatorRequest) -> Result<(), OperatorError> {
    match at.operate(request.clone()) {
        OperatorAnswer::Done(_) => Ok(()),
        OperatorAnswer::Refused(error) => Err(error),
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_removed_says_so_while_it_runs_and_stays_out_when_it_comes_back() {
    both_ways(remove_a_node);
}

fn remove_a_node(mut members: Vec<TestNode>) {
    let mut removed = members[0].add_node();
    let id = removed.shared().node_id();
    until("all know it", || {
        let mut all = members.iter();
        all.all(|member| member.topology().nodes.contains_key(&id))
    });
    let mut client = removed.client();
    until("it serves", || client.ask("GET key:1") == "1");
    let node = id.to_string();
    let (force, name) = (false, node.clone());
    order(&members[0], &OperatorRequest::Drain { node, force }).unwrap();
    let remove = OperatorRequest::Remove { node: name };
    until("it is drained and removed", || {
        order(&members[0], &remove).is_ok()
    });
    until("it says so", || {
        let state = NodeHandle::state(&**removed.shared());
        matches!(state, ServingState::Waiting(why) if why.contains("was removed from the cluster"))
    });
    until("its clients are told", || {
        let answer = client.ask("GET key:1");
        answer.starts_with("-CLUSTERDOWN this node was removed from the cluster")
    });
    until("it holds nothing", || {
        removed.shared().cluster_state().state().replicas.is_empty()
    });
    assert!(
        removed.shared().lifecycle.failure().is_none(),
        "it stays until it is stopped"
    );
    removed.end();
    removed.start();
    until("it is told that it is out", || {
        let why = removed.shared().lifecycle.failure().unwrap_or_default();
        why.is_rejection && (why.reason).contains("cannot rejoin; start it with an empty --dir")
    });
    all_whole(&members);
    check_keys(&members);
    members.clear();
}

fn check_keys_written(members: &[TestNode]) {
    let mut client = members[0].client();
    for key in 0..KEYS {
        until("a write is taken", || {
            client.ask(&format!("SET key:{key} {key}")) == "+OK"
        });
    }
    check_keys(members);
}
