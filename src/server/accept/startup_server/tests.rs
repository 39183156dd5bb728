//! Clients that connect during start-up: their replies, and their handoff to the workers.

use std::sync::Arc;

use ringfort_node::auth::users::{file, Hashing, StoredUsers};
use ringfort_node::handle::starting_node::StartingNode;
use ringfort_node::metrics::report::Identity;
use ringfort_node::{LoadedNode, Shared};
use ringfort_settings::{Builder, PasswordHash};

use crate::tests::harness::TestClient;
use crate::{bind, Port, StartupServer, Workers};

const LOADING: &str = "-LOADING Redis is loading the dataset in memory";

/// Runs `meanwhile` while a node loads and `afterwards` once it serves. `timeout` is
/// `unavailable-wait-ms`.
fn load(timeout: &str, meanwhile: impl Fn(&mut TestClient), afterwards: impl Fn(&mut TestClient)) {
    load_with(timeout, |client, _| meanwhile(client), afterwards);
}

/// As [`load`]. `meanwhile` also gets the state of the node.
fn load_with(
    timeout: &str,
    meanwhile: impl Fn(&mut TestClient, &Shared),
    afterwards: impl Fn(&mut TestClient),
) {
    let dir = tempfile::tempdir().expect("a directory");
    let flags = [
        ("dir", dir.path().to_str().expect("text")),
        ("workers", "2"),
        ("unavailable-wait-ms", timeout),
    ];
    let settings = Arc::new(Builder::new().flags(flags).expect("settings").build());
    let startup = settings.startup().clone();
    let listener = bind(&startup.bind, 0, 64).expect("a port");
    let shared = Shared::new(settings.clone(), Identity::default());
    let early = StartingNode::new(
        settings.clone(),
        Identity::default(),
        StoredUsers::default(),
    );
    early.hand_to(shared.clone());
    let doors = [(Port::Plain, &listener)];
    let server = StartupServer::open(early, &doors);
    let server = server.expect("a thread");
    server.share_client_ids(&shared);
    let mut client = TestClient::of(listener.addresses()[0].port());
    meanwhile(&mut client, &shared);
    let mut node = LoadedNode::load_alone(shared.clone()).expect("an empty directory");
    let workers = Workers::start(node.take_parts(), &shared, None).expect("threads");
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let led_in = server.hand_off(&shared, &workers.accepted);
    runtime.expect("a runtime").block_on(led_in).expect("all");
    afterwards(&mut client);
    workers.stop();
    node.close();
}

#[test]
fn a_transaction_that_loses_a_command_to_the_start_is_aborted() {
    let meanwhile = |client: &mut TestClient| {
        for (command, reply) in [
            ("MULTI", "+OK"),
            ("GET key", "-LOADING"),
            ("EXEC", "-LOADING"),
            ("MULTI", "+OK"),
            ("DISCARD", "+OK"),
            ("MULTI", "+OK"),
            ("DECR from", "-LOADING"),
        ] {
            assert!(client.ask(command).starts_with(reply), "{command}");
        }
    };
    load("0", meanwhile, |client| {
        assert_eq!(client.ask("INCR to"), "+QUEUED");
        assert!(client.ask("EXEC").starts_with("-EXECABORT"));
        assert_eq!(client.ask("EXISTS from to"), ":0");
    });
}

#[test]
fn a_client_hears_that_the_node_loads_and_goes_on_when_it_has() {
    let meanwhile = |client: &mut TestClient| {
        for command in ["PING", "GET key", "AUTH nobody password"] {
            assert_eq!(client.ask(command), LOADING, "{command}");
        }
        assert_eq!(client.ask("SELECT 3"), "+OK");
        assert_eq!(client.ask("CLIENT SETNAME early"), "+OK");
        assert!(client.ask("INFO persistence").contains("loading:1"));
    };
    load("0", meanwhile, |client| {
        assert_eq!(client.ask("SET key value"), "+OK");
        let info = client.ask("CLIENT INFO");
        assert!(
            info.contains(" name=early ") && info.contains(" db=3 "),
            "{info}"
        );
    });
}

/// Most nodes are ready in a moment, so an early client should not have to retry.
#[test]
fn what_is_asked_in_the_first_moment_is_run_when_the_node_serves() {
    let meanwhile = |client: &mut TestClient| {
        client.send(&["CLIENT SETNAME early", "SET 'a key' value", "GET 'a key'"]);
        assert_eq!(client.reply(), "+OK");
    };
    load("60000", meanwhile, |client| {
        assert_eq!(client.reply(), "+OK");
        assert_eq!(client.reply(), "value");
    });
}

/// Regression: SUBSCRIBE got LOADING. Lettuce and go-redis ignore that reply, so they never got a message.
#[test]
fn commands_that_a_loading_redis_accepts_wait_for_the_workers() {
    let pipelines: [(&[&str], &str); 5] = [
        (
            &["SUBSCRIBE news", "PSUBSCRIBE 'a*'"],
            "*3 subscribe news :1 *3 psubscribe a* :2",
        ),
        (&["PUBLISH news changed", "SET key value"], ":0 +OK"),
        (&["CLIENT TRACKING ON"], "+OK"),
        (&["WATCH key"], "+OK"),
        (&["MULTI", "ECHO text", "EXEC"], "+OK +QUEUED *1 text"),
    ];
    for (pipeline, replies) in pipelines {
        let meanwhile = |client: &mut TestClient| {
            // Its reply shows that the node has seen the commands after it.
            client.send(&[&["PING"], pipeline].concat());
            assert_eq!(client.reply(), LOADING);
        };
        load("0", meanwhile, |client| {
            for expected in replies.split(' ') {
                assert_eq!(client.reply(), expected, "{pipeline:?}");
            }
        });
    }
}

fn users(text: &str) -> StoredUsers {
    let (kind, seed) = (PasswordHash::Sha256, [0; 32]);
    StoredUsers::from_file(&file::read(text.as_bytes(), &Hashing { kind, seed }).unwrap())
}

/// Regression: until it served, a node knew only `requirepass`. Anyone could run CONFIG SET, and users could not log in.
#[test]
fn a_starting_node_applies_the_users_that_it_knows() {
    let meanwhile = |client: &mut TestClient, node: &Shared| {
        assert_eq!(client.ask("CONFIG SET requirepass own"), "+OK");
        assert_eq!(client.ask("SELECT 1"), "+OK");
        let app = "user app on >secret ~* +@all -config";
        node.users
            .assume(users(&format!("user default on >other +@all\n{app}")));
        assert!(client.ask("CONFIG SET timeout 7").starts_with("-NOAUTH"));
        assert_eq!(client.ask("AUTH app secret"), "+OK");
        assert!(client.ask("CONFIG SET timeout 7").starts_with("-NOPERM"));
        node.users
            .assume(users(&format!("user default off\n{app} -echo")));
        assert!(client.ask("ECHO text").starts_with("-NOPERM"));
        node.users
            .assume(users("user default off\nuser app on >changed ~* +@all"));
        assert!(client.ask("ECHO text").starts_with("-NOAUTH"));
        assert_eq!(client.ask("AUTH app changed"), "+OK");
    };
    load_with("0", meanwhile, |client| {
        assert_eq!(client.ask("ACL WHOAMI"), "app");
        assert_eq!(client.ask("SET key value"), "+OK");
    });
}
