//! The second step of WATCH: gives the keys that it has found missing a tombstone (docs/design/transactions.md, "Key versions").

use ringfort_cluster::slot_of;
use ringfort_commands::transactions::guards::{lacks_tombstone, TOMBSTONE};
use ringfort_commands::Session;
use ringfort_protocol::replies::strings;
use ringfort_protocol::{OwnedArgs, Proto, Reply};

use super::Worker;
use crate::capability::Capability;
use crate::clients::OpenConn;
use crate::request::invocation::ClientCall;

/// The command that a WATCH needs after it has fetched the states of its keys.
pub struct TombstoneRequest(OwnedArgs);

impl Worker {
    /// `None` if no key needs one. `states` is the reply to RF.STATE.
    pub fn tombstone_request(session: &Session, states: &[u8]) -> Option<TombstoneRequest> {
        let keys = session.watched.as_ref()?.unseen().zip(strings(states)?);
        let mut keys = keys.filter(|it| lacks_tombstone(it.1)).peekable();
        keys.peek()?;
        let mut args = OwnedArgs::new([TOMBSTONE]);
        keys.for_each(|(key, _)| args.extend([key, &slot_of(key).0.to_le_bytes()]));
        Some(TombstoneRequest(args))
    }
}

impl TombstoneRequest {
    pub fn send(&self, worker: &mut Worker, session: &Session, conn: &OpenConn) {
        if worker.cx.has(Capability::TOMBSTONES) {
            worker.run_now(&ClientCall::of(session, conn, self.0.as_args()));
        }
    }

    /// `states` with those of its `reply`. `None` if it has failed, as on a full disk: the first states miss no change either.
    pub fn merge(&self, states: &[u8], reply: &[u8]) -> Option<Vec<u8>> {
        let (states, mut later) = (strings(states)?, strings(reply)?.into_iter());
        let mut out = Vec::new();
        let mut merged = Reply::new(&mut out, Proto::Resp2);
        merged.array(states.len());
        for state in states {
            merged.bulk(if lacks_tombstone(state) {
                later.next()?
            } else {
                state
            });
        }
        Some(out)
    }
}
