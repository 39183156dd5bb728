//! Process information and control. The statistics are for Linux; elsewhere they are 0.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs;
use std::io::Write;
use std::path::Path;

use ringfort_commands::report::{CpuReport, DiskReport};
pub use ringfort_settings::physical_memory_bytes as system_memory_bytes;

/// Makes a panic on any thread end the process: it is a bug, and may leave memory half changed. The
/// next start recovers all acknowledged writes from the log.
pub fn end_with_any_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        // The default hook prints a backtrace only if RUST_BACKTRACE is set.
        if Backtrace::capture().status() != BacktraceStatus::Captured {
            let backtrace = Backtrace::force_capture();
            let _ = writeln!(std::io::stderr(), "stack backtrace:\n{backtrace}");
        }
        std::process::abort();
    }));
}

/// Ignores HUP (a closed terminal), and USR1 and USR2, which other programs take as commands.
pub fn ignore_signals() {
    for signal in [libc::SIGHUP, libc::SIGUSR1, libc::SIGUSR2] {
        // SAFETY: no handler is installed.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
}

/// As PID 1 of a container this process inherits orphans; has the kernel reap them. Otherwise does
/// nothing.
pub fn adopt_processes() {
    if std::process::id() == 1 {
        // SAFETY: no handler is installed.
        unsafe { libc::signal(libc::SIGCHLD, libc::SIG_IGN) };
    }
}

/// Hides the values of secret flags, and the passwords in URLs, from the process list. `is_secret` is called with flag names.
pub fn hide_arguments(is_secret: impl Fn(&str) -> bool) {
    let Some((start, end)) = place_of_arguments() else {
        tracing::debug!("the list of processes shows all arguments");
        return;
    };
    // SAFETY: the kernel put the arguments in memory that this process may write. Readers copy
    // them, and no other thread runs yet.
    let arguments = unsafe { std::slice::from_raw_parts_mut(start as *mut u8, end - start) };
    cover_secrets(arguments, is_secret);
}

/// The start and end addresses of the arguments; see proc(5).
fn place_of_arguments() -> Option<(usize, usize)> {
    const ARG_START: usize = 48;
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The second field is a name in parentheses, which may contain anything.
    let behind_name = stat.rsplit_once(')')?.1;
    let mut fields = behind_name.split_ascii_whitespace().skip(ARG_START - 3);
    let start = fields.next()?.parse().ok()?;
    let end = fields.next()?.parse().ok()?;
    (start > 0 && start < end).then_some((start, end))
}

/// Each of the `arguments` ends with a zero byte.
fn cover_secrets(arguments: &mut [u8], is_secret: impl Fn(&str) -> bool) {
    // Redis flags may have several values: the first may look like anything, and the others extend
    // to the next flag.
    let (mut is_first, mut is_further) = (false, false);
    for argument in arguments.split_mut(|byte| *byte == 0) {
        is_further &= !argument.starts_with(b"--");
        if std::mem::take(&mut is_first) || is_further {
            argument.fill(b'x');
            is_further = true;
            continue;
        }
        cover_password_in_url(argument);
        // A short flag has one letter, and its value may follow at once.
        if let [b'-', letter, value @ ..] = argument {
            if is_secret(&char::from(*letter).to_string()) {
                is_first = value.is_empty();
                value.fill(b'x');
                continue;
            }
        }
        let name_end = argument.iter().position(|byte| *byte == b'=');
        let (name, value) = argument.split_at_mut(name_end.unwrap_or(argument.len()));
        let name = std::str::from_utf8(name).ok();
        let name = name.and_then(|name| name.strip_prefix("--"));
        if name.is_some_and(&is_secret) {
            is_first = value.is_empty();
            value.iter_mut().skip(1).for_each(|byte| *byte = b'x');
        }
    }
}

/// In `scheme://user:password@host`, covers the user too: without a colon, that part is the password.
fn cover_password_in_url(argument: &mut [u8]) {
    let start = memchr::memmem::find(argument, b"://").map(|it| it + 3);
    if let Some((start, end)) = start.zip(memchr::memrchr(b'@', argument)) {
        argument[start.min(end)..end].fill(b'x');
    }
}

/// Whether this process was started so that it outlives its terminal (`nohup`).
pub fn ignores_hangup() -> bool {
    let mut now = std::mem::MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: nothing is changed; `now` is writable memory of the right size, and zero bytes are a
    // valid `sigaction`.
    let now = unsafe {
        libc::sigaction(libc::SIGHUP, std::ptr::null(), now.as_mut_ptr());
        now.assume_init()
    };
    now.sa_sigaction == libc::SIG_IGN
}

/// Starts a graceful shutdown, as a signal would.
pub fn end_in_order() {
    let this = rustix::process::getpid();
    if let Err(error) = rustix::process::kill_process(this, rustix::process::Signal::TERM) {
        tracing::error!("cannot start the shutdown: {error}");
    }
}

/// The physical memory of this process.
#[derive(Clone, Copy, Debug)]
pub struct ResidentSet {
    pub bytes: u64,
    /// Excludes file-backed pages, such as the program itself.
    pub anonymous_bytes: u64,
}

pub fn resident_set() -> ResidentSet {
    let statm = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let field = |number: usize| {
        let pages = statm.split_ascii_whitespace().nth(number);
        pages.and_then(|pages| pages.parse().ok()).unwrap_or(0) * rustix::param::page_size() as u64
    };
    ResidentSet {
        bytes: field(1),
        anonymous_bytes: field(1).saturating_sub(field(2)),
    }
}

/// Bytes of this process in physical memory.
pub fn resident_bytes() -> u64 {
    resident_set().bytes
}

/// Allows or forbids new transparent huge pages for this process; existing ones stay. Does nothing
/// if it was started with them forbidden.
pub fn allow_huge_pages(is_allowed: bool) {
    #[cfg(target_os = "linux")]
    {
        static WERE_ALLOWED: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
        // SAFETY: both options take numbers only.
        let prctl = |option, value: libc::c_ulong| unsafe {
            libc::prctl(option, value, 0_usize, 0_usize, 0_usize)
        };
        if *WERE_ALLOWED.get_or_init(|| prctl(libc::PR_GET_THP_DISABLE, 0) == 0) {
            prctl(libc::PR_SET_THP_DISABLE, (!is_allowed).into());
        }
    }
    tracing::debug!(is_allowed, "transparent huge pages switched");
}

/// Usage of the file system that holds `dir`.
pub fn disk(dir: &Path) -> DiskReport {
    rustix::fs::statvfs(dir).map_or_else(
        |_| DiskReport::default(),
        |disk| DiskReport {
            size_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        },
    )
}

/// CPU time used by this process.
pub fn cpu() -> CpuReport {
    let (user, system) = usage(libc::RUSAGE_SELF);
    let (user_children, system_children) = usage(libc::RUSAGE_CHILDREN);
    CpuReport {
        user,
        system,
        user_children,
        system_children,
    }
}

fn usage(who: libc::c_int) -> (f64, f64) {
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: `usage` is writable memory of the right size, and zero bytes are a valid `rusage`.
    let usage = unsafe {
        libc::getrusage(who, usage.as_mut_ptr());
        usage.assume_init()
    };
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    (seconds(usage.ru_utime), seconds(usage.ru_stime))
}

/// The kernel's name and release and the architecture, from `uname`.
pub fn os() -> String {
    #[cfg(feature = "testing")]
    if let Some(()) = super::simulated::with(|_| ()) {
        return "Linux 6.1-simulated x86_64".into();
    }
    let uname = rustix::system::uname();
    [uname.sysname(), uname.release(), uname.machine()]
        .map(|part| part.to_string_lossy().into_owned())
        .join(" ")
}

/// The path of the running program; empty if unknown.
pub fn executable() -> String {
    // The length of INFO's reply changes the course of a seed.
    #[cfg(feature = "testing")]
    if let Some(()) = super::simulated::with(|_| ()) {
        return "ringfort".into();
    }
    std::env::current_exe()
        .map(|path| path.display().to_string())
        .unwrap_or_default()
}

/// 40 unpredictable hexadecimal digits, for run ids.
pub fn random_id() -> std::io::Result<String> {
    let mut bytes = [0u8; 20];
    fill_random(&mut bytes)?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Fills `bytes` with cryptographically secure random data.
pub fn fill_random(bytes: &mut [u8]) -> std::io::Result<()> {
    #[cfg(feature = "testing")]
    if let Some(()) = super::simulated::with(|machine| machine.fill_random(bytes)) {
        return Ok(());
    }
    let mut source = fs::File::open("/dev/urandom")?;
    std::io::Read::read_exact(&mut source, bytes)
}

/// Identifies this boot of the machine; empty if unknown.
pub(crate) fn boot_id() -> String {
    #[cfg(feature = "testing")]
    if let Some(id) = super::simulated::with(|machine| machine.boot_id.clone()) {
        return id;
    }
    ringfort_durability::boot_id()
}

/// Aborts after a disk failure. Every acknowledged write is in the log, and continuing could
/// acknowledge one that is not (docs/design/versions.md, "Disks").
pub fn stop_the_process(error: &dyn std::fmt::Display) -> ! {
    tracing::error!(%error, "fatal error; aborting to avoid acknowledging writes that are not logged");
    std::process::abort()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_among_arguments_are_covered() {
        let given =
            "node --port 1 --requirepass hush hush --requirepass=a=b --requirepass --port x ";
        let mut arguments = given.replace(' ', "\0").into_bytes();
        cover_secrets(&mut arguments, |name| name == "requirepass");
        let shown = String::from_utf8(arguments).unwrap().replace('\0', " ");
        assert_eq!(
            shown,
            "node --port 1 --requirepass xxxx xxxx --requirepass=xxx --requirepass xxxxxx x "
        );
        let mut arguments =
            b"import\0redis://user:p@ss@host:1\0-a\0secret\0--tls\0-asecret\0".to_vec();
        cover_secrets(&mut arguments, |name| name == "a");
        let shown = String::from_utf8(arguments).unwrap().replace('\0', " ");
        assert_eq!(
            shown,
            "import redis://xxxxxxxxx@host:1 -a xxxxxx --tls -axxxxxx "
        );
        let (start, end) = place_of_arguments().expect("they are somewhere");
        assert!(end - start >= std::env::args_os().next().unwrap().len());
    }

    #[test]
    fn the_system_knows_this_process() {
        assert!(resident_bytes() > 100_000);
        assert!(system_memory_bytes() > resident_bytes());
        assert!(os().starts_with("Linux "));
        assert!(executable().contains("ringfort"));
    }

    #[test]
    fn processor_time_grows_with_work() {
        let before = cpu();
        let mut sum = 0u64;
        while cpu().user + cpu().system < before.user + before.system + 0.01 {
            sum = std::hint::black_box(sum.wrapping_add(1));
        }
        assert!(sum > 0);
    }

    #[test]
    fn ids_are_40_digits_and_differ() {
        let (a, b) = (random_id().unwrap(), random_id().unwrap());
        assert_eq!(a.len(), 40);
        assert!(a.bytes().all(|b| b.is_ascii_hexdigit()));
        assert_ne!(a, b);
    }
}
