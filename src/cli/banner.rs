//! The start-up banner of a node. With JSON logging it is a single log line.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ringfort_settings::{
    Durability, Id, LogFormat, MaxmemoryPolicy, Profile, Settings, ValueSource,
};
use serde_json::json;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

/// Where a node listens.
#[derive(Clone, Copy, Debug)]
pub struct ListenAddresses<'a> {
    pub clients: &'a [SocketAddr],
    pub unix_socket: Option<&'a std::path::Path>,
    pub cluster: &'a [SocketAddr],
    pub memcached: &'a [SocketAddr],
    pub tls_memcached: &'a [SocketAddr],
    pub http: &'a [SocketAddr],
    /// The TLS counterparts of the three above.
    pub tls: &'a [Vec<SocketAddr>; 3],
    /// Without and with TLS.
    pub sentinel: &'a [Vec<SocketAddr>; 2],
    pub replica: &'a [Vec<SocketAddr>; 2],
}

/// Renders the banner for a node with these addresses.
pub fn banner(settings: &Settings, places: ListenAddresses) -> String {
    match settings.startup().log_format {
        LogFormat::Text => lines(settings, places),
        LogFormat::Json => object(settings, places),
    }
}

/// How much data the node may hold and what happens beyond that. Neither a missing limit nor a derived one should come as a surprise.
pub fn memory_notice(settings: &Settings) -> String {
    let live = settings.live();
    if live.maxmemory_bytes == 0 {
        return "maxmemory is not set: data can grow until the machine runs out of memory. Set maxmemory, or use --profile cache".into();
    }
    let origin = match (settings.source(Id::Maxmemory), settings.startup().profile) {
        (ValueSource::Cluster, _) => ", the cluster value",
        (ValueSource::Local, _) => "",
        _ if settings.origin(Id::Maxmemory).is_some() => "",
        (_, Profile::Cache) => ", chosen by profile cache",
        (_, Profile::None) => ", derived from the container's memory limit",
    };
    let beyond = match live.maxmemory_policy {
        MaxmemoryPolicy::Noeviction => "writes are refused",
        _ => "keys are evicted",
    };
    let limit = match live.maxmemory_bytes >> 20 {
        0 => format!("{} bytes", live.maxmemory_bytes),
        mib => format!("{mib} MiB"),
    };
    let policy = live.maxmemory_policy.name();
    format!("maxmemory is {limit}{origin}: above it {beyond} ({policy})")
}

fn greeting() -> String {
    format!("ringfort {} is ready.", env!("CARGO_PKG_VERSION"))
}

/// The banner as a JSON object, with the standard log fields.
fn object(settings: &Settings, places: ListenAddresses) -> String {
    let (startup, live) = (settings.startup(), settings.live());
    let now = OffsetDateTime::now_utc().format(&Rfc3339);
    let mut object = json!({
        "timestamp": now.unwrap_or_default(),
        "level": "INFO",
        "message": greeting(),
        "dir": startup.dir,
        "durability": startup.durability.name(),
        "profile": startup.profile.name(),
        "maxmemory": live.maxmemory_bytes,
        "maxmemory_policy": live.maxmemory_policy.name(),
    });
    let [clients_by_tls, cluster_by_tls, https] = places.tls;
    for (name, addresses) in [
        ("clients", places.clients),
        ("cluster", places.cluster),
        ("memcached", places.memcached),
        ("memcached_by_tls", places.tls_memcached),
        ("http", places.http),
        ("clients_by_tls", clients_by_tls),
        ("cluster_by_tls", cluster_by_tls),
        ("https", https),
        ("cluster_replica", &places.replica[0]),
        ("cluster_replica_by_tls", &places.replica[1]),
        ("sentinel", &places.sentinel[0]),
        ("sentinel_by_tls", &places.sentinel[1]),
    ] {
        if !addresses.is_empty() {
            object[name] = json!(addresses);
        }
    }
    if let Some(path) = places.unix_socket {
        object["unixsocket"] = json!(path.to_string_lossy());
    }
    let urls = [("http", places.http), ("https", https)];
    let url = |(scheme, at): (&str, &[SocketAddr])| {
        Some(format!("{scheme}://{}/", from_here(*at.first()?)))
    };
    if let Some(url) = urls.into_iter().find_map(url) {
        object["dashboard"] = json!(url);
    }
    format!("{object}\n")
}

fn lines(settings: &Settings, places: ListenAddresses) -> String {
    let startup = settings.startup();
    let mut text = greeting() + "\n";
    for address in places.clients {
        let here = from_here(*address);
        let (ip, port) = (here.ip(), here.port());
        text += &format!("  Redis clients: {address}    (redis-cli -h {ip} -p {port})\n");
    }
    if let Some(path) = places.unix_socket {
        let path = path.display();
        text += &format!("  Unix socket:   {path}    (redis-cli -s {path})\n");
    }
    for address in places.cluster {
        let here = from_here(*address);
        let (ip, port) = (here.ip(), here.port());
        text += &format!("  Cluster:       {address}    (redis-cli -c -h {ip} -p {port})\n");
    }
    for (what, addresses) in ["Replica:", "TLS, replica:"].iter().zip(places.replica) {
        for address in addresses {
            text += &format!("  {what:<14} {address}\n");
        }
    }
    for address in places.memcached {
        text += &format!("  memcached:     {address}\n");
    }
    for address in places.tls_memcached {
        text += &format!("  memcached:     {address}    (TLS)\n");
    }
    for (what, addresses) in ["Sentinel:", "TLS, Sentinel:"].iter().zip(places.sentinel) {
        for address in addresses {
            let name = &startup.sentinel.master_name;
            text += &format!("  {what:<14} {address}    (master name: {name})\n");
        }
    }
    for address in places.http {
        let here = from_here(*address);
        text += &format!("  Dashboard:     http://{here}/\n");
        text += &format!("  HTTP:          http://{here}/metrics  /healthz  /readyz\n");
    }
    for address in &places.tls[2] {
        text += &format!("  Dashboard:     https://{}/\n", from_here(*address));
    }
    for (what, addresses) in ["clients", "cluster", "HTTPS"].iter().zip(places.tls) {
        for address in addresses {
            text += &format!("  TLS, {:<9} {address}\n", format!("{what}:"));
        }
    }
    let kept = match startup.durability {
        Durability::None => "none: keys are kept in memory only",
        durability => durability.name(),
    };
    text += &format!("  Data:          {} ({kept})\n", startup.dir.display());
    text + &format!("  Memory:        {}\n", memory_notice(settings))
}

/// An address that local clients can connect to, which a wildcard address is not.
pub(super) fn from_here(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_settings::Builder;

    /// Regression: `ringfort --log-format json 2>&1 | jq` failed at the first line.
    #[test]
    fn whoever_reads_objects_gets_one() {
        let settings = Builder::new().text("a.toml".as_ref(), "log-format = 'json'");
        let at = ["127.0.0.1:6379".parse().unwrap()];
        let text = banner(
            &settings.unwrap().build(),
            ListenAddresses {
                unix_socket: None,
                clients: &at,
                cluster: &[],
                tls_memcached: &[],
                memcached: &[],
                http: &[],
                sentinel: &[vec![], vec![]],
                replica: &[vec![], vec![]],
                tls: &[vec![], vec![], at.to_vec()],
            },
        );
        assert_eq!(text.lines().count(), 1);
        let object: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(object["message"], greeting());
        assert_eq!(object["clients"], json!(["127.0.0.1:6379"]));
        assert_eq!(object["https"], object["clients"]);
        assert_eq!(object["dashboard"], "https://127.0.0.1:6379/");
        assert!(object.get("http").is_none() && object.get("timestamp").is_some());
    }

    #[test]
    fn the_memory_limit_is_reported_with_its_origin() {
        let started = |flags: &[(&str, &str)]| {
            let builder = Builder::new().flags(flags.iter().copied());
            builder.unwrap().build()
        };
        let unlimited = started(&[("maxmemory", "0")]);
        assert!(memory_notice(&unlimited).starts_with("maxmemory is not set"));
        assert_eq!(
            memory_notice(&started(&[("maxmemory", "64mb")])),
            "maxmemory is 64 MiB: above it writes are refused (noeviction)"
        );
        let cache = memory_notice(&started(&[("profile", "cache")]));
        let expected = "chosen by profile cache: above it keys are evicted (allkeys-s3fifo)";
        assert!(cache.ends_with(expected), "{cache}");
        let stored = [("maxmemory".to_string(), b"64mb".to_vec())].into();
        unlimited.follow_cluster(&stored, false);
        assert!(memory_notice(&unlimited).contains("64 MiB, the cluster value"));
    }

    #[test]
    fn it_names_addresses_that_can_be_connected_to() {
        let at = |text: &str| [text.parse().unwrap()];
        let settings = Builder::new().build();
        let text = banner(
            &settings,
            ListenAddresses {
                unix_socket: None,
                clients: &at("0.0.0.0:6379"),
                cluster: &at("10.0.0.7:7379"),
                tls_memcached: &[],
                memcached: &at("127.0.0.1:11211"),
                http: &at("[::]:8379"),
                sentinel: &[vec![], vec![]],
                replica: &[vec![], vec![]],
                tls: &[vec![], vec![], vec![]],
            },
        );
        for part in [
            "0.0.0.0:6379    (redis-cli -h 127.0.0.1 -p 6379)",
            "(redis-cli -c -h 10.0.0.7 -p 7379)",
            "memcached:     127.0.0.1:11211",
            "Dashboard:     http://[::1]:8379/\n",
            "http://[::1]:8379/metrics",
            "./ringfort-data (everysec)",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }
}
