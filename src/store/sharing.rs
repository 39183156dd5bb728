//! Copy-on-write for the parts that a large value shares with its clones.

use std::sync::atomic::{fence, Ordering};
use std::sync::Arc;

/// The size of an [`Arc`]'s reference counts.
pub(super) const ARC_BYTES: usize = 2 * std::mem::size_of::<usize>();

/// Mutable access to a shared part, which is cloned first if there are other references. Like [`Arc::make_mut`], but
/// without a locked instruction if there are none.
#[inline]
pub(super) fn own<T: Clone>(shared: &mut Arc<T>) -> &mut T {
    if Arc::strong_count(shared) > 1 {
        *shared = Arc::new(T::clone(shared));
    }
    // Orders the other owners' reads, which preceded their drops, before our writes.
    fence(Ordering::Acquire);
    // SAFETY: this is the only strong reference, and it is borrowed exclusively. The store keeps no
    // weak references.
    unsafe { &mut *Arc::as_ptr(shared).cast_mut() }
}
