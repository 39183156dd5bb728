//! Several nodes: bootstrap, failures, restarts, settings and the operator's commands.

mod auto_split;
mod blocked_clients;
mod cache;
mod capacity;
mod cluster_port;
mod cluster_settings;
mod compression;
mod console;
mod failover;
mod functions;
mod idle_groups;
mod leader_placement;
mod local_reads;
mod new_addresses;
mod new_cluster;
mod nodes_down;
mod one_shard;
mod operator_commands;
mod rolling_restart;
mod script_cache;
mod self_healing;
mod sentinel;
mod split_clients;
mod split_workers;
mod wall_clock;
