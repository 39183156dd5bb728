//! Whether the node is loading, serving, refusing writes or shutting down.

use std::sync::Mutex;

use ringfort_commands::report::ServingState;
use ringfort_commands::Shutdown;
use tokio::sync::Notify;

use crate::os::lock::Lock;

pub struct Lifecycle {
    state: Mutex<State>,
    /// Notified when a shutdown is requested.
    pub stop: Notify,
}

struct State {
    phase: ServingState,
    /// By worker: why its log refuses writes.
    write_errors: Vec<Option<String>>,
    shutdown: Option<Shutdown>,
    failure: Option<Failure>,
}

/// Why the node has stopped by itself.
#[derive(Clone, Default)]
pub struct Failure {
    /// For the operator.
    pub reason: String,
    /// The cluster does not want the node, so a restart would not help.
    pub is_rejection: bool,
}

impl Lifecycle {
    pub fn new(workers: usize) -> Self {
        let state = Mutex::new(State {
            phase: ServingState::Loading,
            write_errors: vec![None; workers],
            shutdown: None,
            failure: None,
        });
        let stop = Notify::new();
        Self { state, stop }
    }

    /// The state last set. `NodeState::state` adds write errors and missing leaders.
    pub fn phase(&self) -> ServingState {
        self.state.locked().phase.clone()
    }

    pub fn set_state(&self, state: ServingState) {
        self.state.locked().phase = state;
    }

    /// Moves from `Loading` to `Ready`. Any other state stays.
    pub fn loaded(&self) {
        let mut state = self.state.locked();
        if state.phase == ServingState::Loading {
            state.phase = ServingState::Ready;
        }
    }

    pub fn set_write_error(&self, worker: u16, error: Option<String>) {
        self.state.locked().write_errors[usize::from(worker)] = error;
    }

    /// Why a worker refuses writes, if one does.
    pub fn write_error(&self) -> Option<String> {
        self.state
            .locked()
            .write_errors
            .iter()
            .find_map(Clone::clone)
    }

    pub fn shut_down(&self, how: Shutdown) {
        let mut state = self.state.locked();
        (state.shutdown, state.phase) = (Some(how), ServingState::Stopping);
        self.stop.notify_one();
    }

    pub fn shutdown_requested(&self) -> Option<Shutdown> {
        self.state.locked().shutdown
    }

    /// Shuts down at once.
    pub fn fail(&self, failure: Failure) {
        self.state.locked().failure = Some(failure);
        self.shut_down(Shutdown {
            now: true,
            ..Shutdown::default()
        });
    }

    pub fn failure(&self) -> Option<Failure> {
        self.state.locked().failure.clone()
    }
}
