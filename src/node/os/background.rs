//! Background threads. They run at a low priority, so that clients come first when CPU is scarce.

/// The niceness of background work that others depend on. It gets a quarter of a busy thread's
/// share, and all of an idle CPU. With 10, a load that takes half a second took twelve.
pub(crate) const NICENESS: i32 = 5;
/// The niceness of work that can always wait: snapshots for other nodes, and backups.
pub const FAR: i32 = 10;

/// The time slice of a background thread. A thread with a shorter slice preempts it sooner (Linux
/// 6.12 and newer); with the default slice for both, a thread that wakes up waits for up to 3 ms.
#[cfg(target_os = "linux")]
const SLICE_NS: u64 = 100_000_000;

/// The stack size of a thread that applies entries: scripts may recurse deeply.
pub const STACK_BYTES: usize = 16 << 20;

/// Lowers the priority of this thread, and of every thread that it starts from now on.
pub fn step_back(niceness: i32) {
    // The whole simulation would wait for this thread.
    #[cfg(feature = "testing")]
    if super::simulated::is_entered() {
        return;
    }
    if let Err(error) = step_back_by(niceness) {
        tracing::debug!("no lower priority: {error}");
    }
}

#[cfg(target_os = "linux")]
fn step_back_by(niceness: i32) -> std::io::Result<()> {
    let now = rustix::process::getpriority_process(None)?;
    // SAFETY: zero bytes are a valid `sched_attr`.
    let mut wanted: libc::sched_attr = unsafe { std::mem::zeroed() };
    wanted.size = std::mem::size_of_val(&wanted) as u32;
    wanted.sched_policy = libc::SCHED_OTHER as u32;
    wanted.sched_nice = (now + niceness).min(19);
    wanted.sched_runtime = SLICE_NS;
    // SAFETY: the kernel only reads `wanted`, up to the size that it states. 0 is the calling
    // thread.
    let done = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const wanted, 0) };
    match done {
        0 => Ok(()),
        // An older systemd unit may forbid that call and still allow this one.
        _ => set_niceness(wanted.sched_nice),
    }
}

#[cfg(not(target_os = "linux"))]
fn step_back_by(niceness: i32) -> std::io::Result<()> {
    let now = rustix::process::getpriority_process(None)?;
    set_niceness((now + niceness).min(19))
}

fn set_niceness(niceness: i32) -> std::io::Result<()> {
    Ok(rustix::process::setpriority_process(None, niceness)?)
}

/// Runs `work` on a low-priority thread and waits for it.
///
/// # Errors
/// If the thread cannot be started.
pub fn in_the_background<T: Send>(work: impl FnOnce() -> T + Send) -> std::io::Result<T> {
    on_a_thread(|| {
        step_back(NICENESS);
        work()
    })
}

/// Runs `work` on a new thread and waits for it.
///
/// # Errors
/// If the thread cannot be started.
pub fn on_a_thread<T: Send>(work: impl FnOnce() -> T + Send) -> std::io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .name("ringfort-load".into())
            .stack_size(STACK_BYTES)
            .spawn_scoped(scope, work)?;
        let done = thread.join();
        Ok(done.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// Starts the thread that frees large values. Building a value costs much more than freeing it, so
/// one thread keeps up.
pub fn start_freeing_thread() {
    let thread = std::thread::Builder::new().name("ringfort-free".into());
    let started = thread.spawn(|| {
        step_back(NICENESS);
        ringfort_store::free_for_others();
    });
    if let Err(error) = started {
        tracing::warn!(
            "cannot start the thread that frees large values; clients may be delayed: {error}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_background_steps_back() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let before = niceness();
        let inside = in_the_background(niceness).unwrap();
        assert_eq!(inside, (before + NICENESS).min(19));
        assert_eq!(niceness(), before);
    }
}
