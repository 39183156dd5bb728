//! The state that all client connections of one thread share.

use std::cell::{Cell, LazyCell, RefCell};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfort_node::state::reply_memory::ReplyMemory;
use ringfort_node::Local;
use ringfort_node::{ConnKey, RequestReader, ThreadTurn};
use ringfort_settings::LiveView;

use super::batch_write::ThreadRing;
use super::coalescer::Coalescer;
use super::fast_path::Reads;
use super::input::SHARED_READ_BYTES;
use super::Handle;
use crate::arrival::ArrivalSender;

/// One I/O thread's connections. Dereferences to the thread's [`Local`].
pub struct ClientThread {
    local: Local,
    pub(super) live: RefCell<LiveView>,
    /// The worker's, as of the last time that this thread ran requests under its lock.
    pub(super) reader: RefCell<Arc<RequestReader>>,
    /// The queues of all threads of this worker.
    pub siblings: Vec<ArrivalSender>,
    /// The target thread, and how many connections are still to move there.
    pub to_move: Cell<(usize, usize)>,
    /// Indexed like the worker's slab of connections.
    pub(super) conns: RefCell<Vec<Option<Rc<Handle>>>>,
    pub coalescer: RefCell<Coalescer>,
    pub(super) reads: Reads,
    pub(super) ring: Cell<ThreadRing>,
    /// Writes staged without the worker's lock.
    pub(super) writes: RefCell<ThreadTurn>,
    /// Wakes the main thread for work that is done in slices.
    pub has_slices: tokio::sync::Notify,
    /// Whether each connection closes as soon as its requests are answered.
    pub(super) is_draining: Cell<bool>,
    /// When it last looked for stalled clients.
    pub(super) swept_at: Cell<Option<Instant>>,
    /// Connections read into this buffer, and keep only what they cannot run at once.
    pub(super) read_buffer: LazyCell<RefCell<Vec<u8>>>,
}

impl Deref for ClientThread {
    type Target = Local;

    #[inline]
    fn deref(&self) -> &Local {
        &self.local
    }
}

impl ClientThread {
    pub fn new(local: Local, siblings: Vec<ArrivalSender>) -> Rc<Self> {
        let seed = local.worker.lock().cx.rng.next_u64();
        let reader = local.worker.lock().cx.reader.clone();
        let stats = local.shared.stats.reading()[local.stats_index()].clone();
        Rc::new(Self {
            live: RefCell::new(LiveView::new(local.shared.settings.clone())),
            siblings,
            to_move: Cell::default(),
            conns: RefCell::default(),
            coalescer: RefCell::new(Coalescer::new(Instant::now())),
            reads: Reads::new(local.shared.clone(), stats, seed),
            ring: Cell::default(),
            writes: RefCell::new(ThreadTurn::new(&reader)),
            reader: RefCell::new(reader),
            has_slices: Default::default(),
            is_draining: Cell::new(false),
            swept_at: Cell::new(None),
            read_buffer: LazyCell::new(|| RefCell::new(vec![0; SHARED_READ_BYTES])),
            local,
        })
    }

    pub fn handle(&self, conn: ConnKey) -> Option<Rc<Handle>> {
        let conns = self.conns.borrow();
        let handle = conns.get(conn.place as usize)?.as_ref()?;
        (handle.conn == conn).then(|| handle.clone())
    }

    #[inline]
    pub(super) fn reply_memory(&self) -> &ReplyMemory {
        &self.shared.overhead.clients
    }

    pub fn connections(&self) -> usize {
        self.conns.borrow().iter().flatten().count()
    }

    /// Has every connection close once its requests are answered.
    pub fn drain(&self) {
        self.is_draining.set(true);
        (self.conns.borrow().iter().flatten()).for_each(|handle| handle.wake());
    }

    /// Ends the coalescer's turn, and sleeps for `coalesce-us` if it says so: a log entry for many
    /// commands costs hardly more than one for a few. Messages of other nodes must not wait, so a
    /// node with peers never sleeps.
    pub fn coalesce(&self) {
        if !self.coalescer.borrow_mut().end_turn() {
            return;
        }
        let worker = self.worker.lock();
        let (wait_us, has_peers) = (worker.cx.live.coalesce_us, worker.has_others());
        drop(worker);
        if wait_us > 0 && !has_peers {
            std::thread::sleep(Duration::from_micros(wait_us));
        }
    }
}
