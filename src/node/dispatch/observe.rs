//! Reports requests to the audit log.

use ringfort_commands::audit::flush_of;
use ringfort_commands::Session;

use crate::auth::audit::{self, Actor};
use crate::context::Context;
use crate::os::clock::wall_clock;
use crate::request::invocation::Invocation;

/// Logs a command for all groups if it is a flush. Only the client's node gets here, so the cluster
/// logs it once.
pub(crate) fn audit_flush(cx: &Context, session: &Session, call: &Invocation) {
    let databases = cx.shared.settings.startup().databases;
    if let Some(text) = flush_of(call.command, &call.args, databases) {
        // One group that stamps it later is enough: a restore leaves out a flush that only some
        // groups have run.
        let led = cx
            .groups
            .iter()
            .filter(|it| it.leads() && it.meta.is_none());
        let clocks = led.map(|group| group.read_clock(cx.now()));
        let now = clocks.max().unwrap_or_else(wall_clock);
        audit::flushes(
            Actor::of(session),
            &text,
            call.database,
            now,
            cx.io.has_backup_log,
        );
    }
}
