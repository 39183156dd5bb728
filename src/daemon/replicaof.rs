//! REPLICAOF: this node replicates a running Redis into the cluster, as `ringfort import
//! redis://HOST` does from outside. One thread takes clients' requests and another replicates. The
//! order is stored in a key, so replication resumes after a restart.

use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::Arc;
use std::thread::{self, sleep, JoinHandle};
use std::time::Duration;

use ringfort_cli::import::ImportTarget;
use ringfort_commands::{FollowedLink, FollowedServer};
use ringfort_import::{
    abandon, cut_over, follow, followed_into, forget_order, order_node, ConnectAt, ConnectTo,
    CutOverRequest, FollowError, FollowOrder, FollowStats, FollowedInto, NodeOrder,
};
use ringfort_node::changefeed::replicaof::{ReplicaofOrder, ReplicaofRequest};
use ringfort_node::membership::live_import;
use ringfort_node::tls::client::towards_servers;
use ringfort_node::Shared;
use ringfort_server::own_client;
use ringfort_server::ArrivalSender;
use ringfort_settings::HostPort;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::AnyError;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The cluster may have no leaders yet at startup.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The read timeout of the node's connection to itself.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

/// In the data directory: the `replicaof` source whose cut-over is complete, so that a restart does
/// not replicate from it again.
const ENDED_FILE: &str = "followed";

const STILL_RUNNING: &str =
    "READONLY You can't write against a read only replica. To flush it, stop the import, \
    or end it with REPLICAOF NO ONE or ringfort import --cut-over --force";

struct Running {
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

#[derive(Clone)]
struct Replicaof {
    shared: Arc<Shared>,
    connect: ConnectTo,
}

/// Starts the thread that takes REPLICAOF requests and resumes earlier replication. It ends with
/// the process. Must be called within a runtime that lives as long as the node.
///
/// With the setting `replicaof`, it returns once the cluster is read-only, so that no client's write comes first.
pub async fn start(shared: &Arc<Shared>, workers: &[ArrivalSender]) -> Result<(), AnyError> {
    let (sender, requests) = mpsc::channel();
    shared.replicaof.open(sender);
    let replicaof = Replicaof {
        shared: shared.clone(),
        connect: connect_to_self(shared, workers),
    };
    let (tell, told) = oneshot::channel();
    let named = thread::Builder::new().name("replicaof".into());
    named.spawn(move || replicaof.serve(&requests, tell))?;
    let Some(HostPort { host, port }) = &shared.settings.startup().replicaof else {
        return Ok(());
    };
    match told.await? {
        None => {}
        // Only the node that has replicated knows of the cut-over.
        Some(why) if shared.topology.current().nodes.len() > 1 => {
            tracing::warn!(%host, port, error = %why, "replicaof was refused");
        }
        Some(why) => {
            return Err(format!(
                "replicaof: {why}. Remove the setting to start without replicating"
            )
            .into())
        }
    }
    Ok(())
}

fn connect_to_self(shared: &Arc<Shared>, workers: &[ArrivalSender]) -> ConnectTo {
    let (shared, workers, runtime) = (shared.clone(), workers.to_vec(), Handle::current());
    Arc::new(move || {
        let connect = || -> std::io::Result<UnixStream> {
            let stream = runtime.block_on(own_client(&shared, &workers))?;
            stream.set_read_timeout(Some(READ_TIMEOUT))?;
            Ok(stream)
        };
        match connect() {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(error.to_string()),
        }
    })
}

impl Replicaof {
    /// `tell` gets the reason for which the setting `replicaof` was refused, if it was.
    fn serve(&self, requests: &Receiver<ReplicaofRequest>, tell: oneshot::Sender<Option<String>>) {
        let mut running = None;
        let mut tell = Some(tell);
        loop {
            let refusal = match tell.is_some().then(|| self.wanted_at_start()) {
                Some(Ok(wanted)) => {
                    running = wanted.map(|(host, port)| self.start(host, port));
                    Some(None)
                }
                Some(Err(FollowError::Refused(why))) => Some(Some(why)),
                Some(Err(_)) | None => None,
            };
            if let Some(refusal) = refusal {
                let _ = tell.take().map(|tell| tell.send(refusal));
            }
            let ReplicaofRequest { order, answer } = match requests.recv_timeout(POLL_INTERVAL) {
                Ok(request) => request,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            // These may take long, and other requests must not wait for them.
            let slow: fn(&Self) -> Result<(), String> = match order {
                ReplicaofOrder::Follow(host, port) => {
                    let begun = self.order(&host, port).map(|()| {
                        tell = None;
                        stop(running.take());
                        running = Some(self.start(host, port));
                    });
                    let _ = answer.send(begun.map_err(error_reply));
                    continue;
                }
                ReplicaofOrder::End => {
                    tell = None;
                    if self.has_not_begun() {
                        stop(running.take());
                    }
                    Self::end
                }
                ReplicaofOrder::Flush => Self::flush,
            };
            let replicaof = self.clone();
            thread::spawn(move || answer.send(slow(&replicaof)));
        }
    }

    fn order(&self, host: &str, port: u16) -> Result<(), FollowError> {
        let order = NodeOrder {
            node: self.shared.node_id().to_string(),
            host: host.into(),
            port,
        };
        order_node(&self.connect, &order)
    }

    /// The source to resume: that of the stored order if it is this node's, otherwise `replicaof`.
    fn wanted_at_start(&self) -> Result<Option<(String, u16)>, FollowError> {
        let own = self.shared.node_id().to_string();
        match followed_into(&self.connect)? {
            // A cache has lost the import's keys in its restart. An import that still runs elsewhere sets the mode again.
            FollowedInto::Nothing if self.is_read_only() => forget_order(&self.connect)?,
            FollowedInto::Nothing => {}
            FollowedInto::Waits(Some(order)) | FollowedInto::Runs(Some(order)) => {
                return Ok((order.node == own).then_some((order.host, order.port)))
            }
            _ => return Ok(None),
        }
        let Some(HostPort { host, port }) = self.shared.settings.startup().replicaof.clone() else {
            return Ok(None);
        };
        let ended = std::fs::read_to_string(self.ended_file()).unwrap_or_default();
        if ended == format!("{host} {port}") {
            tracing::info!(
                %host, port, "ignoring replicaof: the cut-over is already complete"
            );
            return Ok(None);
        }
        self.order(&host, port).map(|()| Some((host, port)))
    }

    fn is_read_only(&self) -> bool {
        live_import::is_on(&self.shared.topology.current())
    }

    fn ended_file(&self) -> PathBuf {
        self.shared.settings.startup().dir.join(ENDED_FILE)
    }

    fn has_not_begun(&self) -> bool {
        matches!(followed_into(&self.connect), Ok(FollowedInto::Waits(_)))
    }

    /// FLUSHALL while the cluster is read-only.
    fn flush(&self) -> Result<(), String> {
        match abandon(&self.connect).map_err(error_reply)? {
            true => {
                self.note_own_end();
                Ok(())
            }
            false => Err(STILL_RUNNING.into()),
        }
    }

    /// REPLICAOF NO ONE: asks the replicating node to cut over once it has caught up.
    fn end(&self) -> Result<(), String> {
        match followed_into(&self.connect).map_err(error_reply)? {
            FollowedInto::Nothing if !self.is_read_only() => return Ok(()),
            FollowedInto::Nothing | FollowedInto::Waits(_) => {
                self.note_own_end();
                return forget_order(&self.connect).map_err(error_reply);
            }
            FollowedInto::Runs(_) => {}
        }
        let stuck = self.shared.replicaof.followed().filter(|it| it.is_stuck);
        if let Some(server) = stuck {
            return Err(format!(
                "ERR cannot verify that replication is complete: {}. To stop anyway and keep the data received so far: ringfort import --cut-over --force",
                server.trouble.unwrap_or_default()
            ));
        }
        let ended = cut_over(&self.connect, CutOverRequest::default(), &mut |_, _| {});
        let failures = ended.map_err(|why| format!("ERR {why}"))?.failures();
        match failures.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "ERR replication has stopped, but {}",
                failures.join("; ")
            )),
        }
    }

    fn start(&self, host: String, port: u16) -> Running {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let server = FollowedServer {
            host,
            port,
            ..FollowedServer::default()
        };
        self.shared.replicaof.set_status(Some(server.clone()));
        let (replicaof, stopped) = (self.clone(), is_stopped.clone());
        Running {
            is_stopped,
            thread: thread::spawn(move || replicaof.run(server, stopped)),
        }
    }

    /// Replicates until the cut-over, a permanent error or `is_stopped`.
    fn run(&self, mut server: FollowedServer, is_stopped: Arc<AtomicBool>) {
        let dir = self.shared.settings.startup().dir.clone();
        let order = FollowOrder {
            host: server.host.clone(),
            port: server.port,
            connect_old: self.connect_to_source(),
            connect_cluster: self.connect.clone(),
            replaces: false,
            verifies: false,
            copies_users: false,
            node: Some(self.shared.node_id().to_string()),
            spool_dir: dir.is_dir().then_some(dir),
            is_stopped: is_stopped.clone(),
        };
        let name = format!("{}:{}", server.host, server.port);
        tracing::info!(
            source = name,
            "replicating into the cluster until REPLICAOF NO ONE"
        );
        let mut has_losses = false;
        while !is_stopped.load(Relaxed) {
            let ended = follow(&order, &mut |stats| {
                if self.shared.lifecycle.shutdown_requested().is_some() {
                    is_stopped.store(true, Relaxed);
                }
                if !stats.losses.is_empty() && !std::mem::replace(&mut has_losses, true) {
                    let losses = stats.losses.join("; ");
                    tracing::warn!("data from {name} is missing in the cluster, so REPLICAOF NO ONE will fail: {losses}");
                }
                update_status(&mut server, stats);
                self.shared.replicaof.set_status(Some(server.clone()));
            });
            let is_transient = matches!(ended, Err(FollowError::Unreachable(_)));
            let why = match ended {
                Ok((end, tally)) => {
                    let (keys, commands) = (tally.keys, tally.commands);
                    tracing::info!(source = name, keys, commands, "replication finished");
                    for text in end.failures().iter().chain(&end.accepted).chain(&end.notes) {
                        tracing::warn!("import from {name}: {text}");
                    }
                    return self.note_end(&server);
                }
                Err(FollowError::Stopped) => return,
                Err(FollowError::Overtaken) => {
                    tracing::info!(
                        source = name,
                        "replication was taken over or ended elsewhere"
                    );
                    return self.note_end(&server);
                }
                Err(error) => error.to_string(),
            };
            if server.trouble.as_ref() != Some(&why) {
                tracing::warn!(source = name, error = why, "replication failed");
            }
            (server.link, server.is_stuck) = (FollowedLink::Connect, true);
            server.trouble = Some(why);
            self.shared.replicaof.set_status(Some(server.clone()));
            // The import may be ended or abandoned through any node meanwhile.
            loop {
                sleep(RETRY_INTERVAL);
                if is_stopped.load(Relaxed) || self.shared.lifecycle.shutdown_requested().is_some()
                {
                    return;
                }
                if matches!(followed_into(&self.connect), Ok(FollowedInto::Nothing)) {
                    return self.note_end(&server);
                }
                if is_transient {
                    break;
                }
            }
        }
    }

    fn note_own_end(&self) {
        if let Some(server) = self.shared.replicaof.followed() {
            self.note_end(&server);
        }
    }

    fn note_end(&self, server: &FollowedServer) {
        self.shared.replicaof.set_status(None);
        let named = self.shared.settings.startup().replicaof.as_ref();
        if named.is_some_and(|named| (&named.host, named.port) == (&server.host, server.port)) {
            let text = format!("{} {}", server.host, server.port);
            let file = ringfort_durability::private::create_file(&self.ended_file());
            let written =
                file.and_then(|mut file| std::io::Write::write_all(&mut file, text.as_bytes()));
            if let Err(error) = written {
                tracing::warn!(%error, "could not record that replication finished; remove replicaof from the configuration");
            }
        }
    }

    /// Uses the settings that are current at each connection attempt.
    fn connect_to_source(&self) -> ConnectAt {
        let settings = self.shared.settings.clone();
        Arc::new(move |host, port, answer_within| {
            let live = settings.live();
            let tls = match live.migrates_by_tls {
                true => Some(towards_servers(&settings.tls()).map_err(|error| error.to_string())?),
                false => None,
            };
            let login = (&*live.masteruser, &*live.masterauth);
            ImportTarget::of_old_server(login, tls).connect_to(host, port, answer_within)
        })
    }
}

fn stop(running: Option<Running>) {
    if let Some(running) = running {
        running.is_stopped.store(true, Relaxed);
        // A panic was already reported.
        let _ = running.thread.join();
    }
}

fn error_reply(error: FollowError) -> String {
    format!("ERR {error}")
}

fn update_status(server: &mut FollowedServer, stats: &FollowStats) {
    // There is no source during the last step of the cut-over; keep the previous figures.
    if stats.servers == 0 {
        return;
    }
    server.is_stuck = false;
    server.link = match (stats.gone, stats.silent + stats.loading) {
        (0, 0) => FollowedLink::Connected,
        (0, _) => FollowedLink::Sync,
        _ => FollowedLink::Connect,
    };
    let is_known = stats.silent == 0 && stats.loading == 0;
    server.offset = is_known.then_some(stats.applied);
    server.heard_seconds = stats.silence.map(|silence| silence.as_secs());
    server.dump_bytes = stats.dump_bytes;
    let loss = stats.losses.first();
    let loss = loss.map(|loss| format!("data is missing: {loss}"));
    server.trouble = stats.trouble.clone().or(loss);
}
