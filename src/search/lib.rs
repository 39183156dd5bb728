//! Secondary indexes over hashes and JSON documents, and the queries of the FT.* commands (docs/search.md).
//!
//! An [`Index`] covers the documents of one worker. A [`Query`] runs on a [`View`] of each, and [`Query::finish`] merges
//! the parts into the reply. Knows nothing of threads, groups or nodes.

#![forbid(unsafe_code)]

mod aggregate;
mod arguments;
mod budget;
mod catalog;
mod cell;
mod clause;
mod cursors;
mod definition;
mod document;
mod expression;
pub mod format;
mod highlight;
mod hybrid;
mod index;
mod info;
mod language;
pub(crate) mod limits;
mod matching;
mod memory;
mod part;
mod proximity;
mod query;
mod reply;
mod rows;
mod scoring;
mod syntax;
#[cfg(test)]
mod tests;
mod text;

pub use crate::limits::RESULTS_MAX;
pub use budget::{Budget, TIMED_OUT};
pub use catalog::{
    change_catalog, stored_definitions, unknown_index, Catalog, DatabaseIndexes, StoredDefinition,
    StoredItems, UnreadableIndex, NO_INDEX_TO_DROP,
};
pub use cursors::{
    CursorAnswer, CursorCall, CursorId, CursorOwner, CursorPage, CursorRequest, Cursors, Members,
};
pub use definition::Definition;
pub use index::{Clock, Index, Summary, View};
pub use info::Info;
pub use memory::{Account, SearchMemory, CROWDED, TOO_LARGE};
pub use part::{KeyFilter, Part, Pass};
pub use query::Query;
pub use reply::Table;
pub use scoring::Statistics;

use ringfort_commands::CommandError;

pub type Result<T> = std::result::Result<T, CommandError>;

/// A document's number in its [`Index`]. Numbers are reused.
type DocId = u32;
