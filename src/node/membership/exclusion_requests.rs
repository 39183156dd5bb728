//! Passes the workers' requests for exclusions to the control plane. A replica repeats its request on every tick, so one may be dropped.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ringfort_cluster::meta::ExclusionRequest;
use ringfort_cluster::GroupId;
use tokio::sync::Notify;

use crate::os::lock::Lock;

/// At most one request for each group.
#[derive(Default)]
pub struct ExclusionRequests {
    waiting: Mutex<BTreeMap<GroupId, ExclusionRequest>>,
    added: Notify,
}

impl ExclusionRequests {
    pub(crate) fn add(&self, request: ExclusionRequest) {
        self.waiting.locked().insert(request.group, request);
        self.added.notify_one();
    }

    /// Waits for requests, and takes all. Only one task may wait.
    pub async fn take(&self) -> Vec<ExclusionRequest> {
        self.added.notified().await;
        std::mem::take(&mut *self.waiting.locked())
            .into_values()
            .collect()
    }
}
