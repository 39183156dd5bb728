//! Non-blocking TCP sockets. The simulator carries their segments, in order and exactly once.

use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};

use libc::{EAGAIN, ECONNREFUSED, ECONNRESET, EPIPE};
use ringfort_cluster::sim::Micros;

use super::files::File;
use super::{Errno, Kernel, Output};

const EPHEMERAL_PORTS: u16 = 32_768;

/// The two ends of a connection have adjacent numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SocketId(usize);

impl SocketId {
    pub fn peer(self) -> Self {
        Self(self.0 ^ 1)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Segment {
    Syn,
    SynAck,
    Data(Vec<u8>),
    Fin,
    Reset,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    New,
    Listening,
    Connecting,
    Established,
    Failed(Errno),
    Closed,
}

/// What a socket accepts, whatever its window.
#[derive(Clone, Copy, Debug)]
pub struct WriteLimit {
    pub bytes: usize,
    /// The write after those bytes finds the connection reset. Otherwise it finds the socket full.
    pub then_fails: bool,
}

/// How often a [`WriteLimit`] has taken effect.
#[derive(Clone, Copy, Default)]
pub struct LimitedWrites {
    pub short: u64,
    pub failed: u64,
}

#[derive(Clone)]
struct Socket {
    state: State,
    address: SocketAddrV4,
    input: VecDeque<u8>,
    /// Bytes that it has sent and its peer has not read.
    unread: usize,
    limit: Option<WriteLimit>,
    has_received_fin: bool,
    has_sent_fin: bool,
    /// When its last segment arrived.
    heard_at: Micros,
    /// Of a listener: the connections that it has not accepted.
    backlog: VecDeque<SocketId>,
}

#[derive(Default)]
pub(super) struct Sockets {
    all: Vec<Socket>,
    listeners: BTreeMap<SocketAddrV4, SocketId>,
    /// When the first host last got an answer to a keepalive from the second.
    answered_at: BTreeMap<(Ipv4Addr, Ipv4Addr), Micros>,
    limited_writes: LimitedWrites,
}

impl Socket {
    /// The bytes that the next write may send.
    fn room(&self, window_bytes: usize) -> usize {
        let room = window_bytes.saturating_sub(self.unread);
        self.limit.map_or(room, |it| room.min(it.bytes))
    }

    fn fails_next_write(&self) -> bool {
        self.limit.is_some_and(|it| it.bytes == 0 && it.then_fails)
    }
}

impl Kernel {
    pub fn new_socket(&mut self, host: Ipv4Addr) -> SocketId {
        let number = self.sockets.all.len();
        let socket = Socket {
            state: State::New,
            address: SocketAddrV4::new(host, EPHEMERAL_PORTS | (number / 2) as u16),
            input: VecDeque::new(),
            unread: 0,
            limit: None,
            has_received_fin: false,
            has_sent_fin: false,
            heard_at: 0,
            backlog: VecDeque::new(),
        };
        self.sockets.all.extend([socket.clone(), socket]);
        SocketId(number)
    }

    /// One end of a connection within a host.
    pub(super) fn new_socket_pair(&mut self, host: Ipv4Addr) -> SocketId {
        let id = self.new_socket(host);
        for end in [id, id.peer()] {
            self.socket(end).state = State::Established;
        }
        id
    }

    pub fn address_of(&self, id: SocketId) -> SocketAddrV4 {
        self.sockets.all[id.0].address
    }

    pub fn bind(&mut self, id: SocketId, port: u16) {
        self.socket(id).address.set_port(port);
    }

    pub fn listen(&mut self, id: SocketId) {
        self.socket(id).state = State::Listening;
        self.sockets.listeners.insert(self.address_of(id), id);
    }

    pub fn accept(&mut self, id: SocketId) -> Result<SocketId, Errno> {
        self.socket(id).backlog.pop_front().ok_or(EAGAIN)
    }

    pub fn connect(&mut self, id: SocketId, to: SocketAddrV4) {
        self.socket(id).state = State::Connecting;
        self.socket(id.peer()).address = to;
        self.transmit(id, Segment::Syn);
    }

    /// Sends as much as the window allows.
    pub(super) fn send(&mut self, id: SocketId, mut bytes: Vec<u8>) -> Result<usize, Errno> {
        let socket = &self.sockets.all[id.0];
        let (room, wanted) = (socket.room(self.settings.window_bytes), bytes.len());
        match socket.state {
            State::Failed(_) => return Err(EPIPE),
            _ if socket.has_sent_fin => return Err(EPIPE),
            State::Established if socket.fails_next_write() => {
                // A reset can arrive between two calls of a thread that does not block.
                self.sockets.limited_writes.failed += 1;
                self.deliver(id, Segment::Reset);
                self.transmit(id, Segment::Reset);
                return Err(ECONNRESET);
            }
            State::Established if room > 0 => bytes.truncate(room),
            _ => return Err(EAGAIN),
        }
        let sent = bytes.len();
        if let Some(limit) = &mut self.sockets.all[id.0].limit {
            limit.bytes -= sent;
            self.sockets.limited_writes.short += u64::from(limit.bytes == 0 && sent < wanted);
        }
        self.send_all(id, bytes);
        Ok(sent)
    }

    /// `None` lifts the limit.
    pub fn limit_writes(&mut self, id: SocketId, limit: Option<WriteLimit>) {
        if std::mem::replace(&mut self.socket(id).limit, limit).is_some() {
            self.notify(File::Socket(id));
        }
    }

    pub fn limited_writes(&self) -> LimitedWrites {
        self.sockets.limited_writes
    }

    /// For the simulator's own sockets, which buffer whatever cannot be sent yet.
    pub fn send_all(&mut self, id: SocketId, bytes: Vec<u8>) {
        self.socket(id).unread += bytes.len();
        self.transmit(id, Segment::Data(bytes));
    }

    /// Up to `count` bytes of the input, which is empty at its end.
    pub(super) fn peek(&mut self, id: SocketId, count: usize) -> Result<Vec<u8>, Errno> {
        let socket = self.socket(id);
        let input = socket.input.make_contiguous();
        match socket.state {
            _ if !input.is_empty() || socket.has_received_fin => {
                Ok(input[..count.min(input.len())].to_vec())
            }
            State::Failed(error) => Err(error),
            _ => Err(EAGAIN),
        }
    }

    /// As [`Kernel::peek`], and consumes the bytes.
    pub fn receive(&mut self, id: SocketId, count: usize) -> Result<Vec<u8>, Errno> {
        let bytes = self.peek(id, count)?;
        self.socket(id).input.drain(..bytes.len());
        let was_full = self.socket(id.peer()).unread >= self.settings.window_bytes;
        self.socket(id.peer()).unread -= bytes.len();
        if was_full {
            self.notify(File::Socket(id.peer()));
        }
        Ok(bytes)
    }

    pub fn shut_down_writes(&mut self, id: SocketId) {
        if !std::mem::replace(&mut self.socket(id).has_sent_fin, true) {
            self.transmit(id, Segment::Fin);
        }
    }

    pub fn close(&mut self, id: SocketId) {
        let socket = self.socket(id);
        let has_input = !std::mem::take(&mut socket.input).is_empty();
        match std::mem::replace(&mut socket.state, State::Closed) {
            State::Listening => {
                self.sockets.listeners.remove(&self.address_of(id));
                while let Ok(waiting) = self.accept(id) {
                    self.close(waiting);
                }
            }
            State::Established if has_input => self.transmit(id, Segment::Reset),
            State::Established | State::Connecting => self.shut_down_writes(id),
            State::New | State::Failed(_) | State::Closed => {}
        }
    }

    /// Closes a connection with a reset, as `SO_LINGER` of zero does.
    pub fn abort(&mut self, id: SocketId) {
        let state = std::mem::replace(&mut self.socket(id).state, State::Closed);
        if matches!(state, State::Established | State::Connecting) {
            self.transmit(id, Segment::Reset);
        }
    }

    /// A segment has arrived at a socket.
    pub fn deliver(&mut self, id: SocketId, segment: Segment) {
        let socket = &mut self.sockets.all[id.0];
        socket.heard_at = self.now;
        match (socket.state, segment) {
            (State::New, Segment::Syn) => return self.answer_syn(id),
            (State::Connecting, Segment::SynAck) => socket.state = State::Established,
            (State::Connecting, Segment::Reset) => socket.state = State::Failed(ECONNREFUSED),
            (State::Established, Segment::Reset) => socket.state = State::Failed(ECONNRESET),
            (State::Established, Segment::Data(bytes)) => socket.input.extend(&bytes),
            (State::Established, Segment::Fin) => socket.has_received_fin = true,
            (_, Segment::Reset | Segment::Fin) => return,
            _ => return self.transmit(id, Segment::Reset),
        }
        self.notify(File::Socket(id));
    }

    fn answer_syn(&mut self, id: SocketId) {
        let Some(&listener) = self.sockets.listeners.get(&self.address_of(id)) else {
            return self.transmit(id, Segment::Reset);
        };
        self.socket(id).state = State::Established;
        self.socket(listener).backlog.push_back(id);
        self.transmit(id, Segment::SynAck);
        self.notify(File::Socket(listener));
    }

    /// The open connections of a host.
    pub fn connections_of(&self, host: Ipv4Addr) -> Vec<SocketId> {
        let sockets = self.sockets.all.iter().zip(0..);
        let open = sockets.filter(|(it, _)| it.state == State::Established);
        let own = open.filter(|(it, _)| *it.address.ip() == host);
        own.map(|(_, number)| SocketId(number)).collect()
    }

    pub fn is_closed(&self, id: SocketId) -> bool {
        matches!(
            self.sockets.all[id.0].state,
            State::Closed | State::Failed(_)
        )
    }

    pub fn keepalive_answered(&mut self, from: Ipv4Addr, to: Ipv4Addr) {
        self.sockets.answered_at.insert((from, to), self.now);
    }

    /// For how long the peer's host has neither sent nor acknowledged anything.
    pub(super) fn silence_us(&self, id: SocketId) -> Micros {
        let hosts = (*self.address_of(id).ip(), *self.address_of(id.peer()).ip());
        let answered_at = self.sockets.answered_at.get(&hosts).copied();
        self.now()
            - answered_at
                .unwrap_or(0)
                .max(self.sockets.all[id.0].heard_at)
    }

    /// `SO_ERROR`.
    pub(super) fn error(&self, id: SocketId) -> Errno {
        match self.sockets.all[id.0].state {
            State::Failed(error) => error,
            _ => 0,
        }
    }

    /// The events that epoll reports.
    pub(super) fn readiness(&self, id: SocketId) -> u32 {
        use libc::{EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP};
        let socket = &self.sockets.all[id.0];
        let when = |holds: bool, events: i32| if holds { events as u32 } else { 0 };
        let has_room = socket.room(self.settings.window_bytes) > 0 || socket.fails_next_write();
        when(
            !socket.backlog.is_empty() || !socket.input.is_empty(),
            EPOLLIN,
        ) | when(socket.has_received_fin, EPOLLIN | EPOLLRDHUP)
            | when(socket.state == State::Established && has_room, EPOLLOUT)
            | when(
                self.error(id) != 0,
                EPOLLIN | EPOLLOUT | EPOLLERR | EPOLLHUP | EPOLLRDHUP,
            )
    }

    fn socket(&mut self, id: SocketId) -> &mut Socket {
        &mut self.sockets.all[id.0]
    }

    fn transmit(&mut self, from: SocketId, segment: Segment) {
        self.output.push(Output::Send(self.now(), from, segment));
    }
}
