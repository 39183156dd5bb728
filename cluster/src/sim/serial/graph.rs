//! The dependency graph of transactions, and its cycle detection. Transactions are identified only by their index.

use std::collections::VecDeque;

use super::Transaction;
use crate::sim::history::OperationOutcome;

/// The type of a dependency from one transaction to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dependency {
    /// Write-write: both wrote the same list, and this one wrote first.
    Write,
    /// Write-read: the other read what this one wrote.
    Read,
    /// Anti-dependency: the other overwrote what this one read.
    Over,
    /// Real time: this one completed before the other was called.
    Time,
}

impl Dependency {
    pub(super) const ALL: [Dependency; 4] = [
        Dependency::Write,
        Dependency::Read,
        Dependency::Over,
        Dependency::Time,
    ];
}

/// The nodes are the transactions, followed by their completion times. The time nodes encode the real-time order
/// without an edge for every pair of transactions.
pub(super) struct Graph {
    edges: Vec<Vec<(usize, Dependency)>>,
    transactions: usize,
}

impl Graph {
    pub(super) fn new(transactions: usize) -> Self {
        Self {
            edges: vec![Vec::new(); transactions],
            transactions,
        }
    }

    pub(super) fn add(&mut self, before: usize, behind: usize, dependency: Dependency) {
        if before != behind {
            self.edges[before].push((behind, dependency));
        }
    }

    /// Adds the real-time edges.
    pub(super) fn order_in_time(&mut self, history: &[Transaction]) {
        let places = history.iter().enumerate();
        let answered = places.clone().filter_map(|(place, one)| match one.outcome {
            OperationOutcome::Ok(at, _) => Some((at, place)),
            _ => None,
        });
        let mut answered: Vec<_> = answered.collect();
        answered.sort_unstable();
        let first = self.edges.len();
        self.edges.resize(first + answered.len(), Vec::new());
        for (instant, (_, place)) in (first..).zip(&answered) {
            self.add(*place, instant, Dependency::Time);
            if instant + 1 < self.edges.len() {
                self.add(instant, instant + 1, Dependency::Time);
            }
        }
        for (place, one) in places {
            let before = answered.partition_point(|(at, _)| *at < one.called);
            if before > 0 {
                self.add(first + before - 1, place, Dependency::Time);
            }
        }
    }

    fn next<'a>(
        &'a self,
        node: usize,
        dependencies: &'a [Dependency],
    ) -> impl Iterator<Item = usize> + 'a {
        let edges = self.edges[node].iter();
        let edges = edges.filter(|(_, dependency)| dependencies.contains(dependency));
        edges.map(|(to, _)| *to)
    }

    /// Whether edges of these types form a cycle. Removes nodes without predecessors for as long as there are any
    /// (Kahn's algorithm).
    pub(super) fn has_circle(&self, dependencies: &[Dependency]) -> bool {
        !self.in_circles(dependencies).is_empty()
    }

    /// The nodes that are in a cycle or reachable from one.
    fn in_circles(&self, dependencies: &[Dependency]) -> Vec<usize> {
        let mut before = vec![0; self.edges.len()];
        for node in 0..self.edges.len() {
            self.next(node, dependencies)
                .for_each(|next| before[next] += 1);
        }
        let nodes = 0..self.edges.len();
        let mut free: Vec<usize> = nodes.clone().filter(|&node| before[node] == 0).collect();
        while let Some(node) = free.pop() {
            for next in self.next(node, dependencies) {
                before[next] -= 1;
                if before[next] == 0 {
                    free.push(next);
                }
            }
        }
        nodes.filter(|&node| before[node] > 0).collect()
    }

    /// The transactions in the shortest cycle of these edge types.
    pub(super) fn circle(&self, dependencies: &[Dependency]) -> Option<Vec<usize>> {
        let nodes = self.in_circles(dependencies).into_iter();
        let transactions = nodes.filter(|&node| node < self.transactions);
        let circles = transactions.filter_map(|node| self.path(node, node, dependencies));
        circles.min_by_key(Vec::len)
    }

    /// The shortest cycle of these edge types plus exactly one edge of type `one`.
    pub(super) fn circle_with_one(
        &self,
        one: Dependency,
        dependencies: &[Dependency],
    ) -> Option<Vec<usize>> {
        let (nodes, only) = (0..self.transactions, [one]);
        let edges = nodes.flat_map(|from| self.next(from, &only).map(move |to| (to, from)));
        let circles = edges.filter_map(|(to, from)| self.path(to, from, dependencies));
        circles.min_by_key(Vec::len)
    }

    /// The transactions on the shortest path of at least one edge between two nodes, which may be the same.
    fn path(&self, from: usize, to: usize, dependencies: &[Dependency]) -> Option<Vec<usize>> {
        let mut came_from = vec![usize::MAX; self.edges.len()];
        let mut reached = VecDeque::from([from]);
        while let Some(node) = reached.pop_front() {
            for next in self.next(node, dependencies) {
                if came_from[next] != usize::MAX {
                    continue;
                }
                came_from[next] = node;
                if next == to {
                    return Some(self.walked(from, to, &came_from));
                }
                reached.push_back(next);
            }
        }
        None
    }

    fn walked(&self, from: usize, to: usize, came_from: &[usize]) -> Vec<usize> {
        let mut walked = vec![to];
        let mut node = came_from[to];
        while node != from {
            walked.push(node);
            node = came_from[node];
        }
        if from != to {
            walked.push(from);
        }
        walked.retain(|&node| node < self.transactions);
        walked.reverse();
        walked
    }
}
