//! A node's cluster settings: ports, addresses and replication factor.

use super::forms::{parse_host_ports, BindAddress, HostPort};
use super::table::Id;
use super::values::Values;

/// The settings under the heading "Cluster" that hold from start to end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    /// For cluster-aware clients, on the addresses of `bind`; 0: none.
    pub cluster_port: u16,
    /// The ports at which the node is listed as a replica, without and with TLS; 0: none.
    pub replica_ports: [u16; 2],
    pub announced_replica_ports: [u16; 2],
    /// Those that its clients have; never more than there are.
    pub databases: u32,
    /// For other nodes; 0 only where the plain port is 0 and nothing else was said.
    pub peer_port: u16,
    pub peer_bind: Vec<BindAddress>,
    /// Empty: an address on which the node listens.
    pub announce_host: String,
    /// 0: the port itself, here and in the two that follow.
    pub announce_port: u16,
    pub announce_cluster_port: u16,
    pub announce_peer_port: u16,
    pub join: Vec<HostPort>,
    /// 0: forms no cluster together with those of `join`.
    pub bootstrap_expect: u16,
    /// Empty: none.
    pub secret: String,
    /// The file that it may come from; empty: none.
    pub secret_file: String,
    /// Files in PEM; empty: none.
    pub peer_tls_cert_file: String,
    pub peer_tls_key_file: String,
    /// Of the key; empty: none.
    pub peer_tls_key_password: String,
    pub peer_tls_ca_file: String,
    pub replicas: u8,
    /// `share-groups`, for founding a cluster.
    pub shares_groups: bool,
    /// Empty: fails alone.
    pub zone: String,
    pub weight: u16,
}

impl Values {
    /// The port that clients are told; 0 if `port` is disabled.
    pub(super) fn announced_port(&self, port: Id, announce: Id) -> u16 {
        match (self.number(port), self.number(announce)) {
            (0, _) => 0,
            (port, 0) | (_, port) => port as u16,
        }
    }
}

impl ClusterSettings {
    pub(super) fn from_values(values: &Values) -> Self {
        let port = |id| values.number(id) as u16;
        let text = |id| values.string(id).to_string();
        Self {
            cluster_port: port(Id::ClusterPort),
            replica_ports: [Id::ClusterReplicaPort, Id::TlsClusterReplicaPort].map(port),
            announced_replica_ports: [
                values.announced_port(Id::ClusterReplicaPort, Id::AnnounceClusterReplicaPort),
                values.announced_port(Id::TlsClusterReplicaPort, Id::AnnounceTlsClusterReplicaPort),
            ],
            databases: values.cluster_databases() as u32,
            peer_port: port(Id::PeerPort),
            peer_bind: values.addresses(Id::PeerBind),
            announce_host: text(Id::AnnounceHost),
            announce_port: port(Id::AnnouncePort),
            announce_cluster_port: port(Id::AnnounceClusterPort),
            announce_peer_port: port(Id::AnnouncePeerPort),
            // The table let only such places in.
            join: parse_host_ports(values.string(Id::Join)).unwrap_or_default(),
            bootstrap_expect: port(Id::BootstrapExpect),
            secret: text(Id::ClusterSecret),
            secret_file: text(Id::ClusterSecretFile),
            peer_tls_cert_file: text(Id::PeerTlsCertFile),
            peer_tls_key_file: text(Id::PeerTlsKeyFile),
            peer_tls_key_password: text(Id::PeerTlsKeyFilePass),
            peer_tls_ca_file: text(Id::PeerTlsCaFile),
            replicas: values.number(Id::Replicas) as u8,
            shares_groups: values.number(Id::ShareGroups) != 0,
            zone: text(Id::Zone),
            weight: port(Id::Weight),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Builder, Settings};

    fn settings(flags: &[(&str, &str)]) -> Settings {
        let builder = Builder::new().flags(flags.iter().copied());
        builder.expect("settings that hold").build()
    }

    fn refused(name: &str, value: &str) -> String {
        let refused = Builder::new().flags([(name, value)]).err();
        refused.expect("a refusal").to_string()
    }

    #[test]
    fn the_ports_follow_the_plain_one_unless_they_are_given() {
        let ports = |flags: &[(&str, &str)]| {
            let startup = settings(flags).startup().clone();
            let cluster = &startup.cluster;
            (cluster.cluster_port, startup.http_port, cluster.peer_port)
        };
        assert_eq!(ports(&[]), (7379, 8379, 16379));
        assert_eq!(ports(&[("port", "7001")]), (8001, 9001, 17001));
        assert_eq!(ports(&[("port", "60000")]), (61_000, 62_000, 50_000));
        assert_eq!(ports(&[("port", "65535")]), (64_535, 63_535, 55_535));
        assert_eq!(ports(&[("port", "0")]), (0, 8379, 0));
        let given = [("cluster-port", "0"), ("peer-port", "9"), ("port", "7001")];
        assert_eq!(ports(&given), (0, 9001, 9));
        let given = [("http-port", "8379"), ("port", "7001")];
        assert_eq!(ports(&given).1, 8379);
        assert_eq!(ports(&[("http-port", "0")]).1, 0);
    }

    /// A node without a plain port, or whose cluster port lies where the HTTP port would, had its probes at 8379.
    #[test]
    fn there_is_an_http_port_whatever_the_others_are() {
        let http_port = |flags: &[(&str, &str)]| settings(flags).startup().http_port;
        assert_eq!(http_port(&[("port", "0")]), 8379);
        assert_eq!(
            http_port(&[("port", "7000"), ("cluster-port", "9000")]),
            8379
        );
        assert_eq!(http_port(&[("port", "7000"), ("peer-port", "9000")]), 8379);
    }

    #[test]
    fn join_names_hosts_and_ports() {
        let place = |host: &str, port| HostPort {
            host: host.into(),
            port,
        };
        let joined = settings(&[("join", "a.example:16379,[::1]:7, 10.0.0.1:8")]);
        assert_eq!(
            joined.startup().cluster.join,
            [
                place("a.example", 16379),
                place("::1", 7),
                place("10.0.0.1", 8)
            ]
        );
        assert!(settings(&[("join", "")]).startup().cluster.join.is_empty());
        for wrong in ["a", "a:", "a:0", "a:70000", ":7", "::1:7", "[::1]", "a:7x"] {
            let text = refused("join", wrong);
            assert!(text.contains("HOST:PORT"), "{wrong}: {text}");
        }
        assert!(refused("join", &"a:1 ".repeat(65)).contains("at most 64"));
    }

    #[test]
    fn the_environment_names_the_nodes_to_join() {
        let variable = ("RINGFORT_JOIN".to_string(), "a:1 b:2".to_string());
        let settings = Builder::new().environment([variable]).unwrap().build();
        assert_eq!(settings.startup().cluster.join.len(), 2);
    }

    #[test]
    fn the_secret_of_the_cluster_is_never_shown() {
        let sealed = settings(&[("cluster-secret", "hush")]);
        assert_eq!(sealed.startup().cluster.secret, "hush");
        let shown = sealed.get(&["cluster-*"]);
        assert!(shown.contains(&("cluster-secret".into(), "(hidden)".into())));
        assert!(!format!("{shown:?}").contains("hush"));
        assert_eq!(settings(&[]).get(&["cluster-secret"])[0].1, "");
    }

    #[test]
    fn what_clients_parse_holds_no_blanks() {
        assert!(refused("announce-host", "a b").contains("spaces and control characters"));
        assert!(refused("announce-host", &"a".repeat(256)).contains("at most 255"));
        assert!(refused("zone", "a\nb").contains("spaces and control characters"));
    }
}
