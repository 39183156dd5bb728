//! Discards a group's history in the log when its replica is permanently dropped, so that a later replica of the group
//! starts clean. This takes a record of its own, which must be durable before the caller continues.

use ringfort_cluster::GroupNumber;

use super::{RecordNumber, Wal, WalError};

impl Wal {
    /// Makes recovery ignore everything that this log and earlier generations contain for these groups, including hard
    /// states. Durable when this returns. A record that was begun but not written is dropped.
    ///
    /// The groups' snapshots must already be durably removed, because recovery would attribute any that it finds to a
    /// later replica.
    ///
    /// # Errors
    /// `Full`: nothing was written. Any other error is fatal, like that of [`Wal::sync`].
    pub fn forget(&mut self, groups: &[GroupNumber]) -> Result<(), WalError> {
        if groups.is_empty() {
            return Ok(());
        }
        self.begin_to_forget(groups)?;
        self.sync()?;
        self.forgotten(groups);
        Ok(())
    }

    /// The first half of [`Wal::forget`], which does not wait for a sync. Writes the record and returns its number.
    ///
    /// # Errors
    /// As for [`Wal::forget`].
    pub fn begin_to_forget(&mut self, groups: &[GroupNumber]) -> Result<RecordNumber, WalError> {
        self.begin();
        for group in groups {
            self.builder.push_forget(*group);
        }
        self.write()?;
        Ok(self.written())
    }

    /// The second half, to be called once that record is durable. Nothing may have been written for the groups in
    /// between.
    pub fn forgotten(&mut self, groups: &[GroupNumber]) {
        // Only now may segments be freed because of it: before the record is durable, recovery would need them.
        for group in groups {
            for segment in &mut self.closed {
                segment.holdings.forget(*group);
            }
            self.current.holdings.forget(*group);
            self.old.forget(*group);
        }
    }
}
