//! The cluster's subscriptions as this node knows them: subscriber counts by name and worker. Says
//! where a message has to go and how many clients receive it. Shared by the node's workers.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use ringfort_cluster::NodeId;
use ringfort_commands::report::PubSubReport;
use ringfort_commands::tally::show_scripts;
use ringfort_commands::{ClientReach, Topic};
use ringfort_settings::glob::matches;

use super::activity::PublishActivity;
use crate::notify::prefixes::Patterns;
use crate::peer::PeerWorker;

/// A worker with subscribers or tracking clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscribedWorker {
    /// `None` is this node.
    pub node: Option<NodeId>,
    pub worker: u16,
}

impl SubscribedWorker {
    pub fn here(worker: u16) -> Self {
        Self { node: None, worker }
    }
}

impl From<PeerWorker> for SubscribedWorker {
    fn from(PeerWorker { node, worker }: PeerWorker) -> Self {
        let node = Some(node);
        Self { node, worker }
    }
}

/// Where a message has to go.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Destinations {
    /// Workers of this node.
    pub workers: Vec<u16>,
    pub nodes: Vec<NodeId>,
    /// The workers of those nodes.
    pub remote: Vec<PeerWorker>,
    /// The number of matching subscriptions on this node and on the others.
    pub here: u64,
    pub elsewhere: u64,
}

impl Destinations {
    /// Whether any of them is not this worker.
    pub fn leave(&self, worker: u16) -> bool {
        !self.nodes.is_empty() || self.workers.iter().any(|it| *it != worker)
    }

    /// Collects workers, each with its number of subscriptions.
    pub fn of(sources: impl Iterator<Item = (SubscribedWorker, u32)>) -> Self {
        let mut to = Self::default();
        for (source, count) in sources {
            if let Some(node) = source.node {
                to.elsewhere += u64::from(count);
                to.nodes.extend((!to.nodes.contains(&node)).then_some(node));
                let worker = source.worker;
                let peer = PeerWorker { node, worker };
                to.remote
                    .extend((!to.remote.contains(&peer)).then_some(peer));
            } else {
                to.here += u64::from(count);
                let is_new = !to.workers.contains(&source.worker);
                to.workers.extend(is_new.then_some(source.worker));
            }
        }
        to
    }

    pub fn is_empty(&self) -> bool {
        self.workers.is_empty() && self.nodes.is_empty()
    }
}

/// The names of one [`Topic`], each with its workers and their subscriber counts.
#[derive(Default)]
struct Names {
    sources: HashMap<Arc<[u8]>, Vec<(SubscribedWorker, u32)>>,
    /// How many of the names have subscribers on this node.
    here: u64,
}

/// Whose subscribers are counted: a reach, and the node that it is of. `None` is this node.
pub type Scope = (ClientReach, Option<NodeId>);

impl Names {
    fn subscribers_at(&self, node: Option<NodeId>, name: &[u8]) -> u64 {
        let sources = self.sources_of(name).filter(|it| it.0.node == node);
        sources.map(|it| u64::from(it.1)).sum()
    }

    fn set(&mut self, source: SubscribedWorker, name: &Arc<[u8]>, count: u32) {
        let sources = self.sources.entry(name.clone()).or_default();
        self.here -= u64::from(is_here(sources));
        match sources.iter_mut().find(|known| known.0 == source) {
            Some(known) => known.1 = count,
            None => sources.push((source, count)),
        }
        sources.retain(|known| known.1 > 0);
        self.here += u64::from(is_here(sources));
        if sources.is_empty() {
            self.sources.remove(name);
        }
    }

    fn sources_of(&self, name: &[u8]) -> impl Iterator<Item = (SubscribedWorker, u32)> + '_ {
        self.sources.get(name).into_iter().flatten().copied()
    }
}

fn is_here(sources: &[(SubscribedWorker, u32)]) -> bool {
    sources.iter().any(|(source, _)| source.node.is_none())
}

#[derive(Default)]
struct Table {
    /// By [`Topic`].
    names: [Names; 4],
    /// The part of these that came by a replica port.
    at_replica_port: [Names; 4],
    /// The names of [`Topic::Pattern`].
    patterns: Patterns,
    /// Remote workers that have sent a resync on their current link.
    synced: Vec<SubscribedWorker>,
}

impl Table {
    fn subscribers(&self, (reach, node): Scope, topic: Topic, name: &[u8]) -> u64 {
        let names = &self.names[topic as usize];
        let at_replica_port = || self.at_replica_port[topic as usize].subscribers_at(node, name);
        match reach {
            ClientReach::Cluster => names.sources_of(name).map(|it| u64::from(it.1)).sum(),
            ClientReach::Node => {
                (names.subscribers_at(node, name)).saturating_sub(at_replica_port())
            }
            ClientReach::ReplicaPort => at_replica_port(),
        }
    }

    /// The subscriptions that match a channel. Patterns do not match shard channels.
    #[inline]
    fn receivers<'a>(
        &'a self,
        topic: Topic,
        channel: &'a [u8],
    ) -> impl Iterator<Item = (SubscribedWorker, u32)> + 'a {
        let matching = (topic == Topic::Channel)
            .then(|| self.patterns.matching(channel))
            .into_iter()
            .flatten();
        let by_pattern =
            matching.flat_map(|pattern| self.names[Topic::Pattern as usize].sources_of(pattern));
        self.names[topic as usize]
            .sources_of(channel)
            .chain(by_pattern)
    }
}

#[derive(Default)]
pub struct Interests {
    table: RwLock<Table>,
    flags: Flags,
    pub(crate) activity: PublishActivity,
    /// A script or a transaction has published, on any node.
    pub(crate) commits_publish: AtomicBool,
}

/// Read for each command. They have their own cache line because every PUBLISH writes to the
/// table's lock.
#[derive(Default)]
#[repr(align(64))]
struct Flags {
    is_monitored: AtomicBool,
    has_subscribers: AtomicBool,
}

impl Interests {
    fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the table and keeps the flags consistent with it.
    fn update(&self, change: impl FnOnce(&mut Table)) {
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        change(&mut table);
        let topics = [Topic::Channel, Topic::Pattern, Topic::ShardChannel];
        let has_subscribers =
            (topics.iter()).any(|it| !table.names[*it as usize].sources.is_empty());
        self.flags.has_subscribers.store(has_subscribers, Relaxed);
        let is_monitored = !table.names[Topic::Commands as usize].sources.is_empty();
        if self.flags.is_monitored.swap(is_monitored, Relaxed) != is_monitored {
            show_scripts(is_monitored);
        }
    }

    /// Whether any connection in the cluster runs MONITOR.
    #[inline]
    pub fn is_monitored(&self) -> bool {
        self.flags.is_monitored.load(Relaxed)
    }

    /// Whether any connection in the cluster has a subscription.
    #[inline]
    pub fn has_subscribers(&self) -> bool {
        self.flags.has_subscribers.load(Relaxed)
    }

    /// Sets a worker's subscriber count for a name.
    pub fn set(&self, source: SubscribedWorker, topic: Topic, name: &Arc<[u8]>, count: u32) {
        self.update(|table| {
            // Whatever a worker sends before its resync is repeated by the resync.
            if source.node.is_none() || table.synced.contains(&source) {
                let names = &mut table.names[topic as usize];
                names.set(source, name, count);
                match topic {
                    Topic::Pattern if names.sources.contains_key(name) => {
                        table.patterns.insert(name)
                    }
                    Topic::Pattern => table.patterns.remove(name),
                    _ => {}
                }
            }
        });
    }

    /// A remote worker starts a resync.
    pub fn begin(&self, source: SubscribedWorker) {
        self.forget(source);
        self.update(|table| table.synced.push(source));
    }

    /// Drops a remote worker's subscriptions.
    pub fn forget(&self, source: SubscribedWorker) {
        debug_assert!(source.node.is_some(), "`Names::here` is not updated");
        self.update(|table| {
            let Some(at) = table.synced.iter().position(|it| *it == source) else {
                return;
            };
            table.synced.remove(at);
            for topic in Topic::ALL {
                table.names[topic as usize].sources.retain(|name, sources| {
                    sources.retain(|known| known.0 != source);
                    if sources.is_empty() && topic == Topic::Pattern {
                        table.patterns.remove(name);
                    }
                    !sources.is_empty()
                });
                (table.at_replica_port[topic as usize].sources).retain(|_, sources| {
                    sources.retain(|known| known.0 != source);
                    !sources.is_empty()
                });
            }
        });
    }

    /// The nodes that have sent a resync, and therefore understand notifications.
    pub fn nodes(&self) -> Vec<NodeId> {
        Destinations::of(self.read().synced.iter().map(|source| (*source, 0))).nodes
    }

    /// Whether all `workers` of a node have sent a resync.
    pub fn knows_all_of(&self, node: NodeId, workers: u16) -> bool {
        let table = self.read();
        let synced = table.synced.iter().filter(|it| it.node == Some(node));
        synced.count() >= workers.max(1).into()
    }

    /// Where a message for a channel has to go.
    pub fn destinations(&self, topic: Topic, channel: &[u8]) -> Destinations {
        Destinations::of(self.read().receivers(topic, channel))
    }

    /// How many clients it would reach: in the whole cluster, or on one node.
    pub fn receivers(&self, node: Option<Option<NodeId>>, topic: Topic, channel: &[u8]) -> u64 {
        let table = self.read();
        let all = table.receivers(topic, channel);
        let counted = all.filter(|it| node.is_none_or(|node| it.0.node == node));
        counted.map(|it| u64::from(it.1)).sum()
    }

    /// The number of subscribers of one name.
    pub fn subscribers(&self, scope: Scope, topic: Topic, name: &[u8]) -> u64 {
        self.read().subscribers(scope, topic, name)
    }

    /// Changes how many of a worker's subscribers of a name came by the replica port. Returns the new number.
    pub fn change_at_replica_port(
        &self,
        source: SubscribedWorker,
        (topic, name): (Topic, &Arc<[u8]>),
        change: impl FnOnce(u32) -> u32,
    ) -> u32 {
        let mut count = 0;
        self.update(|table| {
            if source.node.is_none() || table.synced.contains(&source) {
                let names = &mut table.at_replica_port[topic as usize];
                let known = names.sources_of(name).find(|it| it.0 == source);
                count = change(known.map_or(0, |it| it.1));
                names.set(source, name, count);
            }
        });
        count
    }

    /// All these numbers of a worker, for a resync.
    pub fn at_replica_port(&self, source: SubscribedWorker) -> Vec<(Topic, Arc<[u8]>, u32)> {
        let (table, mut all) = (self.read(), Vec::new());
        for topic in Topic::ALL {
            for (name, sources) in &table.at_replica_port[topic as usize].sources {
                let own = sources.iter().find(|it| it.0 == source);
                all.extend(own.map(|it| (topic, name.clone(), it.1)));
            }
        }
        all
    }

    /// The names that have subscribers, optionally filtered by a pattern.
    pub fn topics(&self, scope: Scope, topic: Topic, glob: Option<&[u8]>) -> Vec<Arc<[u8]>> {
        let table = self.read();
        let all = table.names[topic as usize].sources.keys();
        all.filter(|name| {
            scope.0 == ClientReach::Cluster || table.subscribers(scope, topic, name) > 0
        })
        .filter(|name| glob.is_none_or(|glob| matches(glob, name)))
        .cloned()
        .collect()
    }

    /// The number of names that have subscribers.
    pub fn count(&self, scope: Scope, topic: Topic) -> u64 {
        let table = self.read();
        let (names, at) = (&table.names[topic as usize], topic as usize);
        match scope {
            (ClientReach::Cluster, _) => names.sources.len() as u64,
            (ClientReach::Node, None) if table.at_replica_port[at].here == 0 => names.here,
            _ => {
                let all = names.sources.keys();
                all.filter(|name| table.subscribers(scope, topic, name) > 0)
                    .count() as u64
            }
        }
    }

    /// For INFO and the metrics.
    pub fn report(&self) -> PubSubReport {
        let names = &self.read().names;
        PubSubReport {
            channels: names[Topic::Channel as usize].here,
            patterns: names[Topic::Pattern as usize].here,
            shard_channels: names[Topic::ShardChannel as usize].here,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: SubscribedWorker = SubscribedWorker {
        node: None,
        worker: 0,
    };
    const HERE_TOO: SubscribedWorker = SubscribedWorker {
        node: None,
        worker: 1,
    };

    fn there(node: u128, worker: u16) -> SubscribedWorker {
        SubscribedWorker {
            node: Some(NodeId(node)),
            worker,
        }
    }

    fn name(text: &str) -> Arc<[u8]> {
        Arc::from(text.as_bytes())
    }

    fn some() -> Interests {
        let interests = Interests::default();
        interests.begin(there(2, 0));
        interests.begin(there(2, 1));
        interests.begin(there(3, 0));
        for (source, topic, text, count) in [
            (HERE, Topic::Channel, "news", 2),
            (HERE_TOO, Topic::Channel, "news", 1),
            (there(2, 0), Topic::Channel, "news", 5),
            (there(2, 1), Topic::Pattern, "n*", 7),
            (there(3, 0), Topic::Channel, "other", 1),
            (there(3, 0), Topic::ShardChannel, "news", 9),
        ] {
            interests.set(source, topic, &name(text), count);
        }
        interests
    }

    #[test]
    fn a_message_goes_only_to_workers_and_nodes_with_subscribers() {
        let interests = some();
        let found = interests.destinations(Topic::Channel, b"news");
        assert_eq!((found.here, found.elsewhere), (3, 12));
        assert_eq!(found.workers, [0, 1]);
        assert_eq!(found.nodes, [NodeId(2)], "each node appears once");
        let found = interests.destinations(Topic::ShardChannel, b"news");
        assert_eq!((found.here, found.elsewhere), (0, 9));
        assert_eq!(found.nodes, [NodeId(3)]);
        assert!(interests
            .destinations(Topic::Channel, b"silence")
            .is_empty());
    }

    #[test]
    fn counts_cover_the_node_or_the_cluster() {
        let interests = some();
        let count = |reach| interests.subscribers((reach, None), Topic::Channel, b"news");
        assert_eq!(
            (count(ClientReach::Node), count(ClientReach::Cluster)),
            (3, 8)
        );
        let names = |reach| {
            interests
                .topics((reach, None), Topic::Channel, Some(b"*e*"))
                .len()
        };
        assert_eq!(
            (names(ClientReach::Node), names(ClientReach::Cluster)),
            (1, 2)
        );
        assert_eq!(
            interests.count((ClientReach::Cluster, None), Topic::Pattern),
            1
        );
        let report = interests.report();
        assert_eq!((report.channels, report.patterns), (1, 0));
        interests.set(HERE, Topic::Channel, &name("news"), 0);
        assert_eq!(interests.report().channels, 1);
        interests.set(HERE_TOO, Topic::Channel, &name("news"), 0);
        assert_eq!(interests.report().channels, 0);
        assert_eq!(count(ClientReach::Cluster), 5);
    }

    #[test]
    fn a_resync_or_disconnect_drops_a_workers_subscriptions() {
        let interests = some();
        interests.begin(there(2, 0));
        assert_eq!(
            interests.subscribers((ClientReach::Cluster, None), Topic::Channel, b"news"),
            3
        );
        assert_eq!(interests.nodes(), [NodeId(2), NodeId(3)]);
        interests.forget(there(2, 0));
        assert_eq!(interests.nodes(), [NodeId(2), NodeId(3)]);
        interests.forget(there(2, 1));
        interests.set(there(2, 1), Topic::Pattern, &name("late"), 1);
        assert_eq!(interests.nodes(), [NodeId(3)]);
        assert_eq!(
            interests.count((ClientReach::Cluster, None), Topic::Pattern),
            0
        );
    }
}
