//! CLIENT commands with `admin-scope cluster`: sends them to the other nodes, and runs those that
//! other nodes send here. The client's connection merges the replies.

use std::time::Duration;

use ringfort_node::api::{OperatorAnswer, OperatorRequest, Packed};
use ringfort_node::capability::Capability;
use ringfort_node::peer::CONTROL_BYTES_MAX;
use ringfort_protocol::OwnedArgs;

use super::names::display_name;
use super::{invalid, OperatorResult};
use crate::service::rpc::CallError;
use crate::service::ControlPlane;

const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The limit for one node's reply, with room for JSON escapes.
const REPLY_BYTES_MAX: usize = CONTROL_BYTES_MAX / 8 * 7;

impl ControlPlane {
    pub(super) async fn run_on_other_nodes(&self, command: &[Packed]) -> OperatorAnswer {
        let command = command.to_vec();
        let request = OperatorRequest::NodeClients { command };
        let answers = self.broadcast(request, Capability::CLUSTER_VALUES, NODE_TIMEOUT);
        let replies = answers.await.into_iter().map(|(node, answer)| {
            let reply = answer.and_then(|answer| match answer {
                OperatorAnswer::NodeClients(reply) => Ok(reply),
                _ => Err(CallError::Unexpected.to_string()),
            });
            (display_name(&node), reply)
        });
        OperatorAnswer::Clients(replies.collect())
    }

    pub(super) fn run_for_other_node(&self, command: &[Packed]) -> OperatorResult {
        let args = OwnedArgs::new(command.iter().map(|word| &word.0));
        let reply = self.local.update(|worker| worker.run_client_command(&args));
        let reply = reply.ok_or_else(|| invalid("not a cluster-wide CLIENT command"))?;
        if reply.len() > REPLY_BYTES_MAX {
            return Err(invalid(
                "its client list is too large to send to another node",
            ));
        }
        let text = String::from_utf8_lossy(&reply).into_owned();
        Ok(OperatorAnswer::NodeClients(text))
    }
}
