//! Transfers snapshots between nodes. The worker decides which follower needs one and whether to
//! install one; this file streams the bytes, with file I/O on blocking threads.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use ringfort_cluster::timers;
use ringfort_cluster::GroupId;
use ringfort_node::os::allocator::begin_worker_memory;
use ringfort_node::os::background::{step_back, FAR};
use ringfort_node::os::tasks::spawn_local;
use ringfort_node::peer::{
    open_stream, DialTarget, LocalNode, SnapshotHandler, StreamError, StreamReceiver, WorkerLinks,
};
use ringfort_node::planted;
use ringfort_node::snapshot::catch_up::{
    check_offer, Header, Outgoing, SnapshotAnswer, SnapshotFiles, WantedSnapshot,
};
use ringfort_node::snapshot::move_pace::MovePace;
use ringfort_node::state::permits::SnapshotPermit;
use ringfort_node::Local;

/// Concurrent outgoing transfers per worker.
const SENDING_MAX: usize = 2;
/// The limit for those on which a quorum depends. They must not wait for slow moves.
const URGENT_SENDING_MAX: usize = 2 * SENDING_MAX;
const CHUNK_BYTES: usize = 512 << 10;
/// How often a sender checks whether its snapshot has been written, or has become urgent.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a receiver checks for memory to load a snapshot.
const MEMORY_POLL: Duration = Duration::from_millis(10);
/// A failure is reported to the replica after this delay, because it retries at once.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The transfers of one worker.
pub(crate) struct CatchUp {
    local: Local,
    home: Arc<LocalNode>,
    links: Rc<WorkerLinks>,
    /// The group and receiver of each outgoing transfer.
    sending: RefCell<Vec<Transfer>>,
    /// The number of the newest incoming transfer, by group.
    receiving: RefCell<HashMap<GroupId, u64>>,
    numbers: Cell<u64>,
}

impl CatchUp {
    pub fn new(local: Local, home: Arc<LocalNode>, links: Rc<WorkerLinks>) -> Rc<Self> {
        Rc::new(Self {
            local,
            home,
            links,
            sending: RefCell::default(),
            receiving: RefCell::default(),
            numbers: Cell::default(),
        })
    }
}

type Transfer = (GroupId, u128);

fn transfer_of(wanted: &WantedSnapshot) -> Transfer {
    (wanted.group, u128::from(wanted.request.to.get()))
}

/// Starts the transfers that followers need, up to the limit. Call it periodically.
pub(crate) fn send_wanted(state: &Rc<CatchUp>) {
    while let Some((wanted, permit)) = next_wanted(state) {
        state.sending.borrow_mut().push(transfer_of(&wanted));
        spawn_local(send(state.clone(), wanted, permit));
    }
}

fn next_wanted(state: &CatchUp) -> Option<(WantedSnapshot, SnapshotPermit)> {
    let local = &state.local;
    let sending = state.sending.borrow();
    if sending.len() >= URGENT_SENDING_MAX {
        return None;
    }
    let is_running = |wanted: &WantedSnapshot| sending.contains(&transfer_of(wanted));
    let worker = &mut *local.worker.lock();
    let only_urgent = sending.len() >= SENDING_MAX;
    (worker.snapshots).next_transfer(&mut worker.cx, only_urgent, is_running)
}

fn snapshot_files(local: &Local) -> SnapshotFiles {
    let worker = local.worker.lock();
    worker.snapshots.files(&worker.cx)
}

/// Sends one snapshot, and reports the result to the replica.
async fn send(state: Rc<CatchUp>, wanted: WantedSnapshot, permit: SnapshotPermit) {
    let local = &state.local;
    let began = Instant::now();
    let result = timeout(timers::SNAPSHOT_TRANSFER, transfer(&state, &wanted))
        .await
        .unwrap_or_else(|_| Err("the transfer timed out".into()));
    let (held, to) = (wanted.group, wanted.to);
    let group = {
        let cx = &local.worker.lock().cx;
        cx.groups[cx.place(held)].replica.group().name()
    };
    match &result {
        Ok(bytes) => tracing::info!(
            %group, node = %to, bytes, took = ?began.elapsed(), "snapshot sent"
        ),
        Err(reason) => {
            tracing::warn!(%group, node = %to, error = reason, "snapshot transfer failed; will retry");
        }
    }
    let is_over = {
        let mut sending = state.sending.borrow_mut();
        sending.retain(|other| *other != transfer_of(&wanted));
        !sending.iter().any(|(other, _)| *other == held)
    };
    if is_over {
        let files = snapshot_files(local);
        let _ = spawn_blocking(move || files.clear_sent(held)).await;
    }
    drop(permit);
    if result.is_err() && planted!(FailedTransferNotReported) {
        return;
    }
    send_wanted(&state);
    if result.is_err() {
        sleep(RETRY_PAUSE).await;
    }
    let ok = result.is_ok();
    wanted.report(&mut local.worker.lock().cx, ok);
    local.want_turn();
}

/// Returns the number of bytes sent.
async fn transfer(state: &CatchUp, wanted: &WantedSnapshot) -> Result<u64, String> {
    let local = &state.local;
    let header = wanted.header(&local.worker.lock().cx);
    let header = header.ok_or("this node no longer leads the group")?;

    let address = state.links.address(wanted.to);
    let address = address.ok_or("the node's address is unknown")?;
    let file = find(local, wanted).await?;
    let header = Header {
        bytes: file.bytes(),
        index: file.meta().index,
        index_term: file.meta().term,
        ..header
    };
    let worker = match planted!(SnapshotToWrongWorker) {
        true => wanted.group.tag(),
        false => wanted.worker(&local.worker.lock().cx),
    };
    let target = DialTarget {
        address: &address,
        node: wanted.to,
        worker,
    };
    let opened = open_stream(&state.home, target, &header.encode()).await;
    let mut stream = opened.map_err(|error| error.to_string())?;
    let pace = Pace::new(file.bytes());
    let mut offset = 0;
    while offset < file.bytes() {
        let (from, bytes) = (file.clone(), pace.chunk_bytes(local));
        let chunk = blocking(move || from.read(offset, bytes)).await?;
        let chunk = chunk.map_err(|error| error.to_string())?;
        match stream.send(&chunk).await {
            Ok(()) => {}
            Err(StreamError::AnsweredEarly) => break,
            Err(error) => return Err(error.to_string()),
        }
        offset += chunk.len() as u64;
        pace.keep(local, wanted, offset, chunk.len() as u64).await?;
    }
    let answer = stream.finish(timers::SNAPSHOT_TRANSFER).await;
    let answer = answer.map_err(|error| error.to_string())?;
    match SnapshotAnswer::decode(&answer).map_err(|error| error.to_string())? {
        SnapshotAnswer::TakenIn | SnapshotAnswer::NotNeeded => Ok(offset),
        SnapshotAnswer::Refused(reason) => Err(format!("refused: {reason}")),
    }
}

/// Opens the group's newest snapshot, and has one written if none is recent enough.
async fn find(local: &Local, wanted: &WantedSnapshot) -> Result<Outgoing, String> {
    let (group, to) = (wanted.group, wanted.request.to);
    let at_least = wanted.at_least;
    let mut is_logged = false;
    loop {
        let files = snapshot_files(local);
        match blocking(move || files.newest(group, at_least, to)).await? {
            Ok(Some(file)) => return Ok(file),
            Ok(None) => {}
            // A new snapshot will replace it.
            Err(error) if !is_logged => {
                tracing::error!(shard = group.0, %error, "cannot open the snapshot to send; writing a new one");
                is_logged = true;
            }
            Err(_) => {}
        }
        {
            let worker = &mut *local.worker.lock();
            wanted.check_useful(&worker.cx)?;
            let place = worker.cx.place(group);
            worker.snapshots.queue_unless_failing(&worker.cx, place);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Limits a transfer to its own rate and to the node's, to leave network and disk bandwidth for
/// clients.
struct Pace {
    began: Instant,
    /// Its guaranteed rate in bytes per second.
    least: u64,
}

impl Pace {
    fn new(file_bytes: u64) -> Self {
        Self {
            began: Instant::now(),
            least: MovePace::least(file_bytes),
        }
    }

    /// About what may be sent in a second. The pause after more could exceed the receiver's timeout,
    /// and would not get shorter when the rate recovers.
    fn chunk_bytes(&self, local: &Local) -> usize {
        match local.shared.settings.live().move_bytes_per_sec {
            0 => CHUNK_BYTES,
            limit => {
                let rate = (limit as f64 * local.shared.move_pace.share()) as u64;
                rate.max(self.least).min(CHUNK_BYTES as u64) as usize
            }
        }
    }

    /// Waits until more may be sent. `all` bytes have been sent, the last `bytes` of them just now.
    ///
    /// Moves slow down when writes are slow, unless the writes are waiting for this very transfer.
    /// It then has the full rate to itself. Charged at the reduced rate, its bytes would pause the
    /// other transfers until their receivers time out.
    ///
    /// Fails as soon as the transfer has become useless.
    async fn keep(
        &self,
        local: &Local,
        wanted: &WantedSnapshot,
        all: u64,
        bytes: u64,
    ) -> Result<(), &'static str> {
        let is_awaited = || {
            let cx = &local.worker.lock().cx;
            let replica = &cx.groups[cx.place(wanted.group)].replica;
            replica.write_delay_us(usize::MAX) > 0 || wanted.is_urgent(cx)
        };
        let (own, limit) = {
            let live = local.shared.settings.live();
            (live.snapshot_send_bytes_per_sec, live.move_bytes_per_sec)
        };
        let (now, charged_at) = (Instant::now(), if is_awaited() { u64::MAX } else { limit });
        let granted_at = now + local.shared.move_pace.sent(bytes, charged_at, now);
        loop {
            wanted.check_useful(&local.worker.lock().cx)?;
            let wait = match (is_awaited(), limit) {
                (true, 0) => Duration::ZERO,
                (true, limit) => self.until(all, limit.max(self.least)),
                (false, _) => (granted_at.saturating_duration_since(Instant::now()))
                    .min(self.until(all, self.least)),
            };
            let wait = wait.max(self.until(all, own));
            if wait.is_zero() {
                return Ok(());
            }
            sleep(wait.min(POLL_INTERVAL)).await;
        }
    }

    /// The remaining time until `bytes` may have been sent at `rate` bytes per second.
    fn until(&self, bytes: u64, rate: u64) -> Duration {
        let due = Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
        due.saturating_sub(self.began.elapsed())
    }
}

/// Receives the snapshots that other nodes send to this worker.
pub(crate) fn snapshot_handler(state: &Rc<CatchUp>) -> SnapshotHandler {
    // Weak, because the worker owns the handler through its links.
    let state = Rc::downgrade(state);
    Rc::new(move |stream| {
        if let Some(state) = state.upgrade() {
            spawn_local(receive(state, stream));
        }
    })
}

async fn receive(state: Rc<CatchUp>, mut stream: StreamReceiver) {
    let node = stream.from.node;
    let taken = timeout(timers::SNAPSHOT_TRANSFER, take(&state, &mut stream)).await;
    let answer = match taken {
        Ok(Ok(answer)) => answer,
        Ok(Err(reason)) => SnapshotAnswer::refused(reason),
        Err(_) => SnapshotAnswer::refused("the transfer timed out"),
    };
    if let SnapshotAnswer::Refused(reason) = &answer {
        tracing::warn!(%node, reason, "rejected an incoming snapshot");
    }
    if let Err(error) = stream.answer(&answer.encode()).await {
        tracing::info!(%node, %error, "cannot send the result of a snapshot transfer");
    }
}

/// Registers a group's newest incoming transfer until it is dropped.
struct Receiving {
    state: Rc<CatchUp>,
    group: GroupId,
    number: u64,
}

impl Receiving {
    fn begin(state: &Rc<CatchUp>, group: GroupId) -> Self {
        let number = state.numbers.get() + 1;
        state.numbers.set(number);
        state.receiving.borrow_mut().insert(group, number);
        Self {
            state: state.clone(),
            group,
            number,
        }
    }

    /// A newer transfer supersedes this one.
    fn check_newest(&self) -> Result<(), String> {
        let newest = self.state.receiving.borrow();
        match newest.get(&self.group) == Some(&self.number) {
            true => Ok(()),
            false => Err("superseded by another transfer of this group".into()),
        }
    }
}

impl Drop for Receiving {
    fn drop(&mut self) {
        if self.check_newest().is_ok() {
            let receiving = &self.state.receiving;
            receiving.borrow_mut().remove(&self.group);
        }
    }
}

/// Receives one snapshot. An error is the reason for a refusal.
async fn take(state: &Rc<CatchUp>, stream: &mut StreamReceiver) -> Result<SnapshotAnswer, String> {
    let local = &state.local;
    let node = stream.from.node;
    let header = Header::decode(&stream.header).map_err(|error| error.to_string())?;
    let judge = || check_offer(&local.worker.lock().cx, node, &header);
    let group = match judge() {
        Ok(group) => group,
        Err(answer) => return Ok(answer),
    };
    let receiving = Receiving::begin(state, group);
    let files = snapshot_files(local);
    let (number, announced, place) = (receiving.number, header.clone(), files.clone());
    let mut file = blocking(move || place.begin(group, &announced, number)).await??;
    loop {
        let chunk = stream.next_chunk().await;
        receiving.check_newest()?;
        let Some(chunk) = chunk.map_err(|error| error.to_string())? else {
            break;
        };
        file = blocking(move || file.append(&chunk).map(|()| file)).await??;
    }
    // The replica's state may have changed during the transfer.
    if let Err(answer) = judge() {
        return Ok(answer);
    }
    let _permit = room_to_load(local, header.bytes).await;
    let worker = local.worker.lock().cx.number;
    let load = move || {
        begin_worker_memory(worker);
        file.check_and_place()
    };
    let loaded = in_background(load).await??;
    let has =
        ringfort_node::raft::install::offer(&mut *local.worker.lock(), group, &header, loaded);
    local.want_turn();
    clear(files, group, &header, has).await?;
    match has {
        true => Ok(SnapshotAnswer::TakenIn),
        false => Err("the replica declined the snapshot".into()),
    }
}

/// Waits for room in the memory budget: a snapshot is loaded while the data that it replaces still
/// exists.
async fn room_to_load(local: &Local, bytes: u64) -> SnapshotPermit {
    loop {
        let maxmemory_bytes = local.shared.settings.live().maxmemory_bytes;
        if let Some(permit) = local.shared.overhead.admit_loading(bytes, maxmemory_bytes) {
            return permit;
        }
        sleep(MEMORY_POLL).await;
    }
}

/// Removes the snapshot that is now redundant: the older ones, or the rejected one.
async fn clear(
    files: SnapshotFiles,
    group: GroupId,
    header: &Header,
    has: bool,
) -> Result<(), String> {
    let index = header.index;
    blocking(move || match has && !planted!(ReceivedSnapshotRemoved) {
        true => files.clear_below(group, index),
        false => files.remove(group, index),
    })
    .await
}

/// Runs file I/O on a blocking thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work)
        .await
        .map_err(|_| "the snapshot file task failed".into())
}

/// Like [`blocking`], for work that takes seconds: it runs at low priority.
async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let (sender, done) = oneshot::channel();
    let thread = std::thread::Builder::new().name("ringfort-move".into());
    let begun = thread.spawn(move || {
        step_back(FAR);
        let _ = sender.send(work());
    });
    begun.map_err(|error| format!("cannot spawn a thread: {error}"))?;
    done.await
        .map_err(|_| "the snapshot file task failed".into())
}

#[cfg(test)]
mod tests;
