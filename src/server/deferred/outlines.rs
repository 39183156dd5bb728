//! Turns an [outline](ringfort_node::held_reads) into its reply. Each part is fetched when the client has taken the previous one.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use ringfort_cluster::NodeId;
use ringfort_control_plane::held_reads::fetch;
use ringfort_node::held_reads::{references, Reference};
use ringfort_node::os::{reached, reply_size};
use ringfort_node::reply::backlog::ComingReply;
use ringfort_node::reply::held::{HeldRange, PartRequest};
use ringfort_node::{take_notes, Local, Waiter};
use tokio::sync::mpsc::{channel, Sender};
use tokio::time::{timeout, Instant};

use super::search;

const PART_BYTES: usize = 1 << 20;
/// How often the other nodes are told that their reads are still needed.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// The reads that one request gives up.
const RELEASED_MAX: usize = 1 << 15;

const LOST: &[u8] =
    b"-UNKNOWN the command has run, but the node that held its reply has failed\r\n";

/// Delivers the reply, after the indexes that its scripts have flushed are gone. It frees its reads also if the client leaves.
pub async fn deliver(local: Local, waiter: Waiter, mut outline: Vec<u8>) {
    for flush in take_notes(&mut outline) {
        if let Err(error) = search::drop_indexes(&local.shared, &flush).await {
            local.update(|it| it.cx.io.complete_whole(waiter, error));
            return Parts::new(&local, outline).release().await;
        }
    }
    let mut parts = Parts::new(&local, outline);
    let bytes = parts.left_bytes;
    let (refusal, needs_whole) = {
        let io = &local.worker.lock().cx.io;
        let refusal = io.refusal(waiter, bytes, parts.largest_bytes());
        (refusal, io.needs_whole(waiter))
    };
    if let Some(refusal) = refusal {
        local.update(|it| it.cx.io.complete_whole(waiter, refusal));
        return parts.release().await;
    }
    // The simulator lowers this, so that its short replies have a few parts.
    let part_bytes = (reply_size(PART_BYTES) * 8).max(bytes / 4).min(PART_BYTES);
    let mut first = parts.next(part_bytes).await;
    while let (Some(whole), true) = (&mut first, needs_whole && parts.left_bytes > 0) {
        match parts.next(PART_BYTES).await {
            Some(part) => whole.extend(part),
            None => first = None,
        }
    }
    match first {
        Some(first) if parts.left_bytes > 0 => {
            reached("replies sent in parts", 1);
            let (sender, receiver) = channel(1);
            sender.try_send(first).expect("it is empty");
            let reply = ComingReply::new(bytes, receiver);
            local.update(|it| it.cx.io.complete_in_parts(waiter, reply));
            let (conn, _) = waiter.client().expect("only clients take parts");
            let wake = || local.update(|it| it.cx.io.touch(conn));
            // Without the sender, a connection that still lacks a part is closed.
            parts.send(sender, part_bytes, &wake).await;
            wake();
        }
        whole => local.update(|it| {
            it.cx
                .io
                .complete_whole(waiter, whole.unwrap_or(LOST.to_vec()))
        }),
    }
    parts.release().await;
}

enum Segment {
    /// A range of the outline.
    Text(Range<usize>),
    /// A held read, from this offset on.
    Held(Reference, usize),
}

/// What remains of a reply.
struct Parts<'a> {
    local: &'a Local,
    outline: Vec<u8>,
    segments: VecDeque<Segment>,
    left_bytes: usize,
    renewed_at: Instant,
}

impl<'a> Parts<'a> {
    fn new(local: &'a Local, outline: Vec<u8>) -> Self {
        let (mut segments, mut end, mut left_bytes) = (VecDeque::new(), 0, outline.len());
        for (at, reference) in references(&outline) {
            segments.extend((end < at.start).then_some(Segment::Text(end..at.start)));
            segments.push_back(Segment::Held(reference, 0));
            (end, left_bytes) = (at.end, left_bytes - at.len() + reference.bytes);
        }
        segments.extend((end < outline.len()).then_some(Segment::Text(end..outline.len())));
        Self {
            local,
            outline,
            segments,
            left_bytes,
            renewed_at: Instant::now(),
        }
    }

    /// The size of the largest held read.
    fn largest_bytes(&self) -> usize {
        let bytes = |segment: &Segment| match segment {
            Segment::Held(reference, _) => reference.bytes,
            Segment::Text(_) => 0,
        };
        self.segments.iter().map(bytes).max().unwrap_or(0)
    }

    /// Ends early if the connection or a node is lost.
    async fn send(
        &mut self,
        sender: Sender<Vec<u8>>,
        part_bytes: usize,
        wake: &impl Fn(),
    ) -> Option<()> {
        while self.left_bytes > 0 {
            if self.renewed_at.elapsed() >= RENEWAL_INTERVAL {
                self.renew().await;
            }
            if let Ok(room) = timeout(RENEWAL_INTERVAL, sender.reserve()).await {
                room.ok()?.send(self.next(part_bytes).await?);
                wake();
            }
        }
        Some(())
    }

    /// Fetches the next part. `None` if a node no longer has its share.
    async fn next(&mut self, bytes_max: usize) -> Option<Vec<u8>> {
        let (mut part, bytes) = (Vec::new(), bytes_max.min(self.left_bytes));
        part.reserve_exact(bytes);
        // For each node, its request and the places of its ranges in the part.
        let mut by_node = BTreeMap::<u128, (PartRequest, Vec<Range<usize>>)>::new();
        while part.len() < bytes {
            let (at, room) = (part.len(), bytes - part.len());
            let is_done = match self.segments.front_mut()? {
                Segment::Text(text) => {
                    let taken = text.len().min(room);
                    part.extend_from_slice(&self.outline[text.start..][..taken]);
                    text.start += taken;
                    text.start == text.end
                }
                Segment::Held(reference, start) => {
                    let end = reference.bytes.min(*start + room);
                    part.resize(at + end - *start, 0);
                    let (request, places) = by_node.entry(reference.node).or_default();
                    request.ranges.push(range_of(reference, *start..end));
                    places.push(at..part.len());
                    *start = end;
                    end == reference.bytes
                }
            };
            if is_done {
                self.segments.pop_front();
            }
        }
        for (node, (request, places)) in by_node {
            let fetched = fetch(&self.local.shared, NodeId(node), request).await?;
            let mut rest = &fetched[..];
            for place in places {
                part[place.clone()].copy_from_slice(rest.split_off(..place.len())?);
            }
        }
        self.left_bytes -= bytes;
        Some(part)
    }

    /// The remaining reads, by node.
    fn by_node(&self) -> BTreeMap<NodeId, Vec<HeldRange>> {
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for segment in &self.segments {
            if let Segment::Held(it, _) = segment {
                (by_node.entry(NodeId(it.node)).or_default())
                    .push(range_of(it, it.bytes..it.bytes));
            }
        }
        by_node
    }

    async fn renew(&mut self) {
        for (node, reads) in self.by_node() {
            let mut renewed = Vec::from_iter(reads.iter().map(|it| it.token));
            renewed.sort_unstable();
            renewed.dedup();
            let request = PartRequest {
                renewed,
                ranges: Vec::new(),
            };
            fetch(&self.local.shared, node, request).await;
        }
        self.renewed_at = Instant::now();
    }

    /// Reads that this misses expire.
    async fn release(self) {
        for (node, reads) in self.by_node() {
            for ranges in reads.chunks(RELEASED_MAX) {
                let request = PartRequest {
                    ranges: ranges.to_vec(),
                    renewed: Vec::new(),
                };
                fetch(&self.local.shared, node, request).await;
            }
        }
    }
}

fn range_of(reference: &Reference, range: Range<usize>) -> HeldRange {
    HeldRange {
        token: reference.token,
        index: reference.index,
        start: range.start,
        end: range.end,
    }
}
