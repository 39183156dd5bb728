//! The master's side of Redis replication: REPLCONF, PSYNC and SYNC. The caller becomes an external replica (a
//! "mirror"): a Redis server or a tool that replicates from the cluster. The node produces the stream.

use crate::state::orders::{PsyncRequest, ReplconfOptions};
use ringfort_protocol::Reply;

use crate::framework::host::Pending;
use crate::framework::spec::{Arg, Arity, Command, CommandFamily, Flags, Run};
use crate::report::ExternalReplicaReport;
use crate::{Call, CommandError, CommandResult, Host, Session};

const REPLICATION_COMMANDS: Command = Command {
    family: CommandFamily::Server,
    complexity: "O(N), N: size of the data",
    summary: "Starts replication: a full sync followed by the stream of changes.",
    flags: Flags::ADMIN
        .and(Flags::NOSCRIPT)
        .and(Flags::NO_ASYNC_LOADING)
        .and(Flags::NO_MULTI),
    run: Run::Session(follow),
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "PSYNC",
        since: "2.8.0",
        arity: Arity::AtLeast(3),
        args: &[Arg::string("replicationid"), Arg::int("offset")],
        ..REPLICATION_COMMANDS
    },
    Command {
        name: "REPLCONF",
        since: "3.0.0",
        complexity: "O(1)",
        summary: "Reports a replica's capabilities and offset.",
        flags: Flags::ADMIN
            .and(Flags::NOSCRIPT)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::ALLOW_BUSY),
        run: Run::Session(introduce),
        ..REPLICATION_COMMANDS
    },
    Command {
        name: "SYNC",
        arity: Arity::Exact(1),
        ..REPLICATION_COMMANDS
    },
];

/// Writes the ROLE reply of a node that is not a replica.
pub fn put_master_role(session: &Session, host: &dyn Host, reply: &mut Reply) {
    let external_replicas = host.external_replicas();
    reply.array(3);
    reply.bulk(b"master");
    // Each external replica has its own stream. Show the most recent one.
    reply.int(
        external_replicas
            .last()
            .map_or(0, |replica| replica.offset as i64),
    );
    let listed = listed_replicas(&external_replicas, session, host);
    let online = listed.iter().filter(|replica| replica.is_online);
    reply.array(online.clone().count());
    for replica in online {
        reply.array(3);
        reply.bulk(replica.host.as_bytes());
        reply.bulk_int(replica.port.into());
        reply.bulk_int(replica.acknowledged as i64);
    }
}

/// The replicas in ROLE and INFO: the external ones, and then those that Sentinel lists.
pub fn listed_replicas(
    external: &[ExternalReplicaReport],
    session: &Session,
    host: &dyn Host,
) -> Vec<ExternalReplicaReport> {
    match session.is_cluster {
        true => external.to_vec(),
        false => [external, &host.sentinel_replicas(session.is_tls)].concat(),
    }
}

impl ReplconfOptions {
    /// Whether it cannot read features newer than Redis 7.0: vector sets and hash field expiry. Replicas do not report
    /// their version, but from version 8 on they announce that they can load the snapshot over a second connection.
    /// Tools are assumed to read everything.
    pub fn is_old(&self) -> bool {
        self.is_replica && self.port > 0 && !self.is_of_redis_8
    }

    /// Whether it gets FT.CREATE and the like. A replica without the search module ignores them, but a tool may not.
    pub fn takes_indexes(&self) -> bool {
        self.is_replica && !self.leaves_keys
    }

    /// Whether it supports continuing a stream under a new replication id (PSYNC2).
    pub fn knows_ids(&self) -> bool {
        self.is_replica
    }
}

fn introduce(session: &mut Session, _: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    let mut of = session.replconf.take().unwrap_or_default();
    let mut read = || {
        for at in (1..call.len()).step_by(2) {
            // On a replicating connection these are handled elsewhere. Neither gets a reply.
            if call.is_word(at, "ACK") || call.is_word(at, "GETACK") {
                return Ok(false);
            }
            of.take_word(call, at)?;
        }
        Ok(true)
    };
    let is_answered: Result<bool, CommandError> = read();
    session.replconf = Some(of);
    if is_answered? {
        reply.ok();
    }
    Ok(())
}

impl ReplconfOptions {
    fn take_word(&mut self, call: &Call, at: usize) -> CommandResult {
        let value = call.arg(at + 1);
        let text = || String::from_utf8_lossy(value).into_owned();
        if call.is_word(at, "LISTENING-PORT") {
            let port = call.int(at + 1)?;
            self.port = u16::try_from(port).map_err(|_| CommandError::NotAnInteger)?;
        } else if call.is_word(at, "IP-ADDRESS") {
            if value.len() >= HOST_BYTES_MAX {
                return Err(CommandError::new(format!(
                    "ERR REPLCONF ip-address provided by replica instance is too long: {} bytes",
                    value.len()
                )));
            }
            self.host = text();
        } else if call.is_word(at, "CAPA") {
            // Other capabilities are ignored.
            self.is_replica |= call.is_word(at + 1, "PSYNC2");
            self.is_of_redis_8 |= call.is_word(at + 1, "RDB-CHANNEL-REPL");
            self.is_ringfort |= call.is_word(at + 1, "RINGFORT");
        } else if call.is_word(at, "VERSION") {
            // Valkey sends this. Of the data types here, it reads only those that Redis 7.2 does.
        } else if call.is_word(at, "RDB-ONLY") {
            self.takes_data_alone = call.int(at + 1)? == 1;
        } else if call.is_word(at, "RDB-FILTER-ONLY") {
            let wanted = text();
            let words: Vec<&str> = wanted.split_whitespace().collect();
            if let Some(unknown) = words
                .iter()
                .find(|word| !word.eq_ignore_ascii_case("functions"))
            {
                return Err(CommandError::new(format!(
                    "ERR Unsupported rdb-filter-only option: {unknown}"
                )));
            }
            (self.leaves_keys, self.leaves_functions) = (true, words.is_empty());
        } else {
            return Err(CommandError::new(format!(
                "ERR Unrecognized REPLCONF option: {}",
                String::from_utf8_lossy(call.arg(at))
            )));
        }
        Ok(())
    }
}

/// The maximum length of a host name, including its terminating NUL.
const HOST_BYTES_MAX: usize = 256;

fn follow(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    let name = String::from_utf8_lossy(call.arg(0)).to_ascii_uppercase();
    if !host.settings().live().serve_replicas {
        return Err(CommandError::new(format!(
            "ERR {name} not allowed: `CONFIG SET serve-replicas yes` allows it on this node"
        )));
    }
    if session.is_cluster {
        let port = host.settings().startup().port;
        return Err(CommandError::new(format!(
            "ERR {name} not allowed in cluster mode: port {port} sends the data of the whole cluster"
        )));
    }
    if call.len() > 3 && call.is_word(3, "FAILOVER") {
        return Err(CommandError::new(
            "ERR PSYNC FAILOVER can't be sent to a master.",
        ));
    }
    let place = match call.len() {
        1 => None,
        _ => Some((call.arg(1).to_vec(), call.int(2)?)),
    };
    let known = session.replconf.get_or_insert_default();
    known.follows = true;
    let of = (**known).clone();
    session.pending = Some(Pending::Psync(Box::new(PsyncRequest { of, place })));
    Ok(())
}
