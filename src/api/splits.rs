//! Shard splits as operators see them, and the samples from which split points are chosen.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::packed::Packed;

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
