//! WATCH. Each request depends on the reply to the previous one. There are four sequences:
//! - A transfer reads two accounts and sets them. The ledger's sum shows a lost update.
//! - A missing key is set and deleted again. EXEC must abort.
//! - No client writes the watched key. EXEC must not abort.
//! - A group consumes a watched stream. Each read gets the next entry, and EXEC must not abort.

use ringfort_cluster::sim::SimRng;

use super::commands::{multi, script};
use super::ledger::AMOUNT_MAX;
use super::replies::{Outcome, Reply, UNEXPECTED};
use super::{words, Call, Request};
use crate::context::Context;

/// The accounts of a transfer. Otherwise a key that no other client uses, and one of another shard.
type Keys = [String; 2];

const STREAM_ENTRIES: u64 = 3;

pub enum WatchCall {
    WatchAccounts(Keys),
    ReadAccounts(Keys),
    Transfer,
    WatchMissing(Keys),
    SetAndDelete(Keys),
    /// With the number of entries that have been delivered, including the one that this request reads.
    Consume(Keys, u64),
    DeleteStream,
    Exec {
        must_abort: bool,
    },
}

pub fn begin(accounts: Keys, tags: &[String], unique: u64, rng: &mut SimRng) -> Request {
    let first = rng.index(tags.len());
    // The previous sequence may have ended early.
    let mut commands = vec![words("UNWATCH")];
    let key = format!("watched{unique}{{{}}}", tags[first]);
    let other = format!("watches{{{}}}", tags[(first + 1) % tags.len()]);
    let (watched, call) = match rng.below(5) {
        0 | 1 => (accounts.join(" "), WatchCall::WatchAccounts(accounts)),
        2 | 3 => (key.clone(), WatchCall::WatchMissing([key, other])),
        _ => {
            let entries = (1..=STREAM_ENTRIES).map(|id| format!("XADD {key} {id}-0 f v"));
            let lines = entries.chain([format!("XGROUP CREATE {key} g 0")]);
            commands.push(script(&Vec::from_iter(lines), &[]));
            (key.clone(), WatchCall::Consume([key, other], 0))
        }
    };
    commands.push(words(&format!("WATCH {watched}")));
    let call = Call::Watch(call);
    Request { commands, call }
}

/// Returns the next request of the sequence.
pub fn record(
    call: &WatchCall,
    replies: &[Reply],
    outcome: &Outcome,
    rng: &mut SimRng,
    context: &mut Context,
) -> Result<Option<Request>, String> {
    let are_answered = replies.iter().all(|it| it.answered().is_some());
    let (true, Outcome::Answered(reply)) = (are_answered, outcome) else {
        return Ok(None);
    };
    let (commands, next) = match (call, reply) {
        (WatchCall::WatchAccounts(keys), Reply::Status(_)) => {
            let read = words(&format!("MGET {}", keys.join(" ")));
            (vec![read], WatchCall::ReadAccounts(keys.clone()))
        }
        (WatchCall::ReadAccounts(keys), Reply::Array(balances)) => {
            let amount = rng.between(1, AMOUNT_MAX) as i64;
            let mut lines = Vec::new();
            for ((key, balance), change) in keys.iter().zip(balances).zip([-amount, amount]) {
                let balance = balance.number().ok_or(UNEXPECTED)?;
                lines.push(format!("SET {key} {}", balance + change));
            }
            (exec(&lines, rng), WatchCall::Transfer)
        }
        (WatchCall::WatchMissing(keys), Reply::Status(_)) if rng.one_in(3) => {
            (count_in(keys, rng), WatchCall::Exec { must_abort: false })
        }
        (WatchCall::WatchMissing(keys), Reply::Status(_)) => {
            let next = WatchCall::SetAndDelete(keys.clone());
            (set_and_delete(keys, rng), next)
        }
        (WatchCall::SetAndDelete(keys), Reply::Int(1) | Reply::Array(_)) => {
            (count_in(keys, rng), WatchCall::Exec { must_abort: true })
        }
        (WatchCall::Consume(keys, delivered), Reply::Status(_) | Reply::Array(_)) => {
            if *delivered > 0 && !format!("{reply:?}").contains(&format!("\"{delivered}-0\"")) {
                return Err(format!("XREADGROUP does not return entry {delivered}"));
            }
            if *delivered < STREAM_ENTRIES {
                let next = WatchCall::Consume(keys.clone(), delivered + 1);
                (consume(keys, *delivered, rng), next)
            } else {
                let delete = format!("DEL {}", keys[0]);
                (exec(&[delete], rng), WatchCall::DeleteStream)
            }
        }
        (WatchCall::DeleteStream, Reply::Array(_)) => {
            context.count("watched streams consumed", 1);
            return Ok(None);
        }
        (WatchCall::DeleteStream, Reply::Nil) => {
            return Err("a consumer group has aborted EXEC".into())
        }
        (WatchCall::Transfer, Reply::Nil | Reply::Array(_)) => {
            context.count("watched transfers", matches!(reply, Reply::Array(_)).into());
            return Ok(None);
        }
        (WatchCall::Exec { must_abort }, Reply::Nil | Reply::Array(_)) => {
            match (must_abort, matches!(reply, Reply::Nil)) {
                (true, true) => context.count("undone changes seen", 1),
                (false, false) => context.count("quiet watches", 1),
                (true, false) => return Err("WATCH has missed a change that was undone".into()),
                (false, true) => return Err("EXEC has aborted without a change".into()),
            }
            return Ok(None);
        }
        _ => return Err(UNEXPECTED.into()),
    };
    let call = Call::Watch(next);
    Ok(Some(Request { commands, call }))
}

/// A MULTI block, sometimes with a script, for which the keys are locked before it runs.
fn exec(lines: &[String], rng: &mut SimRng) -> Vec<Vec<String>> {
    match rng.one_in(2) {
        true => vec![words("MULTI"), script(lines, &[]), words("EXEC")],
        false => multi(lines),
    }
}

/// A transaction that writes only to the other shard.
fn count_in([_, other]: &Keys, rng: &mut SimRng) -> Vec<Vec<String>> {
    exec(&[format!("INCR {other}")], rng)
}

/// By plain commands, or within a script across groups. EXEC would end the WATCH.
fn set_and_delete([key, other]: &Keys, rng: &mut SimRng) -> Vec<Vec<String>> {
    let [set, delete] = [format!("SET {key} 1"), format!("DEL {key}")];
    match rng.one_in(2) {
        true => vec![words(&set), words(&delete)],
        false => vec![script(&[set, delete, format!("INCR {other}")], &[])],
    }
}

/// Reads one entry: by a plain command, or on a copy of the stream within a script across groups.
fn consume([key, other]: &Keys, delivered: u64, rng: &mut SimRng) -> Vec<Vec<String>> {
    let read = format!("XREADGROUP GROUP g c COUNT 1 STREAMS {key} >");
    let acknowledge = format!("XACK {key} g {delivered}-0");
    match rng.one_in(2) {
        true => vec![words(&read)],
        false => vec![script(&[acknowledge, read, format!("INCR {other}")], &[])],
    }
}
