//! Reads that wait for a position in the log (docs/design/writes.md, "Order within one group").
//!
//! `forward/anchors.rs` adds them, and the local replica takes them when it applies their anchor.

use std::collections::BTreeMap;

use super::io::Forwarded;
use crate::request::target::{ConnKey, Seq};
use ringfort_cluster::timers;

/// Beyond this, a worker forwards further reads.
const BYTES_MAX: usize = 16 << 20;
/// What a read counts towards that limit in addition to its arguments.
const OVERHEAD_BYTES: usize = 256;

pub(crate) const NOT_REACHED: &str =
    "TRYAGAIN this node's replica has not applied the earlier writes of the pipeline";

#[derive(Default)]
pub(crate) struct AnchoredReads {
    /// By the token of their anchor.
    runs: BTreeMap<u64, Run>,
    /// The newest run while its anchor has not left this node, and the read that would continue it.
    open: Option<(u64, ConnKey, Seq)>,
    bytes: usize,
    /// Reads whose anchor has failed, with their error.
    failed: Vec<(Vec<Forwarded>, String)>,
}

/// Consecutive reads of one connection.
#[derive(Default)]
struct Run {
    reads: Vec<Forwarded>,
    /// Since its anchor is known to be committed.
    ticks: Option<u64>,
}

fn cost(read: &Forwarded) -> usize {
    read.args.as_args().payload_bytes() + OVERHEAD_BYTES
}

impl AnchoredReads {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub fn has_room(&self) -> bool {
        self.bytes < BYTES_MAX
    }

    /// Adds the read whose reply is `seq`. Returns true if it begins a run with `new_token`, whose
    /// anchor the caller must send.
    pub fn add(&mut self, (conn, seq): (ConnKey, Seq), read: Forwarded, new_token: u64) -> bool {
        let open =
            (self.open).filter(|it| (it.1, it.2) == (conn, seq) && self.runs.contains_key(&it.0));
        let token = open.map_or(new_token, |it| it.0);
        self.bytes += cost(&read);
        self.runs.entry(token).or_default().reads.push(read);
        self.open = Some((token, conn, Seq(seq.0 + 1)));
        open.is_none()
    }

    /// Anchors may leave this node from now on. A later read could miss a write if it used one of them.
    #[inline]
    pub fn close(&mut self) {
        self.open = None;
    }

    /// Removes the reads of an anchor, if it is this worker's.
    pub fn take(&mut self, token: u64) -> Vec<Forwarded> {
        let reads = self.runs.remove(&token).unwrap_or_default().reads;
        self.bytes -= reads.iter().map(cost).sum::<usize>();
        reads
    }

    /// Handles the reply to an anchor.
    pub fn on_reply(&mut self, token: u64, reply: &[u8]) {
        let Some(run) = self.runs.get_mut(&token) else {
            return;
        };
        let Some(error) = reply.strip_prefix(b"-") else {
            run.ticks = Some(0);
            return;
        };
        // The errors of writes, such as UNKNOWN, do not apply to a read.
        let error = match error.starts_with(b"CLUSTERDOWN ") {
            true => String::from_utf8_lossy(error).trim_end().into(),
            false => NOT_REACHED.into(),
        };
        self.fail(token, error);
    }

    fn fail(&mut self, token: u64, error: String) {
        let reads = self.take(token);
        self.failed.push((reads, error));
    }

    /// To be called on every Raft tick. A replica that was removed, or replaced by a snapshot, never
    /// applies the anchors that it has missed.
    pub fn tick(&mut self) {
        let mut overdue = Vec::new();
        for (&token, run) in &mut self.runs {
            run.ticks = run.ticks.map(|ticks| ticks + 1);
            overdue
                .extend((run.ticks > Some(timers::ticks(timers::ANCHOR_TIMEOUT))).then_some(token));
        }
        for token in overdue {
            self.fail(token, NOT_REACHED.into());
        }
    }

    /// Reads that the caller has to answer with an error.
    #[inline]
    pub fn take_failed(&mut self) -> Option<(Vec<Forwarded>, String)> {
        self.failed.pop()
    }
}

#[cfg(test)]
mod tests {
    use ringfort_cluster::GroupId;
    use ringfort_protocol::OwnedArgs;

    use super::*;
    use crate::request::invocation::Invocation;
    use crate::request::target::ReplyTo;

    fn add(reads: &mut AnchoredReads, place: u32, seq: u64, token: u64) -> bool {
        let args = OwnedArgs::new(["GET", "key"]);
        let read = Forwarded::new(
            &Invocation::internal(args.as_args(), 0),
            GroupId(0),
            ReplyTo::NOBODY,
        );
        reads.add((ConnKey { place, uses: 0 }, Seq(seq)), read, token)
    }

    #[test]
    fn only_consecutive_reads_of_one_connection_and_turn_share_an_anchor() {
        let mut reads = AnchoredReads::default();
        assert!(add(&mut reads, 0, 1, 10) && !add(&mut reads, 0, 2, 11));
        assert!(add(&mut reads, 0, 4, 12), "a write is in between");
        assert!(add(&mut reads, 1, 5, 13), "another connection");
        reads.close();
        assert!(
            add(&mut reads, 1, 6, 14),
            "the anchor may be committed already"
        );
        assert_eq!(
            [10, 11, 12, 13, 14].map(|it| reads.take(it).len()),
            [2, 0, 1, 1, 1]
        );
        assert!(reads.is_empty() && reads.bytes == 0);
    }

    #[test]
    fn reads_fail_with_their_anchor_or_when_the_replica_has_missed_it() {
        let mut reads = AnchoredReads::default();
        (0..4).for_each(|token| _ = add(&mut reads, token as u32, 1, token));
        let error = |reads: &mut AnchoredReads| reads.take_failed().map(|it| it.1);
        reads.on_reply(0, b"-UNKNOWN maybe\r\n");
        assert_eq!(error(&mut reads).as_deref(), Some(NOT_REACHED));
        reads.on_reply(1, b"-CLUSTERDOWN no leader\r\n");
        assert_eq!(error(&mut reads).as_deref(), Some("CLUSTERDOWN no leader"));
        reads.on_reply(2, b"+OK\r\n");
        (0..timers::ticks(timers::ANCHOR_TIMEOUT)).for_each(|_| reads.tick());
        assert_eq!(error(&mut reads), None);
        reads.tick();
        assert_eq!(error(&mut reads).as_deref(), Some(NOT_REACHED));
        assert_eq!(reads.take(3).len(), 1, "its anchor is still in flight");
    }
}
