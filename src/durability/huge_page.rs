//! A buffer for direct I/O. The kernel looks up every page of such a write, and has to allocate and clear each new one.
//! One huge page costs a fraction of 512 small ones.

use std::io;
use std::ops::{Deref, DerefMut};

use memmap2::{Advice, MmapMut};

/// [`HugePage::BYTES`] of memory, aligned to that size. It does not come from the allocator, where it would count
/// towards `maxmemory` and make every snapshot evict keys.
pub struct HugePage {
    memory: MmapMut,
    begin: usize,
}

impl HugePage {
    pub const BYTES: usize = 2 << 20;

    /// # Errors
    /// If the system is out of memory.
    pub fn new() -> io::Result<Self> {
        let memory = MmapMut::map_anon(2 * Self::BYTES)?;
        // If huge pages are unavailable, normal pages work too.
        let _ = memory.advise(Advice::HugePage);
        let begin = memory.as_ptr().align_offset(Self::BYTES);
        Ok(Self { memory, begin })
    }
}

impl Deref for HugePage {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.begin..][..Self::BYTES]
    }
}

impl DerefMut for HugePage {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.begin..][..Self::BYTES]
    }
}
