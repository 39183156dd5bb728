//! A search index, as the dashboard lists it.

use serde::Serialize;
use utoipa::ToSchema;

/// The figures are those of the replicas on the node that answers. FT.INFO has those of the cluster.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct IndexView {
    pub name: String,
    pub database: u16,
    /// `HASH` or `JSON`.
    pub key_type: String,
    /// Binary data and control characters are escaped, as in `\xff`.
    pub prefixes: Vec<String>,
    /// Each as its name and type, such as `title TEXT`.
    pub fields: Vec<String>,
    pub documents: u64,
    /// Documents that are left out, because a value does not suit its field.
    pub failures: u64,
    pub memory_bytes: u64,
    /// From 0 to 1. Below 1, the index is being built.
    pub progress: f64,
}
