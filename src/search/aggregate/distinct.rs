//! The distinct values of a group, in order. Most groups have few, and the first node of a tree would take 360 bytes.

use std::collections::BTreeSet;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::cell::Cell;

const LIST_LENGTH_MAX: usize = 16;

/// Both forms are encoded as a sorted sequence.
#[derive(Debug)]
pub enum Distinct {
    List(Vec<Cell>),
    Tree(BTreeSet<Cell>),
}

impl Distinct {
    pub const EMPTY: Self = Self::List(Vec::new());

    /// The memory that a value takes in it. A tree's nodes are about half full.
    pub fn bytes_of(value: &Cell) -> usize {
        value.bytes() + size_of::<Cell>()
    }

    pub fn contains(&self, value: &Cell) -> bool {
        match self {
            Self::List(list) => list.binary_search(value).is_ok(),
            Self::Tree(tree) => tree.contains(value),
        }
    }

    /// Returns whether it is new.
    pub fn insert(&mut self, value: Cell) -> bool {
        let list = match self {
            Self::List(list) => list,
            Self::Tree(tree) => return tree.insert(value),
        };
        let Err(at) = list.binary_search(&value) else {
            return false;
        };
        list.reserve_exact(1);
        list.insert(at, value);
        if list.len() > LIST_LENGTH_MAX {
            *self = Self::Tree(list.drain(..).collect());
        }
        true
    }

    pub fn count(&self) -> usize {
        match self {
            Self::List(list) => list.len(),
            Self::Tree(tree) => tree.len(),
        }
    }

    pub fn into_values(self) -> Vec<Cell> {
        match self {
            Self::List(list) => list,
            Self::Tree(tree) => tree.into_iter().collect(),
        }
    }
}

impl Encode for Distinct {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self {
            Self::List(list) => list.encode(encoder),
            Self::Tree(tree) => tree.encode(encoder),
        }
    }
}

impl<C> Decode<C> for Distinct {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let list = Vec::<Cell>::decode(decoder)?;
        Ok(match list.len() > LIST_LENGTH_MAX {
            true => Self::Tree(list.into_iter().collect()),
            false => Self::List(list),
        })
    }
}

bincode::impl_borrow_decode!(Distinct);

#[cfg(test)]
mod tests {
    use bincode::config::standard;

    use super::*;

    /// Release f681da01 sends and expects a `BTreeSet`.
    #[test]
    fn it_has_the_values_and_the_encoding_of_a_tree() {
        let (mut distinct, mut tree) = (Distinct::EMPTY, BTreeSet::new());
        for number in (0..100).map(|it| Cell::Number(f64::from(it * it % 61))) {
            assert_eq!(distinct.contains(&number), tree.contains(&number));
            assert_eq!(distinct.insert(number.clone()), tree.insert(number));
            let bytes = bincode::encode_to_vec(&tree, standard()).unwrap();
            assert_eq!(
                bincode::encode_to_vec(&distinct, standard()).unwrap(),
                bytes
            );
            distinct = bincode::decode_from_slice(&bytes, standard()).unwrap().0;
        }
        assert!(distinct.count() > LIST_LENGTH_MAX);
        assert_eq!(distinct.into_values(), Vec::from_iter(tree));
    }
}
