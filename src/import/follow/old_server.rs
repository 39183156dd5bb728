//! Connects to the source as a replica, spools its dump and replication stream, and reconnects
//! after a connection loss. Applies nothing.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::mpsc::Sender;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::spool::StreamSpool;
use super::state::{ConnectTo, FollowError, StreamState};
use crate::link::{put_command, Duplex};

/// The timeout for a silent connection. By default, a server pings every ten seconds.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const ACKNOWLEDGED_EVERY: Duration = Duration::from_secs(1);
/// The delay before reconnecting.
const PAUSE: Duration = Duration::from_millis(250);
const LINE_BYTES_MAX: usize = 4096;
const BUFFER_BYTES: usize = 256 << 10;

/// The start of a stream, which must be applied from its first byte.
pub struct StreamBegin {
    pub id: String,
    /// The offset of the byte before the first command.
    pub offset: u64,
    /// Whether the stream starts with a dump.
    pub has_dump: bool,
    pub spool: Arc<StreamSpool>,
}

/// Why a replication connection ended.
enum Trouble {
    /// A transient error, which is retried.
    Passing(String),
    Lasting(String),
}

impl From<io::Error> for Trouble {
    fn from(error: io::Error) -> Self {
        Self::Passing(format!("connection lost: {error}"))
    }
}

/// The replication connection to one server.
pub struct OldServer {
    pub connect: ConnectTo,
    pub state: Arc<StreamState>,
    /// Receives the start of each stream, or the error that prevents one.
    pub begins: Sender<Result<StreamBegin, FollowError>>,
    /// The replication id and offset to resume from.
    pub place: Option<(String, u64)>,
    pub spool: Option<Arc<StreamSpool>>,
    /// The directory for spool files; `None` for the system's temporary directory.
    pub spool_dir: Option<PathBuf>,
}

impl OldServer {
    /// Runs until it is stopped or hits a permanent error.
    pub fn run(mut self) {
        while !self.state.is_stopped.load(Relaxed) {
            match self.talk() {
                Ok(()) => break,
                Err(Trouble::Passing(text)) => {
                    self.state.source_trouble(Some(text));
                    sleep(PAUSE);
                }
                Err(Trouble::Lasting(text)) => {
                    let _ = self.begins.send(Err(FollowError::Refused(text)));
                    break;
                }
            }
        }
        self.end_spool();
    }

    fn end_spool(&mut self) {
        if let Some(spool) = self.spool.take() {
            spool.close();
        }
    }

    fn talk(&mut self) -> Result<(), Trouble> {
        let mut stream = (self.connect)().map_err(Trouble::Passing)?;
        // Announce no port, or Sentinel would take this for a replica that it may promote. Without the `eof`
        // capability, the server sends the dump's length first.
        self.say(
            &mut *stream,
            &[b"REPLCONF", b"capa", b"psync2", b"capa", b"ringfort"],
        )?;
        // Ignore the reply: servers that do not know this option replicate anyway.
        self.line(&mut *stream)?;
        match &self.place {
            Some((id, offset)) => {
                let next = (offset + 1).to_string();
                self.say(&mut *stream, &[b"PSYNC", id.as_bytes(), next.as_bytes()])?;
            }
            None => self.say(&mut *stream, &[b"PSYNC", b"?", b"-1"])?,
        }
        let answer = self.line(&mut *stream)?;
        let mut words = answer.split(' ');
        let dump_bytes = match (words.next(), words.next(), words.next()) {
            (Some("+FULLRESYNC"), Some(id), Some(offset)) => {
                let offset = offset.parse();
                let offset = offset.map_err(|_| Trouble::Lasting(unknown_answer(&answer)))?;
                let bytes = self.dump_length(&mut *stream)?;
                self.state.dump_received.store(0, Relaxed);
                self.state.dump_bytes.store(bytes, Relaxed);
                self.begin(id, offset, true);
                bytes
            }
            (Some("+CONTINUE"), id, None) => {
                let (known, offset) = self.place.clone().unwrap_or_default();
                // After a failover, the stream continues under a new replication id.
                let id = id.map_or(known, str::to_string);
                match &self.spool {
                    Some(_) => self.state.set_id(&id),
                    None => self.begin(&id, offset, false),
                }
                self.place = Some((id, offset));
                0
            }
            _ => return Err(refusal(&answer)),
        };
        self.state.source_trouble(None);
        self.take(&mut *stream, dump_bytes)
    }

    fn begin(&mut self, id: &str, offset: u64, has_dump: bool) {
        self.end_spool();
        let spool = Arc::new(StreamSpool::in_dir(self.spool_dir.clone()));
        self.spool = Some(spool.clone());
        self.state.streams_pending.fetch_add(1, SeqCst);
        self.state.set_id(id);
        self.state.received.store(offset, Relaxed);
        self.place = (!has_dump).then(|| (id.to_string(), offset));
        let _ = self.begins.send(Ok(StreamBegin {
            id: id.to_string(),
            offset,
            has_dump,
            spool,
        }));
    }

    /// Reads the length of the dump. The server sends empty lines while it is producing the dump.
    fn dump_length(&self, stream: &mut dyn Duplex) -> Result<u64, Trouble> {
        let line = self.line(stream)?;
        match line.strip_prefix('$').and_then(|len| len.parse().ok()) {
            Some(len) => Ok(len),
            None if line.starts_with('-') => Err(refusal(&line)),
            None => Err(Trouble::Lasting(unknown_answer(&line))),
        }
    }

    /// Spools everything that arrives, until the connection breaks.
    fn take(&mut self, stream: &mut dyn Duplex, mut dump_bytes: u64) -> Result<(), Trouble> {
        let spool = self.spool.clone().unwrap_or_default();
        let mut buffer = vec![0; BUFFER_BYTES];
        let (mut heard, mut acknowledged) = (Instant::now(), None::<Instant>);
        while !self.state.is_stopped.load(Relaxed) {
            match stream.read(&mut buffer) {
                Ok(0) => return Err(Trouble::Passing("the connection was closed".into())),
                Ok(count) => {
                    heard = Instant::now();
                    self.state.note_heard();
                    // Spool first, so that commands are readable before they are reported as received.
                    let written = spool.write(&buffer[..count]);
                    let dir = self.spool_dir.as_deref();
                    written.map_err(|error| Trouble::Lasting(no_room(dir, &error)))?;
                    let of_dump = dump_bytes.min(count as u64);
                    dump_bytes -= of_dump;
                    self.state.dump_received.fetch_add(of_dump, Relaxed);
                    self.state
                        .received
                        .fetch_add(count as u64 - of_dump, Relaxed);
                }
                Err(error) if is_pause(&error) => {
                    if heard.elapsed() > SILENCE_MAX {
                        return Err(Trouble::Passing("timed out waiting for data".into()));
                    }
                }
                Err(error) => return Err(error.into()),
            }
            if dump_bytes > 0 {
                continue;
            }
            let received = self.state.received.load(Relaxed);
            self.place = Some((self.state.id(), received));
            let is_asked = self.state.wants_answer.swap(false, Relaxed);
            if is_asked || acknowledged.is_none_or(|at| at.elapsed() > ACKNOWLEDGED_EVERY) {
                // Acknowledge only what is applied, so that a write that WAIT counts on the source is in the cluster.
                let applied = self.state.applied.load(Relaxed).to_string();
                self.say(stream, &[b"REPLCONF", b"ACK", applied.as_bytes()])?;
                acknowledged = Some(Instant::now());
            }
        }
        Ok(())
    }

    fn say(&self, stream: &mut dyn Duplex, words: &[&[u8]]) -> Result<(), Trouble> {
        let mut bytes = Vec::new();
        put_command(&mut bytes, words);
        stream.write_all(&bytes)?;
        Ok(stream.flush()?)
    }

    /// Reads the next non-empty line. Reads byte by byte, so as not to consume the data after it.
    fn line(&self, stream: &mut dyn Duplex) -> Result<String, Trouble> {
        let mut line = Vec::new();
        let mut heard = Instant::now();
        while !self.state.is_stopped.load(Relaxed) {
            let mut byte = [0];
            match stream.read(&mut byte) {
                Ok(0) => return Err(Trouble::Passing("the connection was closed".into())),
                Ok(_) => heard = Instant::now(),
                Err(error) if is_pause(&error) && heard.elapsed() < SILENCE_MAX => continue,
                Err(error) => return Err(error.into()),
            }
            match byte {
                [b'\r'] => {}
                [b'\n'] if line.is_empty() => {}
                [b'\n'] => return Ok(String::from_utf8_lossy(&line).into_owned()),
                [byte] if line.len() < LINE_BYTES_MAX => line.push(byte),
                _ => return Err(Trouble::Lasting(unknown_answer("a long text"))),
            }
        }
        Err(Trouble::Passing("stopped".into()))
    }
}

/// Whether a read merely timed out or was interrupted.
fn is_pause(error: &io::Error) -> bool {
    use ErrorKind::{Interrupted, TimedOut, WouldBlock};
    matches!(error.kind(), WouldBlock | TimedOut | Interrupted)
}

fn refusal(answer: &str) -> Trouble {
    const LASTING: [&str; 3] = ["-ERR unknown command", "-NOPERM", "-NOAUTH"];
    match LASTING.iter().any(|begin| answer.starts_with(begin)) {
        true => Trouble::Lasting(format!(
            "the old server refused replication: {}. The user needs permission for PSYNC and REPLCONF; if they are unavailable, import a dump.rdb",
            answer.trim_start_matches('-')
        )),
        false if answer.starts_with('-') => Trouble::Passing(answer[1..].to_string()),
        false => Trouble::Lasting(unknown_answer(answer)),
    }
}

fn unknown_answer(answer: &str) -> String {
    format!("unexpected reply from the old server in the replication handshake: '{answer}'")
}

fn no_room(dir: Option<&Path>, error: &io::Error) -> String {
    match dir {
        Some(dir) => format!(
            "cannot spool the replication stream in {}: {error}. Free disk space and repeat REPLICAOF to resume",
            dir.display()
        ),
        None => format!(
            "cannot spool the replication stream in {}: {error}. Set TMPDIR to a directory with more space and repeat the command to resume",
            std::env::temp_dir().display()
        ),
    }
}
