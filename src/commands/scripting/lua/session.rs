//! The few keyless commands that scripts may call: PING, ECHO, PUBLISH, PUBSUB, and script-local versions of TIME, SELECT and WAIT.

use crate::framework::registry::subcommand_syntax;
use crate::generic::OUT_OF_RANGE;
use crate::wait;
use crate::{Call, CommandError, Registered, Topic};
use ringfort_protocol::Reply;

use super::super::supervised::answers::{self, Audience, ANSWERS_SINCE};
use super::redis::{not_allowed, read_only};
use super::running::{RunningScript, Said};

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
        "pubsub|channels" => list_names(running, Topic::Channel, call, reply)?,
        "pubsub|shardchannels" => list_names(running, Topic::ShardChannel, call, reply)?,
        "pubsub|numsub" => count_subscribers(running, Topic::Channel, call, reply)?,
        "pubsub|shardnumsub" => count_subscribers(running, Topic::ShardChannel, call, reply)?,
        "pubsub|numpat" => ask(running, reply, |audience, reply| {
            reply.int(audience.names(Topic::Pattern, None).len() as i64);
        })?,
        "wait" => wait::wait_in_script(call, reply)?,
        "waitaof" => wait::waitaof_in_script(call, reply)?,
        _ => return Err(not_allowed()),
    }
    Ok(())
}

/// Answers a question from what this node knows, or ends the run if only a verdict can.
fn ask(
    running: &mut RunningScript,
    reply: &mut Reply,
    question: impl FnOnce(&dyn Audience, &mut Reply),
) -> Result<(), CommandError> {
    match answers::ask(running.is_short(), reply, question) {
        true => Ok(()),
        false => Err(running.await_verdict()),
    }
}

fn list_names(
    running: &mut RunningScript,
    topic: Topic,
    call: &Call,
    reply: &mut Reply,
) -> Result<(), CommandError> {
    if call.len() > 3 {
        return Err(CommandError::new(subcommand_syntax(&call.args)));
    }
    ask(running, reply, |audience, reply| {
        let names = audience.names(topic, call.args.get(2));
        reply.array(names.len());
        names.iter().for_each(|name| reply.bulk(name));
    })
}

fn count_subscribers(
    running: &mut RunningScript,
    topic: Topic,
    call: &Call,
    reply: &mut Reply,
) -> Result<(), CommandError> {
    ask(running, reply, |audience, reply| {
        reply.array(2 * (call.len() - 2));
        for name in call.args.from(2) {
            reply.bulk(name);
            reply.int(audience.subscribers_of(topic, name) as i64);
        }
    })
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
        ask(running, reply, |audience, reply| {
            reply.int(audience.receivers(topic, call.arg(1)) as i64);
        })?;
    } else {
        reply.int(0);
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
