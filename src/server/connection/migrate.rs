//! MIGRATE: sends keys to another server while their transaction is paused with its locks. The commit then deletes those that
//! the target has acknowledged. So no client sees or changes a key in between, and a key always exists in at least one place.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::time::Duration;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use ringfort_node::tls::client::towards_servers;
use ringfort_node::{
    for_older_redis, without_flags, DumpedKey, MigrateOrder, PausedFor, Session, Shared, Steps,
};
use ringfort_protocol::{Proto, Reply};
use ringfort_settings::TlsSettings;

/// The largest reply from the target: a status, an error or an INFO section.
const REPLY_BYTES_MAX: u64 = 64 << 10;

const WRITING: &str = "IOERR error or timeout writing to target instance";
const READING: &str = "IOERR error or timeout reading to target instance";

const NO_TLS: &str = "IOERR no TLS with target instance";

/// Redis' error for a payload from a newer version.
const OTHER_VERSION: &str = "DUMP payload version or checksum are wrong";

/// The error for a payload of an unknown type.
const OTHER_TYPE: &str = "Bad data format";

const CHUNK_BYTES: usize = 64 << 10;

/// The migrations of one transaction. It may run several times, but a value is sent only once.
pub(super) struct Migrations<'a> {
    shared: &'a Shared,
    is_cluster: bool,
    /// All have COPY. They are sent after the commit, without locks, so their target may be this cluster.
    are_copies: bool,
    /// By their places in the transaction.
    all: BTreeMap<usize, Migration<'a>>,
}

/// One MIGRATE.
struct Migration<'a> {
    order: &'a MigrateOrder,
    /// Its keys in the last run, as far as they have not been sent.
    unsent: Vec<Option<DumpedKey>>,
    /// What the target has got, by the index of the key.
    sent: BTreeMap<usize, SentKey>,
    /// An error after which nothing more is sent.
    broken: Option<String>,
    /// The text of the reply for the last run, or of its error.
    outcome: Result<&'static str, String>,
}

struct SentKey {
    payload: Vec<u8>,
    /// The owner of the locks under which it was sent.
    attempt: [u8; 16],
    /// The target's error.
    refusal: Option<String>,
}

/// Why a key was not moved.
enum NotMoved {
    /// Continue with the other keys.
    This(String),
    /// Abort the command.
    All(String),
}

impl NotMoved {
    /// Classifies an error from the target.
    fn of(text: String) -> Self {
        match text.starts_with("IOERR") {
            true => Self::All(text),
            false => Self::This(text),
        }
    }
}

impl<'a> Migrations<'a> {
    pub fn new(shared: &'a Shared, session: &Session, steps: &Steps) -> Self {
        let deletes = |it: &PausedFor| matches!(it, PausedFor::Migration(_, it) if !it.is_copy);
        Self {
            shared,
            is_cluster: session.is_cluster,
            are_copies: !steps.paused_for.iter().any(deletes),
            all: BTreeMap::new(),
        }
    }

    /// Takes the keys that a run has found for a MIGRATE. Returns those that it should have deleted, if it has deleted others.
    pub async fn run(
        &mut self,
        attempt: [u8; 16],
        place: usize,
        order: &'a MigrateOrder,
        keys: Vec<Option<DumpedKey>>,
    ) -> Option<Vec<Vec<u8>>> {
        let migration = self.all.entry(place).or_insert_with(|| Migration {
            order,
            unsent: Vec::new(),
            sent: BTreeMap::new(),
            broken: None,
            outcome: Ok("NOKEY"),
        });
        let existing = order.keys.iter().zip(&keys);
        let existing = existing.filter_map(|(key, it)| Some((key, it.as_ref()?.is_deleted)));
        let was_deleted = BTreeMap::from_iter(existing);
        migration.unsent = keys;
        if self.are_copies {
            return None;
        }
        let moved = migration.send(self.shared, self.is_cluster, attempt).await;
        let goes = |key: &Vec<u8>| !order.is_copy && moved.contains(key);
        let is_right = was_deleted.iter().all(|(key, it)| *it == goes(key));
        // A missing key stays in the list, because the next run may find it.
        let deleted = (order.keys.iter()).filter(|it| goes(it) || !was_deleted.contains_key(it));
        (!is_right).then(|| deleted.cloned().collect())
    }

    /// The last run has committed. Returns the replies by place.
    pub async fn finish(self) -> BTreeMap<usize, Vec<u8>> {
        let mut replies = BTreeMap::new();
        for (place, mut migration) in self.all {
            if self.are_copies {
                migration.send(self.shared, self.is_cluster, [0; 16]).await;
            }
            let mut reply = Reply::new(replies.entry(place).or_default(), Proto::Resp2);
            match migration.outcome {
                Ok(text) => reply.simple(text),
                Err(text) => reply.error(&text),
            }
        }
        replies
    }
}

impl<'a> Migration<'a> {
    /// Sends the keys whose values the target has not got. Returns all that it has accepted.
    async fn send(
        &mut self,
        shared: &Shared,
        is_cluster: bool,
        attempt: [u8; 16],
    ) -> BTreeSet<&'a Vec<u8>> {
        let (order, mut target, mut moved) = (self.order, None, BTreeSet::new());
        let mut refusal = None;
        let keys = order.keys.iter().zip(std::mem::take(&mut self.unsent));
        for (at, (key, dumped)) in keys.enumerate() {
            let earlier = self.sent.get(&at);
            let has_older = earlier.is_some_and(|it| it.refusal.is_none());
            let Some(dumped) = dumped else {
                // Under the same locks it has expired. Otherwise a client may have taken its value, as with a pop.
                if has_older && earlier.is_some_and(|it| it.attempt != attempt) {
                    let key = String::from_utf8_lossy(key);
                    refusal.get_or_insert(format!(
                        "ERR '{key}' was removed during a failover, and the target has the old value"
                    ));
                }
                continue;
            };
            if earlier.is_none_or(|it| it.payload != dumped.payload) {
                if self.broken.is_some() {
                    continue;
                }
                let replaces = order.replaces || has_older;
                let restored = async {
                    let to = match &mut target {
                        Some(to) => to,
                        None => target.insert(Target::of(shared, order).await?),
                    };
                    to.restore(key, &dumped, (order.is_copy, replaces), is_cluster)
                        .await
                };
                let refusal = match restored.await {
                    Ok(()) => None,
                    Err(NotMoved::This(text)) => Some(text),
                    Err(NotMoved::All(text)) => {
                        self.broken = Some(text);
                        continue;
                    }
                };
                let payload = dumped.payload;
                let sent = SentKey {
                    payload,
                    attempt,
                    refusal,
                };
                self.sent.insert(at, sent);
            }
            match &self.sent[&at].refusal {
                Some(text) => drop(refusal.get_or_insert_with(|| text.clone())),
                None => drop(moved.insert(key)),
            }
        }
        self.outcome = match self.broken.clone().or(refusal) {
            Some(text) => Err(text),
            None if self.sent.is_empty() => Ok("NOKEY"),
            None => Ok("OK"),
        };
        moved
    }
}

/// Maps an I/O failure to Redis' error text. TLS errors keep their detail: the target may reject a
/// certificate only after the handshake.
fn done<T>(outcome: Result<io::Result<T>, Elapsed>, failed: &str) -> Result<T, String> {
    let error = match outcome.map_err(|_| failed)? {
        Ok(done) => return Ok(done),
        Err(error) => error,
    };
    match error.get_ref().is_some_and(|it| it.is::<rustls::Error>()) {
        true => Err(format!("{NO_TLS}: {error}")),
        false => Err(failed.into()),
    }
}

/// A TCP or TLS stream.
trait Link: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Link for T {}

/// Performs the TLS handshake with the target.
async fn secured(
    stream: TcpStream,
    host: &str,
    settings: TlsSettings,
) -> Result<Box<dyn Link>, String> {
    let config = spawn_blocking(move || towards_servers(&settings)).await;
    let config = config.map_err(|error| error.to_string())?;
    let config = config.map_err(|error| error.to_string())?;
    // If the host is not a valid TLS server name, use its IP address.
    let name = match ServerName::try_from(host.to_string()) {
        Ok(name) => name,
        Err(_) => {
            let peer = stream.peer_addr().map_err(|error| error.to_string())?;
            ServerName::from(peer.ip())
        }
    };
    let shaken = TlsConnector::from(config).connect(name, stream).await;
    let stream = shaken.map_err(|error| error.to_string())?;
    Ok(Box::new(stream))
}

/// The connection to the target.
struct Target {
    stream: BufReader<Box<dyn Link>>,
    limit: Duration,
    /// Whether it has rejected a payload because of its version.
    is_older: bool,
}

impl Target {
    async fn of(shared: &Shared, order: &MigrateOrder) -> Result<Self, NotMoved> {
        let own = shared.topology.current().cluster_id.to_string();
        let by_tls = shared.settings.live().migrates_by_tls;
        let tls = by_tls.then(|| shared.settings.tls());
        Self::reach(order, &own, tls).await.map_err(NotMoved::All)
    }

    /// Connects, logs in, and selects the database. The target must not belong to the cluster
    /// `own`: a key sent there would end up deleted.
    async fn reach(
        order: &MigrateOrder,
        own: &str,
        tls: Option<TlsSettings>,
    ) -> Result<Self, String> {
        let limit = Duration::from_millis(order.timeout_ms);
        let port: u16 = order.port.parse().map_err(|_| WRITING)?;
        let stream = timeout(limit, TcpStream::connect((order.host.as_str(), port))).await;
        let stream = stream.ok().and_then(Result::ok).ok_or(WRITING)?;
        let _ = stream.set_nodelay(true);
        let stream: Box<dyn Link> = match tls {
            None => Box::new(stream),
            Some(settings) => {
                let shaken = timeout(limit, secured(stream, &order.host, settings)).await;
                let shaken = shaken.map_err(|_| WRITING)?;
                shaken.map_err(|error| format!("{NO_TLS}: {error}"))?
            }
        };
        let mut target = Self {
            stream: BufReader::new(stream),
            limit,
            is_older: false,
        };
        if !order.login.is_empty() {
            let words = order.login.iter().map(Vec::as_slice);
            target.ask([&b"AUTH"[..]].into_iter().chain(words)).await?;
        }
        if !order.is_copy {
            let about = target.ask([&b"INFO"[..], b"ringfort"]).await;
            // A server that does not report a cluster id is not one of ours.
            let is_own = about.is_ok_and(|text| text.contains(&format!("cluster_id:{own}")));
            if is_own {
                return Err("ERR the target belongs to this cluster, which has the key".into());
            }
        }
        let database = order.database.to_string();
        target.ask([&b"SELECT"[..], database.as_bytes()]).await?;
        Ok(target)
    }

    async fn restore(
        &mut self,
        key: &[u8],
        dumped: &DumpedKey,
        (is_copy, replaces): (bool, bool),
        is_cluster: bool,
    ) -> Result<(), NotMoved> {
        // 0 means no TTL.
        let ttl = dumped.ttl_ms.map_or(0, |it| it.max(1)).to_string();
        let name: &[u8] = match is_cluster {
            true => b"RESTORE-ASKING",
            false => b"RESTORE",
        };
        let payload = &dumped.payload[..];
        let replace = replaces.then_some(&b"REPLACE"[..]);
        let with = |payload| {
            [name, key, ttl.as_bytes(), payload]
                .into_iter()
                .chain(replace)
        };
        let plain = without_flags(payload);
        if plain.is_some() {
            match self.ask(with(payload)).await {
                Err(text) if text.ends_with(OTHER_TYPE) || text.ends_with(OTHER_VERSION) => {}
                answer => return answer.map(drop).map_err(NotMoved::of),
            }
            if !is_copy {
                return Err(NotMoved::This(format!(
                    "ERR '{}' was not migrated: the target cannot store its memcached flags. COPY sends it without them",
                    String::from_utf8_lossy(key)
                )));
            }
        }
        let payload = plain.as_deref().unwrap_or(payload);
        if !self.is_older {
            match self.ask(with(payload)).await {
                Err(text) if text.ends_with(OTHER_VERSION) => {}
                answer => return answer.map(drop).map_err(NotMoved::of),
            }
        }
        let Some(payload) = for_older_redis(payload) else {
            return Err(NotMoved::This(format!(
                "ERR '{}' was not migrated: the target runs an older version that lacks its type, hash field TTLs, idempotent ids or released entries",
                String::from_utf8_lossy(key)
            )));
        };
        // Only now: a target that refuses an array may still read all other payloads.
        self.is_older = true;
        let answer = self.ask(with(&payload)).await;
        answer.map(drop).map_err(NotMoved::of)
    }

    /// Sends a command and returns its reply.
    async fn ask<'a>(
        &mut self,
        words: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<String, String> {
        let words: Vec<&[u8]> = words.into_iter().collect();
        let mut head = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            head.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            match word.len() < CHUNK_BYTES {
                true => head.extend_from_slice(word),
                false => {
                    self.write(&std::mem::take(&mut head)).await?;
                    self.write(word).await?;
                }
            }
            head.extend_from_slice(b"\r\n");
        }
        self.write(&head).await?;
        let answer = timeout(self.limit, self.read()).await;
        let answer = done(answer, READING)?;
        match answer.strip_prefix('-') {
            None => Ok(answer),
            Some(error) => Err(format!(
                "ERR Target instance replied with error: {}",
                error.trim_end()
            )),
        }
    }

    /// The timeout applies to each chunk.
    async fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            let written = timeout(self.limit, self.stream.get_mut().write_all(chunk)).await;
            done(written, WRITING)?;
        }
        // TLS may have buffered some of it.
        let flushed = timeout(self.limit, self.stream.get_mut().flush()).await;
        done(flushed, WRITING)
    }

    /// Reads a line, or the contents of a bulk string.
    async fn read(&mut self) -> io::Result<String> {
        let mut input = (&mut self.stream).take(REPLY_BYTES_MAX);
        let mut answer = Vec::new();
        input.read_until(b'\n', &mut answer).await?;
        if !answer.ends_with(b"\n") {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let text = String::from_utf8_lossy(&answer).into_owned();
        let Some(len) = text.strip_prefix('$') else {
            return Ok(text);
        };
        let len = len.trim_end().parse();
        let len: usize = len.map_err(|_| ErrorKind::InvalidData)?;
        let mut rest = vec![0; len.min(REPLY_BYTES_MAX as usize) + 2];
        input.read_exact(&mut rest).await?;
        Ok(String::from_utf8_lossy(&rest).into_owned())
    }
}
