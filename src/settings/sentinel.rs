//! The settings of the Sentinel ports.

use super::table::Id;
use super::values::Values;

/// How a node answers Sentinel clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentinelSettings {
    /// 0: none. The TLS port is [`TlsSettings::sentinel_port`](crate::TlsSettings).
    pub port: u16,
    pub master_name: String,
    pub requires_login: bool,
    pub announced: SentinelPorts,
}

/// The ports at which Sentinel clients reach a node, besides its plain port; 0: it has no such port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SentinelPorts {
    pub sentinel: u16,
    pub tls_sentinel: u16,
    pub tls_data: u16,
}

impl SentinelSettings {
    pub(super) fn from_values(values: &Values) -> Self {
        let announced = |port, announce| values.announced_port(port, announce);
        let ports = SentinelPorts {
            sentinel: announced(Id::SentinelPort, Id::AnnounceSentinelPort),
            tls_sentinel: announced(Id::TlsSentinelPort, Id::AnnounceTlsSentinelPort),
            tls_data: announced(Id::TlsPort, Id::AnnounceTlsPort),
        };
        Self {
            port: values.number(Id::SentinelPort) as u16,
            master_name: values.string(Id::SentinelMasterName).to_string(),
            requires_login: values.number(Id::SentinelAuth) != 0,
            announced: match ports.has_sentinel() {
                true => ports,
                false => SentinelPorts::default(),
            },
        }
    }
}

impl SentinelPorts {
    pub fn has_sentinel(self) -> bool {
        self.sentinel > 0 || self.tls_sentinel > 0
    }

    /// The form in which the cluster stores them.
    pub fn to_text(self) -> String {
        format!("{} {} {}", self.sentinel, self.tls_sentinel, self.tls_data)
    }

    /// Reads [`SentinelPorts::to_text`].
    pub fn from_text(text: &str) -> Option<Self> {
        let mut ports = text.split(' ').map(|port| port.parse().ok());
        Some(Self {
            sentinel: ports.next()??,
            tls_sentinel: ports.next()??,
            tls_data: ports.next()??,
        })
    }
}
