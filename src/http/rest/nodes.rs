//! Routes for the cluster, its nodes, and plans to add or remove nodes.

use axum::Json;
use serde::Deserialize;
use utoipa::ToSchema;

use ringfort_node::api::{ClusterView, Done, NodeView, OperatorAnswer, OperatorRequest, PlanView};

use super::failure::HttpRefusal;
use super::intake::{Body, PathName, Query};
use super::RequestContext;

/// Options for draining a node.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct DrainBody {
    /// Proceed even if too few nodes remain for the replication factor, or they have no room for some
    /// replicas. Those shards are then under-replicated until there is room.
    force: bool,
}

/// An empty object.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NoBody {}

/// Returns cluster health, nodes and replica moves, as seen by the meta group leader, or by this
/// node if there is no leader.
#[utoipa::path(get, path = "/v1/cluster", tag = "cluster",
    responses((status = 200, description = "The state of the cluster", body = ClusterView), HttpRefusal))]
pub(super) async fn cluster(context: RequestContext) -> Result<Json<ClusterView>, HttpRefusal> {
    match context.ask(OperatorRequest::Cluster).await? {
        OperatorAnswer::Cluster(mut view) => {
            view.redact(|key, database| context.user.may_browse(key, database));
            Ok(Json(*view))
        }
        other => Err(HttpRefusal::other(&other)),
    }
}

/// All nodes of the cluster.
#[utoipa::path(get, path = "/v1/nodes", tag = "nodes",
    responses((status = 200, description = "The nodes, sorted by ID", body = Vec<NodeView>), HttpRefusal))]
pub(super) async fn nodes(context: RequestContext) -> Result<Json<Vec<NodeView>>, HttpRefusal> {
    let Json(cluster) = cluster(context).await?;
    Ok(Json(cluster.nodes))
}

/// One node.
#[utoipa::path(get, path = "/v1/nodes/{node}", tag = "nodes",
    params(("node" = String, Path, description = "Node ID (40 hexadecimal digits), ID prefix, host, or host:port")),
    responses((status = 200, description = "The node", body = NodeView), HttpRefusal))]
pub(super) async fn node(
    context: RequestContext,
    PathName(node): PathName,
) -> Result<Json<NodeView>, HttpRefusal> {
    match context.ask(OperatorRequest::Node { node }).await? {
        OperatorAnswer::Node(view) => Ok(Json(*view)),
        other => Err(HttpRefusal::other(&other)),
    }
}

/// Drains a node: transfers its leaders, then moves its replicas. The node keeps serving clients.
/// Refused with 409 if the other nodes are too few or have no room, unless forced.
#[utoipa::path(post, path = "/v1/nodes/{node}/drain", tag = "nodes", request_body = DrainBody,
    params(("node" = String, Path, description = "Node ID (40 hexadecimal digits), ID prefix, host, or host:port")),
    responses((status = 200, description = "The drain has started", body = Done), HttpRefusal))]
pub(super) async fn drain(
    context: RequestContext,
    PathName(node): PathName,
    Body(DrainBody { force }): Body<DrainBody>,
) -> Result<Json<Done>, HttpRefusal> {
    order(&context, OperatorRequest::Drain { node, force }).await
}

/// Cancels a drain.
#[utoipa::path(post, path = "/v1/nodes/{node}/undrain", tag = "nodes", request_body = NoBody,
    params(("node" = String, Path, description = "Node ID (40 hexadecimal digits), ID prefix, host, or host:port")),
    responses((status = 200, description = "The drain is cancelled", body = Done), HttpRefusal))]
pub(super) async fn undrain(
    context: RequestContext,
    PathName(node): PathName,
    Body(NoBody {}): Body<NoBody>,
) -> Result<Json<Done>, HttpRefusal> {
    order(&context, OperatorRequest::Undrain { node }).await
}

/// Removes a fully drained node. It can never rejoin.
#[utoipa::path(delete, path = "/v1/nodes/{node}", tag = "nodes",
    params(("node" = String, Path, description = "Node ID (40 hexadecimal digits), ID prefix, host, or host:port")),
    responses((status = 200, description = "The node is removed", body = Done), HttpRefusal))]
pub(super) async fn remove(
    context: RequestContext,
    PathName(node): PathName,
) -> Result<Json<Done>, HttpRefusal> {
    order(&context, OperatorRequest::Remove { node }).await
}

/// Previews adding nodes. Changes nothing.
#[utoipa::path(get, path = "/v1/plan/add", tag = "plans",
    params(
        ("count" = Option<u16>, Query, description = "Number of nodes; default 1"),
        ("weight" = Option<u16>, Query, description = "Weight of each node; default 100"),
        ("zone" = Option<String>, Query, description = "Zone of the nodes; default none"),
    ),
    responses((status = 200, description = "The plan", body = PlanView), HttpRefusal))]
pub(super) async fn plan_add(
    context: RequestContext,
    query: Query,
) -> Result<Json<PlanView>, HttpRefusal> {
    query.only(&["count", "weight", "zone"])?;
    let request = OperatorRequest::PlanAdd {
        count: query.number("count", 1)?,
        weight: query.number("weight", 100)?,
        zone: query.text("zone").unwrap_or_default().to_string(),
    };
    plan(&context, request).await
}

/// Previews removing a node. Changes nothing.
#[utoipa::path(get, path = "/v1/plan/remove/{node}", tag = "plans",
    params(
        ("node" = String, Path, description = "Node ID (40 hexadecimal digits), ID prefix, host, or host:port"),
        ("force" = Option<bool>, Query, description = "Plan a forced drain"),
    ),
    responses((status = 200, description = "The plan", body = PlanView), HttpRefusal))]
pub(super) async fn plan_remove(
    context: RequestContext,
    PathName(node): PathName,
    query: Query,
) -> Result<Json<PlanView>, HttpRefusal> {
    query.only(&["force"])?;
    let force = query.flag("force")?;
    plan(&context, OperatorRequest::PlanRemove { node, force }).await
}

/// Previews a change of the number of replicas. Changes nothing.
#[utoipa::path(get, path = "/v1/plan/replicas", tag = "plans",
    params(("count" = u8, Query, description = "Replicas per shard, 1 to 7")),
    responses((status = 200, description = "The plan", body = PlanView), HttpRefusal))]
pub(super) async fn plan_replicas(
    context: RequestContext,
    query: Query,
) -> Result<Json<PlanView>, HttpRefusal> {
    query.only(&["count"])?;
    let count = u8::try_from(query.number("count", 0)?)
        .ok()
        .filter(|it| *it > 0);
    let count = count.ok_or_else(|| HttpRefusal::invalid("count must be a number of replicas"))?;
    plan(&context, OperatorRequest::PlanReplicas { count }).await
}

async fn plan(
    context: &RequestContext,
    request: OperatorRequest,
) -> Result<Json<PlanView>, HttpRefusal> {
    match context.ask(request).await? {
        OperatorAnswer::Plan(plan) => Ok(Json(plan)),
        other => Err(HttpRefusal::other(&other)),
    }
}

/// Runs a request that changes the cluster, and responds when it is done.
pub(super) async fn order(
    context: &RequestContext,
    order: OperatorRequest,
) -> Result<Json<Done>, HttpRefusal> {
    match context.ask(order).await? {
        OperatorAnswer::Done(done) => Ok(Json(done)),
        other => Err(HttpRefusal::other(&other)),
    }
}
