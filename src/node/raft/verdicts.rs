//! Logs the verdict on a long script, and keeps a group able to elect a leader while it waits for one.

use crate::context::Context;
use crate::snapshot::digests::propose_stamped;

/// Advances the replica at `place`, which awaits a verdict. Call it after entries were delivered, and on every tick.
#[cold]
pub(crate) fn advance(cx: &mut Context, place: usize) {
    cx.groups[place].replica.set_stalled(true);
    let Some(verdict) = cx.groups[place].unproposed_verdict() else {
        return;
    };
    // The log is full or being written, and a later call tries again.
    if propose_stamped(cx, place, verdict).is_ok() {
        cx.groups[place].note_verdict_proposed();
        cx.flush_wanted = true;
    }
}
