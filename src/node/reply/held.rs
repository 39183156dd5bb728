//! The [held reads](ringfort_commands::held_reads) of this node, from which the nodes of their clients fetch parts.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use bincode::{Decode, Encode};
use ringfort_commands::held_reads::HeldRead;

use crate::os::lock::Lock;

/// The reads of a command are dropped after this long without a request from the client's node.
const IDLE_SECONDS_MAX: u32 = 30;

/// A range of a held read's reply. The read is dropped once a range has reached its end, so an empty one there gives it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HeldRange {
    pub token: u64,
    pub index: u32,
    pub start: usize,
    pub end: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PartRequest {
    pub ranges: Vec<HeldRange>,
    /// Further tokens that are still needed.
    pub renewed: Vec<u64>,
}

#[derive(Default)]
pub struct HeldReads {
    commands: Mutex<BTreeMap<u64, Command>>,
    buffered_bytes: Arc<AtomicUsize>,
}

/// The reads that one command has held.
struct Command {
    reads: Vec<Option<Arc<Mutex<Buffered>>>>,
    left: usize,
    /// The limit for the buffers of all reads.
    buffer_bytes: usize,
    idle_seconds: u32,
}

/// Each part costs a run of the whole read, so several are written at once while there is room.
struct Buffered {
    read: HeldRead,
    start: usize,
    buffer: Vec<u8>,
    all_bytes: Arc<AtomicUsize>,
}

impl Buffered {
    fn append(&mut self, range: &HeldRange, buffer_bytes: usize, out: &mut Vec<u8>) -> Option<()> {
        if let HeldRead::Built(reply) = &self.read {
            out.extend_from_slice(reply.get(range.start..range.end)?);
            return Some(());
        }
        let mut at = range.start;
        while at < range.end {
            if !(self.start..self.start + self.buffer.len()).contains(&at) {
                self.fill(at..range.end, buffer_bytes);
            }
            let rest = Some(&self.buffer[at - self.start..]).filter(|it| !it.is_empty())?;
            let bytes = rest.len().min(range.end - at);
            out.extend_from_slice(&rest[..bytes]);
            at += bytes;
        }
        Some(())
    }

    /// Writes at least this range. It takes half of the free room, so that later reads get some too.
    fn fill(&mut self, range: Range<usize>, buffer_bytes: usize) {
        self.clear();
        let room = buffer_bytes.saturating_sub(self.all_bytes.load(Relaxed)) / 2;
        let end = (range.start.saturating_add(room).max(range.end)).min(self.read.bytes());
        self.start = range.start;
        let range = range.start.min(end)..end;
        self.all_bytes.fetch_add(range.len(), Relaxed);
        self.buffer = self.read.part(range.clone());
        (self.all_bytes).fetch_sub(range.len() - self.buffer.len(), Relaxed);
    }

    fn clear(&mut self) {
        (self.all_bytes).fetch_sub(std::mem::take(&mut self.buffer).len(), Relaxed);
    }
}

impl Drop for Buffered {
    fn drop(&mut self) {
        self.clear();
    }
}

impl HeldReads {
    pub(crate) fn add(&self, token: u64, reads: Vec<HeldRead>, buffer_bytes: usize) {
        if reads.is_empty() {
            return;
        }
        crate::os::reached("reads held", reads.len());
        let buffered = |read| Buffered {
            read,
            start: 0,
            buffer: Vec::new(),
            all_bytes: self.buffered_bytes.clone(),
        };
        let command = Command {
            left: reads.len(),
            reads: (reads
                .into_iter()
                .map(|it| Some(Arc::new(Mutex::new(buffered(it))))))
            .collect(),
            buffer_bytes,
            idle_seconds: 0,
        };
        self.commands.locked().insert(token, command);
    }

    /// The ranges, one after the other. `None` if a read is no longer held. It may take long, so no worker may call it.
    pub fn answer(&self, request: &PartRequest) -> Option<Vec<u8>> {
        for token in &request.renewed {
            self.commands
                .locked()
                .entry(*token)
                .and_modify(|it| it.idle_seconds = 0);
        }
        let mut out = Vec::new();
        for range in &request.ranges {
            match self.find(range) {
                Some((read, buffer_bytes)) => {
                    let mut read = read.locked();
                    read.append(range, buffer_bytes, &mut out)?;
                    if range.end == read.read.bytes() {
                        self.remove(range);
                    }
                }
                None if range.start == range.end => {}
                None => return None,
            }
        }
        Some(out)
    }

    fn find(&self, range: &HeldRange) -> Option<(Arc<Mutex<Buffered>>, usize)> {
        let mut all = self.commands.locked();
        let command = all.get_mut(&range.token)?;
        command.idle_seconds = 0;
        Some((
            command.reads.get(range.index as usize)?.clone()?,
            command.buffer_bytes,
        ))
    }

    fn remove(&self, range: &HeldRange) -> Option<()> {
        let mut all = self.commands.locked();
        let command = all.get_mut(&range.token)?;
        command.reads.get_mut(range.index as usize)?.take()?;
        command.left -= 1;
        (command.left == 0).then(|| drop(all.remove(&range.token)))
    }

    /// Drops the reads whose outlines were lost or discarded. Call it once a second. It counts calls, so that a stall drops nothing.
    pub(crate) fn expire(&self) {
        self.commands.locked().retain(|_, it| {
            it.idle_seconds += 1;
            it.idle_seconds <= IDLE_SECONDS_MAX
        });
    }

    /// Whether a client is probably being sent a reply from here.
    pub fn are_in_use(&self) -> bool {
        self.commands
            .locked()
            .values()
            .any(|it| it.idle_seconds <= 1)
    }
}
