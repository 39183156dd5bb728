//! Recovery of groups that have lost their quorum.

mod exclusions;
mod heal;
mod recover;
mod survivor;
mod suspects;
mod unrecorded;

pub(super) use unrecorded::Unrecorded;
