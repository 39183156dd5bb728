//! The subscribed connections of one worker. Decides which of them gets which bytes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use indexmap::IndexSet;
use ringfort_cluster::slot_of;
use ringfort_commands::cluster::RedisClusterView;
use ringfort_commands::{ClientReach, Topic};
use ringfort_protocol::{Proto, Reply};
use ringfort_settings::glob::matches;

use crate::notify::gaps::Gap;
use crate::notify::prefixes::Patterns;
use crate::reply::io::Published;
use crate::request::target::ConnKey;

/// A channel or pattern.
type Name = Arc<[u8]>;

struct Subscriber {
    conn: ConnKey,
    proto: Proto,
    /// Clients of the cluster port subscribe on every node, so each node sends only the events of its slots.
    reach: ClientReach,
    /// By [`Topic`].
    names: [HashSet<Name>; 4],
    /// The part of `names` that its running transaction subscribes to.
    reserved: Option<Box<[HashMap<Name, Reserved>; 4]>>,
}

/// A subscription that is registered until the end of a transaction, whatever its commands do meanwhile.
#[derive(Clone, Copy)]
pub struct Reserved {
    /// Whether the commands so far have left the client subscribed. The transaction's own messages follow this.
    pub is_made: bool,
    /// The client was not subscribed before. Unless the subscription `stays` afterwards, it then gets no messages of others.
    pub is_new: bool,
    pub stays: bool,
}

impl Subscriber {
    fn reserved(&self, topic: Topic, name: &[u8]) -> Option<Reserved> {
        self.reserved.as_ref()?[topic as usize].get(name).copied()
    }

    fn is_only_reserved(&self, topic: Topic, name: &[u8]) -> bool {
        self.reserved(topic, name).is_some_and(|it| !it.is_made)
    }
}

#[derive(Default)]
pub struct Subscribers {
    /// By the connection's place.
    subscribers: Vec<Option<Box<Subscriber>>>,
    /// The place of each client ID.
    places: HashMap<u64, u32>,
    /// The subscribers' places by [`Topic`] and name. A set makes unsubscribing O(1).
    by_name: [HashMap<Name, IndexSet<u32>>; 4],
    /// The names of [`Topic::Pattern`].
    patterns: Patterns,
    /// The client whose transaction is running a step.
    pub speaker: Option<u64>,
}

impl Subscribers {
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub fn has(&self, client: u64) -> bool {
        self.places.contains_key(&client)
    }

    pub fn conn_of(&self, client: u64) -> Option<ConnKey> {
        self.get(client).map(|it| it.conn)
    }

    /// Registers a connection before its first subscription.
    pub fn add(&mut self, client: u64, conn: ConnKey, proto: Proto, reach: ClientReach) {
        let place = conn.place as usize;
        if self.subscribers.len() <= place {
            self.subscribers.resize_with(place + 1, || None);
        }
        self.places.insert(client, conn.place);
        self.subscribers[place] = Some(Box::new(Subscriber {
            conn,
            proto,
            reach,
            names: Default::default(),
            reserved: None,
        }));
    }

    pub fn reach_of(&self, client: u64) -> Option<ClientReach> {
        self.get(client).map(|it| it.reach)
    }

    fn get(&self, client: u64) -> Option<&Subscriber> {
        self.subscribers[*self.places.get(&client)? as usize].as_deref()
    }

    fn get_mut(&mut self, client: u64) -> Option<&mut Subscriber> {
        self.subscribers[*self.places.get(&client)? as usize].as_deref_mut()
    }

    /// If the subscription is new, returns the name and its new subscriber count.
    pub fn subscribe(&mut self, client: u64, topic: Topic, name: &[u8]) -> Option<(Name, u32)> {
        let known = self.by_name[topic as usize].get_key_value(name);
        let name = known.map_or_else(|| Arc::from(name), |(name, _)| name.clone());
        let subscriber = self.get_mut(client)?;
        let is_new = subscriber.names[topic as usize].insert(name.clone());
        let place = is_new.then_some(subscriber.conn.place)?;
        let places = self.by_name[topic as usize]
            .entry(name.clone())
            .or_default();
        places.insert(place);
        if topic == Topic::Pattern {
            self.patterns.insert(&name);
        }
        Some((name, places.len() as u32))
    }

    /// If there was a subscription, returns the name and its new subscriber count.
    pub fn unsubscribe(&mut self, client: u64, topic: Topic, name: &[u8]) -> Option<(Name, u32)> {
        let subscriber = self.get_mut(client)?;
        let name = subscriber.names[topic as usize].take(name)?;
        let place = subscriber.conn.place;
        if subscriber.names.iter().all(HashSet::is_empty) {
            self.subscribers[place as usize] = None;
            self.places.remove(&client);
        }
        let by_name = &mut self.by_name[topic as usize];
        let left = by_name.get_mut(&name).map_or(0, |places| {
            places.swap_remove(&place);
            places.len() as u32
        });
        if left == 0 {
            by_name.remove(&name);
            if topic == Topic::Pattern {
                self.patterns.remove(&name);
            }
        }
        Some((name, left))
    }

    pub fn is_reserved(&self, client: u64, topic: Topic, name: &[u8]) -> bool {
        (self.get(client)).is_some_and(|it| it.reserved(topic, name).is_some())
    }

    pub fn reserve(&mut self, client: u64, topic: Topic, name: &[u8], state: Reserved) {
        if let Some(subscriber) = self.get_mut(client) {
            subscriber.reserved.get_or_insert_default()[topic as usize].insert(name.into(), state);
        }
    }

    /// Makes or ends a reserved subscription, and returns whether that is a change. `None` if it is not reserved.
    pub fn set_made(
        &mut self,
        client: u64,
        topic: Topic,
        name: &[u8],
        is_made: bool,
    ) -> Option<bool> {
        let state = self.get_mut(client)?.reserved.as_mut()?[topic as usize].get_mut(name)?;
        Some(std::mem::replace(&mut state.is_made, is_made) != is_made)
    }

    pub fn take_reserved(&mut self, client: u64) -> Vec<(Topic, Name, Reserved)> {
        let all = self.get_mut(client).and_then(|it| it.reserved.take());
        let by_topic = Topic::ALL
            .into_iter()
            .zip(all.into_iter().flat_map(|it| *it));
        let all =
            by_topic.flat_map(|(topic, all)| all.into_iter().map(move |it| (topic, it.0, it.1)));
        let mut all = Vec::from_iter(all);
        all.sort_unstable_by(|one, other| (one.0, &one.1).cmp(&(other.0, &other.1)));
        all
    }

    /// The speaker, if it has reserved subscriptions.
    fn speaker(&self) -> Option<&Subscriber> {
        self.get(self.speaker?).filter(|it| it.reserved.is_some())
    }

    /// Whether some subscriptions that are registered may not exist for the speaker.
    pub fn hides_any(&self) -> bool {
        self.speaker().is_some()
    }

    /// Whether the speaker has reserved a subscription, but not made it.
    pub fn hides(&self, topic: Topic, name: &[u8]) -> bool {
        (self.speaker()).is_some_and(|it| it.is_only_reserved(topic, name))
    }

    /// The number of such subscriptions that match a channel.
    pub fn hidden_receivers(&self, topic: Topic, channel: &[u8]) -> u64 {
        if !self.hides_any() || topic != Topic::Channel {
            return 0;
        }
        let patterns = self.patterns.matching(channel);
        let by_pattern = patterns.filter(|it| self.hides(Topic::Pattern, it));
        by_pattern.count() as u64 + u64::from(self.hides(topic, channel))
    }

    /// A client's subscriptions.
    pub fn names(&self, client: u64, topic: Topic) -> Vec<Name> {
        let Some(subscriber) = self.get(client) else {
            return Vec::new();
        };
        let names = subscriber.names[topic as usize].iter();
        let made = names.filter(|it| !subscriber.is_only_reserved(topic, it));
        made.cloned().collect()
    }

    pub fn set_protocol(&mut self, client: u64, proto: Proto) {
        if let Some(subscriber) = self.get_mut(client) {
            subscriber.proto = proto;
        }
    }

    /// All names with their subscriber counts.
    pub fn counts(&self) -> impl Iterator<Item = (Topic, &Name, u32)> {
        Topic::ALL.into_iter().flat_map(|topic| {
            let names = self.by_name[topic as usize].iter();
            names.map(move |(name, places)| (topic, name, places.len() as u32))
        })
    }

    /// The clients that subscribe to a channel of the gap.
    pub fn affected_by(&self, gap: &Gap) -> Vec<(u64, ConnKey)> {
        let affected = self.places.iter().filter_map(|(&client, &place)| {
            let subscriber = self.subscribers[place as usize].as_ref()?;
            let names = |topic: Topic| &subscriber.names[topic as usize];
            let hears = |(topic, channel): &(Topic, Vec<u8>)| {
                names(*topic).contains(&channel[..])
                    || *topic == Topic::Channel
                        && names(Topic::Pattern).iter().any(|it| matches(it, channel))
            };
            let is_affected = match gap {
                Gap::All => true,
                Gap::Channels(all) => all.iter().any(hears),
            };
            is_affected.then_some((client, subscriber.conn))
        });
        affected.collect()
    }

    pub fn count_of(&self, client: u64, topic: Topic) -> u32 {
        (self.get(client)).map_or(0, |it| it.names[topic as usize].len() as u32)
    }

    fn cluster_clients(&self) -> impl Iterator<Item = (u64, &Subscriber)> {
        let all = self.places.iter().filter_map(|(client, place)| {
            Some((*client, self.subscribers[*place as usize].as_deref()?))
        });
        all.filter(|it| it.1.reach != ClientReach::Cluster)
    }

    /// The shard subscriptions of cluster clients in slots that this node does not cover.
    pub fn misplaced(&self, view: &RedisClusterView) -> Vec<(u64, ConnKey, Proto, Name)> {
        let of_client = |(client, it): (u64, &Subscriber)| {
            let names = it.names[Topic::ShardChannel as usize].iter();
            let names = names.filter(|name| !view.serves(slot_of(name).0) && !view.mirrors_all());
            Vec::from_iter(names.map(|name| (client, it.conn, it.proto, name.clone())))
        };
        let mut all = Vec::from_iter(self.cluster_clients().flat_map(of_client));
        all.sort_unstable_by(|one, other| (one.0, &one.3).cmp(&(other.0, &other.3)));
        all
    }

    /// The cluster clients that may receive keyspace events.
    pub fn event_clients(&self) -> Vec<(u64, ConnKey)> {
        const PREFIX: &[u8] = b"__key";
        let may_match = |pattern: &Name| {
            let literal = pattern
                .split(|it| b"*?[\\".contains(it))
                .next()
                .unwrap_or_default();
            literal.starts_with(PREFIX) || PREFIX.starts_with(literal)
        };
        let hears = |it: &Subscriber| {
            it.names[Topic::Channel as usize]
                .iter()
                .any(|it| it.starts_with(PREFIX))
                || it.names[Topic::Pattern as usize].iter().any(may_match)
        };
        self.cluster_clients()
            .filter(|it| hears(it.1))
            .map(|it| (it.0, it.1.conn))
            .collect()
    }

    /// Calls `send` with the encoded message once for each matching subscription, as in Redis.
    pub fn deliver(
        &self,
        published: &Published,
        view: &RedisClusterView,
        mut send: impl FnMut(ConnKey, &[u8]),
    ) {
        let is_elsewhere = |key| !view.owns(slot_of(key).0) && !view.mirrors_all();
        let (topic, channel, message) = (published.topic, published.channel(), published.message());
        let speaker = published.speaker.and_then(|it| self.conn_of(it));
        let mut send_to = |(kind, name), places: &IndexSet<u32>, mut bytes: Vec<u8>| {
            let subscribers = places.iter().flat_map(|&it| &self.subscribers[it as usize]);
            for subscriber in subscribers {
                if subscriber.reach != ClientReach::Cluster
                    && (published.publisher.is_some() && published.topic == Topic::Commands
                        || published.event_key().is_some_and(is_elsewhere))
                {
                    continue;
                }
                let is_own = speaker == Some(subscriber.conn);
                match subscriber.reserved(kind, name) {
                    Some(it) if is_own && !it.is_made => continue,
                    Some(it) if !is_own && it.is_new && !it.stays => continue,
                    _ => {}
                }
                // RESP2 and RESP3 differ only in the first byte. MONITOR lines are equal in both.
                match subscriber.proto {
                    _ if topic == Topic::Commands => {}
                    Proto::Resp2 => bytes[0] = b'*',
                    Proto::Resp3 => bytes[0] = b'>',
                }
                send(subscriber.conn, &bytes);
            }
        };
        if let Some(places) = self.by_name[topic as usize].get(channel) {
            let bytes = match topic {
                Topic::Commands => message.to_vec(),
                Topic::ShardChannel => encode(&[b"smessage", channel, message]),
                Topic::Channel | Topic::Pattern => encode(&[b"message", channel, message]),
            };
            send_to((topic, channel), places, bytes);
        }
        if topic == Topic::Channel {
            for pattern in self.patterns.matching(channel) {
                let places = &self.by_name[Topic::Pattern as usize][pattern];
                let bytes = encode(&[b"pmessage", pattern, channel, message]);
                send_to((Topic::Pattern, &pattern[..]), places, bytes);
            }
        }
    }
}

fn encode(parts: &[&[u8]]) -> Vec<u8> {
    /// An upper bound on the RESP framing of one part.
    const FRAMING_BYTES: usize = 16;
    let bytes: usize = parts.iter().map(|part| part.len() + FRAMING_BYTES).sum();
    let mut out = Vec::with_capacity(bytes + FRAMING_BYTES);
    let mut reply = Reply::new(&mut out, Proto::Resp2);
    reply.array(parts.len());
    parts.iter().for_each(|part| reply.bulk(part));
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conn(place: u32) -> ConnKey {
        ConnKey { place, uses: 1 }
    }

    fn two() -> Subscribers {
        let mut subscribers = Subscribers::default();
        subscribers.add(11, conn(1), Proto::Resp2, ClientReach::Cluster);
        subscribers.add(14, conn(4), Proto::Resp3, ClientReach::Node);
        for (client, topic, name) in [
            (11, Topic::Channel, "a"),
            (14, Topic::Channel, "a"),
            (14, Topic::Pattern, "?"),
            (14, Topic::Pattern, "b*"),
            (14, Topic::ShardChannel, "a"),
        ] {
            assert!(subscribers
                .subscribe(client, topic, name.as_bytes())
                .is_some());
        }
        subscribers
    }

    fn received(subscribers: &Subscribers, topic: Topic, channel: &str) -> Vec<(u32, String)> {
        let published = Published::new(topic, channel.as_bytes(), b"hi");
        let mut received = Vec::new();
        subscribers.deliver(&published, &RedisClusterView::default(), |conn, bytes| {
            let text = String::from_utf8_lossy(bytes).replace("\r\n", " ");
            received.push((conn.place, text));
        });
        received
    }

    #[test]
    fn each_subscriber_gets_its_protocol_version() {
        let mut subscribers = two();
        let text = |first: char| format!("{first}3 $7 message $1 a $2 hi ");
        let by_pattern = ">4 $8 pmessage $1 ? $1 a $2 hi ".to_string();
        let expected = [(1, text('*')), (4, text('>')), (4, by_pattern)];
        assert_eq!(received(&subscribers, Topic::Channel, "a"), expected);
        let shard = ">3 $8 smessage $1 a $2 hi ".to_string();
        assert_eq!(
            received(&subscribers, Topic::ShardChannel, "a"),
            [(4, shard)]
        );
        assert_eq!(received(&subscribers, Topic::Channel, "cc"), []);
        subscribers.set_protocol(14, Proto::Resp2);
        assert_eq!(
            received(&subscribers, Topic::Channel, "a")[1],
            (4, text('*'))
        );
    }

    #[test]
    fn the_cluster_port_gets_no_events_of_other_slots_and_learns_of_a_new_map() {
        let (mut subscribers, view, channel) =
            (two(), RedisClusterView::default(), b"__keyspace@0__:a");
        for client in [11, 14] {
            assert!(subscribers
                .subscribe(client, Topic::Channel, channel)
                .is_some());
        }
        let receivers = |channel: &[u8], view: &RedisClusterView| {
            let (message, mut places) = (
                Published::remote(ringfort_cluster::NodeId(1), Topic::Channel, channel, b"set"),
                Vec::new(),
            );
            subscribers.deliver(&message, view, |conn, _| places.push(conn.place));
            places
        };
        assert_eq!(receivers(channel, &view), [1]);
        assert_eq!(subscribers.event_clients(), [(14, conn(4))]);
        assert_eq!(
            receivers(b"a", &view),
            [1, 4, 4],
            "what clients publish reaches all"
        );
    }

    #[test]
    fn a_subscription_counts_once_and_ends_once() {
        let mut subscribers = two();
        let count = |change: Option<(Arc<[u8]>, u32)>| change.map(|(_, count)| count);
        assert_eq!(count(subscribers.subscribe(11, Topic::Channel, b"a")), None);
        assert_eq!(
            count(subscribers.unsubscribe(11, Topic::Channel, b"a")),
            Some(1)
        );
        assert!(!subscribers.has(11));
        assert_eq!(
            count(subscribers.unsubscribe(11, Topic::Channel, b"a")),
            None
        );
        assert_eq!(
            count(subscribers.unsubscribe(14, Topic::Channel, b"a")),
            Some(0)
        );
        assert_eq!(subscribers.names(14, Topic::Pattern).len(), 2);
        assert_eq!(subscribers.counts().count(), 3);
        for topic in [Topic::Pattern, Topic::ShardChannel] {
            for name in subscribers.names(14, topic) {
                subscribers.unsubscribe(14, topic, &name);
            }
        }
        assert!(subscribers.is_empty() && subscribers.counts().count() == 0);
    }
}
