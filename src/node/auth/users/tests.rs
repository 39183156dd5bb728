//! Connections get their user's current permissions immediately, whatever they are doing.

use super::*;
use crate::testing::{Alone, FakeClient};
use crate::worker::Worker;

/// Applies an ACL command as the cluster would.
fn change_users(worker: &mut Worker, words: &[&str]) {
    let mut topology = Topology::clone(&worker.cx.shared.topology.current());
    topology.semantics = 3;
    let hashing = crate::auth::logins::hashing(&worker.cx.shared.settings);
    let (command, reply) = change(&topology, "", &hashing, &OwnedArgs::new(words));
    assert!(
        !reply.starts_with(b"-"),
        "{}",
        String::from_utf8_lossy(&reply)
    );
    if let Some(command) = command {
        topology.apply(&command).expect("it can be kept");
    }
    topology.epoch = topology.epoch.next();
    assert!(worker.cx.shared.topology.offer(Arc::new(topology)));
    crate::raft::topology::apply(worker);
    worker.take_up_changes();
}

/// Runs a command as a connection does, and returns the reply.
fn ask(worker: &mut Worker, client: &mut FakeClient, words: &[&str]) -> String {
    worker.take_up_changes();
    assert!(worker.host.knows_user(&mut client.session));
    client.send(worker, words);
    worker.flush();
    client.heard(worker)
}

const CHANGED: &str = "-NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. \
    This command is no longer allowed for the following reason: no permission to ";

#[test]
fn permissions_are_checked_when_commands_are_queued_and_when_they_run() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "none");
    let worker = &mut alone.worker;
    let mut client = FakeClient::of(worker);
    change_users(
        worker,
        &[
            "ACL",
            "SETUSER",
            "u",
            "on",
            "nopass",
            "~k*",
            "+@all",
            "-@dangerous",
        ],
    );
    assert_eq!(ask(worker, &mut client, &["AUTH", "u", "x"]), "+OK ");
    assert_eq!(ask(worker, &mut client, &["SET", "k", "1"]), "+OK ");
    let denied = "-NOPERM No permissions to access a key ";
    assert_eq!(ask(worker, &mut client, &["SET", "j", "1"]), denied);
    assert_eq!(ask(worker, &mut client, &["MGET", "k", "j"]), denied);
    ask(worker, &mut client, &["MULTI"]);
    assert_eq!(ask(worker, &mut client, &["SET", "j", "1"]), denied);
    let aborted = ask(worker, &mut client, &["EXEC"]);
    assert!(aborted.starts_with("-EXECABORT "), "{aborted}");
    ask(worker, &mut client, &["MULTI"]);
    for words in [&["SET", "k", "2"][..], &["INCR", "k"], &["GET", "k"]] {
        assert_eq!(ask(worker, &mut client, words), "+QUEUED ");
    }
    change_users(worker, &["ACL", "SETUSER", "u", "-incr"]);
    let replies = ask(worker, &mut client, &["EXEC"]);
    let expected = format!("*3 +OK {CHANGED}execute the command or subcommand $1 2 ");
    assert_eq!(replies, expected);
    alone.stop();
}

#[test]
fn a_script_may_do_what_its_caller_may() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "none");
    let worker = &mut alone.worker;
    let mut client = FakeClient::of(worker);
    let script = "redis.call('set', KEYS[1], 'x') return redis.call(ARGV[1], ARGV[2])";
    let run = |worker: &mut Worker, client: &mut FakeClient, words: [&str; 2]| {
        ask(
            worker,
            client,
            &["EVAL", script, "1", "k", words[0], words[1]],
        )
    };
    assert_eq!(run(worker, &mut client, ["get", "j"]), "$-1 ");
    change_users(
        worker,
        &[
            "ACL", "SETUSER", "u", "on", "nopass", "~k*", "+@all", "-del",
        ],
    );
    ask(worker, &mut client, &["AUTH", "u", "x"]);
    assert_eq!(run(worker, &mut client, ["get", "k"]), "$1 x ");
    let denied = run(worker, &mut client, ["get", "j"]);
    let expected = "-ERR ACL failure in script: No permissions to access a key script: ";
    assert!(denied.starts_with(expected), "{denied}");
    let denied = run(worker, &mut client, ["del", "k"]);
    let expected =
        "-ERR ACL failure in script: User u has no permissions to run the 'del' command script: ";
    assert!(denied.starts_with(expected), "{denied}");
    let mut other = FakeClient::of(worker);
    let log = ask(worker, &mut other, &["ACL", "LOG"]);
    for (reason, object) in [("key", "$1 j"), ("command", "$3 del")] {
        let entry = format!("{reason} $7 context $3 lua $6 object {object} $8 username $1 u ");
        assert!(log.contains(&entry), "{log}");
    }
    // In a transaction too, and the next client has its own permissions.
    ask(worker, &mut client, &["MULTI"]);
    run(worker, &mut client, ["del", "k"]);
    let denied = ask(worker, &mut client, &["EXEC"]);
    assert!(
        denied.starts_with("*1 -ERR ACL failure in script"),
        "{denied}"
    );
    assert_eq!(run(worker, &mut other, ["del", "k"]), ":1 ");
    alone.stop();
}

#[test]
fn removing_a_user_or_a_channel_permission_closes_connections() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "none");
    let worker = &mut alone.worker;
    change_users(
        worker,
        &["ACL", "SETUSER", "u", "on", "nopass", "~k*", "&c*", "+@all"],
    );
    let mut clients: Vec<FakeClient> = (0..3).map(|_| FakeClient::of(worker)).collect();
    for client in &mut clients {
        ask(worker, client, &["AUTH", "u", "x"]);
        let client_of = worker.cx.shared.clients.get(client.session.id).unwrap();
        client_of.update(&mut client.session);
    }
    ask(worker, &mut clients[1], &["SUBSCRIBE", "c1"]);
    let is_closing = |worker: &Worker, client: &FakeClient| {
        worker
            .cx
            .shared
            .clients
            .get(client.session.id)
            .unwrap()
            .is_closing()
    };
    for client in &mut clients[1..] {
        let client_of = worker.cx.shared.clients.get(client.session.id).unwrap();
        client_of.update(&mut client.session);
    }
    change_users(worker, &["ACL", "SETUSER", "u", "resetkeys", "~j*"]);
    assert!(!is_closing(worker, &clients[1]));
    change_users(worker, &["ACL", "SETUSER", "u", "resetchannels", "&d*"]);
    assert!(is_closing(worker, &clients[1]) && !is_closing(worker, &clients[2]));
    change_users(worker, &["ACL", "DELUSER", "u"]);
    assert!(is_closing(worker, &clients[2]));
    assert!(!worker.host.knows_user(&mut clients[2].session));
    alone.stop();
}

/// A blocked client of the user `u`, registered with the node.
fn waiting(worker: &mut Worker, words: &[&str]) -> FakeClient {
    let mut client = FakeClient::of(worker);
    ask(worker, &mut client, &["AUTH", "u", "x"]);
    let known = worker.cx.shared.clients.get(client.session.id).unwrap();
    known.update(&mut client.session);
    assert_eq!(ask(worker, &mut client, words), "");
    client
}

fn heard(worker: &mut Worker, client: &mut FakeClient) -> String {
    // The group notifies the connection's worker.
    for _ in 0..3 {
        worker.flush();
        worker.receive();
    }
    client.heard(worker)
}

#[test]
fn a_blocked_command_that_lost_its_permission_fails_and_pops_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut alone = Alone::start(dir.path(), "none");
    let worker = &mut alone.worker;
    let mut admin = FakeClient::of(worker);
    let all = ["ACL", "SETUSER", "u", "on", "nopass", "~*", "+@all"];
    let none = ["ACL", "SETUSER", "u", "resetkeys", "~other"];
    let denied = "-NOPERM No permissions to access a key ";
    for (words, push) in [
        (&["BLPOP", "k1", "0"][..], &["RPUSH", "k1", "v"][..]),
        (&["BLPOP", "k1", "k2", "k3", "0"], &["RPUSH", "k2", "v"]),
        (&["BZPOPMIN", "z", "0"], &["ZADD", "z", "1", "v"]),
        (
            &["XREAD", "BLOCK", "0", "STREAMS", "s", "$"],
            &["XADD", "s", "1-1", "f", "v"],
        ),
    ] {
        change_users(worker, &all);
        let mut client = waiting(worker, words);
        change_users(worker, &none);
        assert_eq!(heard(worker, &mut client), "", "{words:?}");
        ask(worker, &mut admin, push);
        assert_eq!(heard(worker, &mut client), denied, "{words:?}");
        assert_eq!(ask(worker, &mut admin, &["EXISTS", push[1]]), ":1 ");
        ask(worker, &mut admin, &["FLUSHALL"]);
    }
    // A client that regains the permission in time is served. (Elements that were denied to others
    // are held back briefly from the clients queued after them.)
    change_users(worker, &all);
    let mut client = waiting(worker, &["BLPOP", "k4", "0"]);
    change_users(worker, &none);
    assert_eq!(heard(worker, &mut client), "");
    change_users(worker, &all);
    ask(worker, &mut admin, &["RPUSH", "k4", "v"]);
    assert_eq!(heard(worker, &mut client), "*2 $2 k4 $1 v ");
    // The command's timeout still applies.
    let mut client = waiting(worker, &["BLPOP", "k4", "0"]);
    change_users(worker, &none);
    assert_eq!(heard(worker, &mut client), "");
    crate::blocking::unblock_client(worker, client.conn.key(), crate::UnblockReason::Timeout);
    assert_eq!(heard(worker, &mut client), "*-1 ");
    let log = ask(worker, &mut admin, &["ACL", "LOG"]);
    assert!(
        log.contains("$3 key $7 context $8 toplevel $6 object $2 k1 "),
        "{log}"
    );
    alone.stop();
}
