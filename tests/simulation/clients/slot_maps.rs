//! A cluster client that rarely asks for the slot map. A command on all keys must fail, or cover every slot that its node
//! had in the map that the client has seen. A flush must spare the other slots, unless the node has gained some.
//!
//! A flush without an answer may take effect at any later time, so the client then changes to the next database.

use std::collections::BTreeSet;

use ringfort_cluster::sim::{Micros, SimRng};
use ringfort_cluster::SlotSet;

use super::commands::multi;
use super::replies::{Outcome, Reply, UNEXPECTED};
use super::{words, Call, Request};
use crate::context::Context;
use crate::plan::MILLISECOND;

const DATABASES: std::ops::Range<u16> = 2..16;
/// A node serves new slots a little before it shows them.
const SHOWN_WITHIN_US: Micros = 200 * MILLISECOND;

pub enum SlotMapCall {
    Map,
    Set(String),
    Get(String),
    List,
    Count,
    Flush,
    /// Sets a key, flushes and counts.
    FlushInMulti,
}

#[derive(Default)]
pub struct SlotMapClient {
    /// The databases that it has left.
    spent: u16,
    /// A socket, and the slots that its node has named.
    known: Option<(usize, SlotSet)>,
    /// That node's epoch, which changes when it gains slots.
    epoch: String,
    /// When that node has flushed, and the keys outside the known slots. They must remain if its epoch has.
    spared: Option<(Micros, BTreeSet<String>)>,
    present: BTreeSet<String>,
    flushed: BTreeSet<String>,
    is_flushing: bool,
    /// It has asked for the map in order to flush. The epoch of an old map has usually changed.
    flushes_next: bool,
}

impl SlotMapClient {
    pub(super) fn next(&mut self, unique: u64, now: Micros, rng: &mut SimRng) -> Request {
        if self.is_flushing {
            *self = Self {
                spent: self.spent + 1,
                ..Self::default()
            };
        }
        let database = DATABASES.start + self.spent;
        let (new, old) = (
            format!("key{unique}"),
            self.present.iter().nth(rng.index(self.present.len() + 1)),
        );
        let is_shown = (self.spared.as_ref()).is_some_and(|it| now >= it.0 + SHOWN_WITHIN_US);
        let draw = if self.flushes_next { 0 } else { rng.below(24) };
        let has_keys_elsewhere = (self.known.as_ref()).is_some_and(|(_, slots)| {
            !slots.is_empty()
                && self
                    .present
                    .iter()
                    .any(|it| !slots.contains_key(it.as_bytes()))
        });
        self.flushes_next = has_keys_elsewhere && (11..=14).contains(&draw);
        let (line, call) = match (draw, old) {
            _ if self.known.is_none()
                || is_shown
                || self.flushes_next
                || !DATABASES.contains(&database) =>
            {
                ("CLUSTER NODES".into(), SlotMapCall::Map)
            }
            (0, _) => ("FLUSHDB".into(), SlotMapCall::Flush),
            (1 | 2, _) => ("DBSIZE".into(), SlotMapCall::Count),
            (3 | 4, _) => ("KEYS *".into(), SlotMapCall::List),
            (5 | 6, _) => ("SCAN 0 COUNT 1000".into(), SlotMapCall::List),
            (7..=10, Some(key)) => (format!("GET {key}"), SlotMapCall::Get(key.clone())),
            _ => (format!("SET {new} 1"), SlotMapCall::Set(new)),
        };
        self.is_flushing = matches!(call, SlotMapCall::Flush);
        let own_key = self
            .own_key(unique)
            .filter(|_| self.is_flushing && rng.one_in(2));
        let (commands, call) = match own_key {
            Some(key) => (
                multi(&[format!("SET {key} 1"), line, "DBSIZE".into()]),
                SlotMapCall::FlushInMulti,
            ),
            None => (vec![words(&line)], call),
        };
        let select = format!("SELECT {}", database.min(DATABASES.end - 1));
        Request {
            commands: [vec![words(&select)], commands].concat(),
            call: Call::SlotMap(call),
        }
    }

    /// A new key in the known slots.
    fn own_key(&self, unique: u64) -> Option<String> {
        let (_, slots) = self.known.as_ref()?;
        let mut keys = (0..8).map(|it| format!("key{unique}-{it}"));
        keys.find(|it| slots.contains_key(it.as_bytes()))
    }

    /// Only for a request that the client has not given up on.
    pub(super) fn record(
        &mut self,
        call: &SlotMapCall,
        socket: usize,
        outcome: &Outcome,
        context: &mut Context,
    ) -> Result<(), String> {
        self.known.take_if(|it| it.0 != socket);
        self.is_flushing &= matches!(outcome, Outcome::Unknown);
        let is_redirected = matches!(outcome, Outcome::Answered(Reply::Error(it)) if it.starts_with("MOVED ") || it.starts_with("READONLY "));
        let (Outcome::Answered(reply), false) = (outcome, is_redirected) else {
            self.known
                .take_if(|_| !matches!(call, SlotMapCall::Set(_) | SlotMapCall::Get(_)));
            return Ok(());
        };
        let is_covered = |key: &&String| {
            self.known
                .as_ref()
                .is_some_and(|it| it.1.contains_key(key.as_bytes()))
        };
        let covered: BTreeSet<String> = self.present.iter().filter(is_covered).cloned().collect();
        match (call, reply) {
            (SlotMapCall::Map, Reply::Text(nodes)) => {
                let epoch = std::mem::replace(&mut self.epoch, own_epoch(nodes));
                let known = self.known.replace((socket, own_slots(nodes)));
                let is_unchanged = known == self.known && epoch == self.epoch;
                if let Some((_, keys)) = self.spared.take().filter(|_| is_unchanged) {
                    context.count("keys spared by a master's flush", keys.len() as u64);
                    self.present.extend(keys);
                }
            }
            (SlotMapCall::Set(key), _) => _ = self.present.insert(key.clone()),
            (SlotMapCall::Get(key), Reply::Nil) => return Err(format!("{key} is missing")),
            (SlotMapCall::Get(_), Reply::Text(_)) => {}
            (SlotMapCall::Count, Reply::Int(count)) if *count >= covered.len() as i64 => {}
            (SlotMapCall::FlushInMulti, Reply::Array(all))
                if all.last() != Some(&Reply::Int(0)) =>
            {
                return Err("a transaction finds keys after its flush".into());
            }
            (SlotMapCall::Flush, Reply::Status(_))
            | (SlotMapCall::FlushInMulti, Reply::Array(_)) => {
                context.count(
                    "flushes of a master in MULTI",
                    matches!(reply, Reply::Array(_)).into(),
                );
                let mut spared = &std::mem::take(&mut self.present) - &covered;
                spared.extend(self.spared.take().into_iter().flat_map(|it| it.1));
                self.spared = Some((context.now(), spared));
                self.flushed.extend(covered);
            }
            (SlotMapCall::List, Reply::Array(reply)) => {
                let (keys, is_complete) = match &reply[..] {
                    [Reply::Text(cursor), Reply::Array(keys)] => (keys, cursor == "0"),
                    _ => (reply, true),
                };
                let is_listed = |key: &&String| keys.contains(&Reply::Text((*key).clone()));
                if let Some(key) = covered
                    .iter()
                    .find(|it| is_complete && !is_listed(it))
                    .or(self.flushed.iter().find(is_listed))
                {
                    return Err(format!("the listing is wrong about {key}"));
                }
                context.count("keys listed by slot map", covered.len() as u64);
            }
            _ => return Err(UNEXPECTED.into()),
        }
        Ok(())
    }
}

fn own_epoch(nodes: &str) -> String {
    let line = nodes.lines().filter(|it| it.contains("myself"));
    line.filter_map(|it| it.split(' ').nth(6)).collect()
}

/// The slots in the `myself` line of CLUSTER NODES.
pub fn own_slots(nodes: &str) -> SlotSet {
    let line = nodes.lines().filter(|it| it.contains("myself"));
    let ranges = line
        .flat_map(|it| it.split(' ').skip(8))
        .map(|it| it.split_once('-').unwrap_or((it, it)));
    ranges
        .map(|it| (it.0.parse().expect("a slot"), it.1.parse().expect("a slot")))
        .collect()
}
