//! Decides which proxy a request uses, from the environment variables of curl and the AWS CLI.

use std::net::IpAddr;

use ipnet::IpNet;
use ureq::http::Uri;
use ureq::Proxy;

use super::environment::Environment;

/// The proxy for URLs with this scheme, `http` or `https`.
///
/// # Errors
/// The variable is invalid. Its value is not repeated, because it may hold a password.
pub(super) fn for_scheme(scheme: &str, env: &Environment) -> Result<Option<Proxy>, String> {
    let own = format!("{scheme}_proxy");
    let names = [&own, &own.to_uppercase(), "all_proxy", "ALL_PROXY"];
    let parse = |(name, url): (&str, &str)| {
        Proxy::new(url.trim())
            .map_err(|_| format!("{name} is not a valid http://, https:// or socks5:// URL"))
    };
    env.first(&names).map(parse).transpose()
}

/// The hosts that `no_proxy` exempts.
#[derive(Clone, Default)]
pub(super) struct NoProxy(Vec<String>);

impl NoProxy {
    pub fn of(env: &Environment) -> Self {
        let list = env
            .first(&["no_proxy", "NO_PROXY"])
            .map_or("", |(_, list)| list);
        let entries = list
            .split([',', ' ', '\t'])
            .filter(|entry| !entry.is_empty());
        Self(entries.map(str::to_ascii_lowercase).collect())
    }

    pub fn covers(&self, url: &Uri) -> bool {
        let host = url.host().unwrap_or_default().to_ascii_lowercase();
        let host = host.trim_matches(['[', ']']).trim_end_matches('.');
        let default_port = if url.scheme_str() == Some("https") {
            443
        } else {
            80
        };
        let port = format!(":{}", url.port_u16().unwrap_or(default_port));
        self.0.iter().any(|entry| {
            // The last group of a bare IPv6 address is not a port.
            let without_port = entry
                .strip_suffix(&port)
                .filter(|_| entry.parse::<IpAddr>().is_err());
            is_named(host, without_port.unwrap_or(entry).trim_matches(['[', ']']))
        })
    }
}

fn is_named(host: &str, entry: &str) -> bool {
    if let Some(start) = entry.strip_suffix('*') {
        return host.starts_with(start);
    }
    if let Ok(address) = host.parse::<IpAddr>() {
        return entry.parse() == Ok(address)
            || entry
                .parse()
                .is_ok_and(|network: IpNet| network.contains(&address));
    }
    let domain = entry.trim_start_matches('*').trim_matches('.');
    host.strip_suffix(domain)
        .is_some_and(|labels| labels.is_empty() || labels.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::environment;

    #[test]
    fn no_proxy_takes_domains_addresses_networks_and_ports() {
        for (list, url, is_covered) in [
            ("*", "https://s3.example.com", true),
            ("localhost, 127.0.0.1", "http://127.0.0.1:9000", true),
            ("a.test b.test", "http://b.test", true),
            ("Example.com", "https://S3.example.com.", true),
            (".example.com", "https://example.com", true),
            ("*.example.com", "https://s3.example.com", true),
            ("example.com", "https://badexample.com", false),
            ("10.0.0.0/8", "http://10.1.2.3", true),
            ("10.0.0.0/16", "http://10.1.2.3", false),
            ("2.3", "http://10.1.2.3", false),
            ("10.1.*", "http://10.1.2.3", true),
            ("fd00::/8", "http://[fd12::1]:9000", true),
            ("[::1]:9000", "http://[0::1]:9000", true),
            ("fd00::1:80", "http://[fd00::1]", false),
            ("minio:9000", "http://minio:9000", true),
            ("minio:9000", "http://minio", false),
            (", .", "http://minio", false),
        ] {
            let no_proxy = NoProxy::of(&environment(&[("NO_PROXY", list)]));
            assert_eq!(
                no_proxy.covers(&url.parse().unwrap()),
                is_covered,
                "{list}: {url}"
            );
        }
    }

    #[test]
    fn the_variable_of_the_scheme_comes_first_and_lower_case_before_upper_case() {
        let env = environment(&[
            ("HTTPS_PROXY", "upper:1"),
            ("https_proxy", "lower:1"),
            ("ALL_PROXY", "socks5://all"),
        ]);
        let host = |scheme| {
            for_scheme(scheme, &env)
                .unwrap()
                .unwrap()
                .host()
                .to_string()
        };
        assert_eq!([host("https"), host("http")], ["lower", "all"]);
    }
}
