//! Publishes this node's attributes to the cluster: its TLS, replica, memcached and Sentinel ports, the expiry of
//! its certificates, and a hash of its `requirepass`.

use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::topology::Topology;
use ringfort_node::api::{OperatorAnswer, OperatorRequest};
use ringfort_node::auth::cluster_password::{
    counts_for_default, differ, is_of_interest, keeps_default, PublishedPassword,
};
use ringfort_node::auth::http_login::Users;
use ringfort_node::membership::attributes::NodeAttribute;
use ringfort_node::{settings, wall_clock, NodeHandle, Shared};
use ringfort_settings::{Named, PasswordHash};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Publishes attributes that differ from the topology, forever, so a failed attempt is retried.
pub async fn announce(shared: Arc<Shared>) {
    let mut password = OwnPassword::default();
    loop {
        let topology = shared.topology.current();
        if topology.is_formed() {
            let mut set = changed_numbers(&shared, &topology);
            set.extend(shared.roster().unpublished());
            set.extend(password.changed_attribute(&shared, &topology).await);
            if !set.is_empty() {
                publish(&shared, set).await;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn publish(shared: &Shared, set: Vec<Named>) {
    let answer = shared.operate(OperatorRequest::Settings { set }).await;
    if let OperatorAnswer::Refused(error) = answer {
        tracing::debug!(
            error = error.reason,
            "cannot publish node attributes; will retry"
        );
    }
}

fn changed_numbers(shared: &Shared, topology: &Topology) -> Vec<Named> {
    let now = (wall_clock().0 / 1000) as i64;
    let certificate = shared.certificates.get();
    let peer_certificate = shared.peer_certificate.get();
    let all = [
        (
            NodeAttribute::TlsPort,
            i64::from(shared.settings.startup().tls.announced_cluster_port),
        ),
        (
            NodeAttribute::CertificateEnd,
            certificate.map_or(0, |certificate| certificate.ends()),
        ),
        (
            NodeAttribute::PeerCertificateEnd,
            peer_certificate.map_or(0, |certificate| certificate.check_expiry(now)),
        ),
    ];
    let startup = shared.settings.startup();
    let ports = |attributes: [NodeAttribute; 2], ports: [u16; 2]| {
        attributes.into_iter().zip(ports.map(i64::from))
    };
    let replica_ports = ports(
        NodeAttribute::REPLICA_PORTS,
        startup.cluster.announced_replica_ports,
    );
    let memcached_ports = ports(
        NodeAttribute::MEMCACHED_PORTS,
        [startup.memcached_port, startup.tls.memcached_port],
    );
    let me = shared.node_id();
    let is_new =
        |(attribute, value): &(NodeAttribute, i64)| attribute.number_by(topology, me) != *value;
    let new = all
        .into_iter()
        .chain(replica_ports)
        .chain(memcached_ports)
        .filter(is_new);
    new.map(|(attribute, value)| attribute.named(me, value))
        .collect()
}

/// The `requirepass` of this node.
#[derive(Default)]
struct OwnPassword {
    /// The password and hash function that `hashed` was computed from.
    source: Option<(String, PasswordHash)>,
    hashed: Option<PublishedPassword>,
    /// The users that the password was last compared with.
    compared: Option<Arc<Users>>,
    /// Whether the warning about different passwords has been logged.
    has_warned: bool,
}

impl OwnPassword {
    async fn changed_attribute(
        &mut self,
        shared: &Arc<Shared>,
        topology: &Topology,
    ) -> Option<Named> {
        let (own, kind) = {
            let live = settings(shared).live();
            (live.requirepass.clone(), live.acl_password_hash)
        };
        if own.is_empty() && !is_of_interest(topology) {
            return None;
        }
        let before = self.hashed.take().filter(|_| {
            let source = self.source.as_ref();
            source.is_some_and(|(password, by)| (password, by) == (&own, &kind))
        });
        let mut hashed = match before.clone() {
            Some(hashed) => hashed,
            None => {
                let (own, cluster) = (own.clone(), topology.cluster_id);
                let made = move || PublishedPassword::of(&own, cluster, kind);
                // If the hashing queue is full, the next round tries again.
                shared.users.logins.offload(made).await?
            }
        };
        hashed.is_overruled = self.is_overruled(shared, topology, &hashed, &own).await;
        let was_overruled = before.is_some_and(|before| before.is_overruled);
        if hashed.is_overruled && !was_overruled {
            tracing::warn!("this node was started with a different requirepass than its cluster's, and uses the cluster's: correct its configuration, or change it for all nodes with CONFIG SET requirepass");
        }
        let they_differ = differ(topology);
        if they_differ && !self.has_warned {
            tracing::warn!("the nodes of this cluster were started with different passwords, and each accepts only its own: give all the same requirepass, or set it for all with CONFIG SET requirepass");
        }
        self.has_warned = they_differ;
        self.source = Some((own, kind));
        self.hashed = Some(hashed.clone());
        let me = shared.node_id();
        let is_new = PublishedPassword::by(topology, me).as_ref() != Some(&hashed);
        is_new.then(|| NodeAttribute::Password.named(me, hashed))
    }

    /// Whether the cluster uses a different password than this node was started with. Later changes
    /// by CONFIG SET do not count.
    async fn is_overruled(
        &mut self,
        shared: &Shared,
        topology: &Topology,
        hashed: &PublishedPassword,
        own: &str,
    ) -> bool {
        if !keeps_default(topology) {
            self.compared.get_or_insert_with(|| shared.users_now());
            return hashed.is_other_than_kept(topology) == Some(true);
        }
        let is_first = self.compared.is_none();
        let users = shared.users_now();
        let is_same = self
            .compared
            .as_ref()
            .is_some_and(|compared| Arc::ptr_eq(compared, &users));
        // A node with users need not have a `requirepass`.
        if own.is_empty() || is_same || !is_first && !hashed.is_overruled {
            return hashed.is_overruled && !own.is_empty();
        }
        self.compared = Some(users.clone());
        let own = own.to_string();
        let compared = shared
            .users
            .logins
            .offload(move || !counts_for_default(&users, &own));
        compared.await.unwrap_or(hashed.is_overruled)
    }
}
