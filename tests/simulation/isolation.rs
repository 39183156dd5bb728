//! Gives each run its own process. The nodes' code has globals, the threads of a killed node never
//! exit, and a run that hangs or overflows a stack must not take the others with it.
//!
//! A test starts this binary again for its own name, with the run's input in the environment.

use std::io::Write;
use std::process::{Command, Stdio};

use rustix::process::{setrlimit, Resource, Rlimit};
use serde_json::{json, Value};

use crate::kernel;

const INPUT: &str = "RINGFORT_SIM_RUN";
/// Precedes the result in the output, which also has the nodes' banners.
const RESULT: &str = "\nresult of the run: ";
/// A run that needs more CPU time is in an endless loop, even in a build without optimization.
const CPU_SECONDS_MAX: u64 = 900;

/// One heap that never shrinks, and long free lists: a run is short and has one real thread.
const MALLOC_TUNABLES: &str = "glibc.malloc.arena_max=1:glibc.malloc.tcache_count=4096:\
    glibc.malloc.top_pad=16777216:glibc.malloc.trim_threshold=1073741824:\
    glibc.malloc.mmap_threshold=33554432";

/// Starts the runs of one test.
pub struct Isolated {
    test: String,
}

impl Isolated {
    /// Must be the first call of a test. In the process of a run, it calls `run` and does not return.
    pub fn new(run: impl FnOnce(Value) -> Value + Send + 'static) -> Self {
        if let Ok(input) = std::env::var(INPUT) {
            run_here(serde_json::from_str(&input).expect("JSON"), run);
        }
        let test = std::thread::current().name().map(String::from);
        Self {
            test: test.expect("a test's thread has its name"),
        }
    }

    /// The error is the message of a panic, or how else the process has ended. Concurrent runs should
    /// differ in `core`; without one, the operating system chooses.
    pub fn run(&self, input: Value, core: Option<usize>) -> Result<Value, String> {
        let output = Command::new("/proc/self/exe")
            .args([&self.test, "--exact", "--nocapture", "--include-ignored"])
            .env(INPUT, json!([input, core]).to_string())
            .env("GLIBC_TUNABLES", MALLOC_TUNABLES)
            .stderr(Stdio::inherit())
            .output()
            .expect("the test binary starts");
        match String::from_utf8_lossy(&output.stdout).rsplit_once(RESULT) {
            Some((_, result)) => serde_json::from_str(result).expect("JSON"),
            None => Err(format!("the run has ended with {}", output.status)),
        }
    }
}

fn run_here(
    (input, core): (Value, Option<usize>),
    run: impl FnOnce(Value) -> Value + Send + 'static,
) -> ! {
    let seconds = CPU_SECONDS_MAX + crate::number("RINGFORT_SIM_CHANGES").unwrap_or(0);
    for (resource, limit) in [(Resource::Cpu, seconds), (Resource::Core, 0)] {
        let (current, maximum) = (Some(limit), Some(2 * limit));
        // It fails only if the limit is lower already.
        let _ = setrlimit(resource, Rlimit { current, maximum });
    }
    stay_on_one_core(core);
    // The first runtime makes a pipe for the signals of the process. It must be a real one.
    drop(
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build(),
    );
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        kernel::leave();
        if std::env::var_os("RINGFORT_SIM_PANICS").is_some() {
            print(panic);
        }
        finish(Err(panic.to_string().replacen('\n', " ", 1)))
    }));
    let thread = std::thread::Builder::new().stack_size(ringfort::node::STACK_BYTES);
    let thread = thread.spawn(|| finish(Ok(run(input))));
    let _ = thread.expect("a thread").join();
    unreachable!("that thread ends the process")
}

fn finish(result: Result<Value, String>) -> ! {
    kernel::leave();
    let mut out = std::io::stdout();
    let written = writeln!(out, "{RESULT}{}", json!(result)).and_then(|()| out.flush());
    // SAFETY: it takes a number. Unlike `exit`, it runs no destructor of a thread-local.
    unsafe { libc::_exit(written.is_err().into()) }
}

/// Only one thread runs at a time, and a handover is several times faster within a core and without
/// preemption. The threads that this one starts inherit both.
fn stay_on_one_core(number: Option<usize>) {
    // SAFETY: zero bytes are valid for both structs, and the calls get their true sizes.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::sched_getaffinity(0, size_of_val(&set), &mut set);
        let allowed = (0..libc::CPU_SETSIZE as usize).filter(|it| libc::CPU_ISSET(*it, &set));
        let current = usize::try_from(libc::sched_getcpu()).ok();
        if let Some(core) = number.map_or(current, |it| allowed.cycle().nth(it)) {
            libc::CPU_ZERO(&mut set);
            libc::CPU_SET(core, &mut set);
            libc::sched_setaffinity(0, size_of_val(&set), &set);
        }
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &std::mem::zeroed());
    }
}
