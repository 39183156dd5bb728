//! Logins as clients see them: slow hashes hold nobody up, guessing takes time, and what happened is told in the log without any secret.

use std::io::{BufRead, Write};
use std::time::{Duration, Instant};

use crate::support::connection::{connect_to, TestConnection};
use crate::support::ports::free_port;
use crate::support::NodeProcess;

fn send(connection: &mut TestConnection, text: &str) {
    let sent = connection.0.get_mut().write_all(text.as_bytes());
    sent.expect("the node listens");
}

fn line(connection: &mut TestConnection) -> String {
    let mut line = Vec::new();
    connection.0.read_until(b'\n', &mut line).expect("a reply");
    String::from_utf8_lossy(&line).trim_end().into()
}

/// The first line of the reply.
fn ask(connection: &mut TestConnection, words: &[&str]) -> String {
    let words: Vec<String> = words.iter().map(|word| format!("\"{word}\"")).collect();
    send(connection, &format!("{}\r\n", words.join(" ")));
    line(connection)
}

#[test]
fn what_follows_a_login_waits_for_it_and_other_clients_do_not() {
    let node = NodeProcess::start(&[]);
    let mut admin = node.connect();
    assert_eq!(ask(&mut admin, &["SET", "k", "v"]), "+OK");
    for (user, rule) in [("u", "+@all"), ("v", "-@all")] {
        let setuser = ["ACL", "SETUSER", user, "on", ">secret", "~*", rule];
        assert_eq!(ask(&mut admin, &setuser), "+OK");
    }
    let list = ask(&mut admin, &["ACL", "SETUSER", "u", "<wrong"]);
    assert!(list.contains("does not exist"), "{list}");
    // A pipeline is sent at once: all of it runs as the user who logs in before it, and in its order.
    let mut client = node.connect();
    send(
        &mut client,
        "STRLEN k\r\nAUTH u secret\r\nACL WHOAMI\r\nSTRLEN k\r\nAUTH v wrong\r\nAUTH v secret\r\nSTRLEN k\r\n\
         HELLO 2 AUTH u secret SETNAME n\r\n",
    );
    for expected in [
        ":1",
        "+OK",
        "$1",
        "u",
        ":1",
        "-WRONGPASS",
        "+OK",
        "-NOPERM",
        "*14",
    ] {
        let reply = line(&mut client);
        assert!(reply.starts_with(expected), "{reply}, and not {expected}");
    }
    // As many wrong logins as there are connections take their time, and others are served meanwhile.
    let mut guests: Vec<_> = (0..8).map(|_| node.connect()).collect();
    let begun = Instant::now();
    for (at, guest) in guests.iter_mut().enumerate() {
        send(guest, &format!("AUTH u {at}\r\n"));
    }
    let mut longest = Duration::ZERO;
    for _ in 0..20 {
        let asked = Instant::now();
        assert_eq!(ask(&mut admin, &["STRLEN", "k"]), ":1");
        longest = longest.max(asked.elapsed());
    }
    for guest in &mut guests {
        assert!(line(guest).starts_with("-WRONGPASS"));
    }
    println!(
        "8 logins took {:?}, and another client waited {longest:?} at most",
        begun.elapsed()
    );
    assert!(longest < begun.elapsed() / 2);
    // Within a transaction too.
    send(
        &mut admin,
        "MULTI\r\nAUTH u secret\r\nACL WHOAMI\r\nEXEC\r\n",
    );
    for expected in ["+OK", "+QUEUED", "+QUEUED", "*2", "+OK", "$1", "u"] {
        assert_eq!(line(&mut admin), expected);
    }
}

#[test]
fn a_login_at_a_node_that_starts_counts_only_if_it_holds_when_it_serves() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let port = free_port();
    // On a busy machine the start takes longer than commands wait by default.
    let flags = ["--requirepass", "of-node", "--unavailable-wait-ms", "25000"];
    let restart = || NodeProcess::start_in(dir.path(), port, &flags);
    let node = restart();
    let mut client = node.connect();
    assert_eq!(ask(&mut client, &["AUTH", "of-node"]), "+OK");
    for rule in [">other", "<of-node"] {
        assert_eq!(
            ask(&mut client, &["ACL", "SETUSER", "default", rule]),
            "+OK"
        );
    }
    drop((client, node));
    for (password, is_right) in [("of-node", false), ("other", true)] {
        let node = restart();
        // The node may load still, and know nothing of what the cluster says.
        let mut early = connect_to(port);
        send(&mut early, &format!("AUTH {password}\r\nSTRLEN k\r\n"));
        line(&mut early);
        let read = line(&mut early);
        assert_eq!(read.starts_with("-NOAUTH"), !is_right, "{read}");
        drop(node);
    }
}

#[test]
fn guessing_is_slowed_down_and_a_right_login_from_the_same_address_still_succeeds() {
    let node = NodeProcess::start(&["--requirepass", "secret"]);
    let mut client = node.connect();
    let mut took = Vec::new();
    for guess in 0..15 {
        let begun = Instant::now();
        assert!(ask(&mut client, &["AUTH", &guess.to_string()]).starts_with("-WRONGPASS"));
        took.push(begun.elapsed());
    }
    println!("{took:?}");
    assert!(took[14] >= Duration::from_millis(200));
    assert_eq!(ask(&mut node.connect(), &["AUTH", "secret"]), "+OK");
    let told = node.log().matches("audit=\"login\"").count();
    assert_eq!(told, 10, "the log is bounded:\n{}", node.log());
}

/// A client that swapped the two arguments put its password into the log.
#[test]
fn the_log_names_only_existing_users() {
    let node = NodeProcess::start(&["--user", "app on >app-password"]);
    let mut client = node.connect();
    for login in [["AUTH", "app-password", "app"], ["AUTH", "app", "wrong"]] {
        assert!(ask(&mut client, &login).starts_with("-WRONGPASS"));
    }
    let log = node.log();
    assert_eq!(log.matches("audit=\"login\"").count(), 2, "{log}");
    assert!(
        log.contains("user=\"app\"") && !log.contains("app-password"),
        "{log}"
    );
}

/// The first line of the response to `request` on a new connection; empty if the node closes it.
fn exchange(port: u16, request: &str) -> String {
    let mut connection = connect_to(port);
    send(&mut connection, request);
    let mut line = String::new();
    let _ = connection.0.read_line(&mut line);
    line.trim_end().into()
}

/// The pool of one service with an old password made correct logins from the same address wait, and then fail.
#[test]
fn an_old_password_locks_nobody_out_on_any_protocol() {
    let (http, memcached) = (free_port(), free_port());
    let ports = [http.to_string(), memcached.to_string()];
    let flags = ["--http-port", &ports[0], "--memcached-port", &ports[1]];
    let node = NodeProcess::start(&[&flags[..], &["--requirepass", "new"]].concat());
    node.connect();
    let protocols = [
        (node.port, "AUTH PW\r\n", "+OK"),
        (memcached, "set auth 0 0 11\r\ndefault PW\r\n", "STORED"),
        (
            http,
            "GET /ping HTTP/1.1\r\nauthorization: Bearer PW\r\n\r\n",
            "HTTP/1.1 200 OK",
        ),
    ];
    for (port, login, accepted) in protocols {
        let mut pool: Vec<_> = (0..100).map(|_| connect_to(port)).collect();
        for connection in &mut pool {
            send(connection, &login.replace("PW", "old"));
        }
        assert_eq!(exchange(port, &login.replace("PW", "new")), accepted);
        for connection in &mut pool {
            let refusal = line(connection);
            assert!(refusal != accepted && !refusal.contains("too many"));
        }
    }
    // Throttled, these would take 20 seconds.
    let (mut client, begun) = (node.connect(), Instant::now());
    for _ in 0..20 {
        assert!(ask(&mut client, &["AUTH", "old"]).starts_with("-WRONGPASS"));
    }
    assert!(begun.elapsed() < Duration::from_secs(10));
}

const PROXY_HEADER: &str = "PROXY TCP4 192.0.2.7 192.0.2.1 4711 6379\r\n";

#[test]
fn a_balancer_names_the_client_on_every_port() {
    let ports = [free_port(), free_port(), free_port()];
    let [http, memcached, cluster] = ports.map(|port| port.to_string());
    let flags = format!(
        "--http-port {http} --memcached-port {memcached} --cluster-port {cluster} \
         --proxy-protocol-from 10.0.0.1,127.0.0.0/8 --slowlog-log-slower-than 0"
    );
    let node = NodeProcess::start(&flags.split(' ').collect::<Vec<_>>());
    let [http, memcached, cluster] = ports;
    // Connected while the node starts, and silent until it serves.
    let mut client = connect_to(node.port);
    // The header is optional.
    let mut admin = node.connect();
    let proxied = |port, request: &str| exchange(port, &format!("{PROXY_HEADER}{request}"));
    let rest = "GET /ping HTTP/1.1\r\nauthorization: Bearer wrong\r\n\r\n";
    // The balancer is local, but its client is not.
    assert!(proxied(node.port, "").starts_with("-DENIED"));
    assert!(proxied(cluster, "").starts_with("-DENIED"));
    assert!(proxied(memcached, "").starts_with("SERVER_ERROR DENIED"));
    assert!(proxied(http, rest).starts_with("HTTP/1.1 403"));
    let local = "\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
    assert_eq!(exchange(node.port, &format!("{local}PING\r\n")), "+PONG");
    let probe = format!("{local}GET /healthz HTTP/1.1\r\n\r\n");
    assert_eq!(exchange(http, &probe), "HTTP/1.1 200 OK");
    assert_eq!(exchange(node.port, "PROXY TCP4 a b c d\r\nPING\r\n"), "");

    let password = ["CONFIG", "SET", "requirepass", "secret"];
    assert_eq!(ask(&mut admin, &password), "+OK");
    assert!(proxied(http, rest).starts_with("HTTP/1.1 401"));
    for piece in ["PRO", &PROXY_HEADER[3..20], &PROXY_HEADER[20..]] {
        send(&mut client, piece);
        std::thread::sleep(Duration::from_millis(30));
    }
    assert_eq!(ask(&mut client, &["AUTH", "secret"]), "+OK");
    assert_eq!(ask(&mut client, &["SET", "k", "v"]), "+OK");
    for command in ["SLOWLOG GET", "CLIENT LIST", "ACL LOG"] {
        send(&mut admin, &format!("{command}\r\nECHO end-of-it\r\n"));
        let lines = std::iter::repeat_with(|| line(&mut admin));
        let reply: String = lines.take_while(|line| line != "end-of-it").collect();
        assert!(reply.contains("192.0.2.7:4711"), "{command}: {reply}");
    }
    assert!(node.log().contains("192.0.2.7:4711"));
}

#[test]
fn a_proxy_header_from_anyone_else_is_refused() {
    let http = free_port();
    let flags = ["--proxy-protocol-from", "10.0.0.0/8", "--http-port"];
    let node = NodeProcess::start(&[&flags[..], &[&http.to_string()]].concat());
    let mut client = node.connect();
    send(&mut client, &format!("{PROXY_HEADER}PING\r\n"));
    assert!(line(&mut client).contains("proxy-protocol-from"));
    assert_eq!(line(&mut client), "");
    let probe = format!("{PROXY_HEADER}GET /healthz HTTP/1.1\r\n\r\n");
    assert!(exchange(http, &probe).starts_with("HTTP/1.1 400"));
}

#[test]
fn the_log_tells_who_has_changed_what_from_where() {
    let node = NodeProcess::start(&["--log-format", "json"]);
    let mut admin = node.connect();
    let from = admin.0.get_ref().local_addr().expect("an address");
    for words in [
        &["ACL", "SETUSER", "boss", "on", ">secret", "~*", "+@all"][..],
        &["AUTH", "boss", "secret"],
        &["CONFIG", "SET", "timeout", "0"],
        &["CONFIG", "SET", "requirepass", "secret"],
        &["CONFIG", "SET", "acl-password-hash", "sha256"],
    ] {
        assert_eq!(ask(&mut admin, words), "+OK");
    }
    assert_eq!(ask(&mut admin, &["ACL", "DELUSER", "nobody"]), ":0");
    assert!(ask(&mut admin, &["AUTH", "boss", "wrong"]).starts_with("-WRONGPASS"));
    assert!(ask(&mut admin, &["CONFIG", "SET", "timeout", "x"]).starts_with("-ERR"));
    send(&mut admin, "SHUTDOWN\r\n");
    assert_eq!(line(&mut admin), "");
    let log = node.log();
    let lines = log.lines();
    let lines = lines.map(|line| serde_json::from_str(line).expect("JSON"));
    let told: Vec<serde_json::Value> = lines.collect();
    let told = told.iter().filter(|line| !line["audit"].is_null());
    let told = told.map(|line| {
        assert_eq!(line["from"], from.to_string());
        [&line["audit"], &line["user"], &line["command"]].map(|it| it.as_str().unwrap_or_default())
    });
    let expected = [
        [
            "users",
            "default",
            "ACL SETUSER boss on >(redacted) ~* +@all",
        ],
        ["settings", "boss", "CONFIG SET timeout 0"],
        ["settings", "boss", "CONFIG SET requirepass (redacted)"],
        ["settings", "boss", "CONFIG SET acl-password-hash sha256"],
        ["users", "boss", "ACL DELUSER nobody"],
        ["login", "boss", ""],
        ["nodes", "boss", ""],
    ];
    assert_eq!(told.collect::<Vec<_>>(), expected);
}

#[test]
fn secrets_are_nowhere_to_be_read() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (file, secret) = (dir.path().join("pw"), dir.path().join("cs"));
    std::fs::write(&file, "hush-default\n").expect("a file");
    std::fs::write(&secret, "hush-cluster-secret\n").expect("a file");
    let path = |path: &std::path::Path| path.to_str().expect("a path").to_string();
    let node = NodeProcess::start(&[
        "--requirepass-file",
        &path(&file),
        "--cluster-secret-file",
        &path(&secret),
        "--log-level",
        "trace",
    ]);
    let mut seen = String::new();
    let mut admin = node.connect();
    assert_eq!(ask(&mut admin, &["AUTH", "hush-default"]), "+OK");
    let all = ["CONFIG", "SET", "slowlog-log-slower-than", "0"];
    assert_eq!(ask(&mut admin, &all), "+OK");
    let mut monitor = node.connect();
    assert_eq!(ask(&mut monitor, &["AUTH", "hush-default"]), "+OK");
    assert_eq!(ask(&mut monitor, &["MONITOR"]), "+OK");
    for words in [
        &["ACL", "SETUSER", "u", "on", ">hush-u", "+@all", "~*"][..],
        &["ACL", "SETUSER", "u", ">hush-v", "<hush-v", "what"],
        &["AUTH", "u", "hush-wrong"],
        &["AUTH", "u", "hush-u"],
        &["HELLO", "9", "AUTH", "u", "hush-u"],
        &["CONFIG", "SET", "requirepass", "hush-new", "timeout", "x"],
        &["CONFIG", "SET", "requirepass", "hush-new"],
        &[
            "MIGRATE",
            "127.0.0.1",
            "1",
            "k",
            "0",
            "9",
            "AUTH",
            "hush-there",
        ],
        &["ACL", "SETUSER", "v", "#hush"],
        &["GET", "end"],
    ] {
        let reply = ask(&mut admin, words);
        // What is wrong with a rule is told in the words of whoever sent it.
        seen += &reply.replace("'#hush'", "");
        seen.push('\n');
    }
    loop {
        let shown = line(&mut monitor);
        seen += &shown;
        if shown.contains("\"end\"") {
            break;
        }
    }
    for words in [
        "ACL LOG",
        "ACL LIST",
        "SLOWLOG GET 128",
        "CONFIG GET cluster-secret",
        "CLIENT LIST",
        "INFO everything",
    ] {
        send(&mut admin, &format!("{words}\r\nECHO end-of-it\r\n"));
        loop {
            let shown = line(&mut admin);
            if shown == "end-of-it" {
                break;
            }
            seen += &shown;
            seen.push('\n');
        }
    }
    let process = format!("/proc/{}/cmdline", node.process.id());
    seen += &std::fs::read_to_string(process).expect("the list of processes");
    assert!(
        seen.contains("CONFIG") && seen.contains("$argon2id$"),
        "{seen}"
    );
    let log = node.log();
    assert!(!log.contains("$argon2id$"), "a hash is in the log");
    let seen = seen + &log;
    let found = seen.lines().find(|line| line.contains("hush"));
    assert_eq!(found, None);
}
