//! MIGRATE: sends keys to another server one by one. Each key is watched when it is read, and
//! deleted only if it is unchanged once the target has acknowledged it. So no concurrent write is
//! lost, and a key always exists in at least one place.

use std::io::{self, ErrorKind};
use std::time::Duration;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::error::Elapsed;
use tokio::time::{timeout, Instant};
use tokio_rustls::TlsConnector;

use ringfort_node::request::caller::Caller;
use ringfort_node::tls::client::towards_servers;
use ringfort_node::{
    for_older_redis, registry, without_flags, MigrateOrder, OpenConn, Queue, Session, WatchedKeys,
    Worker,
};
use ringfort_protocol::replies::{elements, integer, ReplyReader};
use ringfort_protocol::{OwnedArgs, Proto, Reply};
use ringfort_settings::TlsSettings;

use super::Connection;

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

/// A key as it was when it was read.
struct KeyCopy {
    /// The reply to DUMP and PTTL, which contains the payload.
    reply: Vec<u8>,
    payload: std::ops::Range<usize>,
    ttl_ms: i64,
    /// From before the read.
    read_at: Instant,
    state: Box<WatchedKeys>,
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

impl Connection {
    /// Runs MIGRATE and returns the reply.
    pub(super) async fn migrate(&mut self, order: &MigrateOrder) -> Vec<u8> {
        let was_blocked = self.handle.is_blocked.replace(true);
        let (mode, database) = (self.session.replies, self.session.database);
        self.session.database = order.from;
        // Permission for MIGRATE covers the commands that it uses.
        let is_limited = std::mem::take(&mut self.session.is_limited);
        let mut target = None;
        let (mut found, mut failure) = (false, None);
        for key in &order.keys {
            let moved = self.migrate_key(order, key, &mut target).await;
            match moved {
                Ok(was_there) => found |= was_there,
                Err(NotMoved::This(text)) => drop(failure.get_or_insert(text)),
                Err(NotMoved::All(text)) => {
                    failure = Some(text);
                    break;
                }
            }
        }
        (self.session.queue, self.session.watched) = (None, None);
        (self.session.replies, self.session.database) = (mode, database);
        self.session.is_limited = is_limited;
        self.session.is_changed = true;
        self.handle.is_blocked.set(was_blocked);
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Proto::Resp2);
        match failure {
            Some(text) => reply.error(&text),
            None => reply.simple(if found { "OK" } else { "NOKEY" }),
        }
        out
    }

    /// Returns false if the key does not exist.
    async fn migrate_key(
        &mut self,
        order: &MigrateOrder,
        key: &[u8],
        target: &mut Option<Target>,
    ) -> Result<bool, NotMoved> {
        let Some(copy) = self.copy_key(key).await? else {
            return Ok(false);
        };
        let to = match target {
            Some(to) => to,
            None => {
                let own = self.local.shared.topology.current().cluster_id.to_string();
                let settings = &self.local.shared.settings;
                let by_tls = settings.live().migrates_by_tls;
                let tls = by_tls.then(|| settings.tls());
                let reached = Target::reach(order, &own, tls).await;
                target.insert(reached.map_err(NotMoved::All)?)
            }
        };
        to.restore(key, &copy, order, self.session.is_cluster)
            .await?;
        if order.is_copy {
            return Ok(true);
        }
        let reply = self.transaction(&[&[b"DEL", key]], copy.state).await;
        if reply.starts_with(b"*1") {
            return Ok(true);
        }
        if reply.starts_with(b"-") {
            return Err(NotMoved::This(text_of(&reply)));
        }
        let may_have_expired =
            (0..=copy.read_at.elapsed().as_millis() as i64 + 1).contains(&copy.ttl_ms);
        match self.copy_key(key).await? {
            None if may_have_expired => Ok(true),
            // A client may have taken its value, as with GETDEL or a pop.
            None => Err(NotMoved::This(format!(
                "ERR '{}' was removed while it was sent, and the target has the old value",
                String::from_utf8_lossy(key)
            ))),
            Some(_) => Err(NotMoved::This(format!(
                "ERR '{}' was changed while it was sent: it was not deleted, and the target has the old value. Retry with REPLACE",
                String::from_utf8_lossy(key)
            ))),
        }
    }

    /// Reads a key. `None` if it does not exist.
    async fn copy_key(&mut self, key: &[u8]) -> Result<Option<KeyCopy>, NotMoved> {
        /// A key that changes during every attempt is not moved.
        const ATTEMPTS_MAX: usize = 10;
        let failed = |reply: &[u8]| NotMoved::This(text_of(reply));
        for _ in 0..ATTEMPTS_MAX {
            let mut watched = Box::<WatchedKeys>::default();
            let added = watched.add(self.session.database, std::iter::once(key));
            added.map_err(|error| NotMoved::This(error.text().to_string()))?;
            self.session.watched = Some(watched);
            let seen = self.watch().await;
            let state = self.session.watched.take();
            let Some(state) = state.filter(|_| seen.starts_with(b"+")) else {
                return Err(failed(&seen));
            };
            let calls: [&[&[u8]]; 2] = [&[b"DUMP", key], &[b"PTTL", key]];
            let read_at = Instant::now();
            let reply = self.transaction(&calls, state.clone()).await;
            if reply.starts_with(b"-") {
                return Err(failed(&reply));
            }
            // EXEC returns no array if the key changed in between.
            if let Some((payload, ttl_ms)) = parts_of(&reply) {
                if payload.is_empty() {
                    return Ok(None);
                }
                return Ok(Some(KeyCopy {
                    reply,
                    payload,
                    ttl_ms,
                    read_at,
                    state,
                }));
            }
        }
        Err(NotMoved::This(format!(
            "ERR '{}' changes too often to be migrated",
            String::from_utf8_lossy(key)
        )))
    }

    /// Runs a transaction that is conditional on `watched`, and returns the reply to EXEC.
    async fn transaction(&mut self, calls: &[&[&[u8]]], watched: Box<WatchedKeys>) -> Vec<u8> {
        let mut queue = Box::<Queue>::default();
        for call in calls {
            let args = OwnedArgs::new(call.iter());
            let command = registry().called(&args.as_args(), None);
            let pushed = command.map(|command| queue.push(command, &args.as_args()));
            debug_assert!(matches!(pushed, Some(Ok(()))), "it is short");
        }
        (self.session.queue, self.session.watched) = (Some(queue), Some(watched));
        let ask = |worker: &mut Worker, session: &mut Session, conn: &OpenConn| {
            let exec = OwnedArgs::new(["EXEC"]);
            let args = exec.as_args();
            let prepared = worker.prepare(&args);
            let caller = Caller::of(session);
            session.replies = Default::default();
            worker.dispatch(session, conn, args.parts(), prepared, caller);
        };
        self.capture_reply(ask).await
    }
}

/// Splits the reply to DUMP and PTTL into the payload's range (empty if there is no key) and the
/// TTL.
fn parts_of(reply: &[u8]) -> Option<(std::ops::Range<usize>, i64)> {
    let [payload, ttl_ms] = elements(reply)?[..] else {
        return None;
    };
    let end = reply.len() - ttl_ms.len() - b"\r\n".len();
    let payload = ReplyReader::new(payload).bulk().unwrap_or_default().len();
    Some((end - payload..end, integer(ttl_ms)?))
}

/// The text of an error reply.
fn text_of(reply: &[u8]) -> String {
    let text = reply.strip_prefix(b"-").unwrap_or(reply);
    String::from_utf8_lossy(text.trim_ascii_end()).into_owned()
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
        copy: &KeyCopy,
        order: &MigrateOrder,
        is_cluster: bool,
    ) -> Result<(), NotMoved> {
        // 0 means no TTL.
        let ttl = match copy.ttl_ms {
            ..0 => "0".into(),
            ms => ms.max(1).to_string(),
        };
        let name: &[u8] = match is_cluster {
            true => b"RESTORE-ASKING",
            false => b"RESTORE",
        };
        let payload = &copy.reply[copy.payload.clone()];
        let replace = order.replaces.then_some(&b"REPLACE"[..]);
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
            if !order.is_copy {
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
