//! Control messages round-trip, and invalid ones are rejected.

use super::*;
use proptest::prelude::*;
use ringfort_cluster::topology::{ClusterId, Node, NodePorts};
use ringfort_cluster::{MetaCommand, ReplicaId};
use ringfort_controller::bootstrap::JoinAnswer;
use ringfort_controller::{GroupUsage, NodeLoad, Task};
use ringfort_node::api::Done;
use ringfort_node::snapshot::digests::DigestAsk;

fn node() -> Node {
    Node::new(NodeId(1), "h", NodePorts::default())
}

fn topology() -> Topology {
    let mut topology = Topology::default();
    let init = MetaCommand::Init {
        cluster_id: ClusterId(1),
        shards: 2,
        replicas: 3,
        node: node(),
    };
    topology.apply(&init).unwrap();
    topology
}

fn requests() -> Vec<ControlRequest> {
    let again = BootstrapMessage::JoinAnswer(JoinAnswer::TryAgain);
    let report = Box::new(NodeReport {
        node: node(),
        epoch: Epoch(4),
        groups: Vec::new(),
        lost: vec![(GroupId(1), ReplicaId(2))],
        suspect: Vec::new(),
        load: NodeLoad {
            p99_us: 7,
            ..NodeLoad::default()
        },
    });
    let traffic = Traffic {
        plain_writes: 70_000,
        ..Traffic::default()
    };
    let usage = NodeUsage {
        memory_limit_bytes: Some(1 << 30),
        groups: vec![GroupUsage::default()],
        ..NodeUsage::default()
    };
    vec![
        ControlRequest::Bootstrap(again),
        ControlRequest::Reserve(vec![Reservation {
            group: GroupId(1),
            bytes: vec![(ringfort_controller::placement::Resource::Quota(3), 9)],
        }]),
        ControlRequest::Report(report, Some(traffic), Box::new(usage)),
        ControlRequest::Order(Order {
            to: NodeId(1),
            group: GroupId(1),
            term: Term(2),
            based_on: Epoch(3),
            task: Task::AddLearner(ReplicaId(4)),
        }),
        ControlRequest::Offer(Box::new(topology())),
        ControlRequest::Operate(Box::new(OperatorRequest::Drain {
            node: "abcd".into(),
            force: true,
        })),
        ControlRequest::Change(
            Attempt {
                id: ChangeId {
                    number: 7,
                    after: Epoch(4),
                },
                is_repeat: true,
            },
            Box::new(OperatorRequest::FlushScripts),
        ),
        ControlRequest::Digest(DigestRequest {
            group: GroupId(1),
            token: 5,
            ask: DigestAsk::Mark,
        }),
        ControlRequest::Heal(HealRequest::CheckIn(Default::default())),
        ControlRequest::Clock(None),
        ControlRequest::Clock(Some(ClockReading {
            ahead_us: -3,
            within_us: 500,
        })),
    ]
}

fn answer() -> ReportAnswer {
    ReportAnswer {
        taken: true,
        leader: Some((NodeId(3), "h:1".into())),
        topology: Some(topology().encode().unwrap()),
        leaders: vec![(GroupId(0), Term(1), NodeId(2))],
        down: vec![NodeId(9)],
    }
}

fn responses() -> Vec<Response> {
    let again = BootstrapMessage::JoinAnswer(JoinAnswer::TryAgain);
    vec![
        Response::bootstrap(again),
        Response::Report(Box::new(answer())),
        Response::Order(Ok(())),
        Response::Order(Err("no".into())),
        Response::Offer(Epoch(7)),
        Response::Heal(HealAnswer::Lease(Some(Epoch(7)))),
        Response::Clock(ClockAnswer {
            wall_us: 1_700_000_000_000_000,
            most_ahead_us: Some(-8),
        }),
        Response::Refused("not yet".into()),
        Response::Digest(DigestAnswer::failed("so")),
        Response::Operate(Box::new(OperatorAnswer::Done(Done::default()))),
    ]
}

#[test]
fn messages_round_trip() {
    for request in requests() {
        let bytes = request.encode().unwrap();
        assert_eq!(ControlRequest::decode(&bytes).unwrap(), request);
    }
    for response in responses() {
        let bytes = response.encode().unwrap();
        assert_eq!(Response::decode(&bytes).unwrap(), response);
    }
}

#[test]
fn what_is_cut_short_or_of_an_unknown_kind_is_refused() {
    for request in requests() {
        let bytes = request.encode().unwrap();
        assert!((0..bytes.len()).all(|end| ControlRequest::decode(&bytes[..end]).is_err()));
    }
    for response in responses() {
        let bytes = response.encode().unwrap();
        assert!((0..bytes.len()).all(|end| Response::decode(&bytes[..end]).is_err()));
    }
    assert!(matches!(
        ControlRequest::decode(&[99]),
        Err(ControlError::Kind(99))
    ));
    assert!(matches!(Response::decode(&[0]), Err(ControlError::Kind(0))));
}

#[test]
fn what_is_beyond_its_bounds_is_refused() {
    let too_many = |change: fn(&mut ReportAnswer)| {
        let mut answer = answer();
        change(&mut answer);
        let bytes = Response::Report(Box::new(answer)).encode().unwrap();
        let refused = Response::decode(&bytes);
        assert!(matches!(refused, Err(ControlError::Invalid(_))));
    };
    too_many(|answer| answer.down = vec![NodeId(1); NODES_MAX + 1]);
    too_many(|answer| {
        let leader = (GroupId(0), Term(1), NodeId(2));
        answer.leaders = vec![leader; GROUPS_OF_REPORT_MAX + 1];
    });
    too_many(|answer| answer.leader = Some((NodeId(1), "a".repeat(ADDRESS_BYTES_MAX + 1))));
    let long = OperatorRequest::Undrain {
        node: "a".repeat(OPERATE_BYTES_MAX),
    };
    assert!(ControlRequest::Operate(Box::new(long.clone()))
        .encode()
        .is_err());
    let long = tagged(OPERATE, &long.to_json().unwrap());
    assert!(matches!(
        ControlRequest::decode(&long),
        Err(ControlError::Invalid(_))
    ));
    let long = codec::encode(&Some("a".repeat(REASON_BYTES_MAX + 1))).unwrap();
    assert!(Response::decode(&tagged(ORDER, &long)).is_err());
    let long = codec::encode(&"a".repeat(REASON_BYTES_MAX + 1)).unwrap();
    assert!(Response::decode(&tagged(REFUSED, &long)).is_err());
}

proptest! {
    #[test]
    fn damaged_bytes_never_panic(which in 0..8usize, at: prop::sample::Index, to: u8, noise: Vec<u8>) {
        let _ = (ControlRequest::decode(&noise), Response::decode(&noise));
        let mut bytes = responses()[which].encode().unwrap();
        let place = at.index(bytes.len());
        bytes[place] = to;
        let _ = (ControlRequest::decode(&bytes), Response::decode(&bytes));
        let mut bytes = requests()[which % 6].encode().unwrap();
        let place = at.index(bytes.len());
        bytes[place] = to;
        let _ = (ControlRequest::decode(&bytes), Response::decode(&bytes));
    }
}
