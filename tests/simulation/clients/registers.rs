//! Commands on a few string keys. The history of each key must be linearizable.

use std::rc::Rc;

use ringfort_cluster::sim::history::CallId;
use ringfort_cluster::sim::{
    check, History, HistoryVerdict, Micros, Operation, Register, RegisterCommand, RegisterReply,
    SimRng,
};

use super::replies::{Outcome, Reply, UNEXPECTED};
use super::{tag_in_shard, Call, Request};
use crate::context::Context;
use crate::plan::Plan;

/// The keys of a request, each with its call. MSET and MGET have several.
pub type RegisterCalls = Vec<(usize, CallId)>;

pub struct Registers {
    keys: Vec<String>,
    histories: Vec<History<RegisterCommand, RegisterReply>>,
    /// Every write has a value of its own.
    values: u64,
}

impl Registers {
    pub fn new(plan: &Plan) -> Self {
        let numbers = 0..plan.keys.max(plan.shards.into());
        let key = |number| format!("key{number}{{{}}}", tag_in_shard(plan.shards, number));
        Self {
            histories: numbers.clone().map(|_| History::default()).collect(),
            keys: numbers.map(key).collect(),
            values: 0,
        }
    }

    pub fn count(&self) -> usize {
        self.keys.len()
    }

    pub fn get(&mut self, client: u32, key: usize, now: Micros) -> Request {
        self.request(client, "GET", &[key], RegisterCommand::Get, now)
    }

    /// A listing of memcached. A key that it omits was missing at some time, as if a GET had found nothing.
    pub fn list(&mut self, client: u32, now: Micros) -> Request {
        let histories = self.histories.iter_mut();
        let calls = histories.map(|it| it.call(client, RegisterCommand::Get, now));
        Request::new("LIST", Call::Listing(calls.enumerate().collect()))
    }

    pub fn record_listing(
        &mut self,
        calls: &RegisterCalls,
        outcome: &Outcome,
        context: &mut Context,
    ) {
        let listed = match outcome {
            Outcome::Answered(Reply::Array(keys)) => Some(keys),
            _ => None,
        };
        context.count("memcached listings", listed.is_some().into());
        for &(key, call) in calls {
            let name = Reply::Text(self.keys[key].clone());
            match listed.is_some_and(|it| !it.contains(&name)) {
                true => self.histories[key].answered(call, context.now(), RegisterReply::Nil),
                false => self.histories[key].failed(call),
            }
        }
    }

    /// A reset deletes a key at an unknown time. So may a transaction whose outcome is lost with it.
    pub fn allow_reset(&mut self, now: Micros) {
        for history in &mut self.histories {
            (0..2).for_each(|_| _ = history.call(u32::MAX, RegisterCommand::Del, now));
        }
    }

    pub fn next(
        &mut self,
        client: u32,
        is_memcached: bool,
        now: Micros,
        rng: &mut SimRng,
    ) -> Request {
        self.values += 1;
        let value: Rc<str> = self.values.to_string().into();
        let first = rng.index(self.count());
        let both = [first, (first + 1) % self.count()];
        let (one, several) = (&both[..1], &both[..self.count().min(2)]);
        let (name, keys, command) = match rng.below(if is_memcached { 9 } else { 17 }) {
            0..=3 => ("GET", one, RegisterCommand::Get),
            4..=6 => ("SET", one, RegisterCommand::Set(value)),
            7 => ("DEL", one, RegisterCommand::Del),
            8 => ("SETNX", one, RegisterCommand::SetNx(value)),
            9 | 10 => ("INCR", one, RegisterCommand::Incr),
            11 => ("APPEND", one, RegisterCommand::Append(value)),
            12 => ("GETSET", one, RegisterCommand::GetSet(value)),
            13 => ("GETDEL", one, RegisterCommand::GetDel),
            14 => ("MGET", several, RegisterCommand::Get),
            _ => ("MSET", several, RegisterCommand::Set(value)),
        };
        self.request(client, name, keys, command, now)
    }

    fn request(
        &mut self,
        client: u32,
        name: &str,
        keys: &[usize],
        command: RegisterCommand,
        now: Micros,
    ) -> Request {
        use RegisterCommand::{Append, GetSet, Set, SetNx};
        let (mut words, mut calls) = (vec![name.to_string()], Vec::new());
        for &key in keys {
            words.push(self.keys[key].clone());
            if let Set(value) | Append(value) | SetNx(value) | GetSet(value) = &command {
                words.push(value.to_string());
            }
            calls.push((key, self.histories[key].call(client, command.clone(), now)));
        }
        Request {
            commands: vec![words],
            call: Call::Registers(calls),
        }
    }

    pub fn record(
        &mut self,
        calls: &RegisterCalls,
        outcome: &Outcome,
        now: Micros,
    ) -> Result<(), String> {
        for (at, &(key, call)) in calls.iter().enumerate() {
            let reply = match outcome {
                Outcome::Answered(Reply::Array(values)) => values.get(at),
                Outcome::Answered(reply) => Some(reply),
                Outcome::Refused => {
                    self.histories[key].failed(call);
                    continue;
                }
                Outcome::Unknown => continue,
            };
            let reply = reply.and_then(register_reply).ok_or(UNEXPECTED)?;
            self.histories[key].answered(call, now, reply);
        }
        Ok(())
    }

    pub fn check(&self, context: &mut Context) -> Result<(), String> {
        for (key, history) in self.keys.iter().zip(&self.histories) {
            let operations = history.operations();
            match check(&Register, operations) {
                HistoryVerdict::Linearizable => context.count("histories checked", 1),
                HistoryVerdict::Undecided => context.count("histories undecided", 1),
                HistoryVerdict::Violation { stuck_at } => {
                    let excerpt = excerpt(operations, stuck_at);
                    return Err(format!("{key} is not linearizable\n{excerpt}"));
                }
            }
        }
        Ok(())
    }
}

fn register_reply(reply: &Reply) -> Option<RegisterReply> {
    match reply {
        Reply::Status(text) if text == "OK" => Some(RegisterReply::Ok),
        Reply::Int(number) => Some(RegisterReply::Int(*number)),
        Reply::Nil => Some(RegisterReply::Nil),
        Reply::Text(text) => Some(RegisterReply::Text(text.as_str().into())),
        Reply::Error(text) if text.contains("not an integer") || text.contains("overflow") => {
            Some(RegisterReply::NotAnInteger)
        }
        _ => None,
    }
}

/// The operations around the one at which the search got stuck.
fn excerpt(operations: &[Operation<RegisterCommand, RegisterReply>], stuck_at: usize) -> String {
    let shown = operations
        .iter()
        .enumerate()
        .skip(stuck_at.saturating_sub(12));
    let lines = shown.take(16).map(|(at, operation)| {
        let mark = if at == stuck_at { ">" } else { " " };
        let Operation {
            client,
            command,
            called,
            outcome,
        } = operation;
        let called_ms = *called as f64 / 1000.0;
        format!("  {mark} {called_ms:>9.3} ms client {client} {command:?} -> {outcome:?}")
    });
    lines.collect::<Vec<_>>().join("\n")
}
