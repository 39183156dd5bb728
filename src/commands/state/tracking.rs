//! The options of CLIENT TRACKING, which a connection keeps.

/// A connection's client-side caching options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tracking {
    pub mode: Mode,
    /// NOLOOP: do not send invalidations for its own writes.
    pub noloop: bool,
    /// The client that receives its invalidation messages.
    pub redirect: Option<u64>,
    /// For [`Mode::Broadcast`]: the sorted key prefixes. The empty prefix matches all keys.
    pub prefixes: Vec<Vec<u8>>,
    /// CLIENT CACHING: the next command is an exception to the mode.
    pub is_marked: bool,
    /// Set if the current command has scripts whose reads are tracked; see [`crate::tally::ScriptReader::since`].
    pub scripts_since: Option<u64>,
}

/// The keys for which a client receives invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The keys that it has read.
    #[default]
    Read,
    /// Like `Read`, but only for reads after CLIENT CACHING YES.
    OptIn,
    /// Like `Read`, except for reads after CLIENT CACHING NO.
    OptOut,
    /// All keys that match its prefixes, whether or not it has read them.
    Broadcast,
}

/// The redirect target's id; 0 if there is no redirect, and -1 if tracking is off.
pub(crate) fn redirection(tracking: Option<&Tracking>) -> i64 {
    tracking.map_or(-1, |tracking| tracking.redirect.unwrap_or(0) as i64)
}
