//! Transactions across groups: transfers between accounts, whose sum must stay zero, and MULTI
//! blocks and scripts that append to lists and read others. Together with plain commands on the
//! same lists they must be strictly serializable. Every other list is a stream.

use ringfort_cluster::sim::history::CallId;
use ringfort_cluster::sim::serial::{Access, ListElement, ListNumber, StepResult};
use ringfort_cluster::sim::{check_transactions, History, Micros, Operation, SimRng};

use super::commands::{atomically, multi, script};
use super::replies::{Outcome, Reply, UNEXPECTED};
use super::{tag_in_shard, Call, Request};
use crate::context::Context;
use crate::plan::Plan;

/// Lists that are in use at a time.
const SLOTS: usize = 4;
/// A list with this many elements is replaced: every read returns all of it.
const ELEMENTS_MAX: usize = 16;
pub const AMOUNT_MAX: u64 = 100;
/// With only two, a transfer that overwrites another one would keep the sum.
const ACCOUNTS: usize = 4;
/// The digits of an element that makes its list large. Leaders send at most 2 KB of values to a
/// coordinator that has a replica.
const LARGE_ELEMENT_DIGITS: usize = 2200;

/// The second account is not among the keys that the call declares.
const TRANSFER: &str =
    "redis.call('DECRBY', KEYS[1], ARGV[2]); return redis.call('INCRBY', ARGV[1], ARGV[2])";

#[derive(Clone, Copy)]
pub enum LedgerCall {
    /// `is_plain`: one command without MULTI.
    Lists {
        call: CallId,
        is_plain: bool,
    },
    Transfer,
    /// Reads all accounts.
    Total,
}

/// A list in use.
struct Slot {
    /// Keeps all lists of this slot in one shard.
    tag: String,
    list: ListNumber,
    appended: usize,
}

pub struct Ledger {
    accounts: Vec<String>,
    slots: Vec<Slot>,
    /// The key and the slot of every list.
    lists: Vec<(String, usize)>,
    last_element: ListElement,
    has_large_values: bool,
    history: History<Vec<Access>, Vec<StepResult>>,
}

impl Ledger {
    pub fn new(plan: &Plan) -> Self {
        let tag = |number| tag_in_shard(plan.shards, number);
        let accounts = (0..ACCOUNTS).map(|at| format!("account{at}{{{}}}", tag(at)));
        let slots = (0..SLOTS).map(|at| Slot {
            tag: tag(at),
            list: 0,
            appended: 0,
        });
        let mut ledger = Self {
            accounts: accounts.collect(),
            slots: slots.collect(),
            lists: Vec::new(),
            last_element: 0,
            has_large_values: plan.has_large_values,
            history: History::default(),
        };
        (0..SLOTS).for_each(|at| ledger.begin_list(at));
        ledger
    }

    fn begin_list(&mut self, at: usize) {
        let slot = &mut self.slots[at];
        (slot.list, slot.appended) = (self.lists.len() as ListNumber, 0);
        self.lists
            .push((format!("list{}{{{}}}", slot.list, slot.tag), at));
    }

    pub fn next(&mut self, client: u32, now: Micros, rng: &mut SimRng) -> Request {
        match rng.below(12) {
            0..=2 => self.transfer(rng),
            3 => self.total(),
            4 => {
                let line = format!("MGET {}", self.accounts.join(" "));
                Request::new(&line, Call::Ledger(LedgerCall::Total))
            }
            5..=7 => {
                let at = rng.index(SLOTS);
                let access = match rng.one_in(2) {
                    true => self.append(at),
                    false => Access::Read(self.slots[at].list),
                };
                let (call, is_plain) = (self.history.call(client, vec![access], now), true);
                Request::new(
                    &self.line(access),
                    Call::Ledger(LedgerCall::Lists { call, is_plain }),
                )
            }
            _ => {
                let steps = self.steps(rng);
                self.on_lists(client, steps, now, |lines| atomically(lines, rng))
            }
        }
    }

    /// One for the lists of each slot, and one for the accounts.
    pub fn final_reads(&self) -> usize {
        SLOTS + 1
    }

    pub fn final_read(&mut self, client: u32, part: usize, now: Micros) -> Request {
        let lists = (0..).zip(&self.lists).filter(|(_, list)| list.1 == part);
        let reads: Vec<Access> = lists.map(|(list, _)| Access::Read(list)).collect();
        match reads.is_empty() {
            true => self.total(),
            false => self.on_lists(client, reads, now, multi),
        }
    }

    pub fn two_accounts(&self, rng: &mut SimRng) -> [String; 2] {
        let from = rng.index(ACCOUNTS);
        let to = (from + 1 + rng.index(ACCOUNTS - 1)) % ACCOUNTS;
        [from, to].map(|at| self.accounts[at].clone())
    }

    fn transfer(&self, rng: &mut SimRng) -> Request {
        let [from, to] = &self.two_accounts(rng);
        let amount = rng.between(1, AMOUNT_MAX).to_string();
        let lines = [
            format!("DECRBY {from} {amount}"),
            format!("INCRBY {to} {amount}"),
        ];
        let commands = match rng.below(6) {
            0 => vec![["EVAL", TRANSFER, "1", from, to, &amount]
                .map(String::from)
                .into()],
            1 => vec![script(&lines, &[])],
            // Its keys may be large, and may be in shards that are not written.
            2 => {
                let lists = self
                    .slots
                    .iter()
                    .map(|it| &self.lists[it.list as usize].0[..]);
                vec![script(&lines, &lists.collect::<Vec<_>>())]
            }
            _ => multi(&lines),
        };
        let call = Call::Ledger(LedgerCall::Transfer);
        Request { commands, call }
    }

    fn total(&self) -> Request {
        let lines = self.accounts.iter().map(|it| format!("GET {it}"));
        Request {
            commands: multi(&lines.collect::<Vec<_>>()),
            call: Call::Ledger(LedgerCall::Total),
        }
    }

    fn append(&mut self, at: usize) -> Access {
        if self.slots[at].appended == ELEMENTS_MAX {
            self.begin_list(at);
        }
        self.slots[at].appended += 1;
        self.last_element += 1;
        Access::Append(self.slots[at].list, self.last_element)
    }

    fn steps(&mut self, rng: &mut SimRng) -> Vec<Access> {
        let (first, count) = (rng.index(SLOTS), 2 + rng.index(SLOTS - 1));
        let mut steps = Vec::new();
        for at in (first..first + count).map(|at| at % SLOTS) {
            let (reads, appends) = [(true, false), (false, true), (true, true)][rng.index(3)];
            steps.extend(reads.then_some(Access::Read(self.slots[at].list)));
            steps.extend(appends.then(|| self.append(at)));
        }
        steps
    }

    fn on_lists(
        &mut self,
        client: u32,
        steps: Vec<Access>,
        now: Micros,
        commands_of: impl FnOnce(&[String]) -> Vec<Vec<String>>,
    ) -> Request {
        let lines: Vec<String> = steps.iter().map(|step| self.line(*step)).collect();
        let (call, is_plain) = (self.history.call(client, steps, now), false);
        Request {
            commands: commands_of(&lines),
            call: Call::Ledger(LedgerCall::Lists { call, is_plain }),
        }
    }

    fn line(&self, access: Access) -> String {
        let (Access::Append(list, _) | Access::Read(list)) = access;
        let (key, is_stream) = (&self.lists[list as usize].0, list % 2 == 1);
        match access {
            Access::Append(_, element) => {
                let is_large = self.has_large_values && element % ELEMENTS_MAX as ListElement == 1;
                let digits = if is_large { LARGE_ELEMENT_DIGITS } else { 0 };
                match is_stream {
                    true => format!("XADD {key} * element {element:0digits$}"),
                    false => format!("RPUSH {key} {element:0digits$}"),
                }
            }
            Access::Read(_) if is_stream => format!("XRANGE {key} - +"),
            Access::Read(_) => format!("LRANGE {key} 0 -1"),
        }
    }

    pub fn record(
        &mut self,
        call: LedgerCall,
        outcome: &Outcome,
        context: &mut Context,
    ) -> Result<(), String> {
        match (call, outcome) {
            (LedgerCall::Lists { call, .. }, Outcome::Refused) => self.history.failed(call),
            (_, Outcome::Refused | Outcome::Unknown) => {}
            (LedgerCall::Lists { call, is_plain }, Outcome::Answered(reply)) => {
                let replies = match reply {
                    Reply::Array(replies) if !is_plain => replies,
                    reply => std::slice::from_ref(reply),
                };
                let results: Option<_> = replies.iter().map(step_result).collect();
                self.history
                    .answered(call, context.now(), results.ok_or(UNEXPECTED)?);
                context.count("transactions", 1);
            }
            (LedgerCall::Transfer, Outcome::Answered(Reply::Int(_) | Reply::Array(_))) => {}
            (LedgerCall::Total, Outcome::Answered(Reply::Array(balances))) => {
                let sum: Option<i64> = balances.iter().map(Reply::number).sum();
                if sum.ok_or(UNEXPECTED)? != 0 {
                    return Err("half of a transfer is visible".into());
                }
            }
            _ => return Err(UNEXPECTED.into()),
        }
        Ok(())
    }

    pub fn check(&self) -> Result<(), String> {
        let operations = self.history.operations();
        check_transactions(operations).map_err(|violation| {
            let lines = violation.places.iter().map(|&place| {
                let Operation {
                    client,
                    command,
                    called,
                    outcome,
                } = &operations[place];
                let called_ms = *called as f64 / 1000.0;
                format!("\n  {called_ms:>9.3} ms client {client} {command:?} -> {outcome:?}")
            });
            let (anomaly, lines) = (&violation.anomaly, lines.collect::<String>());
            format!("transactions are not strictly serializable ({anomaly:?}){lines}")
        })
    }
}

/// An element of a list, or the only value of a stream entry.
fn element(reply: &Reply) -> Option<ListElement> {
    match reply {
        Reply::Text(text) => text.parse().ok(),
        Reply::Array(parts) => element(parts.last()?),
        _ => None,
    }
}

fn step_result(reply: &Reply) -> Option<StepResult> {
    match reply {
        Reply::Int(length) => Some(StepResult::Length(*length as usize)),
        // The id of a stream entry.
        Reply::Text(_) => Some(StepResult::Appended),
        Reply::Array(elements) => {
            let elements: Option<_> = elements.iter().map(element).collect();
            elements.map(StepResult::Elements)
        }
        _ => None,
    }
}
