//! CLIENT commands with `admin-scope cluster`: sends them to the other nodes, and runs those that
//! other nodes send here. The client's connection merges the replies.

use std::time::Duration;

use ringfort_cluster::NodeId;
use ringfort_node::api::{OperatorAnswer, OperatorRequest, Packed};
use ringfort_node::os::tasks::poll_until;
use ringfort_node::peer::CONTROL_BYTES_MAX;
use ringfort_protocol::OwnedArgs;

use super::names::display_name;
use super::{invalid, unavailable, OperatorResult};
use crate::calls::CallError;
use crate::metadata::settings::{await_effect, effect_timeout};
use crate::service::ControlPlane;

const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// A link that has just broken is dialed again within this time.
const REDIAL_TIMEOUT: Duration = Duration::from_millis(300);
const REDIAL_POLL: Duration = Duration::from_millis(10);
/// The limit for one node's reply, with room for JSON escapes.
const REPLY_BYTES_MAX: usize = CONTROL_BYTES_MAX / 8 * 7;

impl ControlPlane {
    pub(super) async fn run_on_other_nodes(&self, command: &[Packed]) -> OperatorAnswer {
        let args = OwnedArgs::new(command.iter().map(|word| &word.0));
        let only_lists = (command.get(1)).is_some_and(|it| it.0.eq_ignore_ascii_case(b"LIST"));
        let command = command.to_vec();
        let request = OperatorRequest::NodeClients { command };
        let timeout = NODE_TIMEOUT + effect_timeout(&args);
        let answers = self.broadcast(request, timeout);
        let mut replies = Vec::new();
        for (node, answer) in answers.await {
            let reply = answer.and_then(|answer| match answer {
                OperatorAnswer::NodeClients(reply) => Ok(reply),
                _ => Err(CallError::Unexpected.to_string()),
            });
            // The clients of a node that is cut off or hangs may come back with it, so only a listing can do without them.
            let is_left_out = reply.is_err()
                && (only_lists && !self.shared.reaches(node.id) || self.has_exited(node.id).await);
            if !is_left_out {
                replies.push((display_name(&node), reply));
            }
        }
        OperatorAnswer::Clients(replies)
    }

    /// Whether a node's process is gone. It then has no clients.
    async fn has_exited(&self, node: NodeId) -> bool {
        let is_gone = || self.shared.links.has_exited(node).then_some(());
        (poll_until(REDIAL_TIMEOUT, REDIAL_POLL, is_gone).await).is_some()
    }

    pub(super) async fn run_for_other_node(&self, command: &[Packed]) -> OperatorResult {
        let args = OwnedArgs::new(command.iter().map(|word| &word.0));
        let reply = self.local.update(|worker| worker.run_client_command(&args));
        let reply = reply.ok_or_else(|| invalid("not a cluster-wide CLIENT command"))?;
        if reply.len() > REPLY_BYTES_MAX {
            return Err(invalid(
                "its client list is too large to send to another node",
            ));
        }
        await_effect(&self.shared, &args)
            .await
            .map_err(unavailable)?;
        let text = String::from_utf8_lossy(&reply).into_owned();
        Ok(OperatorAnswer::NodeClients(text))
    }
}
