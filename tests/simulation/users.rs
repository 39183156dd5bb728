//! The ACL workload: an operator changes users through any node while clients are logged in as
//! them. Each change grants a user one key and revokes the one before, so a command that passes
//! shows which version of the user the node has.

use std::collections::BTreeMap;

use ringfort_cluster::sim::{Micros, SimRng};
use ringfort_node::membership::lease::NO_LEASE;

use crate::clients::{encode, Outcome, Reply};
use crate::cluster::{machine_of, PLAIN_PORT};
use crate::context::{Context, Event};
use crate::kernel::SocketId;
use crate::network::{Firewall, Owner, Received};
use crate::plan::{MILLISECOND, SECOND, TICK_US};
use crate::simulation::Simulation;

/// Users that exist at a time.
const USERS: usize = 2;
const CLIENTS: usize = 4;
/// After this long the operator takes the outcome of a change for unknown.
const GIVE_UP_US: Micros = 6 * SECOND;
/// A node that has been in contact with the cluster for this long has its metadata lease.
const IN_CONTACT_US: Micros = 40 * TICK_US;

pub enum UsersEvent {
    OperatorActs,
    ClientActs(usize),
    /// The operator stops waiting for the reply on this socket.
    GiveUp(SocketId),
}

struct Connection {
    machine: usize,
    user: usize,
    input: Vec<u8>,
    awaited: Option<Awaited>,
}

/// The request whose reply comes next.
enum Awaited {
    Change,
    /// The AUTH before a command.
    Login(UserCommand),
    Command(UserCommand),
}

/// A GET of the key that one change has granted.
#[derive(Clone, Copy)]
struct UserCommand {
    user: usize,
    change: usize,
    sent: Micros,
}

/// What a node has made of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admission {
    Passed,
    Denied,
    LoginRefused,
    /// The node lacks its metadata lease.
    Unconfirmed,
}

struct Change {
    /// `None`: the user is deleted.
    key: Option<u64>,
    answered: Option<Micros>,
}

/// A name is not used again after a change whose outcome is unknown.
struct UserHistory {
    name: String,
    changes: Vec<Change>,
}

pub struct Users {
    rng: SimRng,
    histories: Vec<UserHistory>,
    /// Indexes into `histories`.
    current: [usize; USERS],
    is_changing: bool,
    changes: u64,
    /// The machine that each client uses.
    homes: [usize; CLIENTS],
    sockets: [Option<SocketId>; CLIENTS],
    connections: BTreeMap<SocketId, Connection>,
    /// By machine: when it was last down, paused or cut off, or the meta group had no leader.
    isolated_at: Vec<Micros>,
}

/// Such a node runs no command on data for any user. A serving node's CLUSTERDOWN is about a command that it has admitted.
fn is_from_starting_node(error: &str) -> bool {
    error.starts_with("LOADING")
        || error.starts_with("CLUSTERDOWN") && !error.ends_with("was not applied")
}

impl Users {
    pub fn new(context: &mut Context) -> Self {
        let actors = (0..CLIENTS).map(UsersEvent::ClientActs);
        for actor in actors
            .chain([UsersEvent::OperatorActs])
            .filter(|_| context.plan.has_users)
        {
            context.agenda.at(300 * MILLISECOND, Event::Users(actor));
        }
        let mut users = Self {
            rng: context.rng.fork(),
            histories: Vec::new(),
            current: [0; USERS],
            is_changing: false,
            sockets: [None; CLIENTS],
            connections: BTreeMap::new(),
            changes: 0,
            homes: [0; CLIENTS],
            isolated_at: vec![0; context.plan.machines()],
        };
        (0..USERS).for_each(|slot| users.begin_user(slot));
        users
    }

    fn begin_user(&mut self, slot: usize) {
        self.current[slot] = self.histories.len();
        self.histories.push(UserHistory {
            name: format!("user{}", self.histories.len()),
            changes: Vec::new(),
        });
    }

    fn send_change(&mut self, context: &mut Context) {
        self.changes += 1;
        let (number, user) = (self.changes, self.current[self.rng.index(USERS)]);
        let UserHistory { name, changes } = &mut self.histories[user];
        let exists = changes.last().is_some_and(|it| it.key.is_some());
        let key = (!exists || !self.rng.one_in(4)).then_some(number);
        changes.push(Change {
            key,
            answered: None,
        });
        self.is_changing = true;
        let line = match key {
            Some(key) => format!("ACL SETUSER {name} on nopass resetkeys ~granted{key} +get"),
            None => format!("ACL DELUSER {name}"),
        };
        let machine = self.rng.index(self.isolated_at.len());
        let socket = self.connect(machine, user, context);
        self.send(socket, &[line], Awaited::Change, context);
        context
            .agenda
            .after(GIVE_UP_US, Event::Users(UsersEvent::GiveUp(socket)));
    }

    fn end_change(&mut self, socket: SocketId, outcome: Outcome, context: &mut Context) {
        let Some(Connection { user, .. }) = self.disconnect(socket, context) else {
            return;
        };
        self.is_changing = false;
        let changes = &mut self.histories[user].changes;
        match outcome {
            Outcome::Refused => _ = changes.pop(),
            Outcome::Answered(Reply::Status(_) | Reply::Int(_)) => {
                changes.last_mut().expect("it is under way").answered = Some(context.now());
                context.count("changes of users", 1);
            }
            _ => {
                let slot = self.current.iter().position(|current| *current == user);
                self.begin_user(slot.expect("it is a current user"));
            }
        }
    }

    /// Uses the newest right of a user, or one that may have been revoked.
    fn next_command(&mut self, client: usize, sent: Micros) -> Option<UserCommand> {
        let user = self.current[self.rng.index(USERS)];
        let changes = &self.histories[user].changes;
        let is_granted = |it: &usize| changes[*it].key.and(changes[*it].answered).is_some();
        let granted: Vec<usize> = (0..changes.len()).filter(is_granted).collect();
        let newest = granted.len().checked_sub(1)?;
        let change = granted[newest - self.rng.index(newest.min(2) + 1)];
        if self.rng.one_in(6) {
            self.homes[client] = self.rng.index(self.isolated_at.len());
        }
        Some(UserCommand { user, change, sent })
    }

    fn send_command(&mut self, client: usize, command: UserCommand, context: &mut Context) {
        let (machine, user) = (self.homes[client], command.user);
        let UserHistory { name, changes } = &self.histories[user];
        let key = changes[command.change].key.expect("it was granted");
        let lines = [format!("AUTH {name} any"), format!("GET granted{key}")];
        if let Some(socket) = self.sockets[client] {
            let is_usable =
                |it: &Connection| (it.machine, it.user) == (machine, user) && it.awaited.is_none();
            if self.connections.get(&socket).is_some_and(is_usable) {
                return self.send(socket, &lines[1..], Awaited::Command(command), context);
            }
            self.disconnect(socket, context);
        }
        let socket = self.connect(machine, user, context);
        self.sockets[client] = Some(socket);
        self.send(socket, &lines, Awaited::Login(command), context);
    }

    fn connect(&mut self, machine: usize, user: usize, context: &mut Context) -> SocketId {
        let socket = context.connect(machine, PLAIN_PORT, Some(Owner::Users));
        let connection = Connection {
            machine,
            user,
            input: Vec::new(),
            awaited: None,
        };
        self.connections.insert(socket, connection);
        socket
    }

    fn disconnect(&mut self, socket: SocketId, context: &mut Context) -> Option<Connection> {
        context.close(socket);
        self.connections.remove(&socket)
    }

    fn send(
        &mut self,
        socket: SocketId,
        lines: &[String],
        awaited: Awaited,
        context: &mut Context,
    ) {
        let connection = self.connections.get_mut(&socket).expect("it is open");
        context.log(|| format!("{socket:?} to machine {}: {lines:?}", connection.machine));
        connection.awaited = Some(awaited);
        let mut bytes = Vec::new();
        for line in lines {
            encode(&Vec::from_iter(line.split(' ')), &mut bytes);
        }
        context.write(socket, bytes);
    }

    pub fn handle(&mut self, event: UsersEvent, context: &mut Context) {
        let now = context.now();
        let think_ms = match event {
            UsersEvent::GiveUp(socket) => {
                return self.end_change(socket, Outcome::Unknown, context)
            }
            // The cluster is to settle.
            _ if context.calm_since.is_some_and(|since| now > since + SECOND) => return,
            _ if now < context.frozen_until => (context.frozen_until - now) / MILLISECOND + 1,
            UsersEvent::OperatorActs => {
                if !self.is_changing {
                    self.send_change(context);
                }
                self.rng.between(15, 400)
            }
            UsersEvent::ClientActs(client) => {
                if let Some(command) = self.next_command(client, now) {
                    self.send_command(client, command, context);
                }
                self.rng.between(3, 120)
            }
        };
        context
            .agenda
            .after(think_ms * MILLISECOND, Event::Users(event));
    }

    pub fn receive(&mut self, socket: SocketId, received: Received, context: &mut Context) {
        let connection = self.connections.get_mut(&socket).expect("it is open");
        match (received, &connection.awaited) {
            (Received::Bytes(bytes), _) => connection.input.extend(bytes),
            (Received::Closed { is_refused, .. }, Some(Awaited::Change)) => {
                let outcome = if is_refused {
                    Outcome::Refused
                } else {
                    Outcome::Unknown
                };
                self.end_change(socket, outcome, context);
            }
            (Received::Closed { .. }, _) => _ = self.disconnect(socket, context),
        }
        while let Some(connection) = self.connections.get_mut(&socket) {
            let Some(reply) = Reply::take_from(&mut connection.input) else {
                return;
            };
            context.log(|| format!("{socket:?} -> {reply:?}"));
            let (machine, awaited) = (connection.machine, connection.awaited.take());
            let (command, admission) = match (awaited.expect("a request for each reply"), reply) {
                (Awaited::Change, reply) => return self.end_change(socket, reply.into(), context),
                (Awaited::Login(command), Reply::Status(_)) => {
                    connection.awaited = Some(Awaited::Command(command));
                    continue;
                }
                (Awaited::Login(command) | Awaited::Command(command), Reply::Error(text))
                    if text == NO_LEASE =>
                {
                    self.disconnect(socket, context);
                    (command, Admission::Unconfirmed)
                }
                // A new node cannot judge a login before it has found its cluster.
                (Awaited::Login(_), Reply::Error(text)) if text.starts_with("CLUSTERDOWN") => {
                    self.disconnect(socket, context);
                    return;
                }
                (Awaited::Login(command), _) => {
                    self.disconnect(socket, context);
                    (command, Admission::LoginRefused)
                }
                (Awaited::Command(command), Reply::Error(text)) if text.starts_with("NOPERM") => {
                    (command, Admission::Denied)
                }
                (Awaited::Command(_), Reply::Error(text)) if is_from_starting_node(&text) => {
                    continue
                }
                (Awaited::Command(command), _) => (command, Admission::Passed),
            };
            let has_passed = admission == Admission::Passed;
            context.count(if has_passed { "allowed" } else { "denied" }, 1);
            context.check(self.check(machine, command, admission));
        }
    }

    fn check(
        &self,
        machine: usize,
        command: UserCommand,
        admission: Admission,
    ) -> Result<(), String> {
        let UserCommand { user, change, sent } = command;
        let UserHistory { name, changes } = &self.histories[user];
        let later = &changes[change + 1..];
        let answered_before = |it: &Change| it.answered.filter(|at| *at < sent);
        let revoked_at = later.iter().find_map(answered_before);
        let holds = later.is_empty() && answered_before(&changes[change]).is_some();
        let has_passed = admission == Admission::Passed;
        let is_served = sent >= self.isolated_at[machine] + IN_CONTACT_US;
        let key = changes[change].key.expect("it was granted");
        let what = format!("GET granted{key} of {name} on machine {machine}");
        if let Some(revoked_at) = revoked_at.filter(|_| has_passed) {
            let since_ms = (sent - revoked_at) / MILLISECOND;
            return Err(format!(
                "{what} passed {since_ms} ms after its right was revoked"
            ));
        }
        match !has_passed && holds && (is_served || admission == Admission::Denied) {
            true => Err(format!(
                "{what} was refused ({admission:?}) although it was granted"
            )),
            false => Ok(()),
        }
    }
}

impl Simulation {
    /// Records whether a machine is in contact with the cluster. To be called every tick.
    pub fn tick_users(&mut self, machine: usize) {
        if !self.context.plan.has_users {
            return;
        }
        // If all nodes are down or starting, there are no voters, and every machine is isolated.
        let topology = self.newest_topology().unwrap_or_default();
        let voters = topology.meta.members.voters.iter();
        let voters = voters.filter_map(|id| topology.meta.node_of(*id));
        let voters: Vec<usize> = voters.map(machine_of).collect();
        let reaches_most = |from: usize| {
            voters.iter().filter(|to| self.reaches(from, **to)).count() * 2 > voters.len()
        };
        let leader = self
            .processes()
            .filter(|it| it.meta_leader.is_some())
            .map(|process| process.machine)
            .find(|&it| self.reaches(it, it) && reaches_most(it));
        let context = &self.context;
        let is_isolated = !reaches_most(machine)
            || !topology.nodes.contains_key(&self.nodes[machine].id())
            || context.network.settings.delay_us != context.plan.network.delay_us
            || leader.is_some_and(|leader| !self.reaches(machine, leader))
            || !self.reaches(machine, machine);
        if is_isolated || leader.is_none() {
            self.users.isolated_at[machine] = context.now();
        }
    }

    /// Whether a machine can talk to the process of another. A flapping partition counts as lasting, and a firewall as a
    /// partition, because a link may have broken.
    fn reaches(&self, from: usize, to: usize) -> bool {
        let mut links = self.context.network.links.clone();
        links.set(links.shape(), 0);
        let process = self.nodes[to].process.as_ref();
        let separates =
            |it: Firewall| from != to && it.machine.is_none_or(|it| it == from || it == to);
        process.is_some_and(|it| it.is_serving())
            && !self.context.traffic.firewall.is_some_and(separates)
            && !self.nodes[to].is_stalled(self.context.now())
            && links.carries(0, from, to)
            && links.carries(0, to, from)
    }
}
