//! The limits on the size of a result.

/// The limit for the offset plus the count of LIMIT, and for the count of KNN.
pub const RESULTS_MAX: usize = 1_000_000;

pub const COLUMNS_MAX: usize = 4096;
