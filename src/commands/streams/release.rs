//! XNACK: a consumer releases pending entries, so that any consumer can claim them at once.

use std::ops::Range;

use ringfort_protocol::Reply;
use ringfort_store::{Keyspace, Stream};

use super::edit_metadata;
use super::groups::no_group;
use super::pending::DELIVERIES_MAX;
use super::remove::ids_at;
use crate::{Call, CommandError, CommandResult};

/// How an entry's delivery count changes.
#[derive(Clone, Copy)]
enum Deliveries {
    /// SILENT.
    OneLess,
    /// FAIL.
    Unchanged,
    /// FATAL and RETRYCOUNT.
    Set(u64),
}

/// `SILENT|FAIL|FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]`.
pub(super) struct Release {
    /// The positions of the ids.
    pub ids: Range<usize>,
    deliveries: Deliveries,
    /// Also release entries that are not pending.
    force: bool,
}

impl Release {
    pub fn parse(call: &Call) -> Result<Self, CommandError> {
        let mut deliveries = match () {
            () if call.is_word(3, "SILENT") => Deliveries::OneLess,
            () if call.is_word(3, "FAIL") => Deliveries::Unchanged,
            () if call.is_word(3, "FATAL") => Deliveries::Set(DELIVERIES_MAX),
            () => return Err(CommandError::new("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let (mut ids, mut force, mut at) = (None, false, 4);
        while at < call.len() {
            let has_more = at + 1 < call.len();
            if has_more && call.is_word(at, "IDS") {
                let wrong = "ERR numids must be a positive integer";
                let count = call.int_at_least(at + 1, 1, wrong)? as usize;
                if count > call.len() - at - 2 {
                    return Err(CommandError::new("ERR number of IDs doesn't match numids"));
                }
                ids = Some(at + 2..at + 2 + count);
                at += 2 + count;
            } else if has_more && call.is_word(at, "RETRYCOUNT") {
                let wrong = CommandError::new("ERR Invalid RETRYCOUNT value, must be >= 0");
                deliveries = Deliveries::Set(call.int(at + 1)?.try_into().map_err(|_| wrong)?);
                at += 2;
            } else if call.is_word(at, "FORCE") {
                force = true;
                at += 1;
            } else {
                let option = String::from_utf8_lossy(call.arg(at));
                let text = format!("ERR Unrecognized XNACK option '{option}'");
                return Err(CommandError::new(text));
            }
        }
        Ok(Self {
            ids: ids.ok_or(CommandError::new("ERR syntax error, expected IDS keyword"))?,
            deliveries,
            force,
        })
    }
}

pub(super) fn xnack(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (key, name) = (call.arg(1), call.arg(2));
    let stream = keyspace.peek_as::<Stream>(key, call.now)?;
    let found = stream.and_then(|stream| Some((stream, stream.group(name)?)));
    let (stream, group) = found.ok_or_else(|| no_group(call, 1, 2))?;
    let release = Release::parse(call)?;
    let mut ids = ids_at(call, release.ids)?;
    reply.expect(ids.len())?;
    ids.retain(|id| group.is_pending(*id) || release.force && stream.entry(*id).is_some());
    reply.int(ids.len() as i64);
    if ids.is_empty() {
        return Ok(());
    }
    let mut stream = edit_metadata(keyspace, key, call)?;
    if let Some(group) = stream.as_mut().and_then(|stream| stream.group_mut(name)) {
        for id in ids {
            let before = group.pending_entry(id).map_or(0, |entry| entry.deliveries);
            let deliveries = match release.deliveries {
                Deliveries::OneLess => before.saturating_sub(1),
                Deliveries::Unchanged => before,
                Deliveries::Set(count) => count,
            };
            group.release(id, deliveries);
        }
    }
    Ok(())
}
