//! Syncs logs when WAITAOF or a step of a transaction asks for it, and tells a leader what its followers have on disk. Raft
//! only reports what they have written, which under `everysec` may still be in the page cache.
//!
//! Messages may be lost. WAITAOF polls the leader, which then asks again.

use std::collections::BTreeMap;

use ringfort_cluster::{codec, GroupId, Index, Monotonic, NodeId, ReplicaId, Term};

use super::BlockingHost;
use crate::context::Context;
use crate::forward::wire::put_sync;
use crate::reply::io::UnsyncedReply;

/// A request without an answer is repeated after this time.
const REPEAT_US: u64 = 50_000;
/// A step that has waited this long for its leader's disk is answered as soon as a follower has synced it.
const OWN_DISK_US_MAX: u64 = 100_000;
/// A follower that has not been asked for this long is forgotten.
const FORGET_US: u64 = 60_000_000;

/// A committed entry of one replica. Replica ids are never reused, so it means the same after any
/// change of leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct ReplicaEntry {
    group: GroupId,
    replica: ReplicaId,
    index: Index,
    term: Term,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum SyncMessage {
    /// From a leader: sync your log through this entry.
    Request(ReplicaEntry),
    /// The answer, which a replica without a disk or without the entry never sends.
    Synced(ReplicaEntry),
}

/// What a leader knows of one follower.
#[derive(Default)]
struct Follower {
    synced: Index,
    asked: Index,
    asked_at: Monotonic,
}

/// One worker's part, as a leader and as a follower.
#[derive(Default)]
pub struct LogSyncs {
    followers: BTreeMap<(GroupId, ReplicaId), Follower>,
    /// A sync is running. All requests that arrive meanwhile share the next one.
    is_running: bool,
    /// The answers to send after the next sync, by leader and group.
    answers: BTreeMap<(NodeId, GroupId), ReplicaEntry>,
    /// The same for the replies to steps.
    replies: Vec<WaitingStep>,
}

struct WaitingStep {
    reply: UnsyncedReply,
    since: Monotonic,
    /// Whether the running sync began after it.
    is_covered: bool,
}

/// Counts the followers of the group at `place` that have synced the committed entry at `index`.
/// The others are asked to.
pub(super) fn synced_followers(host: &mut impl BlockingHost, place: usize, index: Index) -> u64 {
    let (blocking, cx) = host.blocking();
    let (replica, now) = (&cx.groups[place].replica, cx.monotonic());
    let (group, followers) = (replica.group(), &mut blocking.syncs.followers);
    let (mut count, mut requests) = (0, Vec::new());
    for &(id, node) in &cx.groups[place].standing.nodes {
        let matched = replica.matched(id).filter(|_| id != replica.id());
        let Some(written) = matched.map(|it| it.index.min(replica.committed())) else {
            continue;
        };
        if !followers.contains_key(&(group, id)) {
            followers.retain(|_, it| now.since_us(it.asked_at) < FORGET_US);
        }
        let follower = followers.entry((group, id)).or_insert_with(|| Follower {
            asked_at: now,
            ..Follower::default()
        });
        let is_asked = follower.asked >= index && now.since_us(follower.asked_at) < REPEAT_US;
        if follower.synced >= index {
            count += 1;
        } else if let Some(term) =
            (replica.term_at(written)).filter(|_| written >= index && !is_asked)
        {
            (follower.asked, follower.asked_at) = (written, now);
            let entry = ReplicaEntry {
                group,
                replica: id,
                index: written,
                term,
            };
            requests.push((node, SyncMessage::Request(entry)));
        }
    }
    for (node, request) in requests {
        send(host, node, request);
    }
    count
}

/// Handles a message of another node, on any worker.
pub(crate) fn receive<H: BlockingHost>(host: &mut H, from: NodeId, message: SyncMessage) {
    let (SyncMessage::Request(entry) | SyncMessage::Synced(entry)) = message;
    let Some(worker) = host.cx().worker_of_group(entry.group) else {
        return;
    };
    host.task(worker, move |there| match message {
        SyncMessage::Request(_) => on_request(there, from, entry),
        SyncMessage::Synced(_) => {
            let followers = &mut there.blocking().0.syncs.followers;
            if let Some(follower) = followers.get_mut(&(entry.group, entry.replica)) {
                follower.synced = follower.synced.max(entry.index);
            }
        }
    });
}

fn on_request(host: &mut impl BlockingHost, leader: NodeId, entry: ReplicaEntry) {
    let (blocking, cx) = host.blocking();
    let replica = cx.held_place(entry.group).map(|it| &cx.groups[it].replica);
    let has_entry = replica
        .is_some_and(|it| it.id() == entry.replica && it.has_persisted(entry.index, entry.term));
    if has_entry && cx.log.wal.is_some() {
        blocking.syncs.answers.insert((leader, entry.group), entry);
        start_sync(host);
    }
}

/// Delivers the replies that need the log to be on disk, once it is. Called at the end of each turn.
#[inline]
pub(crate) fn answer_steps(host: &mut impl BlockingHost) {
    let (blocking, cx) = host.blocking();
    if cx.io.queues.unsynced_replies.is_empty() && blocking.syncs.replies.is_empty() {
        return;
    }
    let (queued, now) = (
        std::mem::take(&mut cx.io.queues.unsynced_replies),
        cx.monotonic(),
    );
    // Unit tests count turns, so they cannot wait for the disk thread. The simulation covers that wait.
    if !cx.log.syncs_later() || cfg!(test) {
        return queued.into_iter().for_each(|reply| deliver(cx, reply));
    }
    let mut waiting = std::mem::take(&mut blocking.syncs.replies);
    waiting.extend(queued.into_iter().map(|reply| WaitingStep {
        reply,
        since: now,
        is_covered: false,
    }));
    let is_synced = |it: &mut WaitingStep| {
        now.since_us(it.since) >= OWN_DISK_US_MAX && is_synced_by_follower(host, &it.reply)
    };
    let synced = Vec::from_iter(waiting.extract_if(.., is_synced));
    let (blocking, cx) = host.blocking();
    synced.into_iter().for_each(|it| deliver(cx, it.reply));
    blocking.syncs.replies = waiting;
    if !blocking.syncs.replies.is_empty() {
        start_sync(host);
    }
}

fn is_synced_by_follower(host: &mut impl BlockingHost, reply: &UnsyncedReply) -> bool {
    reply.after.is_some_and(|(group, index)| {
        let place = host.cx().held_place(group);
        place.is_some_and(|place| synced_followers(host, place, index) > 0)
    })
}

fn deliver(cx: &mut Context, reply: UnsyncedReply) {
    cx.flush_wanted = true;
    match reply.follows_messages {
        true => (cx.io.queues.publishers_replies).push((reply.target, reply.reply)),
        false => cx.io.complete_with(reply.target, reply.reply),
    }
}

/// Has the disk thread sync all that this worker has written, unless it is still syncing.
pub(super) fn start_sync<H: BlockingHost>(host: &mut H) {
    let (blocking, cx) = host.blocking();
    let Some(wal) = cx.log.wal.as_ref().filter(|_| !blocking.syncs.is_running) else {
        return;
    };
    let (syncer, answers) = (wal.syncer(), std::mem::take(&mut blocking.syncs.answers));
    let (shared, worker) = (cx.shared.clone(), cx.number);
    for step in &mut blocking.syncs.replies {
        step.is_covered = true;
    }
    let submitted = host.disk_worker().submit(move || {
        // A failure is kept, and the log's next write reports it.
        let is_synced = syncer.sync().is_ok();
        shared.task_as(worker, move |host: &mut H| {
            for ((leader, _), entry) in answers.into_iter().filter(|_| is_synced) {
                send(host, leader, SyncMessage::Synced(entry));
            }
            let syncs = &mut host.blocking().0.syncs;
            syncs.is_running = false;
            let replies = Vec::from_iter(
                syncs
                    .replies
                    .extract_if(.., |it| it.is_covered && is_synced),
            );
            if !syncs.answers.is_empty() || is_synced && !syncs.replies.is_empty() {
                start_sync(host);
            }
            for step in replies {
                deliver(host.cx_mut(), step.reply);
            }
        });
    });
    host.blocking().0.syncs.is_running = submitted.is_ok();
}

fn send(host: &mut impl BlockingHost, node: NodeId, message: SyncMessage) {
    let (_, mut links) = host.forwarding();
    if let (Some(peers), Ok(bytes)) = (links.to(node), codec::encode(&message)) {
        peers.push_lossy(node, &bytes, put_sync);
        links.cx.flush_wanted = true;
    }
}

impl super::Blocking {
    /// Drops what it knows of other groups' followers.
    pub(crate) fn retain_groups(&mut self, keeps: &impl Fn(GroupId) -> bool) {
        self.syncs.followers.retain(|of, _| keeps(of.0));
    }
}
