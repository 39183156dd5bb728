//! The subscribe and unsubscribe commands. Each name gets its own reply, as a push message.

use ringfort_protocol::Reply;

use super::super::{Call, CommandResult, Host, Session};
use crate::framework::session::Topic;

pub fn subscribe(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    begin(session, host, call, reply, (Topic::Channel, "subscribe"))
}

pub fn psubscribe(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    begin(session, host, call, reply, (Topic::Pattern, "psubscribe"))
}

pub fn ssubscribe(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let kind = (Topic::ShardChannel, "ssubscribe");
    begin(session, host, call, reply, kind)
}

pub fn unsubscribe(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    end(session, host, call, reply, (Topic::Channel, "unsubscribe"))
}

pub fn punsubscribe(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    end(session, host, call, reply, (Topic::Pattern, "punsubscribe"))
}

pub fn sunsubscribe(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let kind = (Topic::ShardChannel, "sunsubscribe");
    end(session, host, call, reply, kind)
}

fn begin(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
    (topic, word): (Topic, &str),
) -> CommandResult {
    for name in call.args.from(1) {
        if host.subscribe(session, topic, name) {
            *session.subscribed.to(topic) += 1;
        }
        confirm(
            reply,
            word,
            Some(name),
            session.subscribed.reported_count(topic),
        );
    }
    Ok(())
}

/// Without names, ends all subscriptions of this kind. If there are none, a single reply says so.
fn end(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
    (topic, word): (Topic, &str),
) -> CommandResult {
    let mut end_one = |name: &[u8]| {
        if host.unsubscribe(session.id, topic, name) {
            *session.subscribed.to(topic) -= 1;
        }
        confirm(
            reply,
            word,
            Some(name),
            session.subscribed.reported_count(topic),
        );
    };
    if call.len() > 1 {
        call.args.from(1).for_each(end_one);
        return Ok(());
    }
    let names = host.subscriptions(session.id, topic);
    names.iter().for_each(|name| end_one(name));
    if names.is_empty() {
        confirm(reply, word, None, session.subscribed.reported_count(topic));
    }
    Ok(())
}

fn confirm(reply: &mut Reply, word: &str, name: Option<&[u8]>, left: u32) {
    reply.push(3);
    reply.bulk(word.as_bytes());
    reply.bulk_or_null(name);
    reply.int(i64::from(left));
}
