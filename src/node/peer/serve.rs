//! A worker's side of accepted peer connections: receives link frames, RPCs and snapshot streams.

use std::cell::Cell;
use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use ringfort_cluster::NodeId;

use super::connection::{CloseReason, Direction, PeerConnection};
use super::control::{answer, next_frame, CONTROL_INFLIGHT_MAX, STANDING_MAX};
use super::frame::{send_frame, FrameError};
use super::handshake::{send, AuthenticatedDialer, VERDICT_BYTES};
use super::inbound::{hand_over, Inbound};
use super::links::WorkerLinks;
use super::stream::{Parked, PeerStream};
use super::transfer::{StreamError, StreamReceiver, STREAMS_INFLIGHT_MAX};
use super::{Channel, LocalFuture, LocalNode, PeerHandler, PeerWorker, Purpose};
use crate::peer::handshake::AcceptedPeer;

/// Answers an RPC, with at most [`CONTROL_BYTES_MAX`](super::CONTROL_BYTES_MAX) bytes.
pub type ControlHandler = Rc<dyn Fn(NodeId, Vec<u8>) -> LocalFuture<Vec<u8>>>;
/// Receives a stream, usually in its own task.
pub type SnapshotHandler = Rc<dyn Fn(StreamReceiver)>;

pub struct PeerServer {
    home: Arc<LocalNode>,
    incoming: Rc<dyn PeerHandler>,
    control: ControlHandler,
    snapshots: SnapshotHandler,
    inbound: Rc<Inbound>,
    /// The links that borrow two-way connections. Weak, so that connections do not keep them alive.
    links: Weak<WorkerLinks>,
    requests: Rc<Cell<usize>>,
    standing: Rc<Cell<usize>>,
    streams: Rc<Cell<usize>>,
}

/// One of a limited number of slots, released on drop.
pub(super) struct ServingPermit(Rc<Cell<usize>>);

impl ServingPermit {
    fn take(used: &Rc<Cell<usize>>, max: usize) -> Option<Self> {
        if used.get() >= max {
            return None;
        }
        used.set(used.get() + 1);
        Some(Self(used.clone()))
    }
}

impl Drop for ServingPermit {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

impl PeerServer {
    /// For a worker without links.
    pub fn new(
        home: Arc<LocalNode>,
        incoming: Rc<dyn PeerHandler>,
        control: ControlHandler,
        snapshots: SnapshotHandler,
    ) -> Rc<Self> {
        Rc::new(Self {
            home,
            incoming,
            control,
            snapshots,
            inbound: Rc::default(),
            links: Weak::new(),
            requests: Rc::default(),
            standing: Rc::default(),
            streams: Rc::default(),
        })
    }

    /// Lends accepted connections to `links`. `incoming` must be their handler too.
    pub fn lending_to(
        links: &Rc<WorkerLinks>,
        home: Arc<LocalNode>,
        incoming: Rc<dyn PeerHandler>,
        control: ControlHandler,
        snapshots: SnapshotHandler,
    ) -> Rc<Self> {
        let mut server = Self::new(home, incoming, control, snapshots);
        let new = Rc::get_mut(&mut server).expect("it is not shared yet");
        (new.inbound, new.links) = (links.inbound(), Rc::downgrade(links));
        server
    }

    /// Serves an accepted connection on this thread's `LocalSet`.
    pub fn take_over(self: &Rc<Self>, accepted: AcceptedPeer) {
        let serving = self.clone();
        tokio::task::spawn_local(async move {
            let AcceptedPeer { parked, dialer } = accepted;
            let node = dialer.from.node;
            match dialer.purpose {
                Purpose::Link(channel) => serving.link(parked, &dialer, channel).await,
                Purpose::Control => {
                    if let Err(error) = serving.request(parked, &dialer).await {
                        tracing::info!(%node, %error, "could not answer a peer request");
                    }
                }
                Purpose::Requests => {
                    if let Err(error) = serving.repeated_requests(parked, &dialer).await {
                        tracing::debug!(%node, %error, "a peer's standing connection has ended");
                    }
                }
                Purpose::Snapshot => {
                    if let Err(error) = serving.stream(parked, &dialer).await {
                        tracing::info!(%node, %error, "incoming snapshot stream failed");
                    }
                }
                // Answered where they were accepted.
                Purpose::Health
                | Purpose::Execution
                | Purpose::Probes
                | Purpose::Relay
                | Purpose::Kill { .. } => {}
            }
        });
    }

    async fn link(&self, parked: Parked, dialer: &AuthenticatedDialer, channel: Channel) {
        let from = dialer.from;
        let connection = Rc::new(PeerConnection::new(match channel {
            Channel::Raft => Direction::Both,
            Channel::Forward => Direction::In,
        }));
        // Before the verdict, so that once the dialer's link is up, nothing old can arrive.
        let incoming = &*self.incoming;
        incoming.peer_workers(from, channel, dialer.workers);
        self.inbound.insert(from, channel, &connection, incoming);
        let end = match self.open(parked, &dialer.welcome()).await {
            Ok(stream) => {
                connection.open(stream);
                let mut unlent = Some(&self.links);
                let take = |reader: &mut _| {
                    // Lent only after the dialer's first frame, which says that it accepts nothing
                    // more from an older connection.
                    if let Some(links) = unlent.take().and_then(Weak::upgrade) {
                        links.lent(from.node, channel);
                    }
                    hand_over(reader, from, channel, incoming)
                };
                connection.drive(&self.home.timing, take).await
            }
            Err(error) => CloseReason::Failed(error.into()),
        };
        let PeerWorker { node, worker } = from;
        let links = self.links.upgrade();
        let is_expected = links.is_some_and(|links| links.is_end_expected(node, channel));
        match &end {
            // Logged by the code that closed it.
            CloseReason::Cut(_) => {}
            CloseReason::Failed(FrameError::Closed) => {
                tracing::debug!(%node, ?channel, worker, "peer closed its link");
            }
            _ if is_expected
                || matches!(end, CloseReason::Silent | CloseReason::HostUnreachable) =>
            {
                tracing::info!(%node, ?channel, reason = %end, "incoming peer link closed");
            }
            _ => tracing::warn!(%node, ?channel, error = %end, "incoming peer link failed"),
        }
        connection.end(&end.to_string());
        self.inbound.remove(from, channel, &connection, incoming);
    }

    async fn request(
        &self,
        parked: Parked,
        dialer: &AuthenticatedDialer,
    ) -> Result<(), FrameError> {
        let admitted = self.admit(parked, dialer, &self.requests, CONTROL_INFLIGHT_MAX);
        if let Some((mut stream, _permit)) = admitted.await? {
            let step = self.home.timing.step;
            let request = tokio::time::timeout(step, next_frame(&mut stream)).await;
            let request = request.map_err(io::Error::from)??;
            answer(&mut stream, (dialer.from, request), &self.control, step).await?;
            stream.close_gracefully(step).await;
        }
        Ok(())
    }

    /// Answers until the connection is closed. TCP keepalives end it if the other machine is gone.
    async fn repeated_requests(
        &self,
        parked: Parked,
        dialer: &AuthenticatedDialer,
    ) -> Result<(), FrameError> {
        let admitted = self.admit(parked, dialer, &self.standing, STANDING_MAX);
        let Some((mut stream, _permit)) = admitted.await? else {
            return Ok(());
        };
        let step = self.home.timing.step;
        loop {
            match next_frame(&mut stream).await? {
                ping if ping.is_empty() => send_frame(&mut stream, &ping).await?,
                request => answer(&mut stream, (dialer.from, request), &self.control, step).await?,
            }
        }
    }

    async fn stream(
        &self,
        parked: Parked,
        dialer: &AuthenticatedDialer,
    ) -> Result<(), StreamError> {
        let admitted = self.admit(parked, dialer, &self.streams, STREAMS_INFLIGHT_MAX);
        if let Some((stream, permit)) = admitted.await? {
            let step = self.home.timing.step;
            (self.snapshots)(StreamReceiver::open(stream, dialer.from, step, permit).await?);
        }
        Ok(())
    }

    /// Accepts the connection if fewer than `limit` of its kind are open, and otherwise says busy.
    async fn admit(
        &self,
        parked: Parked,
        dialer: &AuthenticatedDialer,
        open: &Rc<Cell<usize>>,
        limit: usize,
    ) -> io::Result<Option<(PeerStream, ServingPermit)>> {
        if let Some(permit) = ServingPermit::take(open, limit) {
            return Ok(Some((self.open(parked, &dialer.welcome()).await?, permit)));
        }
        let (node, purpose) = (dialer.from.node, dialer.purpose);
        tracing::warn!(%node, ?purpose, limit, "too many open peer connections; rejecting one");
        self.open(parked, &dialer.busy()).await.map(|_| None)
    }

    /// Moves the connection to this thread and sends the verdict.
    async fn open(&self, parked: Parked, verdict: &[u8; VERDICT_BYTES]) -> io::Result<PeerStream> {
        let mut stream = parked.resume()?;
        tokio::time::timeout(self.home.timing.handshake, send(&mut stream, verdict)).await??;
        Ok(stream)
    }
}
