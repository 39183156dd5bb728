//! The dashboard route, filtered by the caller's permissions. Responses are cached briefly.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::Extension;
use bytes::Bytes;
use serde::Serialize;
use tokio::sync::Mutex;
use utoipa::ToSchema;

use ringfort_node::api::{
    BusyKeyView, ClusterView, DashboardView, OperatorAnswer, OperatorRequest, ShardBrief,
    SlowCommand,
};
use ringfort_node::auth::http_login::may_run;
use ringfort_node::auth::http_login::{HttpRight, User};

use super::failure::HttpRefusal;
use super::gate::no_right;
use super::RequestContext;

/// How long a response is cached.
const SHARED_FOR: Duration = Duration::from_millis(1_900);
/// Maximum number of users with a cached response.
const USERS_MAX: usize = 8;
/// Maximum number of keys shown.
const KEYS_MAX: usize = 20;

/// The most recent response from the cluster.
#[derive(Default)]
pub(super) struct SharedDashboard(Mutex<Option<Heard>>);

struct Heard {
    at: Instant,
    view: Arc<DashboardView>,
    /// The response rendered for each user. A user whose permissions changed counts as a new one.
    written: Vec<(Arc<User>, Bytes)>,
}

/// The dashboard data.
#[derive(Serialize, ToSchema)]
pub(super) struct DashboardBody<'a> {
    user: UserRights,
    cluster: ClusterView,
    /// Sorted by number, starting at shard 0.
    shards: &'a [ShardBrief],
    /// Hot keys from a sample of requests, busiest first. Includes only keys that the user may
    /// read.
    busy_keys: Vec<BusyKeyView>,
    /// Newest first.
    slow_commands: &'a [SlowCommand],
}

/// The authenticated user and its permissions. Each reason explains a denial, and is null if access
/// is allowed.
#[derive(Serialize, ToSchema)]
struct UserRights {
    name: String,
    why_not_operate: Option<String>,
    why_no_keys: Option<String>,
    why_no_slow_commands: Option<String>,
}

/// Returns the cluster state, shard summaries, hot keys and recent slow commands.
#[utoipa::path(get, path = "/v1/dashboard", tag = "cluster",
    responses((status = 200, description = "The dashboard data", body = DashboardBody), HttpRefusal))]
pub(super) async fn dashboard(
    Extension(shared): Extension<Arc<SharedDashboard>>,
    context: RequestContext,
) -> Result<Response, HttpRefusal> {
    // Concurrent requests wait here and share the response.
    let mut held = shared.0.lock().await;
    let heard = match held.take() {
        Some(heard) if heard.at.elapsed() < SHARED_FOR => heard,
        _ => Heard {
            view: ask(&context).await?,
            at: Instant::now(),
            written: Vec::new(),
        },
    };
    let heard = held.insert(heard);
    let mut written = heard.written.iter();
    let body = match written.find(|(user, _)| Arc::ptr_eq(user, &context.user)) {
        Some((_, body)) => body.clone(),
        None => {
            let body = Bytes::from(write(&heard.view, &context.user)?);
            if heard.written.len() < USERS_MAX {
                heard.written.push((context.user.clone(), body.clone()));
            }
            body
        }
    };
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

async fn ask(context: &RequestContext) -> Result<Arc<DashboardView>, HttpRefusal> {
    match context.ask(OperatorRequest::Dashboard).await? {
        OperatorAnswer::Dashboard(view) => Ok(view.into()),
        other => Err(HttpRefusal::other(&other)),
    }
}

fn write(view: &DashboardView, user: &User) -> Result<Vec<u8>, HttpRefusal> {
    let may = |right: HttpRight, what| {
        let reason = || no_right(user, what, &format!("+@{}", right.name()));
        (!user.may_by_http(right)).then(reason)
    };
    let sees_slow = may_run(user, &["SLOWLOG", "GET"]);
    let keys = view.activity.key_views();
    let keys = keys.filter(|busy| user.may_browse(&busy.base64.0, busy.database));
    let mut cluster = view.cluster.clone();
    cluster.redact(|key, database| user.may_browse(key, database));
    let body = DashboardBody {
        user: UserRights {
            name: user.name_text(),
            why_not_operate: may(HttpRight::Operate, "operate the cluster"),
            why_no_keys: may(HttpRight::Browse, "read keys"),
            why_no_slow_commands: (!sees_slow)
                .then(|| no_right(user, "see slow commands", "+slowlog")),
        },
        cluster,
        shards: &view.shards,
        busy_keys: keys.take(KEYS_MAX).collect(),
        slow_commands: match sees_slow {
            true => &view.activity.slow,
            false => &[],
        },
    };
    serde_json::to_vec(&body).map_err(|_| HttpRefusal::internal("cannot serialize the response"))
}
