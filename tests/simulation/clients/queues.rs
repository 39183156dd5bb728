//! Producers push unique elements to lists, and consumers wait for them with BLPOP. No element may
//! be delivered twice, and each pop with an unknown outcome excuses the loss of at most one. A consumer
//! that has left a healthy node excuses none that was pushed after the node knew that.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::sim::{Micros, SimRng};

use super::replies::{Outcome, Reply, UNEXPECTED};
use super::{tag_in_shard, words, Call, Request};
use crate::context::Context;
use crate::plan::{Plan, MILLISECOND};

/// A healthy node has seen the end of a connection within this time.
const NOTICED_WITHIN_US: Micros = 50 * MILLISECOND;

type Element = i64;

/// A pop without a reply.
struct UnknownPop {
    queues: Vec<usize>,
    /// If its client has left: the machine, and the time.
    left: Option<(usize, Micros)>,
}

pub enum QueueCall {
    Push {
        queue: usize,
        element: Element,
    },
    /// Waits on these queues.
    Pop(Vec<usize>),
    /// Reads what is left when no consumer waits any more.
    FinalRead {
        queue: usize,
        sent: Micros,
    },
}

#[derive(Default)]
pub struct Queues {
    keys: Vec<String>,
    last_element: Element,
    /// With the queue and the time of the reply.
    acknowledged: BTreeMap<Element, (usize, Micros)>,
    refused: BTreeSet<Element>,
    consumed: BTreeSet<Element>,
    unknown_pops: Vec<UnknownPop>,
    sent: BTreeMap<Element, Micros>,
    /// By queue: when the final read was sent, and what it has found.
    left: BTreeMap<usize, (Micros, Vec<Element>)>,
}

impl Queues {
    pub fn new(plan: &Plan) -> Self {
        let count = if plan.consumers > 0 { 2 } else { 0 };
        let key = |number| format!("queue{number}{{{}}}", tag_in_shard(plan.shards, number));
        Self {
            keys: (0..count).map(key).collect(),
            ..Self::default()
        }
    }

    pub fn count(&self) -> usize {
        self.keys.len()
    }

    pub fn key(&self, queue: usize) -> &str {
        &self.keys[queue]
    }

    /// A plain push wakes consumers in its own log entry; one inside MULTI does when it is applied.
    pub fn push(&mut self, queue: usize, now: Micros, rng: &mut SimRng) -> Request {
        self.last_element += 1;
        let element = self.last_element;
        self.sent.insert(element, now);
        let line = format!("RPUSH {} {element}", self.keys[queue]);
        let mut request = Request::new(&line, Call::Queue(QueueCall::Push { queue, element }));
        if rng.one_in(3) {
            request.commands.insert(0, words("MULTI"));
            request.commands.push(words("EXEC"));
        }
        request
    }

    pub fn pop(&self, rng: &mut SimRng) -> Request {
        let first = rng.index(self.count());
        let queues = (first..=first + rng.index(2)).map(|queue| queue % self.count());
        let queues: Vec<usize> = queues.collect();
        let keys: Vec<&str> = queues.iter().map(|queue| self.key(*queue)).collect();
        let timeout = ["0", "0", "0.05", "1"][rng.index(4)];
        let line = format!("BLPOP {} {timeout}", keys.join(" "));
        Request::new(&line, Call::Queue(QueueCall::Pop(queues)))
    }

    pub fn final_read(&self, queue: usize, sent: Micros) -> Request {
        let line = format!("LRANGE {} 0 -1", self.keys[queue]);
        Request::new(&line, Call::Queue(QueueCall::FinalRead { queue, sent }))
    }

    pub fn record(
        &mut self,
        call: &QueueCall,
        outcome: &Outcome,
        left_machine: Option<usize>,
        context: &mut Context,
    ) -> Result<(), String> {
        match (call, outcome) {
            (_, Outcome::Answered(Reply::Error(_))) => return Err(UNEXPECTED.into()),
            (QueueCall::Push { queue, element }, Outcome::Answered(_)) => {
                self.acknowledged.insert(*element, (*queue, context.now()));
            }
            (QueueCall::Push { element, .. }, Outcome::Refused) => {
                _ = self.refused.insert(*element)
            }
            (QueueCall::Pop(_), Outcome::Answered(Reply::Array(pair))) => {
                let element = pair.last().and_then(Reply::number).ok_or(UNEXPECTED)?;
                if !self.consumed.insert(element) {
                    return Err("an element was delivered twice".into());
                }
                context.count("elements consumed", 1);
            }
            (QueueCall::Pop(queues), Outcome::Unknown) => self.unknown_pops.push(UnknownPop {
                queues: queues.clone(),
                left: left_machine.map(|it| (it, context.now())),
            }),
            (QueueCall::FinalRead { queue, sent }, Outcome::Answered(Reply::Array(left))) => {
                let left: Option<_> = left.iter().map(Reply::number).collect();
                self.left.insert(*queue, (*sent, left.ok_or(UNEXPECTED)?));
            }
            _ => {}
        }
        Ok(())
    }

    pub fn check(&self, context: &Context) -> Result<(), String> {
        let mut seen = self.consumed.clone();
        for element in self.left.values().flat_map(|(_, left)| left) {
            if !seen.insert(*element) {
                return Err(format!("element {element} is in its list a second time"));
            }
        }
        if let Some(element) = seen.intersection(&self.refused).next() {
            return Err(format!(
                "element {element} exists although its push was refused"
            ));
        }
        let due = self
            .acknowledged
            .iter()
            .filter(|(_, (queue, at))| *at < self.left[queue].0);
        let lost: Vec<Element> = due
            .map(|it| *it.0)
            .filter(|it| !seen.contains(it))
            .collect();
        let is_excuse = |pop: &&UnknownPop| lost.iter().any(|it| self.may_take(pop, *it, context));
        let excuses = self.unknown_pops.iter().filter(is_excuse).count();
        match lost.len() > excuses {
            true => Err(format!(
                "elements {lost:?} are lost, but only {excuses} pops could have taken one"
            )),
            false => Ok(()),
        }
    }

    fn may_take(&self, pop: &UnknownPop, element: Element, context: &Context) -> bool {
        let is_noticed = |(machine, at)| {
            context.has_stayed_healthy(machine) && self.sent[&element] > at + NOTICED_WITHIN_US
        };
        pop.queues.contains(&self.acknowledged[&element].0) && !pop.left.is_some_and(is_noticed)
    }
}
