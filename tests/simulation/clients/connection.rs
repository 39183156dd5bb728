//! A client's connection, and the checks that concern it alone.

use std::collections::VecDeque;

use ringfort_cluster::sim::Micros;

use super::asides::Asides;
use super::{memcached, replies, Outcome, Reply, Request};
use crate::context::Context;
use crate::kernel::SocketId;

pub(super) struct Connection {
    pub id: SocketId,
    pub is_memcached: bool,
    pub machine: usize,
    pub client: usize,
    pub input: Vec<u8>,
    /// Each with the number of replies that it still expects.
    pub pending: VecDeque<(usize, Request)>,
    /// The replies to the first of them so far.
    pub replies: Vec<Reply>,
    pub asides: Asides,
    pub answered: usize,
    /// For each request: the bytes that the client has written up to its end.
    pub request_ends: Vec<usize>,
    /// How many of those a mishap has kept from being sent, once the connection is closed.
    pub unsent_bytes: usize,
    pub has_had_mishap: bool,
    /// The client has closed it without waiting for its replies.
    pub is_abandoned: bool,
    /// Since when it waits for its next reply, unless its commands block.
    pub waits_since: Option<Micros>,
    /// The highest value of the counter that an increment has returned on this connection.
    pub counter: i64,
}

impl Connection {
    pub fn written_bytes(&self) -> usize {
        self.request_ends.last().copied().unwrap_or(0)
    }

    /// The machine that the client has left, if it has abandoned the connection.
    pub fn left_machine(&self) -> Option<usize> {
        self.is_abandoned.then_some(self.machine)
    }

    /// Whether the first unanswered request is incomplete without the last `unsent_bytes`.
    pub fn is_next_cut(&self, unsent_bytes: usize) -> bool {
        self.request_ends[self.answered] + unsent_bytes > self.written_bytes()
    }

    /// A reply has arrived, or the client gives up.
    pub fn end_wait(&mut self, context: &mut Context) {
        if let (Some(since), Some((_, request))) = (&mut self.waits_since, self.pending.front()) {
            context.check_wait(
                self.machine,
                std::mem::replace(since, context.now()),
                request,
            );
        }
    }

    pub fn take_reply(&self, input: &mut &[u8]) -> Option<Reply> {
        let command = self.pending.front().map_or("", |it| &it.1.commands[0][0]);
        match self.is_memcached {
            true => memcached::take_reply(command, input),
            false => Reply::take(input),
        }
    }

    /// The commands of one connection on one shard take effect in the order in which they were sent.
    pub fn record_counter(
        &mut self,
        is_increment: bool,
        outcome: &Outcome,
        context: &mut Context,
    ) -> Result<(), String> {
        let Outcome::Answered(reply) = outcome else {
            return Ok(());
        };
        let value = reply.number().ok_or(replies::UNEXPECTED)?;
        if value < self.counter + i64::from(is_increment) {
            let before = self.counter;
            return Err(format!(
                "a command has overtaken the INCR that returned {before}"
            ));
        }
        if is_increment {
            self.counter = value;
            context.count("increments in order", 1);
        }
        Ok(())
    }
}
