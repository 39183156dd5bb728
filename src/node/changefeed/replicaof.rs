//! Passes REPLICAOF requests from the workers to the replication thread, and its status back.

use std::sync::mpsc::Sender;
use std::sync::{Mutex, OnceLock};

use ringfort_commands::FollowedServer;
use tokio::sync::oneshot;

use crate::os::lock::Lock;

pub enum ReplicaofOrder {
    /// REPLICAOF, with the source's host and port.
    Follow(String, u16),
    /// REPLICAOF NO ONE.
    End,
    /// FLUSHALL during a live import, which abandons one that has stopped.
    Flush,
}

pub struct ReplicaofRequest {
    pub order: ReplicaofOrder,
    pub answer: oneshot::Sender<Result<(), String>>,
}

#[derive(Default)]
pub struct ReplicaofBridge {
    requests: OnceLock<Sender<ReplicaofRequest>>,
    followed: Mutex<Option<FollowedServer>>,
}

impl ReplicaofBridge {
    pub fn open(&self, requests: Sender<ReplicaofRequest>) {
        let _ = self.requests.set(requests);
    }

    /// The error is the text of the reply.
    pub async fn ask(&self, order: ReplicaofOrder) -> Result<(), String> {
        let (answer, answered) = oneshot::channel();
        let request = ReplicaofRequest { order, answer };
        let sent = self.requests.get().map(|requests| requests.send(request));
        match sent {
            Some(Ok(())) => answered
                .await
                .unwrap_or_else(|_| Err("ERR the node is shutting down".into())),
            _ => Err("LOADING the node is not ready to replicate yet".into()),
        }
    }

    pub fn followed(&self) -> Option<FollowedServer> {
        self.followed.locked().clone()
    }

    pub fn set_status(&self, server: Option<FollowedServer>) {
        *self.followed.locked() = server;
    }
}
