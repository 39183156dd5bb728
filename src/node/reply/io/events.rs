//! Queues the by-products of commands until the end of the turn: key changes, keyspace events, and
//! the commands that scripts have called.

use ringfort_commands::events::{BY_EVENT, BY_KEY, EVICTED, EXPIRED, MISSED};
use ringfort_commands::tally::{CommandTally, ScriptCall};
use ringfort_protocol::replies::integer;
use ringfort_protocol::Args;
use ringfort_store::{KeyEvents, KeyspaceEvent};

use super::ReplyRouter;
use crate::auth::audit;
use crate::request::target::{ReplyTo, Waiter};

/// A keyspace event with its database and key.
pub type KeyedEvent = (u16, Box<[u8]>, KeyspaceEvent);

/// The author of a key change, which matters for CLIENT TRACKING NOLOOP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangedBy {
    Anybody,
    /// A client of this node; see [`ringfort_commands::Session::author`].
    Client(u32),
    /// A request forwarded by another node, which knows the client.
    Request(u64),
}

/// Script calls that MONITOR has not shown yet.
#[derive(Default)]
pub struct MonitorQueue {
    pub(crate) by_scripts: Vec<ScriptCall>,
    /// They wait until the running command has been shown.
    pub(crate) is_held: bool,
    /// They also wait for this many transactions with scripts, which are shown when they end.
    pub(crate) awaited: u32,
}

impl ReplyRouter {
    /// Queues the key changes and events of an applied command.
    pub(crate) fn note_key_events(&mut self, target: Option<&ReplyTo>, mut key_events: KeyEvents) {
        self.queues.events.append(&mut key_events.events);
        let author = match target.map(|target| (target.waiter, target.author)) {
            Some((Waiter::Remote { request, .. }, _)) => ChangedBy::Request(request),
            Some((_, author @ 1..)) => ChangedBy::Client(author),
            _ => ChangedBy::Anybody,
        };
        if !key_events.is_empty() {
            self.queues.key_changes.push((author, key_events));
        }
    }

    /// Queues keyspace events that do not come from a group's log.
    pub(crate) fn note_events(&mut self, events: Vec<KeyedEvent>) {
        self.queues.events.extend(events);
    }

    /// Whether writes have keyspace events of their own that are published.
    #[inline]
    pub(crate) fn writes_publish(&self) -> bool {
        self.event_kinds & !(BY_KEY | BY_EVENT | EXPIRED | EVICTED | MISSED) != 0
    }

    /// Counts the keys that RF.EVICT or RF.REMOVE has evicted. RF.REMOVE does not know why it
    /// removes a key, so its event is recorded here.
    pub(super) fn count_evicted(&mut self, database: u16, args: &Args, reply: &[u8]) {
        let evicted = integer(reply).unwrap_or(0) as u64;
        self.stats.count_evictions(database, evicted);
        if self.event_kinds != 0 && evicted > 0 && args.at(0) == b"RF.REMOVE" {
            self.note_events(vec![(database, args.at(1).into(), KeyspaceEvent::Evicted)]);
        }
    }

    /// Counts commands that ran inside other commands, and queues them for MONITOR and ACL LOG.
    pub(crate) fn add_tally(&mut self, tally: &CommandTally) {
        self.stats.add(tally);
        if let Some(shown) = &tally.shown {
            for flush in &shown.flushes {
                audit::script_flushed(flush, self.has_backup_log);
            }
            self.queues
                .monitor
                .by_scripts
                .extend_from_slice(&shown.calls);
            self.stats.messages_dropped.add(shown.dropped);
            self.queues.script_denials.extend_from_slice(&shown.denied);
            self.queues.script_reads.extend_from_slice(&shown.reads);
        }
    }
}
