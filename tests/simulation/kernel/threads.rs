//! Runs one thread at a time. A node's thread that blocks hands control to the simulator's, which
//! resumes it at the time of its earliest [`Wakeup`].

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::{Acquire, Release};

use ringfort_cluster::sim::Micros;

use super::calls::real_futex;
use super::{with, Exit, Kernel, Output, Pid};

/// The delay between the wake-up of a thread and its start. What arrives meanwhile shares its turn.
const LATENCY_US_MAX: Micros = 80;
/// One wake-up in this many finds the CPU busy for longer.
const WAKEUPS_PER_DELAY: u64 = 100;
const DELAY_US_MAX: Micros = 2_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ThreadId(usize);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// Not part of the simulation: its calls go to the real libc.
    Outside,
    Simulator,
    Node(ThreadId),
}

thread_local! {
    static ROLE: Cell<Role> = const { Cell::new(Role::Outside) };
}

static SIMULATOR: Baton = Baton(AtomicU32::new(0));

/// The permission for one thread to run.
struct Baton(AtomicU32);

impl Baton {
    fn give(&self) {
        self.0.store(1, Release);
        real_futex(&self.0, libc::FUTEX_WAKE, 1);
    }

    fn take(&self) {
        while self.0.swap(0, Acquire) == 0 {
            real_futex(&self.0, libc::FUTEX_WAIT, 0);
        }
    }
}

/// Ends one wait of a thread. It is void once another one has.
#[derive(Clone, Copy)]
pub struct Wakeup {
    pub pid: Pid,
    pub is_worker: bool,
    thread: ThreadId,
    wait: u64,
}

#[derive(Default)]
pub(super) struct Threads {
    all: Vec<Thread>,
    /// By the address of the futex word.
    waiters: BTreeMap<usize, VecDeque<ThreadId>>,
}

struct Thread {
    pid: Pid,
    baton: &'static Baton,
    handle: Option<libc::pthread_t>,
    /// The number of its current wait.
    wait: u64,
    is_worker: bool,
    has_returned: bool,
    joiner: Option<ThreadId>,
}

/// A thread that the kernel knows, and that has not run yet.
pub(super) struct NewThread(pub ThreadId, &'static Baton);

impl NewThread {
    /// The body of the real thread. That never exits: the destructors of its thread-locals would
    /// run concurrently with the next thread.
    pub fn run(self, body: impl FnOnce()) -> ! {
        self.1.take();
        ROLE.set(Role::Node(self.0));
        with(|kernel| kernel.processes[kernel.pid().0].machine.clone()).run(body);
        with(|kernel| {
            let thread = &mut kernel.threads.all[self.0 .0];
            thread.has_returned = true;
            if let Some(joiner) = thread.joiner {
                kernel.wake(joiner);
            }
        });
        block_forever()
    }
}

pub(super) fn become_simulator() {
    ROLE.set(Role::Simulator);
}

/// Gives this thread the real libc back, to report the end of the run. No other runs again.
pub fn leave() {
    ROLE.set(Role::Outside);
}

pub(super) fn is_simulated() -> bool {
    ROLE.get() != Role::Outside
}

pub fn is_node_thread() -> bool {
    matches!(ROLE.get(), Role::Node(_))
}

pub(super) fn current() -> ThreadId {
    match ROLE.get() {
        Role::Node(thread) => thread,
        _ => panic!("the simulator must not wait for a node, which cannot run meanwhile"),
    }
}

/// Starts the main thread of a process.
pub fn spawn(pid: Pid, main: impl FnOnce() -> Exit + Send + 'static) {
    with(|kernel| kernel.switch_to(pid));
    let thread = std::thread::Builder::new().stack_size(ringfort::node::STACK_BYTES);
    thread.spawn(|| exit(main())).expect("a thread");
}

/// Runs a thread until it blocks again. The wake-up must be [due](Kernel::is_due).
pub fn resume(wakeup: Wakeup) {
    let baton = with(|kernel| {
        kernel.switch_to(wakeup.pid);
        let thread = &mut kernel.threads.all[wakeup.thread.0];
        thread.wait += 1;
        thread.baton
    });
    baton.give();
    SIMULATOR.take();
}

/// Waits for [`Kernel::wake`], or at most for this long by the clock of the process.
pub(super) fn block(timeout_us: Option<u64>) {
    let thread = current();
    let baton = with(|kernel| {
        if let Some(timeout_us) = timeout_us {
            kernel.wake_at(kernel.after(timeout_us), thread);
        }
        kernel.threads.all[thread.0].baton
    });
    SIMULATOR.give();
    baton.take();
}

fn block_forever() -> ! {
    loop {
        block(None);
    }
}

pub fn sleep(micros: u64) {
    block(Some(micros));
}

/// Ends the process of this thread.
pub fn exit(exit: Exit) -> ! {
    with(|kernel| kernel.output.push(Output::Exited(kernel.pid(), exit)));
    block_forever()
}

pub(super) fn join(handle: libc::pthread_t) {
    let has_returned = with(|kernel| {
        let mut threads = kernel.threads.all.iter_mut();
        let thread = threads.find(|it| it.handle == Some(handle));
        let thread = thread.expect("a simulated thread");
        thread.joiner = Some(current());
        thread.has_returned
    });
    if !has_returned {
        block(None);
    }
}

/// False if it has timed out.
pub(super) fn futex_wait(word: usize, timeout_us: Option<u64>) -> bool {
    let thread = current();
    with(|kernel| (kernel.threads.waiters.entry(word).or_default()).push_back(thread));
    block(timeout_us);
    with(|kernel| {
        let waiters = kernel.threads.waiters.entry(word).or_default();
        let place = waiters.iter().position(|it| *it == thread);
        place.map(|at| waiters.remove(at)).is_none()
    })
}

impl Kernel {
    /// Whether the thread is still in the wait for which the wake-up was made.
    pub fn is_due(&self, wakeup: Wakeup) -> bool {
        self.processes[wakeup.pid.0].is_alive
            && self.threads.all[wakeup.thread.0].wait == wakeup.wait
    }

    /// Marks the running thread as a worker's, which can hang while the others go on.
    pub fn mark_worker(&mut self) {
        self.threads.all[current().0].is_worker = true;
    }

    pub(super) fn new_thread(&mut self) -> NewThread {
        let id = ThreadId(self.threads.all.len());
        let baton = Box::leak(Box::new(Baton(AtomicU32::new(0))));
        self.threads.all.push(Thread {
            pid: self.pid(),
            baton,
            handle: None,
            wait: 0,
            is_worker: false,
            has_returned: false,
            joiner: None,
        });
        NewThread(id, baton)
    }

    pub(super) fn start_thread(&mut self, thread: ThreadId, handle: libc::pthread_t) {
        self.threads.all[thread.0].handle = Some(handle);
        self.wake(thread);
    }

    /// Returns how many threads were woken.
    pub(super) fn futex_wake(&mut self, word: usize, count: usize) -> usize {
        let mut woken = 0;
        while woken < count {
            let waiters = self.threads.waiters.get_mut(&word);
            let Some(thread) = waiters.and_then(VecDeque::pop_front) else {
                break;
            };
            woken += usize::from(self.processes[self.threads.all[thread.0].pid.0].is_alive);
            self.wake(thread);
        }
        woken
    }

    pub(super) fn wake(&mut self, thread: ThreadId) {
        let longest = match self.rng.one_in(WAKEUPS_PER_DELAY) {
            true => DELAY_US_MAX,
            false => LATENCY_US_MAX,
        };
        let at = self.now() + self.rng.between(1, longest);
        self.wake_at(at, thread);
    }

    fn wake_at(&mut self, at: Micros, thread: ThreadId) {
        let Thread {
            pid,
            wait,
            is_worker,
            ..
        } = self.threads.all[thread.0];
        self.output.push(Output::Wake(
            at,
            Wakeup {
                pid,
                is_worker,
                thread,
                wait,
            },
        ));
    }
}
