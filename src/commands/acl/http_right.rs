//! A user's HTTP permissions. They correspond to no commands, so each is an ACL category of its own that contains none.

use crate::framework::spec::Acl;

/// Permission to use one part of the HTTP API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpRight {
    /// View the cluster's state.
    Status,
    /// Operate the cluster: drain and remove nodes, move leaders.
    Operate,
    /// Read the keys that the user's patterns allow.
    Browse,
}

impl HttpRight {
    pub const ALL: [HttpRight; 3] = [HttpRight::Status, HttpRight::Operate, HttpRight::Browse];

    /// Its name in rules, after `+@` or `-@`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Operate => "operate",
            Self::Browse => "browse",
        }
    }

    /// The categories that include it, by analogy with the corresponding command: INFO, SHUTDOWN or GET.
    pub fn categories(self) -> Acl {
        match self {
            Self::Status => Acl::STATUS.and(Acl::DANGEROUS),
            Self::Operate => Acl::OPERATE.and(Acl::ADMIN).and(Acl::DANGEROUS),
            Self::Browse => Acl::BROWSE.and(Acl::READ),
        }
    }

    /// Its bit in a set of HTTP permissions.
    pub(super) fn bit(self) -> u8 {
        1 << self as u8
    }

    /// All bits.
    pub(super) const BITS: u8 = (1 << Self::ALL.len()) - 1;
}
