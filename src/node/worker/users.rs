//! Applies changes of the users to idle and blocked connections, which do not check by themselves.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::Host;

use super::Worker;
use crate::forward::unblock::UnblockReason;

/// Closes connections whose user is gone or has lost a channel, and re-checks blocked commands.
#[cold]
pub(super) fn recheck_connections(worker: &mut Worker) {
    let users = worker.host.users();
    // A live import may have begun or ended.
    let is_importing = worker.host.is_importing();
    worker.take_up_limits();
    for client in worker.cx.shared.clients.all() {
        let Some(conn) = client.conn().filter(|_| client.worker == worker.cx.number) else {
            continue;
        };
        // Its own command may have changed the users. It gets that reply first, then closes itself.
        let is_composing = (worker.cx.io.outbox_of(conn)).is_some_and(|it| it.is_composing());
        let user = users.find(&client.user_name());
        let may_stay = user.is_some_and(|user| worker.host.may_stay_subscribed(user, &client));
        if !may_stay {
            client.set_closing();
        }
        match (is_composing, may_stay) {
            (true, _) => {}
            // It would take the elements that the import brings.
            (false, true) if is_importing => {
                crate::blocking::unblock_client(worker, conn, UnblockReason::Leaving)
            }
            (false, true) => crate::blocking::recheck_permissions(worker, conn),
            // It is not seen to be gone before its leader knows.
            (false, false) if client.is_blocked() => {
                worker.shared.clients.being_killed.fetch_add(1, Relaxed);
                worker.kill(conn);
            }
            (false, false) => {
                crate::blocking::on_disconnect(worker, conn);
                // It must get no later message before it is closed.
                crate::notify::on_disconnect(worker, client.id);
                worker.cx.io.hang_up(conn);
                worker.cx.flush_wanted = true;
            }
        }
    }
}
