//! Notices when a worker of another node stops answering, whether or not it shares a Raft group
//! with this one. It uses the pings of a support, so a link that works in one direction only counts
//! as silent too.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_cluster::replica::support::{Peer, Support, Supports, SILENT_TICKS_MAX};

/// The workers of other nodes that are being watched.
#[derive(Default)]
pub struct PeerWatch(BTreeMap<Peer, Watched>);

#[derive(Default)]
struct Watched {
    /// A support is pinged for as long as something holds it.
    _support: Option<Arc<Support>>,
    /// Ticks, not time: a pause of this process must not count against the peer.
    silent_ticks: u32,
}

impl PeerWatch {
    /// Watches a peer until it is silent or removed.
    pub fn add(&mut self, peer: Peer) {
        self.0.entry(peer).or_default();
    }

    pub fn remove(&mut self, peer: Peer) {
        self.0.remove(&peer);
    }

    pub(super) fn on_answer(&mut self, peer: Peer) {
        if let Some(watched) = self.0.get_mut(&peer) {
            watched.silent_ticks = 0;
        }
    }

    /// Removes and returns the peers that have been silent for as long as it takes a support to
    /// end, which is less than an election timeout. Call it on every Raft tick.
    pub fn take_silent(&mut self, supports: &mut Supports) -> Vec<Peer> {
        let mut silent = Vec::new();
        self.0.retain(|peer, watched| {
            watched.silent_ticks += 1;
            if watched.silent_ticks > SILENT_TICKS_MAX {
                silent.push(*peer);
                return false;
            }
            watched._support = supports.with(*peer);
            true
        });
        silent
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_cluster::{Monotonic, NodeId};

    const TICK_US: u64 = 50_000;
    const NODES: [NodeId; 2] = [NodeId(1), NodeId(2)];

    /// The tick at which node 1 finds node 2 silent. `passes` says whether the beats of a node arrive.
    fn silent_at(passes: impl Fn(u64, usize) -> bool) -> Option<u64> {
        let mut supports = [Supports::new(0, 10), Supports::new(0, 20)];
        let (mut watch, node) = (PeerWatch::default(), NODES[1]);
        let peer = Peer { node, worker: 0 };
        watch.add(peer);
        (1..200).find(|&tick| {
            let now = Monotonic(tick * TICK_US);
            (supports.iter_mut()).for_each(|it| it.tick(now, false, false));
            for from in [0, 1, 0, 1] {
                let beats: Vec<_> = supports[from].take_beats().collect();
                for (_, beat) in beats.iter().filter(|_| passes(tick, from)) {
                    if supports[1 - from].receive(NODES[from], beat, now, 0) && from == 1 {
                        watch.on_answer(peer);
                    }
                }
            }
            watch.take_silent(&mut supports[0]) == [peer]
        })
    }

    #[test]
    fn a_peer_is_silent_once_either_direction_fails() {
        assert_eq!(silent_at(|_, _| true), None);
        for cut in [[true, true], [true, false], [false, true]] {
            let at = silent_at(|tick, from| tick < 50 || !cut[from]);
            assert!(
                at.is_some_and(|at| (50..=58).contains(&at)),
                "{cut:?}: {at:?}"
            );
        }
    }
}
