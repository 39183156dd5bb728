//! Bloom filters: the BF.* commands of Redis 8.

mod add;
mod chunks;
mod read;
mod table;
#[cfg(test)]
mod tests;

use crate::CommandError;
pub use table::COMMANDS;

fn not_found() -> CommandError {
    CommandError::new("ERR not found")
}
