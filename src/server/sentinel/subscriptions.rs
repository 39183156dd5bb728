//! A Sentinel connection's subscriptions. Each connection derives its events from the state of the
//! cluster, so nothing is queued for a slow subscriber.

use std::collections::BTreeSet;
use std::time::Duration;

use ringfort_cluster::Epoch;
use ringfort_node::Shared;
use ringfort_protocol::{Args, Reply};
use ringfort_settings::glob;
use tokio::sync::watch;
use tokio::time::sleep;

use super::discovery::await_master;
use super::events::Picture;

/// Clients that were waiting for the new master get this long to connect to it before the event.
/// ioredis closes for good if the event arrives while it is asking a sentinel.
const EVENT_DELAY: Duration = Duration::from_millis(250);
/// The channels and patterns of one connection, and the length of each.
const SUBSCRIPTIONS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 256;

pub(super) struct Subscriptions {
    channels: BTreeSet<Vec<u8>>,
    patterns: BTreeSet<Vec<u8>>,
    /// The last topology that was looked at, and what the client has been told.
    epoch: Epoch,
    published: Option<Picture>,
    changes: watch::Receiver<()>,
}

impl Subscriptions {
    /// `changes` is notified when a node goes up or down.
    pub fn new(changes: watch::Receiver<()>) -> Self {
        Self {
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            epoch: Epoch::ZERO,
            published: None,
            changes,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    fn names(&mut self, command: &str) -> &mut BTreeSet<Vec<u8>> {
        match command.starts_with('p') {
            true => &mut self.patterns,
            false => &mut self.channels,
        }
    }

    /// Runs SUBSCRIBE, PSUBSCRIBE, UNSUBSCRIBE or PUNSUBSCRIBE. `command` is in lower case.
    pub fn change(&mut self, command: &str, args: &Args, reply: &mut Reply) {
        let adds = !command.ends_with("unsubscribe");
        let mut names: Vec<Vec<u8>> = args.from(1).map(<[u8]>::to_vec).collect();
        let is_too_long = |name: &Vec<u8>| name.len() > NAME_BYTES_MAX;
        if adds && (self.len() + names.len() > SUBSCRIPTIONS_MAX || names.iter().any(is_too_long)) {
            return reply.error(&format!(
                "ERR a Sentinel port allows {SUBSCRIPTIONS_MAX} subscriptions, with names of up to {NAME_BYTES_MAX} bytes"
            ));
        }
        if names.is_empty() {
            names.extend(self.names(command).iter().cloned());
        }
        if names.is_empty() {
            self.confirm(command, None, reply);
        }
        for name in names {
            match adds {
                true => self.names(command).insert(name.clone()),
                false => self.names(command).remove(&name),
            };
            self.confirm(command, Some(&name), reply);
        }
    }

    fn confirm(&self, command: &str, name: Option<&[u8]>, reply: &mut Reply) {
        reply.push(3);
        reply.bulk(command.as_bytes());
        reply.bulk_or_null(name);
        reply.int(self.len() as i64);
    }

    /// Completes when [`Subscriptions::publish`] may have something to write.
    pub async fn changed(&mut self, shared: &Shared, is_tls: bool) {
        if self.is_empty() {
            return std::future::pending().await;
        }
        tokio::select! {
            biased;
            _ = shared.topology.newer_than(self.epoch) => {}
            _ = self.changes.changed() => {}
        }
        let both = Picture::of(shared, is_tls).zip(self.published.as_ref());
        if both.is_some_and(|(now, published)| now.master != published.master) {
            await_master(shared).await;
            sleep(EVENT_DELAY).await;
        }
    }

    /// Writes the events since the last call.
    pub fn publish(&mut self, shared: &Shared, is_tls: bool, reply: &mut Reply) {
        if self.is_empty() {
            self.published = None;
            return;
        }
        self.epoch = shared.topology.epoch();
        let Some(now) = Picture::of(shared, is_tls) else {
            return;
        };
        let mut push = |words: &[&[u8]]| {
            reply.push(words.len());
            words.iter().for_each(|word| reply.bulk(word));
        };
        for (channel, message) in self
            .published
            .iter()
            .flat_map(|published| now.events_since(published))
        {
            let (channel, message) = (channel.as_bytes(), message.as_bytes());
            if self.channels.contains(channel) {
                push(&[b"message", channel, message]);
            }
            for pattern in self.patterns.iter().filter(|it| glob::matches(it, channel)) {
                push(&[b"pmessage", pattern, channel, message]);
            }
        }
        self.published = Some(now);
    }
}
