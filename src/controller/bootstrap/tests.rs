//! One node on its way into a cluster: what it says, stores and decides, message by message.

use super::member::{answer, join_answer, MemberAnswer, MemberView, ProposalOutcome};
use super::*;
use crate::tests::node;
use proptest::prelude::*;
use ringfort_cluster::meta::MetaCommand;
use ringfort_cluster::types::Epoch;

fn address(id: u128) -> String {
    node(id).peer_address()
}

fn setup(id: u128, join: &[u128], expect: Option<u32>) -> Setup {
    Setup {
        node: node(id),
        incarnation: 7,
        join: join.iter().copied().map(address).collect(),
        peers: Vec::new(),
        bootstrap_expect: expect,
    }
}

fn at(ms: u64) -> Monotonic {
    Monotonic(1_000_000_000 + ms * 1000)
}

/// A node without a cluster.
fn other(id: u128, pledge: Option<(u128, u64)>) -> About {
    About {
        node: node(id),
        incarnation: 1,
        expects: Some(3),
        cluster_id: None,
        pledge: pledge.map(|(to, attempt)| BootstrapVote {
            to: NodeId(to),
            attempt,
        }),
        gave_up: 0,
    }
}

fn answers(about: About) -> BootstrapMessage {
    BootstrapMessage::HelloAnswer {
        about,
        others: vec![],
        leader: None,
    }
}

fn member(id: u128, cluster: u128) -> BootstrapMessage {
    BootstrapMessage::HelloAnswer {
        about: About {
            cluster_id: Some(ClusterId(cluster)),
            ..other(id, None)
        },
        others: vec![],
        leader: None,
    }
}

/// Node 1 of three, and all have answered it.
fn initiator() -> Bootstrap {
    let mut bootstrap = Bootstrap::new(setup(1, &[1, 2, 3], Some(3)), Stored::default());
    bootstrap.tick(at(0));
    for id in [1, 2, 3] {
        let about = if id == 1 {
            bootstrap.about()
        } else {
            other(id, None)
        };
        bootstrap.answer(&address(id), &answers(about), at(1));
    }
    bootstrap
}

fn forms_with(others: &[u128]) -> Option<BootstrapVerdict> {
    let others = others.iter().copied().map(node).collect();
    Some(BootstrapVerdict::Form(Founding::Create(others)))
}

fn formed_topology(nodes: &[u128]) -> Topology {
    let mut topology = Topology::default();
    let init = MetaCommand::Init {
        cluster_id: ClusterId(9),
        shards: 1,
        replicas: 3,
        node: node(nodes[0]),
    };
    topology.apply(&init).unwrap();
    for &id in &nodes[1..] {
        let node = node(id);
        topology
            .apply(&MetaCommand::Join {
                cluster_id: None,
                node,
            })
            .unwrap();
    }
    topology
}

#[test]
fn without_join_a_node_forms_a_cluster_at_once() {
    let mut bootstrap = Bootstrap::new(setup(1, &[], None), Stored::default());
    assert_eq!(bootstrap.tick(at(0)).verdict, forms_with(&[]));
    let out = bootstrap.formed(ClusterId(9));
    assert_eq!(out.store.unwrap().cluster_id, Some(ClusterId(9)));
    assert_eq!(bootstrap.tick(at(100)).verdict, None);
}

#[test]
fn without_bootstrap_expect_a_node_asks_for_ever_and_says_so() {
    let mut bootstrap = Bootstrap::new(setup(1, &[1, 2, 3], None), Stored::default());
    for ms in (0..60_000).step_by(100) {
        let out = bootstrap.tick(at(ms));
        assert!(out.verdict.is_none() && out.store.is_none());
        assert_eq!(out.requests.len(), if ms % 300 == 0 { 3 } else { 0 });
        for id in [2, 3] {
            bootstrap.answer(&address(id), &answers(other(id, None)), at(ms));
        }
    }
    let waiting = bootstrap.waiting(at(60_000)).unwrap();
    assert!(waiting.contains("--bootstrap-expect"), "{waiting}");
    assert_eq!(bootstrap.waiting(at(5_000)), None);
}

#[test]
fn the_lowest_of_enough_nodes_stores_its_own_pledge_before_it_asks() {
    let mut bootstrap = initiator();
    let out = bootstrap.tick(at(100));
    let own = BootstrapVote {
        to: NodeId(1),
        attempt: 1,
    };
    assert_eq!(out.store.unwrap().pledge, Some(own));
    assert_eq!(out.requests.len(), 3);
    for (_, request) in out.requests {
        let BootstrapMessage::Hello { about } = request else {
            panic!("{request:?}")
        };
        assert_eq!(about.pledge, Some(own));
    }
}

#[test]
fn a_node_that_is_not_the_lowest_waits() {
    let mut bootstrap = Bootstrap::new(setup(2, &[1, 2, 3], Some(3)), Stored::default());
    for ms in (0..5_000).step_by(100) {
        for id in [1, 3] {
            bootstrap.answer(&address(id), &answers(other(id, None)), at(ms));
        }
        assert!(bootstrap.tick(at(ms)).store.is_none());
    }
}

#[test]
fn a_node_that_never_forms_is_not_waited_for() {
    let mut bootstrap = Bootstrap::new(setup(2, &[1, 2, 3], Some(3)), Stored::default());
    bootstrap.tick(at(0));
    let unwilling = About {
        expects: None,
        ..other(1, None)
    };
    bootstrap.answer(&address(1), &answers(unwilling), at(1));
    bootstrap.answer(&address(3), &answers(other(3, None)), at(1));
    assert!(bootstrap.tick(at(2_000)).store.is_some());
}

#[test]
fn it_forms_with_as_many_pledges_as_are_expected_and_not_before() {
    let mut bootstrap = initiator();
    bootstrap.tick(at(100));
    let granted = |id| answers(other(id, Some((1, 1))));
    assert_eq!(
        bootstrap.answer(&address(2), &granted(2), at(101)).verdict,
        None
    );
    assert_eq!(
        bootstrap.answer(&address(2), &granted(2), at(102)).verdict,
        None
    );
    let out = bootstrap.answer(&address(3), &granted(3), at(103));
    assert_eq!(out.verdict, forms_with(&[2, 3]));
}

#[test]
fn a_pledged_node_that_is_silent_or_was_replaced_is_no_founder() {
    let granted = |id| answers(other(id, Some((1, 1))));
    let replacement = About {
        node: Node {
            id: NodeId(7),
            ..node(2)
        },
        ..other(7, None)
    };
    for (ms, heard) in [(5_000, other(3, None)), (200, replacement)] {
        let mut bootstrap = initiator();
        bootstrap.tick(at(100));
        bootstrap.answer(&address(2), &granted(2), at(101));
        bootstrap.request(&BootstrapMessage::Hello { about: heard }, at(ms));
        bootstrap.tick(at(ms));
        let out = bootstrap.answer(&address(3), &granted(3), at(ms));
        assert_eq!(out.verdict, None);
    }
}

#[test]
fn a_pledged_founder_gets_the_initial_topology_without_a_leader() {
    let founding = initial_topology(ClusterId(9), 2, 3, node(1), &[node(2), node(3)]).unwrap();
    let view = MemberView {
        founding: Some(&founding),
        leader: None,
        ..standing(&founding, false)
    };
    let ask = |about| match answer(&join_of(about), &other(1, None), view) {
        Some(MemberAnswer::Now(answer)) => answer,
        other => panic!("{other:?}"),
    };
    // Without its pledge a node may have run its replicas and lost them.
    let mut downgraded = other(2, Some((1, 1)));
    downgraded.node.semantics = 3;
    for about in [other(2, None), other(4, Some((1, 1))), downgraded] {
        assert_eq!(
            ask(about),
            BootstrapMessage::JoinAnswer(JoinAnswer::TryAgain)
        );
    }
    let pledged = Stored::default().after(NodeId(2), &other(1, Some((1, 1))));
    let mut bootstrap = Bootstrap::new(setup(2, &[1, 2, 3], Some(3)), pledged);
    let out = bootstrap.answer(&address(1), &ask(bootstrap.about()), at(1));
    let adopt = Founding::Adopt(Box::new(founding.clone()));
    assert_eq!(out.verdict, Some(BootstrapVerdict::Form(adopt)));
    assert_eq!(out.store, None, "pledged until the topology is stored");
    assert_eq!(bootstrap.formed(ClusterId(9)).store.unwrap().pledge, None);
}

#[test]
fn pledges_to_others_or_to_other_attempts_do_not_count() {
    let mut bootstrap = initiator();
    bootstrap.tick(at(100));
    for pledge in [None, Some((2, 1)), Some((1, 2)), Some((1, 0))] {
        for id in [2, 3] {
            let out = bootstrap.answer(&address(id), &answers(other(id, pledge)), at(101));
            assert_eq!(out.verdict, None, "{pledge:?}");
        }
    }
}

#[test]
fn who_is_not_listed_does_not_count_for_the_majority_of_the_list() {
    let mut bootstrap = Bootstrap::new(setup(1, &[7, 8, 9], Some(2)), Stored::default());
    bootstrap.tick(at(0));
    for ms in [1_100, 1_200] {
        for id in [2, 3, 4, 5] {
            let about = other(id, Some((1, 1)));
            let out = bootstrap.request(&BootstrapMessage::Hello { about }, at(ms));
            assert_eq!(out.verdict, None);
        }
        assert_eq!(bootstrap.tick(at(ms)).verdict, None);
    }
    let granted = |id| answers(other(id, Some((1, 1))));
    assert_eq!(
        bootstrap
            .answer(&address(7), &granted(7), at(1_300))
            .verdict,
        None
    );
    assert_eq!(
        bootstrap
            .answer(&address(8), &granted(7), at(1_300))
            .verdict,
        None
    );
    let out = bootstrap.answer(&address(9), &granted(9), at(1_300));
    assert_eq!(out.verdict, forms_with(&[2, 3, 4, 5, 7, 9]));
}

#[test]
fn a_pledge_is_stored_with_the_answer_that_gives_it() {
    let mut bootstrap = Bootstrap::new(setup(2, &[1, 2, 3], Some(3)), Stored::default());
    let about = other(1, Some((1, 4)));
    let out = bootstrap.request(&BootstrapMessage::Hello { about }, at(0));
    let pledge = Some(BootstrapVote {
        to: NodeId(1),
        attempt: 4,
    });
    assert_eq!(out.store.unwrap().pledge, pledge);
    let Some(BootstrapMessage::HelloAnswer { about, .. }) = out.answer else {
        panic!("no answer")
    };
    assert_eq!(about.pledge, pledge);
}

#[test]
fn nothing_changes_between_the_verdict_and_the_cluster() {
    let stored = Stored::default().initiate(NodeId(5));
    let mut bootstrap = Bootstrap::new(setup(5, &[5, 6], Some(2)), stored.clone());
    bootstrap.tick(at(0));
    let about = bootstrap.about();
    bootstrap.answer(&address(5), &answers(about), at(1));
    let out = bootstrap.answer(&address(6), &answers(other(6, Some((5, 1)))), at(1));
    assert_eq!(out.verdict, forms_with(&[6]));
    let about = other(1, Some((1, 1)));
    let out = bootstrap.request(&BootstrapMessage::Hello { about }, at(2));
    assert!(out.store.is_none());
    assert_eq!(bootstrap.stored, stored);
    assert!(bootstrap.tick(at(3_000)).requests.is_empty());
    assert!(bootstrap.formed(ClusterId(1)).store.is_some());
}

#[test]
fn an_initiator_that_may_form_no_more_gives_up_when_it_starts() {
    let stored = Stored::default().initiate(NodeId(1));
    let mut bootstrap = Bootstrap::new(setup(1, &[1, 2], None), stored);
    let stored = bootstrap.tick(at(0)).store.unwrap();
    assert_eq!((stored.pledge, stored.gave_up), (None, 1));
}

#[test]
fn a_cluster_that_is_found_is_joined_instead_of_formed() {
    let mut bootstrap = initiator();
    bootstrap.answer(&address(3), &member(3, 9), at(2));
    let out = bootstrap.tick(at(100));
    assert!(out.store.is_none());
    let join = out
        .requests
        .iter()
        .find(|(_, request)| matches!(request, BootstrapMessage::Join { .. }));
    assert_eq!(join.unwrap().0, address(3));
    let topology = formed_topology(&[3, 1]).encode().unwrap();
    let welcome = BootstrapMessage::JoinAnswer(JoinAnswer::Welcome {
        topology: topology.clone(),
    });
    let out = bootstrap.answer(&address(3), &welcome, at(101));
    assert_eq!(out.store.unwrap().cluster_id, Some(ClusterId(9)));
    assert_eq!(out.verdict, Some(BootstrapVerdict::Joined { topology }));
}

#[test]
fn a_welcome_that_does_not_name_this_node_is_none() {
    let mut bootstrap = Bootstrap::new(setup(4, &[3], None), Stored::default());
    bootstrap.tick(at(0));
    let topology = formed_topology(&[3, 1]).encode().unwrap();
    for topology in [topology, b"garbage".to_vec()] {
        let welcome = BootstrapMessage::JoinAnswer(JoinAnswer::Welcome { topology });
        assert_eq!(bootstrap.answer(&address(3), &welcome, at(1)).verdict, None);
    }
}

#[test]
fn redirections_are_followed_a_few_times_at_once() {
    let mut bootstrap = Bootstrap::new(setup(4, &[3], None), Stored::default());
    bootstrap.tick(at(0));
    bootstrap.answer(&address(3), &member(3, 9), at(1));
    bootstrap.tick(at(2));
    let redirect = BootstrapMessage::JoinAnswer(JoinAnswer::Redirect {
        address: address(8),
    });
    let follow =
        |bootstrap: &mut Bootstrap| bootstrap.answer(&address(3), &redirect, at(3)).requests;
    let followed: usize = (0..10).map(|_| follow(&mut bootstrap).len()).sum();
    assert_eq!(followed, 3);
}

fn refused(out: BootstrapOutputs) -> String {
    match out.verdict {
        Some(BootstrapVerdict::Refused(error)) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn what_only_an_operator_can_mend_ends_it() {
    let joining = || {
        let mut bootstrap = Bootstrap::new(setup(4, &[2, 3], None), Stored::default());
        bootstrap.tick(at(0));
        bootstrap
    };
    let mut bootstrap = joining();
    let reason = "node 4 was removed".to_owned();
    let cluster_id = ClusterId(9);
    let no = BootstrapMessage::JoinAnswer(JoinAnswer::Refused { cluster_id, reason });
    let error = refused(bootstrap.answer(&address(3), &no, at(1)));
    assert!(error.contains("was removed"), "{error}");

    let mut bootstrap = joining();
    bootstrap.answer(&address(2), &member(2, 8), at(1));
    bootstrap.answer(&address(3), &member(3, 9), at(1));
    let error = refused(bootstrap.tick(at(2)));
    assert!(error.contains("two clusters"), "{error}");

    let mut bootstrap = joining();
    let error = refused(bootstrap.answer(&address(2), &answers(other(4, None)), at(1)));
    assert!(error.contains("copied"), "{error}");

    let pledged = Stored::default().after(NodeId(4), &other(1, Some((1, 1))));
    let error = refused(Bootstrap::new(setup(4, &[], None), pledged).tick(at(0)));
    assert!(error.contains("agreed to bootstrap"), "{error}");

    let many: Vec<u128> = (1..=JOIN_MAX as u128 + 1).collect();
    let error = refused(Bootstrap::new(setup(4, &many, None), Stored::default()).tick(at(0)));
    assert!(error.contains("257 addresses"), "{error}");
}

fn of_cluster(id: u128) -> Stored {
    Stored {
        cluster_id: Some(ClusterId(id)),
        ..Stored::default()
    }
}

#[test]
fn a_member_goes_on_at_once_and_says_where_it_is() {
    let mut bootstrap = Bootstrap::new(setup(2, &[1, 2, 3], Some(3)), of_cluster(9));
    assert_eq!(
        bootstrap.tick(at(0)).verdict,
        Some(BootstrapVerdict::Member)
    );
    bootstrap.answer(&address(3), &member(3, 9), at(1));
    let out = bootstrap.tick(at(2));
    let (to, BootstrapMessage::Join { about }) = &out.requests[0] else {
        panic!("{:?}", out.requests)
    };
    assert_eq!((to, about.cluster_id), (&address(3), Some(ClusterId(9))));
    let topology = formed_topology(&[1, 2]).encode().unwrap();
    let welcome = BootstrapMessage::JoinAnswer(JoinAnswer::Welcome { topology });
    let out = bootstrap.answer(&address(3), &welcome, at(3));
    assert!(matches!(out.verdict, Some(BootstrapVerdict::Joined { .. })));
    assert!(bootstrap.tick(at(10_000)).requests.is_empty(), "said once");
}

#[test]
fn a_member_never_pledges_and_never_forms() {
    let mut bootstrap = Bootstrap::new(setup(2, &[1, 2, 3], Some(2)), of_cluster(9));
    for ms in (0..3_000).step_by(100) {
        let about = other(1, Some((1, 1)));
        let out = bootstrap.request(&BootstrapMessage::Hello { about }, at(ms));
        assert!(out.store.is_none());
        bootstrap.answer(&address(3), &answers(other(3, Some((2, 1)))), at(ms));
        assert!(bootstrap.tick(at(ms)).store.is_none());
    }
}

fn standing(topology: &Topology, leads: bool) -> MemberView<'_> {
    let leader = Some(NodeId(1));
    MemberView {
        topology,
        founding: None,
        leader,
        leads,
    }
}

fn join_of(about: About) -> BootstrapMessage {
    BootstrapMessage::Join { about }
}

#[test]
fn a_member_sends_who_wants_in_to_the_leader() {
    let topology = formed_topology(&[1, 2]);
    let me = other(2, None);
    let reply = answer(&join_of(other(4, None)), &me, standing(&topology, false));
    let expected = BootstrapMessage::JoinAnswer(JoinAnswer::Redirect {
        address: address(1),
    });
    assert_eq!(reply, Some(MemberAnswer::Now(expected)));
    let about = other(4, None);
    let hello = answer(
        &BootstrapMessage::Hello { about },
        &me,
        standing(&topology, false),
    );
    let Some(MemberAnswer::Now(BootstrapMessage::HelloAnswer { leader, .. })) = hello else {
        panic!("{hello:?}")
    };
    assert_eq!(leader, Some(address(1)));
}

#[test]
fn the_leader_proposes_who_is_new_or_elsewhere_and_welcomes_who_is_known() {
    let topology = formed_topology(&[1, 2]);
    let (me, leads) = (other(1, None), standing(&topology, true));
    let proposed = |about| answer(&join_of(about), &me, leads);
    let new = MetaCommand::Join {
        cluster_id: None,
        node: node(4),
    };
    assert_eq!(proposed(other(4, None)), Some(MemberAnswer::Propose(new)));
    let mut moved = other(2, None);
    moved.node.host = "elsewhere".into();
    let update = MetaCommand::Update {
        node: moved.node.clone(),
    };
    assert_eq!(proposed(moved), Some(MemberAnswer::Propose(update)));
    let known = proposed(other(2, None));
    let Some(MemberAnswer::Now(BootstrapMessage::JoinAnswer(JoinAnswer::Welcome { .. }))) = known
    else {
        panic!("{known:?}")
    };
}

#[test]
fn what_became_of_the_proposal_is_the_answer() {
    let mut topology = formed_topology(&[1, 2]);
    let told = |outcome: &ProposalOutcome, topology: &Topology| match join_answer(outcome, topology)
    {
        BootstrapMessage::JoinAnswer(answer) => answer,
        other => panic!("{other:?}"),
    };
    let answer = told(&ProposalOutcome::Unknown, &topology);
    assert_eq!(answer, JoinAnswer::TryAgain);
    let answer = told(&ProposalOutcome::Accepted, &topology);
    assert!(matches!(answer, JoinAnswer::Welcome { .. }), "{answer:?}");
    let reply = topology.apply(&MetaCommand::Join {
        cluster_id: Some(ClusterId(1)),
        node: node(3),
    });
    let JoinAnswer::Refused { reason, .. } = told(&reply.into(), &topology) else {
        panic!("not refused")
    };
    assert!(reason.contains("two clusters never merge"), "{reason}");
    assert_eq!(topology.epoch, Epoch(2));
}

#[test]
fn a_long_reason_is_cut_between_two_characters() {
    let text = shortened(&"ä".repeat(REASON_BYTES_MAX));
    assert_eq!(text.len(), REASON_BYTES_MAX);
    let odd = shortened(&format!("a{}", "ä".repeat(REASON_BYTES_MAX)));
    assert_eq!(odd.len(), REASON_BYTES_MAX - 1);
}

fn any_message() -> impl Strategy<Value = BootstrapMessage> {
    let pledge = prop::option::of((1u128..9, 0u64..9));
    let about = (1u128..9, pledge, any::<u64>()).prop_map(|(id, pledge, gave_up)| About {
        gave_up,
        ..other(id, pledge)
    });
    let text = || "[a-z0-9:]{0,30}";
    let join_answer = prop_oneof![
        Just(JoinAnswer::TryAgain),
        Just(JoinAnswer::NoCluster),
        text().prop_map(|address| JoinAnswer::Redirect { address }),
        text().prop_map(|reason| JoinAnswer::Refused {
            cluster_id: ClusterId(3),
            reason
        }),
        prop::collection::vec(any::<u8>(), 0..40)
            .prop_map(|topology| JoinAnswer::Welcome { topology }),
    ];
    prop_oneof![
        about
            .clone()
            .prop_map(|about| BootstrapMessage::Hello { about }),
        about
            .clone()
            .prop_map(|about| BootstrapMessage::Join { about }),
        (
            about,
            prop::collection::vec(text(), 0..4),
            prop::option::of(text())
        )
            .prop_map(|(about, others, leader)| BootstrapMessage::HelloAnswer {
                about,
                others,
                leader
            }),
        join_answer.prop_map(BootstrapMessage::JoinAnswer),
    ]
}

proptest! {
    #[test]
    fn messages_come_back_as_they_went(message in any_message()) {
        let bytes = message.encode().unwrap();
        prop_assert_eq!(BootstrapMessage::decode(&bytes), Ok(message));
    }

    #[test]
    fn garbage_is_a_message_or_an_error(mut bytes in prop::collection::vec(any::<u8>(), 4..300)) {
        bytes[..4].copy_from_slice(&[1, 1, 0, 1]);
        let _ = BootstrapMessage::decode(&bytes);
    }

    #[test]
    fn whatever_is_said_at_whatever_address_a_node_goes_on(
        said in prop::collection::vec((any_message(), 1u128..9, any::<bool>(), 0u64..4000), 0..80),
        expect in prop::option::of(1u32..4),
    ) {
        let mut bootstrap = Bootstrap::new(setup(4, &[1, 2, 3], expect), Stored::default());
        let mut now = 0;
        for (message, id, is_answer, ms) in said {
            now += ms;
            let before = bootstrap.stored.clone();
            let out = match is_answer {
                true => bootstrap.answer(&address(id), &message, at(now)),
                false => bootstrap.request(&message, at(now)),
            };
            prop_assert_eq!(out.store.is_some(), bootstrap.stored != before);
            prop_assert!(bootstrap.stored.gave_up >= before.gave_up);
            bootstrap.tick(at(now));
        }
    }
}

#[test]
fn a_message_beyond_its_bounds_is_not_read() {
    let about = other(1, None);
    let many = BootstrapMessage::HelloAnswer {
        about,
        others: vec![String::new(); OTHERS_MAX + 1],
        leader: None,
    };
    let error = BootstrapMessage::decode(&many.encode().unwrap()).unwrap_err();
    assert!(matches!(error, MessageError::Unsound(_)), "{error}");
    let mut about = other(1, None);
    about.node.host = String::new();
    let nowhere = BootstrapMessage::Hello { about };
    assert!(BootstrapMessage::decode(&nowhere.encode().unwrap()).is_err());
    let mut newer = BootstrapMessage::JoinAnswer(JoinAnswer::TryAgain)
        .encode()
        .unwrap();
    newer[1] = 2;
    assert_eq!(
        BootstrapMessage::decode(&newer),
        Err(MessageError::Schema(2))
    );
}
