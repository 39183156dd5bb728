//! Answers memcached's `config get cluster`, which needs the IP address of each node.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ringfort_node::items::ItemServer;
use ringfort_node::membership::attributes::memcached_servers;
use ringfort_node::os::tasks::join_all;
use ringfort_node::{Client, Shared};
use tokio::time::timeout;

/// A name that takes longer is listed without an address.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the reply to RF.SERVERS.
pub(super) async fn servers(shared: &Shared, client: &Client, is_tls: bool) -> Vec<u8> {
    let (topology, startup) = (shared.topology.current(), shared.settings.startup());
    let mut list = memcached_servers(&topology, shared.node_id(), startup, is_tls);
    let from = client.address.parse::<SocketAddr>();
    let is_local = from.is_ok_and(|it| it.ip().to_canonical().is_loopback());
    let resolve = async |server: &mut ItemServer| {
        let name = format!("{}:{}", server.host, server.port);
        if let Ok(Ok(found)) = timeout(LOOKUP_TIMEOUT, shared.lookups.resolve(&name)).await {
            server.address = best_address(&found, is_local);
        }
    };
    let named = list.servers.iter_mut().filter(|it| it.address.is_none());
    join_all(named.map(resolve)).await;
    list.reply()
}

/// Some clients parse only IPv4. A machine's own name often resolves to a loopback address, which is wrong for a remote client.
fn best_address(found: &[SocketAddr], is_client_local: bool) -> Option<IpAddr> {
    let addresses = found.iter().map(SocketAddr::ip);
    let usable = addresses.filter(|it| is_client_local || !it.is_loopback());
    usable.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_client_gets_no_loopback_address() {
        let found = ["[::1]:1", "127.0.1.1:1"].map(|it| it.parse().unwrap());
        assert_eq!(best_address(&found, true), Some([127, 0, 1, 1].into()));
        assert_eq!(best_address(&found, false), None);
    }
}
