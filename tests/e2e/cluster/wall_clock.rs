//! The machine's wall clock is put right, or is wrong on one node: deadlines go on by the time that has really passed. The clock of the nodes
//! alone is moved, by a library that their loader puts in front of the system's.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::connection::connect_to;
use crate::support::ports::free_port;

const HOUR: i64 = 3_600;
/// Looks for what must come about, ten a second.
const POLLS_MAX: u32 = 1_200;

/// Reads the seconds by which the wall clock is to be moved from a file that the test writes.
const SHIM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
static volatile long long *shift;
__attribute__((constructor)) static void begin(void) {
    int file = open(getenv("SHIFT_FILE"), O_RDONLY);
    void *page = file < 0 ? MAP_FAILED : mmap(0, 8, PROT_READ, MAP_SHARED, file, 0);
    if (page != MAP_FAILED) shift = page;
}
int clock_gettime(clockid_t which, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(which, time);
    if (shift && which == CLOCK_REALTIME) time->tv_sec += *shift;
    return result;
}
"#;

fn build_shim(dir: &Path) -> PathBuf {
    let (source, library) = (dir.join("shim.c"), dir.join("shim.so"));
    std::fs::write(&source, SHIM).expect("a file");
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .args([&library, &source])
        .arg("-ldl")
        .status();
    assert!(built
        .expect("a C compiler, as the build needs one")
        .success());
    library
}

/// A node with a wall clock of its own.
struct Node {
    flags: Vec<String>,
    port: u16,
    http_port: u16,
    dir: tempfile::TempDir,
    shim: PathBuf,
    process: Option<Child>,
}

impl Node {
    /// Its clock is so many seconds ahead.
    fn start(seconds: i64, more: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let (port, http_port) = (free_port(), free_port());
        let mut flags = vec![
            format!("--port={port}"),
            format!("--http-port={http_port}"),
            "--cluster-port=0".into(),
            "--shards=8".into(),
            "--threads=1".into(),
        ];
        flags.extend(more.iter().map(|(name, value)| format!("--{name}={value}")));
        let mut node = Self {
            flags,
            port,
            http_port,
            shim: build_shim(dir.path()),
            dir,
            process: None,
        };
        node.set_clock(seconds);
        node.run();
        node
    }

    fn run(&mut self) {
        let log = self.dir.path().join("log");
        let log = File::options().create(true).append(true).open(log);
        let process = Command::new(env!("CARGO_BIN_EXE_ringfort"))
            .arg("serve")
            .args(&self.flags)
            .arg("--dir")
            .arg(self.dir.path().join("data"))
            .env("LD_PRELOAD", &self.shim)
            .env("SHIFT_FILE", self.dir.path().join("shift"))
            .stdout(Stdio::null())
            .stderr(log.expect("a file for its log"))
            .spawn();
        self.process = Some(process.expect("the node starts"));
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Moves its clock, which it may be looking at.
    fn set_clock(&self, seconds: i64) {
        let path = self.dir.path().join("shift");
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path);
        let written = file.and_then(|mut file| file.write_all(&seconds.to_le_bytes()));
        written.expect("the file is written");
    }

    fn ask(&self, words: &[&str]) -> String {
        Client::new(self.port).ask(words)
    }

    /// What its HTTP port answers, where it does.
    fn get(&self, path: &str) -> String {
        crate::support::http::get(self.http_port, path).unwrap_or_default()
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- node at port {}:\n{}", self.port, self.log());
        }
    }
}

struct Client(BufReader<TcpStream>);

impl Client {
    fn new(port: u16) -> Self {
        Self(connect_to(port).0)
    }

    /// Sends a command; gives the reply without its type, an array's last element.
    fn ask(&mut self, words: &[&str]) -> String {
        let mut command = format!("*{}\r\n", words.len());
        for word in words {
            command += &format!("${}\r\n{word}\r\n", word.len());
        }
        let sent = self.0.get_mut().write_all(command.as_bytes());
        sent.expect("the command is sent");
        self.reply()
    }

    fn reply(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a reply");
        let line = line.trim_end();
        match line.split_at(1) {
            ("$", "-1") => "nothing".into(),
            ("$", length) => {
                let mut text = vec![0; length.parse::<usize>().expect("a length") + 2];
                self.0.read_exact(&mut text).expect("a string");
                text.truncate(text.len() - 2);
                String::from_utf8(text).expect("text")
            }
            ("*", count) => {
                let count: usize = count.parse().expect("a count");
                (0..count).map(|_| self.reply()).last().unwrap_or_default()
            }
            (_, text) => text.into(),
        }
    }
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..POLLS_MAX {
        if holds() {
            return;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    panic!("waited in vain until {what}");
}

/// Seconds of the test's own clock, moved by as many.
fn unix_time(moved: i64) -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.expect("after 1970").as_secs() as i64 + moved
}

fn number(text: &str) -> i64 {
    text.parse().unwrap_or_else(|_| panic!("no number: {text}"))
}

/// The keys of a test, over all shards.
fn keys(name: &str) -> impl Iterator<Item = String> + '_ {
    (0..40).map(move |number| format!("{name}:{number}"))
}

/// The clock was put back by an hour: locks were never free again, and what should live for ten minutes was gone at once.
#[test]
fn a_clock_that_is_put_right_moves_no_deadline() {
    let mut node = Node::start(0, &[("peer-port", &free_port().to_string())]);
    let mut client = Client::new(node.port);
    for moved in [-HOUR, HOUR, 0] {
        for key in keys("before") {
            assert_eq!(client.ask(&["SET", &key, "v", "EX", "100"]), "OK");
        }
        node.set_clock(moved);
        until("TIME is that of the clock and the node has noticed", || {
            client.ask(&[
                "SET",
                "probe",
                "v",
                "EXAT",
                &(unix_time(moved) + 600).to_string(),
            ]);
            (590..=600).contains(&number(&client.ask(&["TTL", "probe"])))
        });
        check_deadlines(&mut client, moved);
        for key in keys("before") {
            let left = number(&client.ask(&["TTL", &key]));
            assert!((1..=100).contains(&left), "{key} has {left} s left");
        }
    }
    // Started anew, with a clock that is behind all that it has written.
    drop(client);
    node.kill();
    node.set_clock(-2 * HOUR);
    node.run();
    let mut client = Client::new(node.port);
    until("it has loaded", || client.ask(&["PING"]) == "PONG");
    until("the node has noticed", || {
        client.ask(&[
            "SET",
            "probe",
            "v",
            "EXAT",
            &(unix_time(-2 * HOUR) + 600).to_string(),
        ]);
        (590..=600).contains(&number(&client.ask(&["TTL", "probe"])))
    });
    // How long it was down such a clock does not tell: what had ended since the last write has the moment again that it had left then.
    for key in keys("lock") {
        until("the lock is free", || client.ask(&["EXISTS", &key]) == "0");
    }
    check_deadlines(&mut client, -2 * HOUR);
}

/// Deadlines of all kinds are kept, with a clock that is moved by so many seconds.
fn check_deadlines(client: &mut Client, moved: i64) {
    let at = (unix_time(moved) + 600).to_string();
    for key in keys("lock") {
        assert_eq!(client.ask(&["SET", &key, "v", "NX", "PX", "300"]), "OK");
    }
    for key in keys("at") {
        assert_eq!(client.ask(&["SET", &key, "v", "EXAT", &at]), "OK");
        assert_eq!(client.ask(&["EXPIRETIME", &key]), at);
        let renamed = format!("renamed:{key}");
        assert_eq!(client.ask(&["RENAME", &key, &renamed]), "OK");
        assert_eq!(client.ask(&["EXPIRETIME", &renamed]), at);
        assert_eq!(
            client.ask(&["PEXPIREAT", &renamed, &format!("{at}000")]),
            "1"
        );
        let left = number(&client.ask(&["TTL", &renamed]));
        assert!((500..=600).contains(&left), "{renamed} has {left} s left");
    }
    let script = "return redis.call('time')[1]";
    let told = number(&client.ask(&["EVAL", script, "1", "at:0"]));
    assert!(
        told.abs_diff(unix_time(moved)) < 60,
        "a script is told {told}"
    );
    for key in keys("lock") {
        until("the lock is free", || client.ask(&["EXISTS", &key]) == "0");
    }
}

/// How many shards each node leads, in the order of their ports; nothing while the cluster is not whole.
fn led(node: &Node, nodes: &[Node]) -> Option<Vec<u64>> {
    let view = cluster(node)?;
    let all = view["nodes"].as_array()?;
    let leads = |node: &Node| {
        let found = all
            .iter()
            .find(|seen| seen["port"].as_u64() == Some(node.port.into()));
        found.and_then(|seen| seen["leads"].as_u64())
    };
    nodes.iter().map(leads).collect()
}

fn cluster(node: &Node) -> Option<serde_json::Value> {
    let answer = node.get("/v1/cluster");
    let (_, body) = answer.split_once("\r\n\r\n")?;
    serde_json::from_str(body).ok()
}

/// One node of three had a clock that was an hour fast. What it led lost every key with a deadline, and lived an hour ahead ever after.
#[test]
fn a_node_whose_clock_is_far_off_leads_nothing_until_it_is_right() {
    step_one_clock(false);
}

/// All clocks are compared with the meta leader's, so its step changes every node's reading.
#[test]
fn only_the_meta_leader_is_skewed_when_its_clock_is_stepped() {
    step_one_clock(true);
}

/// The position of the meta group's leader among `nodes`.
fn meta_leader(nodes: &[Node]) -> Option<usize> {
    let view = cluster(&nodes[0])?;
    let mut all = view["nodes"].as_array()?.iter();
    let port = all.find(|seen| seen["id"] == view["leader"])?["port"].as_u64()?;
    nodes.iter().position(|node| u64::from(node.port) == port)
}

fn step_one_clock(of_meta_leader: bool) {
    let peer_ports = [free_port(), free_port(), free_port()].map(|port| port.to_string());
    let join = peer_ports
        .each_ref()
        .map(|port| format!("127.0.0.1:{port}"))
        .join(",");
    let start = |port: &String| {
        let flags = [
            ("peer-port", port.as_str()),
            ("join", &join),
            ("bootstrap-expect", "3"),
            // Every node is to lead a group.
            ("share-groups", "no"),
        ];
        Node::start(0, &flags)
    };
    let mut nodes: Vec<Node> = peer_ports.iter().map(start).collect();
    let mut leader = None;
    until("every node leads", || {
        leader = meta_leader(&nodes);
        let led = led(&nodes[0], &nodes);
        leader.is_some() && led.is_some_and(|led| led.iter().all(|&count| count > 0))
    });
    nodes.swap(leader.unwrap(), usize::from(of_meta_leader));
    let left = || number(&nodes[0].ask(&["TTL", "before"]));
    nodes[0].ask(&["SET", "before", "v", "EX", "1000"]);
    nodes[1].set_clock(HOUR);
    until("the other two lead all shards", || {
        led(&nodes[0], &nodes).is_some_and(|led| led[1] == 0 && led[0] + led[2] == 8)
    });
    until("the operator is told", || {
        let view = cluster(&nodes[0]).unwrap_or_default();
        let problems = view["problems"].to_string();
        let port = format!(":{}", nodes[1].port);
        problems.contains("s ahead of that of most nodes") && problems.contains(&port)
    });
    // The controller acts on the first reading, and the node itself on the second, a second later.
    let mut metrics = String::new();
    until("the node reports its skew", || {
        metrics = nodes[1].get("/metrics");
        metrics.contains("ringfort_clock_far_off 1")
    });
    let mut lines = metrics.lines();
    let offset = lines.find_map(|line| line.strip_prefix("ringfort_clock_offset_seconds "));
    let offset: f64 = offset
        .and_then(|text| text.parse().ok())
        .unwrap_or_default();
    assert!((offset - HOUR as f64).abs() < 2.0, "{offset}");
    assert!((700..=1000).contains(&left()), "{} s are left", left());
    until(
        "deadlines are understood by the clock of the other two",
        || {
            let at = (unix_time(0) + 600).to_string();
            keys("probe").all(|key| {
                nodes[1].ask(&["SET", &key, "v", "EXAT", &at]);
                (500..=600).contains(&number(&nodes[1].ask(&["TTL", &key])))
            })
        },
    );
    check_deadlines(&mut Client::new(nodes[1].port), 0);
    nodes[1].set_clock(0);
    until("it leads again", || {
        led(&nodes[0], &nodes).is_some_and(|led| led[1] > 0)
    });
    check_deadlines(&mut Client::new(nodes[0].port), 0);
    assert!((500..=1000).contains(&left()), "{} s are left", left());
    let log = nodes[1].log();
    assert_eq!(log.matches("clock skew detected").count(), 1, "said once");
    assert_eq!(
        log.matches("clock skew resolved").count(),
        1,
        "and when it is over"
    );
    for healthy in [&nodes[0], &nodes[2]] {
        assert!(!healthy.log().contains("clock skew detected"));
    }
}
