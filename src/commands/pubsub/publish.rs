//! PUBLISH and SPUBLISH.

use ringfort_protocol::Reply;

use super::super::{Call, CommandResult, Host, Session};
use crate::framework::session::Topic;
use crate::ClientReach;

pub fn publish(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let receivers = host.publish(session.reach(), Topic::Channel, call.arg(1), call.arg(2));
    reply.int(receivers as i64);
    Ok(())
}

pub fn spublish(_: &mut Session, host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let topic = Topic::ShardChannel;
    // A plain client may subscribe on any node.
    let receivers = host.publish(ClientReach::Cluster, topic, call.arg(1), call.arg(2));
    reply.int(receivers as i64);
    Ok(())
}
