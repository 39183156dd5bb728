//! The server under test: one started here, or one that runs already.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::client::RespClient;
use super::ports::free_port;
use super::reply::WireReply;
use super::script::Only;

const START_TIMEOUT: Duration = Duration::from_secs(20);
/// `redis` to start the program that `REDIS_VARIABLE` names, or the address of any server.
const TARGET_VARIABLE: &str = "RINGFORT_CONFORMANCE_ADDR";
const REDIS_VARIABLE: &str = "REDIS8_SERVER";
/// The address for the files in [`CLUSTER_FILES`], where `TARGET_VARIABLE` names another server.
const CLUSTER_VARIABLE: &str = "RINGFORT_CONFORMANCE_CLUSTER_ADDR";
/// Set where the server has others beside it: steps for one alone are passed over.
const CLUSTER_MARK: &str = "RINGFORT_CONFORMANCE_WITH_OTHERS";
/// Files for a server in cluster mode.
const CLUSTER_FILES: &str = "tests/conformance/cluster/";

pub struct ServerUnderTest {
    address: String,
    /// None: the files for it are passed over.
    cluster_address: Option<String>,
    is_ringfort: bool,
    /// Dropped before `dir`.
    child: Option<Running>,
    _dir: Option<tempfile::TempDir>,
}

/// Ends the process when the test is over.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl ServerUnderTest {
    /// Starts or finds the server. The setting applies only to a ringfort that is started here.
    pub fn start(share_groups: &str) -> Self {
        let redis = std::env::var(REDIS_VARIABLE);
        let redis = redis.as_deref().unwrap_or("redis-server");
        match std::env::var(TARGET_VARIABLE) {
            Ok(target) if target == "redis" => Self::spawn(redis, |command, port, dir| {
                command.args([
                    "--port",
                    port,
                    "--dir",
                    dir,
                    "--save",
                    "",
                    "--appendonly",
                    "no",
                ]);
                command.args(["--enable-debug-command", "yes"]);
            }),
            Ok(address) => Self::running(address),
            Err(_) => Self::ringfort(share_groups),
        }
    }

    fn ringfort(share_groups: &str) -> Self {
        let cluster_port = free_port().to_string();
        let server = Self::spawn(env!("CARGO_BIN_EXE_ringfort"), |command, port, dir| {
            command.args(["--port", port, "--dir", dir, "--http-port", "0"]);
            command.args([
                "--cluster-port",
                &cluster_port,
                "--share-groups",
                share_groups,
            ]);
            command.args([
                "--threads",
                "2",
                "--threads-min",
                "2",
                "--enable-debug-command",
                "yes",
            ]);
        });
        Self {
            cluster_address: Some(format!("127.0.0.1:{cluster_port}")),
            ..server
        }
    }

    fn running(address: String) -> Self {
        let mut client = RespClient::connect(&address)
            .unwrap_or_else(|error| panic!("{TARGET_VARIABLE}={address}: {error}"));
        let info = client.call(&["INFO", "server"]);
        let is_ringfort = matches!(info, Ok(WireReply::Bulk(text) | WireReply::Verbatim(text))
            if String::from_utf8_lossy(&text).contains("ringfort_version"));
        Self {
            address,
            cluster_address: std::env::var(CLUSTER_VARIABLE).ok(),
            is_ringfort,
            child: None,
            _dir: None,
        }
    }

    fn spawn(program: &str, configure: impl Fn(&mut Command, &str, &str)) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let port = free_port();
        let mut command = Command::new(program);
        configure(
            &mut command,
            &port.to_string(),
            &dir.path().display().to_string(),
        );
        // Settings come as variables too: those of the test are none.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("RINGFORT_") {
                command.env_remove(name);
            }
        }
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::inherit());
        let child = command
            .spawn()
            .unwrap_or_else(|error| panic!("{program}: {error}"));
        let mut child = Running(child);
        let address = format!("127.0.0.1:{port}");
        let deadline = Instant::now() + START_TIMEOUT;
        while !answers(&address) {
            if let Ok(Some(status)) = child.0.try_wait() {
                panic!("{program} ended: {status}");
            }
            assert!(Instant::now() < deadline, "{program} does not answer");
            std::thread::sleep(Duration::from_millis(20));
        }
        Self {
            child: Some(child),
            _dir: Some(dir),
            ..Self::running(address)
        }
    }

    /// Where the file of this name is played, if anywhere.
    pub fn address(&self, file: &str) -> Option<&str> {
        match file.starts_with(CLUSTER_FILES) {
            true => self.cluster_address.as_deref(),
            false => Some(&self.address),
        }
    }

    /// Whether steps of this scope are for this server.
    pub fn runs(&self, only: Only) -> bool {
        match only {
            Only::All => true,
            Only::Ringfort => self.is_ringfort,
            Only::Redis => !self.is_ringfort,
            Only::Alone => std::env::var_os(CLUSTER_MARK).is_none(),
            Only::RingfortAlone => self.runs(Only::Ringfort) && self.runs(Only::Alone),
        }
    }

    pub fn describe(&self) -> String {
        let name = if self.is_ringfort {
            "ringfort"
        } else {
            "redis"
        };
        let how = if self.child.is_some() {
            "started for this test"
        } else {
            "running already"
        };
        format!("{name} at {} ({how})", self.address)
    }
}

fn answers(address: &str) -> bool {
    let reply = RespClient::connect(address).and_then(|mut client| client.call(&["TYPE", "none"]));
    matches!(reply, Ok(WireReply::Simple(_)))
}
