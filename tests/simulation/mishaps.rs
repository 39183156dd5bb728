//! Makes clients misbehave. A client stops at any byte of what it writes, and the node's socket may
//! accept only a part of the replies. A moment later the client resets the connection, exits,
//! half-closes it, or goes on. Knows no protocol.

use std::collections::BTreeMap;

use ringfort_cluster::sim::{Micros, SimRng};

use crate::context::{Context, Event};
use crate::kernel::{self, SocketId, WriteLimit};
use crate::network::{Owner, Received};

/// A client stands still for up to about a second: two to this power, in microseconds.
const PAUSE_BITS_MAX: u64 = 20;
/// The limit of a node's socket is below two to one of these powers. Most replies are short.
const LIMIT_BITS: [u64; 6] = [0, 3, 4, 6, 10, 17];

pub struct Mishaps {
    rng: SimRng,
    /// By the client's socket.
    current: BTreeMap<SocketId, Mishap>,
}

#[derive(Debug)]
struct Mishap {
    next: Step,
    /// What the client has written since it stopped.
    unsent: Vec<u8>,
    /// Of the node's socket.
    limit: Option<WriteLimit>,
}

/// What a client does after its pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Reset,
    /// Its process is killed. The node gets a FIN, and a reset once it sends more.
    Exit,
    HalfClose,
    /// It has half-closed the connection, and reads the remaining replies.
    Drain,
    Resume,
}

/// How a client has ended its own connection.
#[derive(Clone, Copy)]
pub struct Departure {
    /// The last bytes that its workload has written never reach the node.
    pub unsent_bytes: usize,
    pub still_reads: bool,
}

impl Mishaps {
    pub fn new(seed: u64) -> Self {
        Self {
            rng: SimRng::new(seed ^ 0x315A),
            current: BTreeMap::new(),
        }
    }

    pub fn affects(&self, socket: SocketId) -> bool {
        self.current.contains_key(&socket)
    }

    /// `None` unless the client is leaving, or has left.
    pub fn departure(&self, socket: SocketId) -> Option<Departure> {
        let mishap = self.current.get(&socket)?;
        (mishap.next != Step::Resume).then_some(Departure {
            unsent_bytes: mishap.unsent.len(),
            still_reads: mishap.next == Step::Drain,
        })
    }

    /// The client closes its socket. Returns whether that resets the connection, as it does if
    /// replies are unread.
    pub fn forget(&mut self, socket: SocketId) -> bool {
        let mishap = self.current.remove(&socket);
        mishap.is_some_and(|it| it.next == Step::Reset || it.limit.is_some())
    }

    /// Moves the bytes after the cut from `bytes` to the mishap. Also returns the client's pause.
    fn draw(&mut self, bytes: &mut Vec<u8>) -> (Mishap, Micros) {
        let (pause_us, rng) = (self.draw_pause(), &mut self.rng);
        if rng.one_in(5) {
            // It sends everything and resets at once, which the draws below rarely combine.
            let (next, unsent, limit) = (Step::Reset, Vec::new(), None);
            return (
                Mishap {
                    next,
                    unsent,
                    limit,
                },
                0,
            );
        }
        let next = [Step::Reset, Step::Exit, Step::HalfClose, Step::Resume][rng.index(4)];
        let sent = match rng.one_in(3) {
            true => rng.index(bytes.len()),
            false => bytes.len(),
        };
        let bits = LIMIT_BITS[rng.index(LIMIT_BITS.len())];
        let limit = WriteLimit {
            bytes: rng.index(1 << bits),
            then_fails: next == Step::Reset && rng.one_in(2),
        };
        let mishap = Mishap {
            next,
            unsent: bytes.split_off(sent),
            limit: rng.one_in(2).then_some(limit),
        };
        (mishap, pause_us)
    }

    /// Without a pause, the node often finds the requests and the end of the connection together.
    fn draw_pause(&mut self) -> Micros {
        let bits = self.rng.between(10, PAUSE_BITS_MAX);
        self.rng.below(1 << bits) * u64::from(!self.rng.one_in(4))
    }
}

impl Context {
    /// Removes from a client's write what a mishap keeps from being sent now.
    pub fn withhold(&mut self, socket: SocketId, bytes: &mut Vec<u8>) {
        if let Some(mishap) = self.mishaps.current.get_mut(&socket) {
            return mishap.unsent.append(bytes);
        }
        let one_in = match self.owner_of(socket) {
            Some(Owner::Rude) => Some(1),
            Some(_) if !self.is_calm() => self.plan.writes_per_mishap,
            _ => None,
        };
        if one_in.is_some_and(|it| self.mishaps.rng.one_in(it)) {
            let (mishap, pause_us) = self.mishaps.draw(bytes);
            let (next, limit, unsent) = (mishap.next, mishap.limit, mishap.unsent.len());
            self.log(|| format!("{socket:?} withholds {unsent} bytes, {limit:?}, then {next:?}"));
            self.count("requests cut", (unsent > 0).into());
            kernel::with(|it| it.limit_writes(socket.peer(), limit));
            self.mishaps.current.insert(socket, mishap);
            self.agenda.after(pause_us, Event::Mishap(socket));
        }
    }

    /// Takes the next step of a mishap. If that closes the socket, returns what its workload is told.
    pub fn continue_mishap(&mut self, socket: SocketId) -> Option<Received> {
        let next = self.mishaps.current.get(&socket)?.next;
        self.log(|| format!("{socket:?}: {next:?}"));
        let mishap = self.mishaps.current.get_mut(&socket)?;
        match next {
            Step::Reset => return Some(self.leave(socket, "client resets")),
            Step::Exit => return Some(self.leave(socket, "client exits")),
            Step::HalfClose => {
                mishap.next = Step::Drain;
                kernel::with(|it| it.shut_down_writes(socket));
                self.count("client half-closes", 1);
                let pause_us = self.mishaps.draw_pause();
                self.agenda.after(pause_us, Event::Mishap(socket));
            }
            Step::Drain => kernel::with(|it| it.limit_writes(socket.peer(), None)),
            Step::Resume => {
                let unsent = self.mishaps.current.remove(&socket)?.unsent;
                kernel::with(|it| it.limit_writes(socket.peer(), None));
                self.count("client stalls", 1);
                self.write(socket, unsent);
            }
        }
        None
    }

    fn leave(&mut self, socket: SocketId, counted_as: &'static str) -> Received {
        let departure = self.mishaps.departure(socket);
        self.count(counted_as, 1);
        self.close(socket);
        Received::Closed {
            is_refused: false,
            departure,
        }
    }
}
