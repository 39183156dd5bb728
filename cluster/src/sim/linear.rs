//! Checks that the history of one key is linearizable: some order of the operations, each taking effect between its
//! call and its reply, explains every reply. This is the search of Wing and Gong, with Lowe's memoization of visited
//! states.
//!
//! An operation with an unknown outcome may be placed once anywhere after its call, or omitted. A refused one is
//! ignored.

use super::history::{Operation, OperationOutcome};
use super::time::Micros;
use std::collections::HashSet;
use std::hash::Hash;

/// The sequential specification of the commands on one key.
pub trait Model {
    type State: Clone + Eq + Hash + Default;
    type Command: PartialEq;
    type Reply: PartialEq;

    /// Returns the new state and the reply.
    fn apply(&self, state: &Self::State, command: &Self::Command) -> (Self::State, Self::Reply);

    /// Whether the command is read-only. Such a command can be ignored if its outcome is unknown.
    fn changes_nothing(&self, command: &Self::Command) -> bool;
}

/// The result of checking a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryVerdict {
    Linearizable,
    /// No order explains it. `stuck_at` is the index in the history of the earliest reply that no attempted order got
    /// past.
    Violation {
        stuck_at: usize,
    },
    /// The search reached its limit.
    Undecided,
}

/// The maximum number of memoized states. A history that needs more is `Undecided`.
pub const STATES_MAX: usize = 1_000_000;

/// Checks the operations on one key, which must be in call order.
pub fn check<M: Model>(
    model: &M,
    operations: &[Operation<M::Command, M::Reply>],
) -> HistoryVerdict {
    check_within(model, operations, STATES_MAX)
}

/// Like `check`, with a custom limit on states.
pub fn check_within<M: Model>(
    model: &M,
    operations: &[Operation<M::Command, M::Reply>],
    states_max: usize,
) -> HistoryVerdict {
    Search::new(model, operations).run(states_max)
}

/// An operation that the search must consider.
struct Part<'a, M: Model> {
    /// Its index in the history.
    place: usize,
    command: &'a M::Command,
    called: Micros,
    /// The time and value of its reply; `None` if the outcome is unknown.
    answer: Option<(Micros, &'a M::Reply)>,
}

struct Search<'a, M: Model> {
    model: &'a M,
    parts: Vec<Part<'a, M>>,
    answered: usize,
    done: Done,
    seen: HashSet<(Done, M::State)>,
}

/// A bitset of the parts that have been linearized.
type Done = Vec<u64>;

/// One position of the order under construction, with its alternatives.
struct Frame<S> {
    state: S,
    /// Parts that can come next, the best guess last.
    candidates: Vec<usize>,
    /// The part currently placed here.
    taken: Option<usize>,
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, operations: &'a [Operation<M::Command, M::Reply>]) -> Self {
        let mut parts: Vec<Part<'a, M>> = Vec::new();
        for (place, operation) in operations.iter().enumerate() {
            let answer = match &operation.outcome {
                OperationOutcome::Ok(at, reply) => Some((*at, reply)),
                OperationOutcome::Unknown if !model.changes_nothing(&operation.command) => None,
                OperationOutcome::Unknown | OperationOutcome::Failed => continue,
            };
            parts.push(Part {
                place,
                command: &operation.command,
                called: operation.called,
                answer,
            });
        }
        let answered = parts.iter().filter(|part| part.answer.is_some()).count();
        let done = vec![0; parts.len().div_ceil(64)];
        Self {
            model,
            parts,
            answered,
            done,
            seen: HashSet::new(),
        }
    }

    fn run(mut self, states_max: usize) -> HistoryVerdict {
        let mut answered = 0;
        let mut furthest = (0, 0);
        let state = M::State::default();
        let candidates = self.candidates();
        let mut frames = vec![Frame {
            state,
            candidates,
            taken: None,
        }];
        while answered < self.answered {
            let Some(frame) = frames.last_mut() else {
                return HistoryVerdict::Violation {
                    stuck_at: furthest.1,
                };
            };
            if let Some(taken) = frame.taken.take() {
                self.done[taken / 64] &= !(1 << (taken % 64));
                answered -= usize::from(self.parts[taken].answer.is_some());
            }
            let Some(next) = frame.candidates.pop() else {
                frames.pop();
                continue;
            };
            let part = &self.parts[next];
            let (state, reply) = self.model.apply(&frame.state, part.command);
            let explains = part.answer.is_none_or(|(_, given)| *given == reply);
            // An operation with an unknown outcome need not be placed where it would change nothing.
            let is_idle = part.answer.is_none() && state == frame.state;
            if !explains || is_idle {
                continue;
            }
            self.done[next / 64] |= 1 << (next % 64);
            if !self.seen.insert((self.done.clone(), state.clone())) {
                self.done[next / 64] &= !(1 << (next % 64));
                continue;
            }
            if self.seen.len() > states_max {
                return HistoryVerdict::Undecided;
            }
            frame.taken = Some(next);
            answered += usize::from(part.answer.is_some());
            if answered >= furthest.0 {
                furthest = (answered, self.first_open());
            }
            let candidates = self.candidates();
            frames.push(Frame {
                state,
                candidates,
                taken: None,
            });
        }
        HistoryVerdict::Linearizable
    }

    /// The parts that are not linearized yet, in call order.
    fn open(&self) -> impl Iterator<Item = usize> + '_ {
        let parts = self.parts.len();
        let words = self.done.iter().enumerate();
        let places = words.flat_map(|(word, &done)| {
            let mut open = !done;
            std::iter::from_fn(move || {
                let bit = open.trailing_zeros() as usize;
                open &= open.wrapping_sub(1);
                (bit < 64).then_some(word * 64 + bit)
            })
        });
        places.take_while(move |&number| number < parts)
    }

    /// The parts that may come next: those called before the earliest pending reply. Parts with a reply are tried in
    /// reply order, and those with an unknown outcome last.
    fn candidates(&self) -> Vec<usize> {
        let mut first_answer = Micros::MAX;
        let mut open = Vec::new();
        for number in self.open() {
            let part = &self.parts[number];
            if part.called > first_answer {
                break;
            }
            if let Some((at, _)) = part.answer {
                first_answer = first_answer.min(at);
            }
            open.push(number);
        }
        open.retain(|&number| self.parts[number].called <= first_answer);
        // Equal commands with an unknown outcome are interchangeable once they have been called.
        let mut unknown = Vec::new();
        open.retain(|&number| {
            let Part {
                command, answer, ..
            } = self.parts[number];
            let is_first = answer.is_none() && !unknown.contains(&command);
            unknown.extend(is_first.then_some(command));
            answer.is_some() || is_first
        });
        open.sort_by_key(|&number| {
            let at = self.parts[number].answer.map_or(Micros::MAX, |(at, _)| at);
            std::cmp::Reverse((at, number))
        });
        open
    }

    /// The index in the history of the earliest reply that is not linearized yet.
    fn first_open(&self) -> usize {
        let open = self.open().filter_map(|number| {
            let part = &self.parts[number];
            part.answer.map(|(at, _)| (at, part.place))
        });
        open.min().map_or(0, |(_, place)| place)
    }
}

#[cfg(test)]
mod tests;
