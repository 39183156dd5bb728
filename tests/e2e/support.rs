//! What the tests share that start real nodes: a node that ends with its test, and connections to it.

pub mod cluster;
pub mod connection;
pub mod dialog;
pub mod http;
pub mod old_server;
pub mod ports;
mod requests;

use std::fs::File;
use std::io::{BufRead, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cluster::{exchange, until};
use connection::{connect_to, TestConnection, POLL_INTERVAL};
use ports::free_port;

/// A cluster has formed by then, or has another leader.
const SERVES_MAX: Duration = Duration::from_secs(120);

/// A node that ends with the test.
pub struct NodeProcess {
    pub process: Child,
    pub port: u16,
    /// What it says: told when its test fails.
    said: File,
    _dir: Option<tempfile::TempDir>,
}

impl NodeProcess {
    /// With these flags beside port and directory. There is no HTTP port and no cluster port unless they name one.
    pub fn start(flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut node = Self::start_in(dir.path(), free_port(), flags);
        node._dir = Some(dir);
        node
    }

    /// On this port, with data that outlives it.
    pub fn start_in(dir: &Path, port: u16, flags: &[&str]) -> Self {
        let program = Command::new(env!("CARGO_BIN_EXE_ringfort"));
        Self::start_as(program, dir, port, flags)
    }

    /// By way of this program, which is given the node's flags.
    pub fn start_as(mut program: Command, dir: &Path, port: u16, flags: &[&str]) -> Self {
        let others = ["--http-port", "--cluster-port"];
        let closed = others.iter().filter(|port| !flags.contains(*port));
        let said = tempfile::tempfile().expect("a temporary file");
        let process = program
            .args(["serve", "--port", &port.to_string()])
            .args(closed.flat_map(|port| [*port, "0"]))
            .args(flags)
            .arg("--dir")
            .arg(dir)
            .stdout(Stdio::null())
            .stderr(said.try_clone().expect("a file of its own"))
            .spawn()
            .expect("the node starts");
        Self {
            process,
            port,
            said,
            _dir: None,
        }
    }

    /// A connection to the node once it serves.
    pub fn connect(&self) -> TestConnection {
        let mut polls_left = SERVES_MAX.as_millis() / POLL_INTERVAL.as_millis();
        loop {
            let mut connection = connect_to(self.port);
            let asked = connection.0.get_mut().write_all(b"PING\r\n");
            let mut reply = String::new();
            let heard = asked.and_then(|()| connection.0.read_line(&mut reply));
            heard.expect("the node answers");
            let is_early = |why| reply.starts_with(why);
            if !["-LOADING", "-CLUSTERDOWN"].into_iter().any(is_early) {
                return connection;
            }
            assert!(polls_left > 0, "the node does not serve: {reply}");
            polls_left -= 1;
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl NodeProcess {
    /// What it has written to standard error so far.
    pub fn log(&self) -> String {
        let mut said = vec![0; self.said.metadata().map_or(0, |file| file.len() as usize)];
        // The node writes where the file's own place is: that is not moved.
        let _ = self.said.read_exact_at(&mut said, 0);
        String::from_utf8_lossy(&said).into_owned()
    }

    /// Tells how the node fared.
    fn tell(&mut self) {
        let ended = self.process.try_wait();
        let said = self.log();
        println!("the node, ended of itself: {ended:?}, said:\n{said}");
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.tell();
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
