//! With `requirepass` and no cluster secret, any local process could join a cluster and receive all its data.

use crate::support::cluster::{ask, until, TestCluster};
use crate::support::ports::free_port;
use crate::support::NodeProcess;

const REFUSED: &str = "the cluster has a password";

fn node(cluster: &TestCluster, at: usize) -> &NodeProcess {
    cluster.members[at].node.as_ref().expect("it runs")
}

fn reads(node: &NodeProcess, login: &[&str], value: &str) -> bool {
    let mut client = node.connect();
    ask(&mut client, login) == "+OK" && ask(&mut client, &["GET", "k"]) == value
}

fn write(node: &NodeProcess, login: &[&str], value: &str) {
    until("a write succeeds", || {
        let mut client = node.connect();
        ask(&mut client, login) == "+OK" && ask(&mut client, &["SET", "k", value]) == "+OK"
    });
}

fn joiner(peer_port: u16, flags: &[&str]) -> NodeProcess {
    let (join, own) = (format!("127.0.0.1:{peer_port}"), free_port().to_string());
    NodeProcess::start(&[&["--join", &join, "--peer-port", &own], flags].concat())
}

fn is_refused(peer_port: u16, flags: &[&str]) {
    let stranger = joiner(peer_port, flags);
    until("it is refused", || stranger.log().contains(REFUSED));
}

#[test]
fn a_new_node_needs_the_password_of_a_user_with_all_permissions() {
    let peer_port = free_port();
    let port = peer_port.to_string();
    let first = NodeProcess::start(&["--requirepass", "right", "--peer-port", &port]);
    let login = ["AUTH", "right"];
    write(&first, &login, "secret");
    let mut client = first.connect();
    assert_eq!(ask(&mut client, &login), "+OK");
    let reader = ["ACL", "SETUSER", "reader", "on", ">read", "~*", "+@read"];
    assert_eq!(ask(&mut client, &reader), "+OK");

    is_refused(peer_port, &[]);
    is_refused(peer_port, &["--requirepass", "wrong"]);
    is_refused(peer_port, &["--user", "reader on >read ~* &* +@all"]);
    assert!(!first.log().contains("audit=\"nodes\""), "{}", first.log());
    let second = joiner(peer_port, &["--requirepass", "right"]);
    until("it has joined", || reads(&second, &login, "secret"));
}

#[test]
fn a_member_that_has_missed_a_new_password_returns_but_the_old_one_admits_nobody() {
    let mut cluster = TestCluster::start_with(&[("--requirepass", "old")]);
    write(node(&cluster, 2), &["AUTH", "old"], "before");
    cluster.members[2].node = None;
    until("the password is changed", || {
        let mut client = cluster.connect(0);
        ask(&mut client, &["AUTH", "old"]);
        ask(&mut client, &["AUTH", "new"]);
        ask(&mut client, &["CONFIG", "SET", "requirepass", "new"]) == "+OK"
    });
    let login = ["AUTH", "new"];
    write(node(&cluster, 0), &login, "after");
    cluster.start_node_with(2, &[]);
    is_refused(cluster.members[2].peer_port, &["--requirepass", "old"]);
    until("it is back", || reads(node(&cluster, 2), &login, "after"));
    let fourth = joiner(cluster.members[2].peer_port, &["--requirepass", "new"]);
    until("it has joined", || reads(&fourth, &login, "after"));
}

#[test]
fn nodes_with_the_same_users_form_a_cluster_that_others_cannot_join() {
    let users = "default off\nadmin on >right ~* &* +@all";
    let cluster = TestCluster::start_with(&[("--user", users)]);
    let login = ["AUTH", "admin", "right"];
    write(node(&cluster, 0), &login, "secret");
    is_refused(cluster.members[1].peer_port, &[]);
    let fourth = joiner(cluster.members[1].peer_port, &["--user", users]);
    until("it has joined", || reads(&fourth, &login, "secret"));
}

#[test]
fn a_cache_with_a_password_replaces_a_node_that_has_lost_its_directory() {
    let flags = [("--requirepass", "right"), ("--profile", "cache")];
    let (mut cluster, login) = (TestCluster::start_with(&flags), ["AUTH", "right"]);
    (0..3).for_each(|at| write(node(&cluster, at), &login, "before"));
    cluster.members[2].node = None;
    cluster.members[2].dir = tempfile::tempdir().expect("a directory");
    cluster.start_node_with(2, &flags);
    write(node(&cluster, 0), &login, "after");
    until("it serves", || reads(node(&cluster, 2), &login, "after"));
}

/// They admitted any node until they had stored their users.
#[test]
fn founders_with_only_hashes_admit_each_other_and_nobody_else() {
    // SHA-256 of "test".
    let hash = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
    let users = format!("default off\nadmin on #{hash} ~* &* +@all");
    let (mut cluster, flags) = (TestCluster::stopped(), [("--user", &*users)]);
    cluster.start_node_with(0, &flags);
    is_refused(cluster.members[0].peer_port, &[]);
    is_refused(
        cluster.members[0].peer_port,
        &["--user", &users.replace("9f", "00")],
    );
    (1..3).for_each(|at| cluster.start_node_with(at, &flags));
    let login = ["AUTH", "admin", "test"];
    write(node(&cluster, 0), &login, "secret");
    until("all serve", || {
        (1..3).all(|at| reads(node(&cluster, at), &login, "secret"))
    });
    is_refused(cluster.members[1].peer_port, &["--user", &users]);
}
