//! Commands on keys of any type, and those on whole databases.

mod database;
mod database_table;
pub(crate) mod expire;
pub(crate) mod expire_table;
mod keys;
mod keys_table;
mod migrate;
mod object;
mod object_table;
mod rename;
pub(crate) mod serialize;
mod sort;
#[cfg(test)]
mod tests;
mod walk;

pub use crate::state::orders::MigrateOrder;
pub use database_table::COMMANDS as DATABASES;
pub use expire_table::COMMANDS as DEADLINES;
pub use keys_table::COMMANDS as KEYS;
pub use migrate::COMMANDS as MIGRATE;
pub use object::{shared_encoding, shared_refcount};
pub use object_table::COMMANDS as OBJECT;
pub use sort::{refusal as sort_refusal, sort_as_read, sort_as_sent, COMMANDS as SORT};
pub use walk::{
    cursor_in_order, keys_in_order, names_between, names_from, names_in, randomkey_in_order,
    scan_in_order, write_names, write_page, CURSOR_BITS, CURSOR_END, STEP_KEYS_MIN,
};

use super::{Call, CommandError};
use ringfort_store::Databases;

pub(crate) const OUT_OF_RANGE: &str = "ERR DB index is out of range";

/// Argument `index` as the number of a database that exists.
fn database_number(databases: &Databases, call: &Call, index: usize) -> Result<u16, CommandError> {
    let number = call.int(index)?;
    if i32::try_from(number).is_err() {
        return Err(CommandError::new(format!(
            "ERR value is out of range, value must between {} and {}",
            i32::MIN,
            i32::MAX
        )));
    }
    let found = usize::try_from(number)
        .ok()
        .filter(|&number| number < databases.count());
    found
        .map(|number| number as u16)
        .ok_or(CommandError::new(OUT_OF_RANGE))
}
