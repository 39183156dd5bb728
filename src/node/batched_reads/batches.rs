//! The batches that a worker is filling or has sent, by node and in order.

use std::collections::VecDeque;

use ringfort_cluster::{MapVersion, NodeId};
use ringfort_protocol::Args;

use super::wire::{self, ReadHead};

/// A batch gets no further command once its request, or its expected response, has this size.
const BATCH_BYTES_SOFT: usize = 256 << 10;
/// The moving average of reply sizes covers about this many replies.
const REPLIES_AVERAGED: usize = 256;
/// What a read takes in addition to its reply.
const READ_OVERHEAD_BYTES: usize = 64;

/// Who waits for the answer to a read.
#[derive(Clone, Copy)]
pub(super) enum Asker {
    Nobody,
    Probe,
    /// The key at `position` of the run that has this number.
    Key {
        number: u32,
        position: u32,
    },
}

#[derive(Clone, Copy)]
pub(super) struct Read {
    pub asker: Asker,
    /// The place of its group.
    pub place: u16,
}

pub(super) struct Batch {
    pub id: u64,
    pub request: Vec<u8>,
    pub reads: Vec<Read>,
    /// `None` until it is sent.
    pub sent_at: Option<u64>,
    is_full: bool,
}

#[derive(Default)]
pub(super) struct Batches {
    /// There are few nodes, so a list is the fastest map.
    pub by_node: Vec<(NodeId, VecDeque<Batch>)>,
    pub has_unsent: bool,
    /// The reads in all batches, and the size of their requests.
    pub reads: usize,
    pub bytes: usize,
    next_id: u64,
    reply_bytes_mean: usize,
}

impl Batches {
    /// `seed` must be random, so that a response for another process or worker matches no batch.
    pub fn new(seed: u64) -> Self {
        Self {
            next_id: seed,
            ..Self::default()
        }
    }

    #[inline]
    pub fn of(&mut self, node: NodeId) -> &mut VecDeque<Batch> {
        let at = self
            .by_node
            .iter()
            .position(|it| it.0 == node)
            .unwrap_or_else(|| {
                self.by_node.push((node, VecDeque::new()));
                self.by_node.len() - 1
            });
        &mut self.by_node[at].1
    }

    /// The reads that are added between two calls of [`Batches::close_full`] share their node's batch.
    #[inline]
    pub fn add(
        &mut self,
        (node, version): (NodeId, MapVersion),
        place: usize,
        asker: Asker,
        head: ReadHead,
        args: &Args,
    ) {
        if self
            .of(node)
            .back()
            .is_none_or(|it| it.is_full || it.sent_at.is_some())
        {
            self.open(node, version);
        }
        let batch = self.of(node).back_mut().expect("a batch is open");
        let at = batch.request.len();
        wire::put_read(&mut batch.request, head, args);
        batch.reads.push(Read {
            asker,
            place: place as u16,
        });
        self.bytes += batch.request.len() - at;
        self.reads += 1;
    }

    #[inline(never)]
    fn open(&mut self, node: NodeId, version: MapVersion) {
        (self.next_id, self.has_unsent) = (self.next_id.wrapping_add(1), true);
        let (id, mut request) = (self.next_id, Vec::with_capacity(2048));
        wire::put_request_head(&mut request, id, version);
        self.of(node).push_back(Batch {
            id,
            request,
            reads: Vec::with_capacity(64),
            sent_at: None,
            is_full: false,
        });
    }

    #[inline]
    pub fn close_full(&mut self) {
        if self.bytes.max(self.expected_bytes(self.reads)) >= BATCH_BYTES_SOFT {
            let each = self.expected_bytes(1);
            for batch in self.by_node.iter_mut().filter_map(|it| it.1.back_mut()) {
                batch.is_full =
                    batch.request.len().max(batch.reads.len() * each) >= BATCH_BYTES_SOFT;
            }
        }
    }

    pub fn has_reads_of(&self, place: usize) -> bool {
        let batches = self.by_node.iter().flat_map(|it| &it.1);
        batches
            .flat_map(|it| &it.reads)
            .any(|it| usize::from(it.place) == place)
    }

    /// Removes the oldest batch of a node.
    pub fn pop(&mut self, node: NodeId) -> Option<Batch> {
        let batch = self.of(node).pop_front()?;
        self.reads -= batch.reads.len();
        self.bytes -= batch.request.len() - wire::REQUEST_HEAD_BYTES;
        Some(batch)
    }

    /// Estimates the memory for the replies to this many reads.
    #[inline]
    pub fn expected_bytes(&self, reads: usize) -> usize {
        reads * (self.reply_bytes_mean + READ_OVERHEAD_BYTES)
    }

    pub fn count_replies(&mut self, replies: usize, bytes: usize) {
        self.reply_bytes_mean =
            (self.reply_bytes_mean * REPLIES_AVERAGED + bytes) / (REPLIES_AVERAGED + replies);
    }
}
