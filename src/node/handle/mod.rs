//! The interface between a node and its HTTP port.

pub mod bridge;
pub mod password_gate;
pub mod read_key;
pub mod starting_node;

use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use ringfort_cluster::meta::ResetHistory;
use ringfort_commands::acl::Users;
use ringfort_protocol::OwnedArgs;
use ringfort_settings::Settings;

use crate::api::{
    refused, AnswerFuture, BackupStart, CacheView, IndexView, OperatorRequest, Refusal,
};
use crate::auth::logins::{log_in_alone, LoginAttempt, LoginFuture};
use crate::changefeed::backups::BackupSource;
use crate::changefeed::feed_rpc::{self, FeedKind};
use crate::handle::bridge::{HttpClient, HttpPermit};
use crate::handle::read_key::{KeyRead, ReplyFuture, NOT_SERVING};
use crate::health::ReadyAnswer;
use crate::membership::lease::MetadataLease;
use crate::metrics::report::{NodeReport, ServingState};
use crate::shared::Shared;
use crate::state::reply_memory::ReplyMemory;

/// This node's part of the console's figures, and what it costs to collect them.
#[derive(Clone, Debug, Default)]
pub struct ConsoleReport {
    pub cache: CacheView,
    /// By database: keys that have expired in the groups led here, and error replies.
    pub counts: Vec<(u16, (u64, u64))>,
    pub sampling_ns: u64,
    /// Of the whole cluster.
    pub resets: ResetHistory,
}

/// A node as the HTTP port sees it, from its own thread.
pub trait NodeHandle: Send + Sync + 'static {
    /// Cheap, because probes call it often.
    fn state(&self) -> ServingState;

    /// The response of `/readyz`. Also cheap.
    fn ready_answer(&self) -> ReadyAnswer {
        ReadyAnswer::of(&self.state())
    }

    /// See [`NodeHealth::is_catching_up`](crate::health::NodeHealth::is_catching_up).
    fn is_catching_up(&self) -> bool {
        false
    }

    fn report(&self) -> NodeReport;

    /// What the metrics page shows of the console's figures.
    fn console_report(&self) -> ConsoleReport {
        ConsoleReport::default()
    }

    /// The search indexes whose prefixes and database pass the test.
    fn indexes(&self, _is_shown: &dyn Fn(&[u8], u16) -> bool) -> Vec<IndexView> {
        Vec::new()
    }

    fn settings(&self) -> &Settings;

    fn users(&self) -> Arc<Users>;

    /// `None` if the node's users cannot be outdated.
    fn lease(&self) -> Option<&MetadataLease> {
        None
    }

    fn note_failed_login(&self, _name: &[u8], _from: SocketAddr) {}

    /// Runs a command that reads one key, without checking permissions.
    fn read_key(&self, read: KeyRead) -> ReplyFuture;

    /// A `maxclients` slot for an HTTP connection that uses keys or commands. `None` while the node
    /// serves no clients yet; an error if all slots are taken.
    fn acquire_permit(&self) -> io::Result<Option<HttpPermit>> {
        Ok(None)
    }

    /// Opens a RESP2 connection with the permissions of an HTTP client's user. Fails if the node is
    /// not serving or is full.
    fn open_client(&self, _client: &HttpClient, _permit: &HttpPermit) -> io::Result<UnixStream> {
        Err(io::Error::other("this node does not serve yet"))
    }

    /// `None` while the node serves no clients yet.
    fn reply_memory(&self) -> Option<&Arc<ReplyMemory>> {
        None
    }

    /// Answers a single-key read immediately; `None` if it needs a connection.
    fn read_at_once(&self, _client: &HttpClient, _args: &OwnedArgs) -> Option<Vec<u8>> {
        None
    }

    /// Checks a login. A slow hash or throttling can delay it. A starting node knows only
    /// `default`, with its own `requirepass`.
    fn log_in(&self, attempt: LoginAttempt) -> LoginFuture {
        let password = &self.settings().live().requirepass;
        Box::pin(ready(log_in_alone(password, &attempt)))
    }

    /// Answers an admin request, on this node or by the meta leader.
    fn operate(&self, request: OperatorRequest) -> AnswerFuture;

    /// `None` while the node loads its data.
    fn backups(&self) -> Option<&BackupSource>;

    /// Starts the feeds for a backup and returns their positions. `None` means retry shortly.
    fn begin_backup(&self) -> Option<BackupStart>;
}

impl NodeHandle for Shared {
    fn state(&self) -> ServingState {
        self.node.state()
    }

    fn ready_answer(&self) -> ReadyAnswer {
        self.health.ready_answer(&self.state())
    }

    fn is_catching_up(&self) -> bool {
        self.health.is_catching_up()
    }

    fn report(&self) -> NodeReport {
        self.full_report()
    }

    fn console_report(&self) -> ConsoleReport {
        let counts = self.stats.cache_counts().into_iter();
        let counts = counts.map(|(number, it)| (number, (it.expired_keys, it.error_replies)));
        ConsoleReport {
            cache: self.cache_view(None, None),
            counts: counts.collect(),
            sampling_ns: self.stats.sum(|worker| &worker.sampling_ns),
            resets: match planted!(ResetNotReported) {
                true => ResetHistory::default(),
                false => self.topology.current().resets(),
            },
        }
    }

    fn indexes(&self, is_shown: &dyn Fn(&[u8], u16) -> bool) -> Vec<IndexView> {
        self.search.views(&self.topology, is_shown)
    }

    fn settings(&self) -> &Settings {
        &self.settings
    }

    fn users(&self) -> Arc<Users> {
        self.users_now()
    }

    fn lease(&self) -> Option<&MetadataLease> {
        Some(&self.topology.lease)
    }

    fn note_failed_login(&self, name: &[u8], from: SocketAddr) {
        self.note_failed_http_login(name, from);
    }

    fn read_key(&self, read: KeyRead) -> ReplyFuture {
        match self.state() {
            ServingState::Loading | ServingState::Stopping => {
                Box::pin(std::future::ready(NOT_SERVING.to_vec()))
            }
            _ => self.read_one_key(read),
        }
    }

    fn acquire_permit(&self) -> io::Result<Option<HttpPermit>> {
        self.acquire_http_permit()
    }

    fn open_client(&self, client: &HttpClient, permit: &HttpPermit) -> io::Result<UnixStream> {
        self.http.connect(client, permit)
    }

    fn reply_memory(&self) -> Option<&Arc<ReplyMemory>> {
        Some(&self.overhead.clients)
    }

    fn read_at_once(&self, client: &HttpClient, args: &OwnedArgs) -> Option<Vec<u8>> {
        self.read_for_http(client, &args.as_args())
    }

    fn log_in(&self, attempt: LoginAttempt) -> LoginFuture {
        self.log_in_async(attempt)
    }

    fn operate(&self, request: OperatorRequest) -> AnswerFuture {
        // Loading may take long, so the request is not queued.
        if self.state() == ServingState::Loading && !self.admin_queue.is_open() {
            return refused(Refusal::Unavailable, "this node is loading its data");
        }
        match request.is_view() && self.health.admin_queue.is_open() {
            true => self.health.admin_queue.ask(request),
            false => self.admin_queue.ask(request),
        }
    }

    fn backups(&self) -> Option<&BackupSource> {
        (self.state() != ServingState::Loading).then_some(&self.backups)
    }

    fn begin_backup(&self) -> Option<BackupStart> {
        feed_rpc::try_begin(self, &self.backups, FeedKind::Entries)
    }
}
