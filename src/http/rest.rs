//! The routes of the REST API. Authorization is in `gate`, request parsing in `intake`, error
//! statuses in `failure`, and the OpenAPI document in `document`.

mod answers;
mod backup;
mod cache;
mod commander;
mod commands;
mod conditions;
mod config;
mod credentials;
mod dashboard;
mod document;
mod failure;
mod gate;
mod intake;
mod key_list;
mod keys;
mod large_body;
mod nodes;
mod prefixes;
mod recover;
mod replies;
mod shards;
mod values;
mod words;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::request::Parts;
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::routing::{get, post};
use axum::{Extension, Router};
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use ringfort_node::api::{OperatorAnswer, OperatorError, OperatorRequest, Refusal};
use ringfort_node::auth::audit::{self, Actor};
use ringfort_node::auth::http_login::User;
use ringfort_node::NodeHandle;

use super::guard::HttpCaller;
pub(super) use commands::elsewhere;
use failure::HttpRefusal;
pub(super) use gate::guard_metrics;
use gate::Admitted;

type Node = Arc<dyn NodeHandle>;

/// The API's section of the index page.
pub(super) const INDEX: &str = "/v1/cluster                 cluster health, nodes and replica moves
/v1/dashboard               the same, plus shards, hot keys and slow commands
/v1/cache                   hit ratio, evictions, keys, memory, errors and latency; ?since=0 adds their history
/v1/cache/indexes           the search indexes
/v1/cache/keys              memory and hit ratio by key prefix, and the biggest keys
/v1/nodes                   all nodes; /v1/nodes/{node} for one
/v1/nodes/{node}/drain      POST: move all replicas off the node; .../undrain cancels
/v1/shards                  all shards and their replicas; /v1/shards/{shard} for one
/v1/shards/{shard}/transfer POST: transfer leadership to another node
/v1/shards/{shard}/split    POST: split the shard in two
/v1/plan/add                preview adding nodes; /v1/plan/remove/{node} for a removal
/v1/plan/replicas           preview another number of replicas
/v1/config                  live settings on all nodes; POST changes several, PUT and DELETE /v1/config/{name} one
/v1/rebalance               POST: rebalance replicas and leaders
/v1/verify                  POST: check that replicas are identical
/v1/recover                 POST: recover from a permanent loss of quorum
/v1/backup                  POST: start a backup of this node (used by `ringfort backup`)
/v1/backup/positions        the log positions that a current backup must reach
/v1/backup/log/{worker}     log entries for a backup; /v1/backup/snapshots/{shard} for snapshots
/v1/keys                    list keys by pattern and type; DELETE /v1/keys/{key} deletes one
/v1/keys/{key}              a key and a preview of its value
/v1/keys/{key}/value        a raw string value: GET, PUT, DELETE, and PATCH for counters
/v1/command                 POST: run a command; /v1/pipeline for several, /v1/multi-exec for a transaction
/v1/upstash                 the same for Upstash clients
/v1/openapi.json            the OpenAPI document
";

/// The routes and their description.
fn api() -> OpenApiRouter<Node> {
    OpenApiRouter::with_openapi(document::Document::openapi())
        .routes(routes!(nodes::cluster))
        .routes(routes!(dashboard::dashboard))
        .routes(routes!(cache::cache))
        .routes(routes!(cache::indexes))
        .routes(routes!(cache::keys))
        .routes(routes!(nodes::nodes))
        .routes(routes!(nodes::node, nodes::remove))
        .routes(routes!(nodes::drain))
        .routes(routes!(nodes::undrain))
        .routes(routes!(nodes::plan_add))
        .routes(routes!(nodes::plan_remove))
        .routes(routes!(nodes::plan_replicas))
        .routes(routes!(recover::recover))
        .routes(routes!(config::settings, config::change_settings))
        .routes(routes!(
            config::setting,
            config::set_setting,
            config::unset_setting
        ))
        .routes(routes!(shards::shards))
        .routes(routes!(shards::shard))
        .routes(routes!(shards::transfer))
        .routes(routes!(shards::split))
        .routes(routes!(shards::rebalance))
        .routes(routes!(shards::verify))
        .routes(routes!(backup::begin))
        .routes(routes!(backup::positions))
        .routes(routes!(backup::log))
        .routes(routes!(backup::snapshot))
        .routes(routes!(keys::key, values::remove_key))
        .routes(routes!(key_list::keys))
        .routes(routes!(document::openapi))
}

/// Routes that run commands. They are authorized by the ACL rules for commands.
fn command_api() -> OpenApiRouter<Node> {
    OpenApiRouter::new()
        .routes(routes!(commands::command))
        .routes(routes!(commands::pipeline))
        .routes(routes!(commands::multi_exec))
}

/// Hot routes. Their handlers authenticate requests themselves, because a middleware layer would
/// cost as much as the handler.
fn value_api() -> OpenApiRouter<Node> {
    OpenApiRouter::new().routes(routes!(
        values::value,
        values::put,
        values::remove_value,
        values::count
    ))
}

/// All routes, for the OpenAPI document.
fn whole_api() -> OpenApiRouter<Node> {
    api().merge(value_api()).merge(command_api())
}

/// The command routes, also under the paths that Upstash clients use. Other handlers for `/` can be
/// merged in.
pub(super) fn command_routes(node: &Node) -> Router<Node> {
    let (mut router, _) = command_api().split_for_parts();
    for (prefix, first) in [("", "/"), (commands::PREFIX, commands::PREFIX)] {
        router = router
            .route(first, post(commands::command))
            .route(&format!("{prefix}/pipeline"), post(commands::pipeline))
            .route(&format!("{prefix}/multi-exec"), post(commands::multi_exec));
    }
    router
        .route(
            &format!("{}/{{*words}}", commands::PREFIX),
            get(commands::by_path)
                .post(commands::by_path)
                .put(commands::by_path),
        )
        .layer(from_fn_with_state(node.clone(), gate::guard_commands))
        .merge(value_api().split_for_parts().0)
}

/// The admin routes, behind authorization.
pub(super) fn routes_of(node: &Node) -> Router<Node> {
    let (router, _) = api().split_for_parts();
    router
        .method_not_allowed_fallback(wrong_method)
        .layer(Extension(Arc::<dashboard::SharedDashboard>::default()))
        .layer(Extension(Arc::<cache::SharedAnswers>::default()))
        .layer(from_fn_with_state(node.clone(), gate::guard))
}

/// The fallback for unknown paths.
pub(super) async fn no_route() -> HttpRefusal {
    let reason = "not found; see / for the available routes";
    let error = OperatorError::new(Refusal::NotFound, reason);
    HttpRefusal::new(StatusCode::NOT_FOUND, error)
}

/// The fallback for unsupported methods.
pub(super) async fn wrong_method() -> HttpRefusal {
    let reason = "method not allowed; see /v1/openapi.json";
    let error = OperatorError::new(Refusal::Invalid, reason);
    HttpRefusal::new(StatusCode::METHOD_NOT_ALLOWED, error)
}

/// The context of a request: node, connection and authenticated user.
struct RequestContext {
    node: Node,
    caller: HttpCaller,
    user: Arc<User>,
}

impl FromRequestParts<Node> for RequestContext {
    type Rejection = HttpRefusal;

    async fn from_request_parts(parts: &mut Parts, node: &Node) -> Result<Self, HttpRefusal> {
        let user = match parts.extensions.get::<Admitted>() {
            Some(Admitted(user)) => user.clone(),
            None => gate::admit(node, parts).await?,
        };
        Ok(Self {
            node: node.clone(),
            caller: caller(parts)?,
            user,
        })
    }
}

/// The connection on which a request arrived.
fn caller(parts: &Parts) -> Result<HttpCaller, HttpRefusal> {
    let info = parts.extensions.get::<ConnectInfo<HttpCaller>>();
    let info = info.map(|ConnectInfo(caller)| caller.clone());
    info.ok_or_else(|| HttpRefusal::internal("the connection has no peer address"))
}

impl RequestContext {
    /// Counts the connection against `maxclients`, or refuses the request.
    fn acquire_permit(&self) -> Result<(), HttpRefusal> {
        let permit = self.caller.permit(&*self.node);
        permit.map(drop).map_err(HttpRefusal::unavailable)
    }

    /// Runs an admin request, without a timeout.
    async fn ask(&self, request: OperatorRequest) -> Result<OperatorAnswer, HttpRefusal> {
        let _answering = self.caller.answering();
        let order = request.clone();
        let answer = self.node.operate(request).await;
        let from = self.caller.address.to_string();
        let actor = Actor {
            user: self.user.name(),
            from: &from,
        };
        audit::ordered(actor, &order, &answer);
        match answer {
            OperatorAnswer::Refused(error) => Err(error.into()),
            answer => Ok(answer),
        }
    }
}
