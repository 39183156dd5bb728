//! Moving data in and out: backups, imports, replication from Redis and MIGRATE.

mod backup;
mod backup_log;
mod bloom;
mod follow;
mod import;
mod json;
mod migrate;
mod replicaof;
mod splits;
