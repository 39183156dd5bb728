//! Clients inside this process: HTTP callers, the initial import and `replicaof`. Each is connected
//! to a worker by a socket pair, and is served like a client of the plain port.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use ringfort_node::os::open_files::{leaves_enough, NO_FILES_LEFT};
use ringfort_node::{ConnectionPermit, Session, Shared};

use crate::arrival::{default_session, Arrival, ArrivalSender, NewClient};

const SHUTTING_DOWN: &str = "the node is shutting down";

/// Returns the client's (blocking) end of a new connection, the worker's end, and its worker.
fn connect(
    workers: &[ArrivalSender],
    session: Session,
    address: SocketAddr,
    permit: ConnectionPermit,
) -> io::Result<(UnixStream, Arrival, &ArrivalSender)> {
    let (client, server) = UnixStream::pair()?;
    if !session.is_own && !leaves_enough(&server) {
        return Err(io::Error::other(NO_FILES_LEFT));
    }
    server.set_nonblocking(true)?;
    let worker = &workers[session.id as usize % workers.len()];
    Ok((
        client,
        NewClient::unix(server, address, permit, session),
        worker,
    ))
}

/// Connects the node to itself, with all permissions regardless of the configured users.
///
/// # Errors
/// No socket is available, or the node is shutting down.
pub async fn own_client(shared: &Arc<Shared>, workers: &[ArrivalSender]) -> io::Result<UnixStream> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut session = default_session(shared, address.to_string(), address.to_string());
    (session.authenticated, session.is_limited, session.user) = (true, false, None);
    session.is_own = true;
    let permit = shared.own_connection_permit();
    let (client, arrival, worker) = connect(workers, session, address, permit)?;
    let sent = worker.send(arrival).await;
    sent.map_err(|_| io::Error::other(SHUTTING_DOWN))?;
    Ok(client)
}

/// Lets the HTTP port open connections to the workers.
pub fn serve_http(shared: &Arc<Shared>, workers: &[ArrivalSender]) {
    // Weak, because the node owns this callback.
    let (node, workers) = (Arc::downgrade(shared), workers.to_vec());
    shared.http.open(Box::new(move |caller, permit| {
        let node = node.upgrade();
        let node = node.ok_or_else(|| io::Error::other(SHUTTING_DOWN))?;
        let id = node.clients.next_id();
        let mut session = Session::new(id, caller.from.to_string(), String::new(), true);
        session.speak_as(&caller.user);
        (session.database, session.is_by_http) = (caller.database, true);
        let (client, arrival, worker) = connect(&workers, session, caller.from, permit)?;
        client.set_nonblocking(true)?;
        let sent = worker.try_send(arrival);
        sent.map_err(|_| io::Error::other("the workers are too busy to accept another client"))?;
        Ok(client)
    }));
}
