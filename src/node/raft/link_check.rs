//! Tells a bad link from a bad peer. A node pings a peer that has fallen silent, and asks two other
//! nodes, the witnesses, to do the same. If they get prompt answers and it does not, the link is at
//! fault, and they notify its other end. Healthy links carry no pings. Counts ticks, so that a pause
//! of this node blames no peer.

use std::collections::BTreeMap;

use ringfort_cluster::NodeId;

use crate::membership::impairment::LinkTrouble;

/// A ping is sent on every tick. Each further tick without a pong adds one to the link's score.
const GAP_TICKS_MAX: u32 = 2;
/// The scores of a good link and of a bad one.
const GOOD_SCORE_MAX: u8 = 1;
const BAD_SCORE_MIN: u8 = 7;
/// A relay is sought earlier, because it moves no leader: after two retransmission timeouts of TCP.
const LOSSY_SCORE_MIN: u8 = 4;
const SCORE_MAX: u8 = 12;
/// A score drops by one in this many ticks, and to zero after this many without a gap.
const DECAY_TICKS: u32 = 20;
const STEADY_TICKS: u32 = 40;
/// By then a dead peer's score is no longer that of a good link.
const CONCLUSIVE_TICKS: u32 = 5;
const SILENT_TICKS: u32 = 10;
/// How long a link is checked after a suspicion, and after it was last found bad.
const CHECK_TICKS: u32 = 10;
const RECHECK_TICKS: u32 = 200;
/// How long a witness's statement is valid.
const STATEMENT_TICKS: u32 = 10;
const WITNESSES: usize = 2;
/// Further links are not checked: so many do not fail on their own.
pub(super) const LINKS_MAX: usize = 32;

/// A node's finding about one of its links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct LinkScore {
    peer: NodeId,
    score: u8,
    is_conclusive: bool,
}

/// The links that are being checked.
#[derive(Default)]
pub(super) struct LinkCheck(BTreeMap<NodeId, Link>);

#[derive(Default)]
struct Link {
    age_ticks: u32,
    /// The age at which the check ends, unless there is a score.
    until: u32,
    gap_ticks: u32,
    /// The age at which the score last rose.
    scored_at: u32,
    score: u8,
    /// The part of the score since the witnesses last found the peer itself bad. Only that counts
    /// against the link.
    link_score: u8,
    /// By witness: its score for the same peer, and the age of this check when that arrived.
    statements: BTreeMap<NodeId, (u8, u32)>,
}

impl LinkCheck {
    pub fn is_idle(&self) -> bool {
        self.0.is_empty()
    }

    /// Starts or prolongs the check of a link.
    pub fn suspect(&mut self, peer: NodeId) {
        if self.0.len() < LINKS_MAX || self.0.contains_key(&peer) {
            let link = self.0.entry(peer).or_default();
            link.until = link.until.max(link.age_ticks + CHECK_TICKS);
        }
    }

    /// The peer has answered, or its answers are known to queue behind other data.
    pub fn on_answer(&mut self, peer: NodeId) {
        if let Some(link) = self.0.get_mut(&peer) {
            link.gap_ticks = 0;
        }
    }

    /// Takes the findings of another node, and checks both ends of the links that it has trouble with.
    pub fn on_scores(&mut self, me: NodeId, from: NodeId, scores: &[LinkScore]) {
        for it in scores {
            let ends = [from, it.peer].into_iter();
            for end in ends.filter(|end| it.score > 0 && *end != me) {
                self.suspect(end);
            }
            if let Some(link) = self.0.get_mut(&it.peer).filter(|_| it.is_conclusive) {
                link.statements.insert(from, (it.score, link.age_ticks));
            }
        }
    }

    /// The other ends of the links that `from` finds bad, if this node reaches both ends well. Such an
    /// end may take seconds to notice by itself: it sends less, and reports to it cross the bad link.
    pub fn witnessed(&self, from: NodeId, scores: &[LinkScore]) -> Vec<NodeId> {
        let is_good = |node| self.0.get(&node).is_some_and(Link::is_good);
        let bad = scores.iter().filter(|it| it.score >= BAD_SCORE_MIN);
        let ends = bad.map(|it| it.peer);
        ends.filter(|end| is_good(from) && is_good(*end)).collect()
    }

    /// Returns a peer whose link is bad although witnesses reach it. `peers` are all other nodes.
    pub fn tick(&mut self, peers: &[NodeId]) -> Option<NodeId> {
        let mut bad = None;
        self.0.retain(|peer, link| {
            if link.tick() {
                bad = Some(*peer);
            }
            peers.contains(peer) && (link.score > 0 || link.age_ticks < link.until)
        });
        bad
    }

    /// The peers that are late now and have been before, while witnesses reach them.
    pub fn lossy(&self) -> Vec<NodeId> {
        let is_lossy = |link: &Link| {
            link.gap_ticks > GAP_TICKS_MAX
                && link.link_score >= LOSSY_SCORE_MIN
                && link.most_witnesses(|score| score <= GOOD_SCORE_MAX)
        };
        self.0
            .iter()
            .filter(|it| is_lossy(it.1))
            .map(|it| *it.0)
            .collect()
    }

    /// The nodes to ping now: those that are checked, and the first of `peers` as witnesses.
    pub fn to_ping(&self, peers: &[NodeId]) -> Vec<NodeId> {
        let needs_witnesses = self.0.values().any(|it| it.score > 0);
        let others = peers
            .iter()
            .filter(|it| needs_witnesses && !self.0.contains_key(it));
        self.0
            .keys()
            .chain(others.take(WITNESSES))
            .copied()
            .collect()
    }

    pub fn scores(&self) -> Vec<LinkScore> {
        let score = |(&peer, link): (&NodeId, &Link)| LinkScore {
            peer,
            score: link.score,
            is_conclusive: link.age_ticks >= CONCLUSIVE_TICKS,
        };
        self.0.iter().map(score).collect()
    }

    pub fn troubles(&self) -> BTreeMap<NodeId, LinkTrouble> {
        let trouble = |(&peer, link): (&NodeId, &Link)| match link.gap_ticks >= SILENT_TICKS {
            true => Some((peer, LinkTrouble::Silent)),
            false => (link.score >= BAD_SCORE_MIN).then_some((peer, LinkTrouble::Unsteady)),
        };
        self.0.iter().filter_map(trouble).collect()
    }
}

impl Link {
    /// A peer that has just resumed, or restarted, must not look good while others still score it bad.
    fn is_good(&self) -> bool {
        self.age_ticks >= CONCLUSIVE_TICKS
            && self.gap_ticks <= GAP_TICKS_MAX
            && (self.scored_at == 0 || self.age_ticks - self.scored_at > RECHECK_TICKS)
    }

    /// Whether the link itself is delaying answers now.
    fn tick(&mut self) -> bool {
        (self.age_ticks, self.gap_ticks) = (self.age_ticks + 1, self.gap_ticks + 1);
        let now = self.age_ticks;
        self.statements
            .retain(|_, (_, at)| now - *at <= STATEMENT_TICKS);
        if self.most_witnesses(|score| score >= BAD_SCORE_MIN) {
            self.link_score = 0;
        }
        if self.gap_ticks <= GAP_TICKS_MAX {
            self.score = self
                .score
                .saturating_sub(u8::from(now.is_multiple_of(DECAY_TICKS)));
            if now - self.scored_at > STEADY_TICKS {
                self.score = 0;
            }
            self.link_score = self.link_score.min(self.score);
            return false;
        }
        (self.score, self.scored_at) = ((self.score + 1).min(SCORE_MAX), now);
        self.link_score = (self.link_score + 1).min(self.score);
        // Once its traffic has moved away, a lossy link stalls less often.
        let was_bad = self.until > now + CHECK_TICKS;
        let is_bad = self.most_witnesses(|score| score <= GOOD_SCORE_MAX)
            && (self.link_score >= BAD_SCORE_MIN || was_bad && self.link_score > GOOD_SCORE_MAX);
        if is_bad {
            self.until = now + RECHECK_TICKS;
        }
        is_bad
    }

    fn most_witnesses(&self, state: impl Fn(u8) -> bool) -> bool {
        let agreeing = self.statements.values().filter(|it| state(it.0));
        agreeing.count() * 2 > self.statements.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 0 suspects node 1. Returns which of three nodes blame a link or are notified by a witness,
    /// and whether all checks end.
    fn blamed(passes: impl Fn(u32, usize, usize) -> bool) -> ([bool; 3], bool) {
        blamed_within(600, passes)
    }

    fn blamed_within(ticks: u32, passes: impl Fn(u32, usize, usize) -> bool) -> ([bool; 3], bool) {
        let id = |node: usize| NodeId(node as u128);
        let (mut checks, mut blames) = (<[LinkCheck; 3]>::default(), [false; 3]);
        checks[0].suspect(id(1));
        for tick in 0..ticks {
            for from in 0..3 {
                let peers = [1, 2].map(|it| id((from + it) % 3));
                blames[from] |= checks[from].tick(&peers).is_some();
                for to in checks[from].to_ping(&peers) {
                    let to = to.0 as usize;
                    let mut deliver = |from: usize, to: usize| {
                        let (scores, arrives) = (checks[from].scores(), passes(tick, from, to));
                        if arrives {
                            checks[to].on_scores(id(to), id(from), &scores);
                            for end in checks[to].witnessed(id(from), &scores) {
                                blames[end.0 as usize] |= passes(tick, to, end.0 as usize);
                            }
                        }
                        arrives
                    };
                    if deliver(from, to) && deliver(to, from) {
                        checks[from].on_answer(id(to));
                    }
                }
            }
        }
        (blames, checks.iter().all(LinkCheck::is_idle))
    }

    #[test]
    fn a_dead_peer_is_not_taken_for_a_bad_link() {
        assert_eq!(blamed(|_, _, _| true), ([false; 3], true));
        assert_eq!(
            blamed(|tick, from, to| tick > 100 || from != 1 && to != 1),
            ([false; 3], true)
        );
    }

    /// The score from the outage was still high, so two short delays made two nodes hand over their
    /// leaderships.
    #[test]
    fn an_outage_of_the_peer_does_not_count_against_the_link_afterwards() {
        let is_delayed = |tick| (130..133).contains(&tick) || (160..163).contains(&tick);
        let found = blamed(|tick, from, to| match tick {
            ..=100 => from != 1 && to != 1,
            _ => from + to != 1 || !is_delayed(tick),
        });
        assert_eq!(found, ([false; 3], true));
    }

    #[test]
    fn a_link_that_stays_cut_after_an_outage_of_the_peer_is_noticed() {
        let found = blamed_within(160, |tick, from, to| match tick {
            ..=100 => from != 1 && to != 1,
            _ => from + to != 1,
        });
        assert!(found.0[0] && !found.0[2], "{found:?}");
    }

    #[test]
    fn both_ends_of_a_lossy_or_one_way_link_notice_it() {
        let is_on = |tick| tick % 10 > 5 || tick > 100;
        let both = ([true, true, false], true);
        assert_eq!(blamed(|tick, from, to| from + to != 1 || is_on(tick)), both);
        assert_eq!(
            blamed(|tick, from, to| (from, to) != (1, 0) || tick > 100),
            both
        );
    }

    #[test]
    fn a_witness_notifies_the_end_that_has_no_suspicion() {
        let found = blamed_within(12, |_, from, to| from + to != 1);
        assert_eq!(found.0, [true, true, false]);
    }

    #[test]
    fn a_node_with_only_lossy_links_is_blamed_alone() {
        let found = blamed(|tick, from, to| from != 1 && to != 1 || tick % 10 > 5);
        assert_eq!(found.0, [false, true, false]);
    }
}
