//! The sans-IO core of ringfort: no sockets, files, clocks, threads or randomness of its own.

pub mod assignments;
mod by_group;
pub mod codec;
pub mod control_codec;
mod crc16;
pub mod entry;
pub mod group_map;
pub mod heal;
pub mod meta;
pub mod node_id;
mod observed;
mod old;
pub mod recover;
pub mod replica;
#[cfg(any(test, feature = "testing"))]
pub mod sim;
pub mod slot;
pub mod slot_set;
pub mod suspects;
pub mod timers;
pub mod topology;
pub mod types;
pub mod wide;

pub use by_group::ByGroup;
pub use entry::{Batch, BatchBuilder, EntryError, Stamp};
pub use group_map::{GroupMap, Regroup};
pub use meta::{MetaCommand, MetaError, MetaReply};
pub use node_id::NodeId;
pub use observed::ObservedClock;
pub use old::Old;
pub use replica::{
    Config, HardState, LogEntry, Membership, MembershipChange, Outputs, ProposeError, Replica,
    Restored,
};
pub use slot::{slot_of, ShardMap, Split, SLOTS};
pub use slot_set::SlotSet;
pub use topology::Topology;
pub use types::{
    Epoch, GroupId, GroupNumber, Index, MapVersion, Monotonic, ReplicaId, ShardId, Slot, Term,
};
