//! Collects the log positions that a backup or an export must reach to be current.

use std::time::Duration;

use ringfort_node::api::{OperatorAnswer, OperatorRequest, PositionsView};
use ringfort_node::Worker;

use crate::service::ControlPlane;

const TIMEOUT: Duration = Duration::from_secs(2);

impl ControlPlane {
    pub(super) async fn positions(&self) -> PositionsView {
        let others = self.broadcast(OperatorRequest::NodePositions, TIMEOUT);
        let (mut all, others) = tokio::join!(self.own_positions(), others);
        for (_, answer) in others {
            if let Ok(OperatorAnswer::Positions(theirs)) = answer {
                all.history = all.history.max(theirs.history);
                all.groups.extend(theirs.groups);
            }
        }
        all
    }

    pub(super) async fn own_positions(&self) -> PositionsView {
        let groups = self.query_workers(Worker::confirm_positions).await.concat();
        PositionsView {
            // Read last, so that it is not older than any of the positions.
            history: self.topology().history(),
            groups,
        }
    }
}
