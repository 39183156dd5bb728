//! Nodes as people start them: two on one machine, from a terminal that closes, with an output that cannot be written, beside what Kubernetes
//! and Redis leave lying about. Each of these once kept a node from starting, ended it, or went without a word.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use crate::support::cluster::ask;
use crate::support::connection::{connect_to, TestConnection};
use crate::support::ports::free_port;
use crate::support::NodeProcess;
use rustix::process::{kill_process, Pid, Signal};

/// A node with these flags; its output goes where the test says. Ends with the test.
struct Started {
    process: Child,
    port: u16,
    dir: tempfile::TempDir,
}

impl Started {
    fn new(port: u16, flags: &[&str], change: impl FnOnce(&mut Command, &Path)) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut command = program();
        let peer_port = free_port().to_string();
        command
            .args(["serve", "--port", &port.to_string(), "--threads", "1"])
            .args(["--cluster-port", "0", "--peer-port", &peer_port, "--dir"])
            .arg(dir.path())
            .args(flags)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        change(&mut command, dir.path());
        let process = command.spawn().expect("the node starts");
        Self { process, port, dir }
    }

    fn ping(&self) {
        let mut connection = connect_to(self.port);
        ping(&mut connection);
    }

    /// Its exit code after SIGTERM.
    fn stop(mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.process.wait().expect("it ends").code()
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.process.id() as i32).expect("a process");
        kill_process(pid, signal).expect("it is there");
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn program() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringfort"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RINGFORT_") {
            command.env_remove(name);
        }
    }
    command
}

fn ping(connection: &mut TestConnection) {
    let stream = connection.0.get_mut();
    stream.write_all(b"PING\r\n").expect("the node takes it");
    let mut line = String::new();
    connection.0.read_line(&mut line).expect("the node answers");
    assert_eq!(line, "+PONG\r\n");
}

/// A port with another free one so far above it.
fn port_below_free(above: u16) -> u16 {
    loop {
        let port = free_port();
        if TcpListener::bind(("127.0.0.1", port + above)).is_ok() {
            return port;
        }
    }
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()).into_owned()
}

/// What the node has written to its log when it serves.
fn log_of(flags: &[&str], change: impl FnOnce(&mut Command, &Path)) -> String {
    let log = tempfile::NamedTempFile::new().expect("a temporary file");
    let flags = [flags, &["--http-port", "0"]].concat();
    let node = Started::new(free_port(), &flags, |command, dir| {
        command.stderr(log.reopen().expect("the same file"));
        change(command, dir);
    });
    node.ping();
    assert_eq!(node.stop(), Some(0));
    std::fs::read_to_string(log.path()).expect("its log")
}

/// The HTTP port was 8379 for all of them.
#[test]
fn a_second_node_on_one_machine_has_an_http_port_of_its_own() {
    let nodes = [(); 2].map(|()| Started::new(port_below_free(2_000), &[], |_, _| {}));
    for node in &nodes {
        node.ping();
        let mut http = connect_to(node.port + 2_000);
        let request = b"GET /healthz HTTP/1.0\r\n\r\n";
        http.0.get_mut().write_all(request).expect("it is taken");
        let mut answer = String::new();
        http.0.read_to_string(&mut answer).expect("an answer");
        assert!(answer.contains(" 200 OK"), "{answer}");
    }
    let taken = (nodes[0].port + 2_000).to_string();
    let third = program()
        .args(["--port", &free_port().to_string(), "--cluster-port", "0"])
        .args(["--http-port", &taken, "--dir"])
        .arg(nodes[0].dir.path().join("third"))
        .output()
        .expect("it runs");
    assert_eq!(third.status.code(), Some(1));
    let text = said(&third);
    assert!(
        text.contains("http-port") && text.contains(&taken),
        "{text}"
    );
}

/// One in twenty was closed instead, in the moment in which the workers take over whoever was there before them.
#[test]
fn whoever_connects_while_a_node_starts_is_answered() {
    for _ in 0..30 {
        Started::new(free_port(), &["--http-port", "0"], |_, _| {}).ping();
    }
}

/// A terminal that closes sends SIGHUP, and what is written to it afterwards is lost.
#[test]
fn a_node_outlives_its_terminal_and_stray_signals() {
    let flags = ["--http-port", "0", "--log-level", "trace"];
    let mut node = Started::new(free_port(), &flags, |command, _| {
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
    });
    let mut connection = connect_to(node.port);
    ping(&mut connection);
    drop(node.process.stdout.take());
    drop(node.process.stderr.take());
    for signal in [Signal::HUP, Signal::USR1, Signal::USR2] {
        node.signal(signal);
        ping(&mut connection);
        node.ping();
    }
    assert_eq!(node.stop(), Some(0), "it stops in order");
}

/// `println!` ends a program whose output cannot be written.
#[test]
fn a_node_starts_and_stops_while_its_output_is_a_full_disk() {
    let full = || -> File {
        let device = OpenOptions::new().write(true).open("/dev/full");
        device.expect("Linux has one")
    };
    let node = Started::new(free_port(), &["--http-port", "0"], |command, _| {
        command.stdout(full()).stderr(full());
    });
    node.ping();
    assert_eq!(node.stop(), Some(0));
    let help = program().arg("--help").stdout(full()).output();
    let help = help.expect("it runs");
    assert_eq!(help.status.code(), Some(1), "{}", said(&help));
}

#[test]
fn services_of_kubernetes_are_no_settings_of_a_node() {
    let log = log_of(&[], |command, _| {
        command
            .env("RINGFORT_METRICS_PORT", "tcp://10.0.0.7:8379")
            .env("RINGFORT_PEER_PORT", "tcp://10.0.0.7:16379")
            .env("RINGFORT_BIN", "/usr/bin/ringfort");
    });
    for name in ["METRICS_PORT", "PEER_PORT", "BIN"] {
        assert!(log.contains(&format!("RINGFORT_{name}")), "{log}");
    }
}

#[test]
fn data_of_a_redis_that_is_not_loaded_is_named() {
    let log = log_of(&[], |_, dir| {
        std::fs::write(dir.join("other.rdb"), "REDIS0011").expect("a file");
    });
    assert!(log.contains("other.rdb"), "{log}");
    assert!(log.contains("ringfort import"), "{log}");
}

/// Ten seconds went by before anything was said.
#[test]
fn an_address_that_does_not_answer_is_named_before_the_node_waits_for_it() {
    let nobody = format!("127.0.0.1:{}", free_port());
    let flags = ["--http-port", "0", "--join", &nobody];
    let mut node = Started::new(free_port(), &flags, |command, _| {
        command.stderr(Stdio::piped());
        command.env("KUBERNETES_SERVICE_HOST", "10.0.0.1");
    });
    let log = BufReader::new(node.process.stderr.take().expect("a pipe"));
    let mut lines = log.lines().map(|line| line.expect("a line"));
    let named = lines.find(|line| line.contains(&nobody));
    let named = named.expect("it is named");
    assert!(named.contains("does not answer"), "{named}");
    let hint = lines.find(|line| line.contains("podManagementPolicy: Parallel"));
    assert!(hint.is_some(), "a waiting pod says what it may wait for");
}

/// It listened at a random port.
#[test]
fn port_0_is_none() {
    let port = free_port();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut command = program();
    command
        .args(["serve", "--port", "0", "--http-port", "0", "--threads", "1"])
        .args(["--cluster-port", &port.to_string(), "--dir"])
        .arg(dir.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let process = command.spawn().expect("the node starts");
    let mut node = Started { process, port, dir };
    node.ping();
    let banner = BufReader::new(node.process.stdout.take().expect("a pipe"));
    assert_eq!(node.stop(), Some(0));
    let lines = banner.lines().map(|line| line.expect("a line"));
    let doors: Vec<_> = lines.filter(|line| line.contains("redis-cli")).collect();
    assert!(
        doors.len() == 1 && doors[0].contains("Cluster"),
        "{doors:?}"
    );
}

#[test]
fn a_node_reports_its_memory_limit_or_that_it_has_none() {
    let log = log_of(&["--maxmemory", "0"], |_, _| {});
    assert!(log.contains("maxmemory is not set"), "{log}");
    let log = log_of(&["--profile", "cache"], |_, _| {});
    assert!(log.contains("chosen by profile cache"), "{log}");
    assert!(log.contains("keys are evicted (allkeys-s3fifo)"), "{log}");
}

#[test]
fn settings_are_checked_without_a_start() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("ringfort.toml");
    let check = |text: &[u8], flags: &[&str]| {
        std::fs::write(&file, text).expect("a file");
        let mut command = program();
        command.args(["config", "check", "--config"]).arg(&file);
        let done = command.args(flags).output().expect("it runs");
        (done.status.code(), said(&done))
    };
    let (code, text) = check(b"[ringfort]\nmaxmemory = \"2 GB\"\n", &["--port", "7000"]);
    assert_eq!(code, Some(0), "{text}");
    for part in [
        "maxmemory = 2147483648",
        "ringfort.toml, line 2",
        "port = 7000",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    for (file, flags, part) in [
        (&b"port 6379\n"[..], &[][..], "redis.conf"),
        (b"maxmemory = '2 apples'\n", &[], "maxmemory"),
        (b"", &["--peer-bind", "0.0.0.0"], "cluster-secret"),
        (b"", &["--cluster-port", "6379"], "cluster-port"),
        (b"", &["--port", "0"], "no client could connect"),
    ] {
        let (code, text) = check(file, flags);
        assert_eq!(code, Some(1), "{text}");
        assert!(text.contains(part), "{text}");
    }
}

/// Regression: the log was replayed with the new encoding limits, and popped members came back.
#[test]
fn a_restart_with_other_encoding_limits_keeps_the_data() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let members = Vec::from_iter((0..40).map(|it| it.to_string()));
    let left = |node: &NodeProcess| {
        let mut client = node.connect();
        Vec::from_iter(
            members
                .iter()
                .filter(|it| ask(&mut client, &["SISMEMBER", "set", it]) == ":1"),
        )
    };
    let node = NodeProcess::start_in(dir.path(), port, &["--durability", "always"]);
    let mut client = node.connect();
    members
        .iter()
        .for_each(|it| assert_eq!(ask(&mut client, &["SADD", "set", it]), ":1"));
    assert_eq!(ask(&mut client, &["SPOP", "set", "20"]), "*20");
    let before = left(&node);
    drop(node);
    let flags = [
        "--set-max-intset-entries",
        "0",
        "--set-max-listpack-entries",
        "0",
    ];
    assert_eq!(
        left(&NodeProcess::start_in(dir.path(), port, &flags)),
        before
    );
}
