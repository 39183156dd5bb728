//! The cluster's record of a node. Liveness is not part of it, because that is observed rather than agreed on.

use crate::entry::{SEMANTICS_SERVED_MIN, SEMANTICS_VERSION};
use crate::NodeId;
use bincode::{Decode, Encode};

/// The maximum length of an announced host name.
pub const HOST_BYTES_MAX: usize = 255;

/// The maximum length of a zone name.
pub const ZONE_BYTES_MAX: usize = 64;

/// The maximum length of a node's version string.
pub const VERSION_BYTES_MAX: usize = 64;

/// The weight of a node for which none is configured.
const WEIGHT_DEFAULT: u16 = 100;

/// The ports on which a node listens, by kind of caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodePorts {
    /// Plain clients.
    pub plain: u16,
    /// Cluster-aware clients.
    pub cluster: u16,
    /// Other nodes.
    pub peer: u16,
    /// Operators.
    pub http: u16,
}

impl Default for NodePorts {
    /// The ports of a node for which none are configured.
    fn default() -> Self {
        Self {
            plain: 6379,
            cluster: 7379,
            peer: 16379,
            http: 8379,
        }
    }
}

/// The placeholder peer port of a standalone node that accepts no peers. Nothing listens on this port.
pub const PEER_PORT_NONE: u16 = 1;

/// A node that belongs to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Node {
    pub id: NodeId,
    /// The name or address under which clients and other nodes reach it.
    pub host: String,
    /// Plain clients.
    pub port: u16,
    /// Cluster-aware clients.
    pub cluster_port: u16,
    /// Other nodes, or [`PEER_PORT_NONE`].
    pub peer_port: u16,
    /// Operators.
    pub http_port: u16,
    /// Nodes in the same zone may fail together. Empty if the node fails independently.
    pub zone: String,
    /// How much it should hold, relative to the others.
    pub weight: u16,
    /// The program's version, for display.
    pub version: String,
    /// The newest semantics version that it can apply.
    pub semantics: u32,
    /// Whether it is being drained. Only `Leave` and `Stay` change this; the value that a joining node sends is
    /// ignored.
    pub draining: bool,
    /// A node with another id has appeared at its address, so it is probably gone. It is not removed, but gets no new
    /// replicas. The flag is cleared when the node announces its address again.
    pub suspect: bool,
}

/// Why a node's description is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    #[error("the node id in the data directory is zero, which is invalid")]
    NoIdentity,
    #[error("the announced host is empty: set --announce-host")]
    NoHost,
    #[error("the announced peer port is 0: set --announce-peer-port")]
    NoPeerPort,
    #[error("the {what} has {length} bytes; the limit is {max}")]
    TooLong {
        what: &'static str,
        length: usize,
        max: usize,
    },
    #[error("the {what} contains a space or a control character")]
    Unprintable { what: &'static str },
}

impl Node {
    /// Whether it runs a release that cannot be in a cluster with this one.
    #[must_use]
    pub fn is_too_old(&self) -> bool {
        self.semantics < SEMANTICS_SERVED_MIN.into()
    }

    /// A node that runs this version, with no zone and the default weight.
    #[must_use]
    pub fn new(id: NodeId, host: impl Into<String>, ports: NodePorts) -> Self {
        Self {
            id,
            host: host.into(),
            port: ports.plain,
            cluster_port: ports.cluster,
            peer_port: ports.peer,
            http_port: ports.http,
            zone: String::new(),
            weight: WEIGHT_DEFAULT,
            version: env!("CARGO_PKG_VERSION").into(),
            semantics: u32::from(SEMANTICS_VERSION),
            draining: false,
            suspect: false,
        }
    }

    /// Checks that all fields are within their limits and safe to include in replies that clients parse.
    ///
    /// # Errors
    /// The first violation found.
    pub fn check(&self) -> Result<(), NodeError> {
        let texts = [
            ("announced host", &self.host, HOST_BYTES_MAX),
            ("zone", &self.zone, ZONE_BYTES_MAX),
            ("version", &self.version, VERSION_BYTES_MAX),
        ];
        for (what, text, max) in texts {
            let length = text.len();
            if length > max {
                return Err(NodeError::TooLong { what, length, max });
            }
            if text.chars().any(|c| c.is_control() || c.is_whitespace()) {
                return Err(NodeError::Unprintable { what });
            }
        }
        match self {
            _ if self.id == NodeId::ZERO => Err(NodeError::NoIdentity),
            _ if self.host.is_empty() => Err(NodeError::NoHost),
            _ if self.peer_port == 0 => Err(NodeError::NoPeerPort),
            _ => Ok(()),
        }
    }

    /// Its peer port, if it accepts peers.
    #[must_use]
    pub fn open_peer_port(&self) -> Option<u16> {
        (self.peer_port != PEER_PORT_NONE).then_some(self.peer_port)
    }

    /// Its peer address: `host:port`, with brackets around an IPv6 address.
    #[must_use]
    pub fn peer_address(&self) -> String {
        match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.peer_port),
            false => format!("{}:{}", self.host, self.peer_port),
        }
    }

    /// Whether both nodes have the same peer address.
    #[must_use]
    pub fn has_address_of(&self, other: &Self) -> bool {
        (&self.host, self.peer_port) == (&other.host, other.peer_port)
    }
}
