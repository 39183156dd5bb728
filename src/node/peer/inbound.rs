//! A worker's incoming connections, one per remote worker and channel. A new one closes the old
//! one.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use ringfort_cluster::NodeId;

use super::connection::PeerConnection;
use super::frame::{FrameError, FrameReader};
use super::{Channel, PeerHandler, PeerWorker};

/// Every entry has been reported to the handler as up.
#[derive(Default)]
pub(super) struct Inbound(RefCell<HashMap<(PeerWorker, Channel), Rc<PeerConnection>>>);

impl Inbound {
    /// Registers `connection`. Nothing from an older one is delivered after this.
    pub fn insert(
        &self,
        from: PeerWorker,
        channel: Channel,
        connection: &Rc<PeerConnection>,
        sink: &dyn PeerHandler,
    ) {
        let key = (from, channel);
        let old = self.0.borrow_mut().insert(key, connection.clone());
        if let Some(old) = old {
            tracing::info!(node = %from.node, ?channel, "peer reconnected; closing its old link");
            old.end("replaced by a new connection");
            sink.incoming_down(from, channel);
        }
        sink.incoming_up(from, channel);
    }

    /// Unregisters a closed connection, unless it was replaced and so already reported.
    pub fn remove(
        &self,
        from: PeerWorker,
        channel: Channel,
        connection: &Rc<PeerConnection>,
        sink: &dyn PeerHandler,
    ) {
        let key = (from, channel);
        let is_this = |held: &Rc<PeerConnection>| Rc::ptr_eq(held, connection);
        if self.0.borrow().get(&key).is_some_and(is_this) {
            self.0.borrow_mut().remove(&key);
            sink.incoming_down(from, channel);
        }
    }

    /// The nodes with a connection on which a ping is overdue.
    pub fn quiet_nodes(&self) -> BTreeSet<NodeId> {
        let table = self.0.borrow();
        let quiet = table.iter().filter(|(_, it)| it.is_quiet());
        quiet.map(|((from, _), _)| from.node).collect()
    }

    /// The connection from `from`, if this side may send on it too.
    pub fn lendable(&self, from: PeerWorker, channel: Channel) -> Option<Rc<PeerConnection>> {
        let table = self.0.borrow();
        let connection = table.get(&(from, channel))?;
        connection.is_lendable().then(|| connection.clone())
    }
}

/// Delivers the frames of one read.
pub(super) fn hand_over(
    reader: &mut FrameReader,
    from: PeerWorker,
    channel: Channel,
    sink: &dyn PeerHandler,
) -> Result<(), FrameError> {
    let mut any = false;
    let end = loop {
        let next = match reader.next() {
            Ok(Some(frame)) if channel == Channel::Raft => reader.reassembly.take(frame).map(Some),
            other => other,
        };
        match next {
            Ok(Some(frame)) if frame.is_empty() => {} // A ping or a fragment.
            Ok(Some(frame)) => {
                any = true;
                let bytes = frame.len();
                if !sink.frame(from, channel, frame) {
                    break Err(FrameError::Unreadable { bytes });
                }
            }
            Ok(None) => break Ok(()),
            Err(error) => break Err(error),
        }
    };
    if any {
        sink.end_of_batch();
    }
    end
}
