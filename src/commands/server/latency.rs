//! LATENCY: latency events and per-command histograms.

use std::sync::{MutexGuard, PoisonError};

use ringfort_protocol::Reply;

use super::super::latency::{LatencyEvent, LatencyLog};
use super::super::report::CommandUse;
use super::super::{Call, CommandError, CommandResult, Host};
use super::doctor;

fn log(host: &dyn Host) -> MutexGuard<'_, LatencyLog> {
    host.latency()
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
}

pub fn latest(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    let log = log(host);
    reply.array(log.events().len());
    for (name, event) in log.events() {
        let latest = event.latest().unwrap_or_default();
        reply.array(4);
        reply.bulk(name.as_bytes());
        reply.int(latest.at_seconds as i64);
        reply.int(latest.duration_ms as i64);
        reply.int(event.duration_ms_max as i64);
    }
    Ok(())
}

pub fn history(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let log = log(host);
    let samples = log
        .event(call.arg(2))
        .map_or(&[][..], LatencyEvent::samples);
    reply.array(samples.len());
    for sample in samples {
        reply.array(2);
        reply.int(sample.at_seconds as i64);
        reply.int(sample.duration_ms as i64);
    }
    Ok(())
}

pub fn reset(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let mut log = log(host);
    let forgotten = match call.len() {
        2 => log.reset(),
        _ => call.args.from(2).filter(|name| log.reset_one(name)).count(),
    };
    reply.int(forgotten as i64);
    Ok(())
}

pub fn graph(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let log = log(host);
    let Some(event) = log.event(call.arg(2)) else {
        return Err(CommandError::new(format!(
            "ERR No samples available for event '{}'",
            String::from_utf8_lossy(call.arg(2))
        )));
    };
    let name = String::from_utf8_lossy(call.arg(2));
    let text = doctor::graph(&name, event, host.now().0 / 1_000);
    reply.verbatim("txt", text.as_bytes());
    Ok(())
}

pub fn doctor(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    let threshold_ms = host.settings().live().latency_monitor_threshold_ms;
    let text = doctor::latency(&log(host), threshold_ms);
    reply.verbatim("txt", text.as_bytes());
    Ok(())
}

pub fn histogram(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let used: Vec<CommandUse> = host
        .command_use()
        .into_iter()
        .filter(|used| !used.is_internal() && used.latency.count() > 0)
        .filter(|used| is_wanted(call, &used.name))
        .collect();
    reply.map(used.len());
    for used in used {
        reply.bulk(used.name.as_bytes());
        reply.map(2);
        reply.bulk(b"calls");
        reply.int(used.latency.count() as i64);
        reply.bulk(b"histogram_usec");
        let doublings = used.latency.cumulative_us();
        reply.map(doublings.len());
        for (bound_us, calls) in doublings {
            reply.int(bound_us as i64);
            reply.int(calls as i64);
        }
    }
    Ok(())
}

/// Whether a command was asked for by its name, or by its container's.
fn is_wanted(call: &Call, name: &str) -> bool {
    let container = name.split('|').next().unwrap_or(name);
    call.len() == 2
        || call.args.from(2).any(|wanted| {
            wanted.eq_ignore_ascii_case(name.as_bytes())
                || wanted.eq_ignore_ascii_case(container.as_bytes())
        })
}
