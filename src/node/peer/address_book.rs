//! Peer addresses observed at run time, in addition to the topology's. If all nodes move at once,
//! no leader can update the topology, and they find each other this way. An address is accepted
//! only from the authenticated node itself, and is kept in memory. Also learns this machine's own
//! address.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use ringfort_cluster::topology::NODES_MAX;
use ringfort_cluster::NodeId;
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::os::lock::Lock;
use crate::os::loopback::is_loopback;

/// Per node; the newest are kept.
const ADDRESSES_MAX: usize = 4;
/// The links to a node's old IP address have timed out by then.
const MOVE_REPORTED: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug)]
pub(super) struct Ends {
    pub here: IpAddr,
    pub there: IpAddr,
}

impl Ends {
    /// `None` if the connection has just broken.
    pub fn of(stream: &TcpStream) -> Option<Self> {
        Some(Self {
            here: stream.local_addr().ok()?.ip().to_canonical(),
            there: stream.peer_addr().ok()?.ip().to_canonical(),
        })
    }

    /// The local address, if other machines can reach it too.
    fn own_address(self) -> Option<IpAddr> {
        let is_remote =
            self.here != self.there && !is_loopback(self.here) && !is_loopback(self.there);
        // A link-local address cannot be advertised.
        let is_link_local = matches!(self.here, IpAddr::V6(ip) if ip.is_unicast_link_local());
        (is_remote && !is_link_local).then_some(self.here)
    }
}

#[derive(Default)]
struct Known {
    /// The newest first.
    addresses: VecDeque<String>,
    /// The source address of its last connection.
    source_ip: Option<IpAddr>,
    /// The address of the last successful dial, and the IP address that it led to.
    resolved: Option<(String, IpAddr)>,
    /// The last handshake at that IP address has failed.
    is_doubtful: bool,
    /// See [`AddressBook::has_pool`].
    has_pool: bool,
}

/// Where a node may be, without a lookup of its name.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Remembered {
    Verified(SocketAddr),
    /// A handshake has failed there, or it is only the source of the node's connections.
    Doubtful(SocketAddr),
}

#[derive(Default)]
pub struct AddressBook {
    nodes: Mutex<BTreeMap<NodeId, Known>>,
    own: OnceLock<IpAddr>,
    /// When a node last came from another IP address than before, and which.
    last_move: Mutex<Option<(Instant, String)>>,
}

impl AddressBook {
    fn with(&self, node: NodeId, act: impl FnOnce(&mut Known)) {
        let mut nodes = self.nodes.locked();
        if nodes.len() < NODES_MAX || nodes.contains_key(&node) {
            act(nodes.entry(node).or_default());
        }
    }

    /// Records a successful dial.
    pub(super) fn dialed_at(&self, node: NodeId, address: &str, ends: Option<Ends>) {
        self.with(node, |known| {
            known.addresses.retain(|other| other != address);
            known.addresses.push_front(address.to_owned());
            known.addresses.truncate(ADDRESSES_MAX);
            if let Some(ends) = ends.filter(|_| address.parse::<SocketAddr>().is_err()) {
                (known.resolved, known.is_doubtful) =
                    (Some((address.to_owned(), ends.there)), false);
            }
        });
        self.note_own(ends);
    }

    /// Records a failed handshake. The next dial prefers the name if this one used the remembered IP address, and that otherwise.
    pub(super) fn failed_at(&self, node: NodeId, ends: Option<Ends>) {
        if let Some(known) = self.nodes.locked().get_mut(&node) {
            let remembered = known.resolved.as_ref().map(|it| it.1);
            known.is_doubtful = ends.is_none_or(|it| Some(it.there) == remembered);
        }
    }

    pub(super) fn remembered(&self, node: NodeId, address: &str) -> Option<Remembered> {
        let nodes = self.nodes.locked();
        let (known, port) = (nodes.get(&node)?, address.rsplit_once(':')?.1.parse().ok()?);
        Some(match known.resolved.as_ref().filter(|it| it.0 == address) {
            Some((_, ip)) if !known.is_doubtful => Remembered::Verified((*ip, port).into()),
            resolved => {
                Remembered::Doubtful((resolved.map(|it| it.1).or(known.source_ip)?, port).into())
            }
        })
    }

    /// Whether the node said in its last handshake that it serves standing connections.
    pub(super) fn has_pool(&self, node: NodeId) -> bool {
        self.nodes.locked().get(&node).is_some_and(|it| it.has_pool)
    }

    pub(super) fn set_has_pool(&self, node: NodeId, has_pool: bool) {
        self.with(node, |known| known.has_pool = has_pool);
    }

    /// Records an authenticated incoming connection.
    pub(super) fn accepted_from(&self, node: NodeId, ends: Option<Ends>) {
        self.with(node, |known| {
            let before = std::mem::replace(&mut known.source_ip, ends.map(|ends| ends.there));
            if let Some((old, new)) = before.zip(known.source_ip).filter(|it| it.0 != it.1) {
                let cause = format!("node {node} was at {old}, and is at {new}");
                *self.last_move.locked() = Some((Instant::now(), cause));
            }
        });
        self.note_own(ends);
    }

    pub(super) fn recent_move(&self) -> Option<String> {
        let last = self.last_move.locked().clone();
        last.filter(|it| it.0.elapsed() < MOVE_REPORTED)
            .map(|it| it.1)
    }

    /// Records the address that an authenticated node claims. It ranks after the verified ones.
    pub fn says(&self, node: NodeId, address: String) {
        self.with(node, |known| {
            let addresses = &mut known.addresses;
            if !addresses.contains(&address) {
                addresses.truncate(ADDRESSES_MAX - 1);
                addresses.push_back(address);
            }
        });
    }

    /// Forgets an address at which another node answers.
    pub(super) fn forget(&self, node: NodeId, address: &str) {
        self.with(node, |known| {
            known.addresses.retain(|other| other != address);
        });
    }

    /// Whether an address was seen to be the node's, and has not led to another node since.
    pub(super) fn has(&self, node: NodeId, address: &str) -> bool {
        let nodes = self.nodes.locked();
        (nodes.get(&node)).is_some_and(|known| known.addresses.iter().any(|it| it == address))
    }

    /// Where a node last answered, or else `configured`.
    pub fn last_address(&self, node: NodeId, configured: String) -> String {
        let mut last = None;
        self.with(node, |known| last = known.addresses.front().cloned());
        last.unwrap_or(configured)
    }

    /// The addresses to try in order, starting with the topology's.
    pub(super) fn candidates(&self, node: NodeId, configured: &str) -> Vec<String> {
        let mut candidates = vec![configured.to_owned()];
        self.with(node, |known| {
            candidates.extend(known.addresses.iter().cloned());
            let port = configured.rsplit_once(':').map(|(_, port)| port);
            let seen = known.source_ip.zip(port);
            candidates.extend(seen.map(|(ip, port)| match ip {
                IpAddr::V4(ip) => format!("{ip}:{port}"),
                IpAddr::V6(ip) => format!("[{ip}]:{port}"),
            }));
        });
        let mut seen = BTreeSet::new();
        candidates.retain(|candidate| seen.insert(candidate.clone()));
        candidates
    }

    fn note_own(&self, ends: Option<Ends>) {
        if let Some(ip) = ends.and_then(Ends::own_address) {
            self.own.get_or_init(|| ip);
        }
    }

    /// The local address of the first connection with another machine.
    pub fn own_address(&self) -> Option<IpAddr> {
        self.own.get().copied()
    }
}

/// One pass over a node's addresses.
#[derive(Default)]
pub(super) struct Search {
    tried: Vec<String>,
    /// The first address rejected the handshake.
    is_refused: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Another address is untried.
    AtOnce,
    Soon,
    /// After a rejection.
    Late,
}

impl Search {
    pub fn next<'a>(&self, candidates: &'a [String]) -> &'a String {
        let untried = candidates
            .iter()
            .find(|candidate| !self.tried.contains(candidate));
        untried.unwrap_or(&candidates[0])
    }

    pub fn failed(&mut self, candidates: &[String], candidate: &str, is_refusal: bool) -> Next {
        self.is_refused |= is_refusal && candidate == candidates[0];
        self.tried.push(candidate.to_owned());
        if candidates
            .iter()
            .any(|candidate| !self.tried.contains(candidate))
        {
            return Next::AtOnce;
        }
        match std::mem::take(self).is_refused {
            true => Next::Late,
            false => Next::Soon,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(7);

    fn ends(here: &str, there: &str) -> Option<Ends> {
        Some(Ends {
            here: here.parse().unwrap(),
            there: there.parse().unwrap(),
        })
    }

    #[test]
    fn the_topology_address_comes_first_and_then_the_latest_verified() {
        let all = AddressBook::default();
        assert_eq!(all.candidates(NODE, "old:1"), ["old:1"]);
        all.says(NODE, "said:2".into());
        all.dialed_at(NODE, "a:2", None);
        all.dialed_at(NODE, "b:2", None);
        all.dialed_at(NODE, "a:2", None);
        all.says(NODE, "b:2".into());
        all.accepted_from(NODE, ends("10.0.0.1", "10.0.0.9"));
        let candidates = ["old:1", "a:2", "b:2", "said:2", "10.0.0.9:1"];
        assert_eq!(all.candidates(NODE, "old:1"), candidates);
        assert_eq!(all.candidates(NODE, "a:2")[..2], ["a:2", "b:2"]);
        all.forget(NODE, "b:2");
        assert_eq!(all.candidates(NODE, "a:2"), ["a:2", "said:2", "10.0.0.9:2"]);
        assert_eq!(all.candidates(NodeId(8), "c:1"), ["c:1"]);
    }

    #[test]
    fn the_last_ip_address_comes_before_the_name_until_a_handshake_fails_there() {
        let (all, at) = (AddressBook::default(), |ip: &str| {
            format!("{ip}:1").parse().unwrap()
        });
        assert_eq!(all.remembered(NODE, "a:1"), None);
        all.accepted_from(NODE, ends("10.0.0.1", "10.0.0.8"));
        assert_eq!(
            all.remembered(NODE, "a:1"),
            Some(Remembered::Doubtful(at("10.0.0.8")))
        );
        all.dialed_at(NODE, "a:1", ends("10.0.0.1", "10.0.0.9"));
        let verified = Some(Remembered::Verified(at("10.0.0.9")));
        assert_eq!(all.remembered(NODE, "a:1"), verified);
        all.failed_at(NODE, ends("10.0.0.1", "10.0.0.9"));
        assert_eq!(
            all.remembered(NODE, "a:1"),
            Some(Remembered::Doubtful(at("10.0.0.9")))
        );
        // The name has led to something else.
        all.failed_at(NODE, ends("10.0.0.1", "10.0.0.66"));
        assert_eq!(all.remembered(NODE, "a:1"), verified);
    }

    #[test]
    fn every_address_is_tried_before_any_is_retried() {
        let candidates = ["a:1", "b:1"].map(String::from);
        let mut search = Search::default();
        assert_eq!(search.next(&candidates), "a:1");
        assert_eq!(search.failed(&candidates, "a:1", false), Next::AtOnce);
        assert_eq!(search.next(&candidates), "b:1");
        assert_eq!(search.failed(&candidates, "b:1", true), Next::Soon);
        assert_eq!(search.next(&candidates), "a:1");
        assert_eq!(search.failed(&candidates[..1], "a:1", true), Next::Late);
    }

    #[test]
    fn the_addresses_of_a_node_are_bounded() {
        let all = AddressBook::default();
        for number in 0..100 {
            all.dialed_at(NODE, &format!("a{number}:1"), None);
            all.says(NODE, format!("b{number}:1"));
        }
        assert_eq!(all.candidates(NODE, "old:1").len(), 1 + ADDRESSES_MAX);
        assert_eq!(all.candidates(NODE, "old:1")[1], "a99:1");
    }

    #[test]
    fn the_own_address_is_the_one_that_another_machine_reaches() {
        let all = AddressBook::default();
        // Loopback, the same machine, and link-local.
        all.accepted_from(NODE, ends("127.0.0.1", "127.0.0.2"));
        all.accepted_from(NODE, ends("10.0.0.1", "10.0.0.1"));
        all.accepted_from(NODE, ends("fe80::1", "fe80::2"));
        assert_eq!(all.own_address(), None);
        all.dialed_at(NODE, "a:1", ends("fd00::1", "fd00::2"));
        all.dialed_at(NODE, "a:1", ends("10.0.0.1", "10.0.0.2"));
        assert_eq!(all.own_address(), "fd00::1".parse().ok());
    }
}
