//! The foundation of all command families: the command table, calls, sessions and errors.

pub(crate) mod call;
pub(crate) mod error;
pub mod gate;
pub mod growth;
pub mod host;
pub(crate) mod names;
pub mod patterns;
pub(crate) mod registry;
pub(crate) mod run_on;
pub(crate) mod session;
pub(crate) mod session_checks;
pub(crate) mod spec;
