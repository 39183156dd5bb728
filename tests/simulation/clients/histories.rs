//! Clients send random pipelines on a few keys of different groups. The whole history must be one that a single Redis could have produced:
//! each command takes effect at one instant, after the earlier ones of its pipeline, and between its request and its reply.
//!
//! The check searches for such an order. To keep that short, the clients move on to new keys after a few pipelines.

use std::collections::HashSet;

use ringfort_cluster::sim::SimRng;

use super::{words, Call, Outcome, Reply, Request};
use crate::context::Context;

const KEYS: usize = 4;
const PIPELINES_PER_ROUND: usize = 24;
/// A search that visits more states counts as undecided.
const STATES_MAX: usize = 200_000;

type Keys = [Option<u32>; KEYS];

#[derive(Clone, Copy, Debug)]
enum Command {
    Get(usize),
    Set(usize, u32),
    GetSet(usize, u32),
    Mget(usize, usize),
    Exists(usize, usize),
    Mset(usize, usize, u32),
    Del(usize, usize),
    Rename(usize, usize),
    /// A MULTI that sets the first key and gets the second.
    Exec(usize, usize, u32),
    List,
}

#[derive(Clone)]
pub struct HistoryCall {
    round: usize,
    sent_at: u64,
    commands: Vec<Command>,
}

/// Commands that take effect in this order. Without a reply there is only one, which may take effect at any later time, or never.
#[derive(Debug)]
struct Sequence {
    sent_at: u64,
    answered_at: u64,
    commands: Vec<(Command, Option<Reply>)>,
}

#[derive(Default)]
struct Round {
    names: Vec<String>,
    pipelines: usize,
    sequences: Vec<Sequence>,
    /// A MULTI was refused, so its commands may have run one by one.
    is_spoiled: bool,
}

#[derive(Default)]
pub struct Histories {
    rounds: Vec<Round>,
    /// Counts requests and replies.
    clock: u64,
    last_value: u32,
}

impl Histories {
    /// `may_list`: commands may need all groups.
    pub fn next(&mut self, tags: &[String], may_list: bool, rng: &mut SimRng) -> Request {
        if (self.rounds.last()).is_none_or(|it| it.pipelines == PIPELINES_PER_ROUND) {
            let (number, first) = (self.rounds.len(), rng.index(tags.len()));
            // The first two share a group, so that some pipelines stay in it.
            let tag = |key: usize| &tags[(first + key.saturating_sub(1)) % tags.len()];
            let names = (0..KEYS).map(|key| format!("round{number}:{key}{{{}}}", tag(key)));
            self.rounds.push(Round {
                names: names.collect(),
                ..Round::default()
            });
        }
        let (keys, kinds) = match rng.index(6) {
            0 => (2, 4..9),
            1 | 2 => (KEYS, 0..5),
            _ => (KEYS, 0..13),
        };
        let mut draw = |rng: &mut SimRng| {
            self.last_value += 1;
            let (one, value) = (rng.index(keys), self.last_value);
            let other = (one + 1 + rng.index(keys - 1)) % keys;
            match kinds.start + rng.index(kinds.len()) {
                0 if may_list && rng.one_in(4) => Command::List,
                0 | 1 => Command::Mget(one, other),
                2 => Command::Exists(one, other),
                3 | 4 => Command::Get(one),
                5..=7 => Command::Set(one, value),
                8 => Command::GetSet(one, value),
                9 => Command::Mset(one, other, value),
                10 => Command::Del(one, other),
                11 if rng.one_in(2) => Command::Rename(one, other),
                11 => Command::Del(one, other),
                _ => Command::Exec(one, other, value),
            }
        };
        let commands: Vec<_> = (0..[1, 1, 2, 3, 6][rng.index(5)])
            .map(|_| draw(rng))
            .collect();
        let round = self.rounds.len() - 1;
        self.rounds[round].pipelines += 1;
        self.clock += 1;
        let lines = commands
            .iter()
            .flat_map(|it| it.lines(round, &self.rounds[round].names));
        Request {
            commands: lines.map(|it| words(&it)).collect(),
            call: Call::History(HistoryCall {
                round,
                sent_at: self.clock,
                commands,
            }),
        }
    }

    /// `replies` ends early if the connection was lost.
    pub fn record(&mut self, call: &HistoryCall, replies: &[Reply]) {
        self.clock += 1;
        let (round, mut replies) = (&mut self.rounds[call.round], replies.iter());
        let (sent_at, mut answered) = (call.sent_at, Vec::new());
        for &command in &call.commands {
            let mut reply = replies.next();
            if matches!(command, Command::Exec(..)) {
                round.is_spoiled |= matches!(reply, Some(Reply::Error(_)));
                reply = replies.nth(2);
            }
            match reply.cloned().map_or(Outcome::Unknown, Outcome::from) {
                Outcome::Answered(reply) => answered.push((command, Some(reply))),
                Outcome::Unknown if command.is_write() => round.sequences.push(Sequence {
                    sent_at,
                    answered_at: u64::MAX,
                    commands: vec![(command, None)],
                }),
                _ => {}
            }
        }
        round.sequences.push(Sequence {
            sent_at,
            answered_at: self.clock,
            commands: answered,
        });
    }

    pub fn check(&self, context: &mut Context) -> Result<(), String> {
        for round in self.rounds.iter().filter(|it| !it.is_spoiled) {
            match round.has_order() {
                Some(true) => {
                    context.count("whole histories in order", 1);
                    context.count("histories checked", 1);
                }
                Some(false) => {
                    let lines = Vec::from_iter(round.sequences.iter().map(|it| format!("{it:?}")));
                    let (names, lines) = (&round.names, lines.join("\n"));
                    return Err(format!(
                        "one Redis cannot give these replies for {names:?}:\n{lines}"
                    ));
                }
                None => context.count("histories undecided", 1),
            }
        }
        Ok(())
    }
}

impl Round {
    /// `None` if the search takes too long.
    fn has_order(&self) -> Option<bool> {
        let start = (Keys::default(), vec![0u8; self.sequences.len()]);
        let (mut seen, mut open) = (HashSet::from([start.clone()]), vec![start]);
        while let Some((keys, done)) = open.pop() {
            let left = (self.sequences.iter().enumerate())
                .filter(|(at, it)| usize::from(done[*at]) < it.commands.len());
            let first_reply = left.clone().map(|it| it.1.answered_at).min();
            let Some(first_reply) = first_reply.filter(|it| *it != u64::MAX) else {
                return Some(true);
            };
            let mut next = Vec::from_iter(left.filter(|it| it.1.sent_at < first_reply));
            // The last one is tried first.
            next.sort_by_key(|it| std::cmp::Reverse(it.1.answered_at));
            for (at, sequence) in next {
                let ((command, reply), mut after) =
                    (&sequence.commands[usize::from(done[at])], keys);
                let expected = command.run(&mut after, &self.names);
                let is_possible = match reply {
                    Some(reply) => sorted_if(matches!(command, Command::List), reply) == expected,
                    None => after != keys,
                };
                let mut done = done.clone();
                done[at] += 1;
                if is_possible && seen.insert((after, done.clone())) {
                    open.push((after, done));
                }
            }
            if seen.len() > STATES_MAX {
                return None;
            }
        }
        Some(false)
    }
}

fn sorted_if(is_unordered: bool, reply: &Reply) -> Reply {
    let mut reply = reply.clone();
    if let (true, Reply::Array(names)) = (is_unordered, &mut reply) {
        names.sort();
    }
    reply
}

impl Command {
    fn is_write(self) -> bool {
        !matches!(
            self,
            Self::Get(_) | Self::Mget(..) | Self::Exists(..) | Self::List
        )
    }

    fn lines(self, round: usize, names: &[String]) -> Vec<String> {
        vec![match self {
            Self::Get(a) => format!("GET {}", names[a]),
            Self::Set(a, value) => format!("SET {} {value}", names[a]),
            Self::GetSet(a, value) => format!("GETSET {} {value}", names[a]),
            Self::Mget(a, b) => format!("MGET {} {}", names[a], names[b]),
            Self::Exists(a, b) => format!("EXISTS {} {}", names[a], names[b]),
            Self::Mset(a, b, value) => format!("MSET {} {value} {} {value}", names[a], names[b]),
            Self::Del(a, b) => format!("DEL {} {}", names[a], names[b]),
            Self::Rename(a, b) => format!("RENAME {} {}", names[a], names[b]),
            Self::List => format!("KEYS round{round}:*"),
            Self::Exec(a, b, value) => {
                let inner = [Self::Set(a, value), Self::Get(b)].map(|it| it.lines(round, names));
                return [vec!["MULTI".into()], inner.concat(), vec!["EXEC".into()]].concat();
            }
        }]
    }

    /// What Redis does.
    fn run(self, keys: &mut Keys, names: &[String]) -> Reply {
        let text = |value: Option<u32>| value.map_or(Reply::Nil, |it| Reply::Text(it.to_string()));
        let count = |values: [Option<u32>; 2]| Reply::Int(values.iter().flatten().count() as i64);
        match self {
            Self::Get(a) => return text(keys[a]),
            Self::GetSet(a, value) => return text(keys[a].replace(value)),
            Self::Mget(a, b) => return Reply::Array(vec![text(keys[a]), text(keys[b])]),
            Self::Exists(a, b) => return count([keys[a], keys[b]]),
            Self::Del(a, b) => return count([keys[a].take(), keys[b].take()]),
            Self::Rename(a, _) if keys[a].is_none() => {
                return Reply::Error("ERR no such key".into())
            }
            Self::List => {
                let found = names.iter().zip(keys).filter(|it| it.1.is_some());
                return Reply::Array(found.map(|it| Reply::Text(it.0.clone())).collect());
            }
            Self::Exec(a, b, value) => {
                return Reply::Array(
                    [Self::Set(a, value), Self::Get(b)]
                        .map(|it| it.run(keys, names))
                        .into(),
                )
            }
            Self::Set(a, value) => keys[a] = Some(value),
            Self::Mset(a, b, value) => (keys[a], keys[b]) = (Some(value), Some(value)),
            Self::Rename(a, b) => keys[b] = keys[a].take(),
        }
        Reply::Status("OK".into())
    }
}

#[test]
fn two_pipelines_cannot_both_miss_the_write_of_the_other() {
    let has_order = |seen: Reply| {
        let pipeline = |own, other, seen| Sequence {
            sent_at: 0,
            answered_at: 1,
            commands: vec![
                (Command::Set(own, 7), Some(Reply::Status("OK".into()))),
                (Command::Get(other), Some(seen)),
            ],
        };
        let round = Round {
            sequences: vec![pipeline(0, 1, Reply::Nil), pipeline(1, 0, seen)],
            ..Round::default()
        };
        round.has_order()
    };
    assert_eq!(has_order(Reply::Text("7".into())), Some(true));
    assert_eq!(has_order(Reply::Nil), Some(false));
}
