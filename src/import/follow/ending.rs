//! The import's side of a cut-over: decides whether it may end, and ends it. A refused cut-over changes no key, and the import keeps following.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;
use std::thread::sleep;

use super::catch_up::SourceCutOver;
use super::cut_over::{CutOverRequest, FollowEnd};
use super::masters::unassigned_slots;
use super::note::ImportNote;
use super::state::{FollowError, StreamState};
use super::users::MissingUsers;
use super::{put_back_deadlines, users, FollowStats, Following, ANSWER_WITHIN, POLL_INTERVAL};
use crate::link::ServerLink;

/// A cut-over that passed the first checks.
pub(super) struct Ending {
    pub catch_up: SourceCutOver,
    streams: Vec<Arc<StreamState>>,
    accepts_loss: bool,
    notes: Vec<String>,
}

impl Following<'_> {
    /// Starts the requested cut-over. Returns `None` if it was refused, or has to wait for a dump: the pause would run out meanwhile.
    pub(super) fn begin_end(
        &mut self,
        request: CutOverRequest,
    ) -> Result<Option<Ending>, FollowError> {
        self.refresh_masters()?;
        Ok(self.try_begin_end(request).unwrap_or_else(|why| {
            self.refuse_end(&why);
            None
        }))
    }

    fn try_begin_end(&mut self, request: CutOverRequest) -> Result<Option<Ending>, String> {
        let mut catch_up = SourceCutOver::verify_source(&self.order.connect_old, self.masters())?;
        let streams: Vec<_> = self.servers.iter().map(|it| it.state.clone()).collect();
        if !streams.iter().all(|stream| stream.is_following()) {
            return Ok(None);
        }
        self.check_losses(request.accepts_loss)?;
        let notes = self.reconcile_users(request.accepts_loss)?;
        if let Err(why) = catch_up.start(request.pause) {
            catch_up.abort();
            return Err(why);
        }
        Ok(Some(Ending {
            catch_up,
            streams,
            accepts_loss: request.accepts_loss,
            notes,
        }))
    }

    /// Takes the ending out of `pending` and returns it once the cluster has caught up. Refuses and drops it if that has become impossible.
    pub(super) fn advance_end(&mut self, pending: &mut Option<Ending>) -> Option<Ending> {
        let mut ending = pending.take()?;
        let polled = match ending.catch_up.poll(&ending.streams) {
            Ok(true) => self.check_losses(ending.accepts_loss).map(|()| true),
            polled => polled,
        };
        match polled {
            Ok(true) => return Some(ending),
            Ok(false) => *pending = Some(ending),
            Err(why) => {
                ending.catch_up.abort();
                self.refuse_end(&why);
            }
        }
        None
    }

    fn refuse_end(&mut self, why: &str) {
        self.note.pause_left = None;
        let why = format!("the cut-over failed, and the import continues: {why}");
        // If this fails, the request stays and is tried again.
        let _ = self.ask(|link| ImportNote::refuse(link, &why));
    }

    /// Describes the data that the cluster lacks although it has caught up.
    fn missing(&mut self) -> Vec<String> {
        self.count_evictions();
        self.forget_replaced_indexes();
        let mut missing = self.all_losses();
        match unassigned_slots(&self.masters()) {
            0 => {}
            count => missing.push(format!("{count} slots of the old cluster have no master, so any keys in them were not imported")),
        }
        missing
    }

    fn check_losses(&mut self, accepts_loss: bool) -> Result<(), String> {
        let missing = self.missing();
        match missing.is_empty() || accepts_loss {
            true => Ok(()),
            false => Err(format!(
                "data is missing in the cluster: {}. Remove the cause, stop the import, run FLUSHALL and start again; or end without that data: ringfort import --cut-over --accept-data-loss",
                missing.join("; ")
            )),
        }
    }

    fn reconcile_users(&self, accepts_loss: bool) -> Result<Vec<String>, String> {
        let (order, copies) = (self.order, self.order.copies_users);
        let old = self.masters()[0].connect(&order.connect_old, ANSWER_WITHIN)?;
        let policy = match copies {
            true => MissingUsers::Copy,
            // REPLICAOF brings no users on Redis either.
            false if accepts_loss || order.node.is_some() => MissingUsers::List,
            false => MissingUsers::Refuse,
        };
        match users::list(&mut ServerLink::new(old)) {
            Ok(list) => {
                let mut cluster = ServerLink::new((order.connect_cluster)()?);
                users::reconcile(&list, &mut cluster, policy)
            }
            Err(why) if copies => Err(why),
            Err(why) => Ok(vec![format!(
                "any ACL users stay behind on the old server ({why})"
            )]),
        }
    }

    /// With the streams stopped: restores the TTLs, checks the old server once more, and removes the keys of the import.
    pub(super) fn end(
        &mut self,
        ending: Ending,
        progress: &mut dyn FnMut(&FollowStats),
    ) -> Result<FollowEnd, FollowError> {
        let connect = self.order.connect_cluster.clone();
        let restoring = std::thread::spawn(move || put_back_deadlines(&connect));
        let stats = FollowStats {
            is_ending: true,
            ..FollowStats::default()
        };
        self.note.state = "restoring TTLs".into();
        while !restoring.is_finished() {
            if self.order.is_stopped.load(Relaxed) {
                return Err(FollowError::Stopped);
            }
            self.note.pause_left = ending.catch_up.pause_left();
            self.beat()?;
            progress(&stats);
            sleep(POLL_INTERVAL);
        }
        let mut end = FollowEnd {
            moment_ms: ending.catch_up.moment_ms,
            notes: ending.notes,
            ..FollowEnd::default()
        };
        end.notes.extend(self.tally.remarks.iter().cloned());
        match ending.accepts_loss {
            true => end.accepted = self.missing(),
            false => end.errors = self.missing(),
        }
        let catch_up = &ending.catch_up;
        match catch_up.keeps_offsets().then(|| catch_up.missed_bytes(&ending.streams)) {
            None => end.notes.push("the old server is a ringfort node, which cannot be checked for writes after that moment".into()),
            Some(Ok(bytes)) => end.missed_bytes = bytes,
            Some(Err(why)) => end.errors.push(format!("later writes may be missing, because the final check of the old server failed: {why}")),
        }
        end.pause_left = ending.catch_up.pause_left();
        let (servers, map) = (ending.streams.len(), self.map());
        let (summary, report) = end.encode();
        self.insist(|link| ImportNote::end(link, servers, map.clone(), (&summary, &report)))?;
        Ok(end)
    }
}
