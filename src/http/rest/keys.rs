//! The route that previews a key, and the details of listed keys, subject to the caller's permissions.

use std::future::Future;
use std::time::Duration;

use axum::Json;
use serde::Serialize;
use serde_json::Value;
use tokio::time::timeout;
use utoipa::ToSchema;

use ringfort_node::api::{OperatorError, Refusal};
use ringfort_node::handle::read_key::KeyRead;

use super::failure::HttpRefusal;
use super::gate::forbidden;
use super::intake::Query;
use super::key_list::KeyName;
use super::replies::{json_of, text_of};
use super::values::PathKey;
use super::RequestContext;

/// Timeout for one reply. Longer than a command waits for a shard leader.
const REPLY_LIMIT: Duration = Duration::from_secs(10);
/// Maximum number of elements in a preview.
const ELEMENTS_MAX: &str = "100";
const ELEMENTS_LAST: &str = "99";
/// Offset of the last byte in a string preview.
const STRING_LAST: &str = "65535";
const STRING_BYTES_MAX: usize = 64 << 10;
/// The highest index of an array.
const ARRAY_LAST: &str = "18446744073709551614";
const JSON_TYPE: &str = "ReJSON-RL";
/// Size limit of a reply, since elements may be large.
const VALUE_BYTES_MAX: usize = 4 << 20;

/// A key and a preview of its value.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct KeyView {
    #[schema(value_type = KeyName)]
    key: Value,
    database: u16,
    /// The type, as reported by TYPE.
    kind: String,
    encoding: String,
    /// Remaining TTL; null if the key does not expire.
    ttl_ms: Option<i64>,
    memory_bytes: i64,
    /// Bytes for a string or a JSON document, elements for other types. Null for a document that is
    /// too large for a preview.
    length: Option<i64>,
    /// Up to 64 KiB or 100 elements: the start of a string or list, the lowest-scored members of a
    /// sorted set, the newest entries of a stream, or arbitrary elements of a set or hash. Members
    /// include their scores and fields their values. Binary data is `{"base64": "..."}`. Null if
    /// the preview is too large. A JSON document is shown as the start of its text, an array as
    /// its first indexes and values, and a Bloom filter as the pairs of BF.INFO.
    #[schema(value_type = Value)]
    value: Option<Value>,
}

/// What a list shows of a key.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct KeySummary {
    /// The type, as reported by TYPE.
    kind: String,
    /// Remaining TTL; null if the key does not expire.
    ttl_ms: Option<i64>,
    memory_bytes: i64,
}

/// How the values of one type are read.
struct ShownType {
    kind: &'static str,
    length: &'static str,
    /// The command, and the arguments after the key.
    value: (&'static str, &'static [&'static str]),
    /// Elements come in pairs, such as field and value.
    has_pairs: bool,
}

const fn shown(
    kind: &'static str,
    length: &'static str,
    value: (&'static str, &'static [&'static str]),
) -> ShownType {
    ShownType {
        kind,
        length,
        value,
        has_pairs: false,
    }
}

const HASH: ShownType = ShownType {
    has_pairs: true,
    ..shown(
        "hash",
        "HLEN",
        ("HRANDFIELD", &[ELEMENTS_MAX, "WITHVALUES"]),
    )
};
const ZSET: ShownType = ShownType {
    has_pairs: true,
    ..shown(
        "zset",
        "ZCARD",
        ("ZRANGE", &["0", ELEMENTS_LAST, "WITHSCORES"]),
    )
};
const NEWEST: &[&str] = &["+", "-", "COUNT", ELEMENTS_MAX];
const TYPES: &[ShownType] = &[
    shown("string", "STRLEN", ("GETRANGE", &["0", STRING_LAST])),
    shown("list", "LLEN", ("LRANGE", &["0", ELEMENTS_LAST])),
    shown("set", "SCARD", ("SRANDMEMBER", &[ELEMENTS_MAX])),
    HASH,
    ZSET,
    shown("stream", "XLEN", ("XREVRANGE", NEWEST)),
    shown("vectorset", "VCARD", ("VRANDMEMBER", &[ELEMENTS_MAX])),
    shown(
        "array",
        "ARCOUNT",
        ("ARSCAN", &["0", ARRAY_LAST, "LIMIT", ELEMENTS_MAX]),
    ),
    ShownType {
        has_pairs: true,
        ..shown("MBbloom--", "BF.CARD", ("BF.INFO", &[]))
    },
];

/// Returns a key with a preview of its value. Does not update the key's access time.
#[utoipa::path(get, path = "/v1/keys/{key}", tag = "keys",
    params(
        ("key" = String, Path, description = "The key, with slashes encoded as %2F"),
        ("database" = Option<u16>, Query, description = "Database number; default 0"),
        ("encoding" = Option<String>, Query, description = "hex: the key is written as 0x and two digits per byte"),
    ),
    responses((status = 200, description = "The key and its preview", body = KeyView), HttpRefusal))]
pub(super) async fn key(
    context: RequestContext,
    key: PathKey,
    query: Query,
) -> Result<Json<KeyView>, HttpRefusal> {
    query.only(&["database", "encoding"])?;
    let key = key.decoded(&query)?;
    let database = query.database(context.node.settings())?;
    if !context.user.may_browse(&key, database) {
        let category = "browse, and a pattern for the key,";
        return Err(forbidden(&context.user, "read this key", category));
    }
    context.acquire_permit()?;
    let _answering = context.caller.answering();
    let reader = KeyReader {
        context: &context,
        database,
        key: &key,
    };
    let Some(summary) = reader.summary().await? else {
        let error = OperatorError::new(Refusal::NotFound, "there is no such key");
        return Err(error.into());
    };
    let encoding = reader.text(&["OBJECT", "ENCODING"]).await?;
    let (length, value) = match TYPES.iter().find(|shown| shown.kind == summary.kind) {
        Some(shown) => (
            Some(reader.number(&[shown.length]).await?),
            reader.value(shown).await?,
        ),
        None if summary.kind == JSON_TYPE && summary.memory_bytes <= VALUE_BYTES_MAX as i64 => {
            let mut text = reader.text(&["JSON.GET"]).await?;
            let length = text.len() as i64;
            let end = (0..=STRING_BYTES_MAX).rfind(|&at| text.is_char_boundary(at));
            text.truncate(end.unwrap_or(0));
            (Some(length), Some(text.into()))
        }
        None => (None, None),
    };
    Ok(Json(KeyView {
        key: text_of(&key),
        database,
        kind: summary.kind,
        encoding,
        ttl_ms: summary.ttl_ms,
        memory_bytes: summary.memory_bytes,
        length,
        value,
    }))
}

/// The summary of each key, or `None` if it does not exist. The caller checks permissions.
pub(super) async fn summaries(
    context: &RequestContext,
    database: u16,
    keys: &[Vec<u8>],
) -> Result<Vec<Option<KeySummary>>, HttpRefusal> {
    let _answering = context.caller.answering();
    let mut pending = Vec::with_capacity(keys.len());
    for key in keys {
        let reader = KeyReader {
            context,
            database,
            key,
        };
        pending.push(reader.summary());
    }
    let mut summaries = Vec::with_capacity(keys.len());
    for summary in pending {
        summaries.push(summary.await?);
    }
    Ok(summaries)
}

/// Queries the key's shard, on whichever node leads it.
struct KeyReader<'a> {
    context: &'a RequestContext,
    database: u16,
    key: &'a [u8],
}

impl KeyReader<'_> {
    /// Sends the command at once, so that several can be in flight.
    fn reply(
        &self,
        command: &[&str],
        behind: &[&str],
    ) -> impl Future<Output = Result<Vec<u8>, HttpRefusal>> + use<> {
        let mut words: Vec<Vec<u8>> = (command.iter().chain(behind))
            .map(|word| word.as_bytes().to_vec())
            .collect();
        words.insert(command.len(), self.key.to_vec());
        let reply = self.context.node.read_key(KeyRead {
            database: self.database,
            words,
            key_at: command.len(),
        });
        async move {
            let reply = timeout(REPLY_LIMIT, reply).await;
            let reply =
                reply.map_err(|_| HttpRefusal::unavailable("the key's group did not respond"))?;
            match reply.strip_prefix(b"-") {
                Some(error) if error.starts_with(b"WRONGTYPE") => Err(changed()),
                Some(error) => Err(HttpRefusal::unavailable(
                    String::from_utf8_lossy(error).trim_end(),
                )),
                None => Ok(reply),
            }
        }
    }

    /// `None` if the key does not exist.
    fn summary(&self) -> impl Future<Output = Result<Option<KeySummary>, HttpRefusal>> + use<> {
        let commands: [&[&str]; 3] = [&["TYPE"], &["PTTL"], &["MEMORY", "USAGE"]];
        let [kind, ttl_ms, memory] = commands.map(|command| self.reply(command, &[]));
        async move {
            let kind = read(&kind.await?)?;
            let Some(kind) = kind.as_str().filter(|kind| *kind != "none") else {
                return Ok(None);
            };
            let ttl_ms = read(&ttl_ms.await?)?.as_i64().filter(|ms| *ms >= 0);
            Ok(read(&memory.await?)?
                .as_i64()
                .map(|memory_bytes| KeySummary {
                    kind: kind.into(),
                    ttl_ms,
                    memory_bytes,
                }))
        }
    }

    async fn text(&self, command: &[&str]) -> Result<String, HttpRefusal> {
        let value = read(&self.reply(command, &[]).await?)?;
        // A null instead of a string or number means that the key is gone.
        value.as_str().map(str::to_string).ok_or_else(changed)
    }

    async fn number(&self, command: &[&str]) -> Result<i64, HttpRefusal> {
        let value = read(&self.reply(command, &[]).await?)?;
        value.as_i64().ok_or_else(changed)
    }

    async fn value(&self, shown: &ShownType) -> Result<Option<Value>, HttpRefusal> {
        let (command, behind) = shown.value;
        let reply = self.reply(&[command], behind).await?;
        if reply.len() > VALUE_BYTES_MAX {
            return Ok(None);
        }
        Ok(Some(match read(&reply)? {
            Value::Array(flat) if shown.has_pairs => {
                let pairs = flat.chunks(2).map(|pair| Value::Array(pair.to_vec()));
                Value::Array(pairs.collect())
            }
            value => value,
        }))
    }
}

fn read(reply: &[u8]) -> Result<Value, HttpRefusal> {
    json_of(reply).ok_or_else(|| HttpRefusal::internal("malformed reply"))
}

fn changed() -> HttpRefusal {
    let reason = "the key changed while it was being read; retry";
    OperatorError::new(Refusal::Conflict, reason).into()
}
