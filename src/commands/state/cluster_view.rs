//! The cluster as cluster-aware clients see it: the master of each slot, and its address. Plain data, which the
//! node collects (docs/design/requests.md, "The slot map").

/// How many slots there are, as in Redis Cluster.
pub const SLOTS: u16 = 16_384;

/// Marks a slot without an owner.
const NOBODY: u16 = u16::MAX;

/// An inclusive range of slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotRange {
    pub first: u16,
    pub last: u16,
}

/// One node, as clients reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewNode {
    /// 40 hexadecimal digits.
    pub id: String,
    /// A name or an address.
    pub host: String,
    /// For cluster-aware clients.
    pub port: u16,
    /// The same with TLS; 0 if none is known.
    pub tls_port: u16,
    /// Where it is listed as a replica, without and with TLS; 0 if it is not.
    pub replica_ports: [u16; 2],
    /// For plain clients.
    pub plain_port: u16,
    /// For other nodes.
    pub peer_port: u16,
    /// The slots of which it is the master. In a [`RedisClusterView`] they are sorted, and adjacent
    /// ranges are merged.
    pub ranges: Vec<SlotRange>,
    pub is_up: bool,
}

impl ViewNode {
    /// The port for a cluster-aware client, with or without TLS. Falls back to the non-TLS port if there is no TLS
    /// port.
    pub fn port_for(&self, is_tls: bool) -> u16 {
        match is_tls && self.tls_port > 0 {
            true => self.tls_port,
            false => self.port,
        }
    }

    /// The port at which such a client sees it as a replica, if any.
    pub fn replica_port_for(&self, is_tls: bool) -> Option<u16> {
        Some(self.replica_ports[usize::from(is_tls)]).filter(|port| *port > 0)
    }
}

/// One node's snapshot of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisClusterView {
    /// The topology's epoch. Failovers do not increment it.
    pub epoch: u64,
    /// The id of the local node, which may be absent from `nodes`.
    pub own_id: String,
    /// Sorted by id, so that every node shows them in the same order.
    nodes: Vec<ViewNode>,
    /// For each slot, the index of its master in `nodes`.
    owners: Box<[u16]>,
    /// The same as ranges, without the slots that have no master.
    runs: Vec<(SlotRange, u16)>,
    /// The index of the local node.
    own_place: u16,
    /// Slots that the local node is about to get. It serves them already, because other nodes may redirect to it.
    pub incoming: Vec<SlotRange>,
    pub roles: Roles,
    pub history: MapHistory,
}

/// The roles of the nodes, by their ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roles {
    /// The masters while no node has failed.
    pub masters: Vec<String>,
    /// The nodes that get slots only in place of a failed master, because clients may hold a map without them.
    pub standbys: Vec<String>,
    /// The nodes that have no slots because they have failed or are standbys.
    pub omitted: Vec<String>,
    /// The slots of the local node while no node has failed or is a standby.
    pub own_slots: Vec<SlotRange>,
}

/// What the local node remembers of earlier maps, which clients may still hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MapHistory {
    /// How often the node has lost slots, or a master has appeared.
    pub generation: u64,
    /// The generation in which the cluster last got an additional master. A client with an earlier map would miss its keys
    /// without noticing.
    pub grown_in: u64,
    /// The generation in which it last got one, or the node lost slots that a client's map may give it.
    pub changed_in: u64,
    /// When that happened, on the monotonic clock.
    pub changed_at_us: Option<u64>,
    /// The slots that the node has had in earlier maps.
    pub former_slots: Vec<SlotRange>,
    /// How often it has gained slots.
    pub gains: u64,
}

/// The counters of CLUSTER INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterStats {
    /// Slots that have a master.
    pub slots_assigned: u64,
    /// Assigned slots whose node is up.
    pub slots_ok: u64,
    pub nodes: u64,
    pub nodes_down: u64,
    /// Nodes that have any slot.
    pub leaders: u64,
    pub epoch: u64,
}

impl ClusterStats {
    /// Whether every slot has a master that is up.
    pub fn is_ok(&self) -> bool {
        self.slots_ok == u64::from(SLOTS)
    }

    pub fn slots_fail(&self) -> u64 {
        self.slots_assigned - self.slots_ok
    }
}

impl Default for RedisClusterView {
    /// An empty view.
    fn default() -> Self {
        Self::new(0, String::new(), Vec::new())
    }
}

impl RedisClusterView {
    /// Builds a normalized view. A slot that several nodes claim goes to the one with the lowest id; ranges are clipped
    /// to the last slot.
    pub fn new(epoch: u64, own_id: String, mut nodes: Vec<ViewNode>) -> Self {
        // One index is reserved for `NOBODY`.
        nodes.truncate(usize::from(NOBODY));
        nodes.sort_by(|a, b| a.id.cmp(&b.id));
        nodes.dedup_by(|a, b| a.id == b.id);
        let mut owners = vec![NOBODY; usize::from(SLOTS)].into_boxed_slice();
        for (place, node) in nodes.iter().enumerate().rev() {
            for range in &node.ranges {
                let slots = usize::from(range.first)..=usize::from(range.last.min(SLOTS - 1));
                if let Some(slots) = owners.get_mut(slots) {
                    slots.fill(place as u16);
                }
            }
        }
        let runs = runs_of(&owners);
        nodes.iter_mut().for_each(|node| node.ranges.clear());
        for &(range, place) in &runs {
            nodes[usize::from(place)].ranges.push(range);
        }
        let own_place = (0..).zip(&nodes).find(|(_, node)| node.id == own_id);
        let own_place = own_place.map_or(NOBODY, |(place, _)| place);
        Self {
            epoch,
            own_id,
            nodes,
            owners,
            runs,
            own_place,
            incoming: Vec::new(),
            roles: Roles::default(),
            history: MapHistory::default(),
        }
    }

    /// The same map, as another node would show it.
    #[must_use]
    pub fn seen_by(&self, own_id: String) -> Self {
        Self {
            roles: self.roles.clone(),
            history: self.history.clone(),
            ..Self::new(self.epoch, own_id, self.nodes.clone())
        }
    }

    /// All nodes, by id.
    pub fn nodes(&self) -> &[ViewNode] {
        &self.nodes
    }

    /// The node of this id.
    pub fn node(&self, id: &[u8]) -> Option<&ViewNode> {
        self.nodes.iter().find(|node| node.id.as_bytes() == id)
    }

    /// The local node, if it belongs to the cluster.
    pub fn own(&self) -> Option<&ViewNode> {
        self.nodes.get(usize::from(self.own_place))
    }

    /// Whether the local node is the master of this slot.
    #[inline]
    pub fn owns(&self, slot: u16) -> bool {
        self.owners[usize::from(slot)] == self.own_place && self.own_place != NOBODY
    }

    /// Whether the local node answers commands for this slot.
    #[inline]
    #[must_use]
    pub fn serves(&self, slot: u16) -> bool {
        self.owns(slot)
            || self
                .incoming
                .iter()
                .any(|it| (it.first..=it.last).contains(&slot))
    }

    /// The master of which a node is shown as a replica. Clients such as redis-py forget the nodes that CLUSTER SLOTS omits, so
    /// a standby is the replica of the first master. If there is just one master, all other live nodes are.
    #[must_use]
    pub fn master_of(&self, node: &ViewNode) -> Option<&ViewNode> {
        let is_replica = node.is_up
            && node.ranges.is_empty()
            && (self.runs.len() == 1 || self.roles.standbys.contains(&node.id));
        Some(self.ranges().next().filter(|_| is_replica)?.1)
    }

    /// The same for the local node.
    #[must_use]
    pub fn own_master(&self) -> Option<&ViewNode> {
        self.master_of(self.own()?)
    }

    /// Whether the local node is the master of a slot, or shown as a replica of that.
    #[must_use]
    pub fn covers(&self, slot: u16) -> bool {
        self.owns(slot)
            || (self.own_master().zip(self.master(slot))).is_some_and(|it| it.0.id == it.1.id)
    }

    /// Whether the local node is a standby that has no slots. A client that takes it for a master has an old map.
    #[must_use]
    pub fn stands_by(&self) -> bool {
        self.own_master().is_some() && self.roles.standbys.contains(&self.own_id)
    }

    /// Whether the local node is a replica of the only master, and no standby. It then has all events and shard channels too.
    #[must_use]
    pub fn mirrors_all(&self) -> bool {
        self.own_master().is_some() && !self.stands_by()
    }

    /// The slots that a command on all keys covers at the local node.
    #[must_use]
    pub fn covered(&self) -> &[SlotRange] {
        self.own_master()
            .or(self.own())
            .map_or(&[], |it| &it.ranges)
    }

    /// Whether all slots have the same masters in both.
    #[must_use]
    pub fn has_masters_of(&self, other: &Self) -> bool {
        self.ranges()
            .map(|it| (it.0, &it.1.id))
            .eq(other.ranges().map(|it| (it.0, &it.1.id)))
    }

    /// Whether the local node has all slots, or shows them all as a replica.
    #[must_use]
    pub fn covers_all(&self) -> bool {
        matches!(self.covered(), [SlotRange { first: 0, last }] if *last == SLOTS - 1)
    }

    /// Whether another node has become a master since `old`.
    #[must_use]
    pub fn has_new_master(&self, old: &Self) -> bool {
        let is_new = |node: &ViewNode| {
            old.node(node.id.as_bytes())
                .is_none_or(|it| it.ranges.is_empty())
        };
        !old.runs.is_empty()
            && self
                .ranges()
                .any(|it| it.1.id != self.own_id && is_new(it.1))
    }

    /// Adds to the history how this view differs from `old`, which it replaces.
    pub fn note_changes(&mut self, old: &Self, now_us: u64) {
        let is_added = |it: &String| !old.roles.masters.contains(it);
        let has_grown = !old.runs.is_empty() && self.roles.masters.iter().any(is_added);
        if !has_grown && self.incoming == old.incoming && self.has_masters_of(old) {
            return;
        }
        let has_lost = (0..SLOTS).any(|it| old.owns(it) && !self.owns(it));
        self.history.gains += u64::from((0..SLOTS).any(|it| self.serves(it) && !old.serves(it)));
        self.history.generation += u64::from(has_grown || has_lost || self.has_new_master(old));
        // The node has only stood in for another. Had a client seen that, there would be a standby.
        let is_kept = |range: &SlotRange| (range.first..=range.last).all(|it| self.owns(it));
        let was_unseen = !old.roles.omitted.is_empty()
            && old.roles.standbys.is_empty()
            && self.roles.standbys.is_empty()
            && old.roles.own_slots.iter().all(is_kept);
        let history = &mut self.history;
        if has_grown {
            history.grown_in = history.generation;
        }
        if has_grown || has_lost && !was_unseen {
            (history.changed_in, history.changed_at_us) = (history.generation, Some(now_us));
            let mut owners = vec![NOBODY; SLOTS.into()];
            let own = old.own().map_or(&[][..], |it| &it.ranges);
            for range in history.former_slots.iter().chain(own) {
                owners[range.first.into()..=range.last.into()].fill(0);
            }
            history.former_slots = runs_of(&owners).into_iter().map(|it| it.0).collect();
        }
    }

    /// It changes whenever the local node gains slots. Clients compare it before and after they scan the node.
    #[must_use]
    pub fn own_epoch(&self) -> u64 {
        self.epoch + self.history.gains
    }

    /// The master of a slot below [`SLOTS`].
    pub fn master(&self, slot: u16) -> Option<&ViewNode> {
        self.nodes.get(usize::from(self.owners[usize::from(slot)]))
    }

    /// The ranges and their masters, in slot order. Adjacent slots with the same master form one range.
    pub fn ranges(&self) -> impl Iterator<Item = (SlotRange, &ViewNode)> {
        let runs = self.runs.iter();
        runs.map(|&(range, place)| (range, &self.nodes[usize::from(place)]))
    }

    /// The number of slots whose master satisfies `counts`.
    pub fn slots(&self, counts: impl Fn(&ViewNode) -> bool) -> usize {
        let ranges = self.ranges().filter(|(_, node)| counts(node));
        ranges
            .map(|(range, _)| usize::from(range.last - range.first) + 1)
            .sum()
    }

    /// The counters for CLUSTER INFO.
    pub fn stats(&self) -> ClusterStats {
        let count =
            |counts: fn(&&ViewNode) -> bool| self.nodes.iter().filter(counts).count() as u64;
        ClusterStats {
            slots_assigned: self.slots(|_| true) as u64,
            slots_ok: self.slots(|node| node.is_up) as u64,
            nodes: self.nodes.len() as u64,
            nodes_down: count(|node| !node.is_up),
            leaders: count(|node| !node.ranges.is_empty()),
            epoch: self.epoch,
        }
    }
}

/// The runs of consecutive slots with the same master.
fn runs_of(owners: &[u16]) -> Vec<(SlotRange, u16)> {
    let (mut runs, mut first) = (Vec::new(), 0);
    for run in owners.chunk_by(|one, next| one == next) {
        let last = first + (run.len() - 1) as u16;
        runs.extend((run[0] != NOBODY).then_some((SlotRange { first, last }, run[0])));
        first = last + 1;
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str, ranges: &[(u16, u16)]) -> ViewNode {
        let ranges = ranges
            .iter()
            .map(|&(first, last)| SlotRange { first, last });
        ViewNode {
            id: id.into(),
            host: "h".into(),
            port: 1,
            tls_port: 4,
            replica_ports: [0; 2],
            plain_port: 2,
            peer_port: 3,
            ranges: ranges.collect(),
            is_up: true,
        }
    }

    fn ranges_of(view: &RedisClusterView, id: &str) -> Vec<(u16, u16)> {
        let node = view.node(id.as_bytes()).expect("a node");
        let ranges = node.ranges.iter();
        ranges.map(|range| (range.first, range.last)).collect()
    }

    #[test]
    fn neighbouring_ranges_of_one_leader_are_merged() {
        let shards = [(300, 399), (0, 99), (100, 199), (16_000, 16_383)];
        let view = RedisClusterView::new(1, "a".into(), vec![node("a", &shards)]);
        assert_eq!(
            ranges_of(&view, "a"),
            [(0, 199), (300, 399), (16_000, 16_383)]
        );
        assert_eq!(view.slots(|_| true), 200 + 100 + 384);
    }

    #[test]
    fn a_slot_has_one_leader_whatever_is_claimed() {
        let view = RedisClusterView::new(
            1,
            "b".into(),
            vec![node("b", &[(50, 149)]), node("a", &[(0, 99)])],
        );
        assert_eq!(ranges_of(&view, "a"), [(0, 99)]);
        assert_eq!(ranges_of(&view, "b"), [(100, 149)]);
        assert!(view.owns(100) && !view.owns(99) && !view.owns(150));
        assert_eq!(view.master(99).map(|node| node.id.as_str()), Some("a"));
        assert_eq!(view.master(150), None);
    }

    #[test]
    fn ranges_of_all_leaders_follow_each_other() {
        let even: Vec<(u16, u16)> = (0..64)
            .step_by(2)
            .map(|at| (at * 256, at * 256 + 255))
            .collect();
        let odd: Vec<(u16, u16)> = (1..64)
            .step_by(2)
            .map(|at| (at * 256, at * 256 + 255))
            .collect();
        let view = RedisClusterView::new(1, "x".into(), vec![node("b", &odd), node("a", &even)]);
        let mut next = 0;
        for (range, leader) in view.ranges() {
            assert_eq!(range.first, next);
            assert_eq!(leader.id, if next / 256 % 2 == 0 { "a" } else { "b" });
            next = range.last + 1;
        }
        assert_eq!(next, SLOTS);
        assert!(view.own().is_none() && !view.owns(0));
    }

    #[test]
    fn nothing_known_is_a_view_too() {
        let view = RedisClusterView::default();
        assert_eq!(view.ranges().count(), 0);
        assert!(!view.owns(0) && view.master(SLOTS - 1).is_none());
    }

    #[test]
    fn ranges_beyond_the_last_slot_are_cut() {
        let view = RedisClusterView::new(1, "a".into(), vec![node("a", &[(16_000, u16::MAX)])]);
        assert_eq!(ranges_of(&view, "a"), [(16_000, 16_383)]);
    }
}
