//! `ringfort demo`: runs a local multi-node cluster. Each node is a child process that exits with
//! the demo and can be restarted after it is killed.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use clap::{value_parser, Arg, ArgMatches};

use ringfort_settings::{cache_bytes, Profile};

use super::operator::text::bytes;
use super::print::{complain, say};

/// Maximum number of nodes. More would only compete for CPU.
pub const NODES_MAX: u16 = 16;
/// Timeout for the nodes to form a cluster.
const READY_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node may take to exit before it is killed.
const END_WITHIN: Duration = Duration::from_secs(20);
/// The default replication factor. With fewer nodes there is no failover.
const REPLICAS: u16 = 3;
/// The offset between the ports of consecutive nodes.
const PORT_STEP: u16 = 1;

/// The options of a demo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demo {
    pub nodes: u16,
    /// The client port of the first node; the others use the following ports.
    pub port: u16,
    /// The data directory. Defaults to a temporary one that is removed on exit.
    pub dir: Option<PathBuf>,
    /// Whether the nodes run with `--profile cache`.
    pub is_cache: bool,
}

pub(super) fn command() -> clap::Command {
    clap::Command::new("demo")
        .about("Run a local multi-node cluster for evaluation; stop it with Ctrl-C")
        .arg(
            Arg::new("nodes")
                .long("nodes")
                .value_name("NUMBER")
                .value_parser(value_parser!(u16).range(1..=i64::from(NODES_MAX)))
                .default_value("3")
                .help("Number of nodes"),
        )
        .arg(
            Arg::new("port")
                .long("port")
                .value_name("PORT")
                .value_parser(value_parser!(u16).range(1024..=50_000))
                .default_value("6379")
                .help("Client port of the first node; the other nodes use consecutive ports"),
        )
        .arg(
            Arg::new("dir")
                .long("dir")
                .value_name("DIRECTORY")
                .value_parser(value_parser!(PathBuf))
                .help("Keep the data in this directory for a later run [default: a temporary directory]"),
        )
        .arg(
            Arg::new("profile")
                .long("profile")
                .value_name("PROFILE")
                .value_parser(Profile::NAMES.to_vec())
                .default_value(Profile::None.name())
                .help("Profile of the nodes; with cache they share the maxmemory of a single node"),
        )
        .after_help("Example:\n  ringfort demo --nodes 3\n  ringfort demo --profile cache\n  redis-cli -p 6380 SET key value\n\nKill a node to watch a failover. Enter, or SIGUSR1 to the demo, restarts it.")
}

impl Demo {
    pub(super) fn from_matches(matches: &ArgMatches) -> Self {
        let number = |name| *matches.get_one::<u16>(name).expect("it has a default");
        Self {
            nodes: number("nodes"),
            port: number("port"),
            dir: matches.get_one::<PathBuf>("dir").cloned(),
            is_cache: matches
                .get_one::<String>("profile")
                .is_some_and(|name| name == Profile::Cache.name()),
        }
    }

    /// `maxmemory` of each node of a cache: all of them run on this machine.
    fn maxmemory_bytes(&self) -> u64 {
        cache_bytes() / u64::from(self.nodes)
    }

    /// The client port of a node.
    fn client_port(&self, node: u16) -> u16 {
        self.port + node * PORT_STEP
    }

    fn cluster_port(&self, node: u16) -> u16 {
        self.client_port(node) + 1000
    }

    fn http_port(&self, node: u16) -> u16 {
        self.client_port(node) + 2000
    }

    fn peer_port(&self, node: u16) -> u16 {
        self.client_port(node) + 10_000
    }

    fn flags(&self, node: u16, dir: &Path) -> Vec<String> {
        let mut flags = vec![
            ("port", self.client_port(node).to_string()),
            ("cluster-port", self.cluster_port(node).to_string()),
            ("http-port", self.http_port(node).to_string()),
            ("peer-port", self.peer_port(node).to_string()),
            (
                "dir",
                dir.join(format!("node-{}", node + 1)).display().to_string(),
            ),
            ("log-level", "warn".to_string()),
            ("threads", "1".to_string()),
        ];
        if self.is_cache {
            flags.push(("profile", Profile::Cache.name().to_string()));
            flags.push(("maxmemory", self.maxmemory_bytes().to_string()));
        }
        if self.nodes > 1 {
            let peers: Vec<String> = (0..self.nodes)
                .map(|peer| format!("127.0.0.1:{}", self.peer_port(peer)))
                .collect();
            flags.push(("join", peers.join(",")));
            flags.push(("bootstrap-expect", self.nodes.to_string()));
        }
        let mut args = vec!["serve".to_string()];
        for (name, value) in flags {
            args.extend([format!("--{name}"), value]);
        }
        args
    }
}

/// The signals that control the demo.
pub struct DemoSignals<'a> {
    /// Whether to stop.
    pub stop: &'a dyn Fn() -> bool,
    /// Whether SIGUSR1 has come since the last call: stopped nodes are to be restarted.
    pub restart: &'a dyn Fn() -> bool,
}

/// The node processes, which are stopped on drop.
struct Nodes<'a> {
    demo: &'a Demo,
    program: &'a Path,
    dir: &'a Path,
    running: BTreeMap<u16, Child>,
    /// Those of `running` that have not been ready since their start.
    starting: BTreeSet<u16>,
}

impl Nodes<'_> {
    /// Starts the nodes that are not running.
    fn start_missing(&mut self) -> std::io::Result<()> {
        for node in 0..self.demo.nodes {
            if !self.running.contains_key(&node) {
                self.running.insert(node, self.spawn(node)?);
                self.starting.insert(node);
            }
        }
        Ok(())
    }

    fn spawn(&self, node: u16) -> std::io::Result<Child> {
        let mut command = Command::new(self.program);
        command
            .args(self.demo.flags(node, self.dir))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        // The nodes must not inherit settings from this process's environment.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("RINGFORT_") {
                command.env_remove(name);
            }
        }
        let mut child = command.spawn()?;
        if let Some(log) = child.stderr.take() {
            std::thread::spawn(move || {
                for line in BufReader::new(log).lines().map_while(Result::ok) {
                    complain(format_args!("node {}: {line}", node + 1));
                }
            });
        }
        Ok(child)
    }

    /// Removes a node that has exited, and returns its number and exit status.
    fn take_ended(&mut self) -> Option<(u16, ExitStatus)> {
        let mut running = self.running.iter_mut();
        let (node, status) = running.find_map(|(node, it)| Some((*node, it.try_wait().ok()??)))?;
        self.running.remove(&node);
        self.starting.remove(&node);
        Some((node, status))
    }

    /// The starting nodes that have become ready.
    fn take_ready(&mut self) -> Vec<u16> {
        let starting = self.starting.iter().copied();
        let ready: Vec<u16> = starting
            .filter(|node| is_ready(self.demo.http_port(*node)))
            .collect();
        self.starting.retain(|node| !ready.contains(node));
        ready
    }

    fn stopped(&self) -> usize {
        usize::from(self.demo.nodes) - self.running.len()
    }
}

impl Drop for Nodes<'_> {
    fn drop(&mut self) {
        for child in self.running.values() {
            if let Some(pid) = rustix::process::Pid::from_raw(child.id() as i32) {
                let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
            }
        }
        let until = Instant::now() + END_WITHIN;
        for child in self.running.values_mut() {
            while matches!(child.try_wait(), Ok(None)) {
                if Instant::now() >= until {
                    let _ = child.kill();
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }
}

/// Runs the demo until it is stopped. `program` is the path of this executable.
///
/// # Errors
/// The nodes cannot be started, do not form a cluster in time, or have all exited.
pub fn run(
    demo: &Demo,
    program: &Path,
    signals: &DemoSignals,
) -> Result<(), Box<dyn std::error::Error>> {
    for node in 0..demo.nodes {
        let port = demo.client_port(node);
        if TcpStream::connect(("127.0.0.1", port)).is_ok() {
            return Err(
                format!("port {port} is in use; choose another first port with --port").into(),
            );
        }
    }
    let temporary;
    let dir = match &demo.dir {
        Some(dir) => dir,
        None => {
            temporary = Temporary::new()?;
            &temporary.0
        }
    };
    let mut nodes = Nodes {
        demo,
        program,
        dir,
        running: BTreeMap::new(),
        starting: BTreeSet::new(),
    };
    nodes.start_missing()?;
    wait_until_ready(&mut nodes, signals)?;
    supervise(&mut nodes, signals)?;
    say("Stopping the nodes.");
    Ok(())
}

fn wait_until_ready(nodes: &mut Nodes, signals: &DemoSignals) -> Result<(), String> {
    let began = Instant::now();
    while !(signals.stop)() {
        if let Some((node, status)) = nodes.take_ended() {
            return Err(format!("node {} exited ({status})", node + 1));
        }
        nodes.take_ready();
        if nodes.starting.is_empty() {
            announce(nodes);
            break;
        }
        if began.elapsed() > READY_WITHIN {
            return Err("timed out waiting for the nodes to form a cluster".into());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Reports nodes that end, and restarts them on request.
fn supervise(nodes: &mut Nodes, signals: &DemoSignals) -> Result<(), String> {
    while !(signals.stop)() {
        // Both are read in every round, so that an early request does not restart the next node that ends.
        let is_requested = [(signals.restart)(), has_entered_line()].contains(&true);
        if is_requested && nodes.stopped() > 0 {
            say("Restarting.");
            if let Err(error) = nodes.start_missing() {
                complain(format_args!("Cannot restart a node: {error}"));
            }
        }
        // Ctrl-C reaches the nodes too.
        while let Some((node, status)) = nodes.take_ended().filter(|_| !(signals.stop)()) {
            match status.signal() {
                Some(signal) => say(format_args!(
                    "Node {} was killed by signal {signal}.",
                    node + 1
                )),
                None => say(format_args!("Node {} has stopped ({status}).", node + 1)),
            }
            if nodes.running.is_empty() {
                return Err("all nodes have stopped".into());
            }
            offer_restart(nodes);
        }
        for node in nodes.take_ready() {
            let pid = nodes.running[&node].id();
            say(format_args!("Node {} is ready again: pid {pid}", node + 1));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn offer_restart(nodes: &Nodes) {
    let (running, all) = (nodes.running.len(), nodes.demo.nodes);
    let consequence = match all >= REPLICAS && nodes.stopped() == 1 {
        true => "They elect new leaders for its shards and keep serving all keys.",
        false => "Shards without a quorum are unavailable until their nodes are back.",
    };
    say(format_args!(
        "  Still running: {running} of {all} nodes. {consequence}"
    ));
    let which = match nodes.stopped() {
        1 => "it",
        _ => "the stopped nodes",
    };
    let enter = match is_in_foreground() {
        Some(true) => "press Enter or ",
        _ => "",
    };
    let pid = std::process::id();
    say(format_args!(
        "  To restart {which}, {enter}run: kill -USR1 {pid}"
    ));
}

/// Whether this process may read the terminal on its standard input; `None` if that is no terminal.
fn is_in_foreground() -> Option<bool> {
    let group = rustix::termios::tcgetpgrp(std::io::stdin()).ok()?;
    Some(group == rustix::process::getpgrp())
}

/// Whether a line has come in on standard input. Never blocks, and does not read from the background, which would suspend the demo.
fn has_entered_line() -> bool {
    let stdin = std::io::stdin();
    let has_input = || rustix::io::ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0);
    if is_in_foreground() == Some(false) || !has_input() {
        return false;
    }
    let mut input = [0; 1024];
    let read = rustix::io::read(&stdin, &mut input).unwrap_or(0);
    input[..read].contains(&b'\n')
}

/// A directory that is removed on drop.
struct Temporary(PathBuf);

impl Temporary {
    fn new() -> std::io::Result<Self> {
        let path = std::env::temp_dir().join(format!("ringfort-demo-{}", std::process::id()));
        std::fs::DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self(path))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Probes a node's `/readyz`.
fn is_ready(http_port: u16) -> bool {
    let ask = || -> std::io::Result<bool> {
        use std::io::{Read, Write};
        let mut stream = TcpStream::connect(("127.0.0.1", http_port))?;
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n")?;
        let mut answer = [0; 12];
        stream.read_exact(&mut answer)?;
        Ok(&answer[9..] == b"200")
    };
    ask().unwrap_or(false)
}

fn announce(nodes: &Nodes) {
    let Nodes { demo, dir, .. } = nodes;
    say(format_args!(
        "A cluster of {} nodes is ready; every node serves all keys.",
        demo.nodes
    ));
    for (&node, process) in &nodes.running {
        say(format_args!(
            "  node {}: redis-cli -p {}    cluster clients: redis-cli -c -p {}    http://127.0.0.1:{}/metrics    pid {}",
            node + 1,
            demo.client_port(node),
            demo.cluster_port(node),
            demo.http_port(node),
            process.id()
        ));
    }
    let http_port = demo.http_port(0);
    say(format_args!("  Dashboard: http://127.0.0.1:{http_port}/"));
    say(format_args!("  Data: {}", dir.display()));
    if demo.is_cache {
        let limit = bytes(demo.maxmemory_bytes());
        say(format_args!(
            "  Profile cache: keys are kept in memory only, up to {limit} on each node"
        ));
    }
    if demo.nodes >= REPLICAS {
        say(format_args!(
            "To watch a failover, run `ringfort status --watch --http 127.0.0.1:{}` and kill another node by its pid.",
            demo.http_port(0)
        ));
    }
    say("Press Ctrl-C to stop.");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_of_a_demo_share_no_port_and_know_each_other() {
        let demo = Demo {
            nodes: NODES_MAX,
            port: 6379,
            dir: None,
            is_cache: false,
        };
        let mut ports: Vec<u16> = (0..demo.nodes)
            .flat_map(|node| {
                [
                    demo.client_port(node),
                    demo.cluster_port(node),
                    demo.http_port(node),
                    demo.peer_port(node),
                ]
            })
            .collect();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), usize::from(NODES_MAX) * 4);
        let flags = demo.flags(3, Path::new("/d"));
        let join = flags.iter().position(|flag| flag == "--join").unwrap();
        assert_eq!(flags[join + 1].split(',').count(), usize::from(NODES_MAX));
        assert!(flags.contains(&"/d/node-4".to_string()));
    }

    #[test]
    fn nodes_of_a_cache_share_the_memory_of_the_machine() {
        let matches = command().get_matches_from(["demo", "--nodes", "4", "--profile", "cache"]);
        let flags = Demo::from_matches(&matches)
            .flags(0, Path::new("/d"))
            .join(" ");
        let expected = format!("--profile cache --maxmemory {}", cache_bytes() / 4);
        assert!(flags.contains(&expected), "{flags}");
    }
}
