//! Connections through a third node.

use super::super::dial::connect;
use super::tls::{certificates, tls_home};
use super::*;

const RELAY: NodeId = NodeId(0xC);

/// The local node has an address for the remote one at which nothing answers. The relay has the right one.
struct Triangle {
    home: Arc<LocalNode>,
    local: Local,
    relay: Remote,
    remote: Remote,
    dead_end: Raw,
}

impl Triangle {
    fn start(home_of: impl Fn(NodeId) -> Arc<LocalNode>) -> Self {
        let (home, of_relay) = (home_of(LOCAL), home_of(RELAY));
        home.listening.get_or_init(Handle::current);
        let (remote, dead_end) = (Remote::start(home_of(REMOTE)), Raw::start());
        of_relay
            .routes
            .set_peers([(REMOTE, remote.address.clone())].into_iter());
        let (relay, local) = (Remote::start(of_relay), Local::at_home(home.clone(), 0));
        local.links.set_peers(&[
            (REMOTE, dead_end.address.clone()),
            (RELAY, relay.address.clone()),
        ]);
        Self {
            home,
            local,
            relay,
            remote,
            dead_end,
        }
    }
}

async fn relays_frames_until_the_relay_dies(nodes: Triangle) {
    let (local, remote) = (&nodes.local, &nodes.remote);
    local.links.bypass(REMOTE);
    until("a relay is found", || {
        local.links.follow_routes() == Some([(REMOTE, RELAY)].into())
    })
    .await;
    local.is_up(1).await;
    let frames: Vec<_> = (0..40).map(|number| vec![number; 100_000]).collect();
    frames
        .iter()
        .for_each(|frame| local.send(Channel::Forward, frame));
    remote.recorder.wait_for_frames(frames.len()).await;
    assert!(remote.recorder.frames() == frames);

    drop(nodes.relay);
    until("the detour ends", || {
        local.links.follow_routes() == Some([].into())
    })
    .await;
    // A refusal by the relay's host must not count as the exit of the remote node.
    let error = connect(&nodes.home, REMOTE, &nodes.dead_end.address, Some(RELAY))
        .await
        .err();
    assert!(!error.unwrap().is_connection_refused());
    assert_eq!(local.recorder.count(&Event::NobodyListens(REMOTE)), 0);
}

#[test]
fn links_go_through_a_relay() {
    on_a_worker(async {
        relays_frames_until_the_relay_dies(Triangle::start(|node| home(node, timing()))).await
    });
}

#[test]
fn tls_links_go_through_a_relay() {
    let directory = tempfile::tempdir().unwrap();
    certificates(directory.path());
    on_a_worker(async {
        relays_frames_until_the_relay_dies(Triangle::start(|node| tls_home(node, directory.path())))
            .await
    });
}

#[test]
fn a_relay_connects_only_authenticated_nodes_to_members() {
    on_a_worker(async {
        let nodes = Triangle::start(|node| home(node, timing()));
        let stranger = LocalNode::new(LOCAL, secret("guessed"), timing());
        stranger
            .routes
            .set_peers([(RELAY, nodes.relay.address.clone())].into_iter());
        for (from, to, is_relayed) in [
            (&*nodes.home, REMOTE, true),
            (&nodes.home, NodeId(0xD), false),
            (&stranger, REMOTE, false),
        ] {
            assert_eq!(
                connect(from, to, &nodes.remote.address, Some(RELAY))
                    .await
                    .is_ok(),
                is_relayed
            );
        }
    });
}
