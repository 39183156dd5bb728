//! Reads and writes the keys that record how far the stream has been applied, and fences off earlier writers.

use super::ClusterSide;
use crate::follow::batch::CommandBatch;
use crate::follow::cluster_link::Transacted;
use crate::follow::position::StreamPosition;
use crate::follow::state::FollowError;
use crate::link::Answer;

impl ClusterSide {
    /// Takes over the position of the previous import, if there was one. If that import is still running, it notices
    /// and exits.
    ///
    /// # Errors
    /// If the import is stopped.
    pub fn take_over(&mut self) -> Result<Option<StreamPosition>, FollowError> {
        // Take the key for all shards first. Whatever the previous writer still applies to individual shards is then
        // found in their keys.
        let latest = self.map.clone();
        loop {
            let Some(found) = self.watch_position(self.whole())? else {
                return Ok(None);
            };
            if found.splits > latest.splits().len() {
                return Err(FollowError::Refused("this node does not report all shard splits that the import has seen: let the user run INFO, or try again".into()));
            }
            if found.splits != self.map.splits().len() {
                self.use_map(latest.after_splits(found.splits));
            } else if self.take_key(self.whole(), Some(found)) {
                break;
            }
        }
        // In ascending order: a transaction that is still in flight watches only its lowest shard, so that must be fenced before
        // the positions of its other shards are read.
        for at in 0..self.whole() {
            loop {
                let found = self.watch_position(at)?;
                if self.take_key(at, found) {
                    break;
                }
            }
        }
        Ok(self.keys[self.whole()].position.clone())
    }

    /// Rewrites the position that was just read, with this process as its writer. Returns whether that succeeded.
    pub(super) fn take_key(&mut self, at: usize, found: Option<StreamPosition>) -> bool {
        self.keys[at].position.clone_from(&found);
        let found = found.unwrap_or_default();
        self.turn = self.turn.max(found.turn);
        let own = self.next_position(&found);
        self.write_position(at, &own)
    }

    /// Overwrites the position for all shards unconditionally. With `is_new`, also deletes the per-shard positions.
    ///
    /// # Errors
    /// If the import is stopped.
    pub fn place(&mut self, at: &StreamPosition, is_new: bool) -> Result<(), FollowError> {
        if is_new {
            let names: Vec<Vec<u8>> = self.keys.iter().map(|key| key.name.clone()).collect();
            let mut words: Vec<&[u8]> = vec![b"DEL"];
            words.extend(names.iter().map(Vec::as_slice));
            self.link.insist(&words)?;
            self.keys.iter_mut().for_each(|key| key.position = None);
        }
        let whole = self.whole();
        let next = self.next_position(at);
        let name = self.keys[whole].name.clone();
        let answer = self
            .link
            .insist(&[b"SET", &name, next.to_string().as_bytes()])?;
        if let Answer::Error(error) = answer {
            return Err(FollowError::Refused(format!(
                "the cluster replied: {error}"
            )));
        }
        self.keys[whole].position = Some(next);
        // Fence off any write that may still be in flight.
        self.guard(whole, None, false).map(|_| ())
    }

    /// Checkpoints the position that all shards have reached.
    ///
    /// # Errors
    /// The import was stopped, or another client has changed its position.
    pub fn note_whole(&mut self, reached: &StreamPosition) -> Result<(), FollowError> {
        let whole = self.whole();
        let (nothing, keys) = (CommandBatch::default(), [whole]);
        let begun = self.begin(&nothing, &keys, reached, whole)?;
        self.finish(&nothing, &keys, reached, begun).map(|_| ())
    }

    /// Returns whether the transaction that writes `asked` was executed. If it was not, fences it off by rewriting the
    /// position, so that it fails its WATCH if it is still in flight.
    pub(super) fn guard(
        &mut self,
        at: usize,
        asked: Option<&StreamPosition>,
        may_be_gone: bool,
    ) -> Result<bool, FollowError> {
        loop {
            let found = self.watch_position(at)?;
            let known = self.keys[at].position.clone();
            if found.is_none() && known.is_some() && !may_be_gone {
                return Err(FollowError::Refused(format!(
                    "the key {} is missing, so the import's position is lost: the cluster was probably flushed. Run FLUSHALL and start again",
                    String::from_utf8_lossy(&self.keys[at].name)
                )));
            }
            if found
                .as_ref()
                .is_some_and(|found| found.writer != self.writer)
            {
                return Err(FollowError::Overtaken);
            }
            let turn = found.as_ref().map_or(0, |found| found.turn);
            if asked.is_some_and(|asked| asked.turn == turn) {
                return Ok(true);
            }
            self.keys[at].position = found;
            let again = self.next_position(&known.unwrap_or_default());
            if self.write_position(at, &again) {
                return Ok(false);
            }
        }
    }

    /// Writes a position. Returns true only if it was definitely stored.
    pub(super) fn write_position(&mut self, at: usize, position: &StreamPosition) -> bool {
        let mut batch = CommandBatch::default();
        let text = position.to_string();
        batch.push_words(&[b"SET", &self.keys[at].name, text.as_bytes()]);
        let error = match self.transact(at, &batch, at) {
            Transacted::Done(errors) if errors.is_empty() => {
                self.keys[at].position = Some(position.clone());
                self.link.state.cluster_trouble(None);
                return true;
            }
            Transacted::Done(errors) | Transacted::Unfit(errors) => {
                errors.into_iter().next().map(|(_, error)| error)
            }
            Transacted::NotNow(error) | Transacted::Unknown(error) => Some(error),
            Transacted::Overtaken => None,
        };
        if let Some(error) = error {
            self.link.wait(error);
        }
        false
    }

    pub(super) fn watch_position(
        &mut self,
        at: usize,
    ) -> Result<Option<StreamPosition>, FollowError> {
        self.link.watch_position(&self.keys[at].name)
    }
}
