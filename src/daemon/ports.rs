//! Binds the node's ports and builds the peer port's security settings.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use ringfort_node::peer::{PeerSecurity, PeerTls, Secret};
use ringfort_node::tls::ClientCertificates;
use ringfort_server::{bind, reserve, Listener, UnixSocket};
use ringfort_settings::{BindAddress, ClusterSettings, Startup};

use crate::preflight::{check_creatable, Preflight};
use crate::AnyError;

/// The node's sockets. They are bound before any data is read, so that a conflict shows at once.
pub struct ReservedPorts {
    pub clients: Option<Listener>,
    pub cluster: Option<Listener>,
    pub replica: Option<Listener>,
    /// Not listening until the node serves: the memcached protocol has no LOADING reply.
    pub memcached: Option<Listener>,
    /// Likewise, with its TLS counterpart: a client that is refused tries its next sentinel.
    pub sentinel: Option<Listener>,
    pub http: Option<Listener>,
    pub tls: TlsPorts,
    pub peers: Vec<TcpListener>,
}

#[derive(Default)]
pub struct TlsPorts {
    pub clients: Option<Listener>,
    pub cluster: Option<Listener>,
    pub replica: Option<Listener>,
    pub http: Option<Listener>,
    pub sentinel: Option<Listener>,
    pub memcached: Option<Listener>,
}

impl ReservedPorts {
    /// An error names the setting whose port or address is unavailable.
    pub fn bind(startup: &Startup) -> Result<Self, AnyError> {
        let explain = |[port_setting, bind_setting]: [&str; 2],
                       bound: std::io::Result<Listener>| {
            bound.map_err(|error| match error.kind() {
                ErrorKind::AddrInUse => format!(
                    "{port_setting}: {error}: another process is using it; choose another with --{port_setting}"
                ),
                ErrorKind::AddrNotAvailable => format!("{bind_setting}: {error}"),
                _ => format!("{port_setting}: {error}"),
            })
        };
        let optional = |settings, addresses, port| match port {
            0 => Ok(None),
            port => explain(settings, bind(addresses, port, startup.tcp_backlog)).map(Some),
        };
        let reserved = |setting, port| match port {
            0 => Ok(None),
            port => explain([setting, "bind"], reserve(&startup.bind, port)).map(Some),
        };
        let memcached = reserved("memcached-port", startup.memcached_port)?;
        let (cluster_port, http_port) = (startup.cluster.cluster_port, startup.http_port);
        if !has_port(startup) && startup.unix_socket.is_none() {
            return Err(NO_PORT.into());
        }
        if let Some(mistake) = sentinel_mistake(startup).or(replica_port_mistake(startup)) {
            return Err(mistake.into());
        }
        let (tls, hosts, http_hosts) = (&startup.tls, &startup.bind, &startup.http_bind);
        let [replica_port, tls_replica_port] = startup.cluster.replica_ports;
        Ok(Self {
            clients: optional(["port", "bind"], hosts, startup.port)?,
            cluster: optional(["cluster-port", "bind"], hosts, cluster_port)?,
            replica: optional(["cluster-replica-port", "bind"], hosts, replica_port)?,
            memcached,
            sentinel: reserved("sentinel-port", startup.sentinel.port)?,
            http: optional(["http-port", "http-bind"], http_hosts, http_port)?,
            tls: TlsPorts {
                clients: optional(["tls-port", "bind"], hosts, tls.port)?,
                cluster: optional(["tls-cluster-port", "bind"], hosts, tls.cluster_port)?,
                replica: optional(
                    ["tls-cluster-replica-port", "bind"],
                    hosts,
                    tls_replica_port,
                )?,
                http: optional(["tls-http-port", "http-bind"], http_hosts, tls.http_port)?,
                sentinel: reserved("tls-sentinel-port", tls.sentinel_port)?,
                memcached: reserved("tls-memcached-port", tls.memcached_port)?,
            },
            peers: peer_sockets(startup)?,
        })
    }

    /// 0 if there is no peer port.
    pub fn peer_port(&self) -> u16 {
        let address = self.peers.first().map(TcpListener::local_addr);
        address.and_then(Result::ok).map_or(0, |it| it.port())
    }

    pub fn peer_addresses(&self) -> std::io::Result<Vec<IpAddr>> {
        let listening = self.peers.iter().map(TcpListener::local_addr);
        listening.map(|address| Ok(address?.ip())).collect()
    }
}

/// A node with TCP ports can do without the socket: the server that it replaces may still be using
/// the file.
pub fn unix_socket(startup: &Startup) -> Result<Option<UnixSocket>, AnyError> {
    let Some(path) = &startup.unix_socket else {
        return Ok(None);
    };
    match UnixSocket::bind(path, startup.unix_socket_mode, startup.tcp_backlog) {
        Ok(socket) => Ok(Some(socket)),
        Err(error) if has_port(startup) => {
            let path = path.display();
            tracing::error!("unixsocket: {path}: {error}; clients can connect by TCP only");
            Ok(None)
        }
        Err(error) => Err(format!("unixsocket: {}: {error}", path.display()).into()),
    }
}

/// A node with `join` must be reachable; any other can run without a peer port.
fn peer_sockets(startup: &Startup) -> Result<Vec<TcpListener>, AnyError> {
    let cluster = &startup.cluster;
    if cluster.peer_port == 0 {
        return match cluster.join.is_empty() {
            true => Ok(Vec::new()),
            false => Err(JOIN_NEEDS_PORT.into()),
        };
    }
    // Bound but not listening. While this node loads, a dialer is refused and retries promptly,
    // instead of timing out in the handshake and backing off.
    match reserve(&cluster.peer_bind, cluster.peer_port) {
        Ok(listener) => Ok(listener.into_sockets()),
        Err(error) if cluster.join.is_empty() => {
            tracing::error!(%error, "cannot bind --peer-port; no other node can join this one");
            Ok(Vec::new())
        }
        Err(error) => Err(format!("peer-port: {error}").into()),
    }
}

const NO_PORT: &str =
    "port, cluster-port and their TLS variants are all 0: no client could connect";

fn has_port(startup: &Startup) -> bool {
    let tls = &startup.tls;
    [startup.port, startup.cluster.cluster_port] != [0; 2] || [tls.port, tls.cluster_port] != [0; 2]
}
const JOIN_NEEDS_PORT: &str = "join needs a peer-port, so that other nodes can reach this one";

fn sentinel_mistake(startup: &Startup) -> Option<&'static str> {
    let sentinel = &startup.sentinel;
    if !sentinel.announced.has_sentinel() {
        None
    } else if [startup.port, startup.tls.port] == [0; 2] {
        Some("a Sentinel port needs port or tls-port, to which it sends its clients")
    } else if sentinel.master_name.is_empty() {
        Some("sentinel-master-name must not be empty")
    } else {
        None
    }
}

fn replica_port_mistake(startup: &Startup) -> Option<&'static str> {
    let [port, tls_port] = startup.cluster.replica_ports;
    if port > 0 && startup.cluster.cluster_port == 0 {
        Some("cluster-replica-port needs cluster-port, to which it redirects writes")
    } else if tls_port > 0 && startup.tls.cluster_port == 0 {
        Some("tls-cluster-replica-port needs tls-cluster-port, to which it redirects writes")
    } else {
        None
    }
}

/// The errors that follow from the port and TLS settings alone.
pub fn mistakes(startup: &Startup) -> Vec<String> {
    let cluster = &startup.cluster;
    let mut mistakes = Vec::new();
    if !has_port(startup) && startup.unix_socket.is_none() {
        mistakes.push(NO_PORT.to_string());
    }
    if cluster.peer_port == 0 && !cluster.join.is_empty() {
        mistakes.push(JOIN_NEEDS_PORT.to_string());
    }
    mistakes.extend(sentinel_mistake(startup).map(String::from));
    mistakes.extend(replica_port_mistake(startup).map(String::from));
    let peers: Vec<IpAddr> = cluster.peer_bind.iter().map(|address| address.ip).collect();
    if let Err(error) = security(cluster, &peers) {
        mistakes.push(error.to_string());
    }
    let tls = &startup.tls;
    if let Some(Err(error)) = tls.is_wanted().then(|| ClientCertificates::load(tls)) {
        mistakes.push(error.to_string());
    }
    let ports = all_ports(startup);
    for (place, (name, here, port)) in ports.iter().enumerate() {
        for (other, there, _) in ports[..place].iter().filter(|(.., other)| other == port) {
            if *port > 0 && share_an_address(here, there) {
                mistakes.push(format!("{other} and {name} are both {port}"));
            }
        }
    }
    mistakes
}

/// Tries to bind each port without listening on it. A port in use is only a warning, because the
/// node may be running.
pub fn probe(startup: &Startup, found: &mut Preflight) {
    for (name, addresses, port) in all_ports(startup) {
        let Some(Err(error)) = (port > 0).then(|| reserve(addresses, port)) else {
            continue;
        };
        let is_optional = name == "peer-port" && startup.cluster.join.is_empty();
        match is_optional || error.kind() == ErrorKind::AddrInUse {
            true => found.warnings.push(format!("{name}: {error}")),
            false => found.errors.push(format!("{name}: {error}")),
        }
    }
    if let Some(path) = &startup.unix_socket {
        let list = match has_port(startup) {
            true => &mut found.warnings,
            false => &mut found.errors,
        };
        // A start creates the data directory first.
        let is_in_dir = path.parent() == Some(&startup.dir);
        let error = check_creatable(path).err().filter(|_| !is_in_dir);
        list.extend(error.map(|error| format!("unixsocket: {}: {error}", path.display())));
    }
}

fn all_ports(startup: &Startup) -> [(&'static str, &[BindAddress], u16); 13] {
    let (cluster, tls) = (&startup.cluster, &startup.tls);
    [
        ("port", &startup.bind, startup.port),
        ("cluster-port", &startup.bind, cluster.cluster_port),
        ("http-port", &startup.http_bind, startup.http_port),
        ("peer-port", &cluster.peer_bind, cluster.peer_port),
        ("tls-port", &startup.bind, tls.port),
        ("tls-cluster-port", &startup.bind, tls.cluster_port),
        (
            "cluster-replica-port",
            &startup.bind,
            cluster.replica_ports[0],
        ),
        (
            "tls-cluster-replica-port",
            &startup.bind,
            cluster.replica_ports[1],
        ),
        ("tls-http-port", &startup.http_bind, tls.http_port),
        ("memcached-port", &startup.bind, startup.memcached_port),
        ("tls-memcached-port", &startup.bind, tls.memcached_port),
        ("sentinel-port", &startup.bind, startup.sentinel.port),
        ("tls-sentinel-port", &startup.bind, tls.sentinel_port),
    ]
}

fn share_an_address(here: &[BindAddress], there: &[BindAddress]) -> bool {
    let meet = |a: IpAddr, b: IpAddr| {
        a == b || a.is_ipv4() == b.is_ipv4() && (a.is_unspecified() || b.is_unspecified())
    };
    here.iter()
        .any(|one| there.iter().any(|other| meet(one.ip, other.ip)))
}

pub fn addresses_of(listener: Option<&Listener>) -> Vec<SocketAddr> {
    listener.map(Listener::addresses).unwrap_or_default()
}

pub fn security(cluster: &ClusterSettings, listening: &[IpAddr]) -> Result<PeerSecurity, AnyError> {
    let secret = match cluster.secret.as_str() {
        "" => None,
        text => Some(match cluster.secret_file.as_str() {
            "" => Secret::new(text)?,
            file => Secret::new(text)?.following(Path::new(file)),
        }),
    };
    let files = [
        &cluster.peer_tls_cert_file,
        &cluster.peer_tls_key_file,
        &cluster.peer_tls_ca_file,
    ];
    let tls = match files.map(|file| Path::new(file.as_str())) {
        [cert, key, ca] if files.iter().all(|file| !file.is_empty()) => {
            let password = &cluster.peer_tls_key_password;
            Some(Arc::new(PeerTls::load(cert, key, password, ca)?))
        }
        _ if files.iter().all(|file| file.is_empty()) => None,
        _ => {
            return Err("peer-tls-cert-file, peer-tls-key-file and peer-tls-ca-file must be set together: give all three or none".into())
        }
    };
    let security = PeerSecurity { secret, tls };
    for address in listening {
        security.may_listen(*address)?;
    }
    Ok(security)
}
