//! The dashboard's data. The meta leader already has the cluster state; it collects client activity
//! (hot keys, slow commands) from the nodes only while a dashboard is open.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use ringfort_node::api::{NodeActivity, OperatorAnswer, OperatorRequest};
use tokio::sync::Notify;
use tokio::time::{timeout, Instant};

use crate::service::admin::OperatorResult;
use crate::service::ControlPlane;

/// Older activity is refreshed in the background.
const REFRESH_AFTER: Duration = Duration::from_secs(3);
/// With older activity, a request waits for the refresh, up to `REFRESH_WAIT`.
const STALE_AFTER: Duration = Duration::from_secs(20);
const REFRESH_WAIT: Duration = Duration::from_secs(1);
const NODE_TIMEOUT: Duration = Duration::from_millis(700);
const HOT_KEYS_MAX: usize = 100;
const SLOW_COMMANDS_MAX: usize = 50;
const SLOW_COMMANDS_PER_NODE_MAX: usize = 10;

/// The meta leader's cache of client activity on all nodes.
#[derive(Default)]
pub(crate) struct ClusterActivity {
    cached: RefCell<Option<(Instant, NodeActivity)>>,
    wanted: Notify,
    refreshed: Notify,
}

impl ClusterActivity {
    async fn get(&self) -> NodeActivity {
        let age = self.cached.borrow().as_ref().map(|(at, _)| at.elapsed());
        if age.is_none_or(|age| age >= REFRESH_AFTER) {
            self.wanted.notify_one();
        }
        if age.is_none_or(|age| age >= STALE_AFTER) {
            let _ = timeout(REFRESH_WAIT, self.refreshed.notified()).await;
        }
        let cached = self.cached.borrow().clone();
        cached.map(|(_, activity)| activity).unwrap_or_default()
    }
}

impl ControlPlane {
    pub(crate) async fn dashboard(&self) -> OperatorAnswer {
        self.ask_leader(&OperatorRequest::Dashboard).await
    }

    pub(crate) async fn dashboard_as_leader(&self) -> OperatorResult {
        let activity = self.activity.get().await;
        let view = self.with_overview(|all| Ok(all.dashboard(activity.clone())));
        view.await
    }

    pub(crate) async fn own_activity(&self) -> NodeActivity {
        let hot_keys = self
            .query_workers(|there| there.sampler.busy_keys.busiest())
            .await;
        let slow = self
            .shared
            .slow_logs
            .newest(self.shared.node_id(), SLOW_COMMANDS_PER_NODE_MAX);
        let slow = NodeActivity {
            slow,
            ..NodeActivity::default()
        };
        let parts = hot_keys.into_iter().chain([slow]);
        NodeActivity::together(parts, HOT_KEYS_MAX, SLOW_COMMANDS_PER_NODE_MAX)
    }

    /// Refreshes the activity cache on demand.
    pub(crate) async fn activity_loop(self: Rc<Self>) {
        loop {
            self.activity.wanted.notified().await;
            let mut nodes = vec![self.own_activity().await];
            let answers = self.broadcast(OperatorRequest::Activity, NODE_TIMEOUT);
            for (node, answer) in answers.await {
                match answer {
                    Ok(OperatorAnswer::Activity(activity)) => nodes.push(activity),
                    Ok(_) => {}
                    Err(error) => tracing::debug!(node = %node.id, error, "cannot fetch activity"),
                }
            }
            let all = NodeActivity::together(nodes, HOT_KEYS_MAX, SLOW_COMMANDS_MAX);
            *self.activity.cached.borrow_mut() = Some((Instant::now(), all));
            self.activity.refreshed.notify_waiters();
        }
    }
}
