//! A parsed query string. Fields are positions in the index's definition.

use std::sync::Arc;

use crate::document::Point;
use crate::text::Pattern;

#[derive(Debug, PartialEq)]
pub enum Clause {
    All,
    Nothing,
    And(Vec<Clause>, Option<Proximity>),
    Or(Vec<Clause>),
    Not(Box<Clause>),
    /// Matches everything, and adds to the score where the inner clause matches.
    Optional(Box<Clause>),
    Weighted(Box<Clause>, f64),
    Text {
        fields: Arc<[usize]>,
        pattern: Pattern,
    },
    Tag {
        field: usize,
        pattern: Pattern,
    },
    /// Inclusive.
    Range {
        field: usize,
        min: f64,
        max: f64,
    },
    Radius {
        field: usize,
        center: Point,
        metres: f64,
    },
    Missing {
        field: usize,
    },
    VectorRange {
        target: VectorTarget,
        radius: f32,
        epsilon: Option<f64>,
    },
}

/// How close the terms of an intersection must be. A phrase has no slop, and is in order.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Proximity {
    /// The number of other terms between them.
    pub slop: usize,
    pub is_in_order: bool,
}

#[derive(Debug, PartialEq)]
pub struct VectorTarget {
    pub field: usize,
    pub vector: Vec<f32>,
    /// The position of the name under which results have the distance.
    pub distance: Option<usize>,
}

#[derive(Debug, PartialEq)]
pub struct Knn {
    pub target: VectorTarget,
    pub count: usize,
    pub ef: Option<usize>,
}

impl Clause {
    /// `None` if there is no part.
    pub fn all_of(parts: Vec<Clause>, proximity: Option<Proximity>) -> Option<Self> {
        let mut flat = Vec::new();
        for part in parts {
            match part {
                Self::And(inner, None) if proximity.is_none() => flat.extend(inner),
                part => flat.push(part),
            }
        }
        if flat.len() > 1 {
            Some(Self::And(flat, proximity))
        } else {
            flat.pop()
        }
    }

    /// `None` if there is no part.
    pub fn any_of(parts: Vec<Clause>) -> Option<Self> {
        let mut flat = Vec::new();
        for part in parts {
            match part {
                Self::Or(inner) => flat.extend(inner),
                part => flat.push(part),
            }
        }
        if flat.len() > 1 {
            Some(Self::Or(flat))
        } else {
            flat.pop()
        }
    }

    /// The clauses in it that can add to a score.
    pub fn scored_parts(&self) -> &[Clause] {
        match self {
            Self::And(parts, _) | Self::Or(parts) => parts,
            Self::Optional(inner) | Self::Weighted(inner, _) => std::slice::from_ref(inner),
            _ => &[],
        }
    }

    pub fn has_text(&self) -> bool {
        matches!(self, Self::Text { .. }) || self.scored_parts().iter().any(Self::has_text)
    }
}
