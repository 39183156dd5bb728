//! Connects [`crate::memory`] to the worker.

use ringfort_cluster::GroupId;
use ringfort_protocol::OwnedArgs;

use super::Worker;
use crate::context::Context;
use crate::forward::peer_outbox::PeerOutbox;
use crate::memory::eviction::driver::MemoryHost;
use crate::memory::eviction::Evictor;
use crate::request::target::ReplyTo;

impl MemoryHost for Worker {
    #[inline]
    fn eviction_parts(&mut self) -> (&mut Evictor, &mut Context, Option<&mut PeerOutbox>) {
        (&mut self.evictor, &mut self.cx, self.peers.as_mut())
    }

    fn propose_eviction(&mut self, args: &OwnedArgs, database: u16, group: GroupId) {
        self.propose_for(args, database, group, ReplyTo::EVICTION);
    }
}
