//! Commands whose replies depend on node-local state: key order, memory usage, encodings and access statistics. A
//! script that may write runs on all replicas and must behave identically, so it gets a deterministic reply or an error
//! instead.

use crate::generic::{keys_in_order, shared_encoding, shared_refcount};
use crate::server::contents_usage;
use crate::{Call, CommandError, Registered};
use ringfort_protocol::Reply;
use ringfort_store::Databases;

use super::limits::cost;

/// Answers such a command for a script that may write, and returns the cost in instructions. `None` if the command is
/// already deterministic.
pub fn run(
    databases: &Databases,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> Option<Result<i64, CommandError>> {
    let keyspace = databases.keyspace(call.database);
    match command.full_name.as_str() {
        "keys" => {
            keys_in_order(keyspace, call, reply);
            Some(Ok(keyspace.len() as i64))
        }
        "memory|usage" => Some(contents_usage(keyspace, call, reply).map(cost)),
        "object|encoding" => {
            shared_encoding(keyspace, call, reply);
            Some(Ok(0))
        }
        "object|refcount" => {
            shared_refcount(keyspace, call, reply);
            Some(Ok(0))
        }
        "object|freq" | "object|idletime" => Some(Err(CommandError::new(format!(
            "ERR '{}' tells how one node has used the key, and all replicas run a script that may write: call it outside of the script, or in one that only reads",
            command.full_name
        )))),
        _ => None,
    }
}
