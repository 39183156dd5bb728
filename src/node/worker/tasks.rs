//! Lets other threads run code on a worker.

use super::Worker;
use crate::clients::Client;
use crate::state::NodeState;

impl NodeState {
    /// Runs `task` on a worker. Any thread may call this.
    pub fn task(&self, worker: u16, task: impl FnOnce(&mut Worker) + Send + 'static) {
        self.task_as(worker, task);
    }

    /// Records a client's buffered bytes, and closes the largest clients while all together exceed
    /// `limit`. Returns how many it closed.
    pub fn note_held(
        &self,
        client: &Client,
        requests: u64,
        replies: u64,
        limit: Option<u64>,
    ) -> u64 {
        let evicted = self.clients.set_buffered(client, requests, replies, limit);
        for client in &evicted {
            if let Some(conn) = client.conn() {
                self.task(client.worker, move |worker| {
                    worker.cx.io.hang_up(conn);
                    worker.cx.flush_wanted = true;
                });
            }
        }
        evicted.len() as u64
    }
}
