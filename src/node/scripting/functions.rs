//! The cluster's function libraries. They are stored in the topology, so they reach every node and
//! survive restarts. This module caches them, and turns changes into commands for the meta group.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringfort_cluster::meta::{MetaCommand, MetadataKey};
use ringfort_cluster::topology::{MetadataMap, Topology};

use ringfort_commands::scripting::{Functions, LibraryChange};
use ringfort_protocol::{OwnedArgs, Proto, Reply};

use crate::membership::topology::TopologyCell;
use crate::membership::versioned::{Versioned, VersionedReader};

/// The functions of a topology.
#[derive(Default)]
pub struct ClusterFunctions {
    topology: Arc<Topology>,
    pub functions: Arc<Functions>,
}

fn functions_of(topology: &Topology) -> Functions {
    functions_in(&topology.functions)
}

/// The code of each library in a topology.
pub fn codes_in(topology: &Topology) -> Vec<Vec<u8>> {
    let functions = functions_of(topology);
    functions.codes().map(<[u8]>::to_vec).collect()
}

fn functions_in(libraries: &MetadataMap) -> Functions {
    let items = libraries.iter();
    Functions::new(items.map(|(name, bytes)| (&**name, &**bytes)))
}

impl Versioned<ClusterFunctions> {
    /// The functions of the newest topology.
    pub fn newest(&self, topology: &TopologyCell) -> Arc<ClusterFunctions> {
        self.derived(topology.epoch().0, |old| {
            let topology = topology.current();
            // Most topology changes leave the functions as they are.
            let functions = match topology.functions == old.topology.functions {
                true => old.functions.clone(),
                false => Arc::new(functions_of(&topology)),
            };
            Arc::new(ClusterFunctions {
                topology,
                functions,
            })
        })
    }
}

/// The libraries as this node's clients know them: those at startup, plus their own changes.
/// Cluster-aware clients send each change to every master, which here is every node, although the
/// first node has already applied it.
#[derive(Default)]
pub struct KnownToClients(Mutex<MetadataMap>);

impl KnownToClients {
    /// Records the libraries at the time when clients are admitted.
    pub fn begin(&self, topology: &Topology) {
        *self.lock() = topology.functions.clone();
    }

    /// Records a change that a client of this node has made.
    pub fn changed(&self, topology: &Topology, args: &OwnedArgs) {
        let mut known = self.lock();
        // Replaying it on the known libraries shows which ones it affects.
        if let Ok(LibraryChange { items, .. }) = functions_in(&known).change(&args.as_args()) {
            learn(&mut known, topology, items);
        }
    }

    /// The success reply for a refused change that was already made through another node: applied
    /// to the known libraries, it yields the current ones. This succeeds once.
    pub fn repeats(&self, topology: &Topology, args: &OwnedArgs) -> Option<Vec<u8>> {
        let mut known = self.lock();
        let LibraryChange { items, reply, .. } =
            functions_in(&known).change(&args.as_args()).ok()?;
        let is_there = |(name, code): &(String, Option<Vec<u8>>)| {
            topology.functions.get(name) == code.as_ref()
        };
        if items.is_empty() || !items.iter().all(is_there) {
            return None;
        }
        learn(&mut known, topology, items);
        Some(reply)
    }

    fn lock(&self) -> MutexGuard<'_, MetadataMap> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn learn(known: &mut MetadataMap, topology: &Topology, items: Vec<(String, Option<Vec<u8>>)>) {
    for (name, _) in items {
        match topology.functions.get(&name) {
            Some(code) => drop(known.insert(name, code.clone())),
            None => drop(known.remove(&name)),
        }
    }
}

/// A per-thread cache, read on every FCALL.
#[derive(Default)]
pub struct FunctionsReader(RefCell<VersionedReader<ClusterFunctions>>);

impl FunctionsReader {
    /// The functions of the newest topology. Costs one load if that is unchanged.
    pub fn current(
        &self,
        functions: &Versioned<ClusterFunctions>,
        cell: &TopologyCell,
    ) -> Arc<Functions> {
        let mut reader = self.0.borrow_mut();
        let newest = reader.at(cell.epoch().0, || functions.newest(cell));
        newest.functions.clone()
    }
}

/// Evaluates FUNCTION LOAD, DELETE, FLUSH or RESTORE. Returns the command for the meta group, if
/// anything changes, and the reply to send afterwards. Runs library code, so it may be slow.
pub fn change(topology: &Topology, args: &OwnedArgs) -> (Option<MetaCommand>, Vec<u8>) {
    let LibraryChange { items, reply } = match functions_of(topology).change(&args.as_args()) {
        Ok(change) => change,
        Err(error) => {
            let mut reply = Vec::new();
            error.write(&mut Reply::new(&mut reply, Proto::Resp2));
            return (None, reply);
        }
    };
    let changes = !items.is_empty();
    let command = MetaCommand::SetItems {
        map: MetadataKey::Functions,
        based_on: topology.epoch,
        items,
    };
    (changes.then_some(command), reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODE: &str = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";

    /// Applies a change as the cluster does, and returns whether it was refused.
    fn is_refused(topology: &mut Topology, args: &OwnedArgs) -> bool {
        let (command, reply) = change(topology, args);
        if let Some(MetaCommand::SetItems { items, .. }) = command {
            for (name, code) in items {
                match code {
                    Some(code) => drop(topology.functions.insert(name, code)),
                    None => drop(topology.functions.remove(&name)),
                }
            }
        }
        reply.starts_with(b"-")
    }

    /// Regression: redis-py's cluster client and Jedis send FUNCTION LOAD to every master. It
    /// failed on the second node, because the first had loaded the library for the whole cluster.
    #[test]
    fn a_change_that_another_node_has_made_succeeds_once_here() {
        let mut topology = Topology::default();
        let (load, delete) = (["FUNCTION", "LOAD", CODE], ["FUNCTION", "DELETE", "lib"]);
        let [load, delete] = [load, delete].map(OwnedArgs::new);
        let (first, second) = (KnownToClients::default(), KnownToClients::default());
        first.begin(&topology);
        second.begin(&topology);
        for (args, reply) in [(load, "$3\r\nlib\r\n"), (delete, "+OK\r\n")] {
            assert!(!is_refused(&mut topology, &args));
            first.changed(&topology, &args);
            assert!(is_refused(&mut topology, &args));
            assert_eq!(
                second.repeats(&topology, &args).as_deref(),
                Some(reply.as_bytes())
            );
            assert_eq!(
                second.repeats(&topology, &args),
                None,
                "asked twice of one node"
            );
            assert_eq!(
                first.repeats(&topology, &args),
                None,
                "it made the change itself"
            );
        }
    }

    #[test]
    fn another_change_of_the_same_library_is_no_repetition() {
        let mut topology = Topology::default();
        let known = KnownToClients::default();
        known.begin(&topology);
        is_refused(&mut topology, &OwnedArgs::new(["FUNCTION", "LOAD", CODE]));
        let other = CODE.replace("return 1", "return 2");
        let other = OwnedArgs::new(["FUNCTION", "LOAD", &other]);
        assert_eq!(known.repeats(&topology, &other), None);
        let missing = OwnedArgs::new(["FUNCTION", "DELETE", "nothing"]);
        assert_eq!(known.repeats(&topology, &missing), None);
    }
}
