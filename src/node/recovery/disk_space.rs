//! How much disk space the log must leave free for the next round of snapshots.

pub use crate::state::snapshots::SnapshotSize;

/// A snapshot file's overhead: metadata, checksums, and rounding to whole blocks.
const FILE_BYTES: u64 = 8 << 10;
/// Extra space for the marker, directories, and writes until the reserve is next updated.
const SLACK_BYTES: u64 = 512 << 10;

/// The additional disk space that new snapshots of these groups need, given each group's current
/// bytes in memory. No file grows by more than its group has. Snapshots are written one at a
/// time, and each coexists with the file that it replaces.
pub(crate) fn snapshot_reserve(groups: impl Iterator<Item = (u64, SnapshotSize)>) -> u64 {
    let (mut growth, mut largest) = (0u64, 0u64);
    for (memory_bytes, last) in groups {
        let grown = FILE_BYTES + memory_bytes.saturating_sub(last.memory_bytes);
        growth += grown;
        largest = largest.max(last.bytes + grown);
    }
    growth + largest + SLACK_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn groups_without_snapshots_need_space_for_all_and_for_the_largest_twice() {
        let groups = [MIB, 3 * MIB].map(|bytes| (bytes, SnapshotSize::default()));
        let needed = snapshot_reserve(groups.into_iter());
        assert_eq!(needed, 7 * MIB + 3 * FILE_BYTES + SLACK_BYTES);
    }

    #[test]
    fn a_snapshot_needs_space_for_its_groups_growth_and_for_itself() {
        let last = SnapshotSize {
            bytes: MIB,
            memory_bytes: 2 * MIB,
        };
        let grown = [(5 * MIB, last), (2 * MIB, last), (0, last)];
        let needed = snapshot_reserve(grown.into_iter());
        assert_eq!(needed, 3 * MIB + 4 * MIB + 4 * FILE_BYTES + SLACK_BYTES);
    }
}
