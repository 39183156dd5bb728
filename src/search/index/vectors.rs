//! The vectors of one field. A new vector is searched exhaustively until [`Vectors::maintain`] has linked it into the
//! HNSW graph, so a search never waits for the graph.

use std::collections::{BTreeMap, BinaryHeap, HashMap};

use ringfort_store::memory::allocation_bytes;
use ringfort_store::{
    dot, hash_key, FoundVector, Rng, VectorComponent, VectorForm, VectorGraph, VectorRows,
};
use roaring::RoaringBitmap;

use super::TREE_ENTRY_BYTES;
use crate::definition::{Metric, VectorOptions};
use crate::{Budget, DocId, Result};

/// An index with at most this many vectors builds no graph.
const UNLINKED_MAX: u64 = 1024;
/// From this dimension on, the graph for the cosine distance has one byte per component.
const QUANTIZED_DIMENSION_MIN: usize = 128;
/// The candidates that a search keeps beyond those that it returns, unless the query has its own EF_RUNTIME. With Redis'
/// default of 10 in all, recall on text embeddings is far below 0.95.
const EF_MARGIN: usize = 54;
/// An exhaustive search reads this many vectors in the time that the graph needs for one candidate.
const SCANNED_PER_CANDIDATE: usize = 8;
/// Graph changes in one call of [`Vectors::maintain`].
const MAINTAINED_MAX: usize = 8;
const COPIES_ENTRY_BYTES: usize = 16;
const LEVEL_MAX: usize = 12;
const NONE: u32 = u32::MAX;

/// A document and its distance from a query.
pub type Neighbour = (DocId, f32);

pub struct Vectors {
    options: VectorOptions,
    all: RoaringBitmap,
    unlinked: RoaringBitmap,
    /// The documents that are always searched exhaustively: those in `lists`, and further copies of a frequent vector.
    scanned: RoaringBitmap,
    /// How often the graph has each vector, by its fingerprint. Many copies would link only to each other, and trap a search.
    copies: HashMap<u32, u16>,
    /// The documents with more than one vector.
    lists: BTreeMap<DocId, Box<[f32]>>,
    list_bytes: usize,
    /// The other vectors that the graph does not have in full precision.
    rows: VectorRows<f32>,
    row_owners: Owners,
    graph: Graph,
    node_owners: Owners,
    /// The nodes of removed vectors. Searches still follow their links.
    dead: RoaringBitmap,
    rng: Rng,
}

enum Graph {
    Floats(VectorGraph<f32>),
    Bytes(VectorGraph<i8>),
}

/// Maps documents to positions in a dense array, and back.
#[derive(Default)]
struct Owners {
    by_position: Vec<DocId>,
    by_document: Vec<u32>,
}

impl Owners {
    fn push(&mut self, id: DocId) {
        self.by_document
            .resize(self.by_document.len().max(id as usize + 1), NONE);
        self.by_document[id as usize] = self.by_position.len() as u32;
        self.by_position.push(id);
    }

    fn position(&self, id: DocId) -> Option<usize> {
        self.by_document
            .get(id as usize)
            .filter(|it| **it != NONE)
            .map(|it| *it as usize)
    }

    /// Returns the document's position, which then has no owner.
    fn release(&mut self, id: DocId) -> Option<usize> {
        let position = self.position(id)?;
        (self.by_document[id as usize], self.by_position[position]) = (NONE, NONE);
        Some(position)
    }

    /// Removes a position without an owner. The last one, which must have an owner, takes its place.
    fn swap_remove(&mut self, position: usize) {
        self.by_position.swap_remove(position);
        if let Some(moved) = self.by_position.get(position) {
            self.by_document[*moved as usize] = position as u32;
        }
    }

    fn bytes(&self) -> usize {
        (self.by_position.capacity() + self.by_document.capacity()) * size_of::<u32>()
    }
}

/// As Redis reports it. Overflow gives the largest distance.
fn distance(metric: Metric, a: &[f32], b: &[f32]) -> f32 {
    match metric {
        Metric::Cosine => match (1.0 - dot::floats(a, b)).clamp(0.0, 2.0) {
            rounded if rounded < 1e-5 && a == b => 0.0,
            distance => distance,
        },
        Metric::L2 => dot::squared_distance(a, b).min(f32::MAX),
        Metric::InnerProduct => (1.0 - dot::floats(a, b)).min(f32::MAX),
    }
}

/// Sorts as the inner-product distance does, and is never negative.
fn inner_product_rank(a: &[f32], b: &[f32], _: usize) -> f32 {
    match dot::floats(a, b) {
        product if product > 0.0 => 1.0 / (1.0 + product),
        product => (1.0 - product).min(f32::MAX),
    }
}

fn fingerprint(vector: &[f32]) -> u32 {
    vector
        .iter()
        .fold(0, |hash, it| hash_key((hash, 0), &it.to_le_bytes())) as u32
}

fn list_bytes(vectors: &[f32]) -> usize {
    2 * TREE_ENTRY_BYTES + allocation_bytes(size_of_val(vectors))
}

/// A distance that sorts as an integer.
fn ordinal(distance: f32) -> i32 {
    let bits = (distance + 0.0).to_bits() as i32;
    bits ^ ((bits >> 31) as u32 >> 1) as i32
}

impl Vectors {
    pub fn new(options: VectorOptions) -> Self {
        let (dimension, links) = (options.dimension, options.links.max(VectorForm::LINKS_MIN));
        let graph = match options.metric {
            Metric::Cosine if dimension >= QUANTIZED_DIMENSION_MIN => {
                Graph::Bytes(VectorGraph::new(dimension, links))
            }
            Metric::Cosine => Graph::Floats(VectorGraph::new(dimension, links)),
            Metric::L2 => Graph::Floats(VectorGraph::with_metric(dimension, links, |a, b, _| {
                distance(Metric::L2, a, b)
            })),
            Metric::InnerProduct => Graph::Floats(VectorGraph::with_metric(
                dimension,
                links,
                inner_product_rank,
            )),
        };
        Self {
            options,
            all: RoaringBitmap::new(),
            unlinked: RoaringBitmap::new(),
            scanned: RoaringBitmap::new(),
            copies: HashMap::new(),
            lists: BTreeMap::new(),
            list_bytes: 0,
            rows: VectorRows::new(dimension),
            row_owners: Owners::default(),
            graph,
            node_owners: Owners::default(),
            dead: RoaringBitmap::new(),
            rng: Rng::new(1),
        }
    }

    pub fn bytes(&self) -> usize {
        let graph = match &self.graph {
            Graph::Floats(graph) => graph.heap_bytes(),
            Graph::Bytes(graph) => graph.heap_bytes(),
        };
        let owners = self.row_owners.bytes() + self.node_owners.bytes();
        graph
            + self.rows.heap_bytes()
            + self.list_bytes
            + owners
            + self.copies.len() * COPIES_ENTRY_BYTES
    }

    pub fn insert(&mut self, id: DocId, vector: &[f32]) {
        self.all.insert(id);
        if vector.len() > self.options.dimension {
            self.list_bytes += list_bytes(vector);
            self.lists.insert(id, vector.into());
            self.scanned.insert(id);
            return;
        }
        self.rows.push().copy_from_slice(vector);
        self.row_owners.push(id);
        self.unlinked.insert(id);
    }

    pub fn remove(&mut self, id: DocId) {
        if self.node_owners.position(id).is_some() {
            let fingerprint = fingerprint(self.vector(id));
            if let Some(count @ 2..) = self.copies.remove(&fingerprint) {
                self.copies.insert(fingerprint, count - 1);
            }
        }
        self.remove_row(id);
        self.dead
            .extend(self.node_owners.release(id).map(|node| node as u32));
        self.all.remove(id);
        self.scanned.remove(id);
        self.list_bytes -= self.lists.remove(&id).map_or(0, |it| list_bytes(&it));
        self.unlinked.remove(id);
    }

    fn remove_row(&mut self, id: DocId) {
        if let Some(row) = self.row_owners.release(id) {
            self.rows.swap_remove(row);
            self.row_owners.swap_remove(row);
        }
    }

    /// The distance to the nearest of a document's vectors.
    fn distance_to(&self, query: &[f32], id: DocId, budget: &Budget) -> Result<f32> {
        let vectors = match self.lists.get(&id) {
            Some(list) => list,
            None => self.vector(id),
        };
        budget.spend(1 + vectors.len() / 64)?;
        let each = vectors.chunks_exact(query.len());
        let distances = each.map(|it| distance(self.options.metric, query, it));
        Ok(distances.fold(f32::MAX, f32::min))
    }

    /// Those of these documents that are in the graph.
    fn linked(&self, documents: &RoaringBitmap) -> RoaringBitmap {
        documents - &self.unlinked - &self.scanned
    }

    fn vector(&self, id: DocId) -> &[f32] {
        match (self.row_owners.position(id), &self.graph) {
            (Some(row), _) => self.rows.at(row),
            (None, Graph::Floats(graph)) => {
                graph.row(self.node_owners.by_document[id as usize] as usize)
            }
            (None, Graph::Bytes(_)) => unreachable!("a quantized vector keeps its row"),
        }
    }

    /// The changes that the graph has yet to make.
    pub fn backlog(&self) -> u64 {
        let has_graph = self.options.is_hnsw && self.all.len() > UNLINKED_MAX;
        self.dead.len() + if has_graph { self.unlinked.len() } else { 0 }
    }

    pub fn maintain(&mut self) {
        for _ in 0..MAINTAINED_MAX {
            // The highest first, so that the node that takes its place is alive.
            if let Some(node) = self.dead.max() {
                self.dead.remove(node);
                self.node_owners.swap_remove(node as usize);
                match &mut self.graph {
                    Graph::Floats(graph) => graph.swap_remove(node as usize),
                    Graph::Bytes(graph) => graph.swap_remove(node as usize),
                }
            } else if let Some(id) = self.unlinked.min().filter(|_| self.backlog() > 0) {
                self.link(id);
            }
        }
    }

    fn link(&mut self, id: DocId) {
        self.unlinked.remove(id);
        let copies = self.copies.entry(fingerprint(self.vector(id))).or_default();
        if usize::from(*copies) >= self.options.links.div_ceil(2) {
            self.scanned.insert(id);
            return;
        }
        *copies += 1;
        let promotions = std::iter::repeat_with(|| self.rng.below(self.options.links.max(2)) == 0);
        let level = promotions.take(LEVEL_MAX).take_while(|it| *it).count();
        let vector = self
            .rows
            .at(self.row_owners.position(id).expect("it is unlinked"));
        match &mut self.graph {
            Graph::Bytes(graph) => {
                graph.push(&i8::pack(vector), level, self.options.ef_construction)
            }
            Graph::Floats(graph) => {
                graph.push(vector, level, self.options.ef_construction);
                self.remove_row(id);
            }
        }
        self.node_owners.push(id);
    }

    /// The `count` nearest documents in `within`, nearest first, and in the order of their keys at equal distances.
    pub fn nearest<'a>(
        &self,
        query: &[f32],
        (count, ef): (usize, Option<usize>),
        within: &RoaringBitmap,
        key_of: impl Fn(DocId) -> &'a [u8],
        budget: &Budget,
    ) -> Result<Vec<Neighbour>> {
        let mut candidates = within & &self.all;
        let linked = self.linked(&candidates);
        let ef = ef
            .unwrap_or(self.options.ef_runtime.max(count + EF_MARGIN))
            .max(count);
        if let Some(found) = self.search_graph(query, (count, ef), &linked, budget)? {
            candidates -= &linked;
            candidates.extend(found);
        }
        let mut nearest: BinaryHeap<(i32, &[u8], DocId, u32)> = BinaryHeap::new();
        for id in &candidates {
            let distance = self.distance_to(query, id, budget)?;
            if nearest.len() < count
                || nearest
                    .peek()
                    .is_some_and(|worst| ordinal(distance) <= worst.0)
            {
                nearest.push((ordinal(distance), key_of(id), id, distance.to_bits()));
                if nearest.len() > count {
                    nearest.pop();
                }
            }
        }
        Ok((nearest.into_sorted_vec().iter())
            .map(|it| (it.2, f32::from_bits(it.3)))
            .collect())
    }

    /// The documents of `linked` that may be among the `count` nearest. `None` if an exhaustive search is cheaper.
    fn search_graph(
        &self,
        query: &[f32],
        (count, ef): (usize, usize),
        linked: &RoaringBitmap,
        budget: &Budget,
    ) -> Result<Option<Vec<DocId>>> {
        let (wanted, nodes) = (linked.len() as usize, self.node_owners.by_position.len());
        // The filter is applied afterwards, so the search has to be wider by its selectivity.
        let mut width = ef * nodes / wanted.max(1);
        while count > 0 && width * SCANNED_PER_CANDIDATE < wanted {
            budget.spend(width * SCANNED_PER_CANDIDATE)?;
            let (mut found, error) = match &self.graph {
                Graph::Floats(graph) => (graph.nearest(query, width, false), 0.0),
                Graph::Bytes(graph) => {
                    let row = i8::pack(query);
                    // About four standard deviations of the error that rounding adds to a distance.
                    (
                        graph.nearest(&row, width, false),
                        2.0 * i8::range(&row).unwrap_or(1.0) / 127.0,
                    )
                }
            };
            let owner = |it: &FoundVector| self.node_owners.by_position[it.node()];
            found.retain(|it| linked.contains(owner(it)));
            if found.len() >= count.max(ef / 2) {
                let limit = found[count - 1].distance() + error;
                return Ok(Some(
                    found
                        .iter()
                        .take_while(|it| it.distance() <= limit)
                        .map(owner)
                        .collect(),
                ));
            }
            width *= 2;
        }
        Ok(None)
    }

    /// The documents in `within` that are at most `radius` away.
    pub fn in_range(
        &self,
        query: &[f32],
        (radius, epsilon): (f32, Option<f64>),
        within: &RoaringBitmap,
        budget: &Budget,
    ) -> Result<Vec<Neighbour>> {
        let reach = radius * (1.0 + epsilon.unwrap_or(self.options.epsilon) as f32);
        let (mut candidates, mut count) = (within & &self.all, 32);
        let linked = self.linked(&candidates);

        while let Some(found) =
            self.search_graph(query, (count, count + EF_MARGIN), &linked, budget)?
        {
            let is_beyond =
                |id: &DocId| distance(self.options.metric, query, self.vector(*id)) > reach;
            if found.last().is_some_and(is_beyond) {
                candidates -= &linked;
                candidates.extend(found);
                break;
            }
            count *= 4;
        }
        let mut found = Vec::new();
        for id in &candidates {
            found.extend(
                Some((id, self.distance_to(query, id, budget)?)).filter(|it| it.1 <= radius),
            );
        }
        Ok(found)
    }
}
