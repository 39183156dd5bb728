//! Models of whole groups and clusters, for this crate and `ringfort-controller`. They are one binary, which builds faster than several.

mod balance;
mod bootstrap;
mod controller;
mod groups;
mod placement;
mod scenarios;
mod script;
