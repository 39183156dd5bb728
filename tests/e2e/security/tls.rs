//! Clients that speak TLS to a node, and those that do not where they should.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::support::connection::POLL_INTERVAL;
use crate::support::ports::free_port;
use crate::support::NodeProcess;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

type SecureClient = BufReader<StreamOwned<ClientConnection, TcpStream>>;

/// Certificates as the program makes them. That of `ann` names a user.
fn certificates(dir: &Path) {
    let made = Command::new(env!("CARGO_BIN_EXE_ringfort"))
        .args(["cert", "new", "--user", "ann", "--dir"])
        .arg(dir)
        .output()
        .expect("the program runs");
    assert!(made.status.success(), "{made:?}");
}

/// A node with TLS on these ports beside its plain one.
fn node(certs: &Path, ports: &[(&str, u16)], flags: &[&str]) -> NodeProcess {
    let at = |name: &str| certs.join(name).display().to_string();
    let mut all: Vec<String> = [
        ("--tls-cert-file", at("server.crt")),
        ("--tls-key-file", at("server.key")),
        ("--tls-ca-cert-file", at("ca.crt")),
    ]
    .into_iter()
    .flat_map(|(name, value)| [name.to_string(), value])
    .collect();
    all.extend(
        ports
            .iter()
            .flat_map(|(name, port)| [(*name).to_string(), port.to_string()]),
    );
    all.extend(flags.iter().map(|flag| (*flag).to_string()));
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    let node = NodeProcess::start(&all);
    node.connect();
    node
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).expect("the port is open");
    let limit = stream.set_read_timeout(Some(TEST_TIMEOUT));
    limit.expect("a time limit");
    stream
}

/// `shows`: whether the client has a certificate to show.
fn secure(certs: &Path, port: u16, shows: bool) -> SecureClient {
    secure_as(certs, port, shows.then_some("client"))
}

/// `own`: which certificate the client shows, if any.
fn secure_as(certs: &Path, port: u16, own: Option<&str>) -> SecureClient {
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_file(certs.join("ca.crt")).expect("a CA");
    roots.add(root).expect("a CA");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots);
    let config = match own {
        Some(name) => {
            let own = CertificateDer::from_pem_file(certs.join(format!("{name}.crt")));
            let key = PrivateKeyDer::from_pem_file(certs.join(format!("{name}.key")));
            let own = vec![own.expect("a certificate")];
            let config = config.with_client_auth_cert(own, key.expect("a key"));
            config.expect("they fit together")
        }
        None => config.with_no_client_auth(),
    };
    let name = "localhost".try_into().expect("a name");
    let tls = ClientConnection::new(Arc::new(config), name).expect("a client");
    BufReader::new(StreamOwned::new(tls, connect(port)))
}

fn ask(client: &mut SecureClient, command: &str) -> std::io::Result<String> {
    client.get_mut().write_all(command.as_bytes())?;
    client.get_mut().write_all(b"\r\n")?;
    let mut line = String::new();
    client.read_line(&mut line)?;
    Ok(line.trim_end().into())
}

#[test]
fn clients_speak_tls_on_both_ports_and_long_replies_arrive_whole() {
    let certs = tempfile::tempdir().expect("a directory");
    let certs = certs.path().join("certs");
    certificates(&certs);
    let (plain, cluster) = (free_port(), free_port());
    let ports = [("--tls-port", plain), ("--tls-cluster-port", cluster)];
    let _node = node(
        &certs,
        &ports,
        &["--cluster-port", &free_port().to_string()],
    );
    let mut client = secure(&certs, plain, true);
    // More than the socket and the layer in between take at once, before anything is read.
    const LONG: usize = 3_000_000;
    const TIMES: usize = 10;
    let value = "v".repeat(LONG);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${LONG}\r\n{value}");
    assert_eq!(ask(&mut client, &set).unwrap(), "+OK");
    let stream = client.get_mut();
    stream
        .write_all("GET k\r\n".repeat(TIMES).as_bytes())
        .unwrap();
    std::thread::sleep(Duration::from_millis(100));
    let reply = format!("${LONG}\r\n{value}\r\n");
    let mut heard = vec![0; reply.len()];
    for _ in 0..TIMES {
        client.read_exact(&mut heard).unwrap();
        assert!(heard == reply.as_bytes());
    }
    assert_eq!(ask(&mut client, "PING").unwrap(), "+PONG");
    // Who came by TLS is sent to ports with TLS, once the cluster knows them.
    let mut client = secure(&certs, cluster, true);
    let wanted = format!(":{cluster}@");
    wait_until(|| bulk(&mut client, "CLUSTER NODES").contains(&wanted));
}

#[test]
fn operators_ask_by_https() {
    let certs = tempfile::tempdir().expect("a directory");
    let certs = certs.path().join("certs");
    certificates(&certs);
    let port = free_port();
    let _node = node(&certs, &[("--tls-http-port", port)], &[]);
    let status = |files: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
        command.args(["status", "--http", &format!("https://localhost:{port}")]);
        for file in files {
            let name = if file.ends_with(".key") {
                "--key"
            } else {
                "--cert"
            };
            let name = if *file == "ca.crt" { "--cacert" } else { name };
            command.arg(name).arg(certs.join(file));
        }
        command.output().expect("the program runs")
    };
    let all = status(&["ca.crt", "client.crt", "client.key"]);
    assert!(all.status.success(), "{all:?}");
    assert!(!status(&["ca.crt"]).status.success());
    let doubtful = status(&["client.crt", "client.key"]);
    assert!(!doubtful.status.success(), "{doubtful:?}");
    // What a browser makes of an address without `https://`.
    let mut plain = connect(port);
    plain
        .write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .unwrap();
    let mut answer = String::new();
    plain.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
    assert!(
        answer.ends_with("requires HTTPS; use https://\n"),
        "{answer}"
    );
}

#[test]
fn a_proxy_header_precedes_the_handshake_and_stalled_handshakes_block_no_probe() {
    let certs = tempfile::tempdir().expect("a directory");
    let certs = certs.path().join("certs");
    certificates(&certs);
    let (port, https) = (free_port(), free_port());
    let ports = [("--tls-port", port), ("--tls-http-port", https)];
    let flags = ["--proxy-protocol-from", "127.0.0.1", "--maxclients", "5"];
    let _node = node(&certs, &ports, &flags);
    let proxied = |port, source: &str| {
        let mut client = secure(&certs, port, true);
        let header = format!("PROXY TCP4 {source} 127.0.0.1 4711 6380\r\n");
        let sent = client.get_mut().sock.write_all(header.as_bytes());
        sent.expect("the node reads");
        client
    };
    let info = bulk(&mut proxied(port, "127.0.0.9"), "CLIENT INFO");
    assert!(info.contains(" addr=127.0.0.9:4711 "), "{info}");
    let remote = |port, request| ask(&mut proxied(port, "192.0.2.7"), request).unwrap();
    // The node sends this refusal unasked and closes the connection, so a request could fail to be written.
    let mut refusal = String::new();
    let read = proxied(port, "192.0.2.7").read_line(&mut refusal);
    assert!(refusal.starts_with("-DENIED"), "{read:?} {refusal}");
    assert!(remote(https, "GET /v1/cluster HTTP/1.1\r\n").starts_with("HTTP/1.1 403"));
    let stall = |_| {
        let mut stream = connect(https);
        stream.write_all(&[22, 3, 1]).expect("the node reads");
        stream
    };
    let _stalled: Vec<_> = (0..300).map(stall).collect();
    assert!(remote(https, "GET /healthz HTTP/1.1\r\n").starts_with("HTTP/1.1 200"));
}

#[test]
fn a_certificate_logs_in_the_user_that_it_names() {
    let certs = tempfile::tempdir().expect("a directory");
    let certs = certs.path().join("certs");
    certificates(&certs);
    let (port, http) = (free_port(), free_port());
    let ports = [("--tls-port", port), ("--tls-http-port", http)];
    let flags = ["--tls-auth-clients-user", "CN", "--requirepass", "secret"];
    let _node = node(&certs, &ports, &flags);
    let mut admin = secure(&certs, port, true);
    // Its name is no user's.
    assert!(ask(&mut admin, "PING").unwrap().starts_with("-NOAUTH "));
    assert_eq!(ask(&mut admin, "AUTH secret").unwrap(), "+OK");
    let refused = ask(&mut secure_as(&certs, port, Some("ann")), "PING").unwrap();
    assert!(refused.starts_with("-NOAUTH "), "{refused}");
    let setuser = "ACL SETUSER ann on ~a* +get +acl|whoami +@status";
    assert_eq!(ask(&mut admin, setuser).unwrap(), "+OK");
    let mut ann = secure_as(&certs, port, Some("ann"));
    assert!(bulk(&mut ann, "ACL WHOAMI").starts_with("ann"));
    assert_eq!(ask(&mut ann, "GET a").unwrap(), "$-1");
    assert!(ask(&mut ann, "GET b").unwrap().starts_with("-NOPERM "));

    let operator = |order: &str, user: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
        command.args([order, "--http", &format!("https://localhost:{http}")]);
        command.arg("--cacert").arg(certs.join("ca.crt"));
        command.arg("--cert").arg(certs.join(format!("{user}.crt")));
        command.arg("--key").arg(certs.join(format!("{user}.key")));
        let done = command.output().expect("the program runs");
        let text = String::from_utf8_lossy(&done.stderr).into_owned();
        (done.status.success(), text)
    };
    assert_eq!(operator("status", "ann"), (true, String::new()));
    assert!(operator("rebalance", "ann").1.contains("+@operate"));
    assert!(operator("status", "client").1.contains("password"));

    assert_eq!(ask(&mut admin, "ACL SETUSER ann off").unwrap(), "+OK");
    let refused = ask(&mut secure_as(&certs, port, Some("ann")), "GET a").unwrap();
    assert!(refused.starts_with("-NOAUTH "), "{refused}");
    assert!(!operator("status", "ann").0);
    let stats = bulk(&mut admin, "INFO stats");
    assert!(stats.contains("acl_access_denied_tls_cert:3"), "{stats}");
}

#[test]
fn migrate_speaks_tls_where_redis_would() {
    let certs = tempfile::tempdir().expect("a directory");
    let certs = certs.path().join("certs");
    certificates(&certs);
    let (from, to) = (free_port(), free_port());
    let _source = node(&certs, &[("--tls-port", from)], &[]);
    let _target = node(&certs, &[("--tls-port", to)], &[]);
    let (mut here, mut there) = (secure(&certs, from, true), secure(&certs, to, true));
    let migrate = format!("MIGRATE 127.0.0.1 {to} k 0 5000");
    assert_eq!(ask(&mut here, "SET k v").unwrap(), "+OK");
    assert!(ask(&mut here, &migrate).unwrap().starts_with("-"));
    for name in ["tls-replication", "tls-cluster"] {
        assert_eq!(ask(&mut here, "SET k v").unwrap(), "+OK");
        let set = format!("CONFIG SET {name} yes");
        assert_eq!(ask(&mut here, &set).unwrap(), "+OK");
        assert_eq!(ask(&mut here, &migrate).unwrap(), "+OK");
        assert_eq!(ask(&mut here, "EXISTS k").unwrap(), ":0");
        assert_eq!(ask(&mut there, "DEL k").unwrap(), ":1");
        let unset = format!("CONFIG SET {name} no");
        assert_eq!(ask(&mut here, &unset).unwrap(), "+OK");
    }
    // A certificate for clients is shown where there is one; one that the other side does not want is told.
    let at = |name: &str| certs.join(name).display().to_string();
    let (cert, key) = (at("ca.crt"), at("ca.key"));
    let misled = free_port();
    let flags = [
        ("--tls-client-cert-file", cert.as_str()),
        ("--tls-client-key-file", &key),
        ("--tls-replication", "yes"),
    ];
    let flags = flags.map(|(name, value)| [name, value]).concat();
    let _misled = node(&certs, &[("--tls-port", misled)], &flags);
    let mut third = secure(&certs, misled, true);
    assert_eq!(ask(&mut third, "SET k v").unwrap(), "+OK");
    let refused = ask(&mut third, &migrate).unwrap();
    assert!(
        refused.starts_with("-IOERR no TLS with target instance: "),
        "{refused}"
    );
    // Who has no certificate of the CA is not believed.
    let other = tempfile::tempdir().expect("a directory");
    let other = other.path().join("certs");
    certificates(&other);
    let foreign = free_port();
    let flags = ["--tls-auth-clients", "no"];
    let _foreign = node(&other, &[("--tls-port", foreign)], &flags);
    assert_eq!(
        ask(&mut here, "CONFIG SET tls-replication yes").unwrap(),
        "+OK"
    );
    assert_eq!(ask(&mut here, "SET k v").unwrap(), "+OK");
    let migrate = format!("MIGRATE 127.0.0.1 {foreign} k 0 5000");
    let refused = ask(&mut here, &migrate).unwrap();
    assert!(
        refused.starts_with("-IOERR no TLS with target instance: "),
        "{refused}"
    );
    assert_eq!(ask(&mut here, "EXISTS k").unwrap(), ":1");
}

/// A reply that is a string.
fn bulk(client: &mut SecureClient, command: &str) -> String {
    let length = ask(client, command).unwrap();
    let length: usize = length[1..].parse().expect("a length");
    let mut text = vec![0; length + 2];
    client.read_exact(&mut text).unwrap();
    String::from_utf8_lossy(&text).into()
}

fn wait_until(mut is_so: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < TEST_TIMEOUT, "it does not come about");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Each of these got no answer at all, or held up who came behind it.
#[test]
fn who_does_not_speak_as_the_port_wants_hears_so_and_holds_nobody_up() {
    let certs = tempfile::tempdir().expect("a directory");
    certificates(&certs.path().join("certs"));
    let certs = certs.path().join("certs");
    let port = free_port();
    let node = node(&certs, &[("--tls-port", port)], &[]);
    // One who begins to shake hands and does not go on.
    let mut half = connect(port);
    half.write_all(&[22, 3, 1]).unwrap();
    let _silent = connect(port);
    let mut plain = connect(port);
    plain.write_all(b"PING\r\n").unwrap();
    let mut answer = String::new();
    plain.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("-ERR this port speaks TLS"), "{answer}");
    let refused = ask(&mut secure(&certs, port, false), "PING");
    assert!(refused.is_err(), "without a certificate: {refused:?}");
    wait_until(|| node.log().contains("peer sent no certificates"));
    assert_eq!(
        ask(&mut secure(&certs, port, true), "PING").unwrap(),
        "+PONG"
    );
    let misled = ask(&mut secure(&certs, node.port, true), "PING").unwrap_err();
    assert_eq!(misled.kind(), ErrorKind::InvalidData, "{misled}");
}

#[test]
fn a_new_certificate_is_taken_up_and_one_that_does_not_fit_its_key_is_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let (first, second) = (dir.path().join("first"), dir.path().join("second"));
    certificates(&first);
    certificates(&second);
    let used = dir.path().join("used");
    std::fs::create_dir(&used).unwrap();
    let take = |from: &Path, files: &[&str]| {
        for file in files {
            std::fs::copy(from.join(file), used.join(file)).unwrap();
        }
    };
    take(&first, &["server.crt", "server.key", "ca.crt"]);
    let port = free_port();
    let ports = [("--tls-port", port)];
    let _node = node(&used, &ports, &["--tls-auth-clients", "no"]);
    let serves = |certs: &Path| ask(&mut secure(certs, port, false), "PING").is_ok();
    let mut open = secure(&first, port, false);
    assert_eq!(ask(&mut open, "PING").unwrap(), "+PONG");
    take(&second, &["server.crt"]);
    // It is looked for every second.
    std::thread::sleep(Duration::from_millis(2500));
    assert!(serves(&first) && !serves(&second));
    take(&second, &["server.key"]);
    wait_until(|| serves(&second));
    assert_eq!(ask(&mut open, "PING").unwrap(), "+PONG");
}

#[test]
fn a_node_says_what_is_missing_for_tls() {
    let says = |flags: &[&str]| {
        let checked = Command::new(env!("CARGO_BIN_EXE_ringfort"))
            .args(["config", "check", "--tls-port", "6390"])
            .args(flags)
            .output()
            .expect("the program runs");
        assert!(!checked.status.success());
        String::from_utf8_lossy(&checked.stderr).into_owned()
    };
    assert!(says(&[]).contains("tls-cert-file"));
    let missing = ["--tls-cert-file", "/nowhere/a.crt", "--tls-key-file", "x"];
    assert!(says(&missing).contains("/nowhere/a.crt"));
    let dir = tempfile::tempdir().expect("a directory");
    let certs = dir.path().join("certs");
    certificates(&certs);
    let at = |name: &str| certs.join(name).display().to_string();
    let (cert, key, other) = (at("server.crt"), at("server.key"), at("client.key"));
    let own = ["--tls-cert-file", &cert, "--tls-key-file", &key];
    assert!(says(&own).contains("tls-ca-cert-file"));
    let open = [&own[..], &["--tls-auth-clients", "no"]].concat();
    assert!(says(&[&open[..], &["--tls-protocols", "SSLv3"]].concat()).contains("'SSLv3'"));
    assert!(says(&[&open[..], &["--tls-ciphersuites", "x"]].concat()).contains("TLS_AES_"));
    let guarded = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/src/node/tls/private_key_test.pem"
    );
    let guarded = ["--tls-cert-file", &cert, "--tls-key-file", guarded];
    assert!(says(&guarded).contains("private_key_test.pem: the key has a password"));
    let wrong = [&guarded[..], &["--tls-key-file-pass", "no such"]].concat();
    assert!(says(&wrong).contains("the password is wrong"));
    let right = [&guarded[..], &["--tls-key-file-pass", "hush hush"]].concat();
    let right = [&right[..], &["--tls-auth-clients", "no"]].concat();
    assert!(says(&right).contains("do not match"));
    let foreign = ["--tls-cert-file", &cert, "--tls-key-file", &other];
    let foreign = [&foreign[..], &["--tls-auth-clients", "no"]].concat();
    assert!(says(&foreign).contains("do not match"));
}

#[test]
fn a_tls_sentinel_port_checks_certificates_and_names_the_tls_port() {
    let certs = tempfile::tempdir().expect("a directory");
    let certs = certs.path().join("certs");
    certificates(&certs);
    let (data, sentinel) = (free_port(), free_port());
    let ports = [("--tls-port", data), ("--tls-sentinel-port", sentinel)];
    let _node = node(&certs, &ports, &[]);
    let anonymous = ask(&mut secure(&certs, sentinel, false), "PING");
    assert!(!anonymous.is_ok_and(|reply| reply == "+PONG"));
    let mut client = secure(&certs, sentinel, true);
    crate::support::cluster::until("it names a master", || {
        ask(&mut client, "SENTINEL get-master-addr-by-name mymaster").unwrap() == "*2"
    });
    let address: Vec<String> = client.lines().take(4).map(Result::unwrap).collect();
    assert_eq!([&address[1], &address[3]], ["127.0.0.1", &data.to_string()]);
}

#[test]
fn the_tls_memcached_port_serves_both_protocols_and_names_users_by_certificate() {
    let certs = tempfile::tempdir().expect("a directory");
    let certs = certs.path().join("certs");
    certificates(&certs);
    let port = free_port();
    let flags = [
        "--requirepass",
        "secret",
        "--user",
        "ann on ~* +@all",
        "--tls-auth-clients-user",
        "CN",
    ];
    let _node = node(&certs, &[("--tls-memcached-port", port)], &flags);
    let mut plain = crate::support::connection::connect_to(port).0;
    plain.get_mut().write_all(b"version\r\n").unwrap();
    let refusal = plain.lines().next().unwrap().unwrap();
    assert!(
        refusal.starts_with("SERVER_ERROR ERR this port speaks TLS"),
        "{refusal}"
    );
    assert!(!ask(&mut secure(&certs, port, false), "version").is_ok_and(|it| !it.is_empty()));
    let anonymous = ask(&mut secure(&certs, port, true), "get k");
    assert_eq!(anonymous.unwrap(), "CLIENT_ERROR unauthenticated");

    let ann = || secure_as(&certs, port, Some("ann"));
    assert_eq!(ask(&mut ann(), "set k 7 0 1\r\nv").unwrap(), "STORED");
    let get = [&[0x80, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1][..], &[0; 12], b"k"].concat();
    let (mut binary, mut response) = (ann(), [0; 29]);
    binary.get_mut().write_all(&get).unwrap();
    binary.read_exact(&mut response).unwrap();
    assert_eq!(response[..8], [0x81, 0, 0, 0, 4, 0, 0, 0]);
    assert_eq!(&response[24..], b"\0\0\0\x07v");
}

#[test]
fn config_set_switches_to_other_files_only_if_they_fit_together() {
    let dir = tempfile::tempdir().expect("a directory");
    let (first, second) = (dir.path().join("first"), dir.path().join("second"));
    certificates(&first);
    certificates(&second);
    let port = free_port();
    let _node = node(&first, &[("--tls-port", port)], &[]);
    let serves = |certs: &Path| ask(&mut secure(certs, port, true), "PING").is_ok();
    let mut open = secure(&first, port, true);
    let mut set = |words: &str| ask(&mut open, &format!("CONFIG SET {words}")).unwrap();
    let [cert, key, ca] = [
        ("tls-cert-file", "server.crt"),
        ("tls-key-file", "server.key"),
        ("tls-ca-cert-file", "ca.crt"),
    ]
    .map(|(name, file)| format!("{name} {}", second.join(file).display()));

    for unfit in [
        &*cert,
        &key,
        "tls-ca-cert-file missing",
        "tls-protocols SSLv3",
    ] {
        let reply = set(&format!("timeout 77 {unfit}"));
        assert!(
            reply.contains("Unable to update TLS configuration"),
            "{reply}"
        );
        assert!(serves(&first) && !serves(&second));
    }
    assert_eq!(set(&format!("{cert} {key}")), "+OK");
    // Clients of the first CA do not trust the node, and it does not trust those of the second.
    assert!(!serves(&first) && !serves(&second));
    // The paths stay on this node, whatever the scope.
    assert_eq!(set(&format!("SCOPE CLUSTER {ca}")), "+OK");
    assert!(serves(&second));

    // A renewal hook replaces the files and sets the same path again.
    for file in ["server.crt", "server.key", "ca.crt"] {
        std::fs::copy(first.join(file), second.join(file)).unwrap();
    }
    assert_eq!(set(&cert), "+OK");
    assert!(serves(&first));
    assert_eq!(set("tls-auth-clients no"), "+OK");
    assert!(ask(&mut secure(&first, port, false), "PING").is_ok());
}
