//! Serves clients that connect while scripts block all workers, on a temporary thread. As in Redis,
//! SCRIPT KILL runs at once, and other commands get BUSY after `busy-reply-threshold`. The workers
//! take the clients over when one is free again.

use std::io;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::task::LocalSet;

use ringfort_node::dispatch::startup_commands::EarlyCommands;
use ringfort_node::os::tasks::runtime;
use ringfort_node::Shared;

use super::startup_server::{distribute, EarlyServer, Phase};
use crate::arrival::{Arrival, ArrivalSender, ARRIVALS_MAX};

/// How often the thread checks for a free worker.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The first thread, counting from `first`, whose worker is not blocked by a script.
pub(crate) fn free_thread(shared: &Shared, first: usize, threads: usize) -> Option<usize> {
    let worker = |thread: usize| thread as u16 % shared.workers();
    let is_free = |thread: &usize| shared.busy_scripts.held_for(worker(*thread)).is_none();
    (first..first + threads)
        .map(|at| at % threads)
        .find(is_free)
}

/// An accept loop's handle to the responder thread.
pub(crate) struct BusyResponder {
    shared: Arc<Shared>,
    workers: Vec<ArrivalSender>,
    /// Closed when the thread has ended.
    queue: Option<ArrivalSender>,
}

impl BusyResponder {
    pub fn new(shared: Arc<Shared>, workers: Vec<ArrivalSender>) -> Self {
        Self {
            shared,
            workers,
            queue: None,
        }
    }

    /// Serves a client, starting the thread if necessary. On failure the client has to wait for its
    /// worker.
    pub fn take(&mut self, arrival: Arrival) -> Result<(), Arrival> {
        let arrival = match &self.queue {
            None => arrival,
            Some(queue) => match queue.try_send(arrival) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Full(arrival)) => return Err(arrival),
                Err(TrySendError::Closed(arrival)) => arrival,
            },
        };
        let (queue, arrivals) = mpsc::channel(ARRIVALS_MAX);
        let (shared, workers) = (self.shared.clone(), self.workers.clone());
        let thread = std::thread::Builder::new().name("busy-responder".into());
        let thread = thread.spawn(move || {
            if let Err(error) = receive(&shared, &workers, arrivals) {
                tracing::warn!(%error, "cannot serve new clients while scripts block all workers");
            }
        });
        if thread.is_err() {
            return Err(arrival);
        }
        let taken = queue.try_send(arrival).map_err(TrySendError::into_inner);
        self.queue = Some(queue);
        taken
    }
}

/// The responder thread. Ends when a worker is free.
fn receive(
    shared: &Arc<Shared>,
    workers: &[ArrivalSender],
    arrivals: mpsc::Receiver<Arrival>,
) -> io::Result<()> {
    shared.busy_scripts.join(None);
    let server = EarlyServer {
        commands: EarlyCommands::for_busy_scripts(shared.clone()),
        shared: shared.clone(),
        phase: Phase::Scripts,
    };
    let until_free = async {
        while free_thread(shared, 0, workers.len()).is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    LocalSet::new().block_on(&runtime()?, async {
        let clients = server.serve(arrivals, until_free).await;
        distribute(shared, clients, workers).await;
    });
    Ok(())
}
