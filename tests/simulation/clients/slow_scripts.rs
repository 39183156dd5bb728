//! Scripts that compute long enough to be moved to their own thread before their first write, or to need a verdict after it.
//! Each call appends its mark to one key or two. It must be applied at most once, and to both or neither.

use std::collections::BTreeSet;

use ringfort_cluster::sim::SimRng;

use super::replies::{Outcome, Reply, UNEXPECTED};
use super::{words, Call, Request};
use crate::context::Context;

/// Exceeds the instruction limit at once.
const ENDLESS: &str = " string.rep('x', 1e11)";
/// The start of the errors for a script that has reached that limit, and for one that was lost with its leader.
const ENDED: &str = "ERR the script was ended ";

/// Library functions are charged for the length of their arguments, so this counts as that many million
/// instructions and takes almost no real time. The last loop lets the node notice a long script.
pub fn computation(millions: f64) -> String {
    let calls = (millions * 67.0) as u32;
    format!(" local text = string.rep('x', 80000) for i = 1, {calls} do string.find(text, 'x') end for i = 1, 3000 do end")
}

#[derive(Default)]
pub struct SlowScripts {
    calls: Vec<SlowCall>,
}

struct SlowCall {
    keys: Vec<String>,
    is_in_multi: bool,
    /// It counts only if its leader says that it has finished.
    needs_verdict: bool,
    is_endless: bool,
    /// `None` while the outcome is unknown.
    is_applied: Option<bool>,
}

impl SlowScripts {
    /// An argument that only the next call has.
    pub fn next_mark(&self) -> String {
        mark(self.calls.len())
    }

    /// Without `may_fail`, the script neither is endless nor ends with its leader.
    pub(super) fn next(&mut self, tags: &[String], may_fail: bool, rng: &mut SimRng) -> Request {
        let (number, first) = (self.calls.len(), rng.index(tags.len()));
        let count = if rng.one_in(3) { tags.len().min(2) } else { 1 };
        let key = |at| format!("slow{{{}}}", tags[(first + at) % tags.len()]);
        let keys: Vec<String> = (0..count).map(key).collect();
        // Keys that are not declared are the first arguments.
        let (table, declared) = match rng.one_in(4) {
            true => ("ARGV", 0),
            false => ("KEYS", count),
        };
        // No verdict; one that cannot undo it; one that decides.
        let later_millions = [0.0, 0.0, 2.5, 6.0, 6.0][rng.index(if may_fail { 5 } else { 3 })];
        let (needs_verdict, is_endless) = (later_millions > 5.0, rng.one_in(8) && may_fail);
        let mut text = match later_millions == 0.0 || rng.one_in(3) {
            true => computation(1.1),
            false => String::new(),
        };
        if rng.one_in(2) {
            // It then borrows the data of its group.
            text += &format!(" redis.call('STRLEN', {table}[1])");
        }
        let last = count - declared + 1;
        for at in 1..=count {
            text += &format!(" redis.call('APPEND', {table}[{at}], ARGV[{last}])");
        }
        text += &computation(later_millions);
        if is_endless {
            text += ENDLESS;
        }
        let mut eval = vec!["EVAL".into(), text + " return 1", declared.to_string()];
        eval.extend(keys.iter().cloned().chain([mark(number)]));
        let is_in_multi = rng.one_in(4);
        self.calls.push(SlowCall {
            keys,
            is_in_multi,
            needs_verdict: needs_verdict || is_endless,
            is_endless,
            is_applied: None,
        });
        Request {
            commands: match is_in_multi {
                true => vec![words("MULTI"), eval, words("EXEC")],
                false => vec![eval],
            },
            call: Call::SlowScript(number),
        }
    }

    pub(super) fn record(
        &mut self,
        number: usize,
        outcome: &Outcome,
        context: &mut Context,
    ) -> Result<(), String> {
        let call = &mut self.calls[number];
        let expected = match call.is_in_multi {
            true => Reply::Array(vec![Reply::Int(1)]),
            false => Reply::Int(1),
        };
        match outcome {
            Outcome::Answered(Reply::Error(text))
                if call.needs_verdict && text.starts_with(ENDED) =>
            {
                call.is_applied = Some(false);
                context.count("slow scripts ended", 1);
            }
            Outcome::Answered(reply) if *reply == expected && !call.is_endless => {
                call.is_applied = Some(true);
                context.count("slow scripts in MULTI", call.is_in_multi.into());
                context.count("slow scripts on two shards", (call.keys.len() > 1).into());
            }
            Outcome::Answered(_) => return Err(UNEXPECTED.into()),
            Outcome::Refused => call.is_applied = Some(false),
            Outcome::Unknown => {}
        }
        Ok(())
    }

    /// Compares the calls with the final values of their keys. Returns the number of calls.
    pub fn check(&self, value_of: impl Fn(&str) -> Vec<u8>) -> Result<u64, String> {
        let keys: BTreeSet<&String> = self.calls.iter().flat_map(|it| &it.keys).collect();
        let mut applied = BTreeSet::new();
        for key in keys {
            for mark in String::from_utf8_lossy(&value_of(key)).split_inclusive('>') {
                if !applied.insert((key, mark.to_string())) {
                    return Err(format!("slow script {mark} was applied twice to {key}"));
                }
            }
        }
        for (number, call) in self.calls.iter().enumerate() {
            let has = |key| applied.contains(&(key, mark(number)));
            let expected = call
                .is_applied
                .unwrap_or_else(|| !call.is_endless && has(&call.keys[0]));
            if let Some(key) = call.keys.iter().find(|it| has(it) != expected) {
                let problem = if expected { "missing" } else { "unexpected" };
                return Err(format!("slow script {number} is {problem} in {key}"));
            }
        }
        Ok(self.calls.len() as u64)
    }
}

fn mark(number: usize) -> String {
    format!("<s{number}>")
}
