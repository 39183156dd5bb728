//! Messages pushed to clients: pub/sub, invalidations, keyspace events and MONITOR.
//!
//! [`PubSub`] and [`Caches`] decide who gets which message, and queue actions. This file executes
//! those actions, and passes them the notifications from other nodes.

mod batches;
pub(crate) mod behind_commits;
pub mod catch_up;
pub(crate) mod commit_messages;
pub(crate) mod event_setting;
pub(crate) mod events;
pub(crate) mod gaps;
mod held;
pub mod monitor;
mod prefixes;
pub(crate) mod pubsub;
pub mod tracking;
pub(crate) mod wire;

use std::collections::btree_map::Entry;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;

use ringfort_cluster::NodeId;
use ringfort_commands::scripting::ScriptClient;
use ringfort_commands::tally::{ScriptReader, ScriptReads};
use ringfort_commands::Session;

use crate::capability::Capability;
use crate::clients::OpenConn;
use crate::context::{Context, Dispatcher};
use crate::forward::LinkContext;
use crate::peer::PeerWorker;
use crate::reply::io::{BatchId, ChangedBy, Message, Published};
use crate::reply::pieces::FanOut;
use crate::request::caller::Caller;
use crate::request::target::{ConnKey, ReplyTo};
pub(crate) use batches::{end_batch, take_message};
use catch_up::Asker;
use gaps::{Gap, Gaps, Receiver};
pub(crate) use held::follow_lease;
use pubsub::{Ack, PubSub, PubsubAction};
use tracking::{script_reads, Caches, KeyChanges, Relay, TrackingAction};
use wire::NotifyRecord;

/// What notifications need from the worker.
pub trait NotifyHost: Dispatcher {
    fn notifier(&mut self) -> (&mut Notifier, LinkContext<'_>);
}

/// The subscribers and tracking clients of one worker.
pub struct Notifier {
    pub pubsub: PubSub,
    pub caches: Caches,
    pub gaps: Gaps,
    pub(crate) catch_ups: catch_up::CatchUps,
    pub(crate) publishers: behind_commits::WaitingPublishers,
    /// Set while the node lacks its metadata lease.
    pub(crate) held: Option<held::HeldMessages>,
    // Shared with the other workers.
    pub interests: Arc<pubsub::interests::Interests>,
    pub trackers: Arc<tracking::Trackers>,
    pub event_setting: Arc<event_setting::LatestEventSetting>,
}

impl Notifier {
    /// Writes a message to this worker's subscribers.
    pub(crate) fn deliver(&mut self, cx: &mut Context, published: Arc<Published>) {
        if let Some(held) = &mut self.held {
            return held.push(published);
        }
        if let Some(node) = published.publisher {
            let affected = self.pubsub.take_unknown_to(node);
            self.disconnect(cx, affected);
        }
        let mut fan_out = FanOut::default();
        let send = |conn, bytes: &[u8]| match fan_out.share(bytes) {
            Some(shared) => cx.io.push_shared(conn, shared),
            None => cx.io.push(conn, bytes),
        };
        self.pubsub
            .deliver(&published, cx.view.current(&cx.shared.view), send);
    }

    fn disconnect(&mut self, cx: &mut Context, affected: Vec<(u64, ConnKey)>) {
        if !affected.is_empty() {
            let clients = affected.len();
            tracing::warn!(
                clients,
                "subscribers may have missed messages; disconnecting them"
            );
        }
        for (client, conn) in affected {
            // It must get no later message before it is closed.
            self.pubsub.unsubscribe_all(client);
            cx.io.hang_up(conn);
            cx.flush_wanted = true;
        }
    }
}

/// Executes the queued actions. Those of tracking come first, so that another node learns of a
/// tracking client before it receives the barrier that confirms this.
#[inline]
pub fn run_actions(worker: &mut impl NotifyHost) {
    while let Some(action) = worker.notifier().0.caches.take_action() {
        run_tracking_action(worker, action);
        worker.cx_mut().flush_wanted = true;
    }
    while let Some(action) = worker.notifier().0.pubsub.take_action() {
        run_pubsub_action(worker, action);
        worker.cx_mut().flush_wanted = true;
    }
}

fn run_tracking_action(worker: &mut impl NotifyHost, action: TrackingAction) {
    let (_, links) = worker.notifier();
    match action {
        TrackingAction::Announce(tracks) => broadcast(links, &NotifyRecord::Tracks(tracks)),
        TrackingAction::ToNode(node, changes) => {
            if let Some(peers) = links.peers {
                peers.push_changes(node, changes.all, changes.records());
            }
        }
        TrackingAction::ToWorker(to, changes) => worker.task(to, move |there| {
            let (notifier, links) = there.notifier();
            notifier.caches.invalidate(&changes, &links.cx.io);
            run_actions(there);
        }),
        TrackingAction::Push(to, conn, message) => {
            worker.task(to, move |there| there.cx_mut().io.push(conn, &message));
        }
    }
}

fn run_pubsub_action(worker: &mut impl NotifyHost, action: PubsubAction) {
    let (notifier, mut links) = worker.notifier();
    match action {
        PubsubAction::Announce(topic, name, subscribers) => {
            broadcast(links, &NotifyRecord::Interest(topic, &name, subscribers));
        }
        PubsubAction::AnnounceAtReplicaPort(topic, name, subscribers) => {
            if links.cx.has(Capability::REPLICA_PORT_INTERESTS) {
                broadcast(
                    links,
                    &NotifyRecord::AtReplicaPort(topic, &name, subscribers),
                );
            }
        }
        PubsubAction::Barrier(node, id) => send(&mut links, node, &NotifyRecord::Barrier(id)),
        PubsubAction::Post(published, to) => batches::post(worker, published, &to),
        PubsubAction::Tell(to, note) => batches::tell(worker, to, note),
        PubsubAction::ToNode(node, it) => _ = pass_on(worker, Receiver::Node(node), it, &[]),
        PubsubAction::ToWorker(to, it) => _ = pass_on(worker, Receiver::Worker(to), it, &[]),
        PubsubAction::Deliver(published) => notifier.deliver(links.cx, published),
        PubsubAction::Confirm((target, reply)) => links.cx.io.complete(target, &reply),
        PubsubAction::PassAck(to, ack) if to < links.cx.reader.workers => {
            worker.task(to, move |there| {
                let now = there.cx_mut().refresh_monotonic();
                there.notifier().0.pubsub.on_barrier_ack(ack, now);
                run_actions(there);
            });
        }
        PubsubAction::PassAck(..) => {} // The ID is invalid.
        PubsubAction::Disconnect(client, conn) => disconnect(worker, vec![(client, conn)]),
        PubsubAction::Missed(gap, messages) => {
            links.cx.io.stats.messages_dropped.add(messages as u64);
            disconnect_subscribers(worker, &gap);
        }
        PubsubAction::InvalidateAll => notifier.caches.invalidate_all(&links.cx.io),
    }
}

/// Sends a message to another node or worker, or drops it and returns false if that is too far behind. `workers` are those of that node
/// that hold it back as part of its batch, as in a [`NotifyRecord::Post`].
fn pass_on(
    worker: &mut impl NotifyHost,
    to: Receiver,
    published: Arc<Published>,
    workers: &[u8],
) -> bool {
    let may_send = report_gap(worker, to);
    let (notifier, LinkContext { cx, peers }) = worker.notifier();
    let (topic, channel) = (published.topic, published.channel());
    match to {
        Receiver::Node(node) if may_send => {
            let record = match published.batch.filter(|_| !workers.is_empty()) {
                Some(batch) => NotifyRecord::Post {
                    batch: batch.id,
                    workers,
                    message: (topic, channel, published.message()),
                },
                None => NotifyRecord::Message(topic, channel, published.message()),
            };
            if peers.is_some_and(|peers| peers.push_message(node, &record)) {
                return true;
            }
        }
        Receiver::Worker(to)
            if may_send && cx.shared.inboxes[usize::from(to)].takes_message(published.cost()) =>
        {
            cx.io.outgoing[usize::from(to)].push(Message::Published(published));
            return true;
        }
        _ => {}
    }
    notifier.gaps.0.entry(to).or_default().add(topic, channel);
    count_dropped(cx);
    false
}

/// Reports the gaps of all receivers that have caught up. To be called in every cycle.
pub(crate) fn report_gaps(worker: &mut impl NotifyHost) {
    for to in Vec::from_iter(worker.notifier().0.gaps.0.keys().copied()) {
        report_gap(worker, to);
    }
}

/// Tells a receiver what it has missed. False if there is such a gap, and it cannot be told yet.
#[inline]
fn report_gap(worker: &mut impl NotifyHost, to: Receiver) -> bool {
    let (notifier, mut links) = worker.notifier();
    let Entry::Occupied(gap) = notifier.gaps.0.entry(to) else {
        return true;
    };
    let node = match to {
        Receiver::Node(node) => node,
        Receiver::Worker(to) if links.cx.shared.inboxes[usize::from(to)].takes_message(0) => {
            let gap = gap.remove();
            worker.task(to, move |there| disconnect_subscribers(there, &gap));
            return true;
        }
        Receiver::Worker(_) => return false,
    };
    let topology = &links.cx.shared.topology;
    if !topology.current().nodes.contains_key(&node) || planted!(GapNotReported) {
        gap.remove();
        return true;
    }
    // Until its subscriptions are known again, it would miss further messages.
    let is_back = notifier
        .interests
        .knows_all_of(node, links.cx.shared.links.workers_of(node));
    if !is_back || !links.to(node).is_some_and(|it| it.has_room(node)) {
        return false;
    }
    match gap.remove() {
        Gap::All if !notifier.pubsub.has_published.get() => {}
        Gap::All => send(&mut links, node, &NotifyRecord::MissedAll),
        Gap::Channels(channels) => {
            for (topic, channel) in channels {
                send(&mut links, node, &NotifyRecord::Missed(topic, &channel));
            }
        }
    }
    true
}

/// Closes the connections of this worker that have missed messages, so that they resubscribe.
pub(crate) fn disconnect_subscribers(worker: &mut impl NotifyHost, gap: &Gap) {
    let affected = worker.notifier().0.pubsub.affected_by(gap);
    disconnect(worker, affected);
}

/// This node has lost slots. If there is a new master, the cluster clients that wait for keyspace events have not subscribed there.
pub fn on_slot_map_change(worker: &mut impl NotifyHost, has_new_master: bool) {
    let (notifier, LinkContext { cx, .. }) = worker.notifier();
    let view = cx.shared.view.current();
    notifier
        .pubsub
        .end_misplaced(&view, |conn, bytes| cx.io.push(conn, bytes));
    cx.flush_wanted = true;
    let misses_events = has_new_master && cx.live.notify_keyspace_events != 0;
    let affected = if misses_events {
        notifier.pubsub.event_clients()
    } else {
        Vec::new()
    };
    disconnect(worker, affected);
}

fn disconnect(worker: &mut impl NotifyHost, affected: Vec<(u64, ConnKey)>) {
    let (notifier, links) = worker.notifier();
    notifier.disconnect(links.cx, affected);
    run_actions(worker);
}

fn send(links: &mut LinkContext, node: NodeId, record: &NotifyRecord) {
    if let Some(peers) = &mut links.peers {
        peers.push_notification(node, record);
        links.cx.flush_wanted = true;
    }
}

fn broadcast(mut links: LinkContext, record: &NotifyRecord) {
    for node in links.nodes() {
        send(&mut links, node, record);
    }
}

fn count_dropped(cx: &Context) {
    cx.io.stats.messages_dropped.add(1);
    let dropped = cx.io.stats.messages_dropped.get();
    if dropped.is_power_of_two() {
        tracing::warn!(
            worker = cx.number,
            dropped,
            "pub/sub delivery cannot keep up with publishers; dropping messages"
        );
    }
}

/// To be called before a connection closes.
pub fn on_disconnect(worker: &mut impl NotifyHost, client: u64) {
    let (notifier, _) = worker.notifier();
    if !planted!(SubscriptionOutlivesClient) {
        notifier.pubsub.unsubscribe_all(client);
    }
    notifier.caches.remove(client);
    run_actions(worker);
}

/// What is known about a command that is about to be answered.
#[derive(Default)]
pub(crate) struct Answered {
    pub needs_barrier: bool,
    pub is_publish: bool,
}

/// Answers a connection or server command. The reply waits for the other nodes if the command has
/// published, subscribed or enabled tracking, or if it `needs_barrier`. Later messages are sent after it.
pub(crate) fn answer(
    worker: &mut impl NotifyHost,
    session: &Session,
    conn: &OpenConn,
    wanted: bool,
    reply: &[u8],
    Answered {
        needs_barrier,
        is_publish,
    }: Answered,
) {
    let (notifier, links) = worker.notifier();
    let subscriber = (notifier.pubsub.has_new_subscriber.take()).then_some(session.id);
    let needs_barrier = notifier.caches.has_new_client.take() || needs_barrier;
    if is_publish && notifier.pubsub.is_posting.get() && !planted!(PublishAnsweredEarly) {
        let target = links.cx.io.target(conn, Caller::of(session), wanted);
        notifier.pubsub.unconfirmed.push((target, reply.to_vec()));
        links.cx.flush_wanted = true;
    } else if (needs_barrier || subscriber.is_some()) && !links.nodes().is_empty() {
        let target = links.cx.io.target(conn, Caller::of(session), wanted);
        confirm_after_barrier(worker, target, reply.to_vec(), subscriber);
    } else {
        links.cx.answer(conn, wanted, reply);
    }
    if session.subscribed.is_any() {
        worker.cx_mut().io.outbox(conn).hold_messages();
    }
}

/// Completes a CLIENT TRACKING whose REDIRECT names a client of another node.
pub fn track_through(
    worker: &mut impl NotifyHost,
    session: &Session,
    conn: &OpenConn,
    relay: Relay,
) {
    let caches = &mut worker.notifier().0.caches;
    caches.add_relay(session.id, relay);
    caches.track(session);
    answer(worker, session, conn, true, b"+OK\r\n", Answered::default());
    run_actions(worker);
}

/// Answers once all reachable nodes have processed the notifications sent so far.
pub(crate) fn answer_after_barrier(worker: &mut impl NotifyHost, target: ReplyTo, reply: Vec<u8>) {
    confirm_after_barrier(worker, target, reply, None);
}

fn confirm_after_barrier(
    worker: &mut impl NotifyHost,
    target: ReplyTo,
    reply: Vec<u8>,
    subscriber: Option<u64>,
) {
    let (
        Notifier {
            pubsub, interests, ..
        },
        mut links,
    ) = worker.notifier();
    let mut nodes = interests.nodes();
    nodes.retain(|node| links.to(*node).is_some());
    if nodes.is_empty() {
        return links.cx.io.complete(target, &reply);
    }
    pubsub.confirm_after_barrier(nodes, (target, reply), subscriber, links.cx.monotonic());
    run_actions(worker);
}

/// Sends delayed invalidations at the end of a turn. Returns whether more will follow soon.
#[cold]
pub(crate) fn send_invalidations(worker: &mut impl NotifyHost) -> bool {
    let (notifier, LinkContext { cx, .. }) = worker.notifier();
    // The workers share the limit equally.
    let keys_max = match cx.live.tracking_table_max_keys {
        0 => usize::MAX,
        total => total.div_ceil(u64::from(cx.reader.workers)) as usize,
    };
    let has_more = notifier.caches.end_turn(&cx.io, keys_max, &mut cx.rng);
    run_actions(worker);
    has_more
}

/// Sends this worker's complete state to a node that has reconnected or caught up.
pub(crate) fn resync(worker: &mut impl NotifyHost, node: NodeId) {
    let (notifier, LinkContext { cx, peers }) = worker.notifier();
    let Some(peers) = peers else {
        return;
    };
    cx.flush_wanted = true;
    // It comes first, because a starting node serves once it has the subscriptions.
    let pause = cx.shared.pause.active(cx.now());
    if let Some(it) = pause.filter(|it| it.covers_cluster && cx.has(Capability::SHARED_PAUSE)) {
        let (left_ms, writes_only) = (it.until.0.saturating_sub(cx.now().0), it.writes_only);
        peers.push_notification(
            node,
            &NotifyRecord::Pause {
                left_ms,
                writes_only,
            },
        );
    }
    if notifier.interests.commits_publish.load(Relaxed) && cx.has(Capability::CATCH_UPS) {
        peers.push_notification(node, &NotifyRecord::CommitsPublish);
    }
    let setting = notifier.event_setting.record(&cx.shared.settings);
    let parts =
        (notifier.interests).at_replica_port(pubsub::interests::SubscribedWorker::here(cx.number));
    let parts = (parts.iter()).filter(|_| cx.has(Capability::REPLICA_PORT_INTERESTS));
    let parts = parts.map(|(topic, name, count)| NotifyRecord::AtReplicaPort(*topic, name, *count));
    let interests = notifier.pubsub.interests().chain(parts);
    peers.resync_subscriptions(node, setting.into_iter().chain(interests));
    if !notifier.caches.is_empty() {
        peers.push_notification(node, &NotifyRecord::Tracks(true));
        // The node reports no changes until it has seen this, so the ack invalidates everything.
        notifier.pubsub.send_barrier(&[node]);
        run_actions(worker);
    }
}

/// A node is unreachable. It will not acknowledge barriers, and its invalidations may be lost.
pub(crate) fn on_node_lost(worker: &mut impl NotifyHost, node: NodeId) {
    let (notifier, links) = worker.notifier();
    notifier.pubsub.on_node_lost(node, links.cx.monotonic());
    notifier.gaps.0.insert(Receiver::Node(node), Gap::All);
    notifier.caches.invalidate_all(&links.cx.io);
    run_actions(worker);
}

/// The link from another node's worker has ended. Unless that `has_left` in good order, its last messages may be lost, and a node
/// that has crashed will not report this.
pub(crate) fn on_publisher_lost(worker: &mut impl NotifyHost, peer: PeerWorker, has_left: bool) {
    let (notifier, LinkContext { cx, .. }) = worker.notifier();
    let heard_from = &mut notifier.pubsub.heard_from;
    let was_heard = heard_from.contains(&peer);
    heard_from.retain(|it| *it != peer);
    // A first message waits for no ack if it is an event, or once the ack is overdue.
    let may_have_published = was_heard || cx.live.notify_keyspace_events != 0;
    if may_have_published && !has_left || cx.shared.impairments.is_silent(peer.node) {
        worker.task_everywhere(|there| disconnect_subscribers(there, &Gap::All));
    }
    worker.task_everywhere(move |there| {
        there.notifier().0.pubsub.on_publisher_lost(peer);
        run_actions(there);
    });
}

/// A node has sent its subscriptions again, so what this worker has published so far may have missed some.
fn after_resync(worker: &mut impl NotifyHost, node: NodeId) {
    let notifier = worker.notifier().0;
    if notifier.pubsub.has_published.get() {
        notifier.gaps.0.insert(Receiver::Node(node), Gap::All);
        report_gap(worker, Receiver::Node(node));
    }
}

/// Processes notifications from a worker of another node. Returns false if they are malformed.
pub(crate) fn receive(worker: &mut impl NotifyHost, from: PeerWorker, mut bytes: &[u8]) -> bool {
    let (mut changes, source) = (KeyChanges::default(), from.into());
    let (node, mut is_resync) = (from.node, false);
    let (mut is_valid, mut reads) = (true, Vec::new());
    while is_valid && !bytes.is_empty() {
        let (
            Notifier {
                pubsub,
                caches,
                interests,
                trackers,
                event_setting,
                ..
            },
            links,
        ) = worker.notifier();
        let shared = &links.cx.shared;
        match wire::take(&mut bytes) {
            // The unreadable rest may contain changes.
            None => (changes, is_valid) = (KeyChanges::ALL, false),
            Some(NotifyRecord::Resync) => {
                is_resync = true;
                interests.begin(source);
                trackers.set(source, false);
                // The changes that it could not send are lost.
                caches.report_locally(KeyChanges::ALL);
            }
            Some(NotifyRecord::Tracks(tracks)) => trackers.set(source, tracks),
            Some(NotifyRecord::Changed { by, key }) => {
                changes.keys.push((key.into(), ChangedBy::Request(by)));
            }
            Some(NotifyRecord::Read { client, since, key }) => {
                let (node, id) = (shared.node_id().0, client);
                let client = ScriptClient { node, id };
                add_read(&mut reads, ScriptReader { client, since }, key);
            }
            Some(NotifyRecord::AllChanged) => changes.all = true,
            Some(NotifyRecord::EventSetting(setting)) => {
                event_setting.receive(setting, &shared.settings);
            }
            Some(NotifyRecord::Interest(topic, name, count)) => {
                interests.set(source, topic, &name.into(), count);
            }
            Some(NotifyRecord::AtReplicaPort(topic, name, count)) => {
                interests.change_at_replica_port(source, (topic, &name.into()), |_| count);
            }
            Some(NotifyRecord::Message(topic, channel, message)) => {
                pubsub.note_heard(from);
                pubsub.on_remote_message(node, topic, channel, message);
            }
            Some(NotifyRecord::Post {
                batch,
                workers,
                message,
            }) => {
                let (publisher, id) = (from, batch);
                let workers = workers
                    .as_chunks()
                    .0
                    .iter()
                    .map(|it| u16::from_le_bytes(*it));
                let workers = workers.filter(|it| *it < links.cx.reader.workers);
                pubsub.note_heard(from);
                pubsub.on_remote_post(
                    BatchId { publisher, id },
                    workers,
                    message,
                    links.cx.monotonic(),
                );
            }
            Some(NotifyRecord::Note(to, note)) => batches::take_note(worker, from, to, note),
            Some(NotifyRecord::Missed(topic, channel)) => {
                let gap = Gap::Channels(vec![(topic, channel.into())]);
                worker.task_everywhere(move |there| disconnect_subscribers(there, &gap));
            }
            Some(NotifyRecord::Pause {
                left_ms,
                writes_only,
            }) => {
                shared.pause.adopt(left_ms, writes_only, links.cx.now());
            }
            Some(NotifyRecord::MissedAll) => {
                worker.task_everywhere(|there| disconnect_subscribers(there, &Gap::All));
            }
            Some(NotifyRecord::Barrier(id)) => acknowledge(worker, node, id),
            Some(NotifyRecord::CatchUp(id)) => {
                catch_up::on_request(worker, Asker::Subscriber, node, id)
            }
            Some(NotifyRecord::PublisherCatchUp(id)) => {
                catch_up::on_request(worker, Asker::Publisher, node, id)
            }
            Some(NotifyRecord::CommitsPublish) => interests.commits_publish.store(true, Relaxed),
            Some(NotifyRecord::BarrierAck(id)) => {
                let quiet_us = 0;
                pubsub.on_barrier_ack(Ack { id, node, quiet_us }, links.cx.monotonic());
            }
            Some(NotifyRecord::TimedAck { id, quiet_us }) => {
                pubsub.on_barrier_ack(Ack { id, node, quiet_us }, links.cx.monotonic());
            }
        }
        run_actions(worker);
    }
    (reads.into_iter()).for_each(|it| script_reads::deliver(worker, it));
    worker.notifier().0.caches.report_locally(changes);
    if is_resync {
        worker.task_everywhere(move |there| after_resync(there, node));
    }
    report_gap(worker, Receiver::Node(node));
    run_actions(worker);
    is_valid
}

fn acknowledge(worker: &mut impl NotifyHost, node: NodeId, id: u64) {
    let (notifier, mut links) = worker.notifier();
    let quiet_us = notifier.interests.activity.quiet_us(links.cx.monotonic());
    let ack = match links.cx.has(Capability::PUBLISH_TIMES) {
        true => NotifyRecord::TimedAck { id, quiet_us },
        false => NotifyRecord::BarrierAck(id),
    };
    send(&mut links, node, &ack);
}

/// Joins the consecutive keys of one reader.
fn add_read(reads: &mut Vec<ScriptReads>, reader: ScriptReader, key: &[u8]) {
    match reads.last_mut().filter(|it| it.reader == reader) {
        Some(last) => last.keys.push(key.into()),
        None => reads.push(ScriptReads {
            reader,
            keys: vec![key.into()],
            are_too_many: false,
        }),
    }
}
