//! Vector sets: elements that each have a vector and optional JSON attributes, searched by similarity to a query
//! vector. Time and randomness are passed in, and all arithmetic gives the same result on every CPU, so replicas are
//! bit-identical.

mod component;
pub mod dot;
mod found;
mod graph;
mod links;
mod reduced;
mod rows;
mod stored;
#[cfg(test)]
mod tests;

pub use component::Quantisation;
pub use found::Found as FoundVector;
pub use stored::{StoredVector, VectorsReader};

use super::member_table::MemberTable;
use super::memory::allocation_bytes;
use super::Rng;
use crate::Mover;
pub use component::Component;
pub use graph::VectorGraph;
pub use rows::Rows;

/// The maximum number of components in a vector.
pub const VECTOR_DIMENSION_MAX: usize = 1 << 16;
/// The maximum level of an element in the graph.
const LEVEL_MAX: usize = 16;
/// One element in this many is promoted to the next level.
const LEVEL_SHARE: usize = 4;

/// The parameters that are fixed when the first element is added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct VectorForm {
    /// The dimension of the stored vectors.
    pub dimension: usize,
    /// The dimension of the input vectors, if the set reduces them.
    pub reduced_from: Option<usize>,
    pub quantisation: Quantisation,
    /// The maximum number of links per element and level (HNSW's M); twice as many on level 0.
    pub links: usize,
}

impl VectorForm {
    /// The default number of links, followed by the allowed range.
    pub const LINKS: usize = 16;
    pub const LINKS_MAX: usize = 4096;
    pub const LINKS_MIN: usize = 4;

    /// The dimension of the input vectors.
    pub fn given(&self) -> usize {
        self.reduced_from.unwrap_or(self.dimension)
    }

    /// The projection matrix that Redis uses for dimension reduction, in Redis' serialized form.
    pub fn matrix(given: usize, dimension: usize) -> impl Iterator<Item = u8> {
        reduced::matrix(given, dimension).flat_map(f32::to_le_bytes)
    }

    /// The size of the link lists of an element that is on `levels` levels.
    pub fn link_bytes(&self, levels: usize) -> usize {
        (levels + (levels + 1) * self.links) * size_of::<u32>()
    }
}

#[derive(Clone)]
enum Graph {
    Floats(VectorGraph<f32>),
    Bytes(VectorGraph<i8>),
    Bits(VectorGraph<u64>),
}

/// Evaluates the same expression for any variant of `Graph`.
macro_rules! in_graph {
    ($graph:expr, $it:ident => $same:expr) => {
        match $graph {
            Graph::Floats($it) => $same,
            Graph::Bytes($it) => $same,
            Graph::Bits($it) => $same,
        }
    };
}
use in_graph;

/// Per-element data other than the vector.
#[derive(Clone, Default)]
struct Extra {
    /// The vector's norm before normalization.
    length: f32,
    /// Empty if the element has no attributes.
    attributes: Box<[u8]>,
}

/// A vector set. Boxed to keep the value enum small, since most values are of other types.
#[derive(Clone, Default)]
pub struct VectorSet(Option<Box<Vectors>>);

#[derive(Clone)]
struct Vectors {
    form: VectorForm,
    graph: Graph,
    /// In the order of the graph's nodes.
    elements: MemberTable<Extra>,
    with_attributes: usize,
    attribute_bytes: usize,
    /// How many vectors were ever added.
    added: u64,
}

/// An element's vector as it is stored.
pub struct RawVector {
    pub bytes: Vec<u8>,
    pub length: f32,
    /// The largest absolute component, if the components are quantized relative to it.
    pub range: Option<f32>,
}

impl std::fmt::Debug for VectorSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "VectorSet({:?}, {} elements)", self.form(), self.len())
    }
}

impl VectorSet {
    pub fn new(form: VectorForm) -> Self {
        let (dimension, links) = (form.dimension, form.links);
        let graph = match form.quantisation {
            Quantisation::Floats => Graph::Floats(VectorGraph::new(dimension, links)),
            Quantisation::Bytes => Graph::Bytes(VectorGraph::new(dimension, links)),
            Quantisation::Bits => Graph::Bits(VectorGraph::new(dimension, links)),
        };
        Self(Some(Box::new(Vectors {
            form,
            graph,
            elements: MemberTable::default(),
            with_attributes: 0,
            attribute_bytes: 0,
            added: 0,
        })))
    }

    /// Returns the default form if the set has not been initialized.
    pub fn form(&self) -> VectorForm {
        self.0
            .as_ref()
            .map_or_else(VectorForm::default, |it| it.form)
    }

    /// Panics if the set has not been initialized, so all per-element accessors do too.
    fn inner(&self) -> &Vectors {
        self.0.as_ref().expect("a set that has elements")
    }

    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |it| it.elements.len())
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn encoding(&self) -> &'static str {
        "raw"
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |it| {
            allocation_bytes(size_of::<Vectors>())
                + in_graph!(&it.graph, graph => graph.heap_bytes())
                + it.elements.heap_bytes()
                + it.attribute_bytes
        })
    }

    pub fn allocations(&self) -> usize {
        self.0.as_ref().map_or(0, |it| {
            2 * it.elements.len() + in_graph!(&it.graph, graph => graph.pieces())
        })
    }

    /// The highest level of the graph.
    pub fn top_level(&self) -> usize {
        in_graph!(&self.inner().graph, graph => graph.top())
    }

    pub fn with_attributes(&self) -> usize {
        self.inner().with_attributes
    }

    /// How many vectors were ever added, including replacements.
    pub fn added(&self) -> u64 {
        self.inner().added
    }

    /// The index of an element, valid until the next change.
    pub fn find(&self, element: &[u8]) -> Option<usize> {
        self.0.as_ref()?.elements.find(element)
    }

    pub fn element(&self, index: usize) -> &[u8] {
        self.inner().elements.at(index).0
    }

    pub fn attributes(&self, index: usize) -> Option<&[u8]> {
        let attributes = &self.inner().elements.at(index).1.attributes;
        Some(&**attributes).filter(|attributes| !attributes.is_empty())
    }

    /// An empty string removes the attributes.
    pub fn set_attributes(&mut self, index: usize, attributes: &[u8]) {
        let it = self.0.as_mut().expect("a set that has elements");
        let old = std::mem::replace(
            &mut it.elements.value_mut(index).attributes,
            attributes.into(),
        );
        it.with_attributes += usize::from(!attributes.is_empty());
        it.with_attributes -= usize::from(!old.is_empty());
        it.attribute_bytes += allocation_bytes(attributes.len());
        it.attribute_bytes -= allocation_bytes(old.len());
    }

    /// Adds an element or replaces its vector, and returns whether it is new. The vector must have
    /// [`VectorForm::given`] finite components. `considered` is the number of candidate neighbours to link to (HNSW's
    /// efConstruction).
    pub fn add(
        &mut self,
        element: &[u8],
        vector: &[f32],
        considered: usize,
        rng: &mut Rng,
    ) -> bool {
        let old = self.find(element);
        let attributes = old.and_then(|index| self.attributes(index).map(<[u8]>::to_vec));
        if let Some(index) = old {
            self.remove(index);
        }
        let it = self.0.as_mut().expect("a set with a form");
        let (vector, length) = normal(vector, it.form);
        let mut level = 0;
        while level < LEVEL_MAX && rng.below(LEVEL_SHARE) == 0 {
            level += 1;
        }
        in_graph!(&mut it.graph, graph => {
            graph.push(&Component::pack(&vector), level, considered);
        });
        let extra = Extra {
            length,
            ..Extra::default()
        };
        it.elements.insert(element, extra).expect("it is not there");
        it.added += 1;
        if let Some(attributes) = attributes {
            self.set_attributes(self.len() - 1, &attributes);
        }
        old.is_none()
    }

    /// Removes an element. The last element takes over its index.
    pub fn remove(&mut self, index: usize) {
        self.set_attributes(index, b"");
        let it = self.0.as_mut().expect("a set that has elements");
        in_graph!(&mut it.graph, graph => graph.swap_remove(index));
        it.elements.swap_remove(index);
    }

    /// An approximation of the input vector, or of its projection if the set reduces dimensions.
    pub fn vector(&self, index: usize) -> Vec<f32> {
        let it = self.inner();
        let mut vector =
            in_graph!(&it.graph, graph => Component::unpack(graph.row(index), it.form.dimension));
        if it.form.quantisation != Quantisation::Bits {
            let length = it.elements.at(index).1.length;
            vector.iter_mut().for_each(|float| *float *= length);
        }
        vector
    }

    pub fn raw_vector(&self, index: usize) -> RawVector {
        let it = self.inner();
        let (bytes, range) = in_graph!(&it.graph, graph => {
            (Component::to_bytes(graph.row(index)), Component::range(graph.row(index)))
        });
        RawVector {
            bytes,
            length: it.elements.at(index).1.length,
            range,
        }
    }

    /// An element's neighbours and their distances, highest level first.
    pub fn links(&self, index: usize) -> Vec<Vec<(usize, f32)>> {
        in_graph!(&self.inner().graph, graph => {
            let links = graph.links();
            let with_distance = |other: &u32| {
                let other = *other as usize;
                (other, graph.distance(index, other))
            };
            let on = |level| links.of(level, index).iter().map(with_distance).collect();
            (0..=links.level_of(index)).rev().map(on).collect()
        })
    }

    /// The indexes of an element's neighbours, lowest level first.
    pub fn neighbours(&self, index: usize) -> Vec<&[u32]> {
        let links = in_graph!(&self.inner().graph, graph => graph.links());
        let levels = 0..=links.level_of(index);
        levels.map(|level| links.of(level, index)).collect()
    }

    /// Estimates how many elements a search visits if it keeps, or expands, `followed` candidates.
    pub fn looked_at(&self, followed: usize, whole: bool) -> usize {
        /// Unvisited neighbours per expanded node; most of its neighbours have already been visited.
        const NEW_OF_EACH: usize = 16;
        match whole || in_graph!(&self.inner().graph, graph => graph.is_searched_whole(followed)) {
            true => self.len(),
            false => followed.saturating_mul(NEW_OF_EACH),
        }
    }

    /// The `count` elements nearest to a vector, nearest first. With `whole`, the search is exhaustive; otherwise it is
    /// approximate, and nearly always gives the same result. The vector has either the input or the stored dimension.
    pub fn nearest(&self, vector: &[f32], count: usize, whole: bool) -> Vec<FoundVector> {
        let it = self.inner();
        let (vector, _) = normal(vector, it.form);
        in_graph!(&it.graph, graph => {
            graph.nearest(&Component::pack(&vector), count, whole)
        })
    }

    /// Like [`VectorSet::nearest`], but only among elements whose attributes pass the filter. Expands at most `effort`
    /// nodes.
    pub fn nearest_passing(
        &self,
        vector: &[f32],
        (count, effort): (usize, usize),
        whole: bool,
        mut passes: impl FnMut(&[u8]) -> bool,
    ) -> Vec<FoundVector> {
        let it = self.inner();
        let (vector, _) = normal(vector, it.form);
        let passes = |node| self.attributes(node).is_some_and(&mut passes);
        in_graph!(&it.graph, graph => {
            graph.nearest_passing(&Component::pack(&vector), (count, effort), whole, passes)
        })
    }

    pub(crate) fn defrag(&mut self, mover: &mut Mover<'_>) {
        let Some(it) = &mut self.0 else {
            return;
        };
        mover.boxed(it);
        it.elements
            .defrag(mover, |mover, extra| mover.slice(&mut extra.attributes));
        in_graph!(&mut it.graph, graph => graph.defrag(mover));
    }
}

/// Reduces a vector to the set's dimension and normalizes it. Also returns its original norm. A zero vector is
/// unchanged.
fn normal(given: &[f32], form: VectorForm) -> (Vec<f32>, f32) {
    /// After scaling by this factor, the sums cannot overflow to infinity.
    const MUCH_LESS: f32 = 1.0 / (VECTOR_DIMENSION_MAX * 16) as f32;
    let mut vector = match given.len() == form.dimension {
        true => given.to_vec(),
        false => reduced::reduced(given, form.dimension),
    };
    if vector.iter().any(|float| !float.is_finite()) {
        let less: Vec<f32> = given.iter().map(|float| float * MUCH_LESS).collect();
        let (vector, length) = normal(&less, form);
        return (vector, (length / MUCH_LESS).min(f32::MAX));
    }
    // Sum in the same order as Redis, to get identical results.
    let fours = vector.chunks_exact(4);
    let rest = fours.remainder().iter().map(|float| float * float);
    let fours = fours.map(|four| four.iter().map(|float| float * float).sum::<f32>());
    let length = fours.chain(rest).sum::<f32>().sqrt();
    if length.is_normal() {
        vector.iter_mut().for_each(|float| *float /= length);
        return (vector, length);
    }
    // The squares overflowed or underflowed, so retry in double precision.
    let squares = vector.iter().map(|float| f64::from(*float).powi(2));
    let length = squares.sum::<f64>().sqrt();
    if length > 0.0 {
        let divided = |float: &mut f32| *float = (f64::from(*float) / length) as f32;
        vector.iter_mut().for_each(divided);
        return (vector, length.min(f64::from(f32::MAX)) as f32);
    }
    (vector, 1.0)
}
