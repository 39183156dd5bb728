//! Admin requests through any node: status, drain, remove, transfer, plan and rebalance.

use std::time::{Duration, Instant};

use ringfort_node::api::{
    ClusterView, Done, NodeState, NodeView, OperatorAnswer, OperatorError, OperatorRequest,
    Refusal, ReplicaState, Role, ShardView,
};
use ringfort_node::os::allocator::{introduce_allocator, Allocator, AllocatorMemory};

use super::harness::formed::{both_ways, three_with_separate_groups, SHARDS};
use super::harness::{until, TestNode};

impl TestNode {
    fn cluster(&self) -> ClusterView {
        match self.operate(OperatorRequest::Cluster) {
            OperatorAnswer::Cluster(view) => *view,
            other => panic!("{other:?}"),
        }
    }

    fn shards(&self) -> Vec<ShardView> {
        match self.operate(OperatorRequest::Shards) {
            OperatorAnswer::Shards(shards) => shards,
            other => panic!("{other:?}"),
        }
    }

    fn node(&self, of: &TestNode) -> NodeView {
        match self.operate(OperatorRequest::Node { node: of.id() }) {
            OperatorAnswer::Node(view) => *view,
            other => panic!("{other:?}"),
        }
    }

    fn order(&self, request: OperatorRequest) -> Result<Done, OperatorError> {
        match self.operate(request) {
            OperatorAnswer::Done(done) => Ok(done),
            OperatorAnswer::Refused(error) => Err(error),
            other => panic!("{other:?}"),
        }
    }
}

/// No problems, no moves, and every shard has a leader.
fn is_well(view: &ClusterView) -> bool {
    let led: u32 = view.nodes.iter().map(|node| node.leads).sum();
    view.problems.is_empty() && view.moves.copying + view.moves.waiting == 0 && led == view.shards
}

/// Reports one byte in use: without an allocator a node's memory figure is 0.
struct Frugal;

impl Allocator for Frugal {
    fn memory(&self) -> AllocatorMemory {
        AllocatorMemory {
            allocated: 1,
            ..AllocatorMemory::default()
        }
    }

    fn purge(&self) {}

    fn begin_worker(&self, _worker: u16) {}

    fn slab_usage(&self) -> Option<&dyn ringfort_store::SlabUsage> {
        None
    }

    fn set_thread_cache(&self, _is_on: bool) {}

    fn report(&self) -> String {
        String::new()
    }
}

#[test]
fn every_node_shows_the_same_cluster() {
    introduce_allocator(&Frugal);
    let members = three_with_separate_groups();
    for member in &members {
        let mut view = ClusterView::default();
        until("all is well", || {
            view = member.cluster();
            !view.nodes.is_empty() && is_well(&view)
        });
        assert_eq!((view.nodes.len(), view.shards as usize), (3, SHARDS));
        assert_eq!((view.shards_without_leader, view.shards_short), (0, 0));
        for node in &view.nodes {
            let held = (
                node.holds as usize,
                node.votes as usize,
                node.wished as usize,
            );
            assert_eq!(held, (SHARDS, SHARDS, SHARDS), "{node:?}");
            assert_eq!(
                (node.state, node.needed_by as usize),
                (NodeState::Up, SHARDS + 1)
            );
            assert!(node.memory_bytes > 0 && node.silent_ms.unwrap() < 3_000);
        }
        assert!(view.nodes.iter().any(|node| node.id == view.leader));
        // Asked a moment later: on a busy machine a leader may have been replaced since.
        let mut shards = Vec::new();
        until("every shard is led", || {
            shards = member.shards();
            shards.iter().all(|shard| shard.leader.is_some())
        });
        assert_eq!(shards.len(), SHARDS);
        for (number, shard) in shards.iter().enumerate() {
            assert_eq!(shard.shard as usize, number);
            assert_eq!(shard.replicas.len(), 3);
            let leads = shard
                .replicas
                .iter()
                .filter(|copy| copy.role == Role::Leader);
            assert_eq!(
                leads.map(|copy| Some(&copy.node)).collect::<Vec<_>>(),
                [shard.leader.as_ref()]
            );
            let is_sound = |copy: &ringfort_node::api::ReplicaView| {
                copy.state == ReplicaState::CaughtUp && copy.lag_entries == Some(0)
            };
            assert!(shard.replicas.iter().all(is_sound), "{shard:?}");
        }
    }
}

fn reason(refused: Result<Done, OperatorError>, kind: Refusal) -> String {
    let error = refused.expect_err("refused");
    assert_eq!(error.kind, kind, "{error}");
    error.reason
}

fn drain(of: &TestNode, force: bool) -> OperatorRequest {
    let node = of.id();
    OperatorRequest::Drain { node, force }
}

fn undrain(of: &TestNode) -> OperatorRequest {
    OperatorRequest::Undrain { node: of.id() }
}

fn remove(of: &TestNode) -> OperatorRequest {
    OperatorRequest::Remove { node: of.id() }
}

#[test]
#[ignore = "slow"]
fn a_fourth_node_is_drained_and_removed_and_stays_out() {
    let mut members = three_with_separate_groups();
    members.push(TestNode::with_separate_groups(Some(members[0].peer_port)));
    let fourth = &members[3];
    until("the fourth has its share", || {
        let view = members[1].cluster();
        view.nodes.len() == 4 && is_well(&view) && members[1].node(fourth).holds > 0
    });
    let asked = &members[2];
    let text = reason(asked.order(remove(fourth)), Refusal::Conflict);
    assert!(text.contains("drain it first"), "{text}");
    // Empty shards move so fast that the drain could end before the second attempt to remove it.
    let set_move_rate = |rate: &str| {
        for member in &members {
            let pairs = [("move-bytes-per-sec", rate)];
            member.shared().settings.set(&pairs).unwrap();
        }
    };
    set_move_rate("1");
    let done = asked.order(drain(fourth, false)).unwrap();
    assert!(
        done.changed && done.message.contains("draining"),
        "{done:?}"
    );
    assert!(asked.cluster().epoch >= done.epoch);
    assert!(!asked.order(drain(fourth, false)).unwrap().changed);
    let text = reason(asked.order(remove(fourth)), Refusal::Conflict);
    assert!(text.contains("still holds a replica of"), "{text}");
    set_move_rate("0");
    until("it is drained", || {
        asked.node(fourth).state == NodeState::Drained
    });
    assert_eq!(
        (asked.node(fourth).holds, asked.node(fourth).needed_by),
        (0, 0)
    );
    // The request may be sent to the node being removed.
    let done = fourth.order(remove(fourth)).unwrap();
    assert!(done.changed && done.message.contains("removed"), "{done:?}");
    assert!(
        !asked.order(remove(fourth)).unwrap().changed,
        "it was done before"
    );
    assert_eq!(asked.cluster().nodes.len(), 3);
    let text = reason(asked.order(drain(fourth, false)), Refusal::NotFound);
    assert!(text.contains("was removed"), "{text}");
    until("the others are well", || is_well(&members[0].cluster()));
}

#[test]
#[ignore = "slow"]
fn a_drain_below_the_number_of_copies_is_refused_unless_it_is_forced_and_can_be_taken_back() {
    both_ways(|members| {
        let text = reason(
            members[1].order(drain(&members[2], false)),
            Refusal::Conflict,
        );
        assert!(
            text.contains("2 nodes would be left for 3 replicas") && text.contains("--force"),
            "{text}"
        );
        assert!(!members[1].order(undrain(&members[2])).unwrap().changed);
        assert!(members[1].order(drain(&members[2], true)).unwrap().changed);
        until("it holds less than all", || {
            members[0].node(&members[2]).votes < SHARDS as u32
        });
        assert!(members[2].order(undrain(&members[2])).unwrap().changed);
        until("it has its share again", || {
            let node = members[0].node(&members[2]);
            node.votes as usize == SHARDS
                && node.state == NodeState::Up
                && is_well(&members[0].cluster())
        });
    });
}

#[test]
fn a_shard_is_handed_to_the_node_that_is_named() {
    let members = three_with_separate_groups();
    until("all is well", || is_well(&members[0].cluster()));
    let leader = members[0].id();
    let transfer = |shard, to: &str| OperatorRequest::Transfer {
        shard,
        to: to.to_string(),
    };
    // Leader balancing may be moving the shard just then; afterwards it leaves the shard alone.
    until(
        "it is where it was sent, and asking again changes nothing",
        || {
            let answer = members[1].order(transfer(0, &leader));
            answer.is_ok_and(|done| !done.changed)
        },
    );
    let ordered = until_done("it is handed over", || {
        let answer = members[1].order(transfer(0, &members[2].id()));
        // On a busy machine, an election or an order that timed out may have put it there.
        if answer.as_ref().is_ok_and(|done| !done.changed) {
            _ = members[1].order(transfer(0, &leader));
        }
        answer
    });
    assert!(ordered.message.ends_with(" now"), "{ordered:?}");
    let text = reason(members[1].order(transfer(99, &leader)), Refusal::NotFound);
    assert!(text.contains("shards 0 to 3"), "{text}");
    let text = reason(members[1].order(transfer(0, "ffff0000")), Refusal::NotFound);
    assert!(text.contains("there is no node"), "{text}");
    reason(members[1].order(transfer(0, "xyz")), Refusal::Invalid);
    let refused = members[2].operate(OperatorRequest::Shard { shard: 4 });
    assert!(matches!(refused, OperatorAnswer::Refused(error) if error.kind == Refusal::NotFound));
}

fn until_done(what: &str, mut order: impl FnMut() -> Result<Done, OperatorError>) -> Done {
    let mut done = None;
    until(what, || {
        done = order().ok().filter(|done| done.changed);
        done.is_some()
    });
    done.unwrap()
}

#[test]
#[ignore = "slow"]
fn while_the_leader_changes_questions_are_answered_and_nothing_hangs() {
    both_ways(|mut members| {
        let leader = members[0].cluster().leader;
        let at = members
            .iter()
            .position(|member| member.id() == leader)
            .unwrap();
        members[at].end();
        let others: Vec<&TestNode> = members.iter().filter(|member| member.runs()).collect();
        let limit = Duration::from_secs(12);
        for other in &others {
            let asked = Instant::now();
            let answer = other.operate(OperatorRequest::Cluster);
            assert!(asked.elapsed() < limit, "{:?}", asked.elapsed());
            // On a busy machine, a leader may not have been elected in time.
            let is_told = match &answer {
                OperatorAnswer::Cluster(view) => view.leader != leader,
                OperatorAnswer::Refused(error) => error.kind == Refusal::Unavailable,
                _ => false,
            };
            assert!(is_told, "{answer:?}");
        }
        until("the others know that it is down", || {
            let answer = others[0].operate(OperatorRequest::Cluster);
            let OperatorAnswer::Cluster(view) = answer else {
                return false;
            };
            let down = view.nodes.iter().find(|node| node.id == leader).unwrap();
            down.state == NodeState::Down
                && view.problems.iter().any(|line| line.contains("is down"))
        });
        // A change still succeeds.
        assert!(!others[1].order(undrain(others[0])).unwrap().changed);
    });
}

#[test]
#[ignore = "slow"]
fn without_a_majority_orders_are_refused_and_each_node_tells_what_it_sees() {
    both_ways(|mut members| {
        until("all is well", || is_well(&members[0].cluster()));
        members[0].end();
        members[1].end();
        let started = Instant::now();
        let text = reason(
            members[2].order(drain(&members[2], true)),
            Refusal::Unavailable,
        );
        assert!(
            started.elapsed() < Duration::from_secs(25),
            "{:?}",
            started.elapsed()
        );
        assert!(!text.is_empty());
        let left = &members[2];
        let mut view = ClusterView::default();
        until("it has noticed that the others are gone", || {
            view = left.cluster();
            let down = |node: &&NodeView| node.state == NodeState::Down;
            view.nodes.iter().filter(down).count() == 2
                && view.shards_without_leader as usize == SHARDS
        });
        assert_eq!(
            (view.seen_by, view.leader),
            (Some(left.id()), String::new())
        );
        assert!(view.problems[0].contains("the cluster has no leader"));
        let own = left.node(left);
        assert_eq!((own.state, own.seen_by), (NodeState::Up, Some(left.id())));
        assert_eq!(own.holds as usize, SHARDS);
        let shards = left.shards();
        let is_told = |shard: &ShardView| {
            let own = shard.replicas.iter().find(|copy| copy.node == left.id());
            let applied = own.and_then(|copy| copy.applied);
            shard.leader.is_none() && shard.seen_by.is_some() && applied.is_some()
        };
        assert!(
            shards.len() == SHARDS && shards.iter().all(is_told),
            "{shards:?}"
        );
    });
}

#[test]
fn plans_say_what_would_move_and_move_nothing() {
    both_ways(|members| {
        until("all is well", || is_well(&members[0].cluster()));
        let before = members[0].cluster().epoch;
        let plan = |request| match members[1].operate(request) {
            OperatorAnswer::Plan(plan) => plan,
            other => panic!("{other:?}"),
        };
        let add = |count, weight, zone: &str| OperatorRequest::PlanAdd {
            count,
            weight,
            zone: zone.into(),
        };
        let added = plan(add(1, 100, ""));
        assert!(added.refused.is_none() && added.copies > 0);
        assert!(added
            .nodes
            .iter()
            .any(|share| share.node == "new-1" && share.holds_after == added.copies));
        let remove = |force| OperatorRequest::PlanRemove {
            node: members[2].id(),
            force,
        };
        assert!(plan(remove(false))
            .refused
            .unwrap()
            .contains("2 nodes would be left"));
        let removed = plan(remove(true));
        assert_eq!((removed.refused, removed.copies), (None, 0));
        for wrong in [
            add(0, 100, ""),
            add(65, 100, ""),
            add(1, 0, ""),
            add(1, 100, "a b"),
        ] {
            let refused = members[1].operate(wrong);
            assert!(
                matches!(refused, OperatorAnswer::Refused(error) if error.kind == Refusal::Invalid)
            );
        }
        assert_eq!(members[0].cluster().epoch, before);
    });
}

#[test]
fn a_node_alone_answers_for_itself() {
    let alone = TestNode::new(None);
    until("it answers", || {
        let answer = alone.operate(OperatorRequest::Cluster);
        matches!(answer, OperatorAnswer::Cluster(_))
    });
    let view = alone.cluster();
    assert_eq!(
        (view.nodes.len(), view.nodes[0].id.clone()),
        (1, alone.id())
    );
    assert_eq!((view.problems, view.shards_short), (Vec::new(), 0));
    assert_eq!(alone.node(&alone).leads as usize, SHARDS);
    let text = reason(alone.order(drain(&alone, true)), Refusal::Conflict);
    assert!(text.contains("last node"), "{text}");
}

#[test]
#[ignore = "slow"]
fn leaders_that_were_moved_by_hand_are_spread_again_by_a_rebalance() {
    let members = three_with_separate_groups();
    until("all is well", || is_well(&members[0].cluster()));
    let to = members[2].id();
    // The balancer may have ordered a transfer before the shard was pinned.
    until("all are handed over", || {
        for shard in 0..SHARDS as u32 {
            let to = to.clone();
            let _ = members[0].order(OperatorRequest::Transfer { shard, to });
        }
        members[1].node(&members[2]).leads as usize == SHARDS
    });
    // The balancer leaves manually placed leaders alone until a rebalance.
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(members[1].node(&members[2]).leads as usize, SHARDS);
    assert!(
        members[1]
            .order(OperatorRequest::Rebalance)
            .unwrap()
            .changed
    );
    until("they are spread again", || {
        members
            .iter()
            .all(|member| members[0].node(member).leads > 0)
    });
}
