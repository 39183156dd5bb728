//! `ringfort config`, on the node that receives the request: gathers the values that the nodes use,
//! and validates a change before it goes to the meta leader (`metadata.rs`).

use std::time::Duration;

use ringfort_cluster::topology::REPLICAS_MAX;
use ringfort_cluster::Epoch;
use ringfort_node::api::{OperatorAnswer, OperatorError, OperatorRequest, Refusal};
use ringfort_node::health::config_view::{config_view, node_settings};
use ringfort_settings::{find_live, glob, Named};

use super::{conflict, done, invalid, OperatorResult};
use crate::metadata::users::password_request;
use crate::service::ControlPlane;

const NODE_TIMEOUT: Duration = Duration::from_secs(2);
const PASSWORD: &str = "requirepass";
/// It is part of the topology. The setting of this name applies only to a new cluster.
const REPLICAS: &str = "replicas";

impl ControlPlane {
    /// The live settings whose names match `pattern`, on all nodes that respond.
    pub(super) async fn config(&self, pattern: &str) -> OperatorResult {
        let not_found = |reason| OperatorError::new(Refusal::NotFound, reason);
        let pattern =
            match glob::is_pattern(pattern.as_bytes()) || pattern.eq_ignore_ascii_case(REPLICAS) {
                true => pattern,
                false => find_live(pattern).map_err(not_found)?.name,
            };
        let request = OperatorRequest::NodeSettings;
        let answers = self.broadcast(request, NODE_TIMEOUT);
        let others = (answers.await.into_iter()).map(|(node, answer)| match answer {
            Ok(OperatorAnswer::NodeSettings(settings)) => (node, Some(settings)),
            _ => (node, None),
        });
        let own = (self.own_node(), Some(node_settings(&self.shared)));
        let mut view = config_view(&self.topology(), others.chain([own]).collect());
        let matches = |name: &str| glob::matches_in_any_case(pattern.as_bytes(), name.as_bytes());
        view.settings.retain(|setting| matches(&setting.name));
        Ok(OperatorAnswer::Config(view))
    }

    pub(super) async fn configure(&self, set: &[Named], unset: &[String]) -> OperatorResult {
        if let Some((_, value)) = set.iter().find(|it| it.0.eq_ignore_ascii_case(REPLICAS)) {
            return match set.len() + unset.len() {
                1 => self.configure_replicas(value).await,
                _ => Err(invalid("setting 'replicas' must be changed by itself")),
            };
        }
        let checked = self.shared.settings.check_for_cluster(set, unset);
        let (set, unset) = checked.map_err(invalid)?;
        match (&set[..], &unset[..]) {
            ([], []) => Err(invalid("name at least one setting")),
            ([(name, password)], []) if name == PASSWORD => self.set_password(password).await,
            _ if set.iter().any(|(name, _)| name == PASSWORD) => {
                Err(invalid("setting 'requirepass' must be changed by itself"))
            }
            _ if unset.iter().any(|name| name == PASSWORD) => Err(invalid(
                "setting 'requirepass' is stored as the password of the user default and cannot be unset; an empty value removes the password",
            )),
            _ => Ok(self.ask_leader(&OperatorRequest::Configure { set, unset }).await),
        }
    }

    async fn configure_replicas(&self, value: &str) -> OperatorResult {
        let count = value
            .parse()
            .ok()
            .filter(|it| (1..=REPLICAS_MAX).contains(it));
        let count = count
            .ok_or_else(|| invalid(format!("setting 'replicas' must be 1 to {REPLICAS_MAX}")))?;
        Ok(self
            .ask_leader(&OperatorRequest::SetReplicas { count })
            .await)
    }

    /// Only the hash leaves this node.
    async fn set_password(&self, password: &str) -> OperatorResult {
        let refused = |reply: &[u8]| conflict(String::from_utf8_lossy(&reply[1..]).trim_end());
        let request = password_request(&self.shared, password).await;
        let request = request.map_err(|reply| refused(&reply))?;
        match self.ask_leader(&request).await {
            OperatorAnswer::Changed(it) if it.reply.0.starts_with(b"-") => {
                Err(refused(&it.reply.0))
            }
            OperatorAnswer::Changed(it) => {
                let message = "requirepass is set, as the password of the user default";
                done(Epoch(it.epoch), true, message)
            }
            other => Ok(other),
        }
    }
}
