//! What this node knows about the cluster, and what it publishes about itself.

pub mod attributes;
pub mod clock_check;
pub mod cluster_key;
pub mod delayed_flush;
pub mod exclusion_requests;
pub mod group_numbers;
pub mod impairment;
pub(crate) mod leadership;
pub mod lease;
pub mod live_import;
pub mod own_address;
pub mod script_generation;
pub mod sentinel;
pub(crate) mod serving;
pub mod shared_settings;
pub(crate) mod shutdown;
pub mod standbys;
pub mod topology;
pub mod versioned;
pub mod view;

/// What becomes of a request that the state of the cluster may hold back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passage {
    Open,
    /// Ask again soon.
    Wait,
    /// It has waited too long.
    Refused,
}
