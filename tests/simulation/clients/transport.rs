//! Writes requests to the clients' sockets, and matches replies and closed connections to them.

use std::collections::VecDeque;

use super::asides::Asides;
use super::connection::Connection;
use super::roles::Role;
use super::workloads::Ended;
use super::{encode, memcached, Client, Clients, Outcome, Request};
use crate::cluster::{CLUSTER_PORT, CLUSTER_REPLICA_PORT, MEMCACHED_PORT, PLAIN_PORT};
use crate::context::Context;
use crate::mishaps::Departure;
use crate::network::{Owner, Received};

impl Clients {
    pub(super) fn connect(&mut self, client: usize, context: &mut Context) -> usize {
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
            is_abandoned: false,
            waits_since: None,
            counter: 0,
        });
        self.clients[client].socket = Some(socket);
        socket
    }

    pub(super) fn send(&mut self, socket: usize, requests: Vec<Request>, context: &mut Context) {
        let (connection, mut bytes) = (&mut self.connections[socket], Vec::new());
        let blocks = self.clients[connection.client].role.blocks();
        // Most added commands would be redirected or refused at the cluster port.
        let has_asides = !blocks && self.clients[connection.client].role != Role::ClusterClient;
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
                .filter(|_| has_asides && !self.is_finishing);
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

    /// Unless the first `requests` requests of the socket are answered by now.
    pub(super) fn give_up(&mut self, socket: usize, requests: usize, context: &mut Context) {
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
            self.connections[socket].is_abandoned = true;
            self.end_pending(socket, &Outcome::Unknown, context);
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
        let connection = &mut self.connections[socket];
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
        let is_current = client.socket == Some(socket);
        let ended = Ended {
            outcome: &outcome,
            replies: &replies,
            socket,
            is_current,
        };
        match (self.workloads).record(&request, ended, connection, &mut self.rng, context) {
            Ok(follow_up) if is_current => client.follow_up = follow_up,
            Ok(_) => {}
            Err(problem) => {
                let replies = format!("{replies:?}");
                context.check(Err(format!("{problem}: {request} -> {replies:.400}")));
            }
        }
    }
}
