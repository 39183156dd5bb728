//! Users belong to the whole cluster: what one node is told holds on every other when the client is answered, whichever node is lost or started anew.

use std::io::{BufRead, Write};
use std::time::Instant;

use crate::support::cluster::{ask, exchange, until, TestCluster};
use crate::support::connection::{connect_to, TestConnection};
use crate::support::ports::free_port;
use crate::support::NodeProcess;

#[test]
fn users_outlive_a_crash_of_the_only_node() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let port = free_port();
    let node = NodeProcess::start_in(dir.path(), port, &[]);
    let mut client = node.connect();
    let rules = ["on", ">secret", "~k*", "+@read", "+@connection"];
    let words: Vec<&str> = ["ACL", "SETUSER", "u"].into_iter().chain(rules).collect();
    assert_eq!(ask(&mut client, &words), "+OK");
    assert_eq!(ask(&mut client, &["SET", "k", "v"]), "+OK");
    drop(node); // SIGKILL
    let node = NodeProcess::start_in(dir.path(), port, &[]);
    let mut client = node.connect();
    assert!(ask(&mut client, &["AUTH", "u", "wrong"]).starts_with("-WRONGPASS "));
    assert_eq!(ask(&mut client, &["AUTH", "u", "secret"]), "+OK");
    assert_eq!(ask(&mut client, &["GET", "k"]), "v");
    assert!(ask(&mut client, &["GET", "j"]).starts_with("-NOPERM "));
    assert!(ask(&mut client, &["SET", "k", "v"]).starts_with("-NOPERM "));
}

#[test]
fn a_user_is_known_and_forgotten_everywhere_when_the_client_is_answered() {
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    let mut took = Vec::new();
    for round in 0..9 {
        let (asked, password) = (round % 3, format!(">{round}"));
        let begun = Instant::now();
        let words = [
            "ACL",
            "SETUSER",
            "u",
            "on",
            "resetpass",
            &password,
            "~k*",
            "+@all",
        ];
        assert_eq!(cluster.ask(asked, &words), "+OK");
        took.push(begun.elapsed());
        let mut clients: Vec<_> = (cluster.members.iter())
            .map(|member| member.node.as_ref().expect("it runs").connect())
            .collect();
        for client in &mut clients {
            assert_eq!(ask(client, &["AUTH", "u", &password[1..]]), "+OK");
            assert_eq!(ask(client, &["SET", "k", "v"]), "+OK");
            assert!(ask(client, &["SET", "j", "v"]).starts_with("-NOPERM "));
            let script = "return redis.call('GET', ARGV[1])";
            assert_eq!(ask(client, &["EVAL", script, "0", "k"]), "v");
            let denied = ask(client, &["EVAL", script, "0", "j"]);
            assert!(denied.starts_with("-ERR ACL failure in script"), "{denied}");
        }
        assert_eq!(cluster.ask(asked, &["ACL", "SETUSER", "u", "-set"]), "+OK");
        for client in &mut clients {
            let denied = "-NOPERM User u has no permissions to run the 'set' command";
            assert_eq!(ask(client, &["SET", "k", "v"]), denied);
        }
        assert_eq!(cluster.ask(asked, &["ACL", "DELUSER", "u"]), ":1");
        for (node, mut client) in clients.into_iter().enumerate() {
            let mut byte = [0];
            let end = std::io::Read::read(&mut client.0, &mut byte);
            assert!(
                matches!(end, Ok(0) | Err(_)),
                "node {node} still speaks to a removed user"
            );
        }
    }
    // Wherever a command waits, it is refused when there is something for it that its user may not have any more.
    let grant = ["ACL", "SETUSER", "u", "on", "nopass", "~*", "+@all"];
    assert_eq!(cluster.ask(0, &grant), "+OK");
    let keys = ["a", "b", "c", "d", "e", "f"];
    let mut waiting: Vec<_> = (keys.iter())
        .map(|key| {
            let node = cluster.members[0].node.as_ref().expect("it runs");
            let mut client = node.connect();
            assert_eq!(ask(&mut client, &["AUTH", "u", "x"]), "+OK");
            let sent = client
                .0
                .get_mut()
                .write_all(format!("BLPOP {key} 0\r\n").as_bytes());
            sent.expect("the node listens");
            client
        })
        .collect();
    let blocked = |clients: &str| cluster.ask(0, &["INFO", "clients"]).contains(clients);
    until("all wait", || blocked("blocked_clients:6\r"));
    assert_eq!(cluster.ask(1, &["ACL", "SETUSER", "u", "resetkeys"]), "+OK");
    assert!(blocked("blocked_clients:6\r"));
    for (key, client) in keys.iter().zip(&mut waiting) {
        assert_eq!(cluster.ask(2, &["RPUSH", key, "v"]), ":1");
        let mut reply = String::new();
        client.0.read_line(&mut reply).expect("a reply");
        assert_eq!(reply, "-NOPERM No permissions to access a key\r\n");
        assert_eq!(cluster.ask(2, &["LPOP", key]), "v");
    }
    took.sort();
    println!(
        "ACL SETUSER took {:?} in the median, {:?} at most",
        took[4], took[8]
    );
}

/// Reads lines until one satisfies `is_last`, or the connection ends.
fn lines_until(client: &mut TestConnection, is_last: impl Fn(&str) -> bool) -> Vec<String> {
    let mut lines = Vec::new();
    for line in (&mut client.0).lines() {
        lines.push(line.expect("a line or the end"));
        if is_last(&lines[lines.len() - 1]) {
            break;
        }
    }
    lines
}

#[test]
fn a_subscriber_that_revokes_its_own_channel_is_answered_and_closed() {
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    for (at, member) in cluster.members.iter().enumerate() {
        let grant = ["ACL", "SETUSER", "u", "on", "nopass", "+@all", "&news"];
        assert_eq!(cluster.ask(at, &grant), "+OK");
        let mut client = member.node.as_ref().expect("it runs").connect();
        let commands = b"HELLO 3 AUTH u x\r\nSUBSCRIBE news\r\nACL SETUSER u resetchannels\r\n";
        let sent = client.0.get_mut().write_all(commands);
        sent.expect("the node listens");
        let lines = lines_until(&mut client, |_| false);
        assert_eq!(lines[lines.len() - 3..], ["news", ":1", "+OK"], "node {at}");
    }
}

/// A denial in a script was logged without its client, on the node that ran the script.
#[test]
fn a_denial_in_a_script_is_logged_on_the_node_of_its_client() {
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    let grant = ["ACL", "SETUSER", "u", "on", "nopass", "~*", "+@all", "-get"];
    assert_eq!(cluster.ask(0, &grant), "+OK");
    let script = "redis.pcall('GET', KEYS[1]) return 1";
    for member in &cluster.members {
        let node = member.node.as_ref().expect("it runs");
        let (mut client, mut operator) = (node.connect(), node.connect());
        assert_eq!(ask(&mut client, &["AUTH", "u", "x"]), "+OK");
        assert_eq!(ask(&mut client, &["CLIENT", "SETNAME", "worker"]), "+OK");
        let address = client.0.get_ref().local_addr().expect("it is connected");
        // The same key has its leader on this node once, and on another node twice.
        for command in ["EVAL", "EVAL_RO"] {
            assert_eq!(ask(&mut operator, &["ACL", "LOG", "RESET"]), "+OK");
            assert_eq!(ask(&mut client, &[command, script, "1", "k"]), ":1");
            let mut log = Vec::new();
            until("the denial is logged", || {
                let sent = operator.0.get_mut().write_all(b"ACL LOG\r\nPING\r\n");
                sent.expect("the node listens");
                log = lines_until(&mut operator, |line| line == "+PONG");
                log[0] != "*0"
            });
            let log = log.join(" ");
            assert!(log.starts_with("*1 *20 $5 count :1 "), "{log}");
            for part in [" lua ", &format!(" addr={address} "), " name=worker "] {
                assert!(log.contains(part), "{part} is not in {log}");
            }
        }
    }
}

/// Each node went by the `requirepass` that it was started with, so one that was forgotten let everybody in.
#[test]
fn the_password_that_all_nodes_were_started_with_counts_on_each() {
    let mut cluster = TestCluster::start_with(&[("--requirepass", "old")]);
    // A node that does not serve yet believes its own, and looks again when it knows better: so the client asks for data.
    let counts = |cluster: &TestCluster, at: usize, password: &str| {
        let node = cluster.members[at].node.as_ref().expect("it runs");
        let mut client = node.connect();
        ask(&mut client, &["AUTH", password]) == "+OK" && ask(&mut client, &["GET", "k"]) == "$-1"
    };
    until("the cluster keeps it", || {
        let node = cluster.members[0].node.as_ref().expect("it runs");
        let mut client = node.connect();
        assert_eq!(ask(&mut client, &["AUTH", "old"]), "+OK");
        assert_eq!(ask(&mut client, &["ACL", "LIST"]), "*1");
        let mut line = String::new();
        for _ in 0..2 {
            client.0.read_line(&mut line).expect("the only user");
        }
        line.contains("$argon2id$")
    });
    for password in ["", "other"] {
        cluster.members[2].node = None;
        cluster.start_node_with(2, &[("--requirepass", password)]);
        until("that of the cluster counts", || counts(&cluster, 2, "old"));
        assert!(!counts(&cluster, 2, "other"), "{password:?}");
        until("that is told", || {
            let node = cluster.members[2].node.as_ref().expect("it runs");
            node.log().contains("started with a different requirepass")
        });
    }
    for at in 0..3 {
        until("the old one counts", || counts(&cluster, at, "old"));
        cluster.members[at].node = None;
        cluster.start_node_with(at, &[("--requirepass", "new")]);
    }
    for at in 0..3 {
        until("the new one counts", || counts(&cluster, at, "new"));
        assert!(!counts(&cluster, at, "old"), "{at}");
    }
}

#[test]
fn users_of_a_file_are_there_before_anybody_is_let_in() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("users.acl");
    std::fs::write(
        &file,
        "user default off\nuser admin on >secret ~* &* +@all\n",
    )
    .expect("a file");
    let path = file.to_str().expect("a path");
    let node = NodeProcess::start(&["--aclfile", path]);
    let mut client = node.connect();
    assert!(ask(&mut client, &["SET", "k", "v"]).starts_with("-NOAUTH "));
    assert_eq!(ask(&mut client, &["AUTH", "admin", "secret"]), "+OK");
    let setuser = ["ACL", "SETUSER", "u", "on", ">other", "~k*", "+get"];
    assert_eq!(ask(&mut client, &setuser), "+OK");
    assert_eq!(ask(&mut client, &["ACL", "SAVE"]), "+OK");
    let saved = std::fs::read_to_string(&file).expect("the file");
    assert!(
        saved.contains("\nuser u on ") && !saved.contains("other"),
        "{saved}"
    );
    let kept = saved.replace("~k*", "~j*");
    std::fs::write(&file, format!("{kept}user v what\n")).expect("a file");
    let refused = ask(&mut client, &["ACL", "LOAD"]);
    assert!(
        refused.contains("users.acl:4: Syntax error. WARNING: "),
        "{refused}"
    );
    std::fs::write(&file, kept).expect("a file");
    assert_eq!(ask(&mut client, &["ACL", "LOAD"]), "+OK");
    assert_eq!(ask(&mut client, &["ACL", "DRYRUN", "u", "get", "j"]), "+OK");
}

/// Regression: a node that was still starting let anyone run CONFIG SET, and knew no user but `default`.
#[test]
fn configured_and_stored_users_apply_while_a_node_waits_for_its_cluster() {
    let check = |cluster: &TestCluster, password: &str| {
        let member = &cluster.members[0];
        let mut client = connect_to(member.port);
        let change = ["CONFIG", "SET", "slowlog-max-len", "7"];
        assert!(ask(&mut client, &change).starts_with("-NOAUTH "));
        assert_eq!(ask(&mut client, &["AUTH", "app", password]), "+OK");
        assert!(ask(&mut client, &change).starts_with("-NOPERM "));
        let (status, _) = exchange(member.http_port, "GET /v1/cluster", "").expect("a response");
        assert_eq!(status, 401);
    };
    let users = "default on >admin ~* &* +@all\napp on >first ~* +@all -config";
    let flags = [("--user", users), ("--unavailable-wait-ms", "20000")];
    let mut cluster = TestCluster::stopped();
    cluster.start_node_with(0, &flags);
    check(&cluster, "first");
    (1..3).for_each(|at| cluster.start_node_with(at, &flags));
    until("the password is changed", || {
        let mut admin = connect_to(cluster.members[0].port);
        ask(&mut admin, &["AUTH", "admin"]) == "+OK"
            && ask(
                &mut admin,
                &["ACL", "SETUSER", "app", "resetpass", ">second"],
            ) == "+OK"
            && ask(&mut admin, &["ACL", "SETUSER", "marker-of-the-change"]) == "+OK"
    });
    until("the node has stored the users", || {
        let files = std::fs::read_dir(cluster.members[0].dir.path()).expect("its directory");
        let mut contents = files.flatten().flat_map(|it| std::fs::read(it.path()));
        contents.any(|it| memchr::memmem::find(&it, b"marker-of-the-change").is_some())
    });
    (cluster.members.iter_mut()).for_each(|it| it.node = None);
    cluster.start_node_with(0, &flags);
    check(&cluster, "second");
}

#[test]
fn the_password_of_the_default_user_follows_its_setting_until_the_user_is_changed() {
    let node = NodeProcess::start(&["--requirepass", "first"]);
    let mut client = node.connect();
    assert!(ask(&mut client, &["GET", "k"]).starts_with("-NOAUTH "));
    assert_eq!(ask(&mut client, &["AUTH", "first"]), "+OK");
    let logs_in = |password: &str| ask(&mut node.connect(), &["AUTH", password]) == "+OK";
    assert_eq!(
        ask(&mut client, &["CONFIG", "SET", "requirepass", "second"]),
        "+OK"
    );
    assert!(logs_in("second") && !logs_in("first"));
    assert_eq!(
        ask(&mut client, &["ACL", "SETUSER", "default", ">third"]),
        "+OK"
    );
    assert!(logs_in("second") && logs_in("third"));
    assert_eq!(
        ask(&mut client, &["CONFIG", "SET", "requirepass", "fourth"]),
        "+OK"
    );
    assert!(logs_in("fourth") && !logs_in("second") && !logs_in("third"));
}

#[test]
fn a_key_is_shown_by_http_at_any_node_whichever_leads_it() {
    let cluster = TestCluster::start();
    until("the cluster is whole", || cluster.is_whole());
    for words in [
        &["SET", "string", "a b", "PX", "900000"][..],
        &["RPUSH", "list", "a", "b"],
        &["SADD", "set", "a"],
        &["HSET", "hash", "f", "v"],
        &["ZADD", "zset", "1.5", "m"],
        &["XADD", "stream", "1-1", "f", "v"],
        &["VADD", "vectorset", "VALUES", "2", "1", "0", "e"],
    ] {
        let reply = cluster.ask(0, words);
        assert!(!reply.starts_with('-'), "{words:?}: {reply}");
    }
    for member in &cluster.members {
        for (key, length, value) in [
            ("string", 3, serde_json::json!("a b")),
            ("list", 2, serde_json::json!(["a", "b"])),
            ("set", 1, serde_json::json!(["a"])),
            ("hash", 1, serde_json::json!([["f", "v"]])),
            ("zset", 1, serde_json::json!([["m", "1.5"]])),
            ("stream", 1, serde_json::json!([["1-1", ["f", "v"]]])),
            ("vectorset", 1, serde_json::json!(["e"])),
        ] {
            let page = crate::support::cluster::page(member.http_port, &format!("/v1/keys/{key}"));
            let (status, text) = page.expect("an answer");
            assert_eq!(status, 200, "{key}: {text}");
            let shown: serde_json::Value = serde_json::from_str(&text).expect("JSON");
            assert_eq!(shown["kind"], key);
            assert_eq!(shown["length"], length, "{text}");
            assert_eq!(shown["value"], value);
            assert_eq!(shown["ttl_ms"].is_number(), key == "string", "{text}");
        }
    }
}
