//! Counters, the slow log, hot keys and samples of keys.

pub(crate) mod database_counters;
pub(crate) mod hot_keys;
pub mod key_sample;
pub(crate) mod memory_peak;
pub(crate) mod rates;
mod recent_keys;
pub mod report;
pub mod slow_commands;
pub mod slowlog;
pub mod stats;
pub(crate) mod worker_health;
pub(crate) mod write_times;
