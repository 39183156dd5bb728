//! Several nodes: bootstrap, failures, restarts, settings and the operator's commands.

mod auto_split;
mod cache;
mod cluster_port;
mod cluster_settings;
mod console;
mod failover;
mod functions;
mod large_replies;
mod local_reads;
mod long_values;
mod new_addresses;
mod new_cluster;
mod nodes_down;
mod one_group;
mod operator_commands;
mod rolling_restart;
mod search;
mod sentinel;
mod split_workers;
mod streams;
mod wall_clock;
