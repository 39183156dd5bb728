//! Takes one full backup: orders its snapshots, starts over if one is lost, and writes its manifest.

use std::collections::BTreeMap;
use std::time::Instant;

use ringfort_cluster::GroupId;

use super::{BackupEvent, BackupReport, Gathering, Running, BACKUP_RETRY_AFTER, RESTARTS_MAX};
use crate::feeds::{feeds_of, positions, retired_in, ReadFeed};
use crate::format::{Manifest, ReplayedGroup};
use crate::lease::{Activity, StoreLease};
use crate::snapshots::SnapshotToFetch;
use crate::transfer::lock;
use crate::{BackupError, LogSpan};

impl Gathering<'_> {
    /// Postpones it while pruning removes pieces.
    pub(super) fn begin_backup(
        &mut self,
        tell: &mut dyn FnMut(&BackupEvent),
    ) -> Result<(), BackupError> {
        let lease = StoreLease::acquire(self.store, Activity::Backup, self.clock.now_ms())?;
        let was_waiting = std::mem::replace(&mut self.waits_for_pruning, lease.is_none());
        let Some(lease) = lease else {
            // While the log is being shipped, the delay costs nothing.
            if !was_waiting && self.span.is_none() {
                let text = "waiting for another process to finish pruning (up to five minutes if it was killed)";
                tell(&BackupEvent::Warning(text.into()));
            }
            self.next_backup = Some(Instant::now() + BACKUP_RETRY_AFTER);
            return Ok(());
        };
        self.next_backup = None;
        // Older versions prune every file that was begun before the oldest backup.
        self.log.close_all()?;
        let missing = self.sources.groups();
        let wanted = missing
            .iter()
            .map(|group| self.sources.snapshot_of(*group, self.founding, self.set));
        lock(self.queue).extend(wanted);
        self.running = Some(Running {
            lease,
            began_ms: self.clock.now_ms(),
            log_bytes: self.log.written_bytes(),
            missing,
            retired: self.sources.retired.clone(),
            reported_retired: self.sources.reported_retired.clone(),
            groups: Vec::new(),
            written_bytes: 0,
        });
        Ok(())
    }

    /// Abandons the snapshots so far, if this one has failed because its group has left the node. The snapshots of other
    /// groups may lack its keys, or need its transaction records. Their stored pieces are not written again.
    pub(super) fn start_over(
        &mut self,
        failed: &SnapshotToFetch,
        error: BackupError,
        read: &dyn Fn(ReadFeed),
    ) -> Result<(), BackupError> {
        let Ok(starts) = self.nodes.begin() else {
            return Err(error);
        };
        let mut held = feeds_of(&starts)
            .filter(|(start, _)| start.node == failed.node)
            .flat_map(|(start, feed)| positions(start, feed));
        let has_left = starts.iter().any(|it| it.node == failed.node)
            && held.all(|(group, _)| group != failed.group);
        let is_retired = retired_in(&starts).contains(&failed.group);
        self.restarts += 1;
        if !(has_left || is_retired) || self.restarts > RESTARTS_MAX {
            return Err(error);
        }
        lock(self.queue).clear();
        (self.set, self.running) = (self.set + 1, None);
        self.next_backup = Some(Instant::now() + BACKUP_RETRY_AFTER);
        self.follow_replicas(&starts, read)
    }

    /// Requests the snapshots of groups whose keys are no longer in the snapshot of their parent, or of a join's source.
    pub(super) fn fetch_children(&mut self) {
        let Some(running) = &mut self.running else {
            return;
        };
        let fetched = running.groups.iter();
        let fetched: BTreeMap<_, _> = fetched.map(|it| (GroupId(it.group), it.from)).collect();
        for (child, split) in &self.sources.splits {
            let is_needed = fetched.get(&split.parent) >= Some(&split.index.0);
            if is_needed
                && self.sources.is_followed(*child)
                && !fetched.contains_key(child)
                && running.missing.insert(*child)
            {
                lock(self.queue).push_back(self.sources.snapshot_of(
                    *child,
                    self.founding,
                    self.set,
                ));
                if let Some(round) = &mut self.round {
                    round.ends_backup = false;
                }
            }
        }
        if !running.missing.is_empty() {
            return;
        }
        // The snapshot of a join's source may be from after it has given up its keys.
        let start = |group| {
            fetched.get(&group).copied().or(self
                .sources
                .splits
                .get(&group)
                .map(|it| it.index.0)
                .filter(|_| self.sources.is_followed(group)))
        };
        for (target, index) in self.sources.joins.beyond_replay(start) {
            if self.sources.is_followed(target) && running.missing.insert(target) {
                let wanted = self.sources.snapshot_of(target, self.founding, self.set);
                lock(self.queue).push_back(SnapshotToFetch {
                    from: wanted.from.max(index),
                    ..wanted
                });
                self.round
                    .iter_mut()
                    .for_each(|round| round.ends_backup = false);
            }
        }
    }

    pub(super) fn end_backup(
        &mut self,
        mut running: Running,
        until: &BTreeMap<GroupId, u64>,
        moment_ms: u64,
    ) -> Result<BackupReport, BackupError> {
        // The manifest makes these files durable. Rewriting one would put that at risk.
        self.log.close_all()?;
        let mut manifest =
            Manifest::new(&self.version, (running.began_ms, moment_ms), self.databases);
        manifest.groups = running.groups;
        manifest.groups.sort_by_key(|group| group.group);
        for group in &mut manifest.groups {
            let reached = until
                .get(&GroupId(group.group))
                .copied()
                .unwrap_or_default();
            // A group that was retired meanwhile is needed up to its end.
            let ended = self
                .sources
                .last
                .get(&GroupId(group.group))
                .filter(|_| self.sources.retired.contains(&GroupId(group.group)));
            group.until = reached.max(group.from).max(ended.copied().unwrap_or(0));
            group.logged = self.sources.last.get(&GroupId(group.group)).copied();
        }
        let others = self.sources.last.iter();
        let others = others.filter(|(group, _)| {
            manifest.snapshot_of(**group).is_none()
                && !running.retired.contains(group)
                && !running.reported_retired.contains(group)
        });
        let replayed = others.map(|(group, logged)| ReplayedGroup {
            group: group.0,
            until: until.get(group).copied().or(self
                .sources
                .retired
                .contains(group)
                .then_some(*logged)),
            logged: *logged,
        });
        manifest.replayed = replayed.collect();
        let retired = running.retired.iter().map(|it| it.0);
        manifest.retired = retired.filter(|it| *it < self.founding).collect();
        manifest.stale = self.freshness.stale.iter().map(|it| it.0).collect();
        manifest.last_file = self.log.newest_file();
        running.lease.renew(self.clock.now_ms())?;
        manifest.write(self.store)?;
        self.restarts = 0;
        if let Some(follow) = self.follow {
            self.next_backup = Some(Instant::now() + follow.every);
            self.span.get_or_insert(LogSpan {
                from_ms: moment_ms,
                until_ms: moment_ms,
            });
        }
        let view = manifest.view();
        Ok(BackupReport {
            moment_ms,
            keys: view.keys,
            bytes: view.bytes,
            is_stale: view.stale,
            written_bytes: running.written_bytes + self.log.written_bytes() - running.log_bytes,
        })
    }
}
