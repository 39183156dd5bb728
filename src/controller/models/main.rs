//! Models of whole clusters under the controller. They are one binary, which builds faster than several.

#![allow(clippy::print_stdout, clippy::print_stderr)]

mod balance;
mod bootstrap;
mod controller;
mod placement;
#[path = "../../../cluster/tests/script.rs"]
mod script;
