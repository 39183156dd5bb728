//! REPLICAOF: makes the cluster replicate from a running Redis until its clients have migrated. The handler parses the
//! request and defers it to the node. This file also reports the link in INFO and ROLE, in Redis' terms.

use crate::report::{FollowedLink, FollowedServer};
use ringfort_protocol::{OwnedArgs, Reply};

use super::super::{Call, CommandError, CommandResult, Host, Pending, Session};
use super::external_replicas::put_master_role;
use super::info::Lines;
use crate::cluster::listing::REPLICA_OFFSET;

/// The master that this node reports to a client. On the cluster port, every node but a standby appears as a master, and on the
/// replica port as a replica.
pub fn followed(session: &Session, host: &dyn Host) -> Option<FollowedServer> {
    if session.is_cluster {
        let view =
            Some(host.cluster_view()).filter(|it| session.is_on_replica_port || it.stands_by())?;
        let master = view.own_master().or(view.own())?;
        return Some(FollowedServer {
            host: master.host.clone(),
            port: master.port_for(session.is_tls),
            link: FollowedLink::Connected,
            offset: Some(REPLICA_OFFSET),
            heard_seconds: Some(0),
            ..FollowedServer::default()
        });
    }
    // Sentinel clients check that a node has the role under which it was listed.
    host.followed()
        .or_else(|| host.sentinel_master(session.is_tls))
}

pub fn replicaof(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    if session.is_cluster {
        return Err(CommandError::new(
            "ERR REPLICAOF not allowed in cluster mode. To follow a Redis server send it to the plain port; to add a ringfort node, start it with --join HOST:PEERPORT",
        ));
    }
    let mut server = None;
    if !(call.is_word(1, "NO") && call.is_word(2, "ONE")) {
        let name = String::from_utf8_lossy(call.arg(1)).into_owned();
        let port = call.int(2).ok().and_then(|port| u16::try_from(port).ok());
        let port = port.ok_or(CommandError::new("ERR Invalid master port"))?;
        let known = host.followed().filter(|known| !known.is_stuck);
        if known.is_some_and(|known| (&*known.host, known.port) == (&*name, port)) {
            reply.simple("OK Already connected to specified master");
            return Ok(());
        }
        server = Some((name, port));
    }
    let args = OwnedArgs::copy_of(&call.args);
    session.pending = Some(Pending::Follow { server, args });
    Ok(())
}

/// RF.IMPORT WRITER, BEGIN or END.
pub fn import(
    session: &mut Session,
    _: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    match () {
        () if call.is_word(1, "WRITER") => {
            (session.is_importer, session.refuses_writes) = (true, false);
            reply.ok();
        }
        () if call.is_word(1, "BEGIN") => session.pending = Some(Pending::Importing(true)),
        () if call.is_word(1, "END") => session.pending = Some(Pending::Importing(false)),
        () => return Err(CommandError::Syntax),
    }
    Ok(())
}

pub fn role(session: &mut Session, host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    let Some(server) = followed(session, host) else {
        put_master_role(session, host, reply);
        return Ok(());
    };
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(server.host.as_bytes());
    reply.int(server.port.into());
    reply.bulk(server.link.name().as_bytes());
    reply.int(server.offset.map_or(-1, |offset| offset as i64));
    Ok(())
}

/// The lines of INFO that only replicas have.
pub fn put_lines(server: &FollowedServer, lines: &mut Lines) {
    let is_connected = server.link == FollowedLink::Connected;
    let heard = server.heard_seconds.map_or(-1, |seconds| seconds as i64);
    let offset = server.offset.unwrap_or(0);
    lines.put("role", "slave");
    lines.put("master_host", &server.host);
    lines.put("master_port", server.port);
    lines.put(
        "master_link_status",
        if is_connected { "up" } else { "down" },
    );
    lines.put(
        "master_last_io_seconds_ago",
        if is_connected { heard } else { -1 },
    );
    lines.flag("master_sync_in_progress", server.link == FollowedLink::Sync);
    lines.put("slave_read_repl_offset", offset);
    lines.put("slave_repl_offset", offset);
    if server.link == FollowedLink::Sync {
        let (read, total) = server.dump_bytes;
        let percent = 100.0 * read as f64 / total.max(1) as f64;
        lines.put("master_sync_total_bytes", total);
        lines.put("master_sync_read_bytes", read);
        lines.put("master_sync_left_bytes", total.saturating_sub(read));
        lines.put("master_sync_perc", format_args!("{percent:.2}"));
        lines.put("master_sync_last_io_seconds_ago", heard);
    }
    if !is_connected {
        lines.put("master_link_down_since_seconds", heard);
    }
    lines.put("slave_priority", 100);
    lines.put("slave_read_only", 1);
    lines.put("replica_announced", 0);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing_host::FakeConnection;

    #[test]
    fn what_is_asked_is_left_to_the_node() {
        let mut connection = FakeConnection::new();
        for (line, expected) in [
            ("REPLICAOF old 7000", Some(("old".to_string(), 7000))),
            ("slaveof No One", None),
        ] {
            assert_eq!(connection.run(line), "");
            match connection.session.pending.take() {
                Some(Pending::Follow { server, .. }) => assert_eq!(server, expected),
                other => panic!("{line}: {other:?}"),
            }
        }
        for port in ["65536", "-1", "x"] {
            let reply = connection.run(&format!("REPLICAOF old {port}"));
            assert_eq!(reply, "-ERR Invalid master port");
        }
        let reply = connection.on_cluster_port().run("REPLICAOF NO ONE");
        assert!(reply.starts_with("-ERR REPLICAOF not allowed in cluster mode."));
    }

    #[test]
    fn a_node_that_follows_a_server_speaks_as_a_replica_of_redis() {
        let mut connection = FakeConnection::new();
        let mut server = FollowedServer {
            host: "old".into(),
            port: 7000,
            dump_bytes: (1, 4),
            link: FollowedLink::Sync,
            heard_seconds: Some(2),
            ..FollowedServer::default()
        };
        connection.host.followed = Some(server.clone());
        let text = connection.run("INFO replication");
        let begins = "role:slave master_host:old master_port:7000 master_link_status:down master_last_io_seconds_ago:-1 master_sync_in_progress:1 ";
        assert!(text.contains(begins), "{text}");
        assert!(text.contains(" master_sync_left_bytes:3 master_sync_perc:25.00 "));
        assert_eq!(
            connection.run("ROLE"),
            "*5 $5 slave $3 old :7000 $4 sync :-1"
        );
        (server.link, server.offset) = (FollowedLink::Connected, Some(14));
        connection.host.followed = Some(server);
        let text = connection.run("INFO replication");
        assert!(text.contains(" master_link_status:up master_last_io_seconds_ago:2 "));
        assert_eq!(
            connection.run("ROLE"),
            "*5 $5 slave $3 old :7000 $9 connected :14"
        );
        assert!(connection.run("HELLO").contains("$4 role $7 replica"));
        let again = connection.run("REPLICAOF old 7000");
        assert_eq!(again, "+OK Already connected to specified master");
        assert_eq!(
            connection.on_cluster_port().run("ROLE"),
            "*3 $6 master :0 *0"
        );
    }
}
