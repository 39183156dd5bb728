//! Enforces `maxmemory-clients` on the sum of all clients' pending requests and unsent replies, by
//! closing the largest clients.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;

use ringfort_commands::report::ClientsReport;

use super::{Client, Clients};

impl Client {
    /// Whether it has said CLIENT NO-EVICT ON.
    pub fn is_spared(&self) -> bool {
        self.is_spared.load(Relaxed)
    }
}

impl Clients {
    /// Records a client's buffered request and reply bytes; called when they change, not per
    /// command. Returns the clients to close so that all together fit into `limit`.
    pub(crate) fn set_buffered(
        &self,
        client: &Client,
        requests: u64,
        replies: u64,
        limit: Option<u64>,
    ) -> Vec<Arc<Client>> {
        client.output_bytes.store(replies, Relaxed);
        match self.holds_too_much(client, requests + replies, limit) {
            true => self.evict(limit.unwrap_or_default()),
            false => Vec::new(),
        }
    }

    #[cold]
    fn evict(&self, limit: u64) -> Vec<Arc<Client>> {
        let mut evicted = Vec::new();
        while let Some((client, held)) = self.take_largest_beyond(limit) {
            tracing::warn!(
                client = client.id,
                address = client.address,
                bytes = held,
                limit,
                "maxmemory-clients exceeded; closing the client with the largest buffers"
            );
            evicted.push(client);
        }
        evicted
    }

    /// The `clients` section of INFO. `http_clients` is counted by the caller, because not every
    /// HTTP client has a connection to a worker. `reply_bytes` counts shared replies once.
    pub(crate) fn summary(&self, http_clients: usize, reply_bytes: u64) -> ClientsReport {
        let mut report = ClientsReport::default();
        let mut output_bytes = 0;
        for client in self.all() {
            let (input, output) = client.buffer_bytes();
            report.connected += u64::from(!client.is_by_http);
            report.blocked += u64::from(client.is_held_up());
            report.subscribed += u64::from(client.is_subscriber());
            report.watching += u64::from(client.watched_keys() > 0);
            report.watched_keys += client.watched_keys() as u64;
            report.largest_input_bytes = report.largest_input_bytes.max(input);
            report.largest_output_bytes = report.largest_output_bytes.max(output);
            report.buffers_bytes += input;
            output_bytes += output;
        }
        report.connected += http_clients as u64;
        // Each client's figure includes the replies that it shares with others.
        report.buffers_bytes += reply_bytes.min(output_bytes);
        report
    }

    /// Records a client's bytes. Returns whether the total exceeds `limit`.
    pub fn holds_too_much(&self, client: &Client, bytes: u64, limit: Option<u64>) -> bool {
        let held = self.hold(client, bytes);
        limit.is_some_and(|limit| held > limit)
    }

    /// Records a client's bytes. Returns the total of all clients that can be evicted.
    pub(super) fn hold(&self, client: &Client, bytes: u64) -> u64 {
        let is_counted = !client.is_spared.load(Relaxed) && !client.is_evicted.load(Relaxed);
        let counted = if is_counted { bytes } else { 0 };
        let before = client.held.swap(counted, Relaxed);
        let more = counted.wrapping_sub(before);
        let all = self.held.fetch_add(more, Relaxed);
        all.wrapping_add(more)
    }

    /// While the total exceeds `limit`, marks the largest client as evicted and stops counting it.
    fn take_largest_beyond(&self, limit: u64) -> Option<(Arc<Client>, u64)> {
        if self.held.load(Relaxed) <= limit {
            return None;
        }
        let held = |client: &Arc<Client>| client.held.load(Relaxed);
        let largest = self.all().into_iter().max_by_key(held)?;
        largest.is_evicted.store(true, Relaxed);
        let bytes = held(&largest);
        self.hold(&largest, 0);
        (bytes > 0).then_some((largest, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_commands::Session;
    use ringfort_store::Timestamp;

    fn client(clients: &Clients) -> Arc<Client> {
        let session = Session::new(clients.next_id(), String::new(), String::new(), true);
        let client = Client::new(session, 0, 0, Timestamp(0));
        clients.add(client.clone());
        client
    }

    #[test]
    fn the_largest_clients_are_evicted_until_the_rest_fits() {
        let clients = Clients::default();
        let all: Vec<_> = (0..5).map(|_| client(&clients)).collect();
        for (client, bytes) in all.iter().zip([10, 500, 30, 400, 50]) {
            clients.hold(client, bytes);
        }
        all[1].is_spared.store(true, Relaxed);
        clients.hold(&all[1], 500); // It has said CLIENT NO-EVICT.
        let mut gone = Vec::new();
        while let Some((client, held)) = clients.take_largest_beyond(60) {
            gone.push((client.id, held));
        }
        assert_eq!(gone, [(all[3].id, 400), (all[4].id, 50)]);
        // Until it is closed, its buffers do not count against the others.
        assert_eq!(clients.hold(&all[3], 1_000), 40);
        clients.remove(all[2].id);
        assert_eq!(clients.hold(&all[0], 0), 0);
    }
}
