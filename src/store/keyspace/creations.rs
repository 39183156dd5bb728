//! The hashes of the keys that were created last. Every script copies them for its undo log, so a copy shares all but the newest.

use std::sync::Arc;

/// How many creations are remembered. If more keys than this are created while a missing key
/// without a tombstone is watched, and any key is removed, the watched key counts as changed.
pub(super) const CREATIONS_MAX: usize = 2048;
const UNSHARED_MAX: usize = 64;

/// Oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Creations {
    /// Its start may be forgotten already.
    shared: Arc<[u32]>,
    newest: Vec<u32>,
}

impl Creations {
    pub fn len(&self) -> usize {
        CREATIONS_MAX.min(self.shared.len() + self.newest.len())
    }

    fn parts(&self) -> [&[u32]; 2] {
        let forgotten = self.shared.len() + self.newest.len() - self.len();
        [&self.shared[forgotten..], &self.newest]
    }

    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        let [older, newest] = self.parts();
        older.iter().chain(newest).copied()
    }

    #[inline]
    pub fn push(&mut self, hash: u32) {
        if self.newest.len() == UNSHARED_MAX {
            self.share();
        }
        self.newest.push(hash);
    }

    #[cold]
    fn share(&mut self) {
        self.shared = self.parts().concat().into();
        self.newest.clear();
    }
}

impl PartialEq for Creations {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Creations {}

impl FromIterator<u32> for Creations {
    fn from_iter<I: IntoIterator<Item = u32>>(hashes: I) -> Self {
        Self {
            shared: hashes.into_iter().take(CREATIONS_MAX).collect(),
            newest: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_keeps_the_last_hashes_and_a_copy_keeps_its_own() {
        let mut all = Creations::default();
        for count in 1..3 * CREATIONS_MAX as u32 {
            let before = all.clone();
            all.push(count - 1);
            let kept = |end: u32| end.saturating_sub(CREATIONS_MAX as u32)..end;
            assert!(all.iter().eq(kept(count)) && all.len() == kept(count).len());
            assert_eq!(before, kept(count - 1).collect());
        }
    }
}
