//! Decides who may use a peer port that only the password protects, from the node's users and topology.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use ringfort_cluster::topology::Topology;
use ringfort_commands::acl::DEFAULT_USER;
use ringfort_controller::bootstrap::INITIAL_EPOCH;

use super::starting_node::StartingNode;
use super::NodeHandle;
use crate::auth::cluster_password::{keeps_default, password_hash};
use crate::auth::logins::LoginAttempt;
use crate::capability::Capability;
use crate::membership::cluster_key::key_in;
use crate::membership::lease::Need;
use crate::membership::Passage;
use crate::peer::{Admission, LoginCheck, PeerGate, PeerLogin};

pub struct PasswordGate {
    /// Weak, because the node owns the transport.
    node: Weak<StartingNode>,
    /// The topology with which the node has started.
    stored: Option<Arc<Topology>>,
    /// A login from the node's `aclfile` or `user` setting.
    configured: Option<PeerLogin>,
}

impl PasswordGate {
    pub fn new(
        node: &Arc<StartingNode>,
        stored: Option<Topology>,
        configured: Option<PeerLogin>,
    ) -> Self {
        Self {
            node: Arc::downgrade(node),
            stored: stored.map(Arc::new),
            configured,
        }
    }

    fn topology(&self) -> Option<Arc<Topology>> {
        let current = self.node.upgrade().and_then(|node| node.topology());
        current.or_else(|| self.stored.clone())
    }

    /// Whether the cluster has stored its users, so that those of this node's configuration no longer count.
    fn has_stored_users(&self) -> bool {
        (self.topology()).is_some_and(|it| keeps_default(&it) || password_hash(&it).is_some())
    }
}

impl PeerGate for PasswordGate {
    fn key(&self) -> Option<String> {
        key_in(&*self.topology()?).map(Into::into)
    }

    fn admission(&self) -> Admission {
        let (Some(node), topology) = (self.node.upgrade(), self.topology()) else {
            return Admission::Undecided;
        };
        let topology = topology.as_deref();
        if let Some(topology) = topology.filter(|it| it.nodes.len() > 1) {
            if !Capability::CLUSTER_KEY.is_in(topology.semantics) || key_in(topology).is_none() {
                return Admission::Open;
            }
            // The first founder gets no lease until the others have fetched the topology from it.
            let missing =
                (node.lease()).filter(|lease| !lease.is_held() && topology.epoch != INITIAL_EPOCH);
            if missing.is_some_and(|lease| lease.passage(Need::Attempt, 0) == Passage::Wait) {
                return Admission::Undecided;
            }
        }
        let is_open = node.users().default_user().is_open();
        match is_open || !self.has_stored_users() && self.logins().is_empty() {
            true => Admission::Open,
            false => Admission::Password,
        }
    }

    fn admits(&self, login: PeerLogin, from: SocketAddr) -> LoginCheck {
        let Some(node) = self.node.upgrade() else {
            return Box::pin(ready(false));
        };
        if (self.configured.as_ref()).is_some_and(|it| it.is_same_founder(&login)) {
            return Box::pin(ready(!self.has_stored_users()));
        }
        let checked = node.log_in(LoginAttempt {
            name: login.name,
            password: login.password,
            from: from.to_string(),
        });
        // A member reads all data and can change all users.
        Box::pin(async { checked.await.is_ok_and(|user| user.may_all()) })
    }

    fn logins(&self) -> Vec<PeerLogin> {
        let node = self.node.upgrade();
        let password = node.map(|node| node.settings().live().requirepass.clone());
        let default = password.filter(|it| !it.is_empty()).map(|it| PeerLogin {
            name: DEFAULT_USER.into(),
            password: it.into(),
        });
        default.into_iter().chain(self.configured.clone()).collect()
    }
}
