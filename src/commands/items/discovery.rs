//! The list of nodes for the discovery clients of Amazon ElastiCache. Resolves no names.

use std::net::IpAddr;

use ringfort_protocol::{Proto, Reply};

use crate::{Call, CommandResult, Host, Pending, Session};

/// The nodes that a discovery client may use.
pub struct ItemServers {
    /// It grows with every change of the list.
    pub version: u64,
    pub servers: Vec<ItemServer>,
}

pub struct ItemServer {
    pub host: String,
    /// Without one, the client resolves the host.
    pub address: Option<IpAddr>,
    pub port: u16,
}

impl ItemServers {
    /// The reply to RF.SERVERS, which is the value of the configuration `cluster`.
    pub fn reply(&self) -> Vec<u8> {
        let entry = |server: &ItemServer| {
            let address = server.address.map(|it| it.to_string()).unwrap_or_default();
            format!("{}|{address}|{}", server.host, server.port)
        };
        let entries = Vec::from_iter(self.servers.iter().map(entry)).join(" ");
        let mut out = Vec::new();
        Reply::new(&mut out, Proto::Resp2)
            .bulk(format!("{}\n{entries}\n", self.version).as_bytes());
        out
    }
}

/// RF.SERVERS
pub fn servers(session: &mut Session, _: &dyn Host, _: &Call, _: &mut Reply) -> CommandResult {
    let is_tls = session.is_tls;
    session.pending = Some(Pending::ItemServers { is_tls });
    Ok(())
}
