//! Routes for raw string values. Each request runs as a command, with the permissions of its user.

use axum::extract::FromRequestParts;
use axum::http::header::{HeaderValue, CACHE_CONTROL, CONTENT_TYPE, ETAG};
use axum::http::request::Parts;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::Json;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use ringfort_node::api::{OperatorError, Refusal};
use ringfort_node::handle::bridge::OwnedArgs;
use ringfort_protocol::replies::{Frame, ReplyReader};

use super::super::room::HeldRoom;
use super::commander::{refusal_of, Commander};
use super::conditions::{etag_of, KnownTags, ValueCondition};
use super::failure::HttpRefusal;
use super::intake::{path_part, Body, Query};
use super::large_body::LargeBody;
use super::replies::json_of;
use super::words::ExactNumber;
use super::Node;

/// The path prefix before the key.
const KEYS: &str = "/v1/keys/";

/// The key in the path: any bytes.
pub(super) struct PathKey(Vec<u8>);

impl FromRequestParts<Node> for PathKey {
    type Rejection = HttpRefusal;

    async fn from_request_parts(parts: &mut Parts, _: &Node) -> Result<Self, HttpRefusal> {
        let rest = parts.uri.path().strip_prefix(KEYS).unwrap_or_default();
        let key = path_part(rest.split('/').next().unwrap_or_default());
        let key = key.ok_or_else(|| {
            HttpRefusal::invalid("invalid percent-encoding in the key; encode % as %25")
        })?;
        Ok(Self(key))
    }
}

impl PathKey {
    /// The key, which with `encoding=hex` is written as `0x` and two digits per byte. That form
    /// also reaches the keys that no path can name: the empty one, `.` and `..`.
    pub fn decoded(self, query: &Query) -> Result<Vec<u8>, HttpRefusal> {
        let Some(encoding) = query.text("encoding") else {
            return Ok(self.0);
        };
        let digit = |digit: &u8| char::from(*digit).to_digit(16);
        let byte = |pair: &[u8]| Some((digit(&pair[0])? * 16 + digit(pair.get(1)?)?) as u8);
        let digits = self.0.strip_prefix(b"0x").filter(|_| encoding == "hex");
        let key = digits.and_then(|digits| digits.chunks(2).map(byte).collect());
        let reason = "encoding must be hex, with the key as 0x and two digits per byte";
        key.ok_or_else(|| HttpRefusal::invalid(reason))
    }
}

/// Returns the raw value of a string key.
#[utoipa::path(get, path = "/v1/keys/{key}/value", tag = "keys",
    params(
        ("key" = String, Path, description = "The key, percent-encoded (slashes as %2F); binary-safe"),
        ("database" = Option<u16>, Query, description = "Database number; default 0"),
        ("If-None-Match" = Option<String>, Header, description = "An ETag: return the value only if it differs"),
    ),
    responses(
        (status = 200, description = "The value, with an ETag for conditional requests", content(
            (String = "text/plain; charset=utf-8"),
            (Vec<u8> = "application/octet-stream"),
        ), headers(("ETag" = String, description = "ETag of the value"))),
        (status = 304, description = "The value matches If-None-Match"),
        HttpRefusal
    ))]
pub(super) async fn value(
    commander: Commander,
    PathKey(key): PathKey,
    query: Query,
    known: KnownTags,
) -> Result<Response, HttpRefusal> {
    query.only(&["database"])?;
    let mut room = HeldRoom::default();
    let reply = commander
        .call(OwnedArgs::new([b"GET", &key[..]]), &mut room)
        .await?;
    let Some(value) = text_in(&reply)? else {
        let error = OperatorError::new(Refusal::NotFound, "there is no such key");
        return Err(error.into());
    };
    let etag = etag_of(&value);
    if known.have(&etag) {
        return Ok((StatusCode::NOT_MODIFIED, [(ETAG, etag)]).into_response());
    }
    let kind = match std::str::from_utf8(&value) {
        Ok(_) => "text/plain; charset=utf-8",
        Err(_) => "application/octet-stream",
    };
    let mut response = Response::new(room.body(value));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(ETAG, etag);
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// The string in a RESP2 reply, without copying; `None` for a null reply.
fn text_in(reply: &Bytes) -> Result<Option<Bytes>, HttpRefusal> {
    if let Some(refusal) = refusal_of(reply) {
        return Err(refusal);
    }
    match ReplyReader::new(reply).frame() {
        Ok(Frame::Bulk(text)) => Ok(Some(reply.slice_ref(text))),
        Ok(Frame::Null) => Ok(None),
        _ => Err(HttpRefusal::internal("malformed reply")),
    }
}

/// Sets the key to this string, replacing a value of any type.
#[utoipa::path(put, path = "/v1/keys/{key}/value", tag = "keys",
    params(
        ("key" = String, Path, description = "The key, percent-encoded (slashes as %2F); binary-safe"),
        ("database" = Option<u16>, Query, description = "Database number; default 0"),
        ("ttl_ms" = Option<u64>, Query, description = "TTL in milliseconds; by default the key does not expire", minimum = 1),
        ("keep_ttl" = Option<bool>, Query, description = "true: keep the existing TTL"),
        ("If-Match" = Option<String>, Header, description = "An ETag: only if the value matches; *: only if the key exists"),
        ("If-None-Match" = Option<String>, Header, description = "*: only if the key does not exist; an ETag: only if the value differs"),
    ),
    request_body(description = "The value, with any content type", content(("*/*"))),
    responses(
        (status = 201, description = "Created; the key did not exist, as If-None-Match: * required", headers(("ETag" = String, description = "ETag of the new value"))),
        (status = 204, description = "Done", headers(("ETag" = String, description = "ETag of the new value"))),
        (status = 412, description = "Not written: the precondition failed", body = OperatorError, content_type = "application/json"),
        HttpRefusal
    ))]
pub(super) async fn put(
    commander: Commander,
    PathKey(key): PathKey,
    query: Query,
    condition: ValueCondition,
    LargeBody { bytes, mut room }: LargeBody,
) -> Result<Response, HttpRefusal> {
    query.only(&["database", "ttl_ms", "keep_ttl"])?;
    let mut command = OwnedArgs::with_capacity(8, key.len() + bytes.len() + 64);
    command.extend([b"SET", &key[..], &bytes]);
    match (query.text("ttl_ms"), query.flag("keep_ttl")?) {
        (None, false) => {}
        (None, true) => command.extend(["KEEPTTL"]),
        (Some(_), false) => {
            let ttl_ms = query.whole_number("ttl_ms")?;
            command.extend(["PX", &ttl_ms.to_string()]);
        }
        _ => {
            return Err(HttpRefusal::invalid(
                "ttl_ms and keep_ttl are mutually exclusive",
            ))
        }
    }
    command.extend(condition.words());
    let reply = commander.call(command, &mut room).await?;
    if let Some(refusal) = refusal_of(&reply) {
        return Err(refusal);
    }
    if !reply.starts_with(b"+") {
        return Err(not_as_said());
    }
    let status = match condition {
        ValueCondition::IsNotThere => StatusCode::CREATED,
        _ => StatusCode::NO_CONTENT,
    };
    Ok((status, [(ETAG, etag_of(&bytes))]).into_response())
}

fn not_as_said() -> HttpRefusal {
    let error = OperatorError::new(
        Refusal::Conflict,
        "the value does not match the precondition",
    );
    HttpRefusal::new(StatusCode::PRECONDITION_FAILED, error)
}

/// Deletes a key of any type. A precondition applies to its string value.
#[utoipa::path(delete, path = "/v1/keys/{key}", tag = "keys",
    params(
        ("key" = String, Path, description = "The key, percent-encoded (slashes as %2F); binary-safe"),
        ("database" = Option<u16>, Query, description = "Database number; default 0"),
        ("encoding" = Option<String>, Query, description = "hex: the key is written as 0x and two digits per byte"),
        ("If-Match" = Option<String>, Header, description = "An ETag: only if the value matches; *: only if the key exists"),
    ),
    responses(
        (status = 204, description = "Removed"),
        (status = 412, description = "Not deleted: the precondition failed", body = OperatorError, content_type = "application/json"),
        HttpRefusal
    ))]
pub(super) async fn remove_key(
    commander: Commander,
    key: PathKey,
    query: Query,
    condition: ValueCondition,
) -> Result<StatusCode, HttpRefusal> {
    query.only(&["database", "encoding"])?;
    let key = key.decoded(&query)?;
    let command = match &condition {
        ValueCondition::None | ValueCondition::IsThere => OwnedArgs::new([b"DEL", &key[..]]),
        ValueCondition::Is(digest) => {
            OwnedArgs::new([b"DELEX", &key[..], b"IFDEQ", digest.as_bytes()])
        }
        _ => {
            return Err(HttpRefusal::invalid(
                "DELETE does not support If-None-Match",
            ))
        }
    };
    let reply = commander.call(command, &mut HeldRoom::default()).await?;
    match (refusal_of(&reply), &reply[..]) {
        (Some(refusal), _) => Err(refusal),
        (None, b":1\r\n") => Ok(StatusCode::NO_CONTENT),
        (None, _) if condition != ValueCondition::None => Err(not_as_said()),
        _ => Err(OperatorError::new(Refusal::NotFound, "there is no such key").into()),
    }
}

/// Deletes the key. Same as DELETE on the key, but at the URL that returns the ETag.
#[utoipa::path(delete, path = "/v1/keys/{key}/value", tag = "keys",
    params(
        ("key" = String, Path, description = "The key, percent-encoded (slashes as %2F); binary-safe"),
        ("database" = Option<u16>, Query, description = "Database number; default 0"),
        ("encoding" = Option<String>, Query, description = "hex: the key is written as 0x and two digits per byte"),
        ("If-Match" = Option<String>, Header, description = "An ETag: only if the value matches; *: only if the key exists"),
    ),
    responses(
        (status = 204, description = "Removed"),
        (status = 412, description = "Not deleted: the precondition failed", body = OperatorError, content_type = "application/json"),
        HttpRefusal
    ))]
pub(super) async fn remove_value(
    commander: Commander,
    key: PathKey,
    query: Query,
    condition: ValueCondition,
) -> Result<StatusCode, HttpRefusal> {
    remove_key(commander, key, query, condition).await
}

/// An increment.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Increment {
    /// An integer or a decimal number; negative to decrement.
    #[schema(value_type = f64)]
    increment: ExactNumber,
}

/// The value after an increment.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Counted {
    #[schema(value_type = f64)]
    value: ExactNumber,
}

/// Atomically increments the number stored at the key. A missing key counts as 0.
#[utoipa::path(patch, path = "/v1/keys/{key}/value", tag = "keys", request_body = Increment,
    params(
        ("key" = String, Path, description = "The key, percent-encoded (slashes as %2F); binary-safe"),
        ("database" = Option<u16>, Query, description = "Database number; default 0"),
    ),
    responses((status = 200, description = "The new value", body = Counted), HttpRefusal))]
pub(super) async fn count(
    commander: Commander,
    PathKey(key): PathKey,
    query: Query,
    condition: ValueCondition,
    Body(Increment { increment }): Body<Increment>,
) -> Result<Json<Counted>, HttpRefusal> {
    query.only(&["database"])?;
    if condition != ValueCondition::None {
        return Err(HttpRefusal::invalid(
            "an increment does not support preconditions",
        ));
    }
    let mut room = HeldRoom::default();
    let text = increment.text();
    if text.parse::<i64>().is_ok() {
        let command = OwnedArgs::new([b"INCRBY", &key[..], text.as_bytes()]);
        let reply = commander.call(command, &mut room).await?;
        // A floating-point value can also be incremented by an integer.
        if !reply.starts_with(b"-ERR value is not an integer") {
            return counted(&reply);
        }
    }
    let command = OwnedArgs::new([b"INCRBYFLOAT", &key[..], text.as_bytes()]);
    counted(&commander.call(command, &mut room).await?)
}

fn counted(reply: &Bytes) -> Result<Json<Counted>, HttpRefusal> {
    if let Some(refusal) = refusal_of(reply) {
        return Err(refusal);
    }
    let value = match json_of(reply) {
        Some(Value::Number(integer)) => serde_json::from_str(&integer.to_string()).ok(),
        Some(Value::String(text)) => serde_json::from_str(&text).ok(),
        _ => None,
    };
    let value = value.ok_or_else(|| HttpRefusal::internal("malformed number"))?;
    Ok(Json(Counted { value }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_string_of_a_reply_is_found() {
        for (reply, text) in [
            ("$5\r\na\r\nbc\r\n", Some("a\r\nbc")),
            ("$0\r\n\r\n", Some("")),
            ("$-1\r\n", None),
        ] {
            let found = text_in(&Bytes::from_static(reply.as_bytes())).ok().unwrap();
            assert_eq!(found.as_deref(), text.map(str::as_bytes), "{reply:?}");
        }
        for reply in ["-WRONGTYPE no\r\n", ":1\r\n", "$", "$1\r\n"] {
            let found = text_in(&Bytes::from_static(reply.as_bytes()));
            assert!(found.is_err(), "{reply:?}");
        }
    }
}
