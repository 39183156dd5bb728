//! One node: starts, connections, threads, transactions, scripts and memory.

mod backlog;
mod budgets;
mod changed_starts;
mod connections;
mod defrag;
mod hot_keys;
mod ordinary_starts;
mod redis_conf;
mod scripts;
mod stats;
mod threads;
mod transactions;
mod unix_socket;
mod workers;
