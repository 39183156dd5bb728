//! Serves clients while the node loads its data or waits for other nodes. They get the replies that
//! Redis gives while loading, and stay connected: the workers later take them over with their
//! sessions and buffers. `busy_responder` uses the same server while scripts block all workers.

#[cfg(test)]
mod tests;

use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream as StdStream};
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{sleep_until, Instant};

use ringfort_node::auth::users::{apply_permissions, Users};
use ringfort_node::dispatch::startup_commands::{
    shut_down, why_not_yet, EarlyCommands, EarlyOutcome as Outcome, SCRIPT_RUNS,
};
use ringfort_node::handle::starting_node::StartingNode;
use ringfort_node::os::tasks::{abort_all, boxed, runtime};
use ringfort_node::NodeHandle;
use ringfort_node::{login_in, steady_clock, Client, Pending, Session, Shared};
use ringfort_protocol::{Args, OwnedArgs, Parsed, ParserLimits, RequestParser, LINE_BYTES_MAX};

use super::listener::Listener;
use crate::arrival::{Arrival, ArrivalSender, HandoffState, NewClient, Port, ARRIVALS_MAX};

const READ_BYTES: usize = 64 << 10;
/// A client with this many unsent reply bytes is not read from.
const REPLIES_BYTES_MAX: usize = 64 << 20;

/// How often a command that waits for a script checks `busy-reply-threshold`.
const BUSY_POLL: Duration = Duration::from_millis(50);

/// A client that waits for a worker to take it over.
pub struct PendingClient {
    stream: StdStream,
    address: SocketAddr,
    port: Port,
    handoff: HandoffState,
}

/// The thread that serves clients during start-up.
pub struct StartupServer {
    ready: watch::Sender<bool>,
    thread: JoinHandle<io::Result<Vec<PendingClient>>>,
    shared: Arc<Shared>,
}

/// Serves the commands that need no worker.
pub(crate) struct EarlyServer {
    pub commands: EarlyCommands,
    pub shared: Arc<Shared>,
    pub phase: Phase,
}

/// Why no worker is available.
pub(crate) enum Phase {
    /// Commands wait until `wait_until` before they are rejected: most nodes are ready a moment
    /// after they start.
    Starting {
        node: Arc<StartingNode>,
        wait_until: Instant,
    },
    /// Scripts block all workers.
    Scripts,
}

impl EarlyServer {
    /// Serves arriving clients until `until` completes, and returns those that are still connected.
    pub async fn serve(
        self,
        mut arrivals: mpsc::Receiver<Arrival>,
        until: impl Future<Output = ()>,
    ) -> Vec<PendingClient> {
        let (server, (stop, stopped)) = (Rc::new(self), watch::channel(false));
        let serve = |arrival| boxed(serve_client(server.clone(), arrival, stopped.clone()));
        let (mut tasks, mut until) = (JoinSet::new(), std::pin::pin!(until));
        loop {
            tokio::select! {
                biased;
                () = &mut until => break,
                Some(_) = tasks.join_next() => {} // The client has disconnected.
                Some(arrival) = arrivals.recv() => drop(tasks.spawn_local(serve(arrival))),
            }
        }
        stop.send_replace(true);
        arrivals.close();
        while let Some(arrival) = arrivals.recv().await {
            tasks.spawn_local(serve(arrival));
        }
        tasks.join_all().await.into_iter().flatten().collect()
    }

    /// Updates what the next command may depend on. Returns the users, if the node has yet to learn those of its cluster.
    fn refresh(&self) -> Option<Arc<Users>> {
        match &self.phase {
            Phase::Starting { node, .. } => Some(node.provisional().users_now()),
            Phase::Scripts => None,
        }
    }

    /// When to retry a command that cannot run yet, or `None` to reject it now.
    fn retry_at(&self) -> Option<Instant> {
        let now = Instant::now();
        match &self.phase {
            Phase::Starting { wait_until, .. } => Some(*wait_until).filter(|until| now < *until),
            Phase::Scripts => {
                let shared = &self.shared;
                let held = (0..shared.workers()).filter_map(|it| shared.busy_scripts.held_for(it));
                let shortest = held.min().unwrap_or_default();
                (!shared.exceeds_busy_threshold(shortest)).then(|| now + BUSY_POLL)
            }
        }
    }

    /// Whether a command that cannot run yet waits for the workers, however long that takes.
    fn holds(&self, session: &Session, args: Args) -> bool {
        match &self.phase {
            Phase::Starting { node, .. } => self.commands.holds(session, args, &node.state()),
            Phase::Scripts => false,
        }
    }

    fn refusal(&self) -> String {
        match &self.phase {
            Phase::Starting { node, .. } => why_not_yet(&node.state()),
            Phase::Scripts => SCRIPT_RUNS.into(),
        }
    }
}

impl StartupServer {
    /// Accepts clients on these ports.
    ///
    /// # Errors
    /// No thread or file descriptor is available.
    pub fn open(node: Arc<StartingNode>, ports: &[(Port, &Listener)]) -> io::Result<Self> {
        let shared = node.provisional().clone();
        let listeners = ports
            .iter()
            .map(|(port, listener)| Ok((*port, listener.try_clone()?)));
        let listeners = listeners.collect::<io::Result<Vec<_>>>()?;
        let (ready, stopped) = watch::channel(false);
        let of_thread = shared.clone();
        let thread = std::thread::Builder::new()
            .name("startup-server".into())
            .spawn(move || run_thread(listeners, of_thread, node, stopped))?;
        Ok(Self {
            ready,
            thread,
            shared,
        })
    }

    /// Keeps the ids of the node's first connections apart from those that are accepted here.
    pub fn share_client_ids(&self, node: &Shared) {
        node.clients.share_ids_with(&self.shared.clients);
    }

    /// Ends the start-up phase and hands all clients to the workers.
    ///
    /// # Errors
    /// The start-up thread has failed.
    pub async fn hand_off(self, shared: &Arc<Shared>, workers: &[ArrivalSender]) -> io::Result<()> {
        self.ready.send_replace(true);
        let clients = self.thread.join();
        let clients = clients.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        // Exactly here: after the last LOADING reply, and before the first command is served.
        shared.lifecycle.loaded();
        distribute(shared, clients, workers).await;
        Ok(())
    }
}

/// Distributes clients evenly over the workers.
pub(crate) async fn distribute(
    shared: &Arc<Shared>,
    clients: Vec<PendingClient>,
    workers: &[ArrivalSender],
) {
    for (pending, worker) in clients.into_iter().zip(workers.iter().cycle().skip(1)) {
        let Some(permit) = shared.connection_permit() else {
            continue; // `maxclients` was lowered meanwhile.
        };
        let mut client = NewClient::new(pending.stream, pending.address, pending.port, permit);
        client.handoff = Some(Box::new(pending.handoff));
        if worker.send(Arrival::Client(client)).await.is_err() {
            break; // The node is shutting down.
        }
    }
}

/// The start-up thread.
fn run_thread(
    listeners: Vec<(Port, Listener)>,
    shared: Arc<Shared>,
    node: Arc<StartingNode>,
    mut stopped: watch::Receiver<bool>,
) -> io::Result<Vec<PendingClient>> {
    let wait = Duration::from_millis(shared.settings.live().unavailable_wait_ms);
    LocalSet::new().block_on(&runtime()?, async {
        let wait_until = Instant::now() + wait;
        let server = EarlyServer {
            commands: EarlyCommands::new(shared.clone()),
            shared: shared.clone(),
            phase: Phase::Starting { node, wait_until },
        };
        let (sender, arrivals) = mpsc::channel(ARRIVALS_MAX);
        let mut accepting = Vec::new();
        for (port, listener) in listeners {
            accepting.extend(listener.accept(port, &shared, std::slice::from_ref(&sender))?);
        }
        let until_ready = async {
            let _ = stopped.wait_for(|stopped| *stopped).await;
            abort_all(accepting).await;
        };
        Ok(server.serve(arrivals, until_ready).await)
    })
}

/// Serves one client. Returns it if it is still connected when the server stops.
async fn serve_client(
    server: Rc<EarlyServer>,
    arrival: Arrival,
    mut stopped: watch::Receiver<bool>,
) -> Option<PendingClient> {
    let Arrival::Client(new) = arrival else {
        return None;
    };
    let users = server.shared.users_now();
    let session = new.new_session(&server.shared).ok()?;
    let client = Client::new(session.clone(), 0, new.stream.as_raw_fd(), steady_clock());
    let mut early = EarlyClient {
        stream: TcpStream::from_std(new.stream).ok()?,
        client: client.clone(),
        handoff: HandoffState::new(session, Some(users)),
        parser: RequestParser::new(ParserLimits::default()),
        is_held: false,
    };
    server.shared.clients.add(client);
    let stays = tokio::select! {
        biased;
        _ = stopped.wait_for(|stopped| *stopped) => true,
        _ = early.serve(&server) => false,
    };
    server.shared.clients.remove(early.handoff.session.id);
    drop(new.permit);
    Some(PendingClient {
        stream: stays.then_some(early.stream)?.into_std().ok()?,
        address: new.address,
        port: new.port,
        handoff: early.handoff,
    })
}

struct EarlyClient {
    stream: TcpStream,
    /// The entry in the client registry.
    client: Arc<Client>,
    handoff: HandoffState,
    parser: RequestParser,
    /// The first buffered request waits for the workers.
    is_held: bool,
}

impl EarlyClient {
    /// Serves requests until the client disconnects. Cancel-safe.
    async fn serve(&mut self, server: &EarlyServer) -> io::Result<()> {
        loop {
            // A held client is still read from, so that its disconnect is noticed.
            let keeps_open = self.is_held || self.answer(server).await;
            self.send()?;
            let has_sent = self.handoff.replies.is_empty();
            if !keeps_open && has_sent {
                return Ok(());
            }
            let interest = match keeps_open && self.handoff.replies.len() < REPLIES_BYTES_MAX {
                true if has_sent => Interest::READABLE,
                true => Interest::READABLE | Interest::WRITABLE,
                false => Interest::WRITABLE,
            };
            if self.stream.ready(interest).await?.is_readable() {
                self.read(server)?;
            }
        }
    }

    fn read(&mut self, server: &EarlyServer) -> io::Result<()> {
        let requests = &mut self.handoff.requests;
        requests.reserve(READ_BYTES);
        let read = self.stream.try_read_buf(requests);
        let limit = server
            .shared
            .settings
            .live()
            .client_query_buffer_limit_bytes;
        match read {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(_) if requests.len() as u64 > limit => Err(ErrorKind::InvalidData.into()),
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ => Ok(()),
        }
    }

    /// Sends as much as the socket accepts now.
    fn send(&mut self) -> io::Result<()> {
        while !self.handoff.replies.is_empty() {
            match self.stream.try_write(&self.handoff.replies) {
                Ok(sent) => drop(self.handoff.replies.drain(..sent)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Runs all complete requests. Returns false if the connection is to be closed.
    async fn answer(&mut self, server: &EarlyServer) -> bool {
        let mut at = 0;
        let keeps_open = loop {
            let before = self.handoff.users.as_ref();
            let changed =
                (server.refresh().zip(before)).filter(|(now, before)| !Arc::ptr_eq(now, before));
            if let Some((users, before)) = changed.map(|(now, before)| (now, before.clone())) {
                self.handoff.requests.drain(..std::mem::take(&mut at));
                if !self.check_again(server, &before, users).await {
                    return false;
                }
            }
            match self.answer_next(server, at) {
                Next::Continue(next) => at = next,
                Next::Incomplete => break true,
                Next::Ends => break false,
                Next::Held => {
                    self.is_held = true;
                    break true;
                }
                Next::Waits(until) => {
                    // The request stays buffered, in case a worker takes over meanwhile.
                    self.handoff.requests.drain(..std::mem::take(&mut at));
                    if self.send().is_err() {
                        return false;
                    }
                    sleep_until(until).await;
                }
                Next::LogsIn(args) => {
                    // The request stays buffered here too.
                    self.handoff.requests.drain(..std::mem::take(&mut at));
                    let from = self.handoff.session.address.clone();
                    self.handoff.session.login = server.shared.decide_login(&args, &from).await;
                }
            }
        };
        self.handoff.requests.drain(..at);
        keeps_open
    }

    /// Checks the session by the users that the node knows now. Returns false if its user is gone.
    async fn check_again(
        &mut self,
        server: &EarlyServer,
        before: &Users,
        users: Arc<Users>,
    ) -> bool {
        let session = &mut self.handoff.session;
        session.prove_again(before, &users, self.handoff.login.clone());
        if let Some(Pending::Login(login)) = session.pending.take() {
            session.wants_pending = true;
            let verdict = server.shared.decide_login(&login, &session.address).await;
            session.authenticated = verdict == Some(Ok(()));
        }
        let is_known = apply_permissions(session, &users);
        // Last, because a worker that takes over meanwhile has to repeat the check.
        self.handoff.users = Some(users);
        is_known
    }

    fn answer_next(&mut self, server: &EarlyServer, at: usize) -> Next {
        let (session, replies) = (&mut self.handoff.session, &mut self.handoff.replies);
        let requests = &mut self.handoff.requests[at..];
        self.parser.limits.authenticated = session.authenticated;
        // Parsing unquotes an inline request in place, so keep the original for a retry.
        let line_end = requests
            .iter()
            .take(LINE_BYTES_MAX)
            .position(|byte| *byte == b'\n');
        let is_inline = requests.first().is_some_and(|byte| *byte != b'*');
        let line = line_end
            .filter(|_| is_inline)
            .map(|end| requests[..end].to_vec());
        let mut spans = Vec::new();
        let consumed = match self.parser.parse(requests, &mut spans) {
            Parsed::Command { consumed } => consumed,
            Parsed::Empty { consumed } => return Next::Continue(at + consumed),
            Parsed::Incomplete { .. } => return Next::Incomplete,
            Parsed::Error(error) => {
                error.write_reply(replies);
                return Next::Ends;
            }
        };
        let (args, mark) = (Args::new(requests, &spans), replies.len());
        match server.commands.run(session, args, replies) {
            Outcome::Answered if session.close_after_reply => return Next::Ends,
            Outcome::Answered => {
                self.client.update(session);
                let login = login_in(&args).filter(|_| replies.get(mark) != Some(&b'-'));
                if let Some((name, password)) = login {
                    self.handoff.login = Some(OwnedArgs::new([b"AUTH", name, password]));
                }
            }
            Outcome::Ends => {
                shut_down(&server.shared);
                return Next::Ends;
            }
            Outcome::LogsIn(args) => {
                restore_inline(requests, line);
                return Next::LogsIn(args);
            }
            Outcome::Later => match server.retry_at() {
                Some(until) => {
                    restore_inline(requests, line);
                    return Next::Waits(until);
                }
                None if server.holds(session, args) => {
                    restore_inline(requests, line);
                    return Next::Held;
                }
                None => (server.commands).give_up(session, args, &server.refusal(), replies),
            },
        }
        Next::Continue(at + consumed)
    }
}

/// Restores an inline request to how it was sent.
fn restore_inline(requests: &mut [u8], line: Option<Vec<u8>>) {
    if let Some(line) = line {
        requests[..line.len()].copy_from_slice(&line);
    }
}

/// The outcome of one request.
enum Next {
    /// The next request begins at this offset.
    Continue(usize),
    Incomplete,
    /// The request cannot run yet, and is retried at this time.
    Waits(Instant),
    /// The request runs when a worker has taken the client over.
    Held,
    /// The request is retried once this login has been checked.
    LogsIn(OwnedArgs),
    /// The connection is closed without running further requests.
    Ends,
}
