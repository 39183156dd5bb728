//! Decides whether a log can be continued where its last writer stopped, without a new full backup.

use ringfort_api::BackupStart;
use ringfort_cluster::GroupId;

use super::feeds::{feeds_of, positions, retired_in};
use super::format::Manifest;
use super::spans::{LogSpan, SpanRecord};
use super::{BackupError, BackupStore};

/// Nodes keep their entries a little longer than this without a reader.
const RESUMES_WITHIN_MS: u64 = 14_000;

/// The span to continue and the moment of the newest backup, if the nodes may still have every entry since.
pub(super) fn resumable(
    store: &dyn BackupStore,
    starts: &[BackupStart],
    history: Option<u64>,
    now_ms: u64,
) -> Result<Option<(SpanRecord, u64)>, BackupError> {
    let newest = (Manifest::timestamps(store)?.pop()).zip(LogSpan::starts(store)?.pop());
    let Some((backup_ms, from_ms)) = newest else {
        return Ok(None);
    };
    let record = match Manifest::read(store, backup_ms).and(SpanRecord::read(store, from_ms)) {
        Ok(record) => record,
        // A new backup does not depend on it.
        Err(BackupError::Damaged { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    let continues = |(group, last): (&u32, &u64)| {
        let copies = || {
            feeds_of(starts).filter_map(|(start, feed)| {
                let (_, index) = positions(start, feed).find(|(id, _)| id.0 == *group)?;
                Some((index, feed.next > feed.first))
            })
        };
        // A worker that has just begun to keep entries has no earlier ones.
        copies().any(|(index, has_entries)| index <= *last || has_entries)
            // A log that is shorter than it was belongs to a group that has restarted empty.
            && copies().any(|(index, _)| index >= *last)
    };
    let retired = retired_in(starts);
    let is_resumable = !record.reached.is_empty()
        && now_ms.saturating_sub(record.span.until_ms) <= RESUMES_WITHIN_MS
        && record.span.contains(backup_ms)
        && record
            .history
            .zip(history)
            .is_none_or(|(then, now)| then == now)
        && (record.reached.iter()).all(|it| retired.contains(&GroupId(*it.0)) || continues(it));
    Ok(is_resumable.then_some((record, backup_ms)))
}
