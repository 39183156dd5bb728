//! Counters and their history, the slow log, hot keys and samples of keys.

pub(crate) mod cache_counters;
pub(crate) mod cache_history;
pub(crate) mod database_counters;
pub(crate) mod hot_keys;
pub(crate) mod key_census;
pub(crate) mod key_load;
pub mod key_sample;
pub(crate) mod memory_peak;
pub mod paths;
pub(crate) mod rates;
mod recent_keys;
pub mod report;
pub(crate) mod sampled_reads;
pub mod slow_commands;
pub mod slowlog;
pub mod stats;
pub(crate) mod worker_health;
pub(crate) mod write_times;

pub use ringfort_commands::info_sections;
pub use ringfort_commands::report::{DatabaseSize, GatheredInfo};
