//! The adjacency lists of the graph, without the vectors. Every link is bidirectional, so removing a node can find all
//! links to it. All nodes are on level 0 and some are also on higher levels; a link joins two nodes on the same level.

use super::rows::Rows;
use crate::member_table::ChunkedVec;
use crate::memory::allocation_bytes;
use crate::Mover;

#[derive(Clone)]
pub struct Links {
    /// The maximum number of links per node above level 0; twice as many on level 0.
    links_max: usize,
    /// The lists for level 0: a count followed by the links.
    ground: Rows<u32>,
    /// The lists for the higher levels, in the same format, concatenated per node.
    above: ChunkedVec<Box<[u32]>>,
    /// Bytes allocated for the boxes in `above`.
    above_bytes: usize,
}

impl Links {
    pub fn new(links_max: usize) -> Self {
        Self {
            links_max,
            ground: Rows::new(1 + 2 * links_max),
            above: ChunkedVec::default(),
            above_bytes: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.ground.len()
    }

    /// How many links a node may have on a level.
    pub fn room(&self, level: usize) -> usize {
        match level {
            0 => 2 * self.links_max,
            _ => self.links_max,
        }
    }

    /// The highest level that a node is on.
    pub fn level_of(&self, node: usize) -> usize {
        self.above.at(node).len() / (1 + self.links_max)
    }

    #[inline]
    pub fn of(&self, level: usize, node: usize) -> &[u32] {
        let list = self.list(level, node);
        &list[1..=list[0] as usize]
    }

    /// A node's raw list: the count, the links and the unused slots.
    #[inline]
    pub fn list(&self, level: usize, node: usize) -> &[u32] {
        match level {
            0 => self.ground.at(node),
            _ => {
                let start = (level - 1) * (1 + self.links_max);
                &self.above.at(node)[start..=start + self.links_max]
            }
        }
    }

    /// Mutable access to a node's raw list.
    fn list_mut(&mut self, level: usize, node: usize) -> &mut [u32] {
        match level {
            0 => self.ground.at_mut(node),
            _ => {
                let start = (level - 1) * (1 + self.links_max);
                &mut self.above.at_mut(node)[start..=start + self.links_max]
            }
        }
    }

    pub fn is_full(&self, level: usize, node: usize) -> bool {
        self.of(level, node).len() == self.room(level)
    }

    /// Adds a node without links.
    pub fn push(&mut self, level: usize) {
        self.ground.push();
        let above = vec![0; level * (1 + self.links_max)].into_boxed_slice();
        self.above_bytes += allocation_bytes(size_of_val::<[u32]>(&above));
        self.above.push(above);
    }

    /// Links two nodes. They must not be linked yet, and both must have room.
    pub fn link(&mut self, level: usize, a: usize, b: usize) {
        let is_linked = self.add_one(level, a, b) && self.add_one(level, b, a);
        assert!(
            is_linked,
            "a link that goes one way leads into nothing one day"
        );
    }

    /// Adds one direction of a link. Returns false if there is no room.
    pub fn add_one(&mut self, level: usize, from: usize, to: usize) -> bool {
        let list = self.list_mut(level, from);
        let count = list[0] as usize + 1;
        let Some(place) = list.get_mut(count) else {
            return false;
        };
        *place = to as u32;
        list[0] = count as u32;
        true
    }

    pub fn unlink(&mut self, level: usize, a: usize, b: usize) {
        self.drop_one(level, a, b);
        self.drop_one(level, b, a);
    }

    fn drop_one(&mut self, level: usize, from: usize, to: usize) {
        let list = self.list_mut(level, from);
        let count = list[0] as usize;
        if let Some(at) = list[1..=count].iter().position(|it| *it == to as u32) {
            list[at + 1] = list[count];
            list[0] = count as u32 - 1;
        }
    }

    /// Removes a node whose links have all been removed. The last node takes over its index.
    pub fn swap_remove(&mut self, node: usize) {
        let last = self.len() - 1;
        if node != last {
            for level in 0..=self.level_of(last) {
                for neighbour in self.of(level, last).to_vec() {
                    let list = self.list_mut(level, neighbour as usize);
                    let count = list[0] as usize;
                    for link in &mut list[1..=count] {
                        if *link == last as u32 {
                            *link = node as u32;
                        }
                    }
                }
            }
        }
        self.ground.swap_remove(node);
        let above = self.above.swap_remove(node);
        self.above_bytes -= allocation_bytes(size_of_val::<[u32]>(&above));
    }

    pub fn heap_bytes(&self) -> usize {
        self.ground.heap_bytes() + self.above.heap_bytes() + self.above_bytes
    }

    pub fn defrag(&mut self, mover: &mut Mover<'_>) {
        self.ground.defrag(mover);
        self.above.defrag(mover, Mover::slice);
    }
}
