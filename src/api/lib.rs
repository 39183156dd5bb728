//! Request and response types of the admin API. The same types are used in REST bodies, between
//! nodes and by the command line. Has no networking code; the server's control plane handles the
//! requests.

#![forbid(unsafe_code)]

mod backup;
mod cache;
mod config;
mod dashboard;
mod health;
mod indexes;
mod key_survey;
mod packed;
mod queue;
mod recover;
mod request;
mod splits;
mod views;

pub use backup::{BackupStart, FeedView, GroupPosition, PositionsView, ReachedView};
pub use cache::{CacheFigures, CacheView, DatabaseFigures, Latency, HISTORY_INTERVAL_S};
pub use config::{ConfigView, NodeName, NodeSetting, SettingSource, SettingView, ValueInUse};
pub use dashboard::{BusyKey, BusyKeyView, DashboardView, NodeActivity, ShardBrief, SlowCommand};
pub use health::{HealthReport, NodeProblem, Severity};
pub use indexes::IndexView;
pub use key_survey::{BigKey, KeySample, KeySurveyView, SurveyedKey, BIGGEST_KEYS_MAX};
pub use packed::{shown, Packed};
pub use queue::{refused, AdminQueue, AnswerFuture, PendingAdminRequest};
pub use recover::{RecoverView, RecoveredGroup};
pub use request::{Changed, FlushStep, OperatorAnswer, OperatorError, OperatorRequest, Refusal};
pub use splits::{CauseKind, SampledKey, SkewCause, SkewKind, SkewedShard, SplitView};
pub use views::{
    BackupLogView, ClusterView, Done, LeaderPlacementView, MovesView, NodeState, NodeView,
    PlanView, PlannedMove, ReplicaState, ReplicaView, ResetView, Role, ShardView, ShareView,
    SurvivalView, VerifiedReplica, VerifiedShard, VerifyView,
};
