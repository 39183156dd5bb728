//! Tests that tell one story each, on three simulated nodes with default settings. They read like
//! the end-to-end tests, but waiting takes no real time and every run is the same.

mod access_history;
mod accidents;
mod admin_changes;
mod batched_reads;
mod blocked_clients;
mod bloom;
mod capacity;
mod clocks;
mod cluster_clients;
mod compression;
mod contention;
mod delayed_flush;
mod every_command;
mod forgotten_groups;
mod gone_clients;
mod idle_groups;
mod joins;
mod json;
mod large_values;
mod leader_placement;
mod long_commands;
mod metadata_leases;
mod one_server;
mod one_shard;
mod restarted_publisher;
mod script_cache;
mod script_questions;
mod scripts_in_multi;
mod self_healing;
mod shared_groups;
mod sick_nodes;
mod split_clients;
mod support;
mod synced_writes;
mod two_replicas;
