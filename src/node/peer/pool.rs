//! Standing connections for RPCs and probes. A healthy cluster dials nothing, so its leases and reports do not depend on DNS,
//! certificates or a firewall that blocks new connections.
//!
//! A connection carries one exchange at a time, on the accepting thread. The exchange outlives a caller that gives up, so a slow
//! response does not cost the connection.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringfort_cluster::NodeId;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{timeout, timeout_at, Instant};

use super::control::{round_trip, RpcError};
use super::dial::{dial, DialError, DialTarget};
use super::frame::FrameError;
use super::stream::PeerStream;
use super::{LocalNode, Purpose};
use crate::os::lock::Lock;

/// Idle connections to one node, for each service.
pub(super) const IDLE_MAX: usize = 4;
/// How long a request waits for a connection that is in use, before it dials another.
const SHARING_WAIT: Duration = Duration::from_millis(20);
/// The same for a periodic request. These often overlap, and a node that is merely short of CPU is no reason to dial.
const PERIODIC_SHARING_WAIT: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Service {
    /// RPCs, which that worker of the other node receives.
    Requests { worker: u16 },
    /// Answered by its accepting thread.
    Probes,
}

/// Whether a request may be executed twice, or long after its caller has given up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    Allowed,
    /// It is sent only once the other node has answered a ping, so a node that is dead or hangs has certainly not seen it.
    Never,
}

type Key = (NodeId, Service);

#[derive(Default)]
pub(super) struct Pool {
    slots: Mutex<BTreeMap<Key, Slot>>,
    /// Signals the end of a [`Loan`].
    returned: Notify,
}

#[derive(Default)]
struct Slot {
    idle: Vec<Standing>,
    lent: usize,
}

struct Standing {
    stream: PeerStream,
    relay: Option<NodeId>,
}

/// A connection in use. It returns to the pool when this is dropped, unless it has failed.
struct Loan {
    home: Arc<LocalNode>,
    key: Key,
    standing: Option<Standing>,
    /// The other node has answered on it a moment ago.
    is_fresh: bool,
}

impl Pool {
    /// Closes the idle connections to nodes that are not `wanted`.
    pub fn retain(&self, wanted: impl Fn(NodeId) -> bool) {
        let slots = &mut *self.slots.locked();
        slots.retain(|key, slot| wanted(key.0) || slot.lent > 0);
    }

    fn is_lent(&self, key: Key) -> bool {
        self.slots.locked().get(&key).is_some_and(|it| it.lent > 0)
    }
}

impl Loan {
    fn new(home: &Arc<LocalNode>, key: Key, slot: &mut Slot, standing: Option<Standing>) -> Self {
        slot.lent += 1;
        Self {
            home: home.clone(),
            key,
            is_fresh: standing.is_none(),
            standing,
        }
    }

    /// Takes an idle connection that is open, and follows the node's current route.
    fn idle(home: &Arc<LocalNode>, key: Key) -> Option<Self> {
        let relay = home.routes.relay_of(key.0);
        let mut slots = home.pool.slots.locked();
        let slot = slots.get_mut(&key)?;
        loop {
            let mut it = slot.idle.pop()?;
            if it.relay == relay
                && !it.stream.has_ended()
                && !it.stream.is_host_silent(home.timing.gone)
            {
                return Some(Self::new(home, key, slot, Some(it)));
            }
        }
    }

    async fn exchange(mut self, request: Vec<u8>, end: Instant) -> Exchanged {
        let mut standing = self.standing.take().ok_or(FrameError::Closed)?;
        let response = timeout_at(end, round_trip(&mut standing.stream, &request)).await;
        let response = response.map_err(io::Error::from)??;
        (self.standing, self.is_fresh) = (Some(standing), true);
        Ok((self, response))
    }
}

type Exchanged = Result<(Loan, Vec<u8>), FrameError>;

impl Drop for Loan {
    fn drop(&mut self) {
        let pool = &self.home.pool;
        if let Some(slot) = pool.slots.locked().get_mut(&self.key) {
            slot.lent -= 1;
            let standing = self.standing.take();
            let has_room = slot.idle.len() < IDLE_MAX;
            slot.idle.extend(standing.filter(|_| has_room));
        }
        pool.returned.notify_waiters();
    }
}

/// The standing connections to one service of one node.
pub(super) struct Connections<'a> {
    home: &'a Arc<LocalNode>,
    runtime: &'a Handle,
    key: Key,
    address: &'a str,
}

impl<'a> Connections<'a> {
    /// `None` until a handshake with the node has succeeded.
    pub fn to(home: &'a Arc<LocalNode>, target: DialTarget<'a>, service: Service) -> Option<Self> {
        let runtime = home.listening.get()?;
        home.address_book.has_pool(target.node).then_some(Self {
            home,
            runtime,
            key: (target.node, service),
            address: target.address,
        })
    }

    /// Opens one in the background, if there is none.
    pub fn keep_open(&self) {
        let is_open = {
            let mut slots = self.home.pool.slots.locked();
            let slot = slots.entry(self.key).or_default();
            slot.idle.retain_mut(|it| !it.stream.has_ended());
            slot.lent + slot.idle.len() > 0
        };
        if !is_open {
            drop(self.dial());
        }
    }

    pub async fn ask(
        &self,
        request: &[u8],
        repeat: Repeat,
        deadline: Instant,
    ) -> Result<Vec<u8>, RpcError> {
        let ready_by = deadline.min(Instant::now() + self.home.timing.handshake);
        loop {
            let loan = timeout_at(ready_by, self.ready(repeat)).await;
            let loan = loan.unwrap_or(Err(DialError::TooSlow))?;
            let may_repeat = repeat == Repeat::Allowed && !loan.is_fresh;
            match timeout_at(deadline, self.exchange(loan, request, deadline)).await {
                Ok(Ok((_, response))) => return Ok(response),
                Ok(Err(_)) if may_repeat => {}
                Ok(Err(error)) => return Err(error.into()),
                Err(_) => return Err(RpcError::TooSlow),
            }
        }
    }

    async fn ready(&self, repeat: Repeat) -> Result<Loan, DialError> {
        loop {
            let loan = self.borrow(repeat).await?;
            if loan.is_fresh || repeat == Repeat::Allowed {
                return Ok(loan);
            }
            if let Ok((loan, _)) = self.exchange(loan, &[], Instant::now()).await {
                return Ok(loan);
            }
        }
    }

    /// An idle connection, or else whichever comes first: a new one, or one that is returned.
    async fn borrow(&self, repeat: Repeat) -> Result<Loan, DialError> {
        let wait = match (self.key.1, repeat) {
            (Service::Requests { .. }, Repeat::Allowed) => PERIODIC_SHARING_WAIT,
            _ => SHARING_WAIT,
        };
        if let Ok(Some(loan)) = timeout(wait, self.next_idle()).await {
            return Ok(loan);
        }
        let mut dialing = self.dial();
        let dialed = tokio::select! {
            biased;
            Some(loan) = self.next_idle() => return Ok(loan),
            dialed = &mut dialing => dialed.unwrap_or(Err(DialError::TooSlow)),
        };
        match dialed {
            Err(error) => self.next_idle().await.ok_or(error),
            loan => loan,
        }
    }

    /// `None` once no connection is left that could be returned.
    async fn next_idle(&self) -> Option<Loan> {
        loop {
            let mut returned = pin!(self.home.pool.returned.notified());
            returned.as_mut().enable();
            let is_lent = self.home.pool.is_lent(self.key);
            match Loan::idle(self.home, self.key) {
                None if is_lent => returned.await,
                loan => return loan,
            }
        }
    }

    /// If nobody takes the result, the connection becomes an idle one.
    fn dial(&self) -> JoinHandle<Result<Loan, DialError>> {
        let (home, key, address) = (self.home.clone(), self.key, self.address.to_owned());
        let (purpose, worker) = match key.1 {
            Service::Requests { worker } => (Purpose::Requests, worker),
            Service::Probes => (Purpose::Probes, 0),
        };
        self.runtime.spawn(async move {
            let (node, address, relay) = (key.0, &address, home.routes.relay_of(key.0));
            let target = DialTarget {
                address,
                node,
                worker,
            };
            let (stream, _) = dial(&home, target, purpose).await?;
            let mut loan = Loan::new(
                &home,
                key,
                home.pool.slots.locked().entry(key).or_default(),
                None,
            );
            loan.standing = Some(Standing { stream, relay });
            Ok(loan)
        })
    }

    async fn exchange(&self, loan: Loan, request: &[u8], deadline: Instant) -> Exchanged {
        let end = deadline.max(Instant::now() + self.home.timing.step);
        let task = self.runtime.spawn(loan.exchange(request.to_vec(), end));
        task.await.unwrap_or(Err(FrameError::Closed))
    }
}
