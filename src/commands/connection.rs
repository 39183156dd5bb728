//! Connection commands: protocol version, login and database selection. The short handlers are in this file.

mod client;
mod client_filter;
pub(crate) mod client_line;
mod client_scope;
mod client_table;
mod login;
mod table;
#[cfg(test)]
mod tests;
mod tracking;

pub use crate::framework::session::LoginRefusal;
pub use crate::state::orders::ClusterClientCall;
pub use crate::state::tracking::{Mode, Tracking};
pub use client_line::info_of;
pub use client_scope::CLUSTER_CLIENT_COMMANDS;
pub use login::{login_in, protocol_in};
pub use table::COMMANDS;

use ringfort_protocol::Reply;

use super::generic::OUT_OF_RANGE;
use super::{Call, CommandError, CommandResult, Host, Session, Subscribed};

fn ping(session: &mut Session, _: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    match call.len() {
        // RESP2 has no push type, so a subscriber's reply must look like a message.
        1 | 2 if session.subscribed.is_to_channels() && !reply.is_resp3() => {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(call.args.get(1).unwrap_or_default());
        }
        1 => reply.simple("PONG"),
        2 => reply.bulk(call.arg(1)),
        _ => {
            return Err(CommandError::new(
                "ERR wrong number of arguments for 'ping' command",
            ))
        }
    }
    Ok(())
}

fn echo(_: &mut Session, _: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.bulk(call.arg(1));
    Ok(())
}

fn quit(session: &mut Session, host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    end_subscriptions(session, host);
    session.close_after_reply = true;
    reply.ok();
    Ok(())
}

fn end_subscriptions(session: &mut Session, host: &dyn Host) {
    if session.subscribed.is_any() {
        host.unsubscribe_all(session.id);
        session.subscribed = Subscribed::default();
    }
}

fn reset(session: &mut Session, host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    end_subscriptions(session, host);
    tracking::end_tracking(session, host);
    session.reset(host.users().default_user());
    reply.set_proto(session.proto);
    reply.simple("RESET");
    Ok(())
}

fn select(session: &mut Session, host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let number = call.int(1)?;
    let databases = host.settings().startup().databases_of(session.is_cluster);
    if session.is_cluster && databases == 1 && number != 0 {
        return Err(CommandError::new(
            "ERR SELECT is not allowed in cluster mode",
        ));
    }
    let database = u16::try_from(number).ok();
    let database = database.filter(|&number| u32::from(number) < databases);
    session.database = database.ok_or(CommandError::new(OUT_OF_RANGE))?;
    reply.ok();
    Ok(())
}
