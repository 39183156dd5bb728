//! Rebuilds a vector set from its serialized form. Links are validated, because a one-way link would dangle once its
//! target is removed.

use super::component::Component;
use super::graph::VectorGraph;
use super::{in_graph, Extra, Graph, VectorForm, VectorSet};
use crate::member_table::hash_unforeseen;

/// A serialized element.
pub struct StoredVector<'a> {
    /// The ID by which links refer to this element. The largest ID is the number of vectors ever added.
    pub id: u64,
    pub element: &'a [u8],
    /// Empty if the element has no attributes.
    pub attributes: &'a [u8],
    /// See [`super::RawVector`].
    pub bytes: &'a [u8],
    pub length: f32,
    pub range: f32,
    /// The IDs of its neighbours, lowest level first.
    pub links: Vec<Vec<u64>>,
}

/// No real set reaches this many insertions.
const ID_MAX: u64 = 1 << 62;

/// Builds a set one element at a time.
pub struct VectorsReader {
    set: VectorSet,
    ids: Vec<u64>,
    links: Vec<Vec<Vec<u64>>>,
}

impl VectorsReader {
    pub fn new(form: VectorForm) -> Self {
        Self {
            set: VectorSet::new(form),
            ids: Vec::new(),
            links: Vec::new(),
        }
    }

    /// `None` if the element is invalid.
    pub fn push(&mut self, stored: StoredVector<'_>) -> Option<()> {
        let it = self.set.0.as_mut()?;
        let is_right = (1..=ID_MAX).contains(&stored.id)
            && (1..=super::LEVEL_MAX + 1).contains(&stored.links.len())
            && stored.length.is_finite();
        if !is_right {
            return None;
        }
        let extra = Extra {
            length: stored.length,
            ..Extra::default()
        };
        it.elements.insert(stored.element, extra).ok()?;
        let (level, dimension) = (stored.links.len() - 1, it.form.dimension);
        in_graph!(&mut it.graph, graph => {
            push_row(graph, stored.bytes, (stored.range, dimension), level)?;
        });
        it.added = it.added.max(stored.id);
        self.ids.push(stored.id);
        self.links.push(stored.links);
        self.set
            .set_attributes(self.ids.len() - 1, stored.attributes);
        Some(())
    }

    /// `None` if the links are invalid.
    pub fn finish(mut self) -> Option<VectorSet> {
        let numbers = Numbers::of(&self.ids)?;
        let it = self.set.0.as_mut()?;
        in_graph!(&mut it.graph, graph => link_all(graph, &self.links, &numbers)?);
        Some(self.set)
    }
}

fn push_row<T: Component>(
    graph: &mut VectorGraph<T>,
    bytes: &[u8],
    (range, dimension): (f32, usize),
    level: usize,
) -> Option<()> {
    let row = T::from_bytes(bytes, range).filter(|row| row.len() == T::width(dimension))?;
    graph.push_alone(&row, level);
    Some(())
}

/// Maps IDs to node indexes.
struct Numbers<'a> {
    ids: &'a [u64],
    sorted: Vec<(u64, u32)>,
}

impl<'a> Numbers<'a> {
    /// `None` if an ID appears twice.
    fn of(ids: &'a [u64]) -> Option<Self> {
        let mut sorted: Vec<(u64, u32)> = ids.iter().copied().zip(0..).collect();
        sorted.sort_unstable();
        let is_right = sorted.windows(2).all(|pair| pair[0].0 != pair[1].0);
        is_right.then_some(Self { ids, sorted })
    }

    fn of_id(&self, id: u64) -> Option<usize> {
        // Most sets are written with consecutive descending IDs.
        let likely = self.ids.first()?.wrapping_sub(id) as usize;
        if self.ids.get(likely) == Some(&id) {
            return Some(likely);
        }
        let at = self.sorted.binary_search_by_key(&id, |it| it.0).ok()?;
        Some(self.sorted[at].1 as usize)
    }
}

fn link_all<T: Component>(
    graph: &mut VectorGraph<T>,
    links: &[Vec<Vec<u64>>],
    numbers: &Numbers<'_>,
) -> Option<()> {
    // Both directions of a link have the same hash, so they cancel out under XOR.
    let mut halves = 0u64;
    let hash = |level: usize, low: usize, high: usize| {
        let link = [level, low, high].map(usize::to_le_bytes);
        hash_unforeseen(link.as_flattened())
    };
    let (mut without_room, mut others) = (Vec::new(), Vec::new());
    for (node, levels) in links.iter().enumerate() {
        for (level, ids) in levels.iter().enumerate() {
            others.clear();
            for id in ids {
                let other = numbers.of_id(*id)?;
                if other == node || links[other].len() <= level {
                    return None;
                }
                halves ^= hash(level, node.min(other), node.max(other));
                // Redis lets some nodes exceed the link limit.
                if !graph.links_mut().add_one(level, node, other) {
                    without_room.push((level, node, other));
                }
                others.push(other);
            }
            others.sort_unstable();
            if others.windows(2).any(|pair| pair[0] == pair[1]) {
                return None;
            }
        }
    }
    for (level, node, other) in without_room {
        graph.links_mut().unlink(level, node, other);
    }
    graph.find_entry();
    (halves == 0).then_some(())
}
