//! Discards a shard's history in the log when its replica is permanently dropped, so that a later replica of the shard
//! starts clean. This takes a record of its own, which must be durable before the caller continues.

use ringfort_cluster::GroupNumber;

use super::{RecordNumber, Wal, WalError};

impl Wal {
    /// Makes recovery ignore everything that this log and earlier generations contain for these shards, including hard
    /// states. Durable when this returns. A record that was begun but not written is dropped.
    ///
    /// The shards' snapshots must already be durably removed, because recovery would attribute any that it finds to a
    /// later replica.
    ///
    /// # Errors
    /// `Full`: nothing was written. Any other error is fatal, like that of [`Wal::sync`].
    pub fn forget(&mut self, shards: &[GroupNumber]) -> Result<(), WalError> {
        if shards.is_empty() {
            return Ok(());
        }
        self.begin_to_forget(shards)?;
        self.sync()?;
        self.forgotten(shards);
        Ok(())
    }

    /// The first half of [`Wal::forget`], which does not wait for a sync. Writes the record and returns its number.
    ///
    /// # Errors
    /// As for [`Wal::forget`].
    pub fn begin_to_forget(&mut self, shards: &[GroupNumber]) -> Result<RecordNumber, WalError> {
        self.begin();
        for shard in shards {
            self.builder.push_forget(*shard);
        }
        self.write()?;
        Ok(self.written())
    }

    /// The second half, to be called once that record is durable. Nothing may have been written for the shards in
    /// between.
    pub fn forgotten(&mut self, shards: &[GroupNumber]) {
        // Only now may segments be freed because of it: before the record is durable, recovery would need them.
        for shard in shards {
            for segment in &mut self.closed {
                segment.holdings.forget(*shard);
            }
            self.current.holdings.forget(*shard);
            self.old.forget(*shard);
        }
    }
}
