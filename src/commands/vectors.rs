//! Vector sets: elements that are found by how near their vectors are to another one. The handlers are beside, by what they do.

mod add;
mod filter;
mod given;
mod range;
mod read;
mod similar;
mod table;
#[cfg(test)]
mod tests;

pub use table::COMMANDS;
