//! The TLS settings for client connections. Does not read the certificate files.

use super::choices::{TlsAuthClients, TlsAuthClientsUser};
use super::table::Id;
use super::values::Values;

/// A certificate and its key: files in PEM, empty where there is none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsIdentity {
    pub cert_file: String,
    pub key_file: String,
    /// Of the key; empty: none.
    pub key_password: String,
}

/// Reads the files that new settings name, or says why they are unusable. Changes nothing.
pub type TlsLoader = Box<dyn Fn(TlsSettings) -> Result<TlsSwitch, String> + Send + Sync>;
/// Makes new connections use what a [`TlsLoader`] has read.
pub type TlsSwitch = Box<dyn FnOnce()>;

/// Ports and certificates for clients that speak TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// For plain clients, cluster-aware ones, HTTP, Sentinel and memcached clients; 0: none.
    pub port: u16,
    pub cluster_port: u16,
    pub http_port: u16,
    pub sentinel_port: u16,
    pub memcached_port: u16,
    /// The port that cluster clients are told; 0 without `cluster_port`.
    pub announced_cluster_port: u16,
    /// What clients are shown.
    pub own: TlsIdentity,
    /// What other servers are shown.
    pub towards_servers: TlsIdentity,
    /// A file in PEM; empty: none.
    pub ca_cert_file: String,
    pub auth_clients: TlsAuthClients,
    pub auth_clients_user: TlsAuthClientsUser,
    pub protocols: String,
    /// Empty: all.
    pub ciphersuites: String,
}

impl TlsSettings {
    pub(super) fn from_values(values: &Values) -> Self {
        let port = |id| values.number(id) as u16;
        let text = |id| values.string(id).to_string();
        let own = TlsIdentity {
            cert_file: text(Id::TlsCertFile),
            key_file: text(Id::TlsKeyFile),
            key_password: text(Id::TlsKeyFilePass),
        };
        Self {
            port: port(Id::TlsPort),
            cluster_port: port(Id::TlsClusterPort),
            http_port: port(Id::TlsHttpPort),
            sentinel_port: port(Id::TlsSentinelPort),
            memcached_port: port(Id::TlsMemcachedPort),
            announced_cluster_port: values
                .announced_port(Id::TlsClusterPort, Id::AnnounceTlsClusterPort),
            towards_servers: match text(Id::TlsClientCertFile).is_empty() {
                true => own.clone(),
                false => TlsIdentity {
                    cert_file: text(Id::TlsClientCertFile),
                    key_file: text(Id::TlsClientKeyFile),
                    key_password: text(Id::TlsClientKeyFilePass),
                },
            },
            own,
            ca_cert_file: text(Id::TlsCaCertFile),
            auth_clients: TlsAuthClients::from_position(values.number(Id::TlsAuthClients)),
            auth_clients_user: TlsAuthClientsUser::from_position(
                values.number(Id::TlsAuthClientsUser),
            ),
            protocols: text(Id::TlsProtocols),
            ciphersuites: text(Id::TlsCiphersuites),
        }
    }

    /// Whether anybody is to speak TLS here.
    pub fn is_wanted(&self) -> bool {
        self.port > 0
            || self.cluster_port > 0
            || self.http_port > 0
            || self.sentinel_port > 0
            || self.memcached_port > 0
    }
}
