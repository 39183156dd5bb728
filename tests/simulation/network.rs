//! Carries TCP segments between hosts. Each direction of a connection delivers in order, so a lost or
//! late segment delays those after it. Partitions separate nodes; clients reach all of them.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddrV4;

use ringfort_cluster::sim::Micros;

use crate::cluster::{host_of, machine_at, CLIENT_HOST};
use crate::context::{Context, Event};
use crate::kernel::{self, Segment, SocketId};
use crate::mishaps::Departure;
use crate::oracle::hash;
use crate::plan::MILLISECOND;

/// After this long TCP sends a lost segment again.
const RETRANSMIT_US: Micros = 60 * MILLISECOND;
/// One write in this many arrives in two parts.
const WRITES_PER_SPLIT: u64 = 12;
/// A bad network affects one segment in this many. More would stall every connection for good.
const SEGMENTS_PER_FAULT: u64 = 6;

/// What the traffic between nodes is searched for, to show that the workloads reach each part of the
/// protocols. The last is the start of a reply to RF.LOCK without values.
const COUNTED: [(&str, &str); 9] = [
    ("RF.LZ", "compressed writes"),
    ("SETTLE", "sessions settled"),
    ("RF.READ", "reads logged"),
    ("RF.ANCHOR", "reads anchored"),
    ("RF.COMMIT", "RF.COMMIT sent"),
    ("RF.STAGE", "RF.STAGE sent"),
    ("RF.RESOLVE", "RF.RESOLVE sent"),
    ("RF.DELEGATE", "RF.DELEGATE sent"),
    ("*2\r\n$0\r\n\r\n$", "values omitted"),
];

/// The workload that reads a client's socket.
#[derive(Clone, Copy)]
pub enum Owner {
    /// With the number of the connection.
    Clients(usize),
    Users,
    /// With the number of the client.
    Subscribers(usize),
    /// A client of `clients/rude.rs`, which ignores its replies.
    Rude,
}

/// What has arrived at a client's socket.
pub enum Received {
    Bytes(Vec<u8>),
    /// `is_refused`: no process has accepted the connection.
    Closed {
        is_refused: bool,
        /// Set if the client itself has ended it.
        departure: Option<Departure>,
    },
}

/// Blocks new connections between nodes.
#[derive(Clone, Copy)]
pub struct Firewall {
    /// `None`: of all machines.
    pub machine: Option<usize>,
    /// Otherwise it drops their packets.
    pub refuses: bool,
}

#[derive(Default)]
pub struct Traffic {
    pub firewall: Option<Firewall>,
    /// The segments of each sender, with their arrival times.
    in_flight: BTreeMap<SocketId, VecDeque<(Micros, Segment)>>,
    owners: BTreeMap<SocketId, Owner>,
}

impl Traffic {
    /// When the last segment that is on its way will arrive.
    pub fn last_arrival(&self) -> Micros {
        let all = self.in_flight.values().flatten();
        all.map(|it| it.0).max().unwrap_or(0)
    }
}

impl Context {
    /// Opens a client's connection. It can be written to at once.
    pub fn connect(&mut self, machine: usize, port: u16, owner: Option<Owner>) -> SocketId {
        let socket = kernel::with(|it| it.new_socket(CLIENT_HOST));
        kernel::with(|it| it.connect(socket, SocketAddrV4::new(host_of(machine), port)));
        self.traffic.owners.extend(owner.map(|it| (socket, it)));
        socket
    }

    /// A workload's write may have a mishap.
    pub fn write(&mut self, socket: SocketId, mut bytes: Vec<u8>) {
        self.withhold(socket, &mut bytes);
        if !bytes.is_empty() {
            kernel::with(|it| it.send_all(socket, bytes));
        }
    }

    pub fn read(&mut self, socket: SocketId) -> Option<Received> {
        match kernel::with(|it| it.receive(socket, usize::MAX)) {
            Ok(bytes) if !bytes.is_empty() => Some(Received::Bytes(bytes)),
            Err(libc::EAGAIN) => None,
            end => {
                let departure = self.mishaps.departure(socket);
                self.close(socket);
                Some(Received::Closed {
                    is_refused: end == Err(libc::ECONNREFUSED),
                    departure,
                })
            }
        }
    }

    pub fn close(&mut self, socket: SocketId) {
        self.traffic.owners.remove(&socket);
        match self.mishaps.forget(socket) {
            true => kernel::with(|it| it.abort(socket)),
            false => kernel::with(|it| it.close(socket)),
        }
    }

    pub fn owner_of(&self, socket: SocketId) -> Option<Owner> {
        self.traffic.owners.get(&socket).copied()
    }

    /// Whether packets get through in both directions.
    pub fn connects(&self, one: usize, other: usize) -> bool {
        self.carries(one, other) && self.carries(other, one)
    }

    fn carries(&self, from: usize, to: usize) -> bool {
        !self.is_off[from] && !self.is_off[to] && self.network.links.carries(self.now(), from, to)
    }

    /// Puts a segment on its way.
    pub fn transmit(&mut self, at: Micros, from: SocketId, mut segment: Segment) {
        if let Segment::Data(bytes) = &mut segment {
            match machines_of(from) {
                Some((here, there)) => {
                    if self.logs_packets {
                        let bytes = bytes.escape_ascii();
                        self.log(|| format!("machine {here} to {there}: {bytes}"));
                    }
                    self.count_patterns(bytes)
                }
                None => self.add_to_trace(hash(bytes)),
            }
            if bytes.len() > 1 && self.rng.one_in(WRITES_PER_SPLIT) {
                let first = bytes.drain(..1 + self.rng.index(bytes.len() - 1)).collect();
                self.enqueue(at, from, Segment::Data(first));
            }
        }
        self.enqueue(at, from, segment);
    }

    fn enqueue(&mut self, at: Micros, from: SocketId, segment: Segment) {
        let due = match machines_of(from) {
            Some((here, there)) if here == there => at,
            Some((here, there)) if !self.carries(here, there) => at + RETRANSMIT_US,
            Some((here, there)) if self.rng.one_in(SEGMENTS_PER_FAULT) => {
                match self.network.send(at, here, there)[0] {
                    Some(arrival) => arrival,
                    None if self.rng.one_in(8) => return self.reset(from),
                    None => at + RETRANSMIT_US,
                }
            }
            _ => at + self.network.delay(),
        };
        let queue = self.traffic.in_flight.entry(from).or_default();
        if queue.is_empty() {
            self.agenda.at(due, Event::Deliver(from));
        }
        queue.push_back((due, segment));
    }

    /// Delivers a sender's segments whose arrival time has passed.
    pub fn deliver(&mut self, from: SocketId) {
        let mut queue = self.traffic.in_flight.remove(&from).unwrap_or_default();
        let mut next_at = self.now();
        let is_dialing = queue.front().is_some_and(|it| it.1 == Segment::Syn);
        let blocks = |it: &Firewall| {
            let ends = machines_of(from).filter(|(here, there)| is_dialing && here != there);
            ends.is_some_and(|(here, there)| it.machine.is_none_or(|it| it == here || it == there))
        };
        let firewall = self.traffic.firewall.filter(blocks);
        if firewall.is_none()
            && machines_of(from).is_none_or(|(here, there)| self.carries(here, there))
        {
            let count = queue.iter().take_while(|it| it.0 <= next_at).count();
            for (_, segment) in queue.drain(..count) {
                kernel::with(|it| it.deliver(from.peer(), segment));
            }
        } else {
            next_at += RETRANSMIT_US;
            let refuses = firewall.map_or(self.plan.refuses_when_cut, |it| it.refuses);
            let is_closed = kernel::with(|it| it.is_closed(from));
            if is_dialing && (is_closed || refuses) {
                return kernel::with(|it| it.deliver(from, Segment::Reset));
            }
            // The data of a closed socket is retransmitted for a while, and may arrive very late.
            if is_closed && self.rng.one_in(40) {
                queue = [(next_at, Segment::Reset)].into();
            }
        }
        if let Some(&(due, _)) = queue.front() {
            self.agenda.at(due.max(next_at), Event::Deliver(from));
            self.traffic.in_flight.insert(from, queue);
        }
    }

    /// Resets about half of a machine's connections to other nodes. False if that is none.
    pub fn reset_links(&mut self, machine: usize) -> bool {
        let mut sockets = kernel::with(|it| it.connections_of(host_of(machine)));
        sockets.retain(|it| machines_of(*it).is_some_and(|(a, b)| a != b) && self.rng.one_in(2));
        sockets.iter().for_each(|socket| self.reset(*socket));
        !sockets.is_empty()
    }

    /// Each end gets a part of what is on its way, and then a reset.
    fn reset(&mut self, socket: SocketId) {
        for from in [socket, socket.peer()] {
            let due = self.now() + self.rng.below(50 * MILLISECOND);
            let queue = self.traffic.in_flight.entry(from).or_default();
            if queue.is_empty() {
                self.agenda.at(due, Event::Deliver(from));
            }
            queue.truncate(self.rng.index(queue.len() + 1));
            queue.push_back((due, Segment::Reset));
        }
    }

    /// To be called every tick.
    pub fn answer_keepalives(&self) {
        for from in 0..self.plan.machines() {
            for to in (0..self.plan.machines()).filter(|to| self.connects(from, *to)) {
                kernel::with(|it| it.keepalive_answered(host_of(from), host_of(to)));
            }
        }
    }

    fn count_patterns(&mut self, bytes: &[u8]) {
        self.add_to_trace(bytes.len() as u64);
        for (pattern, name) in COUNTED {
            // Once per run is enough, and searching is slow.
            if !self.totals.contains_key(name)
                && memchr::memmem::find(bytes, pattern.as_bytes()).is_some()
            {
                self.count(name, 1);
            }
        }
    }
}

/// The machines at the two ends, unless one end is a client.
fn machines_of(from: SocketId) -> Option<(usize, usize)> {
    let machine = |socket| machine_at(*kernel::with(|it| it.address_of(socket)).ip());
    machine(from).zip(machine(from.peer()))
}
