//! The paths that a command can take through a node. Each has a counter, and each shortcut can be switched off, so that tests and
//! `scripts/run shortcuts` can compare it with the general path.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// Declares [`Path`] with the name of each variant in metrics and in DEBUG SHORTCUT.
macro_rules! paths {
    ($($(#[$doc:meta])* $path:ident: $name:literal,)*) => {
        /// A command can take several of these in turn. For example, it is deferred, then split, and a part is forwarded.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Path {
            $($(#[$doc])* $path,)*
        }

        impl Path {
            pub const ALL: &[Self] = &[$(Self::$path,)*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$path => $name,)*
                }
            }
        }
    };
}

paths! {
    /// It joins the turn of a group that this node leads.
    Leader: "leader",
    /// It is sent to the node that leads its group.
    Forwarded: "forwarded",
    /// It waits for earlier commands of its connection, or for the end of the turn.
    Deferred: "deferred",
    /// Each of several groups runs a part of it.
    Split: "split",
    /// An attempt to run it as a transaction between groups.
    Transaction: "transaction",

    // The rest are shortcuts.
    /// A read of one group's local replica.
    LocalRead: "local_read",
    /// An MGET or EXISTS on the local replicas of its keys.
    LocalKeys: "local_keys",
    /// A read-only script on copies from the local replicas.
    LocalScript: "local_script",
    /// A read at any replica of its groups, with the others of its run.
    BatchedRead: "batched_read",
    /// A read that waits for its connection's forwarded writes at the local replica.
    AnchoredRead: "anchored_read",
    /// A write that changes nothing, and is not logged.
    NoOpWrite: "noop_write",
    /// A write that a thread has prepared without the worker lock.
    StagedWrite: "staged_write",
    /// An EXEC on a single node, whose commands join the log entry one by one.
    UnpackedExec: "unpacked_exec",
    /// A script with undeclared keys that is tried in one group.
    ConfinedScript: "confined_script",
    /// A script whose undeclared keys are fetched before it asks for them.
    PredictedKeys: "predicted_keys",
    /// A transaction that runs on unlocked copies.
    Optimistic: "optimistic",
    /// A transaction on many groups, which releases those that it has only read before the others vote.
    ReleasedReaders: "released_readers",
    /// A transaction that is sent to the leader of its hot key.
    Delegated: "delegated",
    /// A transaction on many keys that waits for its locks at its first attempt.
    Queued: "queued",
}

impl Path {
    /// Whether a command gets the same result without it.
    pub fn is_shortcut(self) -> bool {
        self as u8 >= Self::LocalRead as u8
    }

    pub fn shortcuts() -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(|it| it.is_shortcut())
    }
}

/// The shortcuts that a node may take. It starts with all.
#[derive(Debug)]
pub struct Shortcuts {
    /// One bit for each [`Path`].
    disabled: AtomicU32,
}

impl Default for Shortcuts {
    fn default() -> Self {
        Self {
            disabled: crate::os::disabled_shortcuts().into(),
        }
    }
}

impl Shortcuts {
    #[inline(always)]
    pub fn allow(&self, shortcut: Path) -> bool {
        self.disabled.load(Relaxed) & 1 << shortcut as u8 == 0
    }

    pub fn set(&self, shortcut: Path, is_allowed: bool) {
        let bit = 1 << shortcut as u8;
        match is_allowed {
            true => self.disabled.fetch_and(!bit, Relaxed),
            false => self.disabled.fetch_or(bit, Relaxed),
        };
    }
}
