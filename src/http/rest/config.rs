//! Routes that read the live settings of all nodes and change cluster values. The node validates
//! names and values.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::Json;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use ringfort_node::api::{
    ConfigView, Done, OperatorAnswer, OperatorError, OperatorRequest, Refusal,
};
use ringfort_node::auth::http_login::may_run;
use ringfort_settings::{find, Heading, Named};

use super::failure::HttpRefusal;
use super::gate::no_right;
use super::intake::{Body, PathName};
use super::nodes::order;
use super::RequestContext;

/// A value as `CONFIG SET` takes it. A number or a boolean may be given without quotes.
#[derive(ToSchema)]
#[serde(untagged)]
pub(super) enum GivenValue {
    Text(String),
    /// Used exactly as it is written.
    #[schema(value_type = f64)]
    Number(String),
    Bool(bool),
}

impl<'de> Deserialize<'de> for GivenValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = <&RawValue>::deserialize(deserializer)?.get();
        let value = match json.as_bytes() {
            [b'-' | b'0'..=b'9', ..] => Ok(Self::Number(json.into())),
            [b'"', ..] => serde_json::from_str(json).map(Self::Text),
            _ => serde_json::from_str(json).map(Self::Bool),
        };
        value.map_err(|_| D::Error::custom("a value must be a string, a number or a boolean"))
    }
}

impl GivenValue {
    fn text(self) -> String {
        match self {
            Self::Text(text) | Self::Number(text) => text,
            Self::Bool(is_on) => if is_on { "yes" } else { "no" }.into(),
        }
    }
}

/// The new cluster value of one setting.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SettingBody {
    value: GivenValue,
}

/// Changes that are applied atomically.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ConfigBody {
    /// New cluster values by setting name.
    #[serde(default)]
    set: BTreeMap<String, GivenValue>,
    /// Settings that revert to each node's start-up value.
    #[serde(default)]
    unset: Vec<String>,
}

/// All live settings, with the value that each node uses. Secrets are hidden.
#[utoipa::path(get, path = "/v1/config", tag = "settings",
    responses((status = 200, description = "The settings", body = ConfigView), HttpRefusal))]
pub(super) async fn settings(context: RequestContext) -> Result<Json<ConfigView>, HttpRefusal> {
    setting(context, PathName("*".into())).await
}

/// One live setting, or those that match a pattern.
#[utoipa::path(get, path = "/v1/config/{name}", tag = "settings",
    params(("name" = String, Path, description = "Name of a live setting, or a pattern such as maxmemory*")),
    responses((status = 200, description = "The settings", body = ConfigView), HttpRefusal))]
pub(super) async fn setting(
    context: RequestContext,
    PathName(pattern): PathName,
) -> Result<Json<ConfigView>, HttpRefusal> {
    match context.ask(OperatorRequest::Config { pattern }).await? {
        OperatorAnswer::Config(view) => Ok(Json(view)),
        other => Err(HttpRefusal::other(&other)),
    }
}

/// Sets and unsets several cluster values atomically.
#[utoipa::path(post, path = "/v1/config", tag = "settings", request_body = ConfigBody,
    responses((status = 200, description = "Stored, and applied by every node that is up", body = Done), HttpRefusal))]
pub(super) async fn change_settings(
    context: RequestContext,
    Body(ConfigBody { set, unset }): Body<ConfigBody>,
) -> Result<Json<Done>, HttpRefusal> {
    let set = set.into_iter().map(|(name, value)| (name, value.text()));
    configure(&context, set.collect(), unset).await
}

/// Sets a live setting for all nodes, including those that restart or join later.
#[utoipa::path(put, path = "/v1/config/{name}", tag = "settings", request_body = SettingBody,
    params(("name" = String, Path, description = "Name of a live setting")),
    responses((status = 200, description = "Stored, and applied by every node that is up", body = Done), HttpRefusal))]
pub(super) async fn set_setting(
    context: RequestContext,
    PathName(name): PathName,
    Body(SettingBody { value }): Body<SettingBody>,
) -> Result<Json<Done>, HttpRefusal> {
    configure(&context, vec![(name, value.text())], Vec::new()).await
}

/// Removes a cluster value. Each node reverts to its start-up value.
#[utoipa::path(delete, path = "/v1/config/{name}", tag = "settings",
    params(("name" = String, Path, description = "Name of a live setting")),
    responses((status = 200, description = "Removed, and applied by every node that is up", body = Done), HttpRefusal))]
pub(super) async fn unset_setting(
    context: RequestContext,
    PathName(name): PathName,
) -> Result<Json<Done>, HttpRefusal> {
    configure(&context, Vec::new(), vec![name]).await
}

async fn configure(
    context: &RequestContext,
    set: Vec<Named>,
    unset: Vec<String>,
) -> Result<Json<Done>, HttpRefusal> {
    // With `+@operate` alone, setting `requirepass` would give a user all the rights of `default`.
    let names = set.iter().map(|(name, _)| name).chain(&unset);
    let mut rows = names.filter_map(|name| find(name));
    let guarded = rows.find(|row| row.heading == Heading::Security || row.kind.is_secret());
    if let Some(row) = guarded.filter(|_| !may_run(&context.user, &["CONFIG", "SET", "", ""])) {
        let what = format!("change the security setting '{}'", row.name);
        let reason = no_right(&context.user, &what, "+config|set");
        let error = OperatorError::new(Refusal::Invalid, reason);
        return Err(HttpRefusal::new(StatusCode::FORBIDDEN, error));
    }
    order(context, OperatorRequest::Configure { set, unset }).await
}
