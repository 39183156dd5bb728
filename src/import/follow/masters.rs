//! Finds the servers that together hold all keys: a single server, or the masters of a Redis Cluster. Does not follow them.

use std::net::IpAddr;
use std::time::Duration;

use super::ConnectAt;
use crate::link::{Answer, Duplex, ServerLink};

const SLOTS: u32 = 16_384;

/// A source server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OldMaster {
    pub host: String,
    /// Tried if `host` fails. A node may announce both an IP address and a hostname, and its certificate may be valid for only one of them.
    pub other_host: Option<String>,
    pub port: u16,
    /// The node id and the slot ranges as CLUSTER NODES prints them. Both are empty for a single server.
    pub id: String,
    pub slots: String,
}

impl OldMaster {
    /// # Errors
    /// The errors of all addresses that were tried.
    pub fn connect(
        &self,
        connect: &ConnectAt,
        timeout: Duration,
    ) -> Result<Box<dyn Duplex>, String> {
        connect(&self.host, self.port, timeout).or_else(|first| match &self.other_host {
            Some(host) => {
                connect(host, self.port, timeout).map_err(|error| format!("{first}; {error}"))
            }
            None => Err(first),
        })
    }

    pub fn is_in_cluster(&self) -> bool {
        !self.slots.is_empty()
    }
}

impl std::fmt::Display for OldMaster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// Asks the server at `host` and `port`, to which `link` is connected.
///
/// # Errors
/// The server does not answer, a master with slots is down, or slots are being migrated.
pub fn find(link: &mut ServerLink, host: &str, port: u16) -> Result<Vec<OldMaster>, String> {
    if !ask_text(link, &[b"INFO", b"cluster"])?.contains("cluster_enabled:1") {
        return Ok(vec![OldMaster {
            host: host.into(),
            port,
            ..OldMaster::default()
        }]);
    }
    masters_in(&ask_text(link, &[b"CLUSTER", b"NODES"])?, host)
}

/// Sends a command to which the old server replies with a bulk string.
pub fn ask_text(link: &mut ServerLink, words: &[&[u8]]) -> Result<String, String> {
    match link.ask(words) {
        Ok(Answer::Text(text)) => Ok(String::from_utf8_lossy(&text).into_owned()),
        Ok(Answer::Error(error)) => Err(error),
        Ok(_) => Err("the old server sent a reply that is not valid for Redis".into()),
        Err(error) => Err(error.to_string()),
    }
}

/// How the slots are divided among the masters. A failover does not change it.
pub fn slot_layout(masters: &[OldMaster]) -> String {
    let slots: Vec<&str> = masters.iter().map(|master| &*master.slots).collect();
    slots.join(",")
}

/// The number of slots that no master serves; 0 for a single server.
pub fn unassigned_slots(masters: &[OldMaster]) -> u32 {
    if !masters.iter().any(OldMaster::is_in_cluster) {
        return 0;
    }
    let ranges = masters.iter().flat_map(|master| master.slots.split(' '));
    let sizes = ranges.filter_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let span = last.parse::<u16>().ok()?.checked_sub(first.parse().ok()?)?;
        Some(u32::from(span) + 1)
    });
    SLOTS.saturating_sub(sizes.fold(0, u32::saturating_add))
}

/// Parses lines of `id ip:port@bus[,hostname[,name=value...]] flags master ping pong epoch state slots...`.
fn masters_in(nodes: &str, asked: &str) -> Result<Vec<OldMaster>, String> {
    let mut masters = Vec::new();
    for line in nodes.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [id, address, flags, _, _, _, _, _, slots @ ..] = &words[..] else {
            continue;
        };
        let has_flag = |wanted: &str| flags.split(',').any(|flag| flag == wanted);
        if !has_flag("master") || slots.is_empty() {
            continue;
        }
        if slots.iter().any(|slot| slot.starts_with('[')) {
            return Err(
                "slots of the old cluster are being moved: wait until the resharding is complete"
                    .into(),
            );
        }
        let slots = slots.join(" ");
        let endpoint = address.split(['@', ',']).next().unwrap_or_default();
        if has_flag("fail") || has_flag("noaddr") {
            return Err(format!(
                "the master {endpoint} of the old cluster is down, so the keys of slots {slots} cannot be read: restart it, or fail over to one of its replicas"
            ));
        }
        let (ip, port) = endpoint.rsplit_once(':').unwrap_or_default();
        let port = port
            .parse()
            .map_err(|_| format!("CLUSTER NODES of the old server has no port in '{line}'"))?;
        // A node that has met no other does not know its own address.
        let ip = if ip.is_empty() { asked } else { ip };
        let hostname = address.split(',').nth(1);
        let hostname = hostname.filter(|name| !name.is_empty() && *name != ip);
        // The kind of address that reached the first node is the likeliest to work for the others.
        let (host, other_host) = match hostname {
            Some(name) if asked.parse::<IpAddr>().is_err() => (name, Some(ip)),
            hostname => (ip, hostname),
        };
        masters.push(OldMaster {
            host: host.into(),
            other_host: other_host.map(str::to_string),
            port,
            id: id.to_string(),
            slots,
        });
    }
    masters.sort_by(|one, other| one.slots.cmp(&other.slots));
    match masters.is_empty() {
        true => Err("the old cluster has no master with slots".into()),
        false => Ok(masters),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn masters_with_slots_are_followed() {
        let nodes =
            "a 10.0.0.1:7000@17000,,shard-id=1 myself,master - 0 0 1 connected 5461-10922 16000\n\
                     b 10.0.0.2:7001@17001 slave a 0 0 1 connected\n\
                     c :7002@17002 master - 0 0 2 connected 0-5460\n\
                     d 10.0.0.4:7003@17003 master,fail - 0 0 3 disconnected\n\
                     e 10.0.0.5:7004@17004 master - 0 0 4 connected\n";
        let found = masters_in(nodes, "seed").unwrap();
        let names: Vec<String> = found.iter().map(OldMaster::to_string).collect();
        assert_eq!(names, ["seed:7002", "10.0.0.1:7000"]);
        assert_eq!(slot_layout(&found), "0-5460,5461-10922 16000");
        assert_eq!(unassigned_slots(&found), 16_384 - 10_924);
        assert_eq!(unassigned_slots(&[OldMaster::default()]), 0);
    }

    /// A master that was down was skipped, and the import reported success with a third of the keys missing.
    #[test]
    fn a_cluster_whose_keys_cannot_all_be_read_is_refused() {
        for (nodes, reason) in [
            (
                "a 10.0.0.1:7000@17000 master - 0 0 1 connected 0-5 [5->-b]",
                "being moved",
            ),
            (
                "a 10.0.0.1:7000@17000 master,fail - 0 0 1 disconnected 0-5",
                "is down",
            ),
            ("", "no master"),
        ] {
            assert!(masters_in(nodes, "s").unwrap_err().contains(reason));
        }
    }

    #[test]
    fn a_master_is_reached_by_the_name_or_the_address_that_its_certificate_has() {
        let nodes = "a 10.0.0.1:7000@17000,one.example master - 0 0 1 connected 0-16383";
        for (seed, first) in [("seed.example", "one.example"), ("10.0.0.9", "10.0.0.1")] {
            let master = masters_in(nodes, seed).unwrap().remove(0);
            assert_eq!(master.host, first);
            for (valid, is_reached) in [("one.example", true), ("10.0.0.1", true), ("", false)] {
                let connect: ConnectAt = Arc::new(move |host, _, _| match host == valid {
                    true => Ok(Box::new(std::io::Cursor::new(Vec::new()))),
                    false => Err("invalid certificate".into()),
                });
                assert_eq!(master.connect(&connect, Duration::ZERO).is_ok(), is_reached);
            }
        }
    }
}
