//! Clients of the Unix socket of a cluster's node can do what those of the plain port can.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::support::cluster::{until, TestCluster};
use crate::support::connection::START_MAX;

struct SocketClient(BufReader<UnixStream>);

impl SocketClient {
    fn connect(path: &Path) -> Self {
        let stream = UnixStream::connect(path).expect("the node listens");
        stream.set_read_timeout(Some(START_MAX)).expect("a timeout");
        Self(BufReader::new(stream))
    }

    fn send(&mut self, command: &str) -> &mut Self {
        write!(self.0.get_mut(), "{command}\r\n").expect("the node reads");
        self
    }

    /// The next lines, joined by spaces.
    fn lines(&mut self, count: usize) -> String {
        let lines = (&mut self.0).lines().take(count);
        let lines: Vec<_> = lines.map(|line| line.expect("a reply")).collect();
        lines.join(" ")
    }
}

#[test]
fn users_blocking_subscriptions_and_administration_work_over_the_socket() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("node.sock");
    let flags = [("--unixsocket", path.to_str().expect("UTF-8"))];
    let mut cluster = TestCluster::stopped();
    cluster.start_node_with(0, &flags);
    (1..3).for_each(|at| cluster.start_node_with(at, &[]));
    until("the cluster is whole", || cluster.is_whole());
    let [mut admin, mut app, mut subscriber] = [(); 3].map(|()| SocketClient::connect(&path));

    let user = "ACL SETUSER app on >pw ~app:* +@all";
    assert_eq!(admin.send(user).lines(1), "+OK");
    assert_eq!(app.send("AUTH app pw").lines(1), "+OK");
    assert!(app.send("GET other").lines(1).starts_with("-NOPERM"));

    app.send("BLPOP app:a app:b 0");
    let is_blocked = || cluster.ask(0, &["CLIENT", "LIST"]).contains("flags=bU");
    until("the client is blocked", is_blocked);
    assert_eq!(cluster.ask(1, &["RPUSH", "app:b", "job"]), ":1");
    assert_eq!(app.lines(5), "*2 $5 app:b $3 job");

    assert!(subscriber.send("SUBSCRIBE news").lines(6).ends_with(":1"));
    assert_eq!(cluster.ask(2, &["PUBLISH", "news", "hello"]), ":1");
    assert!(subscriber.lines(7).ends_with("news $5 hello"));

    assert_eq!(admin.send("CONFIG SET maxmemory 64mb").lines(1), "+OK");
    assert_eq!(admin.send("CLIENT KILL USER app").lines(1), ":1");
    assert_eq!(app.lines(1), "", "it is closed");

    // A kill leaves the file behind.
    cluster.members[0].node = None;
    assert!(path.exists());
    cluster.start_node_with(0, &flags);
    until("it listens again", || UnixStream::connect(&path).is_ok());
    let mut again = SocketClient::connect(&path);
    until("it serves", || again.send("SET k v").lines(1) == "+OK");
}
