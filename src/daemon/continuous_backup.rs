//! `backup-log`: the meta leader keeps a continuous backup of the cluster, as `ringfort backup
//! --follow` does from outside. After a failover the next leader resumes where the backup ends.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;
use std::thread::{self, sleep};
use std::time::Duration;

use ringfort_backup::{
    back_up, private, step_back, timestamp_text, BackupEvent, BackupOptions, ClusterNodes, Follow,
};
use ringfort_cluster::topology::META_GROUP;
use ringfort_control_plane::send_feed_request;
use ringfort_node::changefeed::backups::BackupLogState;
use ringfort_node::{wall_clock, Shared};
use ringfort_object_store as object_store;
use ringfort_settings::BackupLogSettings;

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// In the data directory, for snapshots in transit.
const SCRATCH: &str = "backup-log";

/// Starts the backup thread if `backup-log` is set. It ends with the process.
pub fn start(shared: &Arc<Shared>) -> std::io::Result<()> {
    let Some(settings) = shared.settings.startup().backup_log.clone() else {
        return Ok(());
    };
    let (shared, thread) = (
        shared.clone(),
        thread::Builder::new().name("backup-log".into()),
    );
    thread.spawn(move || run(&shared, &settings)).map(drop)
}

fn run(shared: &Arc<Shared>, settings: &BackupLogSettings) {
    step_back();
    let mut logged = None;
    loop {
        if !is_responsible(shared) {
            shared.backups.update_log_state(|state| *state = None);
            sleep(LEADER_POLL_INTERVAL);
            continue;
        }
        shared.backups.update_log_state(|state| {
            state.get_or_insert_with(|| BackupLogState {
                place: settings.place.clone(),
                began_ms: wall_clock().0,
                ..BackupLogState::default()
            });
        });
        let Err(error) = back_up_while_leader(shared, settings) else {
            continue;
        };
        if logged.as_ref() != Some(&error) {
            tracing::warn!(destination = settings.place, %error, "continuous backup failed; retrying");
        }
        update_state(shared, |state| state.trouble = Some(error.clone()));
        logged = Some(error);
        sleep(RETRY_INTERVAL);
    }
}

fn is_responsible(shared: &Shared) -> bool {
    shared.leadership.leads(META_GROUP) && shared.lifecycle.shutdown_requested().is_none()
}

fn update_state(shared: &Shared, change: impl FnOnce(&mut BackupLogState)) {
    shared
        .backups
        .update_log_state(|state| state.as_mut().map_or((), change));
}

fn back_up_while_leader(shared: &Arc<Shared>, settings: &BackupLogSettings) -> Result<(), String> {
    let store = object_store::open(Path::new(&settings.place))?;
    let scratch = shared.settings.startup().dir.join(SCRATCH);
    // A killed process may have left it behind.
    let _ = std::fs::remove_dir_all(&scratch);
    private::create_directory(&scratch)
        .map_err(|error| format!("{}: {error}", scratch.display()))?;
    let (every, keep) = (settings.every, settings.keep);
    let options = BackupOptions {
        follow: Some(Follow { every, keep }),
        scratch: Some(scratch),
        allows_stale: false,
    };
    let (stop, has_ended) = (Arc::new(AtomicBool::new(false)), AtomicBool::new(false));
    let nodes = ClusterNodes::new(shared.clone(), send_feed_request, Some(stop.clone()));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !has_ended.load(Relaxed) {
                stop.fetch_or(!is_responsible(shared), Relaxed);
                sleep(LEADER_POLL_INTERVAL);
            }
        });
        let result = back_up(&nodes, &*store, &options, &stop, &mut |event| match event {
            BackupEvent::Done(report) => tracing::info!(
                "backed up {} keys as of {} to {} ({} new bytes)",
                report.keys,
                timestamp_text(report.moment_ms),
                settings.place,
                report.written_bytes
            ),
            BackupEvent::Warning(text) => tracing::warn!("continuous backup: {text}"),
            BackupEvent::Reached(time_ms) => update_state(shared, |state| {
                (state.reached_ms, state.trouble) = (Some(*time_ms), None);
            }),
        });
        has_ended.store(true, Relaxed);
        match result {
            Err(error) if !stop.load(Relaxed) => Err(error.to_string()),
            _ => Ok(()),
        }
    })
}
