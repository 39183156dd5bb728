//! Memory for writes that go past the system's cache. The system looks each page of such a write up, and has to find and clear each one that is new: one huge
//! page costs a small part of what 512 small ones do.

use std::io;
use std::ops::{Deref, DerefMut};

use memmap2::{Advice, MmapMut};

/// [`HugePage::BYTES`] at an address that is a multiple of them. They are not the allocator's: there they would count for `maxmemory`, and every snapshot would
/// cost keys.
pub struct HugePage {
    memory: MmapMut,
    begin: usize,
}

impl HugePage {
    pub const BYTES: usize = 2 << 20;

    /// # Errors
    /// When the system has no memory.
    pub fn new() -> io::Result<Self> {
        let memory = MmapMut::map_anon(2 * Self::BYTES)?;
        // Where there are no huge pages small ones will do.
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
