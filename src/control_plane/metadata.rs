//! Commands that change cluster-wide metadata, and wait for the meta group.

pub mod functions;
pub mod scripts;
pub mod settings;
pub mod users;
