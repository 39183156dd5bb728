//! The limit of open files and how it is divided. The log, snapshots and peer links come first,
//! because a node that cannot open its log must stop. Clients of all ports get the rest.

use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rustix::process::{getrlimit, setrlimit, Resource, Rlimit};

/// Files that every process needs: standard streams, listeners, the data directory.
const OF_PROCESS: u64 = 24;
/// The minimum number of other nodes for which files are reserved.
const OTHERS_MIN: u64 = 2;
/// Files that a worker may need at once: log segments, snapshots being written, sent and received,
/// its runtime's descriptors and its io_uring.
const OF_WORKER: u64 = 16;
/// Files that a worker needs for each other node: a connection of each kind, and its replacement.
const OF_LINKS: u64 = 4;
/// The standing connections with each other node: for RPCs and for probes, in both directions.
const OF_POOL: u64 = 4;

/// The reason given to an HTTP client when clients have used up their files.
pub const NO_FILES_LEFT: &str =
    "max number of clients reached: try again, or raise the limit of open files";

/// Files reserved for the node itself.
static KEPT: AtomicU64 = AtomicU64::new(0);

/// Raises the limit of open files to the maximum. Returns how many clients fit beside the reserve
/// of a node with `threads` workers.
pub fn room_for_clients(threads: usize) -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::debug!("the limit of open files stays as it is: {error}");
    }
    let own = OF_PROCESS + (OF_WORKER + OF_LINKS * OTHERS_MIN) * threads as u64;
    limit_now().saturating_sub(own + reserved_for_http())
}

/// Files that only probes and operators may use, so that they get through when clients have taken
/// all others.
pub fn reserved_for_http() -> u64 {
    reserved_of(limit_now())
}

fn reserved_of(limit: u64) -> u64 {
    (limit / 32).clamp(8, 256)
}

/// Reserves files for a node with `threads` workers and `others` peers.
pub fn keep_back(threads: usize, others: usize) {
    let threads = threads as u64;
    let of_workers = threads * OF_WORKER / 2;
    KEPT.store(
        of_workers + (threads * OF_LINKS + OF_POOL) * others as u64,
        Relaxed,
    );
}

/// Whether a newly accepted connection leaves enough files for the node and for probes. The system
/// assigns the lowest free descriptor, so its number tells how many are open.
pub fn leaves_enough(accepted: &impl AsRawFd) -> bool {
    let number = u64::try_from(accepted.as_raw_fd()).unwrap_or(0);
    let limit = limit_now();
    number + KEPT.load(Relaxed) + reserved_of(limit) < limit
}

/// How many files this process may have open.
pub fn limit_now() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
