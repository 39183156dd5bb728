//! JSON documents. Knows nothing of paths or commands.
//!
//! A scalar, or a container of at most [`TEXT_BYTES_MAX`], is stored as canonical text ([`text`]). A larger container
//! is a B-tree of runs of such text ([`rope`]), and a large object also has a hash index ([`index`]). So a document
//! takes little more memory than its text, and a change rewrites only one run and the path to it. Clones share all
//! parts.
//!
//! The layout depends on a document's history, so nothing that a command returns may depend on it.

mod floats;
mod index;
mod large;
mod location;
mod parse;
mod rope;
#[cfg(test)]
mod tests;
mod text;
mod view;

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use crate::memory::allocation_bytes;
use crate::sharing::{own, ARC_BYTES};
use crate::Mover;
pub use floats::FloatType;
use large::Large;
pub use location::{Location, Step};
pub use parse::{ParseError, Parsed};
pub use text::{escape, unescape};
pub use view::{JsonRef, Kind, Members, Number};

/// The maximum nesting depth of containers, as in Redis.
pub const DEPTH_MAX: usize = 128;
/// The maximum size of a document's canonical text, chosen so that its DUMP fits in one argument of RESTORE.
pub const BYTES_MAX: usize = 256 << 20;

/// A container with more text is a [`Large`].
const TEXT_BYTES_MAX: usize = 1024;
/// Defragmentation visits this much of a document at a time.
const DEFRAG_WINDOW_BYTES: usize = 2048;

/// A JSON value. A clone takes constant time.
#[derive(Clone, Debug)]
pub struct Json(Node);

#[derive(Clone, Debug)]
enum Node {
    Text(Arc<[u8]>),
    Large(Arc<Large>),
}

/// A change at a [`Location`].
#[derive(Clone, Debug)]
pub enum Change {
    /// Replaces the value. If the last step is a key that its object lacks, appends that member.
    Set(Json),
    /// Removes the value from its container.
    Remove,
    /// Replaces a range of the array's elements.
    Splice(Range<usize>, Arc<[Json]>),
}

/// A change to the members of one container.
enum Edit<'a> {
    /// Sets or removes a member of an object.
    Member(&'a [u8], Option<&'a Json>),
    Elements(Range<usize>, &'a [Json]),
}

impl Default for Json {
    fn default() -> Self {
        Self::from_text(b"null")
    }
}

impl Json {
    /// Parses and validates JSON text. A duplicate key keeps its first position and takes its last value.
    pub fn parse(text: &[u8]) -> Result<Parsed, ParseError> {
        parse::parse(text, None)
    }

    /// As [`Json::parse`], but frees the text before it builds the document.
    pub(crate) fn parse_and_free(text: Cow<[u8]>) -> Result<Parsed, ParseError> {
        parse::parse(text, None)
    }

    /// As [`Json::parse`], but every array of numbers becomes one of floats with this precision.
    pub fn parse_rounded(text: &[u8], floats: FloatType) -> Result<Parsed, ParseError> {
        parse::parse(text, Some(floats))
    }

    pub fn boolean(value: bool) -> Self {
        Self::from_text(if value { b"true" } else { b"false" })
    }

    /// An empty object for `Kind::Object`, otherwise an empty array.
    pub fn empty(kind: Kind) -> Self {
        Self::from_text(if kind == Kind::Object { b"{}" } else { b"[]" })
    }

    /// `None` for infinity and NaN, which JSON lacks.
    pub fn number(number: Number) -> Option<Self> {
        number.with_text(Self::from_text)
    }

    /// The concatenation of two strings; `None` if either is something else.
    pub fn concat(head: JsonRef<'_>, tail: JsonRef<'_>) -> Option<Self> {
        let text = [b"\"", head.escaped()?, tail.escaped()?, b"\""].concat();
        Some(Self::from_text(&text))
    }

    #[inline]
    pub fn root(&self) -> JsonRef<'_> {
        match &self.0 {
            Node::Text(text) => JsonRef::of_text(text),
            Node::Large(large) => JsonRef::of_large(large),
        }
    }

    /// Applies a change. The caller checks [`DEPTH_MAX`] and [`BYTES_MAX`].
    ///
    /// # Panics
    /// If the location or the range does not fit the document, or the root is to be removed.
    pub fn apply(&mut self, location: &Location, change: &Change) {
        let steps: smallvec::SmallVec<[Step; 8]> = location.steps().collect();
        let (steps, edit) = match (change, steps.split_last()) {
            (Change::Splice(range, new), _) => (&steps[..], Edit::Elements(range.clone(), new)),
            (Change::Set(value), None) => return *self = value.clone(),
            (Change::Remove, None) => panic!("the root has no container"),
            (Change::Set(value), Some((last, parents))) => (parents, last.edit(Some(value))),
            (Change::Remove, Some((last, parents))) => (parents, last.edit(None)),
        };
        self.edit(steps, &edit);
    }

    /// The number of members of the root; 1 for a scalar.
    pub fn len(&self) -> usize {
        self.root().member_count().unwrap_or(1)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Node::Text(text) => text_heap_bytes(text),
            Node::Large(large) => arc_heap_bytes::<Large>() + large.heap_bytes(),
        }
    }

    /// An estimate.
    pub fn allocations(&self) -> usize {
        match &self.0 {
            Node::Text(_) => 1,
            Node::Large(large) => 2 + large.heap_bytes() / TEXT_BYTES_MAX,
        }
    }

    /// The encoding that Redis reports for any module value.
    pub fn encoding(&self) -> &'static str {
        "raw"
    }

    pub(crate) fn defrag(&mut self, mover: &mut Mover<'_>) {
        let windows = self.heap_bytes().div_ceil(DEFRAG_WINDOW_BYTES);
        mover.each(windows, |mover, number| {
            let start = number * DEFRAG_WINDOW_BYTES;
            self.defrag_window(0, &(start..start + DEFRAG_WINDOW_BYTES), mover);
        });
    }

    /// Moves the blocks that start within `window`, if the document's blocks are laid end to end and
    /// this value's begin at `start`.
    fn defrag_window(&mut self, start: usize, window: &Range<usize>, mover: &mut Mover<'_>) {
        match &mut self.0 {
            Node::Text(text) if window.contains(&start) => mover.arc_slice(text),
            Node::Text(_) => {}
            Node::Large(large) => {
                if let Some(large) = enter(large, window.contains(&start), mover) {
                    large.defrag_window(start, window, mover);
                }
            }
        }
    }

    /// `text` must be canonical.
    fn from_text(text: &[u8]) -> Self {
        match text.len() > TEXT_BYTES_MAX && text::is_container(text) {
            true => Self::from_large(Large::build(text).0),
            false => Self(Node::Text(text.into())),
        }
    }

    fn from_large(large: Large) -> Self {
        Self(Node::Large(Arc::new(large)))
    }

    /// Edits the container that `steps` lead to.
    fn edit(&mut self, steps: &[Step<'_>], edit: &Edit<'_>) {
        let large = match &mut self.0 {
            Node::Text(text) => return *self = text::edit(text, steps, edit),
            Node::Large(large) => own(large),
        };
        match steps.split_first() {
            Some((step, rest)) => large.update(*step, |child| child.edit(rest, edit)),
            None => large.edit(edit),
        }
        // Half the limit, so that a container near it does not change its form at every write.
        if large.text_len() <= TEXT_BYTES_MAX / 2 {
            *self = Self::from_text(&self.root().to_text());
        }
    }
}

fn text_heap_bytes(text: &[u8]) -> usize {
    allocation_bytes(ARC_BYTES + text.len())
}

const fn arc_heap_bytes<T>() -> usize {
    allocation_bytes(ARC_BYTES + size_of::<T>())
}

/// The contents of `arc`, unless they are shared. Relocates the allocation first if `is_due`.
fn enter<'a, T>(arc: &'a mut Arc<T>, is_due: bool, mover: &mut Mover<'_>) -> Option<&'a mut T> {
    match is_due {
        true => mover.arc(arc),
        false => Arc::get_mut(arc),
    }
}
