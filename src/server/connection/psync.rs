//! A connection after SYNC or PSYNC. It runs no more commands, and sends the replication stream
//! that `ringfort_psync` produces until either side ends it.

use std::future::Future;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use tokio::io::ReadBuf;
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use ringfort_control_plane::send_feed_request;
use ringfort_node::changefeed::psync::{
    NextChunk, RdbFile, ReplicaConnection, ReplicationStream, EXTERNAL_REPLICAS_MAX,
};
use ringfort_node::{steady_clock, PsyncRequest};
use ringfort_protocol::{Args, Parsed, RequestParser};

use super::Connection;

const CHUNK_BYTES: usize = 512 << 10;
/// The keep-alive interval while the snapshot is prepared, so that the replica does not time out.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check whether earlier replies have been sent.
const SENT_POLL: Duration = Duration::from_millis(1);
/// How often to check whether the node has its metadata lease again.
const LEASE_POLL: Duration = Duration::from_millis(20);
/// The input limit. A replica only sends acknowledgements.
const INPUT_BYTES_MAX: usize = 16 << 10;
/// How long a client has to read the end of its snapshot.
const LAST_TAKEN_MAX: Duration = Duration::from_secs(60);

impl Connection {
    /// Serves the client as a replica. The connection is closed afterwards.
    pub(super) async fn follow(&mut self, order: &PsyncRequest) {
        self.send_replies().await;
        let known = order.place.as_ref().filter(|(_, next)| *next > 0);
        let external_replicas = &self.local.shared.external_replicas;
        let going_on = known.and_then(|(id, next)| {
            let connection = self.replica_connection(order);
            external_replicas.resume(id, *next as u64 - 1, connection)
        });
        let done = match going_on {
            Some(stream) => {
                let answer = match order.of.knows_ids() {
                    true => format!("+CONTINUE {}\r\n", stream.id),
                    false => "+CONTINUE\r\n".into(),
                };
                let said = self.put(answer.as_bytes()).await;
                let done = match said {
                    Ok(()) => until_ended(&stream, self.send_stream(&stream)).await,
                    error => error,
                };
                stream.leave(self.session.id, steady_clock().0);
                done
            }
            None => self.full_sync(order).await,
        };
        if let Err(error) = done {
            tracing::debug!(replica = self.session.address, %error, "replication stream ended");
        }
        self.handle.is_broken.set(true);
    }

    fn replica_connection(&self, order: &PsyncRequest) -> ReplicaConnection {
        let address = &self.session.address;
        let peer = address.rsplit_once(':').map_or("", |(host, _)| host);
        let peer = peer.trim_matches(['[', ']']);
        ReplicaConnection {
            client: self.session.id,
            host: match order.of.host.is_empty() {
                true => peer.into(),
                false => order.of.host.clone(),
            },
            port: order.of.port,
        }
    }

    async fn full_sync(&mut self, order: &PsyncRequest) -> io::Result<()> {
        let shared = self.local.shared.clone();
        let stream = ReplicationStream::begin(self.replica_connection(order), steady_clock().0)?;
        if !shared.external_replicas.add(stream.clone()) {
            let refusal = format!(
                "-ERR this node already has {EXTERNAL_REPLICAS_MAX} replicas: connect to another node\r\n"
            );
            return self.put(refusal.as_bytes()).await;
        }
        ringfort_psync::start(&shared, send_feed_request, order.of.clone(), stream.clone())?;
        let done = until_ended(&stream, self.send_all(order, &stream)).await;
        stream.leave(self.session.id, steady_clock().0);
        done
    }

    async fn send_all(
        &mut self,
        order: &PsyncRequest,
        stream: &ReplicationStream,
    ) -> io::Result<()> {
        if order.place.is_some() {
            let answer = format!("+FULLRESYNC {} 0\r\n", stream.id);
            self.put(answer.as_bytes()).await?;
        }
        let copy = self.wait_for_copy(stream).await?;
        self.put(format!("${}\r\n", copy.bytes).as_bytes()).await?;
        self.send_copy(&copy).await?;
        if !order.of.takes_data_alone {
            return self.send_stream(stream).await;
        }
        // Closing the socket early could discard data in flight.
        self.handle.end_output()?;
        let mut buffer = [0; 512];
        let taken = async {
            while self
                .read_input(&mut buffer)
                .await
                .is_ok_and(|count| count > 0)
            {}
        };
        let _ = timeout(LAST_TAKEN_MAX, taken).await;
        Ok(())
    }

    async fn wait_for_copy(&mut self, stream: &ReplicationStream) -> io::Result<RdbFile> {
        let mut buffer = [0; 512];
        loop {
            let changed = stream.changed();
            if let Some(copy) = stream.take_copy() {
                return Ok(copy);
            }
            tokio::select! {
                () = changed => {}
                () = sleep(KEEPALIVE_INTERVAL) => self.put(b"\n").await?,
                received = self.read_input(&mut buffer) => if received? == 0 {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
            }
        }
    }

    async fn send_copy(&self, copy: &RdbFile) -> io::Result<()> {
        let mut at = 0;
        while at < copy.bytes {
            let file = copy.file.clone();
            let wanted = CHUNK_BYTES.min((copy.bytes - at) as usize);
            let read = spawn_blocking(move || {
                let mut chunk = vec![0; wanted];
                file.read_exact_at(&mut chunk, at).map(|()| chunk)
            });
            let chunk = read.await.map_err(io::Error::other)??;
            self.confirm_user().await?;
            self.put(&chunk).await?;
            at += chunk.len() as u64;
        }
        Ok(())
    }

    /// Sends the stream until it ends or the client disconnects.
    async fn send_stream(&mut self, stream: &ReplicationStream) -> io::Result<()> {
        let (mut received, mut buffer) = (Vec::new(), [0; 512]);
        loop {
            let changed = stream.changed();
            match stream.take_next(self.session.id) {
                NextChunk::Bytes(bytes) => {
                    self.confirm_user().await?;
                    self.put(&bytes).await?;
                    continue;
                }
                NextChunk::Ended(reason) => return Err(io::Error::other(reason)),
                NextChunk::Nothing => {}
            }
            tokio::select! {
                () = changed => {}
                count = self.read_input(&mut buffer) => {
                    match count? {
                        0 => return Err(ErrorKind::UnexpectedEof.into()),
                        count => received.extend_from_slice(&buffer[..count]),
                    }
                    process_acks(&mut received, stream)?;
                }
            }
        }
    }

    /// Waits for the metadata lease, and fails if the client's user was deleted.
    async fn confirm_user(&self) -> io::Result<()> {
        let shared = &self.local.shared;
        while !shared.topology.lease.is_held() {
            sleep(LEASE_POLL).await;
        }
        match shared.users_now().find(self.session.user_name()) {
            Some(_) => Ok(()),
            None => Err(io::Error::other("its user was deleted")),
        }
    }

    /// Reads from the client. Cancel-safe.
    async fn read_input(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut into = ReadBuf::new(buffer);
        std::future::poll_fn(|cx| self.read_socket(cx, &mut into)).await?;
        let count = into.filled().len();
        self.handle.client.input_bytes.add(count as u64);
        let last = self.session.last_command;
        self.handle.client.was_active(steady_clock(), last, 0);
        Ok(count)
    }

    /// Sends all earlier replies.
    async fn send_replies(&self) {
        while !self.handle.is_broken.get() {
            {
                let mut worker = self.local.worker.lock();
                self.handle.send(&mut worker);
                let outbox = worker.cx.io.outbox(&self.conn);
                if outbox.unsent_bytes() == 0 && outbox.waiting() == 0 {
                    return;
                }
            }
            if self.handle.is_blocked.get() {
                let stream: &TcpStream = self.read.as_ref();
                let _ = stream.writable().await;
                self.handle.resume_send(&mut self.local.worker.lock());
            }
            self.local.want_turn();
            sleep(SENT_POLL).await;
        }
    }

    /// Writes all bytes, however slow the client is.
    async fn put(&self, bytes: &[u8]) -> io::Result<()> {
        let stream: &TcpStream = self.read.as_ref();
        let mut sent = 0;
        loop {
            let done = match &self.handle.tls {
                Some(tls) => tls.resume_send(stream),
                None => Ok(()),
            };
            let done = match done {
                Ok(()) if sent == bytes.len() => break,
                Ok(()) => self.handle.write(&bytes[sent..]).map(|count| sent += count),
                error => error,
            };
            match done {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => stream.writable().await?,
                Err(error) => return Err(error),
            }
        }
        self.handle.client.sent_bytes.add(sent as u64);
        let stats = self.local.stats();
        stats.output_bytes.add(sent as u64);
        Ok(())
    }
}

/// Gives up `sending` when the stream ends, because it may be waiting for a replica that no longer
/// reads.
async fn until_ended(
    stream: &ReplicationStream,
    sending: impl Future<Output = io::Result<()>>,
) -> io::Result<()> {
    let ended = async {
        loop {
            let changed = stream.changed();
            if stream.has_ended() {
                return;
            }
            changed.await;
        }
    };
    tokio::select! {
        biased;
        done = sending => done,
        () = ended => Err(io::Error::other("the node has dropped the stream")),
    }
}

/// Processes `REPLCONF ACK offset` commands.
fn process_acks(received: &mut Vec<u8>, stream: &ReplicationStream) -> io::Result<()> {
    let mut at = 0;
    loop {
        let mut spans = Vec::new();
        match RequestParser::default().parse(&mut received[at..], &mut spans) {
            Parsed::Command { consumed } => {
                let args = Args::new(&received[at..], &spans);
                let is_word = |place: usize, word: &str| {
                    let arg = args.get(place);
                    arg.is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
                };
                if is_word(0, "REPLCONF") && is_word(1, "ACK") {
                    let offset = args.get(2).and_then(|text| std::str::from_utf8(text).ok());
                    if let Some(offset) = offset.and_then(|text| text.parse().ok()) {
                        stream.acknowledge(offset, steady_clock().0);
                    }
                }
                at += consumed;
            }
            Parsed::Empty { consumed } => at += consumed,
            Parsed::Incomplete { .. } if received.len() - at < INPUT_BYTES_MAX => break,
            _ => return Err(io::Error::other("invalid input from the replica")),
        }
    }
    received.drain(..at);
    Ok(())
}
