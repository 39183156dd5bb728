//! Takes over a new connection: registers it, and starts its task.

use std::os::fd::AsRawFd;
use std::rc::Rc;

use tokio::net::tcp::OwnedReadHalf;
use tokio::net::TcpStream;

use ringfort_node::{planted, Client, ConnectionPermit, Session, Shared, Slice};
use ringfort_protocol::{ParserLimits, RequestParser};
use rustls::ServerConnection;

use super::tls::TlsLayer;
use super::{ClientThread, Connection, Handle, QueryBuffer, Registration};
use crate::arrival::NewClient;

/// Serves a new client on this thread.
pub fn take_over(local: &Rc<ClientThread>, client: NewClient) {
    if let Err(error) = open(local, client) {
        tracing::debug!(%error, "connection closed before it was served");
    }
}

/// Logs the client in as the user that its certificate names. If that is no enabled user, the
/// client stays `default`.
pub(crate) fn log_in_by_certificate(
    shared: &Shared,
    tls: &ServerConnection,
    session: &mut Session,
) {
    let certificates = shared.certificates.get();
    let names = certificates.map(|certificates| certificates.users_named_by(tls));
    let Some(names) = names.filter(|names| !names.is_empty()) else {
        return;
    };
    match shared.users_now().named_first(&names) {
        Some(user) => {
            session.authenticated = true;
            session.speak_as(user);
        }
        None => shared.note_unknown_certificate(&names[0], &session.address),
    }
}

fn open(local: &Rc<ClientThread>, mut new: NewClient) -> std::io::Result<()> {
    let fd = new.stream.as_raw_fd();
    let has_lease = local.shared.topology.lease.is_held();
    let users = local.shared.users_now();
    let (mut session, requests, replies) = match new.handoff.take() {
        Some(handoff) => {
            let mut session = handoff.session;
            if let Some(before) = &handoff.users {
                session.prove_again(before, &users, handoff.login);
            }
            (session, handoff.requests, handoff.replies)
        }
        None => {
            let mut session = new.new_session(&local.shared)?;
            if let Some(tls) = &new.tls {
                log_in_by_certificate(&local.shared, tls, &mut session);
            }
            (session, vec![], vec![])
        }
    };
    if !has_lease {
        session.distrust_login(users);
    }
    let requests = if planted!(HandoffLosesRequests) {
        Vec::new()
    } else {
        requests
    };
    super::stalled_readers::update_limits(local);
    local
        .reply_memory()
        .limit_socket(&new.stream, local.shared.clients.connections());
    let stream = TcpStream::from_std(new.stream)?;
    let mut worker = local.worker.lock();
    worker.take_up_changes();
    let client = Client::new(session.clone(), worker.cx.number, fd, worker.cx.now());
    let conn = worker.cx.io.open(client.clone(), local.thread as u16);
    client.set_conn(conn.key());
    worker.cx.io.outbox(&conn).is_translated = session.is_items;
    local.shared.clients.add(client.clone());
    worker.cx.io.stats.connections_received.add(1);
    let is_answered = replies.is_empty();
    if !is_answered {
        worker.cx.io.outbox(&conn).out = replies;
        worker.cx.io.touch(conn.key());
        local.want_turn();
    }
    drop(worker);
    let conn = Registration::new(local, session.id, conn);
    let (read, write) = stream.into_split();
    let tls = new.tls.map(TlsLayer::new);
    let handle = Rc::new(Handle::new(
        conn.key(),
        session.is_items,
        write,
        tls,
        client,
        &local.shared.overhead.clients,
    ));
    handle.is_answered.set(is_answered);
    spawn(local, conn, handle, read, session, new.permit, &requests);
    Ok(())
}

/// Spawns a connection's task. `requests` are the bytes that it has already sent.
pub(super) fn spawn(
    local: &Rc<ClientThread>,
    conn: Registration,
    handle: Rc<Handle>,
    read: OwnedReadHalf,
    session: Session,
    permit: ConnectionPermit,
    requests: &[u8],
) {
    let place = conn.key().place as usize;
    let mut conns = local.conns.borrow_mut();
    if conns.len() <= place {
        conns.resize(place + 1, None);
    }
    conns[place] = Some(handle.clone());
    drop(conns);
    let parser = RequestParser::new(ParserLimits::default());
    let mut input = QueryBuffer::default();
    input.add(requests);
    let connection = Connection {
        conn,
        items: session.is_items.then(Box::default),
        local: local.clone(),
        handle,
        read,
        session,
        parser,
        is_held_back: !input.is_empty(),
        input,
        spans: Vec::new(),
        requests: Vec::new(),
        is_barred: false,
        has_sent_all: false,
        wait: None,
        need: 0,
        has_region: false,
        large: None,
        slice: Slice::default(),
        is_slice_over: false,
        full_at: 0,
        commands_max: usize::MAX,
        read_bytes_max: usize::MAX,
        has_turn: false,
        permit,
    };
    tokio::task::spawn_local(Box::new(connection).run());
}
