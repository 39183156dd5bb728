//! Starts the two servers on free ports and speaks with them. Ends only what it started.

use std::io::{self, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command as Process, Stdio};
use std::time::{Duration, Instant};

use crate::http;
use crate::ports::free_port;
use crate::resp::{self, RespValue};

const START_SECONDS_MAX: u64 = 30;
/// A reply that takes longer counts as none.
const REPLY_SECONDS_MAX: u64 = 60;

/// The protocol version of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RespVersion {
    Resp2,
    Resp3,
}

/// Whether a redis-server stands in for ringfort, to try the test itself.
pub fn is_redis(program: &str) -> bool {
    let file = Path::new(program).file_name().unwrap_or_default();
    file.to_string_lossy().starts_with("redis-server")
}

/// What is spoken with as one server: a process, or several that are a cluster; and a connection of each protocol version.
pub struct ComparedServer {
    nodes: Vec<Node>,
    resp2: Connection,
    resp3: Connection,
}

impl ComparedServer {
    /// A redis-server that writes nothing to disk.
    pub fn redis(program: &str) -> io::Result<Self> {
        let arguments = ["--save", "", "--appendonly", "no"];
        Self::start(vec![Node::launch("redis", program, &arguments)?])
    }

    /// A ringfort with its shards over `threads` workers, or a cluster of such nodes; a program named redis-server* may stand in.
    pub fn ringfort(program: &str, threads: usize, nodes: usize) -> io::Result<Self> {
        if is_redis(program) {
            let arguments = ["--save", "", "--appendonly", "yes"];
            return Self::start(vec![Node::launch("ringfort", program, &arguments)?]);
        }
        let (threads, expected) = (threads.to_string(), nodes.to_string());
        let peers: Vec<String> = (0..nodes).map(|_| free_port().to_string()).collect();
        let join: Vec<String> = peers
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect();
        let join = join.join(",");
        let share_groups = std::env::var("SHARE_GROUPS").unwrap_or_else(|_| "yes".into());
        let node = |peer_port: &String| {
            let port = free_port();
            let http_port = port.to_string();
            let mut arguments = vec![
                "serve",
                "--threads",
                &threads,
                "--threads-min",
                &threads,
                "--durability",
                "everysec",
            ];
            arguments.extend(["--cluster-port", "0", "--http-port", &http_port]);
            arguments.extend(["--share-groups", &share_groups]);
            if nodes > 1 {
                arguments.extend(["--peer-port", peer_port, "--join", &join]);
                arguments.extend(["--bootstrap-expect", &expected]);
            }
            let mut node = Node::launch("ringfort", program, &arguments)?;
            node.http_port = (nodes > 1).then_some(port);
            Ok(node)
        };
        Self::start(peers.iter().map(node).collect::<io::Result<_>>()?)
    }

    /// Waits until the processes serve. The two connections are to different nodes where there are several.
    fn start(mut nodes: Vec<Node>) -> io::Result<Self> {
        let resp2 = nodes[0].connect("2")?;
        let resp3 = nodes.last_mut().expect("one at least").connect("3")?;
        let deadline = Instant::now() + Duration::from_secs(START_SECONDS_MAX);
        while !are_settled(&nodes) {
            if Instant::now() > deadline {
                return Err(io::Error::other("the nodes do not become one cluster"));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(Self {
            nodes,
            resp2,
            resp3,
        })
    }

    /// Kills all processes (SIGKILL) and starts them again on the same data.
    pub fn crash_and_restart(&mut self) -> io::Result<()> {
        self.nodes.iter_mut().for_each(Node::kill);
        for node in &mut self.nodes {
            node.child = node.spawn()?;
        }
        let restarted = Self::start(std::mem::take(&mut self.nodes))?;
        *self = restarted;
        Ok(())
    }

    /// Sends all commands at once; read the replies with [`ComparedServer::reply`].
    pub fn send(&mut self, proto: RespVersion, bytes: &[u8]) -> io::Result<()> {
        self.connection(proto).writer.write_all(bytes)
    }

    pub fn reply(&mut self, proto: RespVersion) -> io::Result<RespValue> {
        resp::read(&mut self.connection(proto).reader)
    }

    /// One command, one reply.
    pub fn call(&mut self, proto: RespVersion, args: &[Vec<u8>]) -> io::Result<RespValue> {
        let mut bytes = Vec::new();
        resp::encode(&mut bytes, args);
        self.send(proto, &bytes)?;
        self.reply(proto)
    }

    /// The end of what the processes printed.
    pub fn log_tail(&self) -> String {
        let tails: Vec<String> = self.nodes.iter().map(Node::log_tail).collect();
        tails.join("\n")
    }

    fn connection(&mut self, proto: RespVersion) -> &mut Connection {
        match proto {
            RespVersion::Resp2 => &mut self.resp2,
            RespVersion::Resp3 => &mut self.resp3,
        }
    }
}

/// Whether all nodes have copies of all shards: one that comes to a node later does not tell how strings are encoded, as in Redis.
fn are_settled(nodes: &[Node]) -> bool {
    let ports = nodes.iter().filter_map(|node| node.http_port);
    let sum_of = |name: &str| -> Vec<u64> {
        let stats = ports.clone().map(|port| stat(port, name));
        stats.map(Option::unwrap_or_default).collect()
    };
    let led: u64 = sum_of("ringfort_shards_led").iter().sum();
    let voting = sum_of("ringfort_shards_voting");
    voting.iter().all(|&voting| led > 0 && voting == led)
}

/// A figure of a node's `/metrics`.
fn stat(port: u16, name: &str) -> Option<u64> {
    let page = http::get(port, "/metrics")?;
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value?.parse::<f64>().ok().map(|value| value as u64)
}

/// A process with its directory.
struct Node {
    name: &'static str,
    program: String,
    arguments: Vec<String>,
    port: u16,
    /// Of one that belongs to a cluster.
    http_port: Option<u16>,
    directory: tempfile::TempDir,
    child: Child,
}

impl Node {
    fn launch(name: &'static str, program: &str, arguments: &[&str]) -> io::Result<Self> {
        let directory = tempfile::tempdir()?;
        let port = free_port();
        let mut all: Vec<String> = arguments.iter().map(|text| text.to_string()).collect();
        let dir = directory.path().display().to_string();
        all.extend(["--bind", "127.0.0.1", "--dir", &dir].map(String::from));
        all.extend(["--enable-debug-command".into(), "yes".into()]);
        all.extend(["--port".into(), port.to_string()]);
        let child = spawn(program, &all, &directory)?;
        Ok(Self {
            name,
            program: program.into(),
            arguments: all,
            port,
            http_port: None,
            directory,
            child,
        })
    }

    fn spawn(&self) -> io::Result<Child> {
        spawn(&self.program, &self.arguments, &self.directory)
    }

    fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    fn log_tail(&self) -> String {
        let log = std::fs::read(self.directory.path().join("log")).unwrap_or_default();
        String::from_utf8_lossy(&log[log.len().saturating_sub(2000)..]).into_owned()
    }

    /// Connects and says HELLO, waiting until the server is there.
    fn connect(&mut self, version: &str) -> io::Result<Connection> {
        let deadline = Instant::now() + Duration::from_secs(START_SECONDS_MAX);
        loop {
            let error = match try_connect(self.port, version) {
                Ok(connection) => return Ok(connection),
                Err(error) => error,
            };
            if self.child.try_wait()?.is_some() || Instant::now() > deadline {
                let (name, program, log) = (self.name, &self.program, self.log_tail());
                let text = format!("{name} ({program}) does not answer: {error}\n{log}");
                return Err(io::Error::other(text));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

struct Connection {
    reader: BufReader<TcpStream>,
    writer: TcpStream,
}

fn spawn(program: &str, arguments: &[String], directory: &tempfile::TempDir) -> io::Result<Child> {
    let log = std::fs::File::options()
        .create(true)
        .append(true)
        .open(directory.path().join("log"))?;
    // SORT ALPHA and KEYS must not depend on the caller's locale.
    let mut command = Process::new(program);
    // RINGFORT_* are settings to ringfort: those of whoever runs the test must not reach it.
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RINGFORT_") {
            command.env_remove(name);
        }
    }
    command
        .args(arguments)
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .map_err(|error| io::Error::new(error.kind(), format!("cannot start {program}: {error}")))
}

fn try_connect(port: u16, version: &str) -> io::Result<Connection> {
    let writer = TcpStream::connect(("127.0.0.1", port))?;
    writer.set_nodelay(true)?;
    writer.set_read_timeout(Some(Duration::from_secs(REPLY_SECONDS_MAX)))?;
    writer.set_write_timeout(Some(Duration::from_secs(REPLY_SECONDS_MAX)))?;
    let reader = BufReader::with_capacity(1 << 16, writer.try_clone()?);
    let mut connection = Connection { reader, writer };
    // HELLO is answered while data is being loaded, DBSIZE is not.
    for words in [&["HELLO", version][..], &["DBSIZE"]] {
        let args: Vec<Vec<u8>> = words.iter().map(|&word| word.into()).collect();
        let mut bytes = Vec::new();
        resp::encode(&mut bytes, &args);
        connection.writer.write_all(&bytes)?;
        if let RespValue::Error(text) = resp::read(&mut connection.reader)? {
            return Err(io::Error::other(text));
        }
    }
    Ok(connection)
}
