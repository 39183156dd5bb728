//! Records the ACL denials of scripts on the node of the calling client, wherever the script ran.

use ringfort_commands::{info_of, ClientReport};
use std::sync::PoisonError;

use ringfort_cluster::NodeId;
use ringfort_commands::acl_log::{DeniedAttempt, NAME_BYTES_MAX};
use ringfort_commands::tally::ScriptDenial;

use super::denial_wire::put_denial;
use crate::context::Context;
use crate::forward::peer_outbox::PeerOutbox;
use crate::os::clock::{steady_clock, wall_clock};

/// Publishes the statistics of the commands that have run, and the denials of their scripts.
#[inline]
pub(crate) fn settle(cx: &mut Context, peers: Option<&mut PeerOutbox>) {
    cx.io.settle();
    if !cx.io.queues.script_denials.is_empty() {
        route(cx, peers);
    }
}

/// A denial stays on this node if its client's node is unreachable.
#[cold]
fn route(cx: &mut Context, mut peers: Option<&mut PeerOutbox>) {
    for mut denial in std::mem::take(&mut cx.io.queues.script_denials) {
        denial.object.truncate(NAME_BYTES_MAX);
        denial.user.truncate(NAME_BYTES_MAX);
        let remote = denial.client.filter(|it| it.node != cx.shared.node_id().0);
        match remote.zip(peers.as_mut()) {
            Some((client, peers)) if peers.can_forward(NodeId(client.node)) => {
                peers.push_own_frame(NodeId(client.node), |out| put_denial(out, client, &denial));
                cx.flush_wanted = true;
            }
            _ => record(cx, &denial),
        }
    }
}

/// Adds a denial to this node's ACL LOG.
pub(crate) fn record(cx: &Context, denial: &ScriptDenial) {
    cx.io.stats.count_denied(Some(denial.what));
    let client = denial.client.filter(|it| it.node == cx.shared.node_id().0);
    let client = client.and_then(|client| cx.shared.clients.get(client.id));
    let report = client.map(|client| client.report(steady_clock()));
    // The client may have disconnected, or be unknown.
    let client = info_of(&report.unwrap_or_else(|| ClientReport {
        id: denial.client.map_or(0, |client| client.id),
        user: denial.user.clone(),
        ..ClientReport::default()
    }));
    let attempt = DeniedAttempt {
        reason: denial.what.name(),
        context: "lua",
        object: denial.object.clone(),
        username: denial.user.clone(),
    };
    let log = cx.shared.users.acl_log.lock();
    let mut log = log.unwrap_or_else(PoisonError::into_inner);
    log.record(attempt, client, wall_clock());
}
