//! A cluster of three real nodes on this machine, for tests of what only several nodes have.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rustix::process::{kill_process, waitpid, Pid, Signal, WaitOptions};

use crate::support::connection::TestConnection;
use crate::support::ports::free_port;
use crate::support::requests::has_all_votes;
pub use crate::support::requests::{ask, next_reply, page, split_shard, view};
use crate::support::NodeProcess;

/// Looks for whatever a cluster must come to, ten a second: so many that a slow machine is no failure.
const POLLS_MAX: u32 = 1_200;

/// Waits for what a cluster must come to.
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..POLLS_MAX {
        if holds() {
            return;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    panic!("waited in vain until {what}");
}

/// Sends a request, such as `POST /path`, to an HTTP port. Returns the status and the text of the response.
pub fn exchange(port: u16, request: &str, body: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    let request = format!(
        "{request} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, text) = answer.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, text.to_string()))
}

/// One of them. The process is gone where there is no node.
pub struct ClusterNode {
    pub port: u16,
    pub cluster_port: u16,
    pub http_port: u16,
    pub peer_port: u16,
    pub node: Option<NodeProcess>,
    pub dir: tempfile::TempDir,
}

/// All of them.
pub struct TestCluster {
    pub members: Vec<ClusterNode>,
    join: String,
}

impl TestCluster {
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// With further flags for each node.
    pub fn start_with(further: &[(&str, &str)]) -> Self {
        let mut cluster = Self::stopped();
        (0..3).for_each(|at| cluster.start_node_with(at, further));
        cluster
    }

    /// With ports and directories, but no processes yet.
    pub fn stopped() -> Self {
        let member = |_| ClusterNode {
            port: free_port(),
            cluster_port: free_port(),
            http_port: free_port(),
            peer_port: free_port(),
            node: None,
            dir: tempfile::tempdir().expect("a directory"),
        };
        let members: Vec<ClusterNode> = (0..3).map(member).collect();
        let peers = members.iter().map(|member| member.peer_port);
        let join: Vec<String> = peers.map(|port| format!("127.0.0.1:{port}")).collect();
        let join = join.join(",");
        Self { members, join }
    }

    /// Starts a node, with the data that it had and further flags. These take the place of our own.
    pub fn start_node_with(&mut self, at: usize, further: &[(&str, &str)]) {
        let member = &mut self.members[at];
        let [peer, http, cluster] =
            [member.peer_port, member.http_port, member.cluster_port].map(|port| port.to_string());
        let flags = [
            ("--peer-port", &*peer),
            ("--http-port", &http),
            ("--cluster-port", &cluster),
            ("--join", &self.join),
            ("--bootstrap-expect", "3"),
            ("--shards", "8"),
            ("--threads", "1"),
        ];
        let own = flags.iter();
        let own = own.filter(|(name, _)| further.iter().all(|(other, _)| name != other));
        let flags = own.chain(further);
        let flags = flags.flat_map(|(name, value)| [*name, value]);
        let flags: Vec<&str> = flags.collect();
        member.node = Some(NodeProcess::start_in(
            member.dir.path(),
            member.port,
            &flags,
        ));
    }

    /// Sends a signal to a node. After STOP, waits until the node has stopped.
    pub fn signal(&self, at: usize, signal: Signal) {
        let node = self.members[at].node.as_ref().expect("it runs");
        let pid = Pid::from_child(&node.process);
        kill_process(pid, signal).expect("the node is there");
        // Its threads may answer a request or two after the signal was sent.
        if signal == Signal::STOP {
            waitpid(Some(pid), WaitOptions::UNTRACED).expect("it stops");
        }
    }

    /// A connection to a node that is running.
    pub fn connect(&self, at: usize) -> TestConnection {
        let node = self.members[at].node.as_ref();
        node.expect("it runs").connect()
    }

    /// What an operator sees of the cluster by way of a node.
    pub fn view(&self, at: usize) -> serde_json::Value {
        view(self.members[at].http_port)
    }

    /// Every node votes everywhere, and nothing is wrong.
    pub fn is_whole(&self) -> bool {
        self.has_all_votes(8)
    }

    /// As [`TestCluster::is_whole`], with so many shards.
    pub fn has_all_votes(&self, shards: u64) -> bool {
        has_all_votes(&self.view(0), shards)
    }

    /// Runs `ringfort verify`, which must find all replicas equal.
    pub fn verify(&self) {
        let http = format!("127.0.0.1:{}", self.members[0].http_port);
        let mut verify = std::process::Command::new(env!("CARGO_BIN_EXE_ringfort"));
        let output = verify.args(["verify", "--http", &http]).output();
        let output = output.expect("the program runs");
        assert!(output.status.success(), "{output:?}");
    }

    /// Asks a node by its port for plain clients.
    pub fn ask(&self, at: usize, words: &[&str]) -> String {
        let node = self.members[at].node.as_ref();
        ask(&mut node.expect("it runs").connect(), words)
    }
}
