//! Runs a command on the worker's thread, on the values of its keys. If a script uses undeclared
//! keys, these are locked or copied while the others are held.
//!
//! - Keys that can be predicted from the elements of a list are locked before the script runs.
//! - A script that uses other keys continues as if they were missing. Most are, because it is about
//!   to create them, and then its result stands. Another run could draw other names.
//! - Otherwise it runs again.

use ringfort_commands::scripting::{self, KeyPredictor, WantedKeys};
use ringfort_commands::transactions::items::scripts_within;
use ringfort_commands::transactions::on_copies::with_pages;
use ringfort_commands::CommandError;
use ringfort_protocol::replies::strings;
use ringfort_store::list::Side;
use ringfort_store::{Timestamp, ValueRef};

use super::coordinator::{CoordinatorAction, Protocol, Step};
use super::driver::{RunningTransaction, Transactions, UNREADABLE};
use super::offload::{effects_by_group, keep_covered, Inputs};
use super::request::TransactionRequest;
use super::timing::time_run;
use super::{plan, TxnHost};
use crate::context::Context;
use crate::metrics::paths::Path;
use crate::multikey::gather::TOO_MANY_KEYS;
use crate::multikey::gathered::{database_range, GatheredOutcome};
use crate::multikey::scratch::{self, Executed};
use crate::reply::io::Gathered;

/// Returns None for a script that turns out to be slow: it has to run on another thread.
pub(super) fn execute_locked(
    host: &mut impl TxnHost,
    running: &mut RunningTransaction,
    request: &mut TransactionRequest,
) -> Option<Vec<Step>> {
    let (transactions, cx) = host.transactions_and_cx();
    let databases = database_range(request.only_database, cx.databases());
    let inputs = std::mem::take(&mut running.inputs);
    let Some((mut values, mut now)) = inputs.decode(|it| databases.contains(&it)) else {
        return Some(running.fail(UNREADABLE.to_vec()));
    };
    keep_covered(&mut values, request.covered_slots().as_ref());
    if now == Timestamp(0) {
        now = cx.wall();
    }
    // A key that was listed can have expired before it was fetched.
    let assumed =
        (running.assumed.take()).filter(|it| it.1 == values.len() && running.listed.is_empty());
    if running.coordinator.protocol == Protocol::Optimistic {
        running.coordinator.ran_at = assumed.as_ref().map_or(now, |(run, _)| run.now);
    }
    if let Some((run, _)) = assumed {
        // The new keys are missing, as the run has assumed.
        let outcome = scratch::confirm(cx, *run, &request.invocation());
        time_run(&mut cx.io, request);
        return Some(executed(cx, running, request, Ok(outcome)));
    }
    if request.runs_scripts && !std::mem::replace(&mut running.has_predicted, true) {
        let keys = predict_keys(&transactions.predictor, request, &values).into();
        if can_lock_more(&keys) && cx.allows(Path::PredictedKeys) {
            cx.count(Path::PredictedKeys);
            running.inputs = Inputs::of(values, now);
            return Some(lock_more(transactions, cx, running, request, &keys));
        }
    }
    let (count, kept) = (
        values.len(),
        (request.may_run_again()).then(|| Inputs::kept(&mut values, now)),
    );
    #[cfg(test)]
    {
        transactions.runs += 1;
    }
    let mut table = scratch::load(cx, request.only_database, values, now);
    if let Some(totals) = &running.coordinator.key_totals {
        (table.databases).set_uncopied(
            totals.iter().map(|it| it.totals()),
            running.uncopied_names(request),
        );
    }
    let ran = with_pages(running.pages(cx), || {
        let (predictor, call) = (&mut transactions.predictor, request.invocation());
        let run = || scratch::execute(cx, predictor, &call, table, now);
        scripting::with_texts(&request.texts, run)
    });
    time_run(&mut cx.io, request);
    let pauses = matches!(&ran, Executed::Done(Ok(outcome)) if !outcome.views.is_empty());
    if pauses || !matches!(ran, Executed::Done(_)) {
        running.inputs = kept.expect("it may run again");
    }
    match ran {
        Executed::Done(outcome) => Some(executed(cx, running, request, outcome)),
        Executed::Wants(wanted, assumed) => {
            running.assumed = assumed.map(|run| (run, count));
            Some(lock_more(transactions, cx, running, request, &wanted))
        }
        Executed::Slow if request.is_packed_batch() => {
            Some(running.coordinator.give_up(CoordinatorAction::OneByOne))
        }
        Executed::Slow => {
            request.run_to_completion();
            None
        }
    }
}

/// All groups are locked, and have listed their keys. Some of these have to be fetched.
pub(super) fn take_listed(
    host: &mut impl TxnHost,
    running: &mut RunningTransaction,
    request: &mut TransactionRequest,
) -> Vec<Step> {
    let (replies, mut fetched) = (running.coordinator.take_listed(), Vec::new());
    let slots = request.covered_slots();
    for (of, reply) in &replies {
        let Some(mut names) = strings(reply) else {
            return running.fail(UNREADABLE.to_vec());
        };
        if let Some(slots) = &slots {
            names.retain(|name| slots.contains_key(name));
        }
        match of.is_fetched {
            true => fetched.extend(names),
            false => (running.listed).extend(names.iter().map(|it| (of.database, it.to_vec()))),
        }
    }
    if fetched.is_empty() {
        return running.coordinator.fetch_instead(Vec::new());
    }
    if !request.add_listed(fetched.into_iter()) {
        return running.fail(format!("-{TOO_MANY_KEYS}\r\n").into_bytes());
    }
    let (transactions, cx) = host.transactions_and_cx();
    let all = plan::participants(transactions, cx, request, request.keys_to_fetch());
    running.coordinator.fetch_instead(all)
}

/// The keys, not locked yet, that the scripts will probably derive from elements of lists.
fn predict_keys(
    predictor: &KeyPredictor,
    request: &TransactionRequest,
    values: &[Gathered],
) -> Vec<Vec<u8>> {
    let args = request.args.as_args();
    let calls = scripts_within(request.command.command, request.database, args);
    let mut keys = predictor.keys_of_elements(calls, &|database, key, side, index| {
        let list = (values.iter()).find(|it| it.database == database && it.key == key)?;
        let ValueRef::List(list) = list.held.value.as_value_ref() else {
            return None;
        };
        let element = match side {
            Side::Head => list.get(index as i64),
            Side::Tail => list.get(-1 - index as i64),
        };
        element.map(|element| element.to_vec())
    });
    keys.retain(|key| request.keys.binary_search(key).is_err());
    keys
}

/// Whether there are keys to add to the locks, and none have to be listed or fetched again first.
fn can_lock_more(keys: &WantedKeys) -> bool {
    !keys.is_empty() && !keys.needs_restart() && !keys.iter().any(scripting::is_stand_in)
}

/// Locks a script's undeclared keys in addition to the others if possible, or else starts over.
pub(super) fn lock_more(
    transactions: &Transactions,
    cx: &Context,
    running: &mut RunningTransaction,
    request: &mut TransactionRequest,
    wanted: &WantedKeys,
) -> Vec<Step> {
    let action = request.add_wanted_keys(cx, wanted);
    let is_retry = action == CoordinatorAction::Retry;
    let needs_locks =
        running.coordinator.protocol == Protocol::Optimistic && request.has_found_many();
    if !is_retry || needs_locks || !can_lock_more(wanted) {
        running.drop_values();
        return running.coordinator.give_up(action);
    }
    let more = plan::participants(transactions, cx, request, wanted.iter());
    if request.has_found_many() {
        (running.coordinator.protocol, running.assumed) = (Protocol::TwoPhase, None);
    }
    running.coordinator.lock_more(more)
}

fn executed(
    cx: &Context,
    running: &mut RunningTransaction,
    request: &TransactionRequest,
    outcome: Result<GatheredOutcome, CommandError>,
) -> Vec<Step> {
    let result = outcome.map(|mut outcome| {
        let effects = effects_by_group(
            &mut outcome,
            running.coordinator.participants.iter().map(|it| it.group),
            request.covered_slots().as_ref().zip(Some(&cx.reader.map)),
            running.coordinator.protocol != Protocol::TwoPhase,
        );
        (outcome, effects)
    });
    running.executed(request, result)
}
