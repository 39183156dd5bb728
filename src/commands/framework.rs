//! The foundation of all command families: the command table, calls, sessions and errors.

pub(crate) mod call;
pub(crate) mod channels;
pub(crate) mod error;
pub mod host;
pub mod patterns;
pub mod registry;
pub(crate) mod session;
pub(crate) mod session_checks;
pub(crate) mod spec;
