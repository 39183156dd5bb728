//! The peer transport (`node::peer`) over the simulated network. Each worker has one link to every
//! other node for each channel. A link comes up after a handshake, and each side notices on its own
//! when it has failed.
//!
//! A Forward link delivers in order. When it fails, only a prefix of what was sent arrives, and
//! nothing arrives once its successor is up. Raft frames are sent as datagrams while their link is
//! up: Raft has to tolerate more than the transport promises.

use std::cell::RefCell;
use std::collections::VecDeque;

use bytes::Bytes;
use ringfort::node::peer::{Channel, Payload, PeerWorker, SendError};
use ringfort::node::testing::SimulatedLinks;
use ringfort_cluster::sim::Micros;
use ringfort_cluster::NodeId;

use crate::cluster::machine_of;
use crate::context::{Context, Event, MachineEvent, ProcessId};
use crate::plan::{MILLISECOND, SECOND};
use crate::system;

/// After this long TCP sends a lost segment again.
const RETRANSMIT_US: Micros = 60 * MILLISECOND;

/// What the transport tells a worker: the calls of `PeerHandler`.
#[derive(Debug)]
pub enum LinkEvent {
    Frame(PeerWorker, Channel, Bytes),
    /// With the number of the dialing node's workers.
    IncomingUp(PeerWorker, Channel, u16),
    IncomingDown(PeerWorker, Channel),
    Up(NodeId, Channel),
    Down(NodeId, Channel),
    NobodyListens(NodeId),
}

/// One TCP connection.
pub struct Link {
    pub from: PeerWorker,
    from_workers: u16,
    to: NodeId,
    channel: Channel,
    pub sender: LinkEnd,
    pub receiver: LinkEnd,
    /// With the time at which each is due. `None` is the handshake.
    in_flight: VecDeque<(Micros, Option<Bytes>)>,
    is_scheduled: bool,
    is_accepted: bool,
    /// Both ends will find it broken.
    is_reset: bool,
}

pub struct LinkEnd {
    pub process: ProcessId,
    is_closed: bool,
    silent_since: Option<Micros>,
    timeout_us: Micros,
}

/// The links of one worker.
pub struct WorkerLinks {
    process: ProcessId,
    me: PeerWorker,
    workers: u16,
    state: RefCell<LinksState>,
}

#[derive(Default)]
struct LinksState {
    peers: Vec<NodeId>,
    outgoing: Vec<Outgoing>,
    incoming: Vec<usize>,
    unsent: Vec<(usize, Bytes)>,
    /// With the time of the flush.
    flushed: Vec<(Micros, usize, Bytes)>,
}

struct Outgoing {
    to: (NodeId, Channel),
    link: usize,
    is_up: bool,
}

impl LinksState {
    fn link_if_up(&self, to: NodeId, channel: Channel) -> Option<usize> {
        let found = self.outgoing.iter().find(|it| it.to == (to, channel));
        found.filter(|it| it.is_up).map(|it| it.link)
    }
}

impl SimulatedLinks for WorkerLinks {
    fn set_peers(&self, wanted: &[(NodeId, String)]) {
        self.state.borrow_mut().peers = wanted.iter().map(|(node, _)| *node).collect();
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.state.borrow().peers.clone()
    }

    fn is_up(&self, to: NodeId, channel: Channel) -> bool {
        self.state.borrow().link_if_up(to, channel).is_some()
    }

    fn send(&self, to: NodeId, channel: Channel, frame: Payload) -> Result<(), SendError> {
        let mut state = self.state.borrow_mut();
        let link = state.link_if_up(to, channel).ok_or(SendError::Down)?;
        let frame = match frame {
            Payload::Short(bytes) => bytes.to_vec(),
            Payload::Pieces(pieces) => pieces.concat(),
        };
        state.unsent.push((link, frame.into()));
        Ok(())
    }

    fn flush(&self) {
        let state = &mut *self.state.borrow_mut();
        for (link, frame) in state.unsent.drain(..) {
            state.flushed.push((system::now(), link, frame));
        }
    }
}

impl WorkerLinks {
    pub fn new(process: ProcessId, me: PeerWorker, workers: u16) -> Self {
        Self {
            process,
            me,
            workers,
            state: RefCell::default(),
        }
    }

    /// Puts what the worker has flushed on the network.
    pub fn transmit(&self, context: &mut Context) {
        let flushed = std::mem::take(&mut self.state.borrow_mut().flushed);
        for (at, link, frame) in flushed {
            context.add_to_trace(frame.len() as u64);
            let Link {
                from, to, channel, ..
            } = context.links[link];
            match channel {
                Channel::Forward => context.enqueue(link, at, Some(frame)),
                Channel::Raft => context.send_datagram(at, self.process.machine, to, || {
                    let frame = frame.clone();
                    MachineEvent::RaftFrame { from, to, frame }
                }),
            }
        }
    }

    /// Closes links that have failed, and dials those that are missing. To be called every tick.
    pub fn maintain(&self, context: &mut Context) -> Vec<LinkEvent> {
        let (state, mut events) = (&mut *self.state.borrow_mut(), Vec::new());
        state.incoming.retain(|&link| {
            let has_failed = context.has_failed_at_receiver(link);
            if has_failed {
                events.push(context.close_at_receiver(link));
            }
            !has_failed
        });
        state.outgoing.retain(|&Outgoing { to, link, is_up }| {
            let has_failed = !state.peers.contains(&to.0) || context.has_failed_at_sender(link);
            if has_failed {
                context.close_at_sender(link);
                events.extend(is_up.then_some(LinkEvent::Down(to.0, to.1)));
            }
            !has_failed
        });
        if state.outgoing.len() < state.peers.len() * Channel::ALL.len() {
            self.dial(state, &mut events, context);
        }
        events
    }

    fn dial(&self, state: &mut LinksState, events: &mut Vec<LinkEvent>, context: &mut Context) {
        for &node in &state.peers {
            for channel in Channel::ALL {
                let to = (node, channel);
                let exists = state.outgoing.iter().any(|it| it.to == to);
                if exists || !context.connects(self.process.machine, machine_of(node)) {
                    continue;
                }
                match context.listeners[machine_of(node)] {
                    None => events.push(LinkEvent::NobodyListens(node)),
                    Some(listener) if listener.node != node => {}
                    Some(listener) => {
                        let link = context.links.len();
                        let ends = [self.process, listener.process];
                        let [sender, receiver] = ends.map(|process| LinkEnd {
                            process,
                            is_closed: false,
                            silent_since: None,
                            timeout_us: context.rng.between(200 * MILLISECOND, 3 * SECOND),
                        });
                        context.links.push(Link {
                            from: self.me,
                            from_workers: self.workers,
                            to: node,
                            channel,
                            sender,
                            receiver,
                            in_flight: VecDeque::new(),
                            is_scheduled: false,
                            is_accepted: false,
                            is_reset: false,
                        });
                        context.enqueue(link, system::now(), None);
                        let is_up = false;
                        state.outgoing.push(Outgoing { to, link, is_up });
                    }
                }
            }
        }
    }

    /// The receiver has accepted a link that this worker has dialed.
    pub fn accepted(&self, link: usize) -> Option<LinkEvent> {
        let mut state = self.state.borrow_mut();
        let outgoing = state.outgoing.iter_mut().find(|it| it.link == link)?;
        outgoing.is_up = true;
        Some(LinkEvent::Up(outgoing.to.0, outgoing.to.1))
    }

    /// Takes what is due on a link that ends at this worker.
    pub fn receive(&self, link: usize, context: &mut Context) -> Vec<LinkEvent> {
        let mut events = Vec::new();
        let Link { from, channel, .. } = context.links[link];
        for frame in context.take_due(link) {
            if let Some(frame) = frame {
                events.push(LinkEvent::Frame(from, channel, frame));
                continue;
            }
            // A new connection ends its predecessor.
            let incoming = &mut self.state.borrow_mut().incoming;
            let links = &context.links;
            let is_same = |it: &usize| (links[*it].from, links[*it].channel) == (from, channel);
            if let Some(at) = incoming.iter().position(is_same) {
                events.push(context.close_at_receiver(incoming.remove(at)));
            }
            incoming.push(link);
            context.links[link].is_accepted = true;
            events.push(LinkEvent::IncomingUp(
                from,
                channel,
                context.links[link].from_workers,
            ));
            let accepted = MachineEvent::LinkAccepted { link };
            let event = Event::Machine(machine_of(from.node), accepted);
            context.agenda.after(context.network.delay(), event);
        }
        events
    }

    /// The process has ended.
    pub fn close(&self, context: &mut Context) {
        self.transmit(context);
        for outgoing in &self.state.borrow().outgoing {
            context.close_at_sender(outgoing.link);
        }
    }
}

impl LinkEnd {
    fn has_timed_out(&mut self, now: Micros, is_connected: bool) -> bool {
        let since = self.silent_since.unwrap_or(now);
        self.silent_since = (!is_connected).then_some(since);
        !is_connected && now - since > self.timeout_us
    }
}

impl Context {
    /// Resets about half of the open links from and to a machine. False if that is none.
    pub fn reset_links(&mut self, machine: usize) -> bool {
        let mut has_reset = false;
        for link in &mut self.links {
            let ends = [&link.sender, &link.receiver];
            let is_open = ends.iter().all(|it| !it.is_closed);
            if is_open && ends.iter().any(|it| it.process.machine == machine) && self.rng.one_in(2)
            {
                (link.is_reset, has_reset) = (true, true);
            }
        }
        has_reset
    }

    fn enqueue(&mut self, link: usize, at: Micros, frame: Option<Bytes>) {
        let (from, to) = self.machines_of(link);
        let due = self.network.send(at, from, to)[0].unwrap_or(at + RETRANSMIT_US);
        if !self.links[link].sender.is_closed && !self.links[link].receiver.is_closed {
            self.links[link].in_flight.push_back((due, frame));
            self.schedule(link, due);
        }
    }

    fn schedule(&mut self, link: usize, at: Micros) {
        if !std::mem::replace(&mut self.links[link].is_scheduled, true) {
            let to = self.machines_of(link).1;
            let event = Event::Machine(to, MachineEvent::LinkData { link });
            self.agenda.at(at, event);
        }
    }

    fn take_due(&mut self, link: usize) -> Vec<Option<Bytes>> {
        let ((from, to), now) = (self.machines_of(link), self.now());
        self.links[link].is_scheduled = false;
        let in_flight = &mut self.links[link].in_flight;
        let (count, earliest) = match self.network.links.carries(now, from, to) {
            true => (in_flight.iter().take_while(|it| it.0 <= now).count(), now),
            false => (0, now + RETRANSMIT_US),
        };
        let due = in_flight.drain(..count).map(|(_, frame)| frame).collect();
        if let Some(&(next, _)) = in_flight.front() {
            self.schedule(link, next.max(earliest));
        }
        due
    }

    fn machines_of(&self, link: usize) -> (usize, usize) {
        let link = &self.links[link];
        (link.sender.process.machine, link.receiver.process.machine)
    }

    fn has_failed_at_sender(&mut self, link: usize) -> bool {
        let ((from, to), now) = (self.machines_of(link), self.now());
        let (is_connected, receiver) = (self.connects(from, to), &self.links[link].receiver);
        let is_reset = is_connected && (receiver.is_closed || !self.is_running(receiver.process));
        let breaks = self.rng.per_mille(self.network.settings.loss_per_mille / 8);
        let breaks = breaks || self.links[link].is_reset;
        is_reset || breaks || self.links[link].sender.has_timed_out(now, is_connected)
    }

    fn has_failed_at_receiver(&mut self, link: usize) -> bool {
        let ((from, to), now) = (self.machines_of(link), self.now());
        let is_connected = self.connects(from, to);
        let link = &mut self.links[link];
        let has_ended = is_connected && link.sender.is_closed && link.in_flight.is_empty();
        has_ended || link.is_reset || link.receiver.has_timed_out(now, is_connected)
    }

    fn close_at_sender(&mut self, link: usize) {
        let link = &mut self.links[link];
        link.sender.is_closed = true;
        let arrives = self.rng.index(link.in_flight.len() + 1);
        let arrives = if link.is_accepted { arrives } else { 0 };
        link.in_flight.truncate(arrives);
    }

    fn close_at_receiver(&mut self, link: usize) -> LinkEvent {
        let link = &mut self.links[link];
        link.receiver.is_closed = true;
        link.in_flight.clear();
        LinkEvent::IncomingDown(link.from, link.channel)
    }
}
