//! A changed secret, certificate or CA takes effect once the other node can follow, and not before.

use std::path::Path;

use super::super::rotation::{rotate_certificates, rotate_secret};
use super::tls::{certificates, tls_home};
use super::*;

const TLS_FILES: [&str; 3] = ["ca.pem", "node.pem", "key.pem"];

/// Two nodes that are each other's only peer.
struct Pair {
    homes: [Arc<LocalNode>; 2],
    remotes: [Remote; 2],
}

impl Pair {
    fn start(homes: [Arc<LocalNode>; 2]) -> Self {
        let remotes = homes.clone().map(Remote::start);
        for (one, other) in [(0, 1), (1, 0)] {
            let peer = (homes[other].node(), remotes[other].address.clone());
            homes[one].routes.set_peers([peer].into_iter());
        }
        Self { homes, remotes }
    }

    async fn admits(&self, at: usize, dialer: &LocalNode) -> bool {
        let target = DialTarget {
            node: NodeId::ZERO,
            ..super::at(&self.remotes[at].address)
        };
        dial::dial(dialer, target, Purpose::Probes).await.is_ok()
    }

    async fn is_connected(&self) -> bool {
        self.admits(0, &self.homes[1]).await && self.admits(1, &self.homes[0]).await
    }

    async fn rotate(&self, at: usize) -> Result<(), String> {
        let home = &self.homes[at];
        match (&home.security.secret, &home.security.tls) {
            (Some(secret), _) => rotate_secret(home, secret).await,
            (_, tls) => rotate_certificates(home, tls.as_ref().unwrap(), "127.0.0.1:1").await,
        }
    }
}

#[test]
fn a_secret_is_replaced_when_all_nodes_have_the_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let files = ["a", "b"].map(|name| dir.path().join(name));
    let with_file = |(node, file): (NodeId, &Path)| {
        std::fs::write(file, "old\n").unwrap();
        let secret = Some(Secret::new("old").unwrap().following(file));
        Arc::new(LocalNode::new(
            node,
            PeerSecurity { secret, tls: None },
            timing(),
        ))
    };
    let stranger = |text| LocalNode::new(NodeId(7), secret(text), timing());
    on_a_worker(async {
        let pair = Pair::start([(LOCAL, &*files[0]), (REMOTE, &*files[1])].map(with_file));
        for (text, why) in [("", "empty"), ("new", "does not match")] {
            std::fs::write(&files[0], text).unwrap();
            assert!(pair.rotate(0).await.unwrap_err().contains(why));
            assert!(pair.is_connected().await);
        }
        std::fs::write(&files[1], "new").unwrap();
        for at in [1, 0] {
            assert_eq!(pair.rotate(at).await, Ok(()));
            assert!(pair.is_connected().await);
            assert!(
                pair.admits(at, &stranger("new")).await && !pair.admits(at, &stranger("old")).await
            );
        }
    });
}

#[test]
fn files_of_another_ca_are_used_only_when_all_nodes_have_them() {
    let dirs = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let [old, new, one, other] = dirs.each_ref().map(tempfile::TempDir::path);
    let copy = |files: &[&str], from: &Path, to: &Path| {
        files
            .iter()
            .for_each(|it| _ = std::fs::copy(from.join(it), to.join(it)).unwrap());
    };
    [old, new].into_iter().for_each(certificates);
    [one, other]
        .into_iter()
        .for_each(|to| copy(&TLS_FILES, old, to));
    let polled = || tokio::time::sleep(Duration::from_millis(1100));
    on_a_worker(async {
        let pair = Pair::start([tls_home(LOCAL, one), tls_home(REMOTE, other)]);
        assert_eq!(
            [pair.rotate(0).await, pair.rotate(1).await],
            [Ok(()), Ok(())]
        );
        for wrong in [&TLS_FILES[..1], &TLS_FILES[1..], &TLS_FILES] {
            copy(&TLS_FILES, old, one);
            copy(wrong, new, one);
            polled().await;
            assert!(pair.rotate(0).await.is_err(), "{wrong:?}");
            assert!(pair.is_connected().await, "{wrong:?}");
        }
        copy(&TLS_FILES, new, other);
        polled().await;
        assert!(
            pair.rotate(0).await.is_err(),
            "the other still presents the old certificate"
        );
        for at in [1, 0] {
            assert!(pair.is_connected().await);
            assert_eq!(pair.rotate(at).await, Ok(()));
        }
        assert!(pair.admits(0, &tls_home(NodeId(7), new)).await);
        assert!(!pair.admits(0, &tls_home(NodeId(7), old)).await);
    });
}
