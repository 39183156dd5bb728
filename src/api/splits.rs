//! Splits and the shards that may need one, as operators see them, and the samples from which split points are chosen.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::packed::Packed;
use super::views::ClusterView;

/// The split of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SplitView {
    /// The shard that is split. It keeps its slots below `at`.
    pub shard: u32,
    /// The new shard.
    pub child: u32,
    /// The first slot of the new shard.
    pub at: u16,
    /// The split is complete.
    pub done: bool,
}

/// A shard that is oversized or hot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SkewedShard {
    pub shard: u32,
    pub kind: SkewKind,
    /// The bytes of an oversized shard, or the commands per second of a hot one.
    pub amount: u64,
    /// Its share of the whole cluster's.
    pub percent: u8,
    /// Null if its data or requests are spread over many slots.
    pub cause: Option<SkewCause>,
    /// The best slot to split at. Null if a split would not help.
    pub split_at: Option<u16>,
    /// A human-readable remedy.
    pub advice: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SkewKind {
    #[default]
    Oversized,
    Hot,
}

/// The key or hash tag that dominates a shard, according to a sample.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SkewCause {
    pub kind: CauseKind,
    pub slot: u16,
    /// Its share of the shard's data or requests.
    pub percent: u8,
    /// The key, or the hash tag without braces, cut to 128 bytes. Binary data is escaped as `\xff`.
    /// Null if the user may not read the key.
    pub name: Option<String>,
    pub database: Option<u16>,
    /// The whole key, or one with the hash tag, for the permission check. Sent only between nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(ignore, value_type = Option<String>)]
    pub sampled_key: Option<Packed>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CauseKind {
    Key,
    HashTag,
    /// Several unrelated keys in one slot, or keys that are too long to be named.
    #[default]
    Slot,
}

impl ClusterView {
    /// Removes the key names that a user may not see. Must be called before the view leaves the
    /// cluster.
    pub fn redact(&mut self, may_read: impl Fn(&[u8], u16) -> bool) {
        let shards = self.skewed_shards.iter_mut();
        for cause in shards.filter_map(|shard| shard.cause.as_mut()) {
            let key = cause.sampled_key.take().zip(cause.database);
            if !key.is_some_and(|(key, database)| may_read(&key.0, database)) {
                (cause.name, cause.database) = (None, None);
            }
        }
    }
}

/// A key in a sample of a shard's data or requests. Exchanged only between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SampledKey {
    pub slot: u16,
    pub database: u16,
    /// `None` if the key is too long.
    pub key: Option<Packed>,
    /// The bytes or requests that this sample stands for.
    pub weight: u64,
}
