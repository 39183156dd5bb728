//! A command packaged with the values of its locked keys, so that any thread can run it. Used for
//! commands on much data (RENAME of a large string, ZUNIONSTORE), for slow scripts, and for
//! commands whose keys depend on values (SORT with patterns). Knows no leaders and no clients.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use ringfort_cluster::entry::laid_out;
use ringfort_cluster::{GroupId, GroupMap, SlotSet};
use ringfort_commands::internal::effects::Effect;
use ringfort_commands::internal::slot_flush::flush_args;
use ringfort_commands::internal::two_phase::Effects;
use ringfort_commands::report::DatabaseSize;
use ringfort_commands::scripting::busy::Entered;
use ringfort_commands::scripting::{was_put_off, WantedKeys};
use ringfort_commands::tally::{self, CommandTally, SlowCall};
use ringfort_commands::transactions::on_copies::{with_pages, Pages};
use ringfort_commands::{Call, CommandError, CommandFamily};
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::{EventFilter, Timestamp, Value};

use super::coordinator::{Participant, STAGE_BYTES_MAX};
use super::request::TransactionRequest;
use crate::group::{values, wanted};
use crate::multikey::copy_run::{self, CopyRun};
use crate::multikey::cost::{visits_whole_values, work_of, KEY_COST_BYTES, OFFLOAD_COST_MIN};
use crate::multikey::gathered::{GatheredOutcome, ScratchDatabases};
use crate::reply::held::HeldReads;
use crate::reply::io::Gathered;
use crate::reply::limits::ReplyLimits;
use crate::request::caller::Caller;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;

const NOT_ALONE: &str =
    "ERR cannot repeat the script within this transaction. No changes were made";

/// Up to this cost, running [`Work`] is cheaper than handing it to another thread.
const INLINE_COST_MAX: usize = 16 << 10;

/// The size of more values is extrapolated.
const SAMPLED_VALUES_MAX: usize = 4096;

/// Keys that a group locks and reads in one step: about a third of a millisecond.
const KEYS_PER_STEP: usize = 256;
/// Participants are numbered with 16 bits. With more keys than this allows, each step gets more.
const EXTRA_PARTICIPANTS_MAX: usize = 32 << 10;

/// Smaller effects are copied within a millisecond, so they are not laid out like a log entry.
const LAY_OUT_BYTES_MIN: usize = 1 << 20;
/// Space in front of laid-out effects, for the first arguments of the step.
const STEP_HEAD_BYTES: usize = 4 << 10;

/// Whether a command costs more than `max`. The arguments of an EXEC, and JSON text, which has to
/// be parsed, count like values.
fn costs_more(max: usize, call: &Invocation, keys: usize, bytes: impl FnOnce() -> usize) -> bool {
    let command = call.command.command;
    let args = match command.keys_within.is_some() || command.family == CommandFamily::Json {
        true => call.args.payload_bytes(),
        false => 0,
    };
    // With many keys, merely adding up the sizes of their values is slow.
    keys * KEY_COST_BYTES > max || work_of(call, keys, bytes() + args) > max
}

/// Whether a request has to run as [`Work`]. `listed` is the number of names that KEYS has found for it.
pub(super) fn is_heavy(request: &TransactionRequest, inputs: &Inputs, listed: usize) -> bool {
    let (invocation, command) = (request.invocation(), request.command.command);
    if command.more_keys.is_some() || was_put_off(&invocation.args) {
        return true;
    }
    let visits_values = visits_whole_values(&invocation);
    // Scripts belong to the worker's thread. Those of a batch can be run separately.
    if request.runs_scripts && !(visits_values && request.is_packed_batch()) {
        return false;
    }
    let bytes = || if visits_values { inputs.bytes() } else { 0 };
    // A key can have a value in each database.
    let values = inputs.local.iter().map(Vec::len).sum();
    let keys = request.keys.len().max(values) + listed;
    costs_more(OFFLOAD_COST_MIN, &invocation, keys, bytes)
}

/// The values that the participants have returned.
#[derive(Default)]
pub struct Inputs {
    /// From groups of this process. One list per reply, because a single one would be copied as it
    /// grows.
    pub local: Vec<Vec<Gathered>>,
    /// Replies to RF.LOCK.
    pub encoded: Vec<Vec<u8>>,
    /// The wall clock of an earlier run of the command; 0 before the first.
    now: Timestamp,
}

impl Inputs {
    pub fn of(values: Vec<Gathered>, now: Timestamp) -> Self {
        let (local, encoded) = (vec![values], Vec::new());
        Self {
            local,
            encoded,
            now,
        }
    }

    /// Copies for a script that may have to run again. Large values are shared.
    pub fn kept(values: &mut [Gathered], now: Timestamp) -> Self {
        values.iter_mut().for_each(|value| value.held.share());
        Self::of(values.to_vec(), now)
    }

    fn values(&self) -> impl Iterator<Item = &Gathered> {
        self.local.iter().flatten()
    }

    /// Bytes of the decoded values that are not shared with their group. Long lists are sampled.
    pub fn held_bytes(&self) -> usize {
        let bytes = |it: &Gathered| match &it.held.value {
            Value::Shared(_) | Value::ZeroCopy(_) => it.key.len(),
            value => it.key.len() + value.total_bytes(),
        };
        let of_list = |list: &Vec<Gathered>| {
            let step = 1 + list.len() / SAMPLED_VALUES_MAX;
            step * list.iter().step_by(step).map(bytes).sum::<usize>()
        };
        self.local.iter().map(of_list).sum()
    }

    fn bytes(&self) -> usize {
        // A compressed string costs as much as its original.
        let values = self.values().map(|it| &it.held.value);
        let local = values.map(|it| it.total_bytes().max(it.as_value_ref().bytes()));
        local.chain(self.encoded.iter().map(Vec::len)).sum()
    }

    /// All values, and the latest wall clock of their leaders: expiry times must come from the
    /// clocks that will judge them. None if a reply is malformed, or has an unwanted database.
    pub fn decode(mut self, is_wanted: impl Fn(u16) -> bool) -> Option<(Vec<Gathered>, Timestamp)> {
        let mut all: Vec<Gathered> = self.local.into_iter().flatten().collect();
        for reply in self.encoded {
            let (clock, values) = values::read(&reply)?;
            self.now = self.now.max(clock);
            all.extend(values);
        }
        let are_valid = all.iter().all(|it| is_wanted(it.database));
        are_valid.then_some((all, self.now))
    }
}

/// A command with the values that were gathered for it.
pub struct Work {
    call: SharedCall,
    now: Timestamp,
    pub(super) seed: u64,
    pub(super) event_filter: EventFilter,
    pub(super) reply_limits: ReplyLimits,
    /// `None` until all nodes understand outlines.
    pub(super) held_reads: Option<Arc<HeldReads>>,
    /// The arguments of [`Databases::set_uncopied`].
    key_totals: Option<Vec<DatabaseSize>>,
    uncopied_names: Vec<(u16, Vec<u8>)>,
    pub(super) pages: Option<Arc<dyn Pages>>,
    /// See [`TransactionRequest::may_run_again`].
    may_run_again: bool,
    /// See [`TransactionRequest::covered_slots`].
    slots: Option<SlotSet>,
    map: GroupMap,
    scratch: ScratchDatabases,
    /// Not in `scratch` yet.
    inputs: Inputs,
    /// The size of all its values.
    bytes: usize,
    /// The number of keys that the command names.
    keys: usize,
    /// The keys that were locked from the start, until the extra ones are known.
    locked: Option<Vec<Vec<u8>>>,
}

/// A command that shares its arguments with its request.
struct SharedCall {
    line: CommandLine<Arc<OwnedArgs>>,
    database: u16,
    caller: Caller,
}

impl SharedCall {
    fn invocation(&self) -> Invocation<'_> {
        Invocation::new(self.line.borrowed(), self.database, self.caller)
    }
}

/// The result of [`Work::run`].
pub enum Worked {
    /// These keys have to be locked too.
    NeedsExtra(Box<Work>, Vec<Participant>),
    /// It has to run again, with these keys and the same values.
    Wants(WantedKeys, Inputs),
    Ran(Result<Box<WorkResult>, CommandError>),
    /// It has run, and may have to run again with the same values after its [pause](super::pause).
    Pauses(Box<WorkResult>, Inputs),
    /// A participant's reply could not be decoded.
    Unreadable,
}

/// The outcome and the statistics of a command that has run.
pub struct WorkResult {
    /// Its effects have moved to `effects`.
    pub(super) outcome: GatheredOutcome,
    pub(super) effects: Vec<(GroupId, Effects)>,
    /// Hits and misses.
    pub(super) lookups: (u64, u64),
    pub(super) took_ns: u64,
    /// The commands that it has called, and the slow ones among them.
    pub(super) tally: Option<Box<CommandTally>>,
    pub(super) slow: Vec<SlowCall>,
}

impl Work {
    /// `scratch` must be empty.
    pub(super) fn new(
        request: &TransactionRequest,
        scratch: ScratchDatabases,
        map: GroupMap,
    ) -> Self {
        let now = Timestamp::default();
        Self {
            call: SharedCall {
                line: request.line.clone(),
                database: request.database,
                caller: request.target.caller(),
            },
            now,
            seed: 0,
            event_filter: EventFilter::default(),
            reply_limits: ReplyLimits::default(),
            held_reads: None,
            key_totals: None,
            uncopied_names: Vec::new(),
            pages: None,
            may_run_again: request.may_run_again(),
            slots: request.covered_slots(),
            map,
            scratch,
            inputs: Inputs::default(),
            bytes: 0,
            keys: request.keys.len(),
            locked: (request.command.command.more_keys).map(|_| request.keys.clone()),
        }
    }

    /// Supplies the values for the next run. A script that runs again keeps its earlier time.
    pub(super) fn add(&mut self, inputs: Inputs, wall: Timestamp) {
        let count: usize = inputs.local.iter().map(Vec::len).sum();
        self.bytes += match count * KEY_COST_BYTES {
            ..=INLINE_COST_MAX => inputs.bytes(),
            // Too many to run inline whatever their size, which would be slow to add up.
            many => many,
        };
        if inputs.now == Timestamp(0) {
            self.now = self.now.max(wall);
        }
        self.inputs = inputs;
    }

    /// For a transaction that has locked all groups.
    pub(super) fn set_uncopied(&mut self, totals: Vec<DatabaseSize>, names: Vec<(u16, Vec<u8>)>) {
        (self.key_totals, self.uncopied_names) = (Some(totals), names);
    }

    /// Whether the worker should run it itself.
    pub(crate) fn is_light(&self) -> bool {
        let invocation = self.call.invocation();
        let keys = self.keys + self.uncopied_names.len();
        !costs_more(INLINE_COST_MAX, &invocation, keys, || self.bytes)
    }

    /// The call, if it is that of a slow script.
    pub(crate) fn script(&self) -> Option<Args<'_>> {
        Some(self.call.line.args.as_args()).filter(was_put_off)
    }

    /// Runs the command, unless it needs extra keys. A slow script passes `busy`, through which
    /// SCRIPT KILL can stop it.
    pub(crate) fn run(mut self: Box<Self>, busy: Option<Entered>) -> Worked {
        let inputs = std::mem::take(&mut self.inputs);
        let Some((mut values, now)) = inputs.decode(|it| self.scratch.databases.includes(it))
        else {
            return Worked::Unreadable;
        };
        keep_covered(&mut values, self.slots.as_ref());
        self.now = self.now.max(now);
        // Starting over would release the locks, and a set that keeps growing would never be caught up with.
        let kept = match self.may_run_again {
            true => Inputs::kept(&mut values, self.now),
            false => Inputs::default(),
        };
        self.scratch.put(values, self.now);
        let extra = self.locked.take().map(|it| self.extra_participants(&it));
        if let Some(extra) = extra.filter(|extra| !extra.is_empty()) {
            return Worked::NeedsExtra(self, extra);
        }
        match self.execute(busy) {
            Ok(ran) if !ran.outcome.views.is_empty() => Worked::Pauses(Box::new(ran), kept),
            Ok(ran) => Worked::Ran(Ok(Box::new(ran))),
            Err(wanted) => Worked::Wants(wanted, kept),
        }
    }

    fn extra_participants(&self, locked: &[Vec<u8>]) -> Vec<Participant> {
        let locked: HashSet<&[u8]> = locked.iter().map(Vec::as_slice).collect();
        let mut by_group: BTreeMap<GroupId, Vec<&Vec<u8>>> = BTreeMap::new();
        let extra = self.scratch.more_keys(&self.call.invocation(), self.now);
        for key in extra.keys.iter().filter(|key| !locked.contains(&key[..])) {
            let group = self.map.group_of_key(key);
            by_group.entry(group).or_default().push(key);
        }
        let per_step = KEYS_PER_STEP.max(extra.keys.len() / EXTRA_PARTICIPANTS_MAX);
        let wanted = wanted::word(self.call.database, &extra);
        let mut participants = Vec::new();
        for (group, keys) in by_group {
            for keys in keys.chunks(per_step) {
                let lock = OwnedArgs::new(std::iter::once(&wanted).chain(keys.iter().copied()));
                participants.push(Participant::new(group, lock));
            }
        }
        participants
    }

    fn execute(self: Box<Self>, busy: Option<Entered>) -> Result<WorkResult, WantedKeys> {
        let began = Instant::now();
        let (invocation, mut scratch) = (self.call.invocation(), self.scratch);
        let call = Call {
            seed: self.seed,
            ..invocation.call(self.now)
        };
        let databases = &mut scratch.databases;
        if let Some(totals) = &self.key_totals {
            databases.set_uncopied(totals.iter().map(|it| it.totals()), self.uncopied_names);
        }
        databases.set_event_filter(self.event_filter);
        let limits = (self.reply_limits, self.held_reads.as_deref());
        let run = || copy_run::run(databases, &invocation, &call, limits, busy);
        let ran = with_pages(self.pages, run);
        let lookups = scratch.take_lookups();
        let fail = |error: CommandError| {
            let mut reply = Vec::new();
            error.write(&mut Reply::new(&mut reply, call.proto));
            GatheredOutcome::without_effects(reply)
        };
        let group_of = |key: &[u8]| self.map.group_of_key(key);
        let mut outcome = match ran {
            CopyRun::Ended(run) => scratch.outcome(run, self.now, group_of),
            CopyRun::Failed(error) => fail(error),
            CopyRun::Wants(wanted) => return Err(wanted),
            // Only a script that runs alone is handed over, and it is not deferred again.
            CopyRun::Slow => fail(CommandError::new(NOT_ALONE)),
        };
        Ok(WorkResult {
            effects: effects_by_group(
                &mut outcome,
                self.map.serving().iter().copied(),
                self.slots.as_ref().zip(Some(&self.map)),
                false,
            ),
            outcome,
            lookups,
            took_ns: began.elapsed().as_nanos() as u64,
            tally: tally::take().map(Box::new),
            slow: tally::take_slow(),
        })
    }
}

/// Drops the predicted keys of other masters, which commands on whole databases must not see.
pub(super) fn keep_covered(values: &mut Vec<Gathered>, slots: Option<&SlotSet>) {
    if let Some(slots) = slots {
        values.retain(|it| slots.contains_key(&it.key));
    }
}

/// Takes the effects out of `outcome` and joins those of each group. `may_stage`: they are
/// committed in parallel unless they are large. `all_groups` get the effects on whole databases, limited to any `slots`.
pub(super) fn effects_by_group(
    outcome: &mut GatheredOutcome,
    all_groups: impl Iterator<Item = GroupId>,
    slots: Option<(&SlotSet, &GroupMap)>,
    may_stage: bool,
) -> Vec<(GroupId, Effects)> {
    let bytes = outcome
        .effects
        .iter()
        .map(|it| it.1.args.as_args().payload_bytes());
    if !may_stage || bytes.sum::<usize>() > STAGE_BYTES_MAX / 2 {
        outcome.allow_for_expiry();
    }
    let mut by_group: BTreeMap<GroupId, Vec<Effect>> = BTreeMap::new();
    if !outcome.database_effects.is_empty() {
        let effects = |group| match slots {
            None => Some(outcome.database_effects.clone()),
            Some((own, map)) => {
                let of_group = map.slots(group).filter(|it| it.overlaps(own))?;
                let flush = |it: &Effect| Effect {
                    database: it.database,
                    args: flush_args(it.args.as_args().at(0) == b"FLUSHALL", own, of_group),
                };
                Some(outcome.database_effects.iter().map(flush).collect())
            }
        };
        by_group.extend(all_groups.filter_map(|group| Some((group, effects(group)?))));
    }
    for (group, effect) in std::mem::take(&mut outcome.effects) {
        by_group.entry(group).or_default().push(effect);
    }
    let joined = by_group.into_iter().map(|(group, it)| (group, join(it)));
    joined.collect()
}

/// Large effects are laid out as in the group's log entry, so that the worker need not copy them.
fn join(effects: Vec<Effect>) -> Effects {
    let sizes = effects.iter().map(|it| it.args.as_args().payload_bytes());
    let (bytes, largest) = (sizes.clone().sum::<usize>(), sizes.max().unwrap_or(0));
    // An effect that makes up seven eighths of the total stays in place, and the others join it.
    if bytes < LAY_OUT_BYTES_MIN || largest / 7 >= bytes / 8 {
        return Effects::new(effects);
    }
    Effects::laid_out(&effects, |words| {
        let (bytes, spans) = laid_out(words, STEP_HEAD_BYTES, bytes);
        OwnedArgs::from_parts(bytes, spans)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_json_mset_of_large_documents_is_too_costly_for_a_worker() {
        let is_costly = |document: &str| {
            let args = OwnedArgs::new(["JSON.MSET", "a", "$", document, "b", "$", "1"]);
            let call = Invocation::internal(args.as_args(), 0);
            costs_more(OFFLOAD_COST_MIN, &call, 2, || 0)
        };
        assert!(!is_costly("[1]") && is_costly(&" ".repeat(1 << 20)));
    }
}
