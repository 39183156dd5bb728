//! Checks the actions of [`PubSub`] without a worker or a socket.

use super::*;
use crate::request::target::ReplyTo;

const OTHER: NodeId = NodeId(7);

fn subscribe(pubsub: &PubSub, client: u32, channel: &str) -> bool {
    let session = Session::new(client.into(), String::new(), String::new(), true);
    let conn = || {
        Some(ConnKey {
            place: client,
            uses: 1,
        })
    };
    pubsub.subscribe(&session, conn, Topic::Channel, channel.as_bytes())
}

/// Drains the actions and formats them.
fn done(pubsub: &mut PubSub) -> Vec<String> {
    let mut done = Vec::new();
    while let Some(action) = pubsub.take_action() {
        done.push(match action {
            PubsubAction::Announce(_, _, count) => format!("announce {count}"),
            PubsubAction::Barrier(node, id) => format!("barrier {id} to {}", node.0),
            PubsubAction::Post(_, to) => {
                format!("post to {:?} and {}", to.workers, to.remote.len())
            }
            PubsubAction::Tell(..) | PubsubAction::Missed(..) => panic!("no batch was sent"),
            PubsubAction::ToNode(node, _) => format!("send to {}", node.0),
            PubsubAction::ToWorker(worker, _) => format!("pass to {worker}"),
            PubsubAction::Deliver(published) => {
                let mut places = Vec::new();
                pubsub.deliver(&published, &Default::default(), |conn, _| {
                    places.push(conn.place)
                });
                format!("deliver to {places:?}")
            }
            PubsubAction::Confirm((_, reply)) => String::from_utf8(reply).unwrap(),
            PubsubAction::PassAck(to, _) => format!("ack to {to}"),
            PubsubAction::Disconnect(client, _) => format!("disconnect {client}"),
            PubsubAction::AnnounceAtReplicaPort(_, _, count) => {
                format!("{count} at the replica port")
            }
            PubsubAction::InvalidateAll => "invalidate all".into(),
        });
    }
    done
}

#[test]
fn a_message_goes_once_to_each_node_and_worker_and_is_not_relayed() {
    let interests = Arc::<Interests>::default();
    let [mut first, second] = [0, 1].map(|worker| PubSub::new(worker, interests.clone()));
    for (pubsub, client) in [(&first, 1), (&first, 2), (&second, 3), (&second, 4)] {
        assert!(subscribe(pubsub, client, "news"));
    }
    for worker in [0, 1] {
        let far = SubscribedWorker {
            node: Some(OTHER),
            worker,
        };
        interests.begin(far);
        interests.set(far, Topic::Channel, &Arc::from(&b"news"[..]), 5);
    }
    assert_eq!(done(&mut first), ["announce 1", "announce 2"]);
    let publish = |reach, channel: &[u8]| first.publish(reach, Topic::Channel, channel, b"hi");
    assert_eq!(publish(ClientReach::Cluster, b"other"), 0);
    assert_eq!(publish(ClientReach::Cluster, b"news"), 14);
    assert_eq!(done(&mut first), ["post to [0, 1] and 2"]);
    first.on_remote_message(NodeId(1), Topic::Channel, b"news", b"hi");
    assert_eq!(done(&mut first), ["deliver to [1, 2]", "pass to 1"]);
}

#[test]
fn a_subscription_is_announced_before_its_barrier() {
    let interests = Arc::<Interests>::default();
    let [mut first, mut second] = [0, 1].map(|worker| PubSub::new(worker, interests.clone()));
    assert!(subscribe(&first, 1, "news") && first.has_new_subscriber.take());
    assert!(!subscribe(&first, 1, "news") && !first.has_new_subscriber.take());
    let confirmed = (ReplyTo::NOBODY, b"subscribed".to_vec());
    first.confirm_after_barrier(vec![OTHER], confirmed, Some(1), Monotonic(0));
    assert_eq!(done(&mut first), ["announce 1", "barrier 1 to 7"]);
    // The ack can arrive at any worker.
    let (id, node, quiet_us) = (1, OTHER, 0);
    let ack = Ack { id, node, quiet_us };
    second.on_barrier_ack(ack, Monotonic(0));
    assert_eq!(done(&mut second), ["ack to 0"]);
    first.on_barrier_ack(ack, Monotonic(0));
    first.on_barrier_ack(ack, Monotonic(0));
    assert_eq!(done(&mut first), ["subscribed", "invalidate all"]);
    first.unsubscribe_all(1);
    assert_eq!(done(&mut first), ["announce 0"]);
    assert!(first.is_empty() && !first.has_new_subscriber.take());
}
