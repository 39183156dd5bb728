//! One client with two databases of its own. It moves keys between them, swaps, flushes and scans
//! them, one command at a time, so a model predicts every reply.
//!
//! A write without an answer may take effect at any later time.
//! The client then changes to the next two databases.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_cluster::sim::SimRng;

use super::replies::{Outcome, Reply, UNEXPECTED};
use super::{words, Call, Request};
use crate::cluster::CACHE_DATABASE;
use crate::context::Context;

/// Those that the default of 16 databases has room for.
const PAIRS: u16 = 7;
const KEYS: u64 = 24;
const SCRIPT: &str =
    "return{redis.call('SET',KEYS[1],ARGV[1]),redis.call(unpack(ARGV,2)),redis.call('DBSIZE')}";
const LISTING_SCRIPT: &str =
    "return{redis.call('SET',KEYS[1],ARGV[1]),redis.call(unpack(ARGV,2)),#redis.call('KEYS','*')}";

pub struct DatabaseCall {
    pair: u16,
    /// The selected one of the pair.
    side: usize,
    step: Step,
}

enum Step {
    Set(String, String),
    Get(String),
    Move(String),
    Swap,
    /// Sets a key, swaps or flushes, and counts the keys: in a script, or in MULTI.
    Transaction {
        key: String,
        value: String,
        swaps: bool,
    },
    FlushDatabase,
    FlushAll,
    Size,
    /// With the command, and the keys of the earlier pages.
    Scan(&'static str, BTreeSet<String>),
}

#[derive(Default)]
pub struct OwnDatabases {
    /// From [`PAIRS`] on, nothing is checked.
    pair: u16,
    keys: [BTreeMap<String, String>; 2],
    /// The pair that the client goes on with unless the write in flight is answered.
    next_pair: Option<u16>,
}

fn number(pair: u16, side: usize) -> u16 {
    CACHE_DATABASE + 1 + 2 * pair.min(PAIRS - 1) + side as u16
}

fn request(call: DatabaseCall, lines: &str) -> Request {
    let lines = format!("SELECT {}\n{lines}", number(call.pair, call.side));
    Request {
        commands: lines.lines().map(words).collect(),
        call: Call::Database(call),
    }
}

/// The commands that ask for a page. Those in transactions have the same cursors as the others.
fn page(name: &str, cursor: &str, rng: &mut SimRng) -> String {
    match name == "SCAN" && rng.one_in(3) {
        true => format!("MULTI\nSCAN {cursor} COUNT 2\nEXEC"),
        false => format!("{name} {cursor} COUNT 2"),
    }
}

impl OwnDatabases {
    pub(super) fn next(&mut self, may_flush_all: bool, unique: u64, rng: &mut SimRng) -> Request {
        if let Some(pair) = self.next_pair.take() {
            (self.pair, self.keys) = (pair, Default::default());
        }
        let (pair, side, key) = (self.pair, rng.index(2), format!("own{}", rng.below(KEYS)));
        let (own, other) = (number(pair, side), number(pair, 1 - side));
        let (line, step) = match rng.below(24) {
            0 => ("FLUSHDB".into(), Step::FlushDatabase),
            1 if may_flush_all => ("FLUSHALL".into(), Step::FlushAll),
            2 | 3 => (format!("SWAPDB {own} {other}"), Step::Swap),
            4 | 5 => ("DBSIZE".into(), Step::Size),
            number @ 6..=8 => {
                let name = if number == 8 { "CLUSTERSCAN" } else { "SCAN" };
                (page(name, "0", rng), Step::Scan(name, BTreeSet::new()))
            }
            9..=12 => (format!("MOVE {key} {other}"), Step::Move(key)),
            16..=18 => {
                let (swaps, value) = (!rng.one_in(4), unique.to_string());
                let change = if swaps {
                    format!("SWAPDB {own} {other}")
                } else {
                    "FLUSHDB".into()
                };
                let lines = match rng.one_in(2) {
                    true => format!("MULTI\nSET {key} {value}\n{change}\nDBSIZE\nEXEC"),
                    false if unique.is_multiple_of(2) => {
                        format!("EVAL {LISTING_SCRIPT} 1 {key} {value} {change}")
                    }
                    false => format!("EVAL {SCRIPT} 1 {key} {value} {change}"),
                };
                (lines, Step::Transaction { key, value, swaps })
            }
            13..=15 => (format!("GET {key}"), Step::Get(key)),
            _ => (
                format!("SET {key} {unique}"),
                Step::Set(key, unique.to_string()),
            ),
        };
        self.next_pair = match step {
            Step::Get(_) | Step::Size | Step::Scan(..) => None,
            Step::FlushAll => Some(PAIRS),
            _ => Some(PAIRS.min(pair + 1)),
        };
        request(DatabaseCall { pair, side, step }, &line)
    }

    /// Returns the request for the next page of a scan. `replies` ends early if the connection was lost.
    /// `is_current`: the client has not given up on it.
    pub(super) fn record(
        &mut self,
        call: &DatabaseCall,
        (commands, replies): (usize, &[Reply]),
        is_current: bool,
        context: &mut Context,
    ) -> Result<Option<Request>, String> {
        let are_answered = replies.iter().skip(1).all(|it| it.answered().is_some());
        let reply = replies.get(commands - 1).filter(|_| are_answered);
        let Some(reply) = reply.filter(|_| is_current && call.pair < PAIRS) else {
            // A refused command or transaction has changed nothing in any group.
            let is_refused = replies
                .get(commands - 1)
                .is_some_and(|it| matches!(it.clone().into(), Outcome::Refused));
            self.next_pair.take_if(|_| is_current && is_refused);
            return Ok(None);
        };
        self.next_pair = None;
        let (side, ok) = (call.side, Reply::Status("OK".into()));
        let expected = match &call.step {
            Step::Set(key, value) => {
                self.keys[side].insert(key.clone(), value.clone());
                ok
            }
            Step::Get(key) => (self.keys[side].get(key).cloned()).map_or(Reply::Nil, Reply::Text),
            Step::Move(key) => {
                let is_free = !self.keys[1 - side].contains_key(key);
                let moved = is_free.then(|| self.keys[side].remove_entry(key)).flatten();
                let count = moved.is_some();
                self.keys[1 - side].extend(moved);
                context.count("keys moved", count.into());
                Reply::Int(count.into())
            }
            Step::Swap => {
                context.count("SWAPDB answered", 1);
                self.keys.swap(0, 1);
                ok
            }
            Step::Transaction { key, value, swaps } => {
                context.count("transactions on databases", 1);
                self.keys[side].insert(key.clone(), value.clone());
                match swaps {
                    true => self.keys.swap(0, 1),
                    false => self.keys[side].clear(),
                }
                Reply::Array(vec![
                    ok.clone(),
                    ok,
                    Reply::Int(self.keys[side].len() as i64),
                ])
            }
            Step::FlushDatabase => {
                self.keys[side].clear();
                ok
            }
            Step::FlushAll => {
                context.count("FLUSHALL answered", 1);
                self.keys = Default::default();
                ok
            }
            Step::Size => Reply::Int(self.keys[side].len() as i64),
            Step::Scan(name, seen) => {
                return self.record_page(call, name, seen.clone(), reply, context)
            }
        };
        match *reply == expected {
            true => Ok(None),
            false => Err(format!("the reply is not {expected:?}")),
        }
    }

    fn record_page(
        &self,
        &DatabaseCall { pair, side, .. }: &DatabaseCall,
        name: &'static str,
        mut seen: BTreeSet<String>,
        reply: &Reply,
        context: &mut Context,
    ) -> Result<Option<Request>, String> {
        let Reply::Array(parts) = reply else {
            return Err(UNEXPECTED.into());
        };
        let parts = match &parts[..] {
            [Reply::Array(within)] => within,
            _ => parts,
        };
        let [Reply::Text(cursor), Reply::Array(keys)] = &parts[..] else {
            return Err(UNEXPECTED.into());
        };
        for key in keys {
            let Reply::Text(key) = key else {
                return Err(UNEXPECTED.into());
            };
            seen.insert(key.clone());
        }
        if cursor != "0" {
            let (step, line) = (Step::Scan(name, seen), page(name, cursor, &mut context.rng));
            return Ok(Some(request(DatabaseCall { pair, side, step }, &line)));
        }
        context.count("scans checked", 1);
        let expected = self.keys[side].keys();
        match seen.iter().eq(expected.clone()) {
            true => Ok(None),
            false => Err(format!("a full scan returns {seen:?}, not {expected:?}")),
        }
    }
}
