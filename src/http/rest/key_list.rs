//! The route that lists keys. It runs SCAN with the permissions of its user.

use axum::Json;
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use ringfort_node::auth::http_login::HttpRight;
use ringfort_node::handle::bridge::OwnedArgs;

use super::super::room::HeldRoom;
use super::commander::{refusal_of, Commander};
use super::credentials::from_base64;
use super::failure::HttpRefusal;
use super::gate::forbidden;
use super::intake::Query;
use super::keys::{summaries, KeySummary};
use super::replies::json_of;
use super::words::EncodedBytes;
use super::RequestContext;

/// Maximum scan steps per request while no key is found.
const STEPS_MAX: usize = 64;
/// Maximum `count` with `details`, which cost three reads per key.
const DETAILED_COUNT_MAX: u16 = 1000;

/// The JSON schema of a key.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[allow(dead_code, reason = "only describes the schema")]
pub(super) enum KeyName {
    Text(String),
    Bytes(EncodedBytes),
}

/// A page of keys and the cursor for the next page.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct KeyList {
    /// Binary keys are `{"base64": "..."}`.
    #[schema(value_type = Vec<KeyName>)]
    keys: Vec<Value>,
    /// Cursor for the next request; null after the last page.
    cursor: Option<String>,
    /// With `details=true`, one entry for each of `keys`; null if the key is already gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    details: Option<Vec<Option<KeySummary>>>,
}

/// Lists keys in no particular order. A key that exists throughout the scan is returned at least
/// once.
#[utoipa::path(get, path = "/v1/keys", tag = "keys",
    params(
        ("pattern" = Option<String>, Query, description = "A glob pattern as for KEYS, such as user:*"),
        ("type" = Option<String>, Query, description = "Only keys of this type, as reported by TYPE"),
        ("count" = Option<u16>, Query, description = "Approximate number of keys to scan; default 100", minimum = 1),
        ("details" = Option<bool>, Query, description = "true: list only the keys that the user may read, with their types, TTLs and sizes"),
        ("cursor" = Option<String>, Query, description = "The cursor from the previous response"),
        ("database" = Option<u16>, Query, description = "Database number; default 0"),
    ),
    responses((status = 200, description = "A page of keys, which may be empty", body = KeyList), HttpRefusal))]
pub(super) async fn keys(
    commander: Commander,
    context: RequestContext,
    query: Query,
) -> Result<Json<KeyList>, HttpRefusal> {
    query.only(&["pattern", "type", "count", "cursor", "database", "details"])?;
    let count = query.number("count", 100)?;
    if !query.flag("details")? {
        return scan(&commander, &query, count, |_| true).await.map(Json);
    }
    let (database, user) = (query.database(context.node.settings())?, &context.user);
    if !user.may_by_http(HttpRight::Browse) {
        return Err(forbidden(user, "read keys", HttpRight::Browse.name()));
    }
    let may_read = |key: &Value| bytes_of(key).is_some_and(|key| user.may_browse(&key, database));
    let mut list = scan(&commander, &query, count.min(DETAILED_COUNT_MAX), may_read).await?;
    let keys: Vec<Vec<u8>> = list.keys.iter().filter_map(bytes_of).collect();
    list.details = Some(summaries(&context, database, &keys).await?);
    Ok(Json(list))
}

async fn scan(
    commander: &Commander,
    query: &Query,
    count: u16,
    is_listed: impl Fn(&Value) -> bool,
) -> Result<KeyList, HttpRefusal> {
    let count = count.to_string();
    let mut cursor = query.text("cursor").unwrap_or("0").to_string();
    let mut room = HeldRoom::default();
    for _ in 0..STEPS_MAX {
        let mut command = OwnedArgs::new(["SCAN", &cursor, "COUNT", &count]);
        for (name, word) in [("pattern", "MATCH"), ("type", "TYPE")] {
            if let Some(text) = query.text(name) {
                command.extend([word, text]);
            }
        }
        let reply = commander.call(command, &mut room).await?;
        if let Some(refusal) = refusal_of(&reply) {
            return Err(refusal);
        }
        let Some((next, mut keys)) = scanned(&reply) else {
            return Err(HttpRefusal::internal("malformed key list"));
        };
        keys.retain(&is_listed);
        let is_last = next == "0";
        if is_last || !keys.is_empty() {
            return Ok(KeyList {
                keys,
                cursor: (!is_last).then_some(next),
                details: None,
            });
        }
        cursor = next;
    }
    Ok(KeyList {
        keys: vec![],
        cursor: Some(cursor),
        details: None,
    })
}

fn scanned(reply: &[u8]) -> Option<(String, Vec<Value>)> {
    let Value::Array(parts) = json_of(reply)? else {
        return None;
    };
    match <[Value; 2]>::try_from(parts).ok()? {
        [Value::String(next), Value::Array(keys)] => Some((next, keys)),
        _ => None,
    }
}

fn bytes_of(key: &Value) -> Option<Vec<u8>> {
    match key {
        Value::String(text) => Some(text.clone().into()),
        encoded => from_base64(encoded["base64"].as_str()?.as_bytes()),
    }
}
