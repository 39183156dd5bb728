//! The engine of the deterministic simulator: seeded randomness, simulated time, a faulty network, and checkers for
//! client histories. Independent of replicas, disks and command code, which `tests/simulation` combines with it.
//!
//! Everything here is a function of its arguments. The same seed and the same calls give the same results.

pub mod history;
pub mod linear;
pub mod network;
pub mod register;
pub mod rng;
pub mod serial;
pub mod time;

pub use history::{History, Operation, OperationOutcome};
pub use linear::{check, HistoryVerdict, Model};
pub use network::{Network, NetworkSettings, Reachability, Shape};
pub use register::{Register, RegisterCommand, RegisterReply};
pub use rng::SimRng;
pub use serial::check_transactions;
pub use time::{Agenda, Clock, Micros};
