//! Pub/Sub. Each publisher's connection numbers its messages. A subscriber must get them in order
//! and without a gap, from the confirmation of its subscription for as long as it stays connected. It must not get
//! a message after one that was published after the reply to it, and until the first fault it must not lack it then. A PUBLISH that gets an error leaves no gap.
//!
//! Each subscription has its own channel. On a shared one, it could get a message that was sent for
//! an earlier subscriber, before the publisher's node has learned of the new one. So on the shared channel, the only check is
//! that both subscribers get their common messages in the same order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::clients::{encode, Reply};
use crate::cluster::PLAIN_PORT;
use crate::context::{Context, Event};
use crate::kernel::SocketId;
use crate::network::{Owner, Received};
use crate::plan::SECOND;

/// The first command of each client. The others publish.
const SUBSCRIPTIONS: [&str; 2] = ["SUBSCRIBE", "PSUBSCRIBE"];
const CLIENTS: usize = 4;
const SHARED: &str = "shared";

#[derive(Default)]
pub struct Subscribers {
    connections: [Option<Connection>; CLIENTS],
    opened: u64,
    /// The publishers that have closed their connections after an error. Their later commands may still have run.
    refused: BTreeSet<String>,
    /// The gaps whose messages may yet turn out to have been refused.
    gaps: Vec<Gap>,
    /// By two subscribers' connections: where each has got the last message that both have.
    last_common: BTreeMap<[u64; 2], [usize; 2]>,
}

struct Gap {
    publisher: String,
    /// The messages before and after it.
    ends: (u64, u64),
}

struct Acknowledged {
    publisher: String,
    number: u64,
    /// There had been no fault, so it cannot be lost.
    is_certain: bool,
}

struct Connection {
    socket: SocketId,
    number: u64,
    input: Vec<u8>,
    sent: u64,
    is_confirmed: bool,
    /// The first and the last message from each publisher's connection.
    received: BTreeMap<String, (u64, u64)>,
    /// The first that each has published to the confirmed subscription.
    due: BTreeMap<String, u64>,
    /// A publisher's unanswered messages, each with its channel if that subscription was confirmed.
    unanswered: VecDeque<(u64, Option<u64>)>,
    /// The last acknowledged message to the confirmed subscription.
    acknowledged: Option<Acknowledged>,
    /// What that was when each message was published.
    predecessors: BTreeMap<String, Acknowledged>,
    /// By publisher: the last message that a later one has passed.
    passed: BTreeMap<String, u64>,
    /// The messages of the shared channel, each with the number of those before it.
    shared: BTreeMap<String, usize>,
}

impl Subscribers {
    pub fn new(context: &mut Context) -> Self {
        for client in (0..CLIENTS).filter(|_| context.plan.has_subscribers) {
            context.agenda.at(SECOND / 2, Event::Subscribers { client });
        }
        Self::default()
    }

    /// The client connects if necessary, and subscribes or publishes.
    pub fn act(&mut self, client: usize, context: &mut Context) {
        let subscribed = self.connections[..SUBSCRIPTIONS.len()].iter().flatten();
        let channels = Vec::from_iter(subscribed.map(|it| (it.number, it.is_confirmed)));
        let connection = self.connections[client].get_or_insert_with(|| {
            let machine = context.rng.index(context.plan.machines());
            self.opened += 1;
            Connection {
                socket: context.connect(machine, PLAIN_PORT, Some(Owner::Subscribers(client))),
                number: self.opened,
                input: Vec::new(),
                sent: 0,
                is_confirmed: false,
                received: BTreeMap::new(),
                due: BTreeMap::new(),
                unanswered: VecDeque::new(),
                acknowledged: None,
                predecessors: BTreeMap::new(),
                passed: BTreeMap::new(),
                shared: BTreeMap::new(),
            }
        });
        let (message, mut bytes) = (
            format!("{} {}", connection.number, connection.sent),
            Vec::new(),
        );
        match SUBSCRIPTIONS.get(client) {
            Some(name) if connection.sent == 0 => {
                encode(&[*name, &connection.number.to_string(), SHARED], &mut bytes)
            }
            Some(_) => {}
            None => {
                if !context.rng.one_in(3) {
                    encode(&["PUBLISH", SHARED, &message], &mut bytes);
                    connection.unanswered.push_back((connection.sent, None));
                }
                for (channel, is_confirmed) in channels {
                    encode(&["PUBLISH", &channel.to_string(), &message], &mut bytes);
                    connection
                        .unanswered
                        .push_back((connection.sent, is_confirmed.then_some(channel)));
                }
            }
        }
        connection.sent += 1;
        if !bytes.is_empty() {
            context.write(connection.socket, bytes);
        }
        for it in self
            .connections
            .iter_mut()
            .flatten()
            .filter(|_| client >= SUBSCRIPTIONS.len())
        {
            (it.predecessors).extend(it.acknowledged.take().map(|last| (message.clone(), last)));
        }
        let pause_us = context.rng.below(context.plan.think_us) + 1;
        context
            .agenda
            .after(pause_us, Event::Subscribers { client });
    }

    pub fn receive(&mut self, client: usize, received: Received, context: &mut Context) {
        let (Received::Bytes(bytes), Some(mut connection)) =
            (received, self.connections[client].take())
        else {
            return;
        };
        connection.input.extend(bytes);
        let is_calm = context.now() < context.plan.first_fault_at;
        while let Some(reply) = Reply::take_from(&mut connection.input) {
            match reply {
                Reply::Error(_) => {
                    let publisher = connection.number.to_string();
                    let failed = connection.unanswered.front().map(|it| it.0);
                    (self.gaps)
                        .retain(|it| it.publisher != publisher || failed > Some(it.ends.0 + 1));
                    context.check(self.check_gaps());
                    self.refused.insert(publisher);
                    return context.close(connection.socket);
                }
                Reply::Int(_) => context.check(self.note_published(&mut connection, is_calm)),
                Reply::Array(parts) => {
                    connection.is_confirmed = true;
                    let [.., Reply::Text(channel), Reply::Text(message)] = &parts[..] else {
                        continue;
                    };
                    if channel == SHARED {
                        let is_common = self.note_shared(&mut connection, message);
                        context.count("messages in one order", (is_common == Ok(true)).into());
                        context.check(is_common.map(drop));
                    } else {
                        context.count("messages in order", 1);
                        let is_checked = connection.predecessors.contains_key(message);
                        context.count("acknowledged messages in order", is_checked.into());
                        context.check(connection.record(message, &mut self.gaps));
                    }
                }
                _ => {}
            }
        }
        self.connections[client] = Some(connection);
        context.check(self.check_gaps());
    }

    /// Returns whether the other subscriber has the message too.
    fn note_shared(&mut self, subscriber: &mut Connection, message: &str) -> Result<bool, String> {
        let here = (subscriber.number, subscriber.shared.len());
        subscriber.shared.insert(message.into(), here.1);
        let mut others = self.connections.iter().flatten();
        let Some(there) = others.find_map(|it| Some((it.number, *it.shared.get(message)?))) else {
            return Ok(false);
        };
        let both = [here.min(there), here.max(there)];
        let places = both.map(|it| it.1);
        match self.last_common.insert(both.map(|it| it.0), places) {
            Some(last) if last[0] > places[0] || last[1] > places[1] => Err(format!(
                "two subscribers get {message:?} and another message in different orders"
            )),
            _ => Ok(true),
        }
    }

    /// A gap is a fault once its publisher can get no error for its first message.
    fn check_gaps(&mut self) -> Result<(), String> {
        self.gaps.retain(|it| !self.refused.contains(&it.publisher));
        for Gap {
            publisher,
            ends: (last, next),
        } in &self.gaps
        {
            let mut all = self.connections.iter().flatten();
            let sender = all.find(|it| it.number.to_string() == *publisher);
            let first = sender.and_then(|it| it.unanswered.front());
            if first.is_none_or(|it| it.0 > last + 1) {
                return Err(format!("a subscriber gets message {next} of publisher {publisher} after message {last}"));
            }
        }
        Ok(())
    }

    fn note_published(&mut self, publisher: &mut Connection, is_calm: bool) -> Result<(), String> {
        let (number, channel) = publisher
            .unanswered
            .pop_front()
            .ok_or("PUBLISH has two replies")?;
        let mut all = self.connections.iter_mut().flatten();
        let Some(subscriber) = all.find(|it| Some(it.number) == channel) else {
            return Ok(());
        };
        let publisher = publisher.number.to_string();
        subscriber.acknowledged = Some(Acknowledged {
            publisher: publisher.clone(),
            number,
            is_certain: is_calm,
        });
        subscriber.due.entry(publisher.clone()).or_insert(number);
        subscriber.check_start(&publisher)
    }
}

impl Connection {
    fn record(&mut self, message: &str, gaps: &mut Vec<Gap>) -> Result<(), String> {
        let parsed = message
            .split_once(' ')
            .and_then(|it| Some((it.0, it.1.parse().ok()?)));
        let (publisher, number) = parsed.ok_or(format!("nobody has published {message:?}"))?;
        if let Some(Acknowledged {
            publisher: other,
            number: earlier,
            is_certain,
        }) = self.predecessors.remove(message)
        {
            if is_certain && self.received.get(&other).is_none_or(|it| it.1 < earlier) {
                return Err(format!(
                    "a subscriber gets {message:?} before message {earlier} of publisher {other}, which was acknowledged earlier"
                ));
            }
            let passed = self.passed.entry(other).or_default();
            *passed = earlier.max(*passed);
        }
        if self.passed.get(publisher) >= Some(&number) {
            return Err(format!(
                "a subscriber gets {message:?} after a message that was published after the reply to it"
            ));
        }
        let first = self.received.get(publisher).map_or(number, |it| it.0);
        match self.received.insert(publisher.into(), (first, number)) {
            Some((_, last)) if number <= last => Err(format!(
                "a subscriber gets message {number} of publisher {publisher} after message {last}"
            )),
            Some((_, last)) if number > last + 1 => {
                let (publisher, ends) = (publisher.into(), (last, number));
                gaps.push(Gap { publisher, ends });
                Ok(())
            }
            _ => self.check_start(publisher),
        }
    }

    fn check_start(&self, publisher: &str) -> Result<(), String> {
        match (self.due.get(publisher), self.received.get(publisher)) {
            (Some(due), Some((first, _))) if due < first => Err(format!(
                "a confirmed subscriber misses message {due} of publisher {publisher}"
            )),
            _ => Ok(()),
        }
    }
}
