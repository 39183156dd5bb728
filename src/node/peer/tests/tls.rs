//! Mutual TLS: everything works as without it, and other certificates are rejected.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

use super::two_way::WholeNode;
use super::*;

/// Writes a private CA and a node certificate for 127.0.0.1 signed by it.
pub(super) fn certificates(directory: &Path) {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let node = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    let node = node.signed_by(&key, &ca).unwrap();
    std::fs::write(directory.join("ca.pem"), ca.pem()).unwrap();
    std::fs::write(directory.join("node.pem"), node.pem()).unwrap();
    std::fs::write(directory.join("key.pem"), key.serialize_pem()).unwrap();
}

fn load(directory: &Path) -> Result<PeerTls, SecurityError> {
    let file = |name| directory.join(name);
    PeerTls::load(&file("node.pem"), &file("key.pem"), "", &file("ca.pem"))
}

pub(super) fn tls_home(node: NodeId, directory: &Path) -> Arc<LocalNode> {
    let security = PeerSecurity {
        secret: None,
        tls: Some(Arc::new(load(directory).unwrap())),
    };
    Arc::new(LocalNode::new(node, security, timing()))
}

#[test]
fn links_and_requests_go_through_tls() {
    let directory = tempfile::tempdir().unwrap();
    certificates(directory.path());
    on_a_worker(async {
        let make = |home, incoming| {
            let control: ControlHandler = Rc::new(|_, request| Box::pin(async { request }));
            PeerServer::new(home, incoming, control, Rc::new(drop))
        };
        let home = tls_home(REMOTE, directory.path());
        let remote = Remote::start_with("127.0.0.1:0", home, Box::new(make));
        let local = Local::at_home(tls_home(LOCAL, directory.path()), 0);
        local.set_address(&remote.address);
        local.is_up(1).await;
        let frames: Vec<_> = (0..40).map(|number| vec![number; 100_000]).collect();
        for frame in &frames {
            local.send(Channel::Forward, frame);
        }
        remote.recorder.wait_for_frames(frames.len()).await;
        assert!(remote.recorder.frames() == frames);

        let caller = tls_home(LOCAL, directory.path());
        let answer = ask(&caller, at(&remote.address), b"echo", TEST_TIMEOUT).await;
        assert_eq!(answer.unwrap(), (REMOTE, b"echo".to_vec()));
        drop(remote);
        let down = Event::LinkDown(REMOTE, Channel::Forward);
        local.recorder.wait_for(down).await;
    });
}

#[test]
fn frames_go_both_ways_at_once_through_tls() {
    let directory = tempfile::tempdir().unwrap();
    certificates(directory.path());
    on_a_worker(async {
        let small = WholeNode::start(tls_home(LOCAL, directory.path()), 1);
        let large = WholeNode::start(tls_home(REMOTE, directory.path()), 1);
        large.meets(&small);
        small.meets(&large);
        small.is_up(REMOTE, 1).await;
        large.is_up(LOCAL, 1).await;
        let frames: Vec<_> = (1..=60).map(|number| vec![number; 300_000]).collect();
        // More than the sockets hold: both sides read while they cannot write.
        for frame in &frames {
            small.workers[0].send(REMOTE, frame);
            large.workers[0].send(LOCAL, frame);
        }
        for node in [&small, &large] {
            let recorder = &node.workers[0].recorder;
            recorder.wait_for_frames(frames.len()).await;
            assert!(recorder.frames() == frames);
        }
        assert_eq!(small.dialers().len() + large.dialers().len(), 1);
    });
}

#[test]
fn a_certificate_of_another_ca_and_none_at_all_are_refused() {
    let (ours, theirs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    certificates(ours.path());
    certificates(theirs.path());
    on_a_worker(async {
        let quick = PeerTiming {
            handshake: Duration::from_millis(500),
            ..timing()
        };
        let remote = Remote::start(tls_home(REMOTE, ours.path()));
        let strangers = [
            tls_home(LOCAL, theirs.path()),
            Arc::new(LocalNode::new(LOCAL, PeerSecurity::default(), quick)),
        ];
        for stranger in strangers {
            let error = ask(&stranger, at(&remote.address), b"x", TEST_TIMEOUT).await;
            assert!(error.unwrap_err().is_certainly_unseen());
        }
        // One that trusts our CA but is signed by another is refused by the acceptor.
        let mixed = theirs.path();
        std::fs::copy(ours.path().join("ca.pem"), mixed.join("ca.pem")).unwrap();
        let error = ask(
            &tls_home(LOCAL, mixed),
            at(&remote.address),
            b"x",
            TEST_TIMEOUT,
        )
        .await;
        assert!(error.unwrap_err().is_certainly_unseen());
    });
}

#[test]
fn files_that_are_no_certificates_are_named() {
    let directory = tempfile::tempdir().unwrap();
    let error = load(directory.path()).err().unwrap().to_string();
    assert!(error.contains("node.pem"), "{error}");
    certificates(directory.path());
    std::fs::write(directory.path().join("ca.pem"), "nothing").unwrap();
    let error = load(directory.path()).err().unwrap().to_string();
    assert!(error.contains("ca.pem"), "{error}");
}

/// Regression: a new certificate needed a restart. Certificates of different CAs reject each other,
/// so the links show which one is in use.
#[test]
fn a_new_connection_uses_the_current_certificate_files() {
    let [ours, theirs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    certificates(ours.path());
    certificates(theirs.path());
    on_a_worker(async {
        let control = |home, incoming| {
            let control: ControlHandler = Rc::new(|_, request| Box::pin(async { request }));
            PeerServer::new(home, incoming, control, Rc::new(drop))
        };
        let home = tls_home(REMOTE, theirs.path());
        let remote = Remote::start_with("127.0.0.1:0", home, Box::new(control));
        let caller = tls_home(LOCAL, ours.path());
        let refused = ask(&caller, at(&remote.address), b"echo", TEST_TIMEOUT).await;
        assert!(refused.is_err(), "{refused:?}");
        for file in ["ca.pem", "node.pem", "key.pem"] {
            std::fs::copy(theirs.path().join(file), ours.path().join(file)).unwrap();
        }
        tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
        let answer = ask(&caller, at(&remote.address), b"echo", TEST_TIMEOUT).await;
        assert_eq!(answer.unwrap(), (REMOTE, b"echo".to_vec()));
    });
}
