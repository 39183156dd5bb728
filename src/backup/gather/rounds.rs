//! Asks the nodes how far they are, and records a checkpoint once the log has reached those positions.

use std::collections::BTreeMap;
use std::time::Instant;

use ringfort_api::BackupStart;
use ringfort_cluster::GroupId;

use super::{BackupReport, Gathering, Round, CHECK_EVERY, ROUND_EVERY, SILENCE_MAX};
use crate::feeds::{ClusterClock, ReadFeed};
use crate::freshness::Verdict;
use crate::spans::{Checkpoint, SpanRecord};
use crate::BackupError;

impl Gathering<'_> {
    /// Asks all nodes how far they are, and follows the replicas that have moved.
    pub(super) fn ask(
        &mut self,
        before: Option<(BTreeMap<GroupId, u64>, u64)>,
        ends_backup: bool,
        read: &dyn Fn(ReadFeed),
    ) -> Result<(), BackupError> {
        let (confirmed, starts) = (self.nodes.confirm()?, self.nodes.begin()?);
        self.follow_replicas(&starts, read)?;
        let verdict = self
            .freshness
            .judge(&confirmed, self.sources.changing_groups())?;
        self.sources.note_confirmed(confirmed.groups.iter())?;
        match verdict {
            Verdict::Accepted => self.warning = None,
            Verdict::Overdue(why) if self.follow.is_none() => {
                return Err(BackupError::Unconfirmed(why))
            }
            // The log can go on without a gap once the groups have leaders again.
            Verdict::Overdue(why) => {
                self.warning = Some(why);
                return self.ask_later(&starts, read);
            }
            Verdict::AskAgain => return self.ask_later(&starts, read),
        }
        let clock_ms = starts
            .iter()
            .map(|start| start.clock_ms)
            .max()
            .unwrap_or_default();
        self.clock = ClusterClock::showing(clock_ms);
        self.next_check = Instant::now() + CHECK_EVERY;
        self.round = Some(Round {
            wanted: self.sources.applied.clone(),
            clock_ms,
            before,
            asked_at: Instant::now(),
            ends_backup,
        });
        Ok(())
    }

    /// Gives up the round. The other groups' logs go on meanwhile.
    pub(super) fn ask_later(
        &mut self,
        starts: &[BackupStart],
        read: &dyn Fn(ReadFeed),
    ) -> Result<(), BackupError> {
        self.next_round = Instant::now() + CHECK_EVERY;
        self.replace_stalled(starts, read)
    }

    /// Whether the log has all that the nodes had when they were asked. Behind the second question a backup is done.
    pub(super) fn check_round(
        &mut self,
        read: &dyn Fn(ReadFeed),
    ) -> Result<Option<BackupReport>, BackupError> {
        let Some(round) = &mut self.round else {
            return Ok(None);
        };
        round
            .wanted
            .retain(|group, _| !self.sources.retired.contains(group));
        let lacks = |(group, wanted): &(&GroupId, &u64)| {
            self.sources
                .last
                .get(group)
                .is_none_or(|last| last < wanted)
        };
        if let Some((group, _)) = round.wanted.iter().find(lacks) {
            let is_late = (self.resumed.as_ref()).is_some_and(|(_, until)| *until < Instant::now());
            return match is_late || round.asked_at.elapsed() > SILENCE_MAX {
                true => Err(BackupError::Nodes(format!(
                    "timed out waiting for the log of group {}",
                    group.0
                ))),
                false => Ok(None),
            };
        }
        let Some(round) = self.round.take() else {
            return Ok(None);
        };
        let Some((until, moment_ms)) = round.before else {
            self.ask(
                Some((round.wanted, round.clock_ms)),
                round.ends_backup,
                read,
            )?;
            return Ok(None);
        };
        self.next_round = Instant::now() + ROUND_EVERY;
        self.resumed = None;
        let last = self.sources.last.iter();
        let checkpoint = Checkpoint {
            at_ms: moment_ms,
            reached: last.map(|(id, last)| (id.0, *last)).collect(),
            last_file: self.log.newest_file(),
        };
        self.log.flush(Some(checkpoint.clone()), self.span)?;
        let done = match self.running.take_if(|_| round.ends_backup) {
            Some(running) => Some(self.end_backup(running, &until, moment_ms)?),
            None => None,
        };
        if let Some(span) = &mut self.span {
            span.until_ms = moment_ms;
            let mut record = SpanRecord::new(span.from_ms, checkpoint);
            record.history = self.freshness.history;
            record.terms = self
                .sources
                .terms
                .iter()
                .map(|(id, term)| (id.0, *term))
                .collect();
            record.write(self.store)?;
        }
        if let Some(follow) = self.follow.filter(|_| done.is_some()) {
            self.order_pruning(follow, moment_ms);
        }
        Ok(done)
    }
}
