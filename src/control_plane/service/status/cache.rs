//! The console's view of the cache. Each node keeps its own figures, and the node that is asked
//! collects them. Nothing is sent until a client asks, and no leader is needed.

use std::time::Duration;

use ringfort_node::api::{CacheView, KeySurveyView, OperatorAnswer, OperatorRequest};
use ringfort_node::Worker;

use crate::service::admin::names::display_name;
use crate::service::ControlPlane;

const NODE_TIMEOUT: Duration = Duration::from_secs(1);

impl ControlPlane {
    pub(crate) async fn cache(&self, database: Option<u16>, since: Option<u64>) -> OperatorAnswer {
        let request = OperatorRequest::NodeCache { database, since };
        let (mut nodes, missing) = (self.collect(request, |answer| match answer {
            OperatorAnswer::Cache(view) => Some(*view),
            _ => None,
        }))
        .await;
        nodes.push(self.shared.cache_view(database, since));
        OperatorAnswer::Cache(Box::new(CacheView::together(&nodes, missing)))
    }

    pub(crate) async fn key_survey(&self) -> OperatorAnswer {
        let (mut nodes, missing) =
            (self.collect(OperatorRequest::NodeKeys, |answer| match answer {
                OperatorAnswer::Keys(view) => Some(view),
                _ => None,
            }))
            .await;
        nodes.push(self.own_key_survey().await);
        OperatorAnswer::Keys(KeySurveyView::together(nodes, missing))
    }

    pub(crate) async fn own_key_survey(&self) -> KeySurveyView {
        let workers = self
            .query_workers(|it: &mut Worker| it.sampler.survey_keys(&it.cx))
            .await;
        KeySurveyView::together(workers, Vec::new())
    }

    /// The answers of the other nodes, and a line about each node that gave none.
    async fn collect<T>(
        &self,
        request: OperatorRequest,
        expected: fn(OperatorAnswer) -> Option<T>,
    ) -> (Vec<T>, Vec<String>) {
        let (mut parts, mut missing) = (Vec::new(), Vec::new());
        let answers = self.broadcast(request, NODE_TIMEOUT);
        for (node, answer) in answers.await {
            match answer.and_then(|it| expected(it).ok_or_else(|| "unexpected response".into())) {
                Ok(part) => parts.push(part),
                Err(reason) => missing.push(format!("node {}: {reason}", display_name(&node))),
            }
        }
        (parts, missing)
    }
}
