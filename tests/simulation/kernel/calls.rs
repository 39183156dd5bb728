//! The libc functions that this binary defines itself, so that the linker binds the standard library,
//! mio and socket2 to them. They translate to the [`Kernel`](super::Kernel). On other threads than the
//! simulation's, and for real descriptors, they call the real function.
//!
//! Callers uphold libc's contracts, so their pointers are valid. Variadic functions are declared with
//! all their arguments, which Linux passes in the same registers.

use std::ffi::{c_char, c_int, c_long, c_uint, c_void, CStr};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ptr::null_mut;
use std::slice;
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering::Relaxed};

use libc::{clockid_t, epoll_event, iovec, pthread_t, sockaddr_in, socklen_t, timespec};

use super::files::{self, File};
use super::threads::{self, is_node_thread};
use super::{names, with, Errno, Exit, SocketId};

/// The only file of the real machine that a node finds. Its data is on the simulated disk.
const MEMINFO: (&CStr, &str) = (c"/proc/meminfo", "MemTotal: 4194304 kB\n");
const PROCESS_ID: libc::pid_t = 100_000;
/// How long a thread that yields lets others run.
const YIELD_US: u64 = 20;

type ThreadMain = unsafe extern "C" fn(*mut c_void) -> *mut c_void;

/// Defines each function and `real::` of the same name. A body that gives `None` falls back to that.
macro_rules! replace {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $output:ty $body:block)*) => {
        $(
            #[no_mangle]
            unsafe extern "C" fn $name($($argument: $type),*) -> $output {
                #[allow(unused_variables)]
                unsafe fn simulated($($argument: $type),*) -> Option<$output> $body
                let result = threads::is_simulated().then(|| simulated($($argument),*));
                result.flatten().unwrap_or_else(|| real::$name($($argument),*))
            }
        )*

        mod real {
            use super::*;
            $(
                pub unsafe fn $name($($argument: $type),*) -> $output {
                    type Function = unsafe extern "C" fn($($type),*) -> $output;
                    static ADDRESS: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
                    if ADDRESS.load(Relaxed).is_null() {
                        let name = concat!(stringify!($name), "\0").as_ptr().cast();
                        ADDRESS.store(libc::dlsym(libc::RTLD_NEXT, name), Relaxed);
                    }
                    std::mem::transmute::<*mut c_void, Function>(ADDRESS.load(Relaxed))($($argument),*)
                }
            )*
        }
    };
}

replace! {
    // Time and randomness.

    fn clock_gettime(clock: clockid_t, out: *mut timespec) -> c_int {
        let micros = with(|kernel| {
            if clock == libc::CLOCK_REALTIME {
                return kernel.wall_us();
            }
            if is_node_thread() {
                kernel.spend(kernel.settings.reading_us);
            }
            kernel.monotonic_us()
        });
        (*out).tv_sec = (micros / 1_000_000) as _;
        (*out).tv_nsec = (micros % 1_000_000 * 1_000) as _;
        Some(0)
    }

    fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int {
        threads::sleep(timeout_us(&*time, false));
        Some(0)
    }

    fn clock_nanosleep(clock: clockid_t, flags: c_int, time: *const timespec, left: *mut timespec) -> c_int {
        threads::sleep(timeout_us(&*time, flags == libc::TIMER_ABSTIME));
        Some(0)
    }

    fn getrandom(out: *mut u8, count: usize, flags: c_uint) -> isize {
        with(|kernel| (0..count).for_each(|at| out.add(at).write(kernel.rng.next_u64() as u8)));
        Some(count as isize)
    }

    // INFO reports these two, and its bytes are part of the trace.

    fn getpid() -> libc::pid_t {
        is_node_thread().then_some(PROCESS_ID)
    }

    fn getrusage(who: c_int, out: *mut libc::rusage) -> c_int {
        out.write_bytes(0, 1);
        Some(0)
    }

    // Threads.

    fn pthread_create(handle: *mut pthread_t, attributes: *const c_void, main: ThreadMain, argument: *mut c_void) -> c_int {
        let mut stack_bytes = ringfort::node::STACK_BYTES;
        if !attributes.is_null() {
            libc::pthread_attr_getstacksize(attributes.cast(), &mut stack_bytes);
        }
        *handle = threads::create(stack_bytes, move || _ = main(argument));
        Some(0)
    }

    fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int {
        threads::join(handle);
        Some(0)
    }

    fn sched_yield() -> c_int {
        threads::sleep(YIELD_US);
        Some(0)
    }

    fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long {
        match number {
            libc::SYS_futex => Some(returned(futex(a, b as c_int, c as u32, d as _))),
            libc::SYS_getrandom => Some(getrandom(a as *mut u8, b, 0) as c_long),
            // The real call could block the simulation, or differ from run to run.
            _ if is_node_thread() => panic!("system call {number} is not simulated"),
            _ => None,
        }
    }

    fn abort() -> () {
        is_node_thread().then(|| threads::exit(Exit::Aborted))
    }

    // Descriptors.

    fn open64(path: *const c_char, flags: c_int, mode: c_uint) -> c_int {
        is_node_thread().then(|| returned(open(CStr::from_ptr(path))))
    }

    fn close(descriptor: c_int) -> c_int {
        file(descriptor)?;
        with(|kernel| kernel.close_descriptor(descriptor));
        Some(0)
    }

    fn fcntl(descriptor: c_int, command: c_int, argument: usize) -> c_int {
        let file = file(descriptor).filter(|_| command == libc::F_DUPFD_CLOEXEC)?;
        Some(with(|kernel| kernel.open(file)))
    }

    fn eventfd(value: c_uint, flags: c_int) -> c_int {
        Some(with(|kernel| kernel.open_event_fd()))
    }

    fn epoll_create1(flags: c_int) -> c_int {
        Some(with(|kernel| kernel.open_epoll()))
    }

    fn epoll_ctl(epoll: c_int, operation: c_int, descriptor: c_int, event: *mut epoll_event) -> c_int {
        let epoll = epoll_of(epoll)?;
        // tokio also watches a real pipe for signals, which never come.
        if let Some(file) = file(descriptor) {
            let token = (operation != libc::EPOLL_CTL_DEL).then(|| (*event).u64);
            with(|kernel| kernel.watch(epoll, file, token));
        }
        Some(0)
    }

    fn epoll_wait(epoll: c_int, out: *mut epoll_event, count: c_int, timeout_ms: c_int) -> c_int {
        let timeout_us = u64::try_from(timeout_ms).ok().map(|ms| ms * 1_000);
        let ready = files::epoll_wait(epoll_of(epoll)?, count as usize, timeout_us);
        for (at, &(token, events)) in ready.iter().enumerate() {
            out.add(at).write(epoll_event { events, u64: token });
        }
        Some(ready.len() as c_int)
    }

    // Sockets.

    fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int {
        let kind = kind & !(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK);
        if (domain, kind) != (libc::AF_INET, libc::SOCK_STREAM) {
            return Some(returned(Err(libc::EAFNOSUPPORT)));
        }
        let host = own_host();
        Some(open_socket(with(|kernel| kernel.new_socket(host))))
    }

    fn socketpair(domain: c_int, kind: c_int, protocol: c_int, out: *mut [c_int; 2]) -> c_int {
        let host = own_host();
        let end = with(|kernel| kernel.new_socket_pair(host));
        out.write([end, end.peer()].map(open_socket));
        Some(0)
    }

    fn bind(descriptor: c_int, address: *const sockaddr_in, length: socklen_t) -> c_int {
        let socket = socket_of(descriptor)?;
        with(|kernel| kernel.bind(socket, read_address(&*address).port()));
        Some(0)
    }

    fn listen(descriptor: c_int, backlog: c_int) -> c_int {
        let socket = socket_of(descriptor)?;
        with(|kernel| kernel.listen(socket));
        Some(0)
    }

    fn accept4(descriptor: c_int, out: *mut sockaddr_in, length: *mut socklen_t, flags: c_int) -> c_int {
        let listener = socket_of(descriptor)?;
        Some(returned(with(|kernel| kernel.accept(listener)).map(|socket| {
            write_address(socket.peer(), out, length);
            open_socket(socket)
        })))
    }

    fn connect(descriptor: c_int, address: *const sockaddr_in, length: socklen_t) -> c_int {
        let socket = socket_of(descriptor)?;
        with(|kernel| kernel.connect(socket, read_address(&*address)));
        Some(returned(Err(libc::EINPROGRESS)))
    }

    fn shutdown(descriptor: c_int, how: c_int) -> c_int {
        let socket = socket_of(descriptor)?;
        if how != libc::SHUT_RD {
            with(|kernel| kernel.shut_down_writes(socket));
        }
        Some(0)
    }

    fn getsockname(descriptor: c_int, out: *mut sockaddr_in, length: *mut socklen_t) -> c_int {
        write_address(socket_of(descriptor)?, out, length);
        Some(0)
    }

    fn getpeername(descriptor: c_int, out: *mut sockaddr_in, length: *mut socklen_t) -> c_int {
        let socket = socket_of(descriptor)?;
        if with(|kernel| kernel.is_closed(socket)) {
            return Some(returned(Err(libc::ENOTCONN)));
        }
        write_address(socket.peer(), out, length);
        Some(0)
    }

    fn getaddrinfo(host: *const c_char, service: *const c_char, hints: *const c_void, out: *mut *mut libc::addrinfo) -> c_int {
        let Some(found) = names::resolve(&CStr::from_ptr(host).to_string_lossy()) else {
            return Some(libc::EAI_NONAME);
        };
        // One allocation, as `freeaddrinfo` expects.
        let entry = libc::calloc(1, size_of::<libc::addrinfo>() + size_of::<sockaddr_in>()).cast::<libc::addrinfo>();
        (*entry).ai_addr = entry.add(1).cast();
        write_host(SocketAddrV4::new(found, 0), (*entry).ai_addr.cast(), &raw mut (*entry).ai_addrlen);
        out.write(entry);
        Some(0)
    }

    fn setsockopt(descriptor: c_int, level: c_int, name: c_int, value: *const c_void, length: socklen_t) -> c_int {
        socket_of(descriptor).map(|_| 0)
    }

    fn getsockopt(descriptor: c_int, level: c_int, name: c_int, out: *mut c_void, length: *mut socklen_t) -> c_int {
        let socket = socket_of(descriptor)?;
        match (level, name) {
            (libc::SOL_SOCKET, libc::SO_ERROR) => *out.cast() = with(|kernel| kernel.error(socket)),
            (libc::IPPROTO_TCP, libc::TCP_INFO) => {
                let silent_ms = (with(|kernel| kernel.silence_us(socket)) / 1_000) as u32;
                let info = &mut *out.cast::<libc::tcp_info>();
                (info.tcpi_last_ack_recv, info.tcpi_last_data_recv) = (silent_ms, silent_ms);
            }
            _ => return Some(returned(Err(libc::ENOPROTOOPT))),
        }
        Some(0)
    }

    // Nodes only ask about one socket, without waiting.
    fn poll(entry: *mut libc::pollfd, count: libc::nfds_t, timeout_ms: c_int) -> c_int {
        let socket = socket_of((count == 1 && timeout_ms == 0).then(|| (*entry).fd)?)?;
        (*entry).revents = (*entry).events & with(|kernel| kernel.readiness(socket)) as i16;
        Some(c_int::from((*entry).revents != 0))
    }

    fn recv(descriptor: c_int, out: *mut u8, count: usize, flags: c_int) -> isize {
        receive(descriptor, out, count, flags)
    }

    fn read(descriptor: c_int, out: *mut u8, count: usize) -> isize {
        receive(descriptor, out, count, 0)
    }

    fn send(descriptor: c_int, iov_base: *mut c_void, iov_len: usize, flags: c_int) -> isize {
        write_parts(descriptor, &[iovec { iov_base, iov_len }])
    }

    fn write(descriptor: c_int, iov_base: *mut c_void, iov_len: usize) -> isize {
        write_parts(descriptor, &[iovec { iov_base, iov_len }])
    }

    fn writev(descriptor: c_int, parts: *const iovec, count: c_int) -> isize {
        write_parts(descriptor, slice::from_raw_parts(parts, count as usize))
    }

    fn sendmsg(descriptor: c_int, message: *const libc::msghdr, flags: c_int) -> isize {
        write_parts(descriptor, slice::from_raw_parts((*message).msg_iov, (*message).msg_iovlen))
    }
}

pub(super) fn real_futex(word: &AtomicU32, operation: c_int, value: usize) {
    let operation = (operation | libc::FUTEX_PRIVATE_FLAG) as usize;
    // SAFETY: the word outlives the call, and a null timeout is valid.
    unsafe {
        real::syscall(
            libc::SYS_futex,
            word.as_ptr() as usize,
            operation,
            value,
            0,
            0,
            0,
        )
    };
}

/// A real descriptor whose number a simulated file can use. It also holds the file's flags.
pub(super) fn reserve_descriptor() -> c_int {
    // SAFETY: it takes only numbers.
    let descriptor = unsafe { real::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
    assert!(descriptor >= 0, "the limit of open files is too low");
    descriptor
}

pub(super) fn release_descriptor(descriptor: c_int) {
    // SAFETY: its owner has closed it, or will never run again.
    unsafe { real::close(descriptor) };
}

/// `main` must not return, and `argument` must stay valid for it.
pub(super) fn start_real_thread(main: ThreadMain, argument: *mut c_void) -> pthread_t {
    let mut handle = 0;
    // SAFETY: null stands for the default attributes.
    let error = unsafe { real::pthread_create(&mut handle, std::ptr::null(), main, argument) };
    assert_eq!(error, 0, "cannot start a real thread");
    handle
}

unsafe fn futex(
    word: usize,
    operation: c_int,
    value: u32,
    timeout: *const timespec,
) -> Result<c_long, Errno> {
    match operation & !libc::FUTEX_PRIVATE_FLAG {
        libc::FUTEX_WAKE => Ok(with(|kernel| kernel.futex_wake(word, value as usize)) as c_long),
        _ if AtomicU32::from_ptr(word as *mut u32).load(Relaxed) != value => Err(libc::EAGAIN),
        wait @ (libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET) => {
            let timeout = timeout.as_ref();
            let timeout = timeout.map(|it| timeout_us(it, wait == libc::FUTEX_WAIT_BITSET));
            let is_woken = threads::futex_wait(word, timeout);
            is_woken.then_some(0).ok_or(libc::ETIMEDOUT)
        }
        other => panic!("futex operation {other} is not simulated"),
    }
}

/// A deadline is on the monotonic clock.
fn timeout_us(time: &timespec, is_deadline: bool) -> u64 {
    let micros = (time.tv_sec as u64).saturating_mul(1_000_000);
    let micros = micros.saturating_add((time.tv_nsec as u64).div_ceil(1_000));
    match is_deadline {
        true => micros.saturating_sub(with(|kernel| kernel.monotonic_us())),
        false => micros,
    }
}

unsafe fn open(path: &CStr) -> Result<c_int, Errno> {
    let (name, text) = MEMINFO;
    if path != name {
        return Err(libc::ENOENT);
    }
    let descriptor = libc::memfd_create(name.as_ptr(), libc::MFD_CLOEXEC);
    libc::pwrite(descriptor, text.as_ptr().cast(), text.len(), 0);
    Ok(descriptor)
}

unsafe fn receive(descriptor: c_int, out: *mut u8, count: usize, flags: c_int) -> Option<isize> {
    let socket = socket_of(descriptor)?;
    let received = with(|kernel| match flags & libc::MSG_PEEK {
        0 => kernel.receive(socket, count),
        _ => kernel.peek(socket, count),
    });
    Some(returned(received.map(|bytes| {
        out.copy_from(bytes.as_ptr(), bytes.len());
        bytes.len() as isize
    })))
}

unsafe fn write_parts(descriptor: c_int, parts: &[iovec]) -> Option<isize> {
    let (file, mut bytes) = (file(descriptor)?, Vec::<u8>::new());
    for part in parts.iter().filter(|it| it.iov_len > 0) {
        bytes.extend_from_slice(slice::from_raw_parts(part.iov_base.cast(), part.iov_len));
    }
    let sent = with(|kernel| match file {
        File::Socket(socket) => kernel.send(socket, bytes),
        _ => {
            kernel.notify(file);
            Ok(bytes.len())
        }
    });
    Some(returned(sent.map(|count| count as isize)))
}

/// libc's convention: -1, with the reason in `errno`.
unsafe fn returned<T: From<i8>>(result: Result<T, Errno>) -> T {
    result.unwrap_or_else(|error| {
        *libc::__errno_location() = error;
        T::from(-1)
    })
}

fn file(descriptor: c_int) -> Option<File> {
    with(|kernel| kernel.file(descriptor))
}

fn socket_of(descriptor: c_int) -> Option<SocketId> {
    match file(descriptor)? {
        File::Socket(socket) => Some(socket),
        _ => None,
    }
}

fn epoll_of(descriptor: c_int) -> Option<usize> {
    match file(descriptor)? {
        File::Epoll(epoll) => Some(epoll),
        _ => None,
    }
}

fn open_socket(socket: SocketId) -> c_int {
    with(|kernel| kernel.open(File::Socket(socket)))
}

fn own_host() -> Ipv4Addr {
    with(|kernel| kernel.address()).expect("only nodes open sockets through libc")
}

fn read_address(address: &sockaddr_in) -> SocketAddrV4 {
    let host = u32::from_be(address.sin_addr.s_addr);
    SocketAddrV4::new(host.into(), u16::from_be(address.sin_port))
}

unsafe fn write_address(socket: SocketId, out: *mut sockaddr_in, length: *mut socklen_t) {
    write_host(with(|kernel| kernel.address_of(socket)), out, length);
}

unsafe fn write_host(address: SocketAddrV4, out: *mut sockaddr_in, length: *mut socklen_t) {
    let s_addr = address.ip().to_bits().to_be();
    out.write(sockaddr_in {
        sin_family: libc::AF_INET as _,
        sin_port: address.port().to_be(),
        sin_addr: libc::in_addr { s_addr },
        sin_zero: [0; 8],
    });
    length.write(size_of::<sockaddr_in>() as _);
}
