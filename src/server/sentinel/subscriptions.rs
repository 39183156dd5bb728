//! A Sentinel connection's subscriptions. The only event is `+switch-master`. Each connection
//! derives it from the topology, so nothing is queued for a slow subscriber.

use std::collections::BTreeSet;
use std::time::Duration;

use ringfort_cluster::Epoch;
use ringfort_node::Shared;
use ringfort_protocol::{Args, Reply};
use ringfort_settings::glob;
use tokio::time::sleep;

use super::discovery::await_master;

const SWITCH_MASTER: &[u8] = b"+switch-master";
/// Clients that were waiting for the new master get this long to connect to it before the event.
/// ioredis closes for good if the event arrives while it is asking a sentinel.
pub(super) const EVENT_DELAY: Duration = Duration::from_millis(250);
/// The channels and patterns of one connection, and the length of each.
const SUBSCRIPTIONS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Subscriptions {
    channels: BTreeSet<Vec<u8>>,
    patterns: BTreeSet<Vec<u8>>,
    /// The last topology that was looked at, and the last master that it or an earlier one named.
    epoch: Epoch,
    master: Option<(String, u16)>,
}

impl Subscriptions {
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
    pub async fn news(&self, shared: &Shared, is_tls: bool) {
        if self.is_empty() {
            return std::future::pending().await;
        }
        shared.topology.newer_than(self.epoch).await;
        if shared.roster().master().map(|it| it.address(is_tls)) != self.master {
            await_master(shared).await;
            sleep(EVENT_DELAY).await;
        }
    }

    /// Writes `+switch-master` if the master has changed since the last call.
    pub fn publish(&mut self, shared: &Shared, is_tls: bool, reply: &mut Reply) {
        if self.is_empty() {
            self.master = None;
            return;
        }
        let roster = shared.roster();
        self.epoch = roster.epoch();
        let Some(new) = roster.master().map(|master| master.address(is_tls)) else {
            return;
        };
        let Some(old) = self.master.replace(new.clone()).filter(|old| *old != new) else {
            return;
        };
        let name = &shared.settings.startup().sentinel.master_name;
        let message = format!("{name} {} {} {} {}", old.0, old.1, new.0, new.1);
        let mut push = |words: &[&[u8]]| {
            reply.push(words.len());
            words.iter().for_each(|word| reply.bulk(word));
        };
        if self.channels.contains(SWITCH_MASTER) {
            push(&[b"message", SWITCH_MASTER, message.as_bytes()]);
        }
        for pattern in &self.patterns {
            if glob::matches(pattern, SWITCH_MASTER) {
                push(&[b"pmessage", pattern, SWITCH_MASTER, message.as_bytes()]);
            }
        }
    }
}
