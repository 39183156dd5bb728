//! The vectors and their index for approximate nearest-neighbour search: a hierarchical navigable small world (HNSW;
//! Malkov, Yashunin: "Efficient and robust approximate nearest neighbor search") with bidirectional links. Knows nodes
//! by index only, not by name.

use super::component::Component;
use super::found::{Found, Nearest, Pool};
use super::links::Links;
use super::rows::Rows;
use crate::prefetch::prefetch_range;
use crate::Mover;

/// Up to this many vectors are searched exhaustively: they are contiguous in memory, so that is just as fast.
const SEARCHED_WHOLE: usize = 2048;
/// A search is also exhaustive if it keeps more than one in this many of all vectors ...
const LOOKED_AT_PER_KEPT: usize = 16;
/// ... or more than this many vectors, because the candidates are kept in a single sorted list.
const KEPT_MAX: usize = 10_000;
/// The maximum number of candidates for an insertion, which needs only a few links.
const CONSIDERED_MAX: usize = 1000;
/// The prefetch distance, in neighbours.
const AHEAD: usize = 4;
const MENDED_AMONG: usize = 64;
/// At most this many of a node's links are compared with each other.
const COMPARED_MAX: usize = 64;
/// A node with fewer links is given new ones.
const LINKS_MIN: usize = 3;

#[derive(Clone)]
pub struct VectorGraph<T> {
    pub dimension: usize,
    rows: Rows<T>,
    links: Links,
    /// The entry point of searches: the first node on the highest level.
    entry: usize,
    metric: Metric<T>,
}

/// The distance of two rows with this many dimensions. Never negative or NaN.
pub type Metric<T> = fn(&[T], &[T], usize) -> f32;

/// The set of nodes that a search has visited.
struct Seen(Vec<u64>);

impl Seen {
    fn new(nodes: usize) -> Self {
        Self(vec![0; nodes.div_ceil(64)])
    }

    /// Returns false if the node was already visited.
    #[inline]
    fn add(&mut self, node: usize) -> bool {
        let (word, bit) = (&mut self.0[node / 64], 1 << (node % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}

impl<T: Component> VectorGraph<T> {
    /// With the cosine distance of unit vectors.
    pub fn new(dimension: usize, links_max: usize) -> Self {
        Self::with_metric(dimension, links_max, T::distance)
    }

    pub fn with_metric(dimension: usize, links_max: usize, metric: Metric<T>) -> Self {
        Self {
            metric,
            dimension,
            rows: Rows::new(T::width(dimension)),
            links: Links::new(links_max),
            entry: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub fn row(&self, node: usize) -> &[T] {
        self.rows.at(node)
    }

    pub fn links(&self) -> &Links {
        &self.links
    }

    pub fn links_mut(&mut self) -> &mut Links {
        &mut self.links
    }

    /// The highest level.
    pub fn top(&self) -> usize {
        match self.len() {
            0 => 0,
            _ => self.links.level_of(self.entry),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.rows.heap_bytes() + self.links.heap_bytes()
    }

    pub fn pieces(&self) -> usize {
        self.rows.pieces()
    }

    #[inline]
    fn found(&self, row: &[T], node: usize) -> Found {
        let distance = (self.metric)(row, self.rows.at(node), self.dimension);
        Found::new(distance, node)
    }

    pub fn distance(&self, a: usize, b: usize) -> f32 {
        (self.metric)(self.rows.at(a), self.rows.at(b), self.dimension)
    }

    /// The `count` nodes nearest to a vector, nearest first. The result is nearly always exact, and always with
    /// `whole`.
    pub fn nearest(&self, row: &[T], count: usize, whole: bool) -> Vec<Found> {
        let count = count.min(self.len());
        if whole || self.is_searched_whole(count) {
            return self.nearest_of_all(row, count, |_| true);
        }
        let from = self.descend(row, 0);
        self.nearest_on(0, row, &[from], count)
    }

    /// Whether an exhaustive search costs no more than a graph search that expands `followed` nodes.
    pub fn is_searched_whole(&self, followed: usize) -> bool {
        let len = self.len();
        len <= SEARCHED_WHOLE || followed > len / LOOKED_AT_PER_KEPT || followed > KEPT_MAX
    }

    pub fn nearest_of_all(
        &self,
        row: &[T],
        count: usize,
        mut passes: impl FnMut(usize) -> bool,
    ) -> Vec<Found> {
        let mut nearest = Nearest::new(count);
        for node in 0..self.len() {
            let found = self.found(row, node);
            if nearest.wants(found) && passes(node) {
                nearest.add(found);
            }
        }
        nearest.into_found()
    }

    /// Descends greedily from the top level to level `to`: on each level above it, moves until no neighbour is nearer.
    fn descend(&self, row: &[T], to: usize) -> Found {
        let mut nearest = self.found(row, self.entry);
        for level in (to + 1..=self.top()).rev() {
            loop {
                let links = self.links.of(level, nearest.node()).iter();
                links.clone().for_each(|node| self.fetch(*node as usize));
                match links.map(|node| self.found(row, *node as usize)).min() {
                    Some(nearer) if nearer < nearest => nearest = nearer,
                    _ => break,
                }
            }
        }
        nearest
    }

    /// The `count` nearest nodes on a level, found by following links from the nodes in `from`.
    fn nearest_on(&self, level: usize, row: &[T], from: &[Found], count: usize) -> Vec<Found> {
        let (mut seen, mut pool) = (Seen::new(self.len()), Pool::new(count));
        for found in from {
            seen.add(found.node());
            pool.add(Found::new(found.distance(), found.node()));
        }
        let mut fresh = Vec::with_capacity(self.links.room(level));
        while let Some(node) = pool.follow() {
            self.visit_links(level, node, row, &mut seen, &mut fresh, |found| {
                // Prefetch its links, because it will be expanded soon.
                if pool.add(found) {
                    let links = self.links.list(level, found.node());
                    prefetch_range(links.as_ptr(), size_of_val(links));
                }
            });
        }
        pool.into_found()
    }

    /// Calls `show` for each unvisited neighbour of a node.
    #[inline]
    fn visit_links(
        &self,
        level: usize,
        node: usize,
        row: &[T],
        seen: &mut Seen,
        fresh: &mut Vec<u32>,
        mut show: impl FnMut(Found),
    ) {
        fresh.clear();
        let links = self.links.of(level, node).iter().copied();
        fresh.extend(links.filter(|node| seen.add(*node as usize)));
        for node in fresh.iter().take(AHEAD) {
            self.fetch(*node as usize);
        }
        for (at, node) in fresh.iter().enumerate() {
            if let Some(ahead) = fresh.get(at + AHEAD) {
                self.fetch(*ahead as usize);
            }
            show(self.found(row, *node as usize));
        }
    }

    #[inline]
    fn fetch(&self, node: usize) {
        let row = self.rows.at(node);
        prefetch_range(row.as_ptr(), size_of_val(row));
    }

    /// The `count` nearest nodes that pass the filter. Expands at most `effort` nodes, so it may return fewer.
    pub fn nearest_passing(
        &self,
        row: &[T],
        (count, effort): (usize, usize),
        whole: bool,
        mut passes: impl FnMut(usize) -> bool,
    ) -> Vec<Found> {
        let count = count.min(self.len());
        if whole || self.is_searched_whole(effort.max(count)) {
            return self.nearest_of_all(row, count, passes);
        }
        let from = self.descend(row, 0);
        let (mut seen, mut nearest) = (Seen::new(self.len()), Nearest::new(count));
        // Nodes that fail the filter are still expanded.
        let mut pool = Pool::new(effort);
        let mut fresh = Vec::new();
        let mut take = |found: Found, pool: &mut Pool| {
            if nearest.wants(found) {
                pool.add(found);
                if passes(found.node()) {
                    nearest.add(found);
                }
            }
        };
        seen.add(from.node());
        take(from, &mut pool);
        for _ in 0..effort {
            let Some(node) = pool.follow() else {
                break;
            };
            self.visit_links(0, node, row, &mut seen, &mut fresh, |found| {
                take(found, &mut pool);
            });
        }
        nearest.into_found()
    }

    /// Adds a vector without links.
    pub fn push_alone(&mut self, row: &[T], level: usize) {
        self.rows.push().copy_from_slice(row);
        self.links.push(level);
    }

    /// Adds a vector at the next index. `considered` is the number of candidate neighbours to link to.
    pub fn push(&mut self, row: &[T], level: usize, considered: usize) {
        let (node, top) = (self.len(), self.top());
        self.push_alone(row, level);
        if node == 0 {
            return;
        }
        let considered = considered.clamp(1, CONSIDERED_MAX);
        let mut from = vec![self.descend(row, level)];
        for level in (0..=level.min(top)).rev() {
            from = self.nearest_on(level, row, &from, considered);
            self.connect(level, node, &from);
        }
        if level > top {
            self.entry = node;
        }
    }

    /// Links a node to the best of the candidates, which must be sorted by distance.
    fn connect(&mut self, level: usize, node: usize, candidates: &[Found]) {
        let room = self.links.room(level);
        let wanted = if level == 0 { room / 2 } else { room };
        let wanted = wanted.min(room - self.links.of(level, node).len());
        let mut chosen: Vec<Found> = Vec::with_capacity(wanted);
        let mut passed_over = Vec::new();
        for found in candidates {
            if chosen.len() == wanted {
                break;
            }
            // A candidate that is closer to a chosen neighbour than to the node is reachable through that neighbour.
            let is_reached = |it: &Found| self.distance(it.node(), found.node()) < found.distance();
            match chosen.iter().any(is_reached) {
                true => passed_over.push(*found),
                false => chosen.push(*found),
            }
        }
        let missing = wanted - chosen.len();
        chosen.extend(passed_over.into_iter().take(missing));
        for found in &chosen {
            self.offer(level, found.node(), node, found.distance());
        }
        // If all vectors are alike, no neighbour accepts a new link, so force the minimum.
        for found in chosen {
            if self.links.of(level, node).len() >= LINKS_MIN {
                break;
            }
            self.squeeze_in(level, found.node(), node);
        }
    }

    /// Splices `new` into one of the links of `node`, so that no node loses a link.
    fn squeeze_in(&mut self, level: usize, node: usize, new: usize) {
        let of_new = self.links.of(level, new);
        let is_free = |it: &&u32| **it as usize != new && !of_new.contains(it);
        let mut links = self.links.of(level, node).iter().rev();
        if of_new.contains(&(node as u32)) {
            return;
        }
        if let Some(other) = links.find(is_free).map(|it| *it as usize) {
            self.links.unlink(level, node, other);
            self.links.link(level, node, new);
            self.links.link(level, new, other);
        }
    }

    /// Links `node` to `new`. If `node` is full, it drops its least useful link, which may be the new one.
    fn offer(&mut self, level: usize, node: usize, new: usize, distance: f32) {
        if !self.links.is_full(level, node) {
            return self.links.link(level, node, new);
        }
        let row = self.rows.at(node);
        let links = self.links.of(level, node).iter();
        links.clone().for_each(|it| self.fetch(*it as usize));
        let mut links: Vec<Found> = links.map(|it| self.found(row, *it as usize)).collect();
        links.push(Found::new(distance, new));
        links.sort_unstable();
        let is_reached = |at: &usize| {
            let found = links[*at];
            let mut nearer = links[..*at].iter().take(COMPARED_MAX);
            nearer.any(|it| self.distance(it.node(), found.node()) < found.distance())
        };
        let can_go = |at: &usize| {
            let other = links[*at].node();
            other == new || self.links.of(level, other).len() > LINKS_MIN
        };
        let mut farthest_first = (0..links.len()).rev().filter(can_go);
        let given_up = farthest_first.clone().take(COMPARED_MAX).find(is_reached);
        let given_up = given_up.or_else(|| farthest_first.next());
        let given_up = given_up.map_or(new, |at| links[at].node());
        if given_up != new {
            self.links.unlink(level, node, given_up);
            self.links.link(level, node, new);
        }
    }

    /// Removes a vector. The last vector takes over its index.
    pub fn swap_remove(&mut self, node: usize) {
        let mut poor = Vec::new();
        for level in 0..=self.links.level_of(node) {
            let neighbours = self.links.of(level, node).to_vec();
            for neighbour in &neighbours {
                self.links.unlink(level, node, *neighbour as usize);
            }
            for some in neighbours.chunks(COMPARED_MAX) {
                self.join(level, some);
            }
            let is_poor = |it: &u32| self.links.of(level, *it as usize).len() < LINKS_MIN;
            poor.extend(neighbours.into_iter().filter(is_poor).map(|it| (level, it)));
        }
        let last = self.len() - 1;
        self.rows.swap_remove(node);
        self.links.swap_remove(node);
        if self.entry == node {
            self.find_entry();
        } else if self.entry == last
            || (node < self.entry && self.links.level_of(node) == self.top())
        {
            self.entry = node;
        }
        for (level, other) in poor {
            let other = other as usize;
            self.mend(level, if other == last { node } else { other });
        }
    }

    /// Reconnects the neighbours of a removed node in pairs, nearest first. Each has just gained room for one link.
    fn join(&mut self, level: usize, nodes: &[u32]) {
        let mut pairs = Vec::with_capacity(nodes.len() * nodes.len() / 2);
        for (at, a) in nodes.iter().enumerate() {
            let row = self.rows.at(*a as usize);
            for (other, b) in nodes.iter().enumerate().skip(at + 1) {
                if !self.links.of(level, *a as usize).contains(b) {
                    let distance = (self.metric)(row, self.rows.at(*b as usize), self.dimension);
                    pairs.push((distance, at, other));
                }
            }
        }
        pairs.sort_unstable_by(|a, b| a.0.total_cmp(&b.0).then((a.1, a.2).cmp(&(b.1, b.2))));
        let mut joined = vec![false; nodes.len()];
        for (_, a, b) in pairs {
            if !joined[a] && !joined[b] {
                (joined[a], joined[b]) = (true, true);
                self.links.link(level, nodes[a] as usize, nodes[b] as usize);
            }
        }
    }

    /// Finds new neighbours, if there are any, for a node that has too few links left.
    fn mend(&mut self, level: usize, node: usize) {
        if self.links.of(level, node).len() >= LINKS_MIN {
            return;
        }
        let row = self.rows.at(node);
        let nearest = self.nearest_on(level, row, &[self.descend(row, level)], MENDED_AMONG);
        let of_node = self.links.of(level, node);
        let is_new = |it: &Found| it.node() != node && !of_node.contains(&(it.node() as u32));
        let candidates: Vec<Found> = nearest.into_iter().filter(is_new).collect();
        self.connect(level, node, &candidates);
    }

    /// Recomputes the entry point. Call it after changing the links directly.
    pub fn find_entry(&mut self) {
        let best = (0..self.len()).max_by_key(|node| (self.links.level_of(*node), !*node));
        self.entry = best.unwrap_or(0);
    }

    pub fn defrag(&mut self, mover: &mut Mover<'_>) {
        self.rows.defrag(mover);
        self.links.defrag(mover);
    }
}
