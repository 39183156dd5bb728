//! The route for forced recovery from permanently lost nodes.

use axum::Json;
use serde::Deserialize;
use utoipa::ToSchema;

use ringfort_node::api::{OperatorAnswer, OperatorRequest, RecoverView};

use super::failure::HttpRefusal;
use super::intake::Body;
use super::RequestContext;

/// The lost nodes, and consent to data loss.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RecoverBody {
    /// Node IDs, ID prefixes, hosts or host:port. None of these nodes may rejoin with its data.
    lost: Vec<String>,
    /// Accepts the loss of data that only these nodes had. If false, this is a dry run.
    #[serde(default)]
    accept_data_loss: bool,
}

/// Recovers from a permanent loss of quorum using the surviving replicas. The receiving node
/// coordinates the recovery.
#[utoipa::path(post, path = "/v1/recover", tag = "cluster", request_body = RecoverBody,
    responses((status = 200, description = "The result, or the plan for a dry run", body = RecoverView), HttpRefusal))]
pub(super) async fn recover(
    context: RequestContext,
    Body(body): Body<RecoverBody>,
) -> Result<Json<RecoverView>, HttpRefusal> {
    let request = OperatorRequest::Recover {
        lost: body.lost,
        accept_data_loss: body.accept_data_loss,
    };
    match context.ask(request).await? {
        OperatorAnswer::Recover(view) => Ok(Json(*view)),
        other => Err(HttpRefusal::other(&other)),
    }
}
