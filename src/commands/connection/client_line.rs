//! One connection as a line of CLIENT LIST.

use super::super::Session;
use crate::framework::host::ClientReport;
use crate::state::tracking::{redirection, Mode};
use crate::Host;
use ringfort_protocol::Proto;

/// The line of a connection, with its line feed.
pub fn line(client: &ClientReport) -> String {
    format!(
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} multi={} \
         watch={} qbuf={} qbuf-free={} argv-mem={} multi-mem=0 rbs={} rbp={} obl=0 oll={} omem={} tot-mem={} events={} \
         cmd={} user={} redir={} resp={} lib-name={} lib-ver={} io-thread={} tot-net-in={} tot-net-out={} \
         tot-cmds={}\n",
        client.id,
        client.address,
        client.local_address,
        client.fd,
        text(&client.name),
        client.age_seconds,
        client.idle_seconds,
        flags(client),
        client.database,
        client.subscribed.channels,
        client.subscribed.patterns,
        client.subscribed.shard_channels,
        client.queued.map_or(-1, |queued| queued as i64),
        client.watched,
        client.query_bytes,
        client.query_free_bytes,
        client.argument_bytes,
        client.output_bytes,
        client.output_bytes,
        u8::from(client.output_bytes > 0),
        client.output_bytes,
        client.memory_bytes,
        if client.output_bytes > 0 { "rw" } else { "r" },
        if client.command.is_empty() { "NULL" } else { client.command },
        text(&client.user),
        redirection(client.tracking.as_deref()),
        client.resp.max(2),
        text(&client.lib_name),
        text(&client.lib_version),
        client.worker,
        client.input_bytes,
        client.sent_bytes,
        client.commands,
    )
}

/// A connection as ACL LOG shows it.
pub fn info_of(client: &ClientReport) -> String {
    line(client).trim_end().into()
}

/// The report of the calling connection. It uses the session's state, which may be newer than the node's report.
pub fn own_report(known: ClientReport, session: &Session, command: &'static str) -> ClientReport {
    ClientReport {
        id: session.id,
        address: session.address.clone(),
        local_address: session.local_address.clone(),
        name: session.name.clone(),
        user: session.user_name().to_vec(),
        database: session.database,
        command,
        resp: resp_number(session.proto),
        lib_name: session.lib_name.clone(),
        lib_version: session.lib_version.clone(),
        no_evict: session.no_evict,
        no_touch: session.no_touch,
        handles_redirects: session.handles_redirects,
        readonly: session.is_readonly,
        queued: session.queue.as_ref().map(|queue| queue.len()),
        watched: session
            .watched
            .as_ref()
            .map_or(0, |watched| watched.count()),
        subscribed: session.subscribed,
        tracking: session.tracking.clone(),
        idle_seconds: 0,
        ..known
    }
}

/// The flag letters, in Redis' order.
pub(super) fn flags(client: &ClientReport) -> String {
    let tracking = client.tracking.as_ref();
    let is_broadcast = tracking.is_some_and(|tracking| tracking.mode == Mode::Broadcast);
    let letters = [
        (client.is_external_replica, 'S'),
        (client.subscribed.is_monitor(), 'O'),
        (client.subscribed.is_to_channels(), 'P'),
        (client.queued.is_some(), 'x'),
        (client.blocked, 'b'),
        (client.tracking.is_some(), 't'),
        (client.has_broken_redirect, 'R'),
        (is_broadcast, 'B'),
        (client.closing, 'c'),
        // The address of a Unix socket is its path and the port 0.
        (client.local_address.ends_with(":0"), 'U'),
        (client.readonly, 'r'),
        (client.no_evict, 'e'),
        (client.no_touch, 'T'),
    ];
    let set: String = letters
        .iter()
        .filter(|(is_set, _)| *is_set)
        .map(|(_, letter)| *letter)
        .collect();
    if set.is_empty() {
        "N".into()
    } else {
        set
    }
}

/// Names contain only printable ASCII.
fn text(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

/// The calling connection's CLIENT LIST line, including the newline. `command` is the running command.
pub fn own_info(session: &Session, host: &dyn Host, command: &'static str) -> String {
    let known = host.client(session.id).unwrap_or_default();
    line(&own_report(known, session, command))
}

/// The number of a protocol version.
pub fn resp_number(proto: Proto) -> u8 {
    match proto {
        Proto::Resp2 => 2,
        Proto::Resp3 => 3,
    }
}
