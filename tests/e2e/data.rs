//! Moving data in and out: backups, imports, replication from Redis and MIGRATE.

mod backup;
mod backup_log;
mod follow;
mod import;
mod migrate;
mod replicaof;
mod splits;
