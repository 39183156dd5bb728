//! Blocked commands whose user has since lost the permission to run them. As in Redis, they stay
//! blocked, take nothing, and are denied when data arrives, unless the permission is back by then.

use std::sync::PoisonError;

use ringfort_commands::acl::Users;
use ringfort_commands::acl_log::DeniedAttempt;
use ringfort_commands::info_of;
use ringfort_protocol::Reply;

use crate::context::Context;
use crate::os::clock::{steady_clock, wall_clock};
use crate::reply::io::Forwarded;

/// If the user may not run `call`, logs and counts the denial and returns the error reply.
pub(super) fn deny(call: &Forwarded, users: &Users, cx: &Context) -> Option<Vec<u8>> {
    let client = cx.io.client(call.target.waiter.client()?.0)?;
    let (command, args) = (call.command, call.args.as_args());
    // If the user was deleted, the connection is being closed anyway.
    let user = users.find(&client.user_name())?;
    let denied = user.check(command, &args, call.database).err()?;
    let attempt = DeniedAttempt {
        reason: denied.what.name(),
        context: "toplevel",
        object: denied.object(command, &args).into_owned(),
        username: user.name().to_vec(),
    };
    let info = info_of(&client.report(steady_clock()));
    let log = cx.shared.users.acl_log.lock();
    let mut log = log.unwrap_or_else(PoisonError::into_inner);
    log.record(attempt, info, wall_clock());
    let mut reply = Vec::new();
    let error = denied.error(user, command);
    error.write(&mut Reply::new(&mut reply, call.target.proto));
    cx.io.stats.count_denied(Some(denied.what));
    cx.io.stats.rejected(command.id);
    cx.io.stats.error_reply(&reply[1..]);
    Some(reply)
}
