//! PUBSUB: queries about subscriptions.

use ringfort_protocol::Reply;

use super::super::{Call, CommandError, CommandResult, Host, Session};
use crate::framework::registry::subcommand_syntax;
use crate::framework::session::Topic;

pub fn channels(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    names(session, host, call, reply, Topic::Channel)
}

pub fn shardchannels(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    names(session, host, call, reply, Topic::ShardChannel)
}

pub fn numsub(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    numbers(session, host, call, reply, Topic::Channel)
}

pub fn shardnumsub(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    numbers(session, host, call, reply, Topic::ShardChannel)
}

pub fn numpat(
    session: &mut Session,
    host: &dyn Host,
    _: &Call,
    reply: &mut Reply,
) -> CommandResult {
    reply.int(host.count_topics(session.reach(), Topic::Pattern) as i64);
    Ok(())
}

fn names(
    session: &Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
    topic: Topic,
) -> CommandResult {
    if call.len() > 3 {
        return Err(CommandError::new(subcommand_syntax(&call.args)));
    }
    let names = host.topics(session.reach(), topic, call.args.get(2));
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name));
    Ok(())
}

fn numbers(
    session: &Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
    topic: Topic,
) -> CommandResult {
    let names = call.args.from(2);
    reply.array(2 * names.len());
    for name in names {
        reply.bulk(name);
        reply.int(host.subscribers(session.reach(), topic, name) as i64);
    }
    Ok(())
}
