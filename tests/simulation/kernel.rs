//! The operating system of the simulated nodes: threads, clocks, sockets and epoll. Knows nothing of
//! networks or faults; the simulator acts on its [`Output`].
//!
//! A node runs its production code, with tokio and its threads. `calls.rs` replaces the libc
//! functions through which that code waits or communicates. Only one thread runs at a time, until it
//! blocks, and the simulator chooses the next one. A seed therefore decides the whole run.

mod calls;
mod fibers;
mod files;
mod names;
mod sockets;
mod threads;

use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::OnceLock;

use ringfort::node::os::simulated::Machine;
use ringfort_cluster::sim::{Clock, Micros, SimRng};

pub use names::NameService;
pub use sockets::{Segment, SocketId, WriteLimit};
pub use threads::{exit, leave, resume, sleep, spawn, Wakeup};

/// The monotonic clocks start within a second after this.
const UPTIME_US: u64 = 1_000_000_000;

/// An `errno`.
type Errno = i32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pid(usize);

/// How a process has ended by itself.
#[derive(Debug)]
pub enum Exit {
    Stopped,
    /// With the message to the operator.
    Failed(String),
    /// The same, if the cluster does not want the node.
    Rejected(String),
    Aborted,
    /// The simulated disk has ended it inside a call.
    StoppedByDisk,
}

/// What the simulator has to do next.
pub enum Output {
    /// Call [`resume`] at this time or later.
    Wake(Micros, Wakeup),
    /// Carry a segment to the other end of this socket.
    Send(Micros, SocketId, Segment),
    /// Call [`Kernel::kill`].
    Exited(Pid, Exit),
}

impl Output {
    fn is_data(&self) -> bool {
        matches!(self, Self::Send(_, _, Segment::Data(_)))
    }
}

#[derive(Clone, Copy, Debug)]
pub struct KernelSettings {
    /// The CPU time that each `Instant::now` stands for, so that time-sliced work is interrupted.
    pub reading_us: Micros,
    /// The bytes that a socket accepts before its peer reads.
    pub window_bytes: usize,
}

pub struct Kernel {
    settings: KernelSettings,
    rng: SimRng,
    /// The time of the simulator's current event.
    now: Micros,
    processes: Vec<Process>,
    /// The process that runs, or that the simulator inspects.
    current: Option<Pid>,
    threads: threads::Threads,
    files: files::Files,
    sockets: sockets::Sockets,
    pub name_service: NameService,
    output: Vec<Output>,
}

struct Process {
    address: Ipv4Addr,
    machine: Rc<Machine>,
    clock: Clock,
    uptime_us: u64,
    /// True time. It runs ahead of the simulator's by the CPU time of the current step.
    now: Micros,
    is_alive: bool,
}

struct Global(RefCell<Kernel>);

// SAFETY: `with` admits only the simulator and the nodes' threads, which all run on one real thread.
unsafe impl Sync for Global {}
// SAFETY: as above.
unsafe impl Send for Global {}

static KERNEL: OnceLock<Global> = OnceLock::new();

/// Makes this thread the simulator's. It must not have made a `HashMap`, whose keys are drawn once
/// per thread. A process can boot only once.
pub fn boot(seed: u64, settings: KernelSettings) {
    let kernel = Kernel {
        settings,
        rng: SimRng::new(seed ^ 0x05),
        now: 0,
        name_service: NameService::Works,
        processes: Vec::new(),
        current: None,
        threads: Default::default(),
        files: Default::default(),
        sockets: Default::default(),
        output: Vec::new(),
    };
    let is_first = KERNEL.set(Global(RefCell::new(kernel))).is_ok();
    assert!(is_first, "each run needs its own process");
    threads::become_simulator();
}

/// `act` must not block.
pub fn with<T>(act: impl FnOnce(&mut Kernel) -> T) -> T {
    assert!(threads::is_simulated(), "not a thread of the simulation");
    act(&mut KERNEL.get().expect("it has booted").0.borrow_mut())
}

impl Kernel {
    pub fn advance_to(&mut self, now: Micros) {
        (self.now, self.current) = (now, None);
    }

    pub fn take_output(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.output)
    }

    /// The number of data segments in the output.
    pub fn segments_in_output(&self) -> usize {
        self.output.iter().filter(|it| it.is_data()).count()
    }

    /// Whether one of them contains the word.
    pub fn is_sending(&self, word: &str) -> bool {
        self.output.iter().any(|it| match it {
            Output::Send(_, _, Segment::Data(bytes)) => {
                memchr::memmem::find(bytes, word.as_bytes()).is_some()
            }
            _ => false,
        })
    }

    /// Removes these of them.
    pub fn discard_segments(&mut self, numbers: std::ops::Range<usize>) {
        let mut counted = 0..;
        self.output
            .retain(|it| !it.is_data() || counted.next().is_none_or(|at| !numbers.contains(&at)));
    }

    /// A process without threads: see [`spawn`].
    pub fn new_process(&mut self, address: Ipv4Addr, machine: Rc<Machine>, clock: Clock) -> Pid {
        self.processes.push(Process {
            address,
            machine,
            clock,
            uptime_us: UPTIME_US + self.rng.below(1_000_000),
            now: self.now,
            is_alive: true,
        });
        Pid(self.processes.len() - 1)
    }

    /// Closes the sockets of a process. Its threads never run again, and no destructor does.
    pub fn kill(&mut self, pid: Pid) {
        self.switch_to(pid);
        self.processes[pid.0].is_alive = false;
        self.output
            .retain(|it| !matches!(it, Output::Exited(ended, _) if *ended == pid));
        self.close_files_of(pid);
    }

    pub fn set_clock(&mut self, pid: Pid, clock: Clock) {
        self.processes[pid.0].clock = clock;
    }

    /// Until the next event, the simulator's thread reads the clocks of this process.
    pub fn enter(&mut self, pid: Pid) {
        self.switch_to(pid);
        self.processes[pid.0].machine.enter();
    }

    /// When a process has finished its last step.
    pub fn busy_until(&self, pid: Pid) -> Micros {
        self.processes[pid.0].now
    }

    /// The address of the current process.
    pub fn address(&self) -> Option<Ipv4Addr> {
        self.process().map(|it| it.address)
    }

    /// True time, for the current process if there is one.
    pub fn now(&self) -> Micros {
        self.process().map_or(self.now, |it| it.now)
    }

    fn process(&self) -> Option<&Process> {
        self.current.map(|pid| &self.processes[pid.0])
    }

    fn pid(&self) -> Pid {
        self.current.expect("a process is running")
    }

    fn switch_to(&mut self, pid: Pid) {
        self.current = Some(pid);
        self.spend(0);
    }

    fn spend(&mut self, cpu_us: Micros) {
        let pid = self.pid();
        let process = &mut self.processes[pid.0];
        process.now = process.now.max(self.now) + cpu_us;
        let machine = &self.processes[pid.0].machine;
        machine.set_clocks(self.monotonic_us(), self.wall_us());
    }

    fn monotonic_us(&self) -> u64 {
        let read = |it: &Process| it.uptime_us + it.clock.monotonic_us(it.now);
        self.process().map_or(UPTIME_US + self.now, read)
    }

    fn wall_us(&self) -> u64 {
        (self.process()).map_or(self.now, |it| it.clock.wall_ms(it.now) * 1_000)
    }

    /// The true time at which the clock of the current process has advanced by at least this much.
    fn after(&self, own_us: u64) -> Micros {
        // Longer than any run, and short enough for the arithmetic of `Clock`.
        const FOREVER_US: u64 = 1 << 40;
        let process = &self.processes[self.pid().0];
        process.now + process.clock.true_length(own_us.min(FOREVER_US)) + 2
    }
}
