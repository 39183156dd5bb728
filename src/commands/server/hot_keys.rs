//! HOTKEYS: starts, stops and shows the node's [session](crate::hot_keys).

use ringfort_protocol::Reply;

use crate::framework::spec::{Arg, Arity, Command, CommandFamily, Flags, Run};
use crate::help::HELP;
use crate::hot_keys::{HotKeySession, TrackingOptions};
use crate::state::cluster_view::SLOTS;
use crate::{Call, CommandError, CommandResult, Host, Session};

const SUBCOMMAND: Command = Command {
    since: "8.6.0",
    family: CommandFamily::Server,
    arity: Arity::Exact(2),
    flags: Flags::ADMIN.and(Flags::NOSCRIPT),
    tips: &["request_policy:special"],
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[Command {
    name: "HOTKEYS",
    since: SUBCOMMAND.since,
    family: CommandFamily::Server,
    summary: "Groups the commands that find the keys with the most load.",
    subcommands: &[
        Command {
            name: "GET",
            complexity: "O(N), N: keys returned",
            summary: "Returns the keys with the most CPU time and network bytes.",
            run: Run::Admin(get),
            tips: &[
                "nondeterministic_output",
                "request_policy:special",
                "response_policy:special",
            ],
            ..SUBCOMMAND
        },
        Command {
            since: "8.6.1",
            family: CommandFamily::Server,
            ..HELP
        },
        Command {
            name: "RESET",
            summary: "Discards the results of a session that has stopped.",
            run: Run::Admin(reset),
            ..SUBCOMMAND
        },
        Command {
            name: "START",
            summary: "Starts tracking keys on this node.",
            arity: Arity::AtLeast(2),
            args: &[
                Arg::block(
                    "metrics",
                    &[
                        Arg::int("count"),
                        Arg::word("cpu", "CPU").optional(),
                        Arg::word("net", "NET").optional(),
                    ],
                )
                .after("METRICS"),
                Arg::int("k").after("COUNT").optional(),
                Arg::int("seconds").after("DURATION").optional(),
                Arg::int("ratio").after("SAMPLE").optional(),
                Arg::block("slots", &[Arg::int("count"), Arg::int("slot").multiple()])
                    .after("SLOTS")
                    .optional(),
            ],
            run: Run::Session(start),
            ..SUBCOMMAND
        },
        Command {
            name: "STOP",
            summary: "Stops tracking and keeps the results.",
            run: Run::Admin(stop),
            ..SUBCOMMAND
        },
    ],
    ..Command::CONTAINER
}];

fn start(session: &mut Session, host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let options = parse(call, session.is_cluster)?;
    let tracker = host.hot_keys();
    if !tracker.start(options, host.now(), host.report().cpu) {
        let text = "ERR hotkey tracking session already in progress";
        return Err(CommandError::new(text));
    }
    let commands = host.command_use();
    if let Some(session) = &mut *tracker.session() {
        session.learn_costs(commands);
    }
    reply.ok();
    Ok(())
}

fn parse(call: &Call, is_cluster: bool) -> Result<TrackingOptions, CommandError> {
    let within = |at, max: i64, wrong: &'static str| {
        let number = call.int(at).ok().filter(|it| (1..=max).contains(it));
        number.ok_or(CommandError::new(wrong))
    };
    if call.len() < 4 || !call.is_word(2, "METRICS") {
        return Err(CommandError::new("ERR METRICS parameter is required"));
    }
    let mut at = 4 + within(3, 2, "ERR METRICS count must be > 0 and <= 2")? as usize;
    let mut options = with_metrics(call, at)?;
    while at < call.len() {
        if at + 1 == call.len() {
            return Err(CommandError::Syntax);
        } else if call.is_word(at, "COUNT") {
            options.count = within(at + 1, 64, "ERR COUNT must be between 1 and 64")? as usize;
        } else if call.is_word(at, "DURATION") {
            let wrong = "ERR DURATION must be between 1 and 1000000";
            options.duration_ms = Some(1000 * within(at + 1, 1_000_000, wrong)? as u64);
        } else if call.is_word(at, "SAMPLE") {
            let wrong = "ERR SAMPLE ratio must be positive";
            options.sample_ratio = within(at + 1, i32::MAX.into(), wrong)?;
        } else if call.is_word(at, "SLOTS") {
            let wrong = match () {
                () if !is_cluster => "ERR SLOTS parameter cannot be used in non-cluster mode",
                () if !options.slots.is_empty() => "ERR SLOTS parameter already specified",
                () => "",
            };
            if !wrong.is_empty() {
                return Err(CommandError::new(wrong));
            }
            options.slots = slots(call, at + 1)?;
            at += options.slots.len();
        } else {
            return Err(CommandError::Syntax);
        }
        at += 2;
    }
    Ok(options)
}

/// The default options, with the metrics that end before argument `end`.
fn with_metrics(call: &Call, end: usize) -> Result<TrackingOptions, CommandError> {
    let times = |name| (4..end).filter(|at| call.is_word(*at, name)).count();
    let wrong = match (times("CPU"), times("NET")) {
        _ if end > call.len() => "ERR METRICS count does not match number of metric types provided",
        (0, 0) => "ERR METRICS no valid metrics passed. Supported: CPU|NET",
        (2, _) => "ERR METRICS CPU defined more than once!",
        (_, 2) => "ERR METRICS NET defined more than once!",
        (cpu, net) => {
            return Ok(TrackingOptions {
                by_cpu: cpu > 0,
                by_net: net > 0,
                count: 10,
                sample_ratio: 1,
                ..TrackingOptions::default()
            })
        }
    };
    Err(CommandError::new(wrong))
}

/// `count slot [slot ...]`, sorted.
fn slots(call: &Call, at: usize) -> Result<Vec<u16>, CommandError> {
    let count = call.int_at_least(at, 1, "ERR SLOTS count must be between 1 and 16384")? as usize;
    if count >= call.len() - at {
        return Err(CommandError::new("ERR not enough slot numbers provided"));
    }
    let slot = |at| {
        let slot = call.int(at).ok().and_then(|slot| u16::try_from(slot).ok());
        let slot = slot.filter(|slot| *slot < SLOTS);
        slot.ok_or(CommandError::new("ERR Invalid or out of range slot"))
    };
    let mut slots = (at + 1..=at + count)
        .map(slot)
        .collect::<Result<Vec<_>, _>>()?;
    slots.sort_unstable();
    match slots.windows(2).any(|pair| pair[0] == pair[1]) {
        true => Err(CommandError::new("ERR duplicate slot number")),
        false => Ok(slots),
    }
}

fn stop(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    match host.hot_keys().stop(host.now(), host.report().cpu) {
        true => reply.ok(),
        false => reply.null(),
    }
    Ok(())
}

fn reset(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    if !host.hot_keys().reset() {
        let text = "ERR hotkey tracking session in progress, stop tracking first";
        return Err(CommandError::new(text));
    }
    reply.ok();
    Ok(())
}

fn get(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    let Some(session) = host.hot_keys().session().clone() else {
        reply.null();
        return Ok(());
    };
    let (options, stats) = (&session.options, stats(&session, host));
    let rankings = [
        options
            .by_cpu
            .then_some(("by-cpu-time-us", &session.by_cpu)),
        options.by_net.then_some(("by-net-bytes", &session.by_net)),
    ];
    reply.array(1);
    reply.map(3 + stats.len() + rankings.iter().flatten().count());
    reply.bulk(b"tracking-active");
    reply.int(session.stopped.is_none().into());
    reply.bulk(b"sample-ratio");
    reply.int(options.sample_ratio);
    reply.bulk(b"selected-slots");
    write_slots(&options.slots, reply);
    for (name, stat) in stats {
        reply.bulk(name.as_bytes());
        reply.int(stat.round() as i64);
    }
    for (name, ranking) in rankings.into_iter().flatten() {
        let top = ranking.top(options.count);
        reply.bulk(name.as_bytes());
        reply.array(2 * top.len());
        for (key, weight) in top {
            reply.bulk(key);
            reply.int(weight.ceil() as i64);
        }
    }
    Ok(())
}

/// The totals that Redis reports for the session's options, in its order.
fn stats(session: &HotKeySession, host: &dyn Host) -> Vec<(&'static str, f64)> {
    let running = || (host.now(), host.report().cpu);
    let (end, cpu) = session.stopped.clone().unwrap_or_else(running);
    let (options, all, selected) = (&session.options, session.all_slots, session.selected_slots);
    let has_slots = !options.slots.is_empty();
    let is_sampled = has_slots && options.sample_ratio > 1;
    let user_ms = 1000.0 * (cpu.user - session.cpu_before.user);
    let system_ms = 1000.0 * (cpu.system - session.cpu_before.system);
    let duration_ms = end.0.saturating_sub(session.started.0) as f64;
    let (us, bytes) = (selected.cpu_us, selected.net_bytes);
    let stats = [
        is_sampled.then_some(("sampled-commands-selected-slots-us", us)),
        has_slots.then_some(("all-commands-selected-slots-us", us)),
        Some(("all-commands-all-slots-us", all.cpu_us)),
        is_sampled.then_some(("net-bytes-sampled-commands-selected-slots", bytes)),
        has_slots.then_some(("net-bytes-all-commands-selected-slots", bytes)),
        Some(("net-bytes-all-commands-all-slots", all.net_bytes)),
        Some(("collection-start-time-unix-ms", session.started.0 as f64)),
        Some(("collection-duration-ms", duration_ms)),
        (options.by_cpu).then_some(("total-cpu-time-user-ms", user_ms)),
        (options.by_cpu).then_some(("total-cpu-time-sys-ms", system_ms)),
        options.by_net.then_some(("total-net-bytes", bytes)),
    ];
    stats.into_iter().flatten().collect()
}

/// Each run of slots as its first and last one, or as a single slot.
fn write_slots(slots: &[u16], reply: &mut Reply) {
    let runs = slots.chunk_by(|a, b| a + 1 == *b);
    let mut runs: Vec<_> = runs.map(|run| (run[0], run[run.len() - 1])).collect();
    runs.extend(slots.is_empty().then_some((0, SLOTS - 1)));
    reply.array(runs.len());
    for (first, last) in runs {
        reply.array(1 + usize::from(first != last));
        reply.int(first.into());
        if first != last {
            reply.int(last.into());
        }
    }
}
