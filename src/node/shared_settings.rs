//! CONFIG SET of settings that all nodes have alike. They are kept in the topology, so they come to every node with it ([`TopologyCell::offer`]) and outlive
//! restarts.
//!
//! [`TopologyCell::offer`]: super::topology::TopologyCell::offer

use ringfort_cluster::meta::{MetaCommand, ShelfName};
use ringfort_cluster::topology::Topology;

pub use ringfort_commands::new_password;
use ringfort_commands::set_here;
use ringfort_protocol::{OwnedArgs, Proto, Reply};
use ringfort_settings::{find, Named};

use super::io::Callback;
use super::told::is_told;
use super::worker::Worker;

/// Nodes that know no newer semantics are not to be asked, and scripts have one bound there whatever is set.
const SINCE: u32 = 2;

/// Why they cannot be changed yet, if so.
pub fn not_yet(topology: &Topology) -> Option<&'static str> {
    let is_early = topology.semantics < SINCE;
    is_early.then_some("ERR CONFIG SET of what holds for the whole cluster has to wait until all of its nodes run this version")
}

/// Has the cluster keep the value of a setting, or what a node tells; none where it is neither.
pub fn keep(named: &Named) -> Option<MetaCommand> {
    let (name, value) = named;
    let name = match is_told(named) {
        true => name,
        false => find(name).filter(|row| row.is_shared())?.name,
    };
    Some(MetaCommand::SetItem {
        shelf: ShelfName::Settings,
        name: name.into(),
        value: Some(value.clone().into_bytes()),
    })
}

impl Worker {
    /// Carries out a CONFIG SET on this node. `done` gets the reply when all know what has to be known.
    pub fn change_settings(&mut self, args: &OwnedArgs, done: Callback) {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Proto::Resp2);
        match set_here(&self.shared.settings, &args.as_args()) {
            Ok(()) => reply.ok(),
            Err(error) => error.write(&mut reply),
        }
        let must_know = self.spread_changed_settings();
        let target = self.io.call_back(done);
        match must_know {
            true => self.answer_when_known(target, out),
            false => self.io.complete(target, &out),
        }
    }
}
