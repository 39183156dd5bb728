//! Routes for shards, their leaders and their replicas.

use axum::Json;
use serde::Deserialize;
use utoipa::ToSchema;

use ringfort_node::api::{Done, OperatorAnswer, OperatorRequest, ShardView, SplitView, VerifyView};

use super::failure::HttpRefusal;
use super::intake::{Body, PathName};
use super::nodes::{order, NoBody};
use super::RequestContext;

/// The target of a leadership transfer.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TransferBody {
    /// Node ID (40 hexadecimal digits), ID prefix, host, or host:port.
    to: String,
}

/// Where to split a shard.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct SplitBody {
    /// The first slot of the new shard. If omitted, the slot that best halves the shard's data.
    at: Option<u16>,
}

/// Which shards to compare.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct VerifyBody {
    /// All shards if omitted.
    shard: Option<u32>,
}

/// All shards, with the location and state of their replicas.
#[utoipa::path(get, path = "/v1/shards", tag = "shards",
    responses((status = 200, description = "The shards, sorted by number", body = Vec<ShardView>), HttpRefusal))]
pub(super) async fn shards(context: RequestContext) -> Result<Json<Vec<ShardView>>, HttpRefusal> {
    match context.ask(OperatorRequest::Shards).await? {
        OperatorAnswer::Shards(shards) => Ok(Json(shards)),
        other => Err(HttpRefusal::other(&other)),
    }
}

/// One shard.
#[utoipa::path(get, path = "/v1/shards/{shard}", tag = "shards",
    params(("shard" = u32, Path, description = "Shard number, starting at 0")),
    responses((status = 200, description = "The shard", body = ShardView), HttpRefusal))]
pub(super) async fn shard(
    context: RequestContext,
    name: PathName,
) -> Result<Json<ShardView>, HttpRefusal> {
    let shard = name.shard()?;
    match context.ask(OperatorRequest::Shard { shard }).await? {
        OperatorAnswer::Shards(mut shards) if shards.len() == 1 => Ok(Json(shards.remove(0))),
        other => Err(HttpRefusal::other(&other)),
    }
}

/// Transfers leadership of a shard to a node that has a caught-up voting replica.
#[utoipa::path(post, path = "/v1/shards/{shard}/transfer", tag = "shards", request_body = TransferBody,
    params(("shard" = u32, Path, description = "Shard number, starting at 0")),
    responses((status = 200, description = "The node is the leader", body = Done), HttpRefusal))]
pub(super) async fn transfer(
    context: RequestContext,
    name: PathName,
    Body(TransferBody { to }): Body<TransferBody>,
) -> Result<Json<Done>, HttpRefusal> {
    let shard = name.shard()?;
    order(&context, OperatorRequest::Transfer { shard, to }).await
}

/// Splits a shard in two, on the nodes that hold it. Waits up to 10 seconds for the end of the
/// split, which continues if `done` is false. A request with `at` can safely be repeated.
#[utoipa::path(post, path = "/v1/shards/{shard}/split", tag = "shards", request_body = SplitBody,
    params(("shard" = u32, Path, description = "Shard number, starting at 0")),
    responses((status = 200, description = "The split has begun or is complete", body = SplitView), HttpRefusal))]
pub(super) async fn split(
    context: RequestContext,
    name: PathName,
    Body(SplitBody { at }): Body<SplitBody>,
) -> Result<Json<SplitView>, HttpRefusal> {
    let shard = name.shard()?;
    match context.ask(OperatorRequest::Split { shard, at }).await? {
        OperatorAnswer::Split(view) => Ok(Json(view)),
        other => Err(HttpRefusal::other(&other)),
    }
}

/// Rebalances leaders and replicas more evenly than automatic placement does.
#[utoipa::path(post, path = "/v1/rebalance", tag = "cluster", request_body = NoBody,
    responses((status = 200, description = "The moves are scheduled", body = Done), HttpRefusal))]
pub(super) async fn rebalance(
    context: RequestContext,
    Body(NoBody {}): Body<NoBody>,
) -> Result<Json<Done>, HttpRefusal> {
    order(&context, OperatorRequest::Rebalance).await
}

/// Compares the digests of each shard's replicas at the same log index. This reads all data and can
/// be slow.
#[utoipa::path(post, path = "/v1/verify", tag = "shards", request_body = VerifyBody,
    responses((status = 200, description = "The result of the comparison", body = VerifyView), HttpRefusal))]
pub(super) async fn verify(
    context: RequestContext,
    Body(VerifyBody { shard }): Body<VerifyBody>,
) -> Result<Json<VerifyView>, HttpRefusal> {
    match context.ask(OperatorRequest::Verify { shard }).await? {
        OperatorAnswer::Verify(view) => Ok(Json(view)),
        other => Err(HttpRefusal::other(&other)),
    }
}
