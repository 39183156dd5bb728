//! A connection's entries in its worker, its thread and the client registry. They are removed
//! however the connection's task ends.

use std::ops::Deref;
use std::rc::Rc;

use ringfort_node::os::region::free;
use ringfort_node::OpenConn;

use super::ClientThread;

/// Dereferences to the proof that the connection is open.
pub(super) struct Registration {
    local: Rc<ClientThread>,
    client_id: u64,
    /// `None` only while the registration is being dropped.
    conn: Option<OpenConn>,
}

impl Registration {
    /// Counts the connection as one of this thread.
    pub fn new(local: &Rc<ClientThread>, client_id: u64, conn: OpenConn) -> Self {
        local.stats().connected_clients.add(1);
        Self {
            local: local.clone(),
            client_id,
            conn: Some(conn),
        }
    }

    /// Leaves the connection open, for another thread.
    pub fn release(mut self) -> OpenConn {
        self.conn.take().expect("it is not dropped yet")
    }
}

impl Deref for Registration {
    type Target = OpenConn;

    #[inline(always)]
    fn deref(&self) -> &OpenConn {
        self.conn.as_ref().expect("it is not dropped yet")
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let local = &self.local;
        if let Some(conn) = self.conn.take() {
            if let Some(place) = local.conns.borrow_mut().get_mut(conn.key().place as usize) {
                *place = None;
            }
            local.shared.clients.remove(self.client_id);
            let mut worker = local.worker.lock();
            ringfort_node::notify::on_disconnect(&mut *worker, self.client_id);
            ringfort_node::blocking::on_disconnect(&mut *worker, conn.key());
            if worker.cx.flush_wanted {
                local.want_turn();
            }
            let outbox = worker.cx.io.close(conn);
            let unsent = outbox.unsent_bytes();
            free(outbox, unsent);
        }
        local.stats().connected_clients.sub(1);
    }
}
