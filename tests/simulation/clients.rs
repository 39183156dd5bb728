//! The clients. They connect to random nodes, send real commands in pipelines, and record what
//! became of each: answered, certainly refused, or unknown. They never repeat a write.

mod asides;
mod commands;
mod connection;
mod databases;
mod expiry;
mod jobs;
mod ledger;
mod memcached;
mod monotonic;
mod once;
mod pipelines;
mod queues;
mod registers;
mod replies;
mod rude;
mod searches;
mod short_lived;
mod slot_maps;
pub mod slow_scripts;
mod swarm;
mod twins;
mod unchecked;
mod watches;

use std::collections::VecDeque;

use ringfort_cluster::sim::{Micros, SimRng};
use ringfort_cluster::{GroupId, GroupMap};

use crate::cluster::{
    CACHE_DATABASE, CLUSTER_PORT, CLUSTER_REPLICA_PORT, MEMCACHED_PORT, PLAIN_PORT,
};
use crate::context::{Context, Event};
use crate::mishaps::Departure;
use crate::network::{Owner, Received};
use crate::plan::{IDLE_PERIOD_US, MILLISECOND, SECOND};
use asides::Asides;
use connection::Connection;
use databases::{DatabaseCall, OwnDatabases};
use jobs::{JobCall, Jobs};
use ledger::{Ledger, LedgerCall};
use monotonic::MonotonicReads;
use pipelines::PipelineStep;
use queues::{QueueCall, Queues};
use registers::{RegisterCalls, Registers};
pub use replies::{encode, Outcome, Reply};
use rude::RudeClient;
use searches::{SearchCall, Searches};
use short_lived::{ShortLived, ShortLivedCall};
pub use slot_maps::own_slots;
use slot_maps::{SlotMapCall, SlotMapClient};
use slow_scripts::SlowScripts;
use swarm::SwarmStep;
pub use swarm::{contents, Swarm};
use twins::TwinsCall;
use watches::WatchCall;

/// How long a client waits for replies before it connects to another node.
const GIVE_UP_US: Micros = 2500 * MILLISECOND;
/// Requests that the counter's client has under way at most.
const COUNTER_PIPELINE_MAX: usize = 64;
/// The longest pause before a request that depends on the previous reply.
const FOLLOW_UP_US_MAX: Micros = 2 * MILLISECOND;

pub enum ClientEvent {
    /// The client sends its next requests.
    Next { client: usize },
    /// Unless the first `requests` requests of the socket are answered by now.
    GiveUp { socket: usize, requests: usize },
}

/// One command, the commands from MULTI to EXEC, or a pipeline. The last reply is the outcome.
struct Request {
    commands: Vec<Vec<String>>,
    call: Call,
}

/// Who records the outcome of a request.
enum Call {
    Registers(RegisterCalls),
    Listing(RegisterCalls),
    Ledger(LedgerCall),
    Queue(QueueCall),
    Twins(TwinsCall),
    Watch(WatchCall),
    Job(JobCall),
    Pipeline(Vec<PipelineStep>),
    Monotonic(MonotonicReads),
    /// With the number of the client among those of the swarm.
    Swarm(usize, Vec<SwarmStep>),
    Rescue,
    Search(SearchCall),
    Database(DatabaseCall),
    SlotMap(SlotMapCall),
    ShortLived(ShortLivedCall),
    /// With the number of the call.
    SlowScript(usize),
    Counter {
        is_increment: bool,
    },
    /// Checked only on the replicas.
    Unchecked,
}

impl Request {
    /// `line`: the words of one command, separated by spaces.
    fn new(line: &str, call: Call) -> Self {
        let commands = vec![words(line)];
        Self { commands, call }
    }

    /// Whether it has no effect until its last byte has arrived.
    fn is_atomic(&self) -> bool {
        let end = self.commands.iter().position(|it| it[0] == "EXEC");
        self.commands.len() == 1
            || self.commands[0][0] == "MULTI" && end == Some(self.commands.len() - 1)
    }
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(String::from).collect()
}

/// A hash tag that belongs to shard `number` modulo the number of shards.
fn tag_in_shard(shards: u16, number: usize) -> String {
    prefixed_tag_in_shard("t", shards, number)
}

/// Tags with different prefixes are in different slots, and so do not order a pipeline.
fn prefixed_tag_in_shard(prefix: &str, shards: u16, number: usize) -> String {
    let map = GroupMap::new(shards.into()).expect("a few shards");
    let wanted = GroupId((number % usize::from(shards)) as u32);
    let tags = (0..).map(|tag| format!("{prefix}{tag}"));
    let mut tags = tags.filter(|tag| map.group_of_key(tag.as_bytes()) == wanted);
    // A single shard stands in for all, with another slot for each.
    let tag = tags.nth(if shards == 1 { number } else { 0 });
    tag.expect("some tag fits")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Mixed,
    /// Mostly reads: a client that waits for a write at an isolated leader sees nothing stale.
    Reader,
    /// Increments and reads one key without waiting for replies.
    Counter,
    /// Uses the string keys through the memcached port.
    Memcached,
    /// Sends writes that must not be applied twice, always to this machine.
    OnceWriter(usize),
    Producer,
    Consumer,
    Cache,
    Watcher,
    /// Reads a key while it expires.
    ExpiryReader,
    /// Sends pipelines whose commands depend on their order.
    Pipeliner,
    /// Reads what the pipeliners increment.
    MonotonicReader,
    /// Writes documents and searches them.
    Searcher,
    /// Uses its own databases.
    Databases,
    /// Uses the cluster port, with a slot map that may be stale.
    ClusterClient,
    /// Calls scripts that are moved to their own thread.
    SlowScripter,
    /// Opens a connection for each request, and does not wait for the replies.
    Rude,
    /// Sends drawn commands on its own keys. With its number among these clients.
    Swarm(usize),
    /// Takes the jobs that pipeliners push to a queue, and looks for their data.
    JobTaker(usize),
    /// Pushes one element for a consumer that still waits at the end.
    FinalPush(usize),
    // These repeat their read until it succeeds.
    FinalKey(usize),
    FinalLedger(usize),
    FinalQueue(usize),
}

impl Role {
    fn blocks(self) -> bool {
        matches!(self, Self::Consumer | Self::JobTaker(_))
    }

    /// Whether it begins after the workloads have ended.
    fn is_final(self) -> bool {
        matches!(
            self,
            Self::FinalPush(_) | Self::FinalKey(_) | Self::FinalLedger(_) | Self::FinalQueue(_)
        )
    }
}

struct Client {
    role: Role,
    socket: Option<usize>,
    /// Its next request, which continues the last one on the same socket.
    follow_up: Option<Request>,
    is_done: bool,
}

pub struct Clients {
    rng: SimRng,
    /// Draws what is added to transactions, if the plan has that.
    asides_rng: Option<SimRng>,
    clients: Vec<Client>,
    /// By socket.
    connections: Vec<Connection>,
    registers: Registers,
    ledger: Option<Ledger>,
    queues: Queues,
    jobs: Jobs,
    short_lived: ShortLived,
    searches: Searches,
    databases: OwnDatabases,
    slot_maps: SlotMapClient,
    rude: RudeClient,
    pub slow_scripts: SlowScripts,
    pub swarm: Swarm,
    /// The hash tag of each shard.
    tags: Vec<String>,
    /// Numbers the keys and values that are used only once.
    last_number: u64,
    is_finishing: bool,
}

impl Clients {
    pub fn new(context: &mut Context) -> Self {
        let plan = context.plan.clone();
        let mut clients = Self {
            rng: context.rng.fork(),
            asides_rng: (plan.has_asides).then(|| SimRng::new(plan.seed ^ 0xA51DE)),
            clients: Vec::new(),
            connections: Vec::new(),
            registers: Registers::new(&plan),
            ledger: plan.has_transactions.then(|| Ledger::new(&plan)),
            queues: Queues::new(&plan),
            jobs: Jobs::new(&plan),
            short_lived: ShortLived::default(),
            searches: Searches::default(),
            databases: OwnDatabases::default(),
            slot_maps: SlotMapClient::default(),
            rude: RudeClient::default(),
            slow_scripts: SlowScripts::default(),
            swarm: Swarm::new(plan.swarm_clients, &mut SimRng::new(plan.seed ^ 0x5AA8)),
            tags: (0..plan.shards.into())
                .map(|it| tag_in_shard(plan.shards, it))
                .collect(),
            last_number: 0,
            is_finishing: false,
        };
        let writers = (0..plan.founders).filter(|_| plan.loses_quorums);
        if plan.loses_quorums {
            let keys = clients.tags.iter().map(|tag| once::key(tag));
            context.probe.state().oracle.written_once = keys.collect();
        }
        let roles = [Role::Mixed, Role::Reader]
            .into_iter()
            .cycle()
            .take(plan.clients);
        let roles = roles
            .chain(std::iter::repeat_n(Role::Memcached, plan.memcached_clients))
            .chain(writers.map(Role::OnceWriter))
            .chain(plan.has_counter.then_some(Role::Counter))
            .chain((plan.consumers > 0).then_some(Role::Producer))
            .chain(std::iter::repeat_n(Role::Consumer, plan.consumers))
            .chain(std::iter::repeat_n(
                Role::Watcher,
                plan.watchers * usize::from(plan.has_transactions),
            ))
            .chain(std::iter::repeat_n(Role::ExpiryReader, plan.expiry_readers))
            .chain(std::iter::repeat_n(Role::Pipeliner, plan.pipeliners))
            .chain((0..2).map(Role::JobTaker).filter(|_| plan.pipeliners > 0))
            .chain(plan.cache_policy.map(|_| Role::Cache))
            .chain(plan.has_monotonic_reader.then_some(Role::MonotonicReader))
            .chain((0..plan.swarm_clients).map(Role::Swarm))
            .chain(std::iter::repeat_n(Role::Searcher, plan.searchers))
            .chain(plan.has_databases.then_some(Role::Databases))
            .chain(plan.has_cluster_client.then_some(Role::ClusterClient))
            .chain(std::iter::repeat_n(Role::SlowScripter, plan.slow_scripters))
            .chain(plan.has_rude_client.then_some(Role::Rude));
        roles
            .filter(|_| !plan.is_scripted)
            .for_each(|role| clients.add(role, context));
        clients
    }

    fn add(&mut self, role: Role, context: &mut Context) {
        let client = self.clients.len();
        self.clients.push(Client {
            role,
            socket: None,
            follow_up: None,
            is_done: false,
        });
        self.think(client, context);
    }

    /// Ends the workloads, and reads everything once more.
    pub fn begin_final_reads(&mut self, context: &mut Context) {
        self.is_finishing = true;
        let ledger_reads = self.ledger.as_ref().map_or(0, Ledger::final_reads);
        let roles = (0..self.registers.count()).map(Role::FinalKey);
        let roles = roles
            .chain((0..ledger_reads).map(Role::FinalLedger))
            .chain((0..self.queues.count()).map(Role::FinalQueue));
        roles.for_each(|role| self.add(role, context));
    }

    pub fn handle(&mut self, event: ClientEvent, context: &mut Context) {
        match event {
            ClientEvent::Next { client } => self.next(client, context),
            ClientEvent::GiveUp { socket, requests } => {
                let connection = &self.connections[socket];
                if connection.answered >= requests || connection.pending.is_empty() {
                    return;
                }
                let is_consumer = self.clients[connection.client].role == Role::Consumer;
                self.connections[socket].end_wait(context);
                self.disconnect(socket, context);
                // Otherwise the socket stays open, and must still get its replies.
                if is_consumer || self.rng.one_in(2) {
                    context.close(self.connections[socket].id);
                    self.end_pending(socket, &Outcome::Unknown, context);
                }
            }
        }
    }

    pub fn receive(&mut self, socket: usize, received: Received, context: &mut Context) {
        match received {
            Received::Bytes(bytes) => {
                self.connections[socket].input.extend(bytes);
                self.take_replies(socket, context);
            }
            Received::Closed {
                is_refused,
                departure,
            } => {
                self.check_closed(socket, departure, context);
                self.connections[socket].unsent_bytes = departure.map_or(0, |it| it.unsent_bytes);
                let outcome = if is_refused {
                    Outcome::Refused
                } else {
                    Outcome::Unknown
                };
                self.disconnect(socket, context);
                self.end_pending(socket, &outcome, context);
            }
        }
    }

    /// A healthy node closes only connections that their clients have ended. A client that still
    /// reads gets the replies to its complete requests first, unless they block.
    fn check_closed(&self, socket: usize, departure: Option<Departure>, context: &mut Context) {
        let connection = &self.connections[socket];
        let is_unexpected = departure.is_none_or(|it| {
            it.still_reads
                && !connection.pending.is_empty()
                && !connection.is_next_cut(it.unsent_bytes)
                && !self.clients[connection.client].role.blocks()
        });
        if is_unexpected {
            context.check_has_failed(connection.machine, || "closes a connection".into());
        }
    }

    fn think(&mut self, client: usize, context: &mut Context) {
        let think_us = match self.clients[client].role {
            _ if self.clients[client].follow_up.is_some() => FOLLOW_UP_US_MAX,
            Role::JobTaker(_) | Role::ExpiryReader | Role::MonotonicReader => {
                context.plan.think_us / 4
            }
            Role::Counter | Role::ClusterClient => context.plan.think_us / 2,
            Role::OnceWriter(_) => 200 * MILLISECOND,
            // Consumers block only if they keep up with it.
            Role::Producer => context.plan.think_us * context.plan.producer_slowness,
            _ => context.plan.think_us,
        };
        let next = Event::Client(ClientEvent::Next { client });
        // Clients that kept giving up during a long pause would fill the histories with unknown outcomes.
        let is_frozen = context.now() >= context.frozen_from;
        let frozen_us = context.frozen_until.saturating_sub(context.now()) * u64::from(is_frozen);
        let pause_us = frozen_us + self.rng.below(think_us) + 1;
        let left_us = IDLE_PERIOD_US - (context.now() + pause_us) % IDLE_PERIOD_US;
        let rests = left_us <= context.plan.idle_us
            && context.now() + left_us < context.plan.calm_at
            && self.clients[client].follow_up.is_none();
        let rest_us = if rests {
            left_us + pause_us - frozen_us
        } else {
            0
        };
        context.agenda.after(pause_us + rest_us, next);
    }

    fn next(&mut self, client: usize, context: &mut Context) {
        let Client {
            role,
            socket,
            is_done,
            ..
        } = self.clients[client];
        if is_done || self.is_finishing && !role.is_final() {
            self.clients[client].is_done = true;
            return;
        }
        if role == Role::Rude {
            self.rude.visit(&self.tags, &mut self.rng, context);
            return self.think(client, context);
        }
        let waiting = socket.map_or(0, |socket| self.connections[socket].pending.len());
        let is_consuming = |it: &Client| it.role == Role::Consumer && !it.is_done;
        let must_wait = match role {
            Role::Counter => waiting >= COUNTER_PIPELINE_MAX,
            Role::FinalQueue(_) => self.clients.iter().any(is_consuming),
            _ => false,
        };
        if must_wait || role == Role::Counter {
            self.think(client, context);
        }
        if must_wait {
            return;
        }
        let follow_up = self.clients[client].follow_up.take();
        let mut requests: Vec<Request> =
            follow_up.filter(|_| socket.is_some()).into_iter().collect();
        let is_follow_up = !requests.is_empty();
        let socket = match socket {
            Some(socket) if waiting > 0 || is_follow_up || !self.rng.one_in(20) => socket,
            _ => {
                if let Some(socket) = socket {
                    context.close(self.connections[socket].id);
                }
                if role == Role::Cache {
                    requests.push(Request::new(
                        &format!("SELECT {CACHE_DATABASE}"),
                        Call::Unchecked,
                    ));
                }
                if matches!(role, Role::Swarm(number) if self.swarm.uses_resp3(number)) {
                    requests.push(Request::new("HELLO 3", Call::Unchecked));
                }
                self.connect(client, context)
            }
        };
        let count = match role {
            _ if is_follow_up => 0,
            Role::Mixed | Role::Reader | Role::Counter | Role::Producer | Role::Memcached => {
                [1, 1, 2, 3][self.rng.index(4)]
            }
            Role::Cache => 6,
            _ => 1,
        };
        requests.extend((0..count).map(|_| self.request(client, context)));
        self.send(socket, requests, context);
        // A consumer waits as long as it takes, but sometimes leaves.
        let timeout_us = match role {
            Role::Consumer if context.plan.consumers_never_leave => None,
            Role::Consumer => self.rng.one_in(12).then(|| self.rng.below(SECOND)),
            _ => Some(GIVE_UP_US),
        };
        if let Some(timeout_us) = timeout_us {
            let connection = &self.connections[socket];
            let requests = connection.answered + connection.pending.len();
            let give_up = Event::Client(ClientEvent::GiveUp { socket, requests });
            context.agenda.after(timeout_us, give_up);
        }
    }

    fn request(&mut self, client: usize, context: &Context) -> Request {
        let (rng, number, now) = (&mut self.rng, client as u32, context.now());
        self.last_number += 1;
        let (tags, unique) = (&self.tags[..], self.last_number);
        match (self.clients[client].role, &mut self.ledger) {
            (Role::Mixed | Role::Reader, Some(_)) if rng.one_in(6) => {
                twins::next(tags, unique, rng)
            }
            (Role::Mixed, Some(_)) if rng.one_in(8) => match rng.one_in(2) {
                true => expiry::rescue(tags, unique, rng),
                false => unchecked::across_groups(tags, rng),
            },
            (Role::Mixed | Role::Reader, Some(ledger)) if rng.one_in(2) => {
                ledger.next(number, now, rng)
            }
            // A write would stall it at a deposed leader, which is where stale reads come from.
            (Role::Reader, _) => self
                .registers
                .get(number, rng.index(self.registers.count()), now),
            (Role::Mixed, _) if !context.plan.evicts_at_maxmemory && rng.one_in(4) => {
                unchecked::on_any_type(rng)
            }
            (Role::Mixed, _) => self.registers.next(number, false, now, rng),
            (Role::Memcached, _) if rng.one_in(30) => self.registers.list(number, now),
            (Role::Memcached, _) => self.registers.next(number, true, now, rng),
            (Role::Counter, _) => {
                let is_increment = !rng.one_in(3);
                let line = if is_increment {
                    "INCR counter"
                } else {
                    "GET counter"
                };
                Request::new(line, Call::Counter { is_increment })
            }
            (Role::OnceWriter(_), _) => once::next(tags, unique, rng),
            (Role::Producer, _) => self.queues.push(rng.index(self.queues.count()), rng),
            (Role::Consumer, _) => self.queues.pop(rng),
            (Role::ExpiryReader, _) => self.short_lived.next(unique, context, rng),
            (Role::Cache, _) => unchecked::on_cache(&context.plan, rng),
            (Role::Watcher, ledger) => {
                let ledger = ledger.as_ref().expect("watchers use its accounts");
                watches::begin(ledger.two_accounts(rng), tags, unique, rng)
            }
            (Role::Pipeliner, _) if rng.one_in(2) => self.jobs.next(unique, rng),
            (Role::Pipeliner, _) => pipelines::next(tags, self.jobs.data_key(), unique, rng),
            (Role::JobTaker(queue), _) => self.jobs.take(queue),
            (Role::MonotonicReader, _) => monotonic::next(tags, rng),
            (Role::ClusterClient, _) => self.slot_maps.next(unique, rng),
            (Role::Databases, _) => self.databases.next(context.plan.flushes_all, unique, rng),
            // A change of the functions or the definitions fails while the meta group has no leader.
            (Role::Swarm(client), _) => {
                self.swarm
                    .next(client, !context.plan.has_single_failures, rng)
            }
            (Role::Searcher, _) => {
                self.searches
                    .next(number, tags, unique, !context.plan.has_single_failures, rng)
            }
            (Role::SlowScripter, _) => {
                self.slow_scripts
                    .next(tags, !context.plan.has_single_failures, rng)
            }
            (Role::Rude, _) => unreachable!("it has its own connections"),
            (Role::FinalPush(queue), _) => self.queues.push(queue, rng),
            (Role::FinalKey(key), _) => self.registers.get(number, key, now),
            (Role::FinalLedger(part), ledger) => ledger
                .as_mut()
                .expect("it has parts")
                .final_read(number, part, now),
            (Role::FinalQueue(queue), _) => self.queues.final_read(queue, now),
        }
    }

    fn connect(&mut self, client: usize, context: &mut Context) -> usize {
        let socket = self.connections.len();
        let machine = match self.clients[client].role {
            Role::OnceWriter(machine) => machine,
            _ => self.rng.index(context.plan.machines()),
        };
        let is_memcached = self.clients[client].role == Role::Memcached;
        let port = if is_memcached {
            MEMCACHED_PORT
        } else if self.clients[client].role == Role::ClusterClient {
            [CLUSTER_PORT, CLUSTER_REPLICA_PORT][usize::from(self.rng.one_in(4))]
        } else {
            PLAIN_PORT
        };
        self.connections.push(Connection {
            id: context.connect(machine, port, Some(Owner::Clients(socket))),
            is_memcached,
            machine,
            client,
            input: Vec::new(),
            pending: VecDeque::new(),
            replies: Vec::new(),
            asides: Asides::default(),
            answered: 0,
            request_ends: Vec::new(),
            unsent_bytes: 0,
            has_had_mishap: false,
            waits_since: None,
            counter: 0,
        });
        self.clients[client].socket = Some(socket);
        socket
    }

    /// The client of a socket goes on without it.
    fn disconnect(&mut self, socket: usize, context: &mut Context) {
        let Connection {
            client, pending, ..
        } = &self.connections[socket];
        let (client, was_waiting) = (*client, !pending.is_empty());
        let was_current = self.clients[client]
            .socket
            .take_if(|it| *it == socket)
            .is_some();
        if was_current && was_waiting && self.clients[client].role != Role::Counter {
            self.think(client, context);
        }
    }

    fn send(&mut self, socket: usize, requests: Vec<Request>, context: &mut Context) {
        let (connection, mut bytes) = (&mut self.connections[socket], Vec::new());
        let blocks = self.clients[connection.client].role.blocks();
        let written = connection.written_bytes();
        if connection.pending.is_empty() {
            connection.waits_since = (!blocks).then(|| context.now());
        }
        for request in requests {
            let (client, machine) = (connection.client, connection.machine);
            context.log(|| {
                format!("client {client}, socket {socket} to machine {machine}: {request}")
            });
            // The failure of any machine would delay a transaction that needs all groups or nodes.
            let may_need_all = !context.plan.has_single_failures;
            let rng = self
                .asides_rng
                .as_mut()
                .filter(|_| !blocks && !self.is_finishing);
            for words in &connection.asides.mix(&request.commands, rng, may_need_all) {
                match connection.is_memcached {
                    true => memcached::encode(words, &mut self.rng, &mut bytes),
                    false => encode(words, &mut bytes),
                }
            }
            connection.request_ends.push(written + bytes.len());
            connection
                .pending
                .push_back((request.commands.len(), request));
        }
        context.write(connection.id, bytes);
        connection.has_had_mishap |= context.mishaps.affects(connection.id);
        if connection.has_had_mishap {
            // The wait may be the client's own fault.
            connection.waits_since = None;
        }
    }

    fn take_replies(&mut self, socket: usize, context: &mut Context) {
        let input = std::mem::take(&mut self.connections[socket].input);
        let (mut rest, was_waiting) = (&input[..], !self.connections[socket].pending.is_empty());
        while let Some(reply) = self.connections[socket].take_reply(&mut rest) {
            self.connections[socket].end_wait(context);
            let Some(reply) = self.connections[socket].asides.unmix(reply, context) else {
                continue;
            };
            let Connection {
                pending, replies, ..
            } = &mut self.connections[socket];
            let Some((expected, _)) = pending.front_mut() else {
                return context.check(Err(format!(
                    "socket {socket} gets {reply:?} without a request"
                )));
            };
            *expected -= 1;
            replies.push(reply.clone());
            if *expected == 0 {
                let (_, request) = pending.pop_front().expect("it was just seen");
                let departure = context.mishaps.departure(self.connections[socket].id);
                let is_half_closed = departure.is_some_and(|it| it.still_reads);
                context.count("replies after a half-close", is_half_closed.into());
                self.end(socket, request, reply.into(), context);
            }
        }
        let connection = &mut self.connections[socket];
        connection.input = rest.to_vec();
        let (client, is_idle) = (connection.client, connection.pending.is_empty());
        let Client {
            role,
            socket: current,
            ..
        } = self.clients[client];
        if was_waiting && is_idle && current == Some(socket) && role != Role::Counter {
            self.think(client, context);
        }
    }

    fn end_pending(&mut self, socket: usize, outcome: &Outcome, context: &mut Context) {
        for (_, request) in std::mem::take(&mut self.connections[socket].pending) {
            let connection = &self.connections[socket];
            let is_void = connection.is_next_cut(connection.unsent_bytes) && request.is_atomic();
            context.count("cut requests checked", is_void.into());
            let outcome = if is_void { &Outcome::Refused } else { outcome };
            self.end(socket, request, outcome.clone(), context);
        }
    }

    fn end(&mut self, socket: usize, request: Request, outcome: Outcome, context: &mut Context) {
        context.log(|| {
            format!(
                "socket {socket}: {request} -> {:.200}",
                format!("{outcome:?}")
            )
        });
        let (connection, now) = (&mut self.connections[socket], context.now());
        connection.answered += 1;
        let replies = std::mem::take(&mut connection.replies);
        let client = &mut self.clients[connection.client];
        client.is_done |= match client.role {
            Role::FinalPush(_) => true,
            Role::FinalKey(_) | Role::FinalLedger(_) | Role::FinalQueue(_) => {
                matches!(outcome, Outcome::Answered(_))
            }
            _ => false,
        };
        context.count(outcome.name(), 1);
        if connection.is_memcached {
            context.count("memcached replies", replies.len() as u64);
        }
        if let Some(error) = replies.iter().find(|it| it.answered().is_none()) {
            context.check_has_failed(connection.machine, || {
                format!("answers {error:?} to {request}")
            });
        }
        let mut follow_up = None;
        let recorded = match &request.call {
            Call::Registers(calls) => self.registers.record(calls, &outcome, now),
            Call::Listing(calls) => {
                self.registers.record_listing(calls, &outcome, context);
                Ok(())
            }
            Call::Ledger(call) => {
                let ledger = self.ledger.as_mut().expect("it has made the request");
                ledger.record(*call, &outcome, context)
            }
            Call::Queue(call) => self.queues.record(call, &outcome, context),
            Call::Twins(call) => twins::record(*call, &outcome, context),
            Call::Watch(call) => {
                let next = watches::record(call, &replies, &outcome, &mut self.rng, context);
                next.map(|next| follow_up = next)
            }
            Call::Job(call) => {
                let next = self.jobs.record(*call, &replies, context);
                next.map(|next| follow_up = next)
            }
            Call::Pipeline(steps) => pipelines::record(steps, &replies, context),
            Call::Monotonic(reads) => monotonic::record(reads, &replies, context),
            Call::Swarm(client, steps) => self.swarm.record(*client, steps, &replies, context),
            Call::ShortLived(call) => self.short_lived.record(*call, &outcome, context),
            Call::SlowScript(call) => self.slow_scripts.record(*call, &outcome, context),
            Call::Search(call) => {
                self.searches
                    .record(call, request.commands.len(), &replies, context)
            }
            Call::Database(call) => {
                let next = self.databases.record(
                    call,
                    (request.commands.len(), &replies),
                    client.socket == Some(socket),
                    context,
                );
                next.map(|next| follow_up = next)
            }
            Call::SlotMap(call) if client.socket == Some(socket) => {
                self.slot_maps.record(call, socket, &outcome, context)
            }
            Call::SlotMap(_) => Ok(()),
            Call::Rescue => expiry::record(&replies, context),
            Call::Counter { is_increment } => {
                connection.record_counter(*is_increment, &outcome, context)
            }
            Call::Unchecked => Ok(()),
        };
        if client.socket == Some(socket) {
            client.follow_up = follow_up;
        }
        context.check(
            recorded.map_err(|problem| {
                format!("{problem}: {request} -> {:.400}", format!("{replies:?}"))
            }),
        );
    }

    /// The queues on which consumers wait without a timeout, with their keys.
    pub fn awaited_queues(&self) -> Vec<(usize, String)> {
        let pending = self.connections.iter().flat_map(|it| &it.pending);
        let awaited = pending.filter_map(|(_, request)| match &request.call {
            Call::Queue(QueueCall::Pop(queues)) if request.commands[0].ends_with(&["0".into()]) => {
                queues.last().copied()
            }
            _ => None,
        });
        awaited
            .map(|it| (it, self.queues.key(it).to_string()))
            .collect()
    }

    pub fn allow_reset(&mut self, now: Micros) {
        self.registers.allow_reset(now);
    }

    pub fn push_once(&mut self, queue: usize, context: &mut Context) {
        self.add(Role::FinalPush(queue), context);
    }

    /// What the clients still wait for.
    pub fn unanswered(&self) -> Option<String> {
        let mut connections = self.connections.iter().enumerate();
        let pending = connections.find_map(|(socket, connection)| {
            let (_, request) = connection.pending.front()?;
            Some(format!("{request} on socket {socket} has no reply"))
        });
        // The others send nothing more, however long they rest.
        let mut last = self.clients.iter().filter(|it| it.role.is_final());
        let busy = last.find(|client| !client.is_done);
        pending.or_else(|| busy.map(|client| format!("{:?} does not succeed", client.role)))
    }

    /// Checks the histories.
    pub fn check(&self, context: &mut Context) -> Result<(), String> {
        self.registers.check(context)?;
        self.queues.check()?;
        self.ledger.as_ref().map_or(Ok(()), Ledger::check)
    }
}

impl std::fmt::Display for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let lines: Vec<String> = self
            .commands
            .iter()
            .map(|it| format!("{:.160}", it.join(" ")))
            .collect();
        write!(f, "{:.600}", lines.join("; "))
    }
}
