//! Admission by secret, node id, cluster and version, and where the port may listen.

use std::net::IpAddr;

use ringfort_cluster::topology::ClusterId;
use tokio::io::{duplex, AsyncReadExt, AsyncWriteExt};

use super::super::handshake::introduce;
use super::*;

const RAFT: Purpose = Purpose::Link(Channel::Raft);

fn with_secret(node: NodeId, text: &str) -> Arc<LocalNode> {
    Arc::new(LocalNode::new(node, secret(text), timing()))
}

fn of_cluster(node: NodeId, cluster: u128) -> Arc<LocalNode> {
    let home = home(node, timing());
    home.set_cluster(ClusterId(cluster));
    home
}

type Met = (
    Result<NodeId, HandshakeError>,
    Result<(PeerWorker, Purpose), HandshakeError>,
);

/// Runs a handshake, and returns each side's result.
fn meet(dialer: Arc<LocalNode>, acceptor: Arc<LocalNode>, expected: NodeId) -> Met {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let (mut near, mut far) = duplex(1024);
    let own = dialer.security.credentials().secret;
    runtime.block_on(async {
        let accept = async {
            let dialer = authenticate(&mut far, &acceptor, SOMEWHERE).await?;
            far.write_all(&dialer.welcome()).await?;
            Ok((dialer.from, dialer.purpose))
        };
        tokio::join!(
            introduce(&mut near, &dialer, &own, expected, RAFT, 7),
            accept
        )
    })
}

#[test]
fn the_acceptor_learns_the_number_of_the_dialers_workers() {
    let (dialer, acceptor) = (home(LOCAL, timing()), home(REMOTE, timing()));
    dialer.workers.set(300).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let (mut near, mut far) = duplex(1024);
    let accept = async {
        let dialer = authenticate(&mut far, &acceptor, SOMEWHERE).await.unwrap();
        far.write_all(&dialer.welcome()).await.unwrap();
        dialer.workers
    };
    let both = async {
        tokio::join!(
            introduce(&mut near, &dialer, "the secret", REMOTE, RAFT, 7),
            accept
        )
    };
    assert_eq!(runtime.unwrap().block_on(both).1, 300);
}

#[test]
fn both_sides_learn_who_is_there() {
    for expected in [REMOTE, NodeId::ZERO] {
        let (found, from) = meet(home(LOCAL, timing()), home(REMOTE, timing()), expected);
        assert_eq!(found.unwrap(), REMOTE);
        assert_eq!(from.unwrap(), (peer(7), RAFT));
    }
}

#[test]
fn a_wrong_secret_is_named_on_both_sides() {
    let none = |node| Arc::new(LocalNode::new(node, PeerSecurity::default(), timing()));
    let pairs = [
        (with_secret(LOCAL, "one"), with_secret(REMOTE, "another")),
        (none(LOCAL), with_secret(REMOTE, "another")),
        (with_secret(LOCAL, "one"), none(REMOTE)),
    ];
    for (dialer, acceptor) in pairs {
        let (found, from) = meet(dialer, acceptor, REMOTE);
        assert!(matches!(found, Err(HandshakeError::Secret)));
        let error = from.unwrap_err();
        assert!(error
            .to_string()
            .contains("the cluster secret does not match"));
    }
}

#[test]
fn an_acceptor_without_the_secret_is_rejected() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let (mut near, mut far) = duplex(1024);
    let found = runtime.block_on(async {
        let dialer = home(LOCAL, timing());
        let impostor = async {
            let mut hello = [0; 96];
            far.read_exact(&mut hello).await.unwrap();
            // A well-formed acceptor that does not know the secret.
            let mut challenge = [0; 80];
            challenge[..10].copy_from_slice(&hello[..10]);
            challenge[16..32].copy_from_slice(&REMOTE.0.to_le_bytes());
            far.write_all(&challenge).await.unwrap();
            let mut proof = [0; 32];
            far.read_exact(&mut proof).await.unwrap();
            let mut verdict = [0; 33];
            verdict[1..].copy_from_slice(&proof); // The dialer's own proof, sent back.
            far.write_all(&verdict).await.unwrap();
        };
        tokio::join!(
            introduce(&mut near, &dialer, "the secret", REMOTE, RAFT, 0),
            impostor
        )
        .0
    });
    assert!(matches!(found, Err(HandshakeError::Secret)));
}

#[test]
fn another_node_under_the_address_is_named() {
    let (found, from) = meet(home(LOCAL, timing()), home(NodeId(0xC), timing()), REMOTE);
    for error in [found.unwrap_err(), from.unwrap_err()] {
        let HandshakeError::WrongNode { expected, found } = error else {
            panic!("{error}");
        };
        assert_eq!((expected, found), (REMOTE, NodeId(0xC)));
    }
}

#[test]
fn nodes_of_different_clusters_reject_each_other() {
    let (found, from) = meet(of_cluster(LOCAL, 1), of_cluster(REMOTE, 2), REMOTE);
    let [near, far] = [found.unwrap_err(), from.unwrap_err()].map(|error| match error {
        HandshakeError::OtherCluster { ours, theirs } => (ours.0, theirs.0),
        other => panic!("{other}"),
    });
    assert_eq!((near, far), ((1, 2), (2, 1)));
}

#[test]
fn a_node_of_no_cluster_may_speak_to_one() {
    for (dialer, acceptor) in [(0, 2), (1, 0), (1, 1), (0, 0)] {
        let met = meet(
            of_cluster(LOCAL, dialer),
            of_cluster(REMOTE, acceptor),
            REMOTE,
        );
        assert!(met.0.is_ok() && met.1.is_ok());
    }
}

/// The errors for a peer that sends only `bytes`.
fn hears(bytes: &[u8]) -> (HandshakeError, Vec<u8>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let (mut near, mut far) = duplex(1024);
    runtime.block_on(async {
        near.write_all(bytes).await.unwrap();
        let error = authenticate(&mut far, &home(REMOTE, timing()), SOMEWHERE)
            .await
            .err();
        drop(far);
        let mut answer = Vec::new();
        near.read_to_end(&mut answer).await.unwrap();
        (error.unwrap(), answer)
    })
}

#[test]
fn a_node_of_another_version_receives_our_version() {
    let (error, answer) = hears(b"ringfort\x01\x00");
    assert!(matches!(error, HandshakeError::Version { theirs: 1 }));
    assert_eq!(answer, b"ringfort\x02\x00");
}

#[test]
fn a_client_that_is_not_a_node_receives_nothing() {
    let (error, answer) = hears(b"*1\r\n$4\r\nPING\r\n");
    assert!(matches!(error, HandshakeError::NotANode));
    assert!(answer.is_empty());
}

#[test]
fn links_report_a_wrong_node_and_find_the_right_one_later() {
    on_a_worker(async {
        let other = Remote::start(home(NodeId(0xC), timing()));
        let address = other.address.clone();
        let local = Local::new(timing());
        local.set_address(&address);
        let wrong = Event::WrongNode(REMOTE, NodeId(0xC));
        // Each of the two links reports it once, however often it retries.
        local.recorder.wait_for_times(wrong.clone(), 2).await;
        tokio::time::sleep(timing().refused_pause * 4).await;
        assert_eq!(local.recorder.events(), [wrong.clone(), wrong]);
        assert!(!local.links.is_up(REMOTE, Channel::Raft));
        assert!(other.recorder.events().is_empty());
        drop(other);
        let _remote = Remote::start_at(&address, home(REMOTE, timing()));
        local.is_up(1).await;
    });
}

#[test]
fn links_with_a_wrong_secret_stay_down_and_back_off() {
    on_a_worker(async {
        let raw = Raw::start();
        let local = Local::at_home(with_secret(LOCAL, "guessed"), 0);
        local.set_address(&raw.address);
        let mut attempts = 0;
        let start = Instant::now();
        while start.elapsed() < timing().refused_pause * 4 {
            let (mut stream, _) = raw.listener.accept().await.unwrap();
            attempts += 1;
            let refused = authenticate(&mut stream, &raw.home, SOMEWHERE).await.err();
            assert!(matches!(refused, Some(HandshakeError::Secret)));
        }
        // Two links, each after at least half a pause.
        let pauses = start.elapsed().as_millis() / (timing().refused_pause / 2).as_millis();
        assert!(
            (4..=2 * (pauses + 2)).contains(&attempts),
            "{attempts} in {pauses}"
        );
        assert!(local.recorder.events().is_empty());
    });
}

#[test]
fn without_secret_and_certificates_the_port_stays_on_loopback() {
    let address = |text: &str| text.parse::<IpAddr>().unwrap();
    let open = PeerSecurity::default();
    for inside in ["127.0.0.1", "127.8.8.8", "::1", "::ffff:127.0.0.1"] {
        open.may_listen(address(inside)).unwrap();
    }
    for outside in ["0.0.0.0", "::", "10.0.0.1", "::ffff:10.0.0.1"] {
        let error = open.may_listen(address(outside)).unwrap_err().to_string();
        assert!(
            error.contains(outside) && error.contains("--cluster-secret"),
            "{error}"
        );
        secret("long enough").may_listen(address(outside)).unwrap();
    }
    assert!(matches!(Secret::new(""), Err(SecurityError::EmptySecret)));
}

#[test]
fn an_unguarded_listener_beyond_loopback_is_refused_by_the_loop_too() {
    on_a_worker(async {
        let home = Arc::new(LocalNode::new(REMOTE, PeerSecurity::default(), timing()));
        let refused = accept_loop(listen("0.0.0.0:0"), home, 1, |_, _| {}).await;
        let error = refused.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::PermissionDenied);
    });
}

#[test]
fn a_peer_that_never_says_hello_is_dropped_and_a_silent_port_given_up() {
    on_a_worker(async {
        let quick = PeerTiming {
            handshake: Duration::from_millis(50),
            ..timing()
        };
        let remote = Remote::start(home(REMOTE, quick.clone()));
        let mut mute = TcpStream::connect(&remote.address).await.unwrap();
        let ended = tokio::time::timeout(TEST_TIMEOUT, mute.read(&mut [0])).await;
        assert!(matches!(ended, Ok(Ok(0) | Err(_))));

        let silent = listen("127.0.0.1:0");
        let address = silent.local_addr().unwrap().to_string();
        let home = home(LOCAL, quick);
        let asked = ask(&home, at(&address), b"anyone?", TEST_TIMEOUT).await;
        let error = asked.unwrap_err();
        assert!(matches!(error, RpcError::NotAsked(DialError::TooSlow)));
        assert!(error.is_certainly_unseen());
    });
}
