//! A node's workers, groups and subsystems. Client sockets belong to the server crate.
//! docs/architecture.md lists the folders in the order of their dependencies.

/// Whether the simulator has switched on the deliberate bug of this name, to show that it finds it
/// (`tests/simulation/bugs.rs`). The constant `false` without the `testing` feature.
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::os::is_planted(stringify!($bug))
    };
}

pub mod auth;
mod batched_reads;
pub mod blocking;
pub mod capability;
pub mod changefeed;
pub mod clients;
mod context;
pub mod dispatch;
pub mod forward;
pub mod group;
pub mod handle;
pub mod health;
mod host;
pub mod membership;
pub mod memory;
pub mod metrics;
pub mod multikey;
pub mod notify;
pub mod offload;
pub mod os;
pub mod peer;
pub mod raft;
pub mod recovery;
pub mod reply;
pub mod request;
pub mod scripting;
pub mod search;
mod shared;
pub mod snapshot;
pub mod state;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod tls;
pub mod txn;
mod worker;

use std::sync::Arc;

use ringfort_cluster::entry::SEMANTICS_FIRST;
use ringfort_cluster::topology::Topology;
use ringfort_settings::{Durability, LiveView, Settings};

pub use clients::{Client, ConnectionPermit, OpenConn};
pub use context::{Context, Dispatcher};
pub use dispatch::shared_reads::{ReadingThread, Requester};
pub use forward::unblock::UnblockReason;
pub use handle::NodeHandle;
pub use membership::topology::{described_node, peers_of, removal};
pub use multikey::slots::{ask_position, has_reached, SlotCounts, SlotQuery, SlotWalk};
pub use os::background::STACK_BYTES;
pub use os::clock::{measure_wall_clock, monotonic_clock, steady_clock, wall_clock, wall_clock_us};
pub use os::process::stop_the_process;
pub use recovery::StartError;
pub use reply::io::{Forwarded, PendingIo, ReplyBuffers, Slice};
pub use request::invocation::Invocation;
pub use request::reader::{PreparedCommand, RequestReader};
pub use request::target::{ConnKey, Waiter};
pub use request::{ParsedRequest, PartStop, PipelinePart, PIPELINE_PART_MAX};
pub use shared::Shared;
pub use txn::multi::take_states;
pub use worker::local::{on_all_workers, Local};
pub use worker::node_commands::GroupSizes;
pub use worker::shared_worker::{SharedWorker, WorkerGuard};
pub use worker::staged_writes::ThreadTurn;
pub use worker::usage::{node_usage, reserve_room, WorkerUsage};
pub use worker::{forward as forward_link, Worker};

pub use ringfort_api as api;

// What the server needs from the commands crate, so that it depends on this crate only.
pub use ringfort_commands::scripting::flushes::take_notes;
pub use ringfort_commands::scripting::keep_script;
pub use ringfort_commands::transactions::migration::DumpedKey;
pub use ringfort_commands::transactions::pauses::{OwnMessages, View};
pub use ringfort_commands::transactions::searches::SearchView;
pub use ringfort_commands::transactions::{
    Aside, AsideReplies, AsideTask, PausedFor, QueuedLogin, Steps,
};
pub use ringfort_commands::{
    held_reads, items, login_in, registry, Acknowledged, ClusterClientCall, CommandError,
    LoginRefusal, MigrateOrder, Pending, PsyncRequest, ReplyMode, Session, Shutdown, Tracking,
};
pub use ringfort_store::rdb::{for_older_redis, without_flags};

use membership::group_numbers::NO_GROUP;
use metrics::slowlog::Slow;
use recovery::{Directory, NodeStorage};
use reply::io::ReplyRouter;
use request::locations::GroupLocations;
use snapshot::writer::WorkerSnapshots;

/// The most outstanding commands per connection. Beyond this, the connection is not read.
pub const PIPELINE_MAX: usize = 16_384;

/// A node whose data is loaded and whose workers are ready to be started on their threads.
pub struct LoadedNode {
    pub shared: Arc<Shared>,
    disk: Option<NodeStorage>,
    /// The directory lock, if there is no `disk` to hold it.
    _lock: Option<ringfort_durability::DiskLock>,
    parts: Vec<WorkerParts>,
}

impl LoadedNode {
    /// Recovers the node's data, and reports progress through `shared`. `known` is the newest
    /// topology that the node has. Fails if the data is corrupt or does not fit the settings.
    pub fn load(
        shared: Arc<Shared>,
        directory: Directory,
        known: &Topology,
    ) -> Result<Self, StartError> {
        let settings = shared.settings.clone();
        let startup = settings.startup().clone();
        // Older nodes may come to lead the new groups.
        let limits = worker::cycle::limits(&settings.live()).known_under(SEMANTICS_FIRST);
        let loaded = recovery::load(directory, &startup, known, limits)?;
        shared.set_node_id(loaded.node_id);
        shared.set_cluster_state(loaded.state.clone());
        shared.topology.set_doubts(membership::topology::Doubts {
            lost: loaded.lost.clone(),
            suspect: loaded.suspect.clone(),
        });
        shared
            .keys_loaded
            .store(loaded.keys, std::sync::atomic::Ordering::Relaxed);
        let nobody = Default::default();
        let view = membership::view::of_topology(
            known,
            loaded.node_id,
            &nobody,
            &nobody,
            &membership::standbys::published(known),
        );
        shared.view.publish(view);
        let workers = startup.workers as u16;
        let maps = (known.group_map().zip(known.next_group_map()))
            .ok_or_else(|| StartError("the stored topology has no shards".into()))?;
        for (group, present) in loaded.groups.iter().zip(&loaded.snapshots) {
            shared.snapshots.set_size(group.id, *present);
        }
        for group in &loaded.groups {
            shared.backups.add_group(group.stored.file_id);
            // Before any worker serves, because the other workers read this.
            shared.leadership.set_alone(group.id, group.decides_alone());
            shared
                .leadership
                .set_holds(group.id, group.standing.is_held);
            shared
                .snapshots
                .set_covered(group.id, group.stored.snapshot_index);
        }
        let mut by_worker: Vec<Vec<group::GroupReplica>> =
            (0..workers).map(|_| Vec::new()).collect();
        let locations = GroupLocations::new(&maps.1, 0, workers);
        for group in loaded.groups {
            by_worker[usize::from(locations.of(group.id).worker)].push(group);
        }
        let mut parts: Vec<WorkerParts> = Vec::new();
        for (number, mut groups) in by_worker.into_iter().enumerate() {
            groups.shrink_to_fit();
            let number = number as u16;
            let wal = match &loaded.disk {
                Some(disk) => {
                    Some(disk.open_wal(number, &groups.iter().collect::<Vec<_>>(), &startup)?)
                }
                None => None,
            };
            // A worker takes the hash seed, the databases and the semantics version from its first place.
            if groups.is_empty() {
                groups = vec![worker::places::empty_like(
                    &parts[0].groups[0],
                    NO_GROUP,
                    &maps.1,
                )];
                shared.backups.add_group(groups[0].stored.file_id);
            }
            let snapshots = WorkerSnapshots::on(loaded.disk.as_ref(), workers);
            let stats = shared.stats.workers()[usize::from(number)].clone();
            let io = ReplyRouter::new(
                number,
                workers,
                stats,
                Slow::new(shared.slow_logs.clone(), &shared.settings),
                shared.held_reads.clone(),
            );
            let live = LiveView::new(settings.clone());
            parts.push(WorkerParts {
                number,
                workers,
                maps: maps.clone(),
                groups,
                io,
                shared: shared.clone(),
                live,
                wal,
                sync_always: startup.durability == Durability::Always,
                snapshots,
                seed: recovery::random_seed()?,
            });
        }
        // Only once the logs exist: from now on, a founder without a log has lost it.
        let kept = loaded.state.keep_topology(known);
        kept.map_err(|error| StartError(error.to_string()))?;
        Ok(Self {
            shared,
            disk: loaded.disk,
            _lock: loaded.lock,
            parts,
        })
    }

    /// The inputs of [`Worker::start`], one for each worker's thread.
    pub fn take_parts(&mut self) -> Vec<WorkerParts> {
        std::mem::take(&mut self.parts)
    }

    /// Stops as if the process had crashed.
    pub fn kill(self) {
        if let Some(disk) = self.disk {
            disk.end();
        }
    }

    /// Writes the marker of a clean shutdown. All workers must have stopped.
    pub fn close(self) {
        // With the marker, recovery would take a log without its final record for a corrupt one.
        if self.shared.lifecycle.write_error().is_some() {
            return self.kill();
        }
        let Some(disk) = self.disk else { return };
        if let Err(error) = disk.mark_clean() {
            tracing::error!(%error, "cannot record the clean shutdown");
        }
        disk.end();
    }
}

pub use worker::WorkerParts;

pub fn settings(shared: &Shared) -> &Settings {
    &shared.settings
}
