//! The clients. They connect to random nodes, send real commands in pipelines, and record what
//! became of each: answered, certainly refused, or unknown. They never repeat a write.

mod asides;
mod commands;
mod connection;
mod databases;
mod expiry;
mod histories;
mod jobs;
mod ledger;
mod memcached;
mod monotonic;
mod once;
mod pipelines;
mod queues;
mod registers;
mod replies;
mod request;
mod roles;
mod rude;
mod schedule;
mod searches;
mod short_lived;
mod slot_maps;
pub mod slow_scripts;
mod swarm;
mod tags;
mod transport;
mod twins;
mod unchecked;
mod watches;
mod workloads;

use ringfort_cluster::sim::{Micros, SimRng};

use crate::context::Context;
pub use asides::meaningless_call;
use connection::Connection;
use queues::QueueCall;
pub use replies::{encode, Outcome, Reply};
use request::{words, Request};
use roles::Role;
use rude::RudeClient;
pub use slot_maps::own_slots;
pub use swarm::{contents, is_in_swarm, names};
use tags::{prefixed_tag_in_shard, tag_in_shard};
use workloads::{Call, Workloads};

pub enum ClientEvent {
    /// The client sends its next requests.
    Next { client: usize },
    /// Unless the first `requests` requests of the socket are answered by now.
    GiveUp { socket: usize, requests: usize },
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
    pub workloads: Workloads,
    rude: RudeClient,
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
            workloads: Workloads::new(&plan),
            rude: RudeClient::default(),
            is_finishing: false,
        };
        if plan.loses_quorums {
            let keys = clients.workloads.tags.iter().map(|tag| once::key(tag));
            context.probe.state().oracle.written_once = keys.collect();
        }
        for role in Role::all_of(&plan) {
            clients.add(role, context);
        }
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
        for role in self.workloads.final_readers() {
            self.add(role, context);
        }
    }

    pub fn handle(&mut self, event: ClientEvent, context: &mut Context) {
        match event {
            ClientEvent::Next { client } => self.next(client, context),
            ClientEvent::GiveUp { socket, requests } => self.give_up(socket, requests, context),
        }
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
            .map(|it| (it, self.workloads.queues.key(it).to_string()))
            .collect()
    }

    pub fn allow_reset(&mut self, now: Micros) {
        self.workloads.registers.allow_reset(now);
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
}
