//! How operators and messages name a node: by its id, a prefix of the id, a host or an address. Pure.

use ringfort_cluster::meta::MetaError;
use ringfort_cluster::topology::{Node, Topology};
use ringfort_cluster::NodeId;
use ringfort_node::api::{OperatorError, Refusal};

use super::{invalid, OperatorResult};

/// A shorter prefix is probably a typo.
const DIGITS_MIN: usize = 4;
const DIGITS_MAX: usize = 40;
/// Characters of a name that an error quotes.
const QUOTED_CHARS_MAX: usize = 80;

/// A node as messages name it: the start of its id, and its address.
pub(crate) fn display_name(node: &Node) -> String {
    let id = node.id.to_string();
    format!("{} ({}:{})", &id[..8], node.host, node.port)
}

/// Resolves a node name.
///
/// # Errors
/// The name is malformed or ambiguous, or matches no node.
pub(crate) fn find_node<'a>(topology: &'a Topology, name: &str) -> OperatorResult<&'a Node> {
    let on_host = Vec::from_iter(topology.nodes.values().filter(|it| is_on(it, name)));
    let by_name = match name.rsplit_once(':') {
        Some((host, port)) => by_address(topology, host, port),
        None => by_id(topology, name),
    };
    // A host such as `cafe` may also be the start of an id, which it has always meant.
    let (found, hint) = match by_name {
        Ok(found) if !found.is_empty() => (found, "give more digits of the id"),
        _ if !on_host.is_empty() => (on_host, "give host:port or the id"),
        by_name => (by_name?, ""),
    };
    let (quoted, count) = (quoted(name), found.len());
    let reason = match (&found[..], find_removed(topology, name)) {
        ([node], _) => return Ok(node),
        ([], Some(id)) => MetaError::Removed(id, topology.removed[&id]).to_string(),
        ([], None) => format!("there is no node {quoted} in this cluster: see `ringfort status`"),
        _ => {
            let reason = format!("{quoted} matches {count} nodes: {hint}");
            return Err(invalid(reason));
        }
    };
    Err(OperatorError::new(Refusal::NotFound, reason))
}

/// Resolves the id, or a unique id prefix, of a removed node. A retried command still uses the name
/// that was valid the first time.
pub(crate) fn find_removed(topology: &Topology, name: &str) -> Option<NodeId> {
    let prefix = name.to_ascii_lowercase();
    let matches = |id: &&NodeId| id.to_string().starts_with(&prefix);
    let mut removed = topology.removed.keys().filter(matches);
    let found = *removed.next()?;
    let is_unique = removed.next().is_none() && !topology.nodes.keys().any(|id| matches(&id));
    (is_unique && prefix.len() >= DIGITS_MIN).then_some(found)
}

fn is_on(node: &Node, host: &str) -> bool {
    let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    node.host.eq_ignore_ascii_case(bare.unwrap_or(host))
}

fn by_address<'a>(topology: &'a Topology, host: &str, port: &str) -> OperatorResult<Vec<&'a Node>> {
    let port: u16 = port.parse().map_err(|_| malformed(port))?;
    let matches = |node: &&Node| {
        let peer_port = node.open_peer_port().unwrap_or(0);
        let ports = [node.port, node.cluster_port, peer_port, node.http_port];
        port > 0 && is_on(node, host) && ports.contains(&port)
    };
    Ok(topology.nodes.values().filter(matches).collect())
}

fn by_id<'a>(topology: &'a Topology, name: &str) -> OperatorResult<Vec<&'a Node>> {
    let digits = name.to_ascii_lowercase();
    let is_hex = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_hex || !(DIGITS_MIN..=DIGITS_MAX).contains(&digits.len()) {
        return Err(malformed(name));
    }
    if digits.len() == DIGITS_MAX {
        let id = digits.parse::<NodeId>();
        let id = id.map_err(|error| invalid(error.to_string()))?;
        return Ok(topology.nodes.get(&id).into_iter().collect());
    }
    let matches = |node: &&Node| node.id.to_string().starts_with(&digits);
    Ok(topology.nodes.values().filter(matches).collect())
}

fn malformed(name: &str) -> OperatorError {
    invalid(format!(
        "{} is not a node name: give the id ({DIGITS_MAX} hexadecimal digits), a prefix of at least {DIGITS_MIN} digits, a host that `ringfort status` shows, or host:port",
        quoted(name)
    ))
}

fn quoted(name: &str) -> String {
    let start: String = name.chars().take(QUOTED_CHARS_MAX).collect();
    format!("{start:?}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_cluster::topology::{ClusterId, NodePorts};
    use ringfort_cluster::MetaCommand;

    const IDS: [u128; 3] = [0xABCD_0001 << 96, 0xABCD_0002 << 96, 0x1234_5678 << 96];

    fn topology() -> Topology {
        let node = |id: u128, host: &str, plain| {
            let ports = NodePorts {
                plain,
                ..NodePorts::default()
            };
            Node::new(NodeId(id), host, ports)
        };
        let mut topology = Topology::default();
        let init = MetaCommand::Init {
            cluster_id: ClusterId(1),
            shards: 2,
            replicas: 3,
            node: node(IDS[0], "a.example", 7001),
        };
        topology.apply(&init).unwrap();
        for (id, host, port) in [(IDS[1], "a.example", 7002), (IDS[2], "::1", 7003)] {
            let node = Node {
                peer_port: port + 10_000,
                http_port: port + 2_000,
                ..node(id, host, port)
            };
            topology.nodes.insert(node.id, node);
        }
        topology
    }

    fn found(name: &str) -> Result<u128, Refusal> {
        let topology = topology();
        let found = find_node(&topology, name);
        found.map(|node| node.id.get()).map_err(|error| error.kind)
    }

    #[test]
    fn a_node_is_named_by_its_id_its_beginning_or_an_address() {
        let id = NodeId(IDS[1]).to_string();
        for (name, expected) in [
            (id.as_str(), IDS[1]),
            (&id.to_uppercase(), IDS[1]),
            ("abcd0002", IDS[1]),
            ("1234", IDS[2]),
            ("a.example:7001", IDS[0]),
            ("A.EXAMPLE:7002", IDS[1]),
            ("a.example:17002", IDS[1]),
            ("a.example:9002", IDS[1]),
            ("[::1]:7003", IDS[2]),
            ("::1:7003", IDS[2]),
            ("::1", IDS[2]),
            ("[::1]", IDS[2]),
        ] {
            assert_eq!(found(name), Ok(expected), "{name}");
        }
    }

    #[test]
    fn a_host_names_its_only_node() {
        let mut topology = topology();
        let error = find_node(&topology, "a.example").unwrap_err();
        assert!(error.reason.contains("2 nodes: give host:port"), "{error}");
        for (host, expected) in [("cache-2", IDS[1]), ("cafe", IDS[1]), ("1234", IDS[2])] {
            topology.nodes.get_mut(&NodeId(IDS[1])).unwrap().host = host.into();
            assert_eq!(find_node(&topology, host).unwrap().id.get(), expected);
        }
    }

    #[test]
    fn unknown_and_ambiguous_names_get_different_errors() {
        let stranger = NodeId(77).to_string();
        let mistyped = stranger.replacen('4', "5", 1);
        for name in ["ffff", &stranger, "a.example:9", "b.example:7001"] {
            assert_eq!(found(name), Err(Refusal::NotFound), "{name}");
        }
        // Two nodes listen on that port of that host.
        let several = ["abcd", "a.example:7379"];
        let none = [
            "",
            "abc",
            "wxyz",
            "a.example",
            "a.example:x",
            &mistyped,
            "a:99999",
        ];
        for name in several.into_iter().chain(none) {
            assert_eq!(found(name), Err(Refusal::Invalid), "{name}");
        }
    }

    #[test]
    fn a_removed_node_is_reported_as_removed() {
        let mut topology = topology();
        let gone = NodeId(0xEEEE_0001 << 96);
        topology.removed.insert(gone, topology.epoch);
        for name in [&gone.to_string(), "EEEE0001", "eeee"] {
            let error = find_node(&topology, name).unwrap_err();
            assert_eq!(error.kind, Refusal::NotFound);
            assert!(error.reason.contains("was removed"), "{error}");
            assert_eq!(find_removed(&topology, name), Some(gone), "{name}");
        }
        // It may mean another as well.
        topology
            .removed
            .insert(NodeId(0xABCD_0003 << 96), topology.epoch);
        for name in ["abcd", "eee", "eeee:1", "", "ffff"] {
            assert_eq!(find_removed(&topology, name), None, "{name}");
        }
        assert!(find_removed(&topology, "abcd0003").is_some());
        let other = NodeId(0xEEEE_0002 << 96);
        topology.removed.insert(other, topology.epoch);
        assert_eq!(find_removed(&topology, "eeee"), None);
    }
}
