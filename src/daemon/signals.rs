//! The requests to stop a node.

use std::future::{pending, Future};

use tokio::signal::unix::{signal, Signal, SignalKind};
use tokio::sync::mpsc::UnboundedReceiver;

/// A request is remembered until the next wait, so a node keeps one instance.
pub enum StopSignals {
    /// SIGTERM and SIGINT.
    Process {
        terminate: Signal,
        interrupt: Signal,
    },
    /// For a node that shares its process with others. Each message counts as a signal.
    Channel(UnboundedReceiver<()>),
}

impl StopSignals {
    /// Catches the signals of this process. Must be called within a runtime.
    pub fn catch() -> std::io::Result<Self> {
        Ok(Self::Process {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// The result of `work`, or `None` if a signal comes first.
    pub(crate) async fn unless_caught<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            result = work => Some(result),
            () = self.caught() => None,
        }
    }

    /// Waits for the next signal.
    pub async fn caught(&mut self) {
        match self {
            Self::Process {
                terminate,
                interrupt,
            } => tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            },
            Self::Channel(messages) => {
                if messages.recv().await.is_none() {
                    pending().await
                }
            }
        }
    }
}
