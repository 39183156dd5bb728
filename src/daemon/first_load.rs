//! Imports the RDB or AOF files of a Redis server once, at a node's first start, before it serves.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use ringfort_import::{
    check, data_files, data_of_server, Answer, FilesView, Import, ImportError, ImportOptions,
    ServerLink,
};
use ringfort_node::recovery::{self, Directory};
use ringfort_node::Shared;
use ringfort_server::own_client;
use ringfort_server::ArrivalSender;
use ringfort_settings::Startup;

use crate::AnyError;

/// The marker file in the data directory that records the import's progress.
const MARKER: &str = "redis-data";
const BEGUN: &str = "loading\n";
const DONE: &str = "loaded\n";

const ACCEPT_LOSS: &str = "To load the rest, start once with --accept-data-loss";

pub struct FirstLoad {
    directory: PathBuf,
    /// An RDB file or an AOF directory.
    data: PathBuf,
    files: Vec<PathBuf>,
    view: FilesView,
    /// An earlier import was interrupted.
    is_resumed: bool,
    accepts_data_loss: bool,
}

impl FirstLoad {
    /// Runs [`Self::find`] on its own thread, so that a signal can stop the node meanwhile.
    pub async fn find_in_background(
        directory: &Arc<Directory>,
        startup: &Startup,
    ) -> Result<Option<Self>, AnyError> {
        let (directory, startup) = (directory.clone(), startup.clone());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        std::thread::Builder::new()
            .name("first-load".into())
            .spawn(move || {
                let found = Self::find(&directory, &startup).map_err(|error| error.to_string());
                // The caller needs the only reference.
                drop(directory);
                let _ = sender.send(found);
            })?;
        Ok(receiver.await??)
    }

    /// Must be called before the node bootstraps or joins a cluster.
    fn find(directory: &Directory, startup: &Startup) -> Result<Option<Self>, AnyError> {
        let is_new = directory.topology()?.is_none() && directory.old_data().is_none();
        let load = Self::plan(startup, is_new)?;
        if load.is_some() {
            // Before a cluster exists, or the next start would not know that data is missing.
            write_marker(&startup.dir, BEGUN)?;
        }
        Ok(load)
    }

    /// Finds and fully validates the files to load, without changing anything. `is_new` means that
    /// the data directory belongs to no cluster yet.
    pub fn plan(startup: &Startup, is_new: bool) -> Result<Option<Self>, AnyError> {
        let dir = &startup.dir;
        let marker = fs::read_to_string(dir.join(MARKER)).unwrap_or_default();
        let is_resumed = marker == BEGUN;
        let is_alone = startup.cluster.join.is_empty();
        let is_wanted = is_resumed || is_new && is_alone && marker != DONE;
        let found = data_of_server(&startup.redis_data);
        let Some((data, others)) = found.split_first().filter(|_| is_wanted) else {
            return warn_if_skipped(startup, found.first(), &marker, is_new).map(|()| None);
        };
        if startup.replicaof.is_some() {
            let data = data.display();
            return Err(format!("replicaof needs an empty node: move {data} elsewhere to replicate, or remove the setting to load it").into());
        }
        tracing::info!(file = %data.display(), "found Redis data; validating it");
        let refused = |error: &dyn std::fmt::Display| {
            format!(
                "{error}. Nothing was loaded. Move {} elsewhere to start without its data",
                data.display()
            )
        };
        for other in others {
            let (other, format) = (other.display(), startup.redis_data.format.name());
            tracing::warn!("{other} is not loaded (redis-data-format is {format})");
        }
        let files = data_files(data).map_err(|error| refused(&error))?;
        let view = check(&files, &mut |_| {}).map_err(|error| refused(&error))?;
        if let Some(what) = (view.unsupported.as_ref()).filter(|_| !startup.accept_data_loss) {
            let data = data.display();
            return Err(format!("{data} cannot be loaded completely: {what}, which ringfort cannot read. Nothing was loaded. {ACCEPT_LOSS}").into());
        }
        if view.databases > u64::from(startup.databases) {
            let text = format!(
                "{} has keys in {} databases: start with --databases {}",
                data.display(),
                view.databases,
                view.databases
            );
            return Err(text.into());
        }
        if let (Some(end), Some(file)) = (view.last_ends, files.last()) {
            let file = file.display();
            tracing::warn!(%file, offset = end, "file is truncated; loading the valid part");
        }
        Ok(Some(Self {
            directory: dir.clone(),
            data: data.clone(),
            files,
            view,
            is_resumed,
            accepts_data_loss: startup.accept_data_loss,
        }))
    }

    /// Loads the files into the node. If this fails or is interrupted, the next start repeats it.
    pub async fn run(
        self,
        shared: &Arc<Shared>,
        workers: &[ArrivalSender],
    ) -> Result<(), AnyError> {
        if self.is_resumed && shared.topology.current().nodes.len() > 1 {
            return Err("other nodes joined before the Redis data was fully loaded: remove this node and use `ringfort import`".into());
        }
        let stream = own_client(shared, workers).await?;
        let loaded = tokio::task::spawn_blocking(move || self.load(stream));
        Ok(loaded.await??)
    }

    fn load(self, stream: std::os::unix::net::UnixStream) -> Result<(), ImportError> {
        let began = Instant::now();
        let mut link = ServerLink::new(Box::new(stream));
        if self.is_resumed {
            tracing::info!("the previous load was interrupted; starting it again");
            link.ask(&[b"FLUSHALL"])?;
            link.ask(&[b"FUNCTION", b"FLUSH"])?;
        }
        // There are no clients yet whose keys could be overwritten.
        let options = ImportOptions {
            replaces: true,
            ..ImportOptions::default()
        };
        let mut import = Import::begin(link.into_stream(), options, Some(&self.view))?;
        let mut logged = Instant::now();
        import.run(self.files.clone(), self.view.last_ends, &mut |tally, _| {
            const LOG_INTERVAL_SECONDS: u64 = 10;
            if logged.elapsed().as_secs() >= LOG_INTERVAL_SECONDS {
                logged = Instant::now();
                tracing::info!(
                    keys = tally.keys,
                    total = self.view.keys,
                    "loading Redis data"
                );
            }
        })?;
        let tally = import.tally().clone();
        // Evictions are no reason to fail: the policy asks for them, and Redis would evict after its load.
        let loss = tally.loss().filter(|_| !tally.refused.is_empty());
        if let Some(loss) = loss.filter(|_| !self.accepts_data_loss) {
            let data = self.data.display();
            return Err(ImportError::Refused(format!(
                "{data} cannot be loaded completely: {loss}. Remove the cause and start again. {ACCEPT_LOSS}"
            )));
        }
        // The data must be durable before the marker says so.
        if let Answer::Error(error) = import.into_link().ask(&[b"WAITAOF", b"1", b"0", b"0"])? {
            tracing::debug!(%error, "cannot confirm that the loaded data is on disk");
        }
        write_marker(&self.directory, DONE).map_err(|error| {
            ImportError::Refused(format!(
                "{}: {error}",
                self.directory.join(MARKER).display()
            ))
        })?;
        for (reason, refused) in &tally.refused {
            tracing::warn!(
                "{} keys were not loaded: {reason} (such as {})",
                refused.count,
                refused.examples.join(", ")
            );
        }
        for remark in &tally.remarks {
            tracing::warn!("{remark}");
        }
        if let Some(loss) = tally.loss() {
            let data = self.data.display();
            tracing::error!("{data} was not loaded completely: {loss}");
        }
        tracing::info!(
            "loaded {}: {} keys, {} commands and {} libraries in {:.1} s; {} keys had expired. It will not be loaded again",
            self.data.display(),
            tally.keys,
            tally.commands,
            tally.libraries,
            began.elapsed().as_secs_f64(),
            tally.expired
        );
        Ok(())
    }
}

/// Nothing will be loaded. Warns if there are Redis files that the operator may expect to load.
fn warn_if_skipped(
    startup: &Startup,
    found: Option<&PathBuf>,
    marker: &str,
    is_new: bool,
) -> Result<(), AnyError> {
    let (dir, file) = (&startup.redis_data.dir, startup.dir.join(MARKER));
    if marker == BEGUN {
        let text = format!(
            "the Redis data was not loaded completely and its files are gone: restore them, or remove {} to start with partial data",
            file.display()
        );
        return Err(text.into());
    }
    // The configured file name may not look like one of Redis.
    let named = found.map(|path| {
        let path = path.display();
        format!("{path} holds data of a Redis server that this node does not load: run `ringfort import {path}`")
    });
    match recovery::data_of_redis(dir).or(named) {
        Some(_) if marker == DONE && is_new => tracing::warn!(
            "{} holds Redis data that an earlier cluster already loaded; to load it again, remove {}",
            dir.display(),
            file.display()
        ),
        Some(text) if marker != DONE => tracing::warn!("{text}"),
        _ => {}
    }
    Ok(())
}

/// Replaces the marker atomically.
fn write_marker(directory: &Path, marker: &str) -> io::Result<()> {
    let new = directory.join(format!("{MARKER}.new"));
    let mut file = ringfort_durability::private::create_file(&new)?;
    file.write_all(marker.as_bytes())?;
    file.sync_all()?;
    fs::rename(&new, directory.join(MARKER))?;
    // Sync the directory too: the rename is not durable until its entry is.
    File::open(directory)?.sync_all()
}
