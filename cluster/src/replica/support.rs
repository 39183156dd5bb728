//! Liveness between pairs of workers, which replaces the heartbeats of all the groups that they
//! share (docs/replication.md, "Idle groups"). Knows no group: `fortify.rs` ties replicas to it.
//!
//! Two workers exchange pings and pongs. A pong is a promise, like the response to a heartbeat,
//! made for every replica that is tied to the pair's [`Support`]. Replicas read its deadlines when
//! they need them, so a renewal visits none of them.
//!
//! A support cannot be withdrawn for one group. It ends as a whole and is never renewed again: its
//! deadlines run out, and its groups go back to heartbeats until they are tied to the next one.
//! The design follows store liveness and leader fortification in `CockroachDB`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::Arc;

use super::config::ReplicaTiming;
use super::{Config, ReadLease};
use crate::timers;
use crate::types::{GroupId, Monotonic, ReplicaId};
use crate::NodeId;

/// A support ends after this many ticks without an answer. Ticks are counted instead of time, so
/// that a pause of this process does not count against its peers.
pub const SILENT_TICKS_MAX: u32 = timers::ticks(timers::SUPPORT_SILENCE) as u32;
/// Groups are tied to a support once it has lasted this long. While supports keep ending, as during
/// a rebalance, they stay with heartbeats.
const STEADY_TICKS: u32 = 6;
/// Tokens are below this. They count up from a random start, so a restart does not repeat one.
const TOKEN_LIMIT: u64 = 1 << 48;
/// The maximum number of pairs that one worker tracks. Pings from further workers are ignored, so their groups keep
/// using heartbeats.
pub const PAIRS_MAX: usize = 1 << 16;

/// A worker of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    pub node: NodeId,
    pub worker: u16,
}

/// A message from one worker to another. The two tokens identify a support; each side chooses its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Beat {
    pub from_worker: u16,
    pub to_worker: u16,
    pub from_token: u64,
    /// 0 while the sender knows none.
    pub to_token: u64,
    /// When the ping was sent, on the clock of its sender. A pong repeats it.
    pub pinged: Monotonic,
    pub kind: BeatKind,
}

/// The type of a [`Beat`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BeatKind {
    /// `has_readers`: the sender wants its standing read leases renewed.
    Ping { has_readers: bool },
    /// Renews them for `read_lease_us`, unless that is 0. `steady_ms` is the sender's steady clock.
    Pong { read_lease_us: u64, steady_ms: u64 },
}

/// A deadline or timestamp that replicas share. It changes only while no replica is being read.
#[derive(Debug, Default)]
pub(super) struct SharedTime(AtomicU64);

impl SharedTime {
    #[inline]
    pub fn get(&self) -> Monotonic {
        Monotonic(self.0.load(Relaxed))
    }

    fn raise(&self, to: Monotonic) {
        self.0.fetch_max(to.get(), Relaxed);
    }
}

/// One period of mutual support between this worker and another. All times are on this node's clock.
#[derive(Debug, Default)]
pub struct Support {
    /// Until this time, the peer's followers that are tied to it support no other leader.
    pub(super) lease_until: SharedTime,
    /// Until this time, the local followers that are tied to it support no other leader.
    pub(super) promised_until: SharedTime,
    /// Until this time, the peer may use its standing read leases.
    pub(super) granted_until: SharedTime,
    /// When the last pong arrived.
    pub(super) answered_at: SharedTime,
    /// The last renewal of the local standing read leases.
    read_until: SharedTime,
    read_asked: SharedTime,
    read_received: SharedTime,
    read_steady_ms: AtomicU64,
    token: u64,
    /// Set once. A token is thus part of at most one support.
    peer_token: AtomicU64,
    silent_ticks: AtomicU32,
    /// Ticks since the first pong.
    age_ticks: AtomicU32,
    has_ended: AtomicBool,
}

impl Support {
    /// Whether it will never be renewed again.
    #[inline]
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Relaxed)
    }

    pub(super) fn end(&self) {
        self.has_ended.store(true, Relaxed);
    }

    /// Whether the peer has responded.
    pub(super) fn has_begun(&self) -> bool {
        self.peer_token() != 0
    }

    pub(super) fn is_steady(&self) -> bool {
        self.age_ticks.load(Relaxed) >= STEADY_TICKS && !self.has_ended()
    }

    pub(super) fn token(&self) -> u64 {
        self.token
    }

    pub(super) fn peer_token(&self) -> u64 {
        self.peer_token.load(Relaxed)
    }

    pub(super) fn silent_ticks(&self) -> usize {
        self.silent_ticks.load(Relaxed) as usize
    }

    /// The last renewal of standing read leases, with the peer's steady clock as the leader's time.
    #[inline]
    pub(super) fn read_lease(&self) -> ReadLease {
        ReadLease {
            until: self.read_until.get(),
            asked: self.read_asked.get(),
            received: self.read_received.get(),
            leader_clock_ms: self.read_steady_ms.load(Relaxed),
        }
    }
}

/// A rule that the simulator breaks on purpose.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flaw {
    PongPromisesNothing,
    LeaseNeverEnds,
    RenewalNotRecorded,
}

/// The supports of one worker.
///
/// After [`receive`](Self::receive) and [`tick`](Self::tick), the driver sends
/// [`take_beats`](Self::take_beats). If [`take_changes`](Self::take_changes) is true, it calls
/// [`follow_supports`](super::Replica::follow_supports) on every replica before anything else.
#[derive(Debug)]
pub struct Supports {
    worker: u16,
    timing: ReplicaTiming,
    pairs: BTreeMap<Peer, Arc<Support>>,
    last_token: u64,
    /// When the last round of pings was sent.
    round_at: Monotonic,
    has_readers: bool,
    is_idle: bool,
    /// A support has begun or ended, and the replicas have not been notified.
    has_changes: bool,
    beats: Vec<(NodeId, Beat)>,
    flaw: Option<Flaw>,
}

impl Supports {
    /// For the worker with this number. `seed` must be random for each start of the process.
    #[must_use]
    pub fn new(worker: u16, seed: u64) -> Self {
        Self::with_config(worker, seed, &Config::new(GroupId(0), ReplicaId(1)))
    }

    pub(super) fn with_config(worker: u16, seed: u64, config: &Config) -> Self {
        Self {
            worker,
            timing: config.timing().expect("the replicas use the same timing"),
            pairs: BTreeMap::new(),
            last_token: seed % TOKEN_LIMIT,
            round_at: Monotonic::ZERO,
            has_readers: false,
            is_idle: false,
            has_changes: false,
            beats: Vec::new(),
            flaw: None,
        }
    }

    /// The support with a worker. Pings establish and renew it for as long as a replica holds a reference.
    pub fn with(&mut self, peer: Peer) -> Option<Arc<Support>> {
        match self.pairs.get(&peer) {
            Some(support) if !support.has_ended() => Some(support.clone()),
            None if self.pairs.len() >= PAIRS_MAX => None,
            _ => Some(self.replace(peer)),
        }
    }

    /// The support with a worker of `node` in which this worker has `token`.
    #[must_use]
    pub fn named(&self, node: NodeId, token: u64) -> Option<&Arc<Support>> {
        let [first, last] = [0, u16::MAX].map(|worker| Peer { node, worker });
        let mut supports = self.pairs.range(first..=last).map(|(_, support)| support);
        supports.find(|support| support.token == token)
    }

    /// Ends all supports.
    pub fn end_all(&mut self) {
        self.pairs.values().for_each(|support| support.end());
    }

    /// Call it on every Raft tick, before the replicas'. `has_work`: some group of this worker is in
    /// use. `has_readers`: its followers want read leases.
    pub fn tick(&mut self, now: Monotonic, has_work: bool, has_readers: bool) {
        let (mut ended, mut has_granted) = (Vec::new(), false);
        self.pairs.retain(|peer, support| {
            let silent_ticks = support.silent_ticks().min(SILENT_TICKS_MAX as usize) as u32 + 1;
            support.silent_ticks.store(silent_ticks, Relaxed);
            if support.lease_until.get() > Monotonic::ZERO && !support.is_steady() {
                support.age_ticks.fetch_add(1, Relaxed);
            }
            has_granted |= now < support.granted_until.get();
            let is_silent = silent_ticks > SILENT_TICKS_MAX;
            if support.has_ended() || is_silent && support.has_begun() {
                ended.push(*peer);
                return true;
            }
            !is_silent || is_held(support)
        });
        (self.has_readers, self.is_idle) = (has_readers, !(has_work || has_readers || has_granted));
        for peer in ended {
            // The new token tells the peer that the previous support is over.
            self.replace(peer);
            self.ping(peer, 0, now);
        }
        let interval_us = match self.is_idle {
            true => timers::us(timers::IDLE_PING),
            false => timers::us(timers::BUSY_PING),
        };
        self.ping_all_after(interval_us, now);
    }

    /// Handles a beat from a worker of `node`. `steady_ms` is this node's steady clock at `now`. Returns whether the
    /// beat responds to one from this worker, which shows that the peer receives its messages.
    pub fn receive(&mut self, node: NodeId, beat: &Beat, now: Monotonic, steady_ms: u64) -> bool {
        let worker = beat.from_worker;
        let peer = Peer { node, worker };
        let is_sound = (1..TOKEN_LIMIT).contains(&beat.from_token);
        let Some(mut support) = is_sound.then(|| self.with(peer)).flatten() else {
            return false;
        };
        if support.has_begun() && support.peer_token() != beat.from_token {
            // The peer has ended it, or has restarted.
            support = self.replace(peer);
        }
        if beat.to_token != support.token {
            if matches!(beat.kind, BeatKind::Ping { .. }) {
                self.ping(peer, beat.from_token, now);
            }
            return false;
        }
        let is_first = support.peer_token.swap(beat.from_token, Relaxed) == 0;
        self.has_changes |= is_first;
        // A worker whose replicas do not use the support sends no pings, and keeps it while the peer does.
        let is_unused = Arc::strong_count(&support) == 2;
        if is_first || is_unused {
            support.silent_ticks.store(0, Relaxed);
        }
        match beat.kind {
            BeatKind::Ping { has_readers } => {
                let pong = self.promise(&support, has_readers, now, steady_ms);
                self.send(peer, beat.from_token, beat.pinged, pong);
                drop(support);
                // Idle workers synchronize their rounds, so that pings and pongs share packets.
                if self.is_idle {
                    self.ping_all_after(timers::us(timers::BUSY_PING), now);
                }
            }
            BeatKind::Pong {
                read_lease_us,
                steady_ms,
            } => self.renew(&support, beat.pinged, (read_lease_us, steady_ms), now),
        }
        is_first || matches!(beat.kind, BeatKind::Pong { .. })
    }

    /// The beats to send, each with its node.
    pub fn take_beats(&mut self) -> impl Iterator<Item = (NodeId, Beat)> + '_ {
        self.beats.drain(..)
    }

    /// Whether a support has begun or ended since the last call.
    pub fn take_changes(&mut self) -> bool {
        std::mem::take(&mut self.has_changes)
    }

    /// Whether pings are sent at the longer interval.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Breaks a rule from now on.
    #[cfg(any(test, feature = "testing"))]
    pub fn plant(&mut self, flaw: Flaw) {
        self.flaw = Some(flaw);
    }

    /// Ends the support with `peer`, if there is one, and creates its successor.
    fn replace(&mut self, peer: Peer) -> Arc<Support> {
        self.last_token = self.last_token % (TOKEN_LIMIT - 1) + 1;
        let next = Arc::new(Support {
            token: self.last_token,
            ..Support::default()
        });
        if let Some(previous) = self.pairs.insert(peer, next.clone()) {
            previous.end();
            self.has_changes = true;
        }
        next
    }

    /// Records the promises that a pong implies, and returns the pong.
    fn promise(
        &self,
        support: &Support,
        has_readers: bool,
        now: Monotonic,
        steady_ms: u64,
    ) -> BeatKind {
        if self.flaw != Some(Flaw::PongPromisesNothing) {
            (support.promised_until).raise(now.plus_us(self.timing.election_timeout_us));
        }
        // Invariant 13: a read lease ends no later than its leader's lease. The lease of every fortified group rests on
        // some of these supports, provided that the replicas know of all that have ended.
        let held = self.pairs.values().filter(|it| is_held(it));
        let leases = held.map(|it| it.lease_until.get());
        let may_renew = has_readers && !self.has_changes;
        let until = may_renew.then(|| leases.filter(|it| *it > Monotonic::ZERO).min());
        let Some(until) = until.flatten().filter(|until| now < *until) else {
            return BeatKind::Pong {
                read_lease_us: 0,
                steady_ms: 0,
            };
        };
        if self.flaw != Some(Flaw::RenewalNotRecorded) {
            support.granted_until.raise(until);
        }
        BeatKind::Pong {
            read_lease_us: until.since_us(now),
            steady_ms,
        }
    }

    fn renew(&self, support: &Support, pinged: Monotonic, reads: (u64, u64), now: Monotonic) {
        if pinged > now {
            return;
        }
        support.silent_ticks.store(0, Relaxed);
        support.answered_at.raise(now);
        // Invariant 6: it counts from the sending of the ping.
        support.lease_until.raise(match self.flaw {
            Some(Flaw::LeaseNeverEnds) => now.plus_us(u32::MAX.into()),
            _ => pinged.plus_us(self.timing.lease_us),
        });
        let (read_lease_us, steady_ms) = reads;
        if read_lease_us > 0 && pinged > support.read_asked.get() {
            (support.read_until).raise(pinged.plus_us(self.timing.usable_us(read_lease_us)));
            support.read_asked.raise(pinged);
            support.read_received.raise(now);
            support.read_steady_ms.store(steady_ms, Relaxed);
        }
    }

    /// Pings all peers at once, so that the promises of a group's followers end together.
    fn ping_all_after(&mut self, interval_us: u64, now: Monotonic) {
        if now.since_us(self.round_at) < interval_us {
            return;
        }
        self.round_at = now;
        let held = self.pairs.iter().filter(|(_, it)| is_held(it));
        let held = held.filter(|(_, it)| !it.has_ended());
        let peers: Vec<_> = held.map(|(peer, it)| (*peer, it.peer_token())).collect();
        for (peer, token) in peers {
            self.ping(peer, token, now);
        }
    }

    fn ping(&mut self, peer: Peer, to_token: u64, now: Monotonic) {
        let has_readers = self.has_readers;
        self.send(peer, to_token, now, BeatKind::Ping { has_readers });
    }

    fn send(&mut self, peer: Peer, to_token: u64, pinged: Monotonic, kind: BeatKind) {
        let beat = Beat {
            from_worker: self.worker,
            to_worker: peer.worker,
            from_token: self.pairs[&peer].token,
            to_token,
            pinged,
            kind,
        };
        self.beats.push((peer.node, beat));
    }
}

/// Whether a replica holds a reference to the support, in addition to the one in `pairs`.
fn is_held(support: &Arc<Support>) -> bool {
    Arc::strong_count(support) > 1
}
