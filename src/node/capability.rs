//! What the nodes of 0.6.0 cannot do. [`Old`](ringfort_cluster::Old) says how the entries of earlier releases differ.
//! The node, its control plane and its server compare no semantics versions: they ask for a
//! capability by its name. [Upgrade and rollback](../../docs/rollback.md) lists the version of each release.

use ringfort_cluster::entry::SEMANTICS_VERSION;
use ringfort_cluster::topology;
use ringfort_commands::internal::{self, exclusive};
use ringfort_commands::scripting::supervised;
use ringfort_commands::tally::ScriptReader;
use ringfort_commands::transactions::guards;

/// A message, command or rule that all nodes know from some semantics version on. If it affects how an entry is applied, or is
/// part of the topology, that version is defined by the crate that implements it.
#[derive(Debug, Clone, Copy)]
pub struct Capability(u16);

impl Capability {
    /// For a version that comes with data, such as that of a command.
    pub const fn since(semantics: u16) -> Self {
        Self(semantics)
    }

    /// Whether a cluster, a group or a log entry with this semantics version has it.
    #[inline(always)]
    pub fn is_in(self, semantics: impl Into<u32>) -> bool {
        semantics.into() >= self.0.into()
    }

    /// The first semantics version that has it.
    pub const fn semantics(self) -> u16 {
        self.0
    }

    /// Whether this node has it.
    pub fn is_supported(self) -> bool {
        self.is_in(SEMANTICS_VERSION)
    }

    /// Everything that this node has.
    pub const ALL: Self = Self::since(SEMANTICS_VERSION);

    // Forwarding and reads.

    /// A hash expires with its last field.
    pub const HASHES_EXPIRE: Self = Self::since(12);
    /// A large reply travels as an outline, and its parts are fetched.
    pub const HELD_READS: Self = Self::since(ringfort_commands::held_reads::HELD_READS_SINCE);
    /// What a blocked command takes for a client that is gone is put back.
    pub const PUT_BACKS: Self = Self::since(internal::put_back::PUT_BACK_SINCE);
    /// RF.HASGROUP.
    pub const CHECKED_STREAM_READS: Self =
        Self::since(ringfort_commands::streams::CHECKED_READS_SINCE);
    /// A follower restores the commands that it has forwarded to an entry that comes without them.
    pub const ABRIDGED_ENTRIES: Self = Self::since(12);

    /// Replicas can prove that keys have not changed, for any read. A forwarded command says whether it follows others.
    pub const ORDERED_RUNS: Self = Self::since(internal::staged::RUNS_SINCE);

    // Transactions.

    /// Groups keep each other's parts of a transaction, and redo those that they have lost.
    pub const REDONE_PARTS: Self = Self::since(internal::staged::RUNS_SINCE);
    /// RF.TOMBSTONE.
    pub const TOMBSTONES: Self = Self::since(guards::TOMBSTONES_SINCE);
    /// A transaction's copies can come with their access history, instead of counting as uses.
    pub const UNTOUCHED_COPIES: Self = Self::since(12);
    /// The groups can list a part of their keys for a transaction, for SCAN and RANDOMKEY.
    pub const PARTIAL_LISTINGS: Self = Self::since(exclusive::PARTIAL_LISTINGS_SINCE);
    /// The groups answer a search for the transaction that has locked them.
    pub const SEARCH_IN_TRANSACTIONS: Self = Self::since(12);

    // Scripts.

    /// A script's entry names the databases that are at their quotas.
    pub const SCRIPT_QUOTAS: Self = Self::since(12);
    /// A coordinator knows the reply of a full leader to that command.
    pub const NO_ROOM_REPLIES: Self = Self::since(12);
    /// The verdict of a long script has its effects.
    pub const EFFECTS_IN_VERDICTS: Self = Self::since(12);
    /// Scripts can call commands about the node.
    pub const SCRIPT_ANSWERS: Self = Self::since(supervised::answers::ANSWERS_SINCE);
    /// The node that runs a script reports its reads to a caller that tracks them.
    pub const SCRIPT_READS: Self = Self::since(ScriptReader::SEMANTICS);

    // Settings, ports and notifications.

    /// The ack of a barrier says when its node last published.
    pub const PUBLISH_TIMES: Self = Self::since(12);
    /// Workers confirm on request that they have published the messages of their commits.
    pub const CATCH_UPS: Self = Self::since(12);
    /// RF.PUBLISH.
    pub const MESSAGES_IN_COMMITS: Self =
        Self::since(ringfort_commands::transactions::messages::PUBLISH_SINCE);
    /// The workers that receive a message agree on its place among the others.
    pub const ORDERED_MESSAGES: Self = Self::since(12);
    /// Nodes know which of each other's subscribers came by a replica port.
    pub const REPLICA_PORT_INTERESTS: Self = Self::since(12);
    /// RF.SIZES. Before, INFO counts the keys of the node's own replicas.
    pub const KEYSPACE_SIZES: Self = Self::since(internal::sizes::SIZES_SINCE);
    /// A node tells those that connect to it of a CLIENT PAUSE.
    pub const SHARED_PAUSE: Self = Self::since(12);
    /// A node that was missing from a client's slot map returns as a replica.
    pub const STANDBYS: Self = Self::since(12);
    /// Scripts and flushes can be limited to the slots of a master.
    pub const SLOT_LISTS: Self = Self::since(ringfort_commands::cluster::SlotList::SEMANTICS);
    /// The topology says which nodes with such a port are down.
    pub const MEMCACHED_LIVENESS: Self = Self::since(12);
    /// Users who may read all keys can read each other's search cursors.
    pub const SHARED_CURSORS: Self = Self::since(12);

    // The control plane.

    /// Nodes refuse the writes of other clients during a live import.
    pub const READ_ONLY_IMPORTS: Self = Self::since(12);
    /// A node acts on users and functions only under a lease.
    pub const METADATA_LEASES: Self = Self::since(topology::METADATA_LEASES_SINCE);
    /// Members prove the cluster key, so a password can close the peer port to others.
    pub const CLUSTER_KEY: Self = Self::since(12);
    /// A delayed flush has a number, by which groups apply it once.
    pub const NUMBERED_FLUSHES: Self = Self::since(ringfort_commands::items::FLUSH_ONCE_SINCE);
}
