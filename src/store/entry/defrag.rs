//! Reallocates an entry and its value, for defragmentation.

use std::alloc::{alloc, handle_alloc_error};
use std::ptr::NonNull;

use super::{layout_for, KeyEntry};
use crate::{Mover, Value};

impl KeyEntry {
    /// Moves the entry, and the blocks of its value, if `mover` says so.
    pub fn defrag(&mut self, mover: &mut Mover<'_>) {
        let (size, layout) = (self.size(), layout_for(self.size()));
        // SAFETY: the entry owns a block of this layout, of which `size` bytes are in use. The
        // block holds no pointer into itself.
        unsafe {
            if mover.should_move(self.0.as_ptr(), layout.size()) {
                let Some(moved) = NonNull::new(alloc(layout)) else {
                    handle_alloc_error(layout)
                };
                moved.copy_from_nonoverlapping(self.0, size);
                std::mem::replace(self, KeyEntry(moved)).free_shell();
            }
        }
        self.defrag_block(mover);
        if self.boxed().is_some() {
            // SAFETY: the body of a boxed entry is the aligned pointer of a `Box<Value>` that the
            // entry owns.
            let value = unsafe { self.0.add(self.body_offset()).cast::<Box<Value>>().as_mut() };
            mover.boxed(value);
            value.defrag(mover);
        }
    }
}
