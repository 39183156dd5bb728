//! The HTTP port's view of a node that is still finding its cluster. Once [`Shared`] exists, all
//! calls are delegated to it.

use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use ringfort_commands::acl::Users;
use ringfort_protocol::OwnedArgs;
use ringfort_settings::Settings;

use super::{ConsoleReport, NodeHandle};
use crate::api::IndexView;
use crate::api::{refused, AnswerFuture, BackupStart, OperatorRequest, Refusal};
use crate::auth::logins::{LoginAttempt, LoginFuture, Logins};
use crate::changefeed::backups::BackupSource;
use crate::handle::bridge::{HttpClient, HttpPermit};
use crate::handle::read_key::{KeyRead, ReplyFuture, NOT_SERVING};
use crate::health::ReadyAnswer;
use crate::metrics::report::{NodeReport, ServingState};
use crate::shared::Shared;
use crate::state::reply_memory::ReplyMemory;

/// The initial reason for not being ready.
const DISCOVERING: &str = "waiting to find this node's cluster";

/// A [`NodeHandle`] that is available from the start of the process.
pub struct StartingNode {
    settings: Arc<Settings>,
    /// What the node is waiting for.
    waiting: Mutex<Option<String>>,
    node: OnceLock<Arc<Shared>>,
    /// A node can wait for its cluster indefinitely, so guessing is limited from the start.
    logins: Arc<Logins>,
}

impl StartingNode {
    pub fn new(settings: Arc<Settings>) -> Arc<Self> {
        let logins = Arc::new(Logins::default());
        logins.begin();
        Arc::new(Self {
            logins,
            settings,
            waiting: Mutex::default(),
            node: OnceLock::new(),
        })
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
        &self.settings
    }

    fn users(&self) -> Arc<Users> {
        match self.node.get() {
            Some(node) => node.users(),
            // The cluster's users are not known yet.
            None => Arc::new(Users::new(
                std::iter::empty(),
                &self.settings.live().requirepass,
            )),
        }
    }

    fn hears_cluster(&self) -> bool {
        self.node
            .get()
            .is_none_or(|node| NodeHandle::hears_cluster(&**node))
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
        match self.node.get() {
            Some(node) => NodeHandle::log_in(&**node, attempt),
            None => {
                let (logins, users) = (self.logins.clone(), self.users());
                Box::pin(async move {
                    logins.decide(|| users.clone(), attempt).await?;
                    Ok(users.default_user().clone())
                })
            }
        }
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
    use crate::metrics::report::Identity;
    use ringfort_settings::Builder;

    #[test]
    fn a_starting_node_reports_why_it_waits_until_it_is_handed_over() {
        let settings = Arc::new(Builder::new().build());
        let early = StartingNode::new(settings.clone());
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
