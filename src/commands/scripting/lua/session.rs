//! The commands of a script that use no keys. PING, ECHO, TIME and SELECT are its own, and its node answers the others.

use crate::cluster::{key_query, KeyQuery};
use crate::generic::OUT_OF_RANGE;
use crate::report::DatabaseSize;
use crate::{info_sections, Call, CommandError, CommandResult, Registered, Topic};
use ringfort_protocol::replies::strings;
use ringfort_protocol::Reply;

use super::super::supervised::answers::{self, ANSWERS_SINCE};
use super::admission::read_only;
use super::key_checks::sees_one_group;
use super::own_slots;
use super::running::{own_receivers, Data, RunningScript, Said};
use crate::scripting::lua::running::not_allowed;

/// What a command about the node counts for. INFO takes about as long.
const QUESTION_INSTRUCTIONS: i64 = 10_000;

/// Runs `command` for the script.
pub fn run(
    running: &mut RunningScript,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> Result<(), CommandError> {
    match command.full_name.as_str() {
        "ping" => match call.args.get(1) {
            None => reply.simple("PONG"),
            Some(_) if call.len() > 2 => {
                return Err(CommandError::new(crate::wrong_arity(command)))
            }
            Some(text) => reply.bulk(text),
        },
        "echo" => reply.bulk(call.arg(1)),
        "time" => write_time(running, reply),
        "select" => {
            let count = running.data.databases().count() as i64;
            let number = call.int(1)?;
            if !(0..count).contains(&number) {
                return Err(CommandError::new(OUT_OF_RANGE));
            }
            if !running.data.databases().includes(number as u16) {
                return Err(running.want_other_databases());
            }
            running.database = number as u16;
            reply.ok();
        }
        "publish" => publish(running, Topic::Channel, call, reply)?,
        "spublish" => publish(running, Topic::ShardChannel, call, reply)?,
        _ if call.semantics < ANSWERS_SINCE => return Err(not_allowed()),
        "migrate" => {
            return Err(CommandError::new(
                "ERR MIGRATE is not allowed from scripts, because it cannot be undone or repeated",
            ))
        }
        _ => match running.port.and_then(|_| key_query(command, call)) {
            Some(query) => answer_from_names(running, query?, call, reply)?,
            None => ask_node(running, command, call, reply)?,
        },
    }
    Ok(())
}

/// Runs a command on this node, or ends the run if only a verdict can answer it.
fn ask_node(
    running: &mut RunningScript,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let counts_keys =
        command.full_name == "info" && info_sections(&call.args).contains(&"keyspace");
    let databases = running.data.databases();
    if counts_keys && !databases.holds_all_keys() && !databases.has_key_totals() {
        return Err(match running.found_keys {
            Some(_) => running.want_all_groups(),
            None => sees_one_group(command, call),
        });
    }
    let is_answered = answers::ask(running.is_short(), reply, |node, reply| {
        let sizes = match counts_keys {
            true => {
                DatabaseSize::at_once(databases, own_slots::counted(running).as_ref(), call.now)
            }
            false => Vec::new(),
        };
        node.run(running.port, (command, call), sizes, reply)
    });
    running.budget.left -= QUESTION_INSTRUCTIONS;
    match is_answered {
        true => Ok(()),
        false => Err(running.await_verdict()),
    }
}

/// The subcommands of CLUSTER that count or list keys must see the script's writes.
fn answer_from_names(
    running: &mut RunningScript,
    query: KeyQuery,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let listing = own_slots::list_all(running, call)?;
    query.answer(
        &own_slots::of(running),
        &strings(&listing).unwrap_or_default(),
        reply,
    );
    Ok(())
}

/// The message is sent after the script ends, by the node that answers the client.
fn publish(
    running: &mut RunningScript,
    topic: Topic,
    call: &Call,
    reply: &mut Reply,
) -> Result<(), CommandError> {
    /// Bytes that a script may publish.
    const BYTES_MAX: usize = 64 << 20;
    if running.is_read_only {
        return Err(read_only());
    }
    running.published_bytes += call.args.payload_bytes();
    if running.published_bytes > BYTES_MAX {
        return Err(CommandError::new(format!(
            "ERR a script may publish {} MB at most",
            BYTES_MAX >> 20
        )));
    }
    // Most scripts drop the number of receivers, and so need no verdict.
    if running.uses_reply && call.semantics >= ANSWERS_SINCE {
        let is_answered = answers::ask(running.is_short(), reply, |node, reply| {
            let known = node.receivers(running.port, topic, call.arg(1));
            reply.int(known as i64 + own_receivers(topic, call.arg(1)));
            Ok(())
        });
        if !is_answered {
            return Err(running.await_verdict());
        }
    } else {
        reply.int(0);
    }
    if let Data::Write(databases) = &mut running.data {
        databases.note_message(call.database);
    }
    running.published.push(Said {
        topic,
        channel: call.arg(1).into(),
        message: call.arg(2).into(),
    });
    Ok(())
}

/// Time is frozen while a script runs, and is the same on all replicas. An entry's timestamp has only milliseconds. The
/// microseconds come from the seed, because scripts use the time to tell calls apart.
fn write_time(running: &RunningScript, reply: &mut Reply) {
    let call = running.call;
    let wall_ms = running.data.databases().wall_at(call.now).0;
    reply.array(2);
    reply.bulk_int((wall_ms / 1_000) as i64);
    reply.bulk_int((wall_ms % 1_000 * 1_000 + (call.seed >> 32) % 1_000) as i64);
}
