//! Lets a snapshot end within an entry that waits for a verdict. The verdict may need the vote of a follower that has no
//! usable log, so the leader cannot wait for the end of the entry (docs/design/scripts.md, "A long script needs a verdict").

use bytes::Bytes;
use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::{LogEntry, Term};
use ringfort_store::{WriteId, WriteRun};

use super::{Done, GroupReplica, Paused, Progress};

/// How much of the next entry is in a group's data. That entry is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct AppliedPart {
    term: Term,
    /// The number of its commands that have run.
    commands: u64,
    /// The [`WriteRun`] that the next command belongs to.
    run_count: u16,
    is_resp3: bool,
    session: u64,
    sequence: u64,
}

impl Paused {
    fn is_from_snapshot(&self) -> bool {
        matches!(self.done, Some(Done::FromSnapshot))
    }
}

impl GroupReplica {
    /// `None` between two entries, and during a large write, which ends without help from other replicas.
    pub fn applied_part(&self) -> Option<AppliedPart> {
        let paused = self.pauses.current.as_ref();
        let paused = paused.filter(|it| it.awaits_verdict() || it.is_from_snapshot())?;
        let run = self.databases.sessions.run().unwrap_or_default();
        Some(AppliedPart {
            term: paused.entry.term,
            commands: paused.progress.writes,
            run_count: run.count,
            is_resp3: run.is_resp3,
            session: run.first.session,
            sequence: run.first.sequence,
        })
    }

    /// For data that was just loaded from a snapshot. The group is paused until the entry arrives.
    pub(crate) fn continue_after(&mut self, part: AppliedPart) {
        let index = self.applied.0.next();
        self.databases.sessions.begin_run(WriteRun {
            count: part.run_count,
            is_resp3: part.is_resp3,
            first: WriteId {
                session: part.session,
                sequence: part.sequence,
            },
        });
        self.verdicts.begun_elsewhere = Some(index);
        self.pauses.begin(Paused {
            entry: LogEntry {
                index,
                term: part.term,
                kind: EntryKind::Commands,
                data: Bytes::new(),
            },
            turn: None,
            progress: Progress::after(part.commands, 0),
            hindrance: None,
            done: Some(Done::FromSnapshot),
            queued: Vec::new(),
            has_scripts: true,
        });
    }

    /// A forced recovery may have replaced the entry of which the snapshot has a part. The new one is applied whole.
    pub(super) fn forget_part_unless_of(&mut self, next: &LogEntry) {
        let is_lost = |it: &mut Box<Paused>| it.is_from_snapshot() && it.entry.term != next.term;
        if self.pauses.current.take_if(is_lost).is_some() {
            self.databases.sessions.begin_run(WriteRun::default());
        }
    }
}
