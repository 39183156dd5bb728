//! Samples of the stored and the requested keys, and the biggest keys. They are exchanged only
//! between nodes: the HTTP port filters them by the user's permissions before it summarizes them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::packed::Packed;

/// The number of biggest keys that are kept for each database.
pub const BIGGEST_KEYS_MAX: usize = 32;

/// The survey of a worker, a node or the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeySurveyView {
    pub samples: Vec<KeySample>,
    /// Biggest first.
    pub biggest: Vec<BigKey>,
    /// From 0 to 1, which means that every key has been visited at least once.
    pub progress: f32,
    /// The nodes that the survey lacks, each with the reason.
    pub missing: Vec<String>,
}

/// The name of a key, or the start of a long one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SurveyedKey {
    pub database: u16,
    pub name: Packed,
    #[serde(skip_serializing_if = "is_default")]
    pub is_truncated: bool,
}

/// A sampled key, and the amounts that it stands for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeySample {
    pub key: SurveyedKey,
    #[serde(skip_serializing_if = "is_default")]
    pub bytes: f32,
    #[serde(skip_serializing_if = "is_default")]
    pub keys: f32,
    #[serde(skip_serializing_if = "is_default")]
    pub reads_per_sec: f32,
    /// Whether the read found the key; `None` if the sampling worker has no replica of its shard.
    #[serde(skip_serializing_if = "is_default")]
    pub is_hit: Option<bool>,
}

/// One of the biggest keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BigKey {
    pub key: SurveyedKey,
    /// As reported by TYPE.
    pub kind: String,
    pub bytes: u64,
}

impl KeySurveyView {
    /// Merges the surveys of workers or nodes.
    pub fn together(parts: Vec<Self>, missing: Vec<String>) -> Self {
        let mut all = Self {
            progress: parts.iter().map(|it| it.progress).fold(1.0, f32::min),
            missing,
            ..Self::default()
        };
        for part in parts {
            all.samples.extend(part.samples);
            all.biggest.extend(part.biggest);
        }
        all.biggest.sort_by_key(|it| Reverse(it.bytes));
        let mut kept: BTreeMap<u16, Vec<Packed>> = BTreeMap::new();
        all.biggest.retain(|BigKey { key, .. }| {
            let names = kept.entry(key.database).or_default();
            // After a change of leader, two nodes may report the same key.
            let is_repeated = !key.is_truncated && names.contains(&key.name);
            let is_kept = names.len() < BIGGEST_KEYS_MAX && !is_repeated;
            names.extend(is_kept.then(|| key.name.clone()));
            is_kept
        });
        all
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_database_keeps_its_biggest_keys_once() {
        let big = |database, bytes: u64| BigKey {
            key: SurveyedKey {
                database,
                name: Packed(bytes.to_string().into()),
                is_truncated: false,
            },
            bytes,
            ..BigKey::default()
        };
        let part = |progress, biggest| KeySurveyView {
            progress,
            biggest,
            ..KeySurveyView::default()
        };
        let many = part(1.0, (100..200).map(|bytes| big(0, bytes)).collect());
        let few = part(0.5, vec![big(0, 199), big(1, 5)]);
        let all = KeySurveyView::together(vec![many, few], vec![]);
        assert_eq!(
            (all.biggest.len(), all.progress),
            (BIGGEST_KEYS_MAX + 1, 0.5)
        );
        assert_eq!(all.biggest[..2], [big(0, 199), big(0, 198)]);
        assert_eq!(all.biggest.last(), Some(&big(1, 5)));
    }
}
