//! Keeps a worker within its share of the [memory budgets](crate::state::budgets).

pub(crate) mod enforce;
mod log_shares;
#[cfg(test)]
mod tests;

use crate::state::budgets::MemoryBudgets;
pub(crate) use log_shares::LogShares;
