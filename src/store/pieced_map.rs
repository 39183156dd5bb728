//! A sorted map stored in copy-on-write pieces that clones share. Keys are mostly inserted at the end and removed from
//! the front, so its pieces stay full, whereas a B-tree's nodes would be half empty.

use std::sync::Arc;

use super::memory::allocation_bytes;
use super::prefetch::prefetch_range;
use super::shared_deque::SharedDeque;
use super::sharing::{own, ARC_BYTES};
use crate::Mover;

/// When a piece is full, it is split or a new one is started after it.
const PIECE_MAX: usize = 128;

type Piece<K, V> = Vec<(K, V)>;

/// A piece that is not empty.
#[derive(Clone, Debug)]
struct Place<K, V> {
    /// An upper bound on the keys in this piece, and a lower bound on those in later pieces, so a search need not load
    /// other pieces.
    until: K,
    piece: Arc<Piece<K, V>>,
}

#[derive(Clone, Debug)]
pub struct PiecedMap<K, V> {
    pieces: SharedDeque<Place<K, V>>,
    len: usize,
    /// Bytes allocated for the pieces.
    bytes: usize,
}

impl<K, V> Default for PiecedMap<K, V> {
    fn default() -> Self {
        Self {
            pieces: SharedDeque::default(),
            len: 0,
            bytes: 0,
        }
    }
}

fn bytes_of<K, V>(piece: &Piece<K, V>) -> usize {
    let entry = std::mem::size_of::<(K, V)>();
    allocation_bytes(piece.capacity() * entry)
        + allocation_bytes(ARC_BYTES + std::mem::size_of::<Piece<K, V>>())
}

impl<K: Copy + Ord, V: Clone> PiecedMap<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Heap bytes allocated, excluding what the values own.
    pub fn heap_bytes(&self) -> usize {
        self.bytes + self.pieces.heap_bytes()
    }

    pub fn pieces(&self) -> usize {
        self.pieces.len()
    }

    /// The piece in which a key is, or would be.
    fn piece_of(&self, key: K) -> usize {
        let ends_before = |place: &Place<K, V>| place.until < key;
        // The key is nearly always close to the end.
        let mut last = self.pieces.iter().rev().take(2);
        match last.position(ends_before) {
            Some(behind) => self.pieces.len() - behind,
            None => self.pieces.partition_point(ends_before),
        }
    }

    fn find(&self, key: K) -> Option<(usize, usize)> {
        let piece = self.piece_of(key);
        let place = self.pieces.get(piece)?;
        let at = place.piece.binary_search_by_key(&key, |it| it.0);
        at.ok().map(|at| (piece, at))
    }

    /// Mutable access to a piece. A shared piece is copied first, without spare capacity.
    fn piece_mut(&mut self, number: usize) -> &mut Piece<K, V> {
        let place = &mut self.pieces[number];
        let before = bytes_of(&place.piece);
        let piece = own(&mut place.piece);
        self.bytes = self.bytes + bytes_of(piece) - before;
        piece
    }

    pub fn get(&self, key: K) -> Option<&V> {
        let (piece, at) = self.find(key)?;
        Some(&self.pieces[piece].piece[at].1)
    }

    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let (piece, at) = self.find(key)?;
        Some(&mut self.piece_mut(piece)[at].1)
    }

    pub fn contains(&self, key: K) -> bool {
        self.find(key).is_some()
    }

    pub fn first(&self) -> Option<(K, &V)> {
        let (key, value) = self.pieces.front()?.piece.first()?;
        Some((*key, value))
    }

    pub fn last(&self) -> Option<(K, &V)> {
        let (key, value) = self.pieces.back()?.piece.last()?;
        Some((*key, value))
    }

    /// Prefetch steps 1 to 3 on the path to the last value; see [`crate::Container::reach`].
    pub fn reach_last(&self, step: usize) -> bool {
        let Some(Place { piece, .. }) = self.pieces.back() else {
            return false;
        };
        match step {
            1 => prefetch_range(piece, size_of::<usize>()),
            2 => prefetch_range(Arc::as_ptr(piece), size_of::<Piece<K, V>>()),
            _ => {
                let last = piece.as_ptr().wrapping_add(piece.len().saturating_sub(1));
                prefetch_range(last, size_of::<(K, V)>());
            }
        }
        true
    }

    pub fn last_mut(&mut self) -> Option<(K, &mut V)> {
        let last = self.pieces.len().checked_sub(1)?;
        let (key, value) = self.piece_mut(last).last_mut()?;
        Some((*key, value))
    }

    /// Inserts a value, and returns the one that it replaces, if any.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let number = self.piece_of(key);
        if number == self.pieces.len() {
            self.push(key, value);
            return None;
        }
        let piece = self.piece_mut(number);
        let before = bytes_of(piece);
        let at = match piece.binary_search_by_key(&key, |it| it.0) {
            Ok(at) => return Some(std::mem::replace(&mut piece[at].1, value)),
            Err(at) => at,
        };
        piece.insert(at, (key, value));
        let second = (piece.len() > PIECE_MAX).then(|| piece.split_off(PIECE_MAX / 2));
        if second.is_some() {
            piece.shrink_to_fit();
        }
        let (after, last) = (bytes_of(piece), piece[piece.len() - 1].0);
        self.bytes = self.bytes + after - before;
        self.len += 1;
        if let Some(second) = second {
            self.bytes += bytes_of(&second);
            let until = std::mem::replace(&mut self.pieces[number].until, last);
            let piece = Arc::new(second);
            self.pieces.insert(number + 1, Place { until, piece });
        }
        None
    }

    /// Appends a key that is greater than all existing keys.
    fn push(&mut self, key: K, value: V) {
        self.len += 1;
        let last = self.pieces.len().wrapping_sub(1);
        match self.pieces.back() {
            Some(place) if place.piece.len() < PIECE_MAX => {
                self.pieces[last].until = key;
                let piece = self.piece_mut(last);
                let before = bytes_of(piece);
                piece.push((key, value));
                let after = bytes_of(piece);
                self.bytes = self.bytes + after - before;
            }
            _ => {
                let piece = vec![(key, value)];
                self.bytes += bytes_of(&piece);
                let (until, piece) = (key, Arc::new(piece));
                self.pieces.push_back(Place { until, piece });
            }
        }
    }

    pub fn remove(&mut self, key: K) -> Option<V> {
        let (number, at) = self.find(key)?;
        self.len -= 1;
        let piece = self.piece_mut(number);
        let before = bytes_of(piece);
        let (_, value) = piece.remove(at);
        if piece.is_empty() {
            self.bytes -= before;
            self.pieces.remove(number);
            return Some(value);
        }
        // Shrink a piece that is mostly empty.
        if piece.capacity() > 8 && piece.len() <= piece.capacity() / 4 {
            piece.shrink_to(piece.capacity() / 2);
        }
        let after = bytes_of(piece);
        self.bytes = self.bytes + after - before;
        Some(value)
    }

    pub fn iter(&self) -> impl Iterator<Item = (K, &V)> + '_ {
        let all = self.pieces.iter().flat_map(|place| place.piece.iter());
        all.map(|(key, value)| (*key, value))
    }

    /// Iterates in ascending order, starting at `key`.
    pub fn iter_from(&self, key: K) -> impl Iterator<Item = (K, &V)> + '_ {
        let pieces = self.pieces.range(self.piece_of(key)..self.pieces.len());
        let all = pieces.flat_map(|place| place.piece.iter());
        all.skip_while(move |it| it.0 < key)
            .map(|(key, value)| (*key, value))
    }

    /// Iterates in descending order, starting at `key`.
    pub fn iter_back_from(&self, key: K) -> impl Iterator<Item = (K, &V)> + '_ {
        let end = (self.piece_of(key) + 1).min(self.pieces.len());
        let pieces = self.pieces.range(0..end).rev();
        let all = pieces.flat_map(|place| place.piece.iter().rev());
        all.skip_while(move |it| it.0 > key)
            .map(|(key, value)| (*key, value))
    }

    /// `value` defragments the allocations that a value owns. Values in shared pieces are skipped.
    pub fn defrag<'m>(
        &mut self,
        mover: &mut Mover<'m>,
        mut value: impl FnMut(&mut Mover<'m>, &mut V),
    ) {
        self.pieces.defrag(mover, |mover, place| {
            if let Some(piece) = mover.arc(&mut place.piece) {
                mover.vec(piece);
                piece.iter_mut().for_each(|(_, it)| value(mover, it));
            }
        });
    }

    /// As [`PiecedMap::defrag`], for values that own many blocks: a step may end after any value.
    pub fn defrag_by_value<'m>(
        &mut self,
        mover: &mut Mover<'m>,
        mut value: impl FnMut(&mut Mover<'m>, &mut V),
    ) {
        self.defrag(mover, |_, _| {});
        mover.each(self.pieces.len() * PIECE_MAX, |mover, at| {
            let piece = Arc::get_mut(&mut self.pieces[at / PIECE_MAX].piece);
            if let Some((_, it)) = piece.and_then(|piece| piece.get_mut(at % PIECE_MAX)) {
                value(mover, it);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Rng, StreamId};
    use std::collections::BTreeMap;

    /// Against a map of the standard library.
    #[test]
    fn it_holds_what_a_sorted_map_holds() {
        let mut rng = Rng::new(7);
        let (mut map, mut model) = (PiecedMap::default(), BTreeMap::new());
        for step in 0..40_000u64 {
            let id = match rng.below(3) {
                0 => StreamId::new(step, 0),
                _ => StreamId::new(rng.below(4_000) as u64, 0),
            };
            match rng.below(5) {
                0..3 => assert_eq!(map.insert(id, step), model.insert(id, step)),
                _ => assert_eq!(map.remove(id), model.remove(&id)),
            }
            assert_eq!(map.len(), model.len());
            if step % 1_000 == 0 {
                let from = StreamId::new(rng.below(5_000) as u64, 0);
                let wanted: Vec<_> = model
                    .range(from..)
                    .map(|(id, value)| (*id, *value))
                    .collect();
                let found: Vec<_> = map
                    .iter_from(from)
                    .map(|(id, value)| (id, *value))
                    .collect();
                assert_eq!(found, wanted);
                let wanted: Vec<_> = model.range(..=from).rev().map(|(id, _)| *id).collect();
                let found: Vec<_> = map.iter_back_from(from).map(|(id, _)| id).collect();
                assert_eq!(found, wanted);
                let counted: usize = map.pieces.iter().map(|place| bytes_of(&place.piece)).sum();
                assert_eq!(map.bytes, counted);
            }
        }
        let copy = map.clone();
        for id in model.keys() {
            map.remove(*id);
        }
        assert!(map.is_empty() && map.bytes == 0 && map.first().is_none());
        assert_eq!(copy.iter().count(), model.len());
    }
}
