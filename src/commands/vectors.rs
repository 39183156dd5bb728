//! Vector sets: elements that are searched by the similarity of their vectors. The handlers are in the submodules.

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
