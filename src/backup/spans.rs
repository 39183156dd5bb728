//! Spans and checkpoints: the writer's record of what the log must contain. `continuity.rs` checks the log against them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::format::{time_name, times_in};
use super::{BackupError, BackupStore};

const SPANS: &str = "spans";

/// A period in which every change was logged. Milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSpan {
    pub from_ms: u64,
    pub until_ms: u64,
}

impl LogSpan {
    pub(super) fn name(from_ms: u64) -> String {
        time_name(SPANS, from_ms)
    }

    /// When each span in a store begins, the oldest first.
    pub(super) fn starts(store: &dyn BackupStore) -> Result<Vec<u64>, BackupError> {
        times_in(store, SPANS)
    }

    pub(super) fn contains(&self, at_ms: u64) -> bool {
        (self.from_ms..=self.until_ms).contains(&at_ms)
    }
}

/// A log that has each group's entries up to these indexes has everything that was applied until `at_ms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub at_ms: u64,
    pub reached: BTreeMap<u32, u64>,
    /// The newest log file at that time.
    pub last_file: Option<String>,
}

/// The content of a span's file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SpanRecord {
    #[serde(flatten)]
    pub span: LogSpan,
    /// The last index of each group, from which another writer can resume. Empty if none may.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reached: BTreeMap<u32, u64>,
    /// The same for a span that cannot be resumed. Older versions leave both empty then.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    ended: BTreeMap<u32, u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_file: Option<String>,
    /// The cluster's history, and the terms of the entries in `reached`. Older versions omit both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub terms: BTreeMap<u32, u64>,
}

impl SpanRecord {
    pub fn new(from_ms: u64, end: Checkpoint) -> Self {
        Self {
            span: LogSpan {
                from_ms,
                until_ms: end.at_ms,
            },
            reached: end.reached,
            ended: BTreeMap::new(),
            last_file: end.last_file,
            history: None,
            terms: BTreeMap::new(),
        }
    }

    /// Marks it so that no writer tries to resume it.
    pub fn close(&mut self) {
        self.ended.append(&mut self.reached);
    }

    pub fn end(&self) -> Option<Checkpoint> {
        let mut known = [&self.reached, &self.ended].into_iter();
        Some(Checkpoint {
            at_ms: self.span.until_ms,
            reached: known.find(|it| !it.is_empty())?.clone(),
            last_file: self.last_file.clone(),
        })
    }

    pub fn write(&self, store: &dyn BackupStore) -> Result<(), BackupError> {
        let text = serde_json::to_vec(self).expect("plain values");
        store.put(&LogSpan::name(self.span.from_ms), &text)
    }

    pub fn read(store: &dyn BackupStore, from_ms: u64) -> Result<Self, BackupError> {
        let name = LogSpan::name(from_ms);
        let damaged = |what: String| BackupError::damaged(store, &name, what);
        let text = store.get(&name)?;
        let text = text.ok_or_else(|| damaged("is missing".into()))?;
        let record = serde_json::from_slice::<Self>(&text);
        let record = record.map_err(|error| damaged(error.to_string()))?;
        match record.span.from_ms {
            found if found == from_ms => Ok(record),
            other => Err(damaged(format!(
                "has the content of {}; the file was renamed or overwritten",
                LogSpan::name(other)
            ))),
        }
    }
}
