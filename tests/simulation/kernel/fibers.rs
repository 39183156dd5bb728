//! Runs the threads of the nodes as coroutines on the simulator's thread. A handover through the real
//! scheduler would take a third of the time of a run.
//!
//! The nodes' code and libc rely on thread-local storage. Each fiber therefore borrows that of a real
//! thread, which does nothing but sleep, and the thread pointer is switched together with the stack.

use std::arch::asm;
use std::cell::Cell;
use std::ffi::c_void;
use std::ptr::null;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicU32, AtomicUsize};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, Yielder};

use super::calls::{real_futex, start_real_thread};

thread_local! {
    static YIELDER: Cell<*const Yielder<(), ()>> = const { Cell::new(null()) };
}

/// It must be leaked: dropping it would unwind its stack with the wrong thread pointer.
pub struct Fiber {
    coroutine: Coroutine<(), (), ()>,
    thread_pointer: usize,
}

/// Where a new real thread reports its thread pointer.
#[derive(Default)]
struct Lender {
    thread_pointer: AtomicUsize,
    is_ready: AtomicU32,
}

impl Fiber {
    /// Also returns what `pthread_self` gives inside it.
    pub fn new(stack_bytes: usize, body: impl FnOnce() + 'static) -> (Self, libc::pthread_t) {
        let lender: &'static Lender = Box::leak(Box::default());
        let handle = start_real_thread(lend_storage, std::ptr::from_ref(lender).cast_mut().cast());
        while lender.is_ready.load(Acquire) == 0 {
            real_futex(&lender.is_ready, libc::FUTEX_WAIT, 0);
        }
        let stack = DefaultStack::new(stack_bytes).expect("memory for a stack");
        let fiber = Self {
            coroutine: Coroutine::with_stack(stack, |yielder: &Yielder<(), ()>, ()| {
                YIELDER.set(yielder);
                body()
            }),
            thread_pointer: lender.thread_pointer.load(Acquire),
        };
        (fiber, handle)
    }

    /// Runs it until it calls [`suspend`].
    pub fn resume(&mut self) {
        let own = thread_pointer();
        // SAFETY: the lender never runs again, so only this fiber uses its storage. No thread-local
        // of the caller is accessed until the pointer is restored.
        unsafe {
            set_thread_pointer(self.thread_pointer);
            self.coroutine.resume(());
            set_thread_pointer(own);
        }
    }
}

/// Returns from the [`Fiber::resume`] that runs the caller.
pub fn suspend() {
    // SAFETY: it points into the stack of this fiber, which is never freed.
    let yielder = unsafe { YIELDER.get().as_ref() };
    yielder.expect("called in a fiber").suspend(());
}

unsafe extern "C" fn lend_storage(lender: *mut c_void) -> *mut c_void {
    let lender = &*lender.cast::<Lender>();
    lender.thread_pointer.store(thread_pointer(), Release);
    lender.is_ready.store(1, Release);
    real_futex(&lender.is_ready, libc::FUTEX_WAKE, 1);
    loop {
        real_futex(&lender.is_ready, libc::FUTEX_WAIT, 1);
    }
}

fn thread_pointer() -> usize {
    let pointer;
    // SAFETY: it only reads. On x86-64 the thread's control block begins with its own address.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        asm!("mov {}, fs:0", out(reg) pointer, options(nostack));
        #[cfg(target_arch = "aarch64")]
        asm!("mrs {}, tpidr_el0", out(reg) pointer, options(nostack));
    }
    pointer
}

#[cfg(target_arch = "x86_64")]
unsafe fn set_thread_pointer(pointer: usize) {
    const HWCAP2_FSGSBASE: libc::c_ulong = 2;
    const ARCH_SET_FS: usize = 0x1002;
    // Linux allows the instruction since 5.9.
    if libc::getauxval(libc::AT_HWCAP2) & HWCAP2_FSGSBASE != 0 {
        asm!("wrfsbase {}", in(reg) pointer, options(nostack));
    } else {
        asm!(
            "syscall",
            inout("rax") libc::SYS_arch_prctl => _,
            in("rdi") ARCH_SET_FS,
            in("rsi") pointer,
            out("rcx") _,
            out("r11") _,
            options(nostack),
        );
    }
}

#[cfg(target_arch = "aarch64")]
unsafe fn set_thread_pointer(pointer: usize) {
    asm!("msr tpidr_el0, {}", in(reg) pointer, options(nostack));
}
