//! A model of two databases and of the connection that uses them. It draws commands on them, and predicts their replies.

use std::collections::BTreeMap;

use ringfort_cluster::sim::SimRng;

use super::transaction::Expected;

/// They are in different slots, so in several groups.
pub const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Each is followed by a key. The last needs an answer on which all replicas agree.
const INCREMENTS: [&str; 3] = [
    "INCR",
    "EVAL return(redis.call('INCR',KEYS[1])) 1",
    "EVAL return(#redis.call('INFO','server')>0)and(redis.call('INCR',KEYS[1])) 1",
];

/// The commands that [`Data::draw`] draws, apart from those on named keys.
pub const DRAWN: &str =
    "eval select hello ping flushdb flushall swapdb move dbsize keys scan randomkey";

/// The commands that [`Data::draw`] draws only on request.
#[derive(Clone, Copy)]
pub struct Allowed {
    pub flush_of_all: bool,
    /// HELLO with AUTH and SETNAME.
    pub login: bool,
}

#[derive(Clone)]
pub struct Data {
    /// The number of the first database.
    first: u16,
    values: [BTreeMap<&'static str, u64>; 2],
    /// The selected one.
    pub side: usize,
    pub is_resp3: bool,
    pub is_subscribed: bool,
}

impl Data {
    pub fn new(first: u16) -> Self {
        Self {
            first,
            values: Default::default(),
            side: 0,
            is_resp3: false,
            is_subscribed: false,
        }
    }

    pub fn number(&self, side: usize) -> u16 {
        self.first + side as u16
    }

    pub fn select(&self) -> String {
        format!("SELECT {}", self.number(self.side))
    }

    /// As the text of a reply in RESP2.
    pub fn value(&self, side: usize, key: &str) -> String {
        (self.values[side].get(key)).map_or("nil".into(), u64::to_string)
    }

    pub fn set(&mut self, key: &'static str, value: u64) -> String {
        self.values[self.side].insert(key, value);
        format!("SET {key} {value}")
    }

    /// Applies a command on one key or two.
    pub fn draw_on_keys(&mut self, unique: u64, rng: &mut SimRng) -> (String, Expected) {
        let [key, other] = [0; 2].map(|_| KEYS[rng.index(KEYS.len())]);
        let (line, reply) = match rng.below(9) {
            0 | 1 => (self.set(key, unique), "OK".into()),
            2 => {
                self.values[self.side].extend([(key, unique), (other, unique)]);
                (format!("MSET {key} {unique} {other} {unique}"), "OK".into())
            }
            3..=5 => {
                let value = self.values[self.side].entry(key).or_default();
                *value += 1;
                (
                    format!("{} {key}", INCREMENTS[rng.index(INCREMENTS.len())]),
                    value.to_string(),
                )
            }
            6 => {
                let count = u8::from(self.values[self.side].remove(key).is_some());
                (format!("DEL {key}"), count.to_string())
            }
            _ => (
                format!("GET {key}"),
                self.in_protocol(self.value(self.side, key)),
            ),
        };
        (line, Expected::Committed(vec![reply]))
    }

    /// Applies any command.
    pub fn draw(&mut self, allowed: Allowed, unique: u64, rng: &mut SimRng) -> (String, Expected) {
        let (side, ok) = (self.side, vec!["OK".to_string()]);
        let keys = Vec::from_iter(self.values[side].keys().map(|it| it.to_string()));
        let mode = ["", " ASYNC", " SYNC"][rng.index(3)];
        let (line, replies) = match rng.below(28) {
            0 | 1 => {
                self.side = 1 - side;
                (self.select(), ok)
            }
            2 | 3 => {
                self.values[side].clear();
                (format!("FLUSHDB{mode}"), ok)
            }
            4 if allowed.flush_of_all => {
                self.values = Default::default();
                (format!("FLUSHALL{mode}"), ok)
            }
            5 | 6 => {
                self.values.swap(0, 1);
                (
                    format!("SWAPDB {} {}", self.number(side), self.number(1 - side)),
                    ok,
                )
            }
            7 => self.move_key(KEYS[rng.index(KEYS.len())]),
            8 => ("DBSIZE".into(), vec![keys.len().to_string()]),
            9 => return ("KEYS *".into(), Expected::Listed(keys)),
            10 => {
                let page = ["0".into()].into_iter().chain(keys);
                return (
                    "SCAN 0 COUNT 1000000".into(),
                    Expected::Listed(page.collect()),
                );
            }
            11 if keys.is_empty() => ("RANDOMKEY".into(), vec![self.in_protocol("nil".into())]),
            11 => ("RANDOMKEY".into(), keys),
            12 | 14 => return self.change_protocol(allowed.login, rng),
            13 => {
                let reply = if self.is_subscribed && !self.is_resp3 {
                    "pong "
                } else {
                    "PONG"
                };
                return ("PING".into(), Expected::Matches(reply.into()));
            }
            _ => return self.draw_on_keys(unique, rng),
        };
        (line, Expected::Committed(replies))
    }

    fn change_protocol(&mut self, may_log_in: bool, rng: &mut SimRng) -> (String, Expected) {
        let version = 3 - u8::from(self.is_resp3);
        let (options, succeeds) = match rng.below(3) {
            0 => (" AUTH nobody wrong", false),
            1 if may_log_in => (" AUTH default any SETNAME hello", true),
            _ => ("", true),
        };
        self.is_resp3 ^= succeeds;
        let reply = if succeeds {
            format!("* proto {version} *")
        } else {
            "-WRONGPASS *".into()
        };
        (
            format!("HELLO {version}{options}"),
            Expected::Matches(reply),
        )
    }

    fn move_key(&mut self, key: &'static str) -> (String, Vec<String>) {
        let (from, to) = (self.side, 1 - self.side);
        let is_free = !self.values[to].contains_key(key);
        let moved = is_free
            .then(|| self.values[from].remove_entry(key))
            .flatten();
        self.values[to].extend(moved);
        let reply = u8::from(moved.is_some()).to_string();
        (format!("MOVE {key} {}", self.number(to)), vec![reply])
    }

    fn in_protocol(&self, reply: String) -> String {
        match self.is_resp3 && reply == "nil" {
            true => "null".into(),
            false => reply,
        }
    }
}
