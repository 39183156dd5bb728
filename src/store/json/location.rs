//! The location of one value in a document, as the steps from the root to it.

use smallvec::SmallVec;

use super::{Edit, Json};

/// Keys are escaped, so they contain neither of these bytes.
const KEY_END: u8 = 0;
const INDEX_START: u8 = 1;

/// From a container to one of its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// Escaped as by [`escape`](super::escape).
    Key(&'a [u8]),
    Index(usize),
}

/// Locations sort after their ancestors, and those in an array by index. Changes that are applied in
/// descending order therefore do not move each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location(SmallVec<[u8; 32]>);

impl Location {
    pub fn push(&mut self, step: Step<'_>) {
        match step {
            Step::Key(key) => {
                self.0.extend_from_slice(key);
                self.0.push(KEY_END);
            }
            Step::Index(index) => {
                self.0.push(INDEX_START);
                self.0.extend_from_slice(&(index as u32).to_be_bytes());
            }
        }
    }

    #[must_use]
    pub fn child(&self, step: Step<'_>) -> Self {
        let mut child = self.clone();
        child.push(step);
        child
    }

    /// Its size, which is also a mark for [`Location::truncate`].
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    pub fn truncate(&mut self, mark: usize) {
        self.0.truncate(mark);
    }

    /// How many containers enclose the value.
    pub fn depth(&self) -> usize {
        self.steps().count()
    }

    /// Whether it is `other` or a descendant of it.
    pub fn is_within(&self, other: &Self) -> bool {
        self.0.starts_with(&other.0)
    }

    /// The location of the value's container; `None` for the root.
    pub fn parent(&self) -> Option<Self> {
        let mut parent = Self::default();
        let steps = self.steps().take(self.depth().checked_sub(1)?);
        steps.for_each(|step| parent.push(step));
        Some(parent)
    }

    /// The steps from the root to the value.
    pub fn steps(&self) -> impl Iterator<Item = Step<'_>> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            if let [INDEX_START, a, b, c, d, after @ ..] = rest {
                rest = after;
                return Some(Step::Index(u32::from_be_bytes([*a, *b, *c, *d]) as usize));
            }
            let (key, after) = rest.split_at(rest.iter().position(|byte| *byte == KEY_END)?);
            rest = &after[1..];
            Some(Step::Key(key))
        })
    }
}

impl<'a> Step<'a> {
    /// The edit that sets this member, or removes it.
    pub(super) fn edit(self, value: Option<&'a Json>) -> Edit<'a> {
        match self {
            Step::Key(key) => Edit::Member(key, value),
            Step::Index(index) => {
                Edit::Elements(index..index + 1, value.map_or(&[], std::slice::from_ref))
            }
        }
    }
}
