//! A blocking connection that a fault may interrupt, and the text of its replies.

use std::fmt::Display;

use ringfort_cluster::sim::Micros;

use crate::clients::{encode, Reply};
use crate::kernel::SocketId;
use crate::network::Received;
use crate::plan::SECOND;
use crate::simulation::Simulation;

/// Longer than a node waits for a leader.
const GIVE_UP_US: Micros = 6 * SECOND;

/// The first words of what a connection receives without a request.
const PUSHES: [&str; 4] = ["message", "pmessage", "smessage", "tracking-redir-broken"];

/// Why a round ends early.
pub enum Stop {
    /// As a fault can cause it.
    Interrupted(String),
    /// The product has given a wrong result.
    Wrong(String),
}

impl Stop {
    pub fn during(self, what: &impl Display) -> Self {
        match self {
            Self::Interrupted(why) => Self::Interrupted(format!("{why}, during {what}")),
            Self::Wrong(problem) => Self::Wrong(format!("{problem}, during {what}")),
        }
    }
}

pub struct Link {
    socket: SocketId,
    input: Vec<u8>,
    pushes: Vec<Reply>,
    is_closed: bool,
}

impl Link {
    pub fn open(simulation: &mut Simulation, (machine, port): (usize, u16)) -> Self {
        let socket = simulation.context.connect(machine, port, None);
        (simulation.context).log(|| format!("{socket:?} to machine {machine}"));
        Self {
            socket,
            input: Vec::new(),
            pushes: Vec::new(),
            is_closed: false,
        }
    }

    pub fn send(&self, simulation: &mut Simulation, commands: &[Vec<Vec<u8>>]) {
        let mut bytes = Vec::new();
        commands.iter().for_each(|it| encode(it, &mut bytes));
        let lines = commands
            .iter()
            .map(|it| it.join(&b' ').escape_ascii().to_string());
        (simulation.context)
            .log(|| format!("{:?}: {}", self.socket, Vec::from_iter(lines).join("; ")));
        if !self.is_closed {
            simulation.context.write(self.socket, bytes);
        }
    }

    /// Waits for the next reply.
    pub fn receive(&mut self, simulation: &mut Simulation) -> Result<Reply, Stop> {
        let deadline = simulation.context.now() + GIVE_UP_US;
        loop {
            if let Some(reply) = self.poll(simulation) {
                return Ok(reply);
            } else if self.is_closed {
                return Err(Stop::Interrupted("a connection is closed".into()));
            } else if simulation.context.now() >= deadline || simulation.context.violation.is_some()
            {
                return Err(Stop::Interrupted("a reply is missing".into()));
            }
            simulation.step();
        }
    }

    /// The text of all that has arrived and was not received, and `closed` if that is so.
    pub fn heard(&mut self, simulation: &mut Simulation) -> String {
        let replies = Vec::from_iter(std::iter::from_fn(|| self.poll(simulation)));
        let texts = replies.iter().chain(&self.pushes).map(text_of);
        Vec::from_iter(texts.chain(self.is_closed.then(|| "closed".into()))).join(" ")
    }

    pub fn close(self, simulation: &mut Simulation) {
        if !self.is_closed {
            simulation.context.close(self.socket);
        }
    }

    fn poll(&mut self, simulation: &mut Simulation) -> Option<Reply> {
        loop {
            while let Some(reply) = Reply::take_from(&mut self.input) {
                let text = text_of(&reply);
                (simulation.context).log(|| format!("{:?} -> {text:.400}", self.socket));
                match PUSHES.contains(&text.split(' ').next().unwrap_or_default()) {
                    true => self.pushes.push(reply),
                    false => return Some(reply),
                }
            }
            if self.is_closed {
                return None;
            }
            match simulation.context.read(self.socket)? {
                Received::Bytes(bytes) => self.input.extend(bytes),
                Received::Closed { .. } => self.is_closed = true,
            }
        }
    }
}

pub fn words(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(Vec::from).collect()
}

/// The scalars of a reply, separated by spaces. Only a missing value shows the protocol: it is `nil` or `null`.
pub fn text_of(reply: &Reply) -> String {
    match reply {
        Reply::Status(text) | Reply::Text(text) => text.clone(),
        Reply::Error(text) => format!("-{text}"),
        Reply::Int(number) => number.to_string(),
        Reply::Nil => "nil".into(),
        Reply::Array(all) => Vec::from_iter(all.iter().map(text_of)).join(" "),
        Reply::Resp3('_', _) => "null".into(),
        Reply::Resp3(_, inner) => text_of(inner),
    }
}

/// The type of a reply in either protocol, or the text of an error.
pub fn shape_of(reply: &Reply) -> &str {
    match reply {
        Reply::Status(_) => "a status",
        Reply::Error(text) => text,
        Reply::Int(_) => "an integer",
        Reply::Text(_) => "a string",
        Reply::Nil => "nothing",
        Reply::Array(_) => "an array",
        Reply::Resp3(_, inner) => shape_of(inner),
    }
}
