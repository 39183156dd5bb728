//! Moves an idle connection to another thread of its worker. Its slot and registry entry do not
//! change.

use std::os::fd::{AsFd, AsRawFd};
use std::rc::Rc;

use tokio::net::TcpStream;

use super::opening::spawn;
use super::tls::TlsLayer;
use super::{ClientThread, Connection, Handle, Registration};
use crate::arrival::{Arrival, MovedClient};

impl Connection {
    /// Whether the connection is idle: no partial request, unsent reply or waiting command.
    pub(super) fn may_move(&self) -> bool {
        let handle = &self.handle;
        self.has_no_input()
            && self.wait.is_none()
            && !self.is_barred
            && !handle.is_closing.get()
            && !handle.is_broken.get()
            && !handle.is_blocked.get()
            && !handle.holds_requests()
            && self.session.is_simple()
            && self.session.watched.is_none()
            && self.session.pending.is_none()
            && self.outstanding() == (0, 0)
    }

    /// Returns the connection if it cannot move now.
    pub(super) fn move_to(mut self: Box<Self>, thread: usize) -> Option<Box<Self>> {
        let there = self.local.siblings[thread].clone();
        let Ok(place) = there.try_reserve() else {
            return Some(self);
        };
        let socket = self.handle.socket().as_fd().try_clone_to_owned();
        let (client, conn) = (self.handle.client.clone(), self.handle.conn);
        let known = self.local.conns.borrow_mut()[conn.place as usize].take();
        drop(known);
        let (Ok(socket), Some(handle)) = (socket, Rc::get_mut(&mut self.handle)) else {
            self.local.conns.borrow_mut()[conn.place as usize] = Some(self.handle.clone());
            return Some(self);
        };
        handle.leave_socket();
        let tls = handle.tls.take().map(TlsLayer::into_inner);
        client.set_fd(socket.as_raw_fd());
        let Connection {
            conn,
            session,
            permit,
            handle,
            read,
            ..
        } = *self;
        let conn = conn.release();
        // Deregister the socket here before the other thread registers it.
        drop((handle, read));
        place.send(Arrival::Moved(Box::new(MovedClient {
            stream: socket.into(),
            tls,
            session,
            client,
            conn,
            permit,
        })));
        None
    }
}

/// Takes over a connection from another thread.
pub fn take_moved(local: &Rc<ClientThread>, moved: MovedClient) {
    let MovedClient {
        stream,
        tls,
        session,
        client,
        conn,
        permit,
    } = moved;
    let conn = Registration::new(local, session.id, conn);
    let stream = match TcpStream::from_std(stream) {
        Ok(stream) => stream,
        Err(error) => {
            tracing::warn!(%error, "cannot move a connection to another thread; closing it");
            return;
        }
    };
    local.worker.lock().cx.io.assign(&conn, local.thread as u16);
    let (read, write) = stream.into_split();
    let handle = Rc::new(Handle::new(
        conn.key(),
        session.is_items,
        write,
        tls.map(TlsLayer::new),
        client,
        &local.shared.overhead.clients,
    ));
    if handle.client.is_closing() {
        // CLIENT KILL hit it in transit.
        handle.close();
    }
    spawn(local, conn, handle, read, session, permit, &[]);
    local.want_turn();
}

#[cfg(test)]
mod tests;
