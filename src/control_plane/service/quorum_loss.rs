//! Recovery of groups that have lost their quorum.

mod heal;
mod recover;
mod survivor;
mod suspects;
