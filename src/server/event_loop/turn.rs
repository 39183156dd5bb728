//! A thread's event loop: ends turns, sends replies, takes over connections, and runs timers.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::timers;
use ringfort_cluster::NodeId;
use ringfort_control_plane::service::MetaService;
use ringfort_node::multikey::{key_walks, many_keys};
use ringfort_node::os::tasks::{abort_all, next_period, sleep_period, spawn_local};
use ringfort_node::peer::{ControlHandler, LocalNode};
use ringfort_node::Local;
use ringfort_node::{ConnKey, PendingIo};
use tokio::sync::{mpsc, Notify};

use super::balance;
use crate::arrival::Arrival;
use crate::connection::{self, write_together, ClientThread, ReadyReplies};
use crate::deferred::outlines;
use crate::peer::catch_up;
use crate::peer::links::{self, WorkerPeers};

/// How long writes wait for the previous Raft round if nothing else triggers a turn.
const ROUND_WAIT: Duration = Duration::from_millis(1);
/// How often idle timeouts and output limits are checked.
const LIMITS_EVERY: Duration = Duration::from_millis(250);
/// The pause between slices of background work (snapshots, eviction, KEYS, expiry), so that turns
/// come first. It grows with the pacing of moves while writes are slow.
const SLICE_PAUSE: Duration = Duration::from_micros(500);

/// How often a draining thread checks whether its clients are gone.
const DRAIN_POLL: Duration = Duration::from_millis(2);

/// What a worker needs to connect to other nodes.
#[derive(Clone)]
pub struct PeerSetup {
    pub home: Arc<LocalNode>,
    /// The nodes known at start-up, and their addresses.
    pub peers: Vec<(NodeId, String)>,
    /// Serves their control requests.
    pub meta_service: Option<MetaService>,
}

/// What a thread receives from outside.
pub(crate) struct ThreadInbox {
    pub arrivals: mpsc::Receiver<Arrival>,
    pub signals: Arc<StopSignals>,
    /// Whether the thread keeps its clients at any load (`threads-min`).
    pub is_permanent: bool,
}

/// The steps of a thread's shutdown.
#[derive(Default)]
pub(crate) struct StopSignals {
    /// To the thread: close each connection once it is answered.
    pub drain: Notify,
    /// From the thread: no connection is left.
    pub drained: Notify,
    pub stop: Notify,
}

/// Runs a worker's main thread until it is told to stop.
pub async fn serve(local: Rc<ClientThread>, setup: Option<PeerSetup>, inbox: ThreadInbox) {
    let peers = setup.map(|setup| {
        let silent: ControlHandler = Rc::new(|_, _| Box::pin(async { Vec::new() }));
        let service = setup.meta_service.as_ref();
        let control = service.map_or(silent, MetaService::handler);
        let peers = links::start(Local::clone(&local), &setup.home, &setup.peers, control);
        if let Some(service) = service {
            service.start(&local, &peers.links);
        }
        peers
    });
    let clock = spawn_local(clock(local.clone(), peers.clone()));
    let defrag = spawn_local(defragment(local.clone()));
    serve_arrivals(&local, peers.as_deref(), inbox).await;
    abort_all([clock, defrag]).await;
}

/// Runs a further thread of a worker until it is told to stop.
pub async fn serve_clients(local: &Rc<ClientThread>, inbox: ThreadInbox) {
    let limits = (local.thread > 0).then(|| spawn_local(enforce_limits(local.clone())));
    serve_arrivals(local, None, inbox).await;
    abort_all(limits).await;
}

async fn serve_arrivals(
    local: &Rc<ClientThread>,
    peers: Option<&WorkerPeers>,
    mut inbox: ThreadInbox,
) {
    connection::answer_during_scripts(local);
    let mut tasks = vec![
        spawn_local(turns(local.clone())),
        spawn_local(connection::send_reads(local.clone())),
    ];
    if local.siblings.len() > 1 {
        tasks.push(spawn_local(balance::watch(
            local.clone(),
            inbox.is_permanent,
        )));
    }
    loop {
        let arrival = tokio::select! {
            biased;
            () = inbox.signals.stop.notified() => break,
            () = inbox.signals.drain.notified() => {
                tasks.push(spawn_local(drain(local.clone(), inbox.signals.clone())));
                continue;
            }
            Some(arrival) = inbox.arrivals.recv() => arrival,
        };
        match (arrival, peers) {
            (Arrival::Client(client), _) => connection::take_over(local, client),
            (Arrival::Moved(moved), _) => connection::take_moved(local, *moved),
            (Arrival::Node(accepted), Some(peers)) => peers.take_over(*accepted),
            (Arrival::Node(_), None) => {}
        }
    }
    abort_all(tasks).await;
}

async fn drain(local: Rc<ClientThread>, signals: Arc<StopSignals>) {
    local.drain();
    while local.connections() > 0 || local.shared.held_reads.are_in_use() {
        tokio::time::sleep(DRAIN_POLL).await;
    }
    signals.drained.notify_one();
}

/// Ends a turn on request. The task is woken after the connections that are ready at the same time,
/// so one turn holds the commands of all of them.
async fn turns(local: Rc<ClientThread>) {
    let wake = local.worker.wake(local.thread);
    let mut pending_io = PendingIo::default();
    let mut some_wait = false;
    // Reuse one timer: resetting it is almost free, while a new one costs a system call.
    let mut due = std::pin::pin!(tokio::time::sleep(ROUND_WAIT));
    loop {
        if some_wait {
            due.as_mut().reset(tokio::time::Instant::now() + ROUND_WAIT);
            tokio::select! {
                biased;
                () = wake.notified() => {}
                () = &mut due => {}
            }
        } else {
            wake.notified().await;
        }
        drain_wakeups(wake);
        some_wait = end_turn(&local, &mut pending_io);
        // If one turn triggers the next, as transaction steps do, read connections in between.
        if local.worker.lock().wants_turn() {
            tokio::task::yield_now().await;
        }
        local.coalesce();
    }
}

/// Consumes the wake-ups since the first one: this turn covers them too.
fn drain_wakeups(wake: &Notify) {
    std::pin::pin!(wake.notified()).enable();
}

/// Returns whether writes are waiting for the previous Raft round.
pub(crate) fn end_turn(local: &ClientThread, pending_io: &mut PendingIo) -> bool {
    let (some_wait, is_more, has_slices) = {
        let mut worker = local.worker.lock();
        match local.thread {
            // The main thread receives the messages of other workers and nodes.
            0 if !local.shared.inboxes[local.number].is_empty() => worker.receive(),
            0 => {}
            _ => worker.cx.io.configure_thread(),
        }
        connection::submit_writes(local, &mut worker);
        many_keys::send_next_batch(&mut *worker);
        let some_wait = worker.flush_in_rounds();
        for (thread, theirs) in worker.cx.io.pending_io.iter_mut().enumerate() {
            match thread == local.thread {
                true => std::mem::swap(pending_io, theirs),
                false if theirs.is_empty() => {}
                false => local.worker.wake(thread).notify_one(),
            }
        }
        if worker.waits_for_own_thread() {
            local.worker.wake(0).notify_one();
        }
        let has_slices = !worker.cx.io.queues.key_walks.is_empty();
        (some_wait, worker.wants_turn(), has_slices)
    };
    match local.thread {
        _ if !has_slices => {}
        0 => local.has_slices.notify_one(),
        // The main thread does that work, and finds it when it ends a turn.
        _ => local.worker.wake(0).notify_one(),
    }
    if is_more {
        local.want_turn();
    }
    send_replies(local, &mut pending_io.touched);
    for (waiter, outline) in pending_io.outlines.drain(..) {
        spawn_local(outlines::deliver(Local::clone(local), waiter, outline));
    }
    for conn in pending_io.hung_up.drain(..) {
        if let Some(handle) = local.handle(conn) {
            handle.close();
        }
    }
    some_wait
}

/// Sends the turn's replies. The worker is unlocked during the batched write.
fn send_replies(local: &ClientThread, touched: &mut Vec<ConnKey>) {
    let mut sending: Vec<ReadyReplies> = Vec::with_capacity(touched.len());
    {
        let mut worker = local.worker.lock();
        for conn in touched.drain(..) {
            let Some(handle) = local.handle(conn) else {
                continue;
            };
            worker.cx.io.seen(conn);
            local.coalescer.borrow_mut().answer(&handle.last_answer);
            match handle.take_replies(&mut worker) {
                Some(replies) => sending.push(ReadyReplies::new(handle, replies)),
                None => handle.send(&mut worker),
            }
        }
    }
    if sending.is_empty() {
        return;
    }
    write_together(local, &sending);
    let mut worker = local.worker.lock();
    for one in sending {
        let sent = one.sent();
        one.handle.replies_sent(&mut worker, one.replies, sent);
    }
}

async fn clock(local: Rc<ClientThread>, peers: Option<Rc<WorkerPeers>>) {
    let mut due = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
    let mut has_more = false;
    loop {
        let is_due = if has_more {
            let pause = SLICE_PAUSE.div_f64(local.shared.move_pace.share());
            tokio::select! {
                () = &mut due => true,
                () = tokio::time::sleep(pause) => false,
            }
        } else {
            tokio::select! {
                () = &mut due => true,
                () = local.has_slices.notified() => false,
            }
        };
        if is_due {
            // A pause is not made up for with a burst of cycles.
            due.as_mut().reset(next_period(timers::CYCLE));
            run_cycle(&local, peers.as_deref());
        }
        let mut worker = local.worker.lock();
        has_more = worker.background_step() | worker.expire_step();
        has_more |= key_walks::step(&mut *worker);
        let has_pending_io = worker
            .cx
            .io
            .pending_io
            .iter()
            .any(|theirs| !theirs.is_empty());
        if has_pending_io || worker.cx.flush_wanted {
            local.want_turn();
        }
    }
}

/// Paced by memory pressure: unlike other background work, it must not yield to a flood of writes.
async fn defragment(local: Rc<ClientThread>) {
    loop {
        let pause = local.worker.lock().defrag_step();
        sleep_period(pause).await;
    }
}

/// Enforces client limits on a further thread. The main thread does that in `run_cycle`.
async fn enforce_limits(local: Rc<ClientThread>) {
    loop {
        sleep_period(LIMITS_EVERY).await;
        if local.connections() > 0 {
            connection::close_over_limit(&local);
            connection::close_stalled(&local);
            connection::close_idle(&local);
        }
    }
}

fn run_cycle(local: &ClientThread, peers: Option<&WorkerPeers>) {
    local.worker.lock().cycle();
    local.want_turn();
    if let Some(peers) = peers {
        catch_up::send_wanted(&peers.catch_up);
    }
    connection::close_over_limit(local);
    connection::close_stalled(local);
    connection::close_idle(local);
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    /// Regression: concurrent requests caused an empty extra turn, two in five turns under load.
    #[test]
    fn only_wakeups_after_the_drain_cause_another_turn() {
        let wake = Notify::new();
        let is_asked = || pin!(wake.notified()).enable();
        let mut waits = pin!(wake.notified());
        assert!(!waits.as_mut().enable());
        wake.notify_one();
        wake.notify_one();
        assert!(waits.enable());
        drain_wakeups(&wake);
        assert!(!is_asked());
        drain_wakeups(&wake);
        wake.notify_one();
        assert!(is_asked());
    }
}
