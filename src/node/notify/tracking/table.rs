//! One worker's tracking clients and the keys that they have read. Maps changes to invalidations.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use indexmap::IndexMap;
use ringfort_commands::{Session, TrackingMode};
use ringfort_protocol::Proto;

use super::KeyChanges;
use crate::notify::prefixes::prefixes_of;
use crate::reply::io::{ChangedBy, ReplyRouter};
use crate::request::target::{ConnKey, Seq};

/// Limit on the keys repeated to one client after a reply. Beyond it, everything is invalidated.
const REPEATED_KEYS_MAX: usize = 1024;
/// Keys evicted per turn after `tracking-table-max-keys` was lowered.
const EVICTED_KEYS_MAX: usize = 100;
/// Limit on the remembered forwarded writes of NOLOOP clients. Beyond it, a client may be notified
/// of its own change.
const OWN_REQUESTS_MAX: usize = 4096;

type Key = Box<[u8]>;

/// Invalidations to send, each with its client ID.
pub type Invalidations = Vec<(u64, Invalidation)>;

/// Invalidates these keys, or all.
#[derive(Clone, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct Invalidation {
    pub keys: BTreeSet<Key>,
    pub all: bool,
}

impl Invalidation {
    pub const ALL: Invalidation = Invalidation {
        keys: BTreeSet::new(),
        all: true,
    };

    fn of<'a>(keys: impl IntoIterator<Item = &'a Key>) -> Self {
        let keys = keys.into_iter().cloned().collect();
        Self { keys, all: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.all
    }

    pub(super) fn merge(&mut self, other: &Invalidation) {
        self.keys.extend(other.keys.iter().cloned());
        if self.all || other.all || self.keys.len() > REPEATED_KEYS_MAX {
            *self = Self::ALL;
        }
    }
}

/// One tracking client.
pub struct Tracker {
    pub conn: ConnKey,
    pub proto: Proto,
    pub redirect: Option<u64>,
    is_broadcast: bool,
    /// See [`Session::author`].
    author: u32,
}

/// Invalidations to send to a client again, once its possibly stale replies are out.
struct Repeat {
    /// Sent when all replies before `after` are out.
    first: Invalidation,
    after: Seq,
    /// Later changes. They wait separately, or a busy pipeline would postpone `first` forever.
    next: Invalidation,
}

/// A client that has read a key, and the position after that reply.
pub struct Reader {
    client: u64,
    reply_end: Seq,
}

/// How far connections have been answered.
pub trait ReplyProgress {
    /// The position after the replies to all commands received so far.
    fn next_seq(&self, conn: ConnKey) -> Seq;
    /// Whether all replies before this position are out.
    fn is_answered(&self, conn: ConnKey, before: Seq) -> bool;
}

impl ReplyProgress for ReplyRouter {
    fn next_seq(&self, conn: ConnKey) -> Seq {
        self.outbox_of(conn).map_or(Seq(0), |it| it.next_place())
    }

    fn is_answered(&self, conn: ConnKey, before: Seq) -> bool {
        let outbox = self.outbox_of(conn);
        outbox.is_none_or(|outbox| outbox.has_answered(before))
    }
}

/// Pending repeats by client ID.
#[derive(Default)]
struct Repeats(BTreeMap<u64, Repeat>);

impl Repeats {
    /// Schedules `invalidation` to be sent again if the client's replies before `stale_end` (by
    /// default all its replies) are not out yet.
    fn schedule(
        &mut self,
        client: u64,
        conn: ConnKey,
        stale_end: Option<Seq>,
        invalidation: &Invalidation,
        replies: &impl ReplyProgress,
    ) {
        let after = replies.next_seq(conn);
        if replies.is_answered(conn, stale_end.unwrap_or(after)) {
            return;
        }
        let (first, next) = Default::default();
        let repeat = self
            .0
            .entry(client)
            .or_insert(Repeat { first, after, next });
        match repeat.after == after {
            true => repeat.first.merge(invalidation),
            false => repeat.next.merge(invalidation),
        }
    }
}

#[derive(Default)]
pub struct TrackingTable {
    pub clients: HashMap<u64, Tracker>,
    /// The readers of each key. They may have disconnected since.
    pub keys: IndexMap<Key, Vec<Reader>>,
    /// The total number of readers in `keys`.
    pub items: usize,
    /// The BCAST clients of each prefix.
    pub prefixes: BTreeMap<Key, BTreeSet<u64>>,
    prefixes_by_client: HashMap<u64, Vec<Key>>,
    repeats: Repeats,
    /// The author of each forwarded request.
    own_requests: BTreeMap<u64, u32>,
    /// Their ids, oldest first.
    own_request_order: VecDeque<u64>,
}

impl TrackingTable {
    /// Applies a session's tracking options. Keys that it has already read stay tracked.
    pub fn set(&mut self, session: &Session, conn: ConnKey) {
        let Some(tracking) = &session.tracking else {
            return self.remove(session.id);
        };
        self.remove_prefixes(session.id);
        for prefix in &tracking.prefixes {
            let clients = self.prefixes.entry(prefix[..].into()).or_default();
            clients.insert(session.id);
            self.prefixes_by_client
                .entry(session.id)
                .or_default()
                .push(prefix[..].into());
        }
        let tracker = Tracker {
            conn,
            proto: session.proto,
            redirect: tracking.redirect,
            is_broadcast: tracking.mode == TrackingMode::Broadcast,
            author: session.author(),
        };
        self.clients.insert(session.id, tracker);
    }

    pub fn remove(&mut self, client: u64) {
        self.clients.remove(&client);
        self.remove_prefixes(client);
        self.repeats.0.remove(&client);
        // While other clients remain, its entries in `keys` are dropped when those keys change.
        if self.clients.is_empty() {
            *self = Self::default();
        }
    }

    fn remove_prefixes(&mut self, client: u64) {
        for prefix in self.prefixes_by_client.remove(&client).unwrap_or_default() {
            if self
                .prefixes
                .get_mut(&prefix)
                .is_some_and(|clients| clients.remove(&client) && clients.is_empty())
            {
                self.prefixes.remove(&prefix);
            }
        }
    }

    /// Records that a client is about to read a key.
    pub fn remember(&mut self, client: u64, key: &[u8], reply_end: Seq) {
        let readers = match self.keys.get_mut(key) {
            Some(readers) => readers,
            None => self.keys.entry(key.into()).or_default(),
        };
        match readers.iter_mut().find(|reader| reader.client == client) {
            Some(reader) => reader.reply_end = reply_end,
            None => {
                readers.push(Reader { client, reply_end });
                self.items += 1;
            }
        }
    }

    /// Records keys that a client has read already. Returns the invalidation of those among `changes`, or of all if these are unknown.
    pub fn remember_late<'a>(
        &mut self,
        client: u64,
        keys: &[Key],
        changes: Option<impl Iterator<Item = &'a (Key, ChangedBy)>>,
        replies: &impl ReplyProgress,
    ) -> Invalidations {
        let Some(&Tracker { conn, author, .. }) = self.clients.get(&client) else {
            return Vec::new();
        };
        let mut fresh = BTreeSet::from_iter(keys);
        let stale = match changes {
            None => Invalidation::of(std::mem::take(&mut fresh)),
            Some(changes) => {
                let by_others = changes.filter(|(_, by)| self.author(*by) != Some(author));
                Invalidation::of(by_others.filter_map(|(key, _)| fresh.take(key)))
            }
        };
        let reply_end = replies.next_seq(conn);
        (fresh.into_iter()).for_each(|key| self.remember(client, key, reply_end));
        if stale.is_empty() {
            return Vec::new();
        }
        self.repeats.schedule(client, conn, None, &stale, replies);
        vec![(client, stale)]
    }

    pub fn note_own_request(&mut self, request: u64, author: u32) {
        self.own_requests.insert(request, author);
        self.own_request_order.push_back(request);
        if self.own_request_order.len() > OWN_REQUESTS_MAX {
            let oldest = self.own_request_order.pop_front();
            self.own_requests.remove(&oldest.expect("there are many"));
        }
    }

    /// The NOLOOP client that made a change, if any.
    fn author(&self, by: ChangedBy) -> Option<u32> {
        let author = match by {
            ChangedBy::Anybody => None,
            ChangedBy::Client(author) => Some(author),
            ChangedBy::Request(request) => self.own_requests.get(&request).copied(),
        };
        author.filter(|author| *author != 0)
    }

    /// Returns the invalidations to send now, and schedules repeats after possibly stale replies.
    pub fn invalidate(
        &mut self,
        changes: &KeyChanges,
        replies: &impl ReplyProgress,
    ) -> Invalidations {
        let mut out = Vec::new();
        for (key, by) in &changes.keys {
            self.invalidate_readers(key, self.author(*by), replies, &mut out);
        }
        let mut by_prefix = BTreeMap::new();
        for (key, by) in &changes.keys {
            for (prefix, clients) in prefixes_of(&self.prefixes, key) {
                let (_, matching) = by_prefix.entry(prefix).or_insert((clients, Vec::new()));
                matching.push((key, self.author(*by)));
            }
        }
        for (clients, matching) in by_prefix.into_values() {
            for &client in clients {
                let Some(Tracker { conn, author, .. }) = self.clients.get(&client) else {
                    continue;
                };
                let by_others = matching.iter().filter(|(_, by)| *by != Some(*author));
                let keys = Invalidation::of(by_others.map(|(key, _)| *key));
                if !keys.is_empty() {
                    self.repeats.schedule(client, *conn, None, &keys, replies);
                    out.push((client, keys));
                }
            }
        }
        out
    }

    fn invalidate_readers(
        &mut self,
        key: &Key,
        author: Option<u32>,
        replies: &impl ReplyProgress,
        out: &mut Invalidations,
    ) {
        let Some(mut readers) = self.keys.swap_remove(key) else {
            return;
        };
        self.items -= readers.len();
        readers.retain(
            |&Reader { client, reply_end }| match self.clients.get(&client) {
                None
                | Some(Tracker {
                    is_broadcast: true, ..
                }) => false,
                // The author stays a reader, because another client may change the key next.
                Some(tracker) if author == Some(tracker.author) => true,
                Some(Tracker { conn, .. }) => {
                    let (keys, end) = (Invalidation::of([key]), Some(reply_end));
                    self.repeats.schedule(client, *conn, end, &keys, replies);
                    out.push((client, keys));
                    false
                }
            },
        );
        if !readers.is_empty() {
            self.items += readers.len();
            self.keys.insert(key.clone(), readers);
        }
    }

    /// Forgets all keys and returns a full invalidation for every client.
    pub fn invalidate_all(&mut self, replies: &impl ReplyProgress) -> Invalidations {
        (self.keys, self.items) = (IndexMap::new(), 0);
        let mut out = Vec::new();
        for (&client, Tracker { conn, .. }) in &self.clients {
            let all = Invalidation::ALL;
            self.repeats.schedule(client, *conn, None, &all, replies);
            out.push((client, all));
        }
        out.sort_unstable_by_key(|(client, _)| *client);
        out
    }

    /// Returns the repeats whose possibly stale replies are out.
    pub fn take_repeats(&mut self, replies: &impl ReplyProgress) -> Invalidations {
        let mut out = Vec::new();
        self.repeats.0.retain(|client, repeat| {
            let Some(Tracker { conn, .. }) = self.clients.get(client) else {
                return false;
            };
            while !repeat.first.is_empty() && replies.is_answered(*conn, repeat.after) {
                let next = std::mem::take(&mut repeat.next);
                out.push((*client, std::mem::replace(&mut repeat.first, next)));
                repeat.after = replies.next_seq(*conn);
            }
            !repeat.first.is_empty()
        });
        out
    }

    /// Evicts keys over `keys_max` and invalidates them. `pick` chooses one from a number of keys.
    pub fn evict_surplus(
        &mut self,
        keys_max: usize,
        replies: &impl ReplyProgress,
        mut pick: impl FnMut(usize) -> usize,
    ) -> Invalidations {
        let (mut out, surplus) = (Vec::new(), self.keys.len().saturating_sub(keys_max));
        for _ in 0..surplus.min(EVICTED_KEYS_MAX) {
            if let Some((key, _)) = self.keys.get_index(pick(self.keys.len())) {
                self.invalidate_readers(&key.clone(), None, replies, &mut out);
            }
        }
        out
    }
}

#[cfg(test)]
mod tests;
