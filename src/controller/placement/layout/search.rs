//! Finds a layout with few groups, copies and changes of master, by simulated annealing.
//!
//! Shards with the same nodes and master share a group. The least moves cut many groups into small pieces, and no greedy rule
//! that we tried avoids that. The search is deterministic, and its result is always balanced.

use std::ops::RangeInclusive;

use super::masters::MASTER_SHARE;

/// A set of nodes, one bit for each.
pub(super) type NodeSet = u32;

/// In a larger cluster, the keys of a command rarely share a group in any layout.
pub(super) const NODES_MAX: usize = 16;
pub(super) const SHARDS_MAX: usize = 1024;
/// Sizes and slots are given in this many parts of the whole, or in shards if there are fewer.
pub(super) const UNITS: usize = 64;

/// The goals. Copies and changes of master are compared with the least that could balance the nodes.
const GROUPS_PER_NODE: usize = 2;
const COPIES_RATIO: f64 = 1.45;
const MASTERS_RATIO: f64 = 1.24;

/// The energy of a unit of imbalance, of a changed master, and of a master's distance from its share. A copy and a group have 1.
const IMBALANCE: f64 = 3.0;
const CHANGED_MASTER: f64 = 0.5;
const MASTER_SPREAD: f64 = 0.5;
/// The further energy of a unit by which a goal is missed.
const MISSED_GOAL: f64 = 4.0;

/// A round cools down in this many steps. After the least number of rounds, more follow while a goal is missed.
const STEPS: usize = 30_000;
const HEAT: RangeInclusive<f64> = 0.2..=1.8;
const ROUNDS: RangeInclusive<usize> = 2..=16;
/// The search ends after it has moved this many shards, which takes about a fifth of a second.
const WORK_MAX: usize = 2_000_000;
/// Smaller differences are rounding errors.
const EPSILON: f64 = 1e-6;

/// Where a shard is. The master is one of the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Spot {
    pub nodes: NodeSet,
    pub master: usize,
}

#[derive(Debug)]
pub(super) struct Shard {
    pub size: f64,
    pub slots: f64,
    /// The nodes that need no copy of it, and its present master.
    pub held: NodeSet,
    pub master: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Node {
    /// The allowed total size of its replicas.
    pub size: RangeInclusive<f64>,
    /// Its share of the slots, as a master.
    pub slots: f64,
    /// The nodes of its zone.
    pub zone: NodeSet,
}

/// Sums over all shards.
#[derive(Default)]
struct Totals {
    sizes: [f64; NODES_MAX],
    slots: [f64; NODES_MAX],
    copied: f64,
    remastered: f64,
    /// The shards that break the zone rule.
    crowded: f64,
}

struct Search<'a> {
    shards: &'a [Shard],
    nodes: &'a [Node],
    zone_quota: u32,
    /// The limits for [`Totals`].
    copied_max: f64,
    remastered_max: f64,
    crowded_max: f64,
    spots: Vec<Spot>,
    /// The spots in use, each with its number of shards.
    groups: Vec<(Spot, usize)>,
    totals: Totals,
    rng: Dice,
    /// The shards that the present step has moved, and from where.
    undo: Vec<(usize, Spot)>,
    work: usize,
}

/// A spot for each shard. `proposed` are sets of equally many nodes that satisfy the nodes' sizes. The result has no more shards
/// that exceed `zone_quota`.
pub(super) fn improve(
    shards: &[Shard],
    nodes: &[Node],
    zone_quota: usize,
    proposed: &[NodeSet],
) -> Vec<Spot> {
    let mut search = Search::new(shards, nodes, zone_quota as u32, proposed);
    let (mut best, mut lowest) = (search.spots.clone(), (f64::MAX, f64::MAX));
    // The proposal depends on the ring. Equal shards are easy to balance without it.
    if shards.iter().all(|it| it.size == shards[0].size) && search.crowded_max == 0.0 {
        search.start_from_held();
    }
    let (start, cooling) = (
        search.spots.clone(),
        (HEAT.start() / HEAT.end()).powf(1.0 / STEPS as f64),
    );
    for round in 1..=*ROUNDS.end() {
        let (mut heat, mut energy) = (*HEAT.end(), search.energy());
        for _ in 0..STEPS {
            if search.work > WORK_MAX {
                return best;
            }
            heat *= cooling;
            let before = energy;
            energy = search.try_step(before, heat);
            if energy != before && search.imbalance() < EPSILON {
                let rank = ((search.missed() / EPSILON).round(), energy);
                if rank < lowest {
                    lowest = rank;
                    best.clone_from(&search.spots);
                }
            }
        }
        if lowest.0 == 0.0 && ROUNDS.contains(&round) {
            break;
        }
        // The heat is too low to undo the first choices.
        if round % ROUNDS.start() == 0 {
            search.spots.clone_from(&start);
            search.book_all();
        }
    }
    best
}

/// A linear congruential generator.
struct Dice(u64);

impl Dice {
    fn fraction(&mut self) -> f64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        f64::from((self.0 >> 32) as u32) / (f64::from(u32::MAX) + 1.0)
    }

    fn index(&mut self, len: usize) -> usize {
        (self.fraction() * len as f64) as usize
    }

    fn one_in(&mut self, times: usize) -> bool {
        self.index(times) == 0
    }
}

pub(super) fn members(mut set: NodeSet) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let node = set.trailing_zeros() as usize;
        set &= set.checked_sub(1)?;
        Some(node)
    })
}

fn has(set: NodeSet, node: usize) -> bool {
    set >> node & 1 == 1
}

/// How far a value is outside a range.
fn outside(value: f64, low: f64, high: f64) -> f64 {
    (low - value).max(value - high).max(0.0)
}

impl Shard {
    /// With its present master, if possible.
    fn on(&self, nodes: NodeSet) -> Spot {
        let master = self.master.filter(|it| has(nodes, *it));
        Spot {
            nodes,
            master: master.unwrap_or(nodes.trailing_zeros() as usize),
        }
    }
}

impl<'a> Search<'a> {
    fn new(shards: &'a [Shard], nodes: &'a [Node], zone_quota: u32, proposed: &[NodeSet]) -> Self {
        let sum = |of: &dyn Fn(&Shard) -> f64| shards.iter().map(of).sum::<f64>();
        let replicas = proposed[0].count_ones();
        let missing = sum(&|it| it.size * f64::from(replicas.saturating_sub(it.held.count_ones())));
        let (mut lacking, mut lacking_slots) = (0.0, 0.0);
        for (at, node) in nodes.iter().enumerate() {
            lacking +=
                (node.size.start() - sum(&|it| it.size * f64::from(has(it.held, at)))).max(0.0);
            let slots = sum(&|it| it.slots * f64::from(it.master == Some(at)));
            lacking_slots +=
                (node.slots - slots) * f64::from(slots < node.slots * MASTER_SHARE.start());
        }
        let mut search = Self {
            shards,
            nodes,
            zone_quota,
            copied_max: missing.max(lacking) * COPIES_RATIO,
            remastered_max: sum(&|it| it.slots * f64::from(it.master.is_none())).max(lacking_slots)
                * MASTERS_RATIO,
            crowded_max: 0.0,
            spots: shards
                .iter()
                .zip(proposed)
                .map(|(shard, set)| shard.on(*set))
                .collect(),
            groups: Vec::new(),
            totals: Totals::default(),
            rng: Dice(1),
            undo: Vec::new(),
            work: 0,
        };
        search.book_all();
        search.crowded_max = search.totals.crowded;
        search
    }

    /// Puts every shard back on the nodes that hold it, with as many replicas as before.
    fn start_from_held(&mut self) {
        let mut sizes = [0.0; NODES_MAX];
        for shard in self.shards {
            members(shard.held).for_each(|node| sizes[node] += shard.size);
        }
        for (at, shard) in self.shards.iter().enumerate() {
            let mut nodes: NodeSet = 0;
            while nodes.count_ones() < self.spots[at].nodes.count_ones() {
                let others = (0..self.nodes.len()).filter(|it| !has(nodes, *it));
                let rank = |it: &usize| {
                    (
                        self.is_crowded(nodes | 1 << it),
                        !has(shard.held, *it),
                        (sizes[*it] / self.nodes[*it].size.end()).to_bits(),
                    )
                };
                let node = others
                    .min_by_key(rank)
                    .expect("there are more nodes than replicas");
                sizes[node] += shard.size * f64::from(!has(shard.held, node));
                nodes |= 1 << node;
            }
            self.spots[at] = shard.on(nodes);
        }
        self.book_all();
    }

    fn book_all(&mut self) {
        (self.totals, self.groups) = Default::default();
        (0..self.shards.len()).for_each(|at| self.book(at, true));
    }

    fn is_crowded(&self, nodes: NodeSet) -> bool {
        members(nodes).any(|it| (nodes & self.nodes[it].zone).count_ones() > self.zone_quota)
    }

    /// A result must have none.
    fn imbalance(&self) -> f64 {
        let sizes = self.nodes.iter().zip(self.totals.sizes);
        let sizes = sizes.map(|(node, size)| outside(size, *node.size.start(), *node.size.end()));
        sizes.sum::<f64>() + 2.0 * (self.totals.crowded - self.crowded_max).max(0.0)
    }

    /// By how much the goals are missed.
    fn missed(&self) -> f64 {
        let masters = self.nodes.iter().zip(self.totals.slots);
        let masters = masters.map(|(node, slots)| {
            outside(
                slots,
                node.slots * MASTER_SHARE.start(),
                node.slots * MASTER_SHARE.end(),
            )
        });
        2.0 * masters.sum::<f64>()
            + (self.totals.copied - self.copied_max).max(0.0) / COPIES_RATIO
            + (self.totals.remastered - self.remastered_max).max(0.0)
            + self
                .groups
                .len()
                .saturating_sub(GROUPS_PER_NODE * self.nodes.len()) as f64
    }

    fn energy(&self) -> f64 {
        let spread = self
            .nodes
            .iter()
            .zip(self.totals.slots)
            .map(|(node, slots)| (slots - node.slots).abs());
        self.totals.copied
            + self.groups.len() as f64
            + IMBALANCE * self.imbalance()
            + CHANGED_MASTER * self.totals.remastered
            + MASTER_SPREAD * spread.sum::<f64>()
            + MISSED_GOAL * self.missed()
    }

    /// Adds a shard to the totals, or subtracts it.
    fn book(&mut self, at: usize, adds: bool) {
        let (shard, spot, sign) = (
            &self.shards[at],
            self.spots[at],
            if adds { 1.0 } else { -1.0 },
        );
        self.totals.crowded += sign * f64::from(self.is_crowded(spot.nodes));
        members(spot.nodes).for_each(|node| self.totals.sizes[node] += sign * shard.size);
        self.totals.slots[spot.master] += sign * shard.slots;
        self.totals.copied +=
            sign * shard.size * f64::from((spot.nodes & !shard.held).count_ones());
        self.totals.remastered += sign * shard.slots * f64::from(shard.master != Some(spot.master));
        match self.groups.iter().position(|it| it.0 == spot) {
            None => self.groups.push((spot, 1)),
            Some(group) if adds => self.groups[group].1 += 1,
            Some(group) if self.groups[group].1 > 1 => self.groups[group].1 -= 1,
            Some(group) => _ = self.groups.swap_remove(group),
        }
    }

    fn put(&mut self, at: usize, spot: Spot) {
        self.book(at, false);
        self.spots[at] = spot;
        self.book(at, true);
        self.work += 1;
    }

    /// Makes a random change, and takes it back unless the heat allows it. Returns the energy afterwards.
    fn try_step(&mut self, energy: f64, heat: f64) -> f64 {
        self.undo.clear();
        self.step();
        let next = if self.undo.is_empty() {
            energy
        } else {
            self.energy()
        };
        if next <= energy || self.rng.fraction() < ((energy - next) / heat).exp() {
            return next;
        }
        while let Some((at, spot)) = self.undo.pop() {
            self.put(at, spot);
        }
        energy
    }

    /// Moves some shards of a group to another spot, and often as many others the opposite way.
    fn step(&mut self) -> Option<()> {
        let at = self.rng.index(self.shards.len());
        let (spot, shard) = (self.spots[at], &self.shards[at]);
        let count = match self.rng.one_in(5) {
            true => usize::MAX,
            false => 1 + self.rng.index(self.shards.len().div_ceil(UNITS)),
        };
        let to = match self.rng.index(8) {
            0 => Spot {
                master: self.pick(spot.nodes)?,
                ..spot
            },
            1 => {
                let other = self.rng.index(self.shards.len());
                let to = self.spots[other];
                self.shift(other, spot, 1);
                self.shift(at, to, 1);
                return None;
            }
            // Back to a node that holds it.
            2 => {
                let (from, to) = (
                    self.pick(spot.nodes & !shard.held)?,
                    self.pick(shard.held & !spot.nodes)?,
                );
                let next = self.replace(spot, from, to)?;
                Spot {
                    master: shard
                        .master
                        .filter(|it| has(next.nodes, *it))
                        .unwrap_or(next.master),
                    ..next
                }
            }
            3 | 4 => {
                let (from, to) = (
                    self.pick(spot.nodes)?,
                    self.pick(((1 << self.nodes.len()) - 1) & !spot.nodes)?,
                );
                self.replace(spot, from, to)?
            }
            // Into the most similar of three groups.
            _ => {
                let groups = [(); 3].map(|()| self.groups[self.rng.index(self.groups.len())].0);
                groups
                    .into_iter()
                    .filter(|it| *it != spot)
                    .max_by_key(|it| (it.nodes & shard.held).count_ones())?
            }
        };
        self.shift(at, to, count);
        self.rng.one_in(2).then_some(())?;
        let (gained, lost) = (
            self.pick(to.nodes & !spot.nodes)?,
            self.pick(spot.nodes & !to.nodes)?,
        );
        let first = self.rng.index(self.shards.len());
        let can_return = |it: &usize| {
            self.spots[*it] != to
                && has(self.spots[*it].nodes, gained)
                && !has(self.spots[*it].nodes, lost)
        };
        let other = (first..self.shards.len())
            .chain(0..first)
            .find(can_return)?;
        let next = self.replace(self.spots[other], gained, lost)?;
        let group = self.groups.iter().find(|it| it.0.nodes == next.nodes);
        self.shift(other, group.map_or(next, |it| it.0), count);
        Some(())
    }

    /// Moves a shard and others of its group, `count` at most.
    fn shift(&mut self, first: usize, to: Spot, mut count: usize) {
        let from = self.spots[first];
        for at in (first..self.spots.len()).chain(0..first) {
            if count == 0 || from == to {
                return;
            }
            if self.spots[at] == from {
                self.undo.push((at, from));
                self.put(at, to);
                count -= 1;
            }
        }
    }

    /// The spot with `to` in place of `from`, and sometimes with another master.
    fn replace(&mut self, spot: Spot, from: usize, to: usize) -> Option<Spot> {
        let nodes = spot.nodes & !(1 << from) | 1 << to;
        let master = match spot.master == from || self.rng.one_in(4) {
            true if self.rng.one_in(2) => to,
            true => self.pick(nodes)?,
            false => spot.master,
        };
        (self.crowded_max > 0.0 || !self.is_crowded(nodes)).then_some(Spot { nodes, master })
    }

    fn pick(&mut self, set: NodeSet) -> Option<usize> {
        members(set).nth(self.rng.index(set.count_ones() as usize))
    }
}
