//! The state of the turn in progress. A turn collects the commands of all ready connections, and
//! ends with one log record. Groups are named by their place.

use ringfort_cluster::Outputs;

use super::rounds::Rounds;
use crate::group::omissions::Arrival;

#[derive(Default)]
pub struct WorkerTurn {
    /// Groups with commands that wait for the end of the turn.
    pub dirty: Vec<usize>,
    pub bytes: usize,
    /// The turn ends early beyond this.
    pub bytes_max: usize,
    /// Groups are applied independently of each other: there are other workers or other nodes.
    pub is_distributed: bool,
    /// Whether a command of the turn may use more memory.
    pub grows: bool,
    /// The turn must not end early, because its commands belong in one record.
    pub is_held: bool,
    /// The caller waits until everything is written.
    pub is_log_awaited: bool,
    /// Replicas that have work after a tick or a message.
    pub ready_replicas: Vec<usize>,
    /// Those that the last turn had no room for. They go first in the next one.
    pub put_off: Vec<usize>,
    pub rounds: Rounds,
    /// The forwarded command that is being run, if its sender keeps it for its own log.
    pub arrival: Option<Arrival>,
    /// A reusable buffer for a replica's outputs.
    pub outputs: Outputs,
    /// Invalidation messages are due soon.
    pub has_pending_invalidations: bool,
}
