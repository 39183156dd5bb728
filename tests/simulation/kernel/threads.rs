//! Runs one thread at a time. A node's thread that blocks hands control to the simulator's, which
//! resumes it at the time of its earliest [`Wakeup`].

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

use ringfort_cluster::sim::Micros;

use super::fibers::{self, Fiber};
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
    /// `None` while it runs.
    fiber: Option<&'static mut Fiber>,
    handle: libc::pthread_t,
    /// The number of its current wait.
    wait: u64,
    is_worker: bool,
    has_returned: bool,
    joiner: Option<ThreadId>,
}

/// Starts a thread in the current process, and returns its handle.
pub(super) fn create(stack_bytes: usize, body: impl FnOnce() + 'static) -> libc::pthread_t {
    let id = ThreadId(with(|kernel| kernel.threads.all.len()));
    let (fiber, handle) = Fiber::new(stack_bytes, move || run(id, body));
    with(|kernel| {
        kernel.threads.all.push(Thread {
            pid: kernel.pid(),
            fiber: Some(Box::leak(Box::new(fiber))),
            handle,
            wait: 0,
            is_worker: false,
            has_returned: false,
            joiner: None,
        });
        kernel.wake(id);
    });
    handle
}

fn run(id: ThreadId, body: impl FnOnce()) -> ! {
    ROLE.set(Role::Node(id));
    with(|kernel| kernel.processes[kernel.pid().0].machine.clone()).run(body);
    with(|kernel| {
        let thread = &mut kernel.threads.all[id.0];
        thread.has_returned = true;
        if let Some(joiner) = thread.joiner {
            kernel.wake(joiner);
        }
    });
    block_forever()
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
    let fiber = with(|kernel| {
        kernel.switch_to(wakeup.pid);
        let thread = &mut kernel.threads.all[wakeup.thread.0];
        thread.wait += 1;
        thread.fiber.take().expect("it is not running")
    });
    fiber.resume();
    with(|kernel| kernel.threads.all[wakeup.thread.0].fiber = Some(fiber));
}

/// Waits for [`Kernel::wake`], or at most for this long by the clock of the process.
pub(super) fn block(timeout_us: Option<u64>) {
    let thread = current();
    if let Some(timeout_us) = timeout_us {
        with(|kernel| kernel.wake_at(kernel.after(timeout_us), thread));
    }
    fibers::suspend();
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
        let thread = threads.find(|it| it.handle == handle);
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
