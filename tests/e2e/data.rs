//! Moving data in and out: backups, imports, replication from Redis and MIGRATE.

mod backup;
mod backup_log;
mod expired;
mod follow;
mod import;
mod indexes;
mod migrate;
mod replicaof;
mod splits;
