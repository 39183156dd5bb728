//! Which arguments of a command are channels.

/// The arguments that need channel permissions. Unsubscribing needs none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelUse {
    None,
    /// The first one.
    First,
    /// All of them.
    Each,
    /// All of them, as patterns.
    EachPattern,
}
