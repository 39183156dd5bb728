//! A fake node and a connection to it, for the unit tests of session and admin commands.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringfort_protocol::{OwnedArgs, Proto, Reply};
use ringfort_settings::glob::matches;
use ringfort_settings::{Builder, Settings};
use ringfort_store::Timestamp;

use super::acl::password::{find_fast, find_slow, Hashing};
use super::acl::{DeniedWhat, Users};
use super::acl_log::AclLog;
use super::cluster::RedisClusterView;
use super::hot_keys::HotKeyTracker;
use super::latency::LatencyLog;
use super::report::{CommandUse, InfoReport};
use super::scripting::{Functions, Scripts};
use super::slowlog::SlowLog;
use super::{
    registry, Call, ClientReach, CommandError, CommandResult, FollowedServer, Host, LoginRefusal,
    Run, Session, Topic,
};
use crate::framework::host::{ClientReport, Pause, Pending};
use crate::gate;

/// A client id, and the topic and name that it subscribes to.
type Subscription = (u64, Topic, Arc<[u8]>);

/// A fake node that records the calls it receives.
pub struct FakeHost {
    settings: Settings,
    pub semantics: u16,
    pub report: RefCell<InfoReport>,
    pub cluster: RefCell<Arc<RedisClusterView>>,
    pub slowlog: Mutex<SlowLog>,
    hot_keys: HotKeyTracker,
    pub latency: Mutex<LatencyLog>,
    pub acl_log: Mutex<AclLog>,
    pub scripts: Scripts,
    pub functions: Functions,
    /// The users that were changed. The others come from the settings.
    pub users: BTreeMap<String, Vec<u8>>,
    pub clients: RefCell<Vec<ClientReport>>,
    /// A description of each call received.
    pub orders: RefCell<Vec<String>>,
    pub snapshot_running: Cell<bool>,
    pub followed: Option<FollowedServer>,
    subscriptions: RefCell<Vec<Subscription>>,
}

impl FakeHost {
    fn new(flags: &[(&str, &str)]) -> Self {
        let builder = Builder::new().flags(flags.iter().copied());
        Self {
            settings: builder.expect("settings that hold").build(),
            semantics: Call::SEMANTICS_NEWEST,
            report: RefCell::default(),
            cluster: RefCell::default(),
            slowlog: Mutex::default(),
            hot_keys: HotKeyTracker::default(),
            latency: Mutex::default(),
            acl_log: Mutex::default(),
            scripts: Scripts::default(),
            functions: Functions::default(),
            users: BTreeMap::new(),
            clients: RefCell::default(),
            orders: RefCell::default(),
            snapshot_running: Cell::new(false),
            followed: None,
            subscriptions: RefCell::default(),
        }
    }

    fn order(&self, text: impl Into<String>) {
        self.orders.borrow_mut().push(text.into());
    }
}

impl Host for FakeHost {
    fn now(&self) -> Timestamp {
        Timestamp(1_700_000_000_000)
    }

    fn now_us(&self) -> u64 {
        1_700_000_000_000_123
    }

    fn settings(&self) -> &Settings {
        &self.settings
    }

    fn report(&self) -> InfoReport {
        InfoReport {
            now: self.now(),
            ..self.report.borrow().clone()
        }
    }

    fn command_use(&self) -> Vec<CommandUse> {
        self.report.borrow().commands.clone()
    }

    fn reset_statistics(&self) {
        self.order("reset statistics");
    }

    fn count_denied(&self, what: Option<DeniedWhat>) {
        self.order(format!("{} denied", what.map_or("auth", DeniedWhat::name)));
    }

    /// Always decides immediately, even for slow password hashes.
    fn decide_login(
        &self,
        _: &str,
        name: &[u8],
        password: &[u8],
    ) -> Option<Result<(), LoginRefusal>> {
        let users = self.users();
        let user = users.find(name).filter(|user| user.is_on());
        let is_right = user.is_some_and(|user| {
            let known = user.passwords();
            user.has_no_password()
                || find_fast(known, password).is_some()
                || find_slow(known, password).is_some()
        });
        Some(is_right.then_some(()).ok_or(LoginRefusal::Wrong))
    }

    fn users(&self) -> Arc<Users> {
        let kept = self.users.iter();
        let kept = kept.map(|(name, rules)| (&**name, &**rules));
        Arc::new(Users::new(kept, &self.settings.live().requirepass))
    }

    fn hot_keys(&self) -> &HotKeyTracker {
        &self.hot_keys
    }

    fn slowlog(&self) -> &Mutex<SlowLog> {
        &self.slowlog
    }

    fn latency(&self) -> &Mutex<LatencyLog> {
        &self.latency
    }

    fn acl_log(&self) -> &Mutex<AclLog> {
        &self.acl_log
    }

    fn scripts(&self) -> &Scripts {
        &self.scripts
    }

    fn functions(&self) -> Arc<Functions> {
        Arc::new(self.functions.clone())
    }

    fn fill_random(&self, bytes: &mut [u8]) -> std::io::Result<()> {
        bytes
            .iter_mut()
            .zip(1u64..)
            .for_each(|(byte, n)| *byte = n as u8);
        Ok(())
    }

    fn clients(&self) -> Vec<ClientReport> {
        self.clients.borrow().clone()
    }

    fn client(&self, id: u64) -> Option<ClientReport> {
        let clients = self.clients.borrow();
        clients.iter().find(|client| client.id == id).cloned()
    }

    fn kill_client(&self, id: u64) -> bool {
        self.order(format!("kill {id}"));
        let mut clients = self.clients.borrow_mut();
        let before = clients.len();
        clients.retain(|client| client.id != id);
        clients.len() < before
    }

    fn unblock_client(&self, id: u64, is_error: bool) -> bool {
        self.order(format!("unblock {id}, error: {is_error}"));
        let clients = self.clients.borrow();
        clients
            .iter()
            .any(|client| client.id == id && client.blocked)
    }

    fn pause_clients(&self, pause: Pause) {
        let writes = if pause.writes_only { " writes" } else { "" };
        self.order(format!("pause{writes} until {}", pause.until.0));
    }

    fn unpause_clients(&self) {
        self.order("unpause");
    }

    fn begin_snapshot(&self) -> bool {
        !self.snapshot_running.replace(true)
    }

    fn sleep(&self, duration: Duration) {
        self.order(format!("sleep {duration:?}"));
    }

    fn set_active_expire(&self, on: bool) {
        self.order(format!("active expire {on}"));
    }

    fn set_shortcut(&self, name: &[u8], on: bool) -> bool {
        self.order(format!("{} {on}", name.escape_ascii()));
        true
    }

    fn change_replication_id(&self) {
        self.order("change replication id");
    }

    fn purge_memory(&self) {
        self.order("purge");
    }

    fn allocator_report(&self) -> String {
        "allocator\n".into()
    }

    fn semantics(&self) -> u16 {
        self.semantics
    }

    fn cluster_view(&self) -> Arc<RedisClusterView> {
        self.cluster.borrow().clone()
    }

    /// Uses the key's length as its slot.
    fn slot_of(&self, key: &[u8]) -> u16 {
        key.len() as u16
    }

    fn subscribe(&self, session: &Session, topic: Topic, name: &[u8]) -> bool {
        let subscription = (session.id, topic, Arc::from(name));
        let mut all = self.subscriptions.borrow_mut();
        let is_new = !all.contains(&subscription);
        if is_new {
            all.push(subscription);
        }
        is_new
    }

    fn unsubscribe(&self, client: u64, topic: Topic, name: &[u8]) -> bool {
        let mut all = self.subscriptions.borrow_mut();
        let before = all.len();
        all.retain(|known| *known != (client, topic, Arc::from(name)));
        all.len() < before
    }

    fn unsubscribe_all(&self, client: u64) {
        let mut all = self.subscriptions.borrow_mut();
        all.retain(|known| known.0 != client);
    }

    fn subscriptions(&self, client: u64, topic: Topic) -> Vec<Arc<[u8]>> {
        let all = self.subscriptions.borrow();
        let its = all
            .iter()
            .filter(|known| (known.0, known.1) == (client, topic));
        its.map(|known| known.2.clone()).collect()
    }

    fn subscriber_speaks(&self, client: u64, proto: Proto) {
        self.order(format!("subscriber {client} speaks {proto:?}"));
    }

    fn track(&self, session: &Session) {
        let is_on = session.tracking.is_some();
        self.order(format!("client {} tracks: {is_on}", session.id));
    }

    fn publish(&self, reach: ClientReach, topic: Topic, channel: &[u8], message: &[u8]) -> u64 {
        let [channel, message] = [channel, message].map(String::from_utf8_lossy);
        self.order(format!("publish {message} to {topic:?} {channel}"));
        self.subscribers(reach, topic, channel.as_bytes())
    }

    /// Pretends that the other nodes have ten more subscribers.
    fn subscribers(&self, reach: ClientReach, topic: Topic, name: &[u8]) -> u64 {
        let all = self.subscriptions.borrow();
        let here = all
            .iter()
            .filter(|known| known.1 == topic && *known.2 == *name);
        here.count() as u64 + if reach == ClientReach::Cluster { 10 } else { 0 }
    }

    fn topics(&self, _: ClientReach, topic: Topic, pattern: Option<&[u8]>) -> Vec<Arc<[u8]>> {
        let all = self.subscriptions.borrow();
        let fits = |name: &[u8]| pattern.is_none_or(|pattern| matches(pattern, name));
        let its = all
            .iter()
            .filter(|known| known.1 == topic && fits(&known.2));
        its.map(|known| known.2.clone()).collect()
    }

    fn count_topics(&self, reach: ClientReach, topic: Topic) -> u64 {
        self.topics(reach, topic, None).len() as u64
    }

    fn followed(&self) -> Option<FollowedServer> {
        self.followed.clone()
    }

    fn abort_shutdown(&self) -> bool {
        false
    }
}

/// A connection to a fake node.
pub struct FakeConnection {
    pub host: FakeHost,
    pub session: Session,
}

impl Default for FakeConnection {
    fn default() -> Self {
        Self::new()
    }
}

impl FakeConnection {
    pub fn new() -> Self {
        Self::with_flags(&[])
    }

    /// Connects to a node that was started with these settings.
    pub fn with_flags(flags: &[(&str, &str)]) -> Self {
        let host = FakeHost::new(flags);
        let session = Session::new(7, "127.0.0.1:5000".into(), "127.0.0.1:6379".into(), true);
        host.clients.borrow_mut().push(ClientReport {
            id: 7,
            address: session.address.clone(),
            local_address: session.local_address.clone(),
            ..ClientReport::default()
        });
        Self { host, session }
    }

    /// Makes it a connection on the cluster port.
    pub fn on_cluster_port(mut self) -> Self {
        self.session.is_cluster = true;
        self
    }

    pub fn resp3(mut self) -> Self {
        self.session.proto = Proto::Resp3;
        self
    }

    /// Runs a command given as words separated by spaces, and returns the raw reply with CRLF shown as a space.
    pub fn run(&mut self, line: &str) -> String {
        self.run_args(line.split(' '))
    }

    pub fn run_args<I, A>(&mut self, args: I) -> String
    where
        I: IntoIterator<Item = A>,
        A: AsRef<[u8]>,
    {
        let args = OwnedArgs::new(args);
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, self.session.proto);
        if let Err(error) = self.dispatch(&args, &mut reply) {
            reply.rewind(0);
            error.write(&mut reply);
        }
        let text = String::from_utf8_lossy(&out).replace("\r\n", " ");
        text.trim_end_matches(' ').to_string()
    }

    fn dispatch(&mut self, args: &OwnedArgs, reply: &mut Reply) -> CommandResult {
        let args = args.as_args();
        let found = registry().resolve(&args).map_err(CommandError::new)?;
        if let Some(refusal) = gate::refusal(found.command, &self.session, &self.host) {
            return Err(refusal);
        }
        if let Some(refusal) = gate::denial(found, &args, &self.session, &self.host) {
            return Err(refusal);
        }
        if self.session.subscribed.is_any() {
            if let Some(refusal) = gate::subscriber_refusal(found, &self.session) {
                return Err(refusal);
            }
        }
        let call = Call {
            args,
            now: self.host.now(),
            seed: 1,
            database: self.session.database,
            proto: self.session.proto,
            semantics: Call::SEMANTICS_NEWEST,
        };
        match found.command.run {
            Run::Session(run) => {
                run(&mut self.session, &self.host, &call, reply)?;
                self.change_users(reply)
            }
            Run::Admin(run) => run(&self.host, &call, reply),
            _ => panic!("{} needs data", found.full_name),
        }
    }

    /// Completes a pending ACL SETUSER, as a node would.
    fn change_users(&mut self, reply: &mut Reply) -> CommandResult {
        let is_change = |pending: &mut Pending| matches!(pending, Pending::Users(_));
        if let Some(Pending::Users(args)) = self.session.pending.take_if(is_change) {
            let hashing = Hashing {
                kind: self.host.settings.live().acl_password_hash,
                seed: [1; 32],
            };
            let users = self.host.users();
            let words = users.without_passwords(&args.as_args(), &hashing)?;
            let change = users.change(&OwnedArgs::new(words).as_args(), &hashing)?;
            for (name, rules) in change.items {
                match rules {
                    Some(rules) => drop(self.host.users.insert(name, rules)),
                    None => drop(self.host.users.remove(&name)),
                }
            }
            reply.raw(&change.reply);
        }
        Ok(())
    }

    /// The calls that the node has received so far.
    pub fn orders(&self) -> Vec<String> {
        self.host.orders.borrow().clone()
    }
}
