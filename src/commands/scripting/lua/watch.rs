//! Watches a running script: estimates its work, registers it as busy, and stops it when it is killed or has to wait for a verdict.

use ringfort_protocol::Args;
use ringfort_store::{Keyspace, ValueRef};

use super::super::busy::{self, Entered};
use super::super::effects;
use super::super::supervised::{Runner, Supervised, CERTAIN_WORK_MAX};
use super::limits::{Budget, Excess, ScriptMemory, INSTRUCTIONS_FIRST, SLOW_STEPS_COUNTED_SINCE};
use crate::framework::spec::Command;
use crate::{for_each_key, Call, Flags};

/// A library function or command that does this much work is followed by a check, like [`INSTRUCTIONS_PER_CHECK`](super::limits) instructions.
const WORK_PER_CHECK: i64 = 200_000;
/// The work of an element that a command reads, and may have to sort.
const READ_ELEMENT_WORK: i64 = 8;
/// The same before [`SLOW_STEPS_COUNTED_SINCE`].
const OLD_READ_ELEMENT_WORK: i64 = 2;
/// The work of one that it writes.
const WRITTEN_ELEMENT_WORK: i64 = 16;
/// This many [processed bytes](ScriptMemory::processed_bytes) count like an instruction.
const LUA_BYTES_PER_WORK: u64 = 8;
/// The same for the arguments of a write.
const WRITTEN_BYTES_PER_WORK: usize = 4;
/// The same for the reply of a command, so that a follower stops before it has read 10 MB.
const REPLY_BYTES_PER_WORK: usize = 2;

/// Not every command reports what it visits. So after this many calls, each that may be slow also counts a share of its values' sizes.
const UNSIZED_CALLS_MAX: u32 = 32;
const ELEMENTS_PER_WORK: usize = 16;
const STRING_BYTES_PER_WORK: usize = 256;
/// A write to a vector set searches its graph.
const VECTORS_COMPARED_MAX: usize = 4096;
const VECTOR_WORK: usize = 4;
const COMPONENTS_PER_WORK: usize = 32;

pub struct Watch<'a> {
    args: Args<'a>,
    pub supervised: Option<Supervised>,
    /// Its writes cannot be taken back, unless it is supervised.
    may_write: bool,
    /// What its commands and library functions have cost beyond their instructions.
    extra_work: i64,
    calls: u32,
    checked_at: i64,
    /// Its registration as a busy script, once it has run for long.
    busy: Option<Entered>,
}

impl<'a> Watch<'a> {
    pub fn new(args: Args<'a>, may_write: bool) -> Self {
        Self {
            args,
            supervised: None,
            may_write,
            extra_work: 0,
            calls: 0,
            checked_at: 0,
            busy: None,
        }
    }

    /// Counts a command. `elements` is its [`Reply::work`](ringfort_protocol::Reply::work).
    pub fn count_command(&mut self, call: &Call, is_write: bool, elements: usize) {
        let elements = elements.min(u32::MAX as usize) as i64;
        self.extra_work += match is_write {
            true => {
                let bytes = call.args.payload_bytes() / WRITTEN_BYTES_PER_WORK;
                elements * WRITTEN_ELEMENT_WORK + bytes as i64
            }
            false if call.semantics < SLOW_STEPS_COUNTED_SINCE => elements * OLD_READ_ELEMENT_WORK,
            false => elements * READ_ELEMENT_WORK,
        };
    }

    /// Counts the size of a command's reply.
    pub fn count_reply(&mut self, call: &Call, bytes: usize) {
        if self.is_logged() && call.semantics >= SLOW_STEPS_COUNTED_SINCE {
            self.extra_work += (bytes / REPLY_BYTES_PER_WORK) as i64;
        }
    }

    /// Whether every replica runs the script, and its work decides if they need a verdict.
    #[inline]
    pub fn is_logged(&self) -> bool {
        (self.supervised).is_some_and(|it| it.runner != Runner::Coordinator)
    }

    /// Called before a command runs on `keyspace`.
    #[inline]
    pub fn count_sizes(&mut self, command: &Command, call: &Call, keyspace: &Keyspace) {
        self.calls = self.calls.saturating_add(1);
        if self.calls <= UNSIZED_CALLS_MAX || !self.is_logged() {
            return;
        }
        let counts_steps = call.semantics >= SLOW_STEPS_COUNTED_SINCE;
        // Redis calls these fast, although they hash a whole string.
        let is_digest = counts_steps && matches!(command.name, "DIGEST" | "DELEX");
        if is_digest || !command.flags.has(Flags::FAST) {
            for_each_key(command, &call.args, |at, flags| {
                self.extra_work += match keyspace.peek(call.arg(at), call.now) {
                    Some(ValueRef::Str(string)) => string.len() / STRING_BYTES_PER_WORK,
                    Some(ValueRef::VectorSet(set)) if counts_steps && flags.writes() => {
                        let work_each = VECTOR_WORK + set.form().dimension / COMPONENTS_PER_WORK;
                        set.len().min(VECTORS_COMPARED_MAX) * work_each
                    }
                    value => value.map_or(0, |it| it.elements() / ELEMENTS_PER_WORK),
                } as i64;
            });
        }
    }

    pub fn count(&mut self, work: i64) {
        self.extra_work += work;
    }

    /// The work so far.
    #[inline]
    pub fn work(&self, budget: &Budget, memory: &ScriptMemory) -> i64 {
        let of_bytes = (memory.processed_bytes() / LUA_BYTES_PER_WORK) as i64;
        budget.run().saturating_add(self.extra_work + of_bytes)
    }

    /// The processed bytes beyond which the script would have to wait for a verdict anyway.
    pub fn processed_max(&self) -> u64 {
        match self.supervised.map(|it| it.runner) {
            Some(Runner::Replica) => (CERTAIN_WORK_MAX as u64 + 1) * LUA_BYTES_PER_WORK,
            _ => u64::MAX,
        }
    }

    /// The same for the reply of one command, if this replica needs a verdict for a long script.
    pub fn reply_bytes_max(&self, call: &Call) -> Option<usize> {
        let bytes = Some(self.processed_max()).filter(|it| *it != u64::MAX)?;
        Some(match call.semantics >= SLOW_STEPS_COUNTED_SINCE {
            true => (CERTAIN_WORK_MAX as usize + 1) * REPLY_BYTES_PER_WORK,
            false => bytes as usize,
        })
    }

    /// Whether the script's command is so long after this much work that no replica applies it without a verdict.
    pub fn needs_verdict(&self, work: i64) -> bool {
        (self.supervised).is_some_and(|it| it.earlier_work.saturating_add(work) > CERTAIN_WORK_MAX)
    }

    #[inline]
    pub fn is_due(&self, budget: &Budget, memory: &ScriptMemory) -> bool {
        self.work(budget, memory) - self.checked_at > WORK_PER_CHECK
    }

    /// Returns the reason if the script must stop.
    pub fn check(&mut self, budget: &Budget, memory: &ScriptMemory) -> Option<Excess> {
        let work = self.work(budget, memory);
        self.checked_at = work;
        if busy::is_speculating() {
            return busy::is_killed_here().then_some(Excess::Killed);
        }
        let runner = self.supervised.map(|it| it.runner);
        let needs_verdict = self.needs_verdict(work);
        match runner {
            _ if self.supervised.is_some_and(|it| it.is_in_vain) => return Some(Excess::Killed),
            Some(Runner::Replica) => return needs_verdict.then_some(Excess::Undecided),
            // No replica repeats this run, so it may be deferred by an estimate.
            Some(Runner::Coordinator) if work > INSTRUCTIONS_FIRST && budget.may_be_put_off() => {
                return Some(Excess::PutOff)
            }
            _ if work <= INSTRUCTIONS_FIRST && !needs_verdict => return None,
            _ => {}
        }
        let is_bound = self.may_write && runner.is_none();
        let busy = (self.busy).get_or_insert_with(|| Entered::here(&self.args, is_bound));
        busy.set_awaited(effects::is_recording() || runner == Some(Runner::Proposer));
        busy.call_hook();
        let may_stop = needs_verdict || runner != Some(Runner::Proposer);
        (may_stop && busy.is_killed()).then_some(Excess::Killed)
    }
}
