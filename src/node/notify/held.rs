//! Messages that arrive while the node lacks its metadata lease, as after a stall. Their subscribers may have lost the right to
//! them, so they wait until the node knows.

use std::sync::Arc;

use super::gaps::Gap;
use super::{disconnect_subscribers, NotifyHost};
use crate::reply::io::Published;

/// Beyond this, they are dropped and all subscribers are disconnected.
const HELD_BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
pub(crate) struct HeldMessages {
    messages: Vec<Arc<Published>>,
    /// Includes the dropped ones.
    bytes: usize,
}

impl HeldMessages {
    pub(super) fn push(&mut self, published: Arc<Published>) {
        self.bytes = self.bytes.saturating_add(published.cost());
        match self.bytes <= HELD_BYTES_MAX {
            true => self.messages.push(published),
            false => self.messages = Vec::new(),
        }
    }
}

/// The node has lost its lease, or has regained it and applied the current users.
#[cold]
pub(crate) fn follow_lease(worker: &mut impl NotifyHost, has_lease: bool) {
    let (notifier, links) = worker.notifier();
    let next = (!has_lease).then(HeldMessages::default);
    let Some(held) = std::mem::replace(&mut notifier.held, next) else {
        return;
    };
    links.cx.flush_wanted = true;
    (held.messages.into_iter()).for_each(|it| notifier.deliver(links.cx, it));
    if held.bytes > HELD_BYTES_MAX {
        disconnect_subscribers(worker, &Gap::All);
    }
}
