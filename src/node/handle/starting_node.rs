//! A node that is still finding its cluster, as the HTTP port and the first clients see it. Once the
//! node's [`Shared`] exists, all calls are delegated to it.

use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use ringfort_cluster::topology::Topology;
use ringfort_commands::acl::Users;
use ringfort_protocol::OwnedArgs;
use ringfort_settings::Settings;

use super::{ConsoleReport, NodeHandle};
use crate::api::IndexView;
use crate::api::{refused, AnswerFuture, BackupStart, OperatorRequest, Refusal};
use crate::auth::logins::{LoginAttempt, LoginFuture};
use crate::auth::users::StoredUsers;
use crate::changefeed::backups::BackupSource;
use crate::handle::bridge::{HttpClient, HttpPermit};
use crate::handle::read_key::{KeyRead, ReplyFuture, NOT_SERVING};
use crate::health::ReadyAnswer;
use crate::membership::lease::MetadataLease;
use crate::metrics::report::{Identity, NodeReport, ServingState};
use crate::shared::Shared;
use crate::state::reply_memory::ReplyMemory;

/// The initial reason for not being ready.
const DISCOVERING: &str = "waiting to find this node's cluster";

/// A [`NodeHandle`] that is available from the start of the process.
pub struct StartingNode {
    /// Stands in for the state of the node, which is created once its shards are known.
    provisional: Arc<Shared>,
    /// What the node is waiting for.
    waiting: Mutex<Option<String>>,
    node: OnceLock<Arc<Shared>>,
}

impl StartingNode {
    /// `users` apply until the node knows those of its cluster.
    pub fn new(settings: Arc<Settings>, identity: Identity, users: StoredUsers) -> Arc<Self> {
        let provisional = Shared::new(settings, identity);
        provisional.users.logins.begin();
        provisional.users.assume(users);
        Arc::new(Self {
            provisional,
            waiting: Mutex::default(),
            node: OnceLock::new(),
        })
    }

    /// The state on which commands run during the start, with the node's current users and serving state.
    pub fn provisional(&self) -> &Arc<Shared> {
        self.provisional.lifecycle.set_state(self.state());
        if let Some(node) = self.node.get() {
            self.provisional
                .users
                .assume(node.users.stored(&node.topology));
            // It gets no lease of its own, so a member of a cluster runs only diagnostics until its workers take over.
            (self.provisional.topology.lease).follow(&node.topology.current());
        }
        &self.provisional
    }

    /// `None` until the node has found its cluster.
    pub(super) fn topology(&self) -> Option<Arc<Topology>> {
        Some(self.node.get()?.topology.current())
    }

    /// Sets what the node is waiting for, as shown to the operator.
    pub fn waits(&self, why: &str) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.as_deref() != Some(why) {
            *waiting = Some(why.to_owned());
        }
    }

    /// Delegates all further calls to `node`.
    pub fn hand_to(&self, node: Arc<Shared>) {
        let _ = self.node.set(node);
        self.provisional();
    }
}

impl NodeHandle for StartingNode {
    fn state(&self) -> ServingState {
        if let Some(node) = self.node.get() {
            return node.state();
        }
        let waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        match &*waiting {
            Some(why) => ServingState::Waiting(why.clone()),
            None => ServingState::Waiting(DISCOVERING.into()),
        }
    }

    fn ready_answer(&self) -> ReadyAnswer {
        match self.node.get() {
            Some(node) => node.ready_answer(),
            None => ReadyAnswer::of(&self.state()),
        }
    }

    fn is_catching_up(&self) -> bool {
        self.node.get().is_some_and(|node| node.is_catching_up())
    }

    fn console_report(&self) -> ConsoleReport {
        let node = self.node.get();
        node.map(|node| node.console_report()).unwrap_or_default()
    }

    fn indexes(&self, is_shown: &dyn Fn(&[u8], u16) -> bool) -> Vec<IndexView> {
        self.node
            .get()
            .map(|node| node.indexes(is_shown))
            .unwrap_or_default()
    }

    fn report(&self) -> NodeReport {
        match self.node.get() {
            Some(node) => node.report(),
            None => NodeReport {
                state: self.state(),
                ..NodeReport::default()
            },
        }
    }

    fn settings(&self) -> &Settings {
        &self.provisional.settings
    }

    fn users(&self) -> Arc<Users> {
        self.node.get().unwrap_or(&self.provisional).users_now()
    }

    fn lease(&self) -> Option<&MetadataLease> {
        self.node.get().unwrap_or(&self.provisional).lease()
    }

    fn note_failed_login(&self, name: &[u8], from: SocketAddr) {
        if let Some(node) = self.node.get() {
            node.note_failed_login(name, from);
        }
    }

    fn read_key(&self, read: KeyRead) -> ReplyFuture {
        match self.node.get() {
            Some(node) => node.read_key(read),
            None => Box::pin(ready(NOT_SERVING.to_vec())),
        }
    }

    fn acquire_permit(&self) -> io::Result<Option<HttpPermit>> {
        self.node
            .get()
            .map_or(Ok(None), |node| node.acquire_permit())
    }

    fn open_client(&self, client: &HttpClient, permit: &HttpPermit) -> io::Result<UnixStream> {
        match self.node.get() {
            Some(node) => node.open_client(client, permit),
            None => Err(io::Error::other(DISCOVERING)),
        }
    }

    fn reply_memory(&self) -> Option<&Arc<ReplyMemory>> {
        self.node.get()?.reply_memory()
    }

    fn read_at_once(&self, client: &HttpClient, args: &OwnedArgs) -> Option<Vec<u8>> {
        self.node.get()?.read_at_once(client, args)
    }

    fn log_in(&self, attempt: LoginAttempt) -> LoginFuture {
        self.node
            .get()
            .unwrap_or(&self.provisional)
            .log_in_async(attempt)
    }

    fn operate(&self, request: OperatorRequest) -> AnswerFuture {
        match (self.node.get(), self.state()) {
            (Some(node), _) => node.operate(request),
            (None, ServingState::Waiting(why)) => refused(Refusal::Unavailable, why),
            (None, _) => refused(Refusal::Unavailable, DISCOVERING),
        }
    }

    fn backups(&self) -> Option<&BackupSource> {
        self.node.get()?.backups()
    }

    fn begin_backup(&self) -> Option<BackupStart> {
        self.node.get()?.begin_backup()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_settings::Builder;

    #[test]
    fn a_starting_node_reports_why_it_waits_until_it_is_handed_over() {
        let settings = Arc::new(Builder::new().build());
        let early = StartingNode::new(
            settings.clone(),
            Identity::default(),
            StoredUsers::default(),
        );
        assert_eq!(early.state(), ServingState::Waiting(DISCOVERING.into()));
        early.waits("waiting for two more nodes");
        let waiting = ServingState::Waiting("waiting for two more nodes".into());
        assert_eq!(
            (early.state(), early.report().state),
            (waiting.clone(), waiting)
        );
        let shared = Shared::new(settings, Identity::default());
        early.hand_to(shared.clone());
        assert_eq!(early.state(), ServingState::Loading);
        shared.lifecycle.set_state(ServingState::Ready);
        assert_eq!(
            (early.state(), early.report().state),
            (ServingState::Ready, ServingState::Ready)
        );
    }
}
