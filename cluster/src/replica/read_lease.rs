//! Read leases, which let followers answer linearizable reads (docs/design/reads.md, "Local reads").
//!
//! The leader commits no entry that a lease holder lacks, and no other leader is elected while a
//! lease lasts (invariant 13). A holder's log therefore has every write that anyone can have seen.
//! Which keys its unapplied entries change is for the driver to find out.
//!
//! A lease of a follower that is tied to its leader (`fortify.rs`) becomes *standing*: the pongs
//! between their workers renew it.
//!
//! `holder` is the follower's side, and `grants` the leader's. This file has their messages, and
//! those about ties.

mod grants;
mod holder;

pub(super) use grants::Grants;
pub(super) use holder::Holder;
pub use holder::ReadLease;

use super::{Message, MessageType, Replica};
use crate::types::{Index, Monotonic, ReplicaId};

/// `raft` has no lease messages, so they reuse this type, which `raft` never sends to a peer.
pub(super) const READ_LEASE: MessageType = MessageType::MsgCheckQuorum;

/// A message about a read lease or a tie. `asked` identifies a request by the time at which the follower sent it.
/// `token` is the token of the follower's worker in a support.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseMessage {
    /// A follower wants a lease, or a longer one.
    Request { asked: Monotonic },
    /// For `length_us` from now, the leader commits no entry after `base` that the follower lacks.
    /// `clock_ms` is the group's time; the driver fills it in with [`LeaseMessage::stamp`].
    Grant {
        asked: Monotonic,
        base: Index,
        length_us: u64,
        clock_ms: u64,
    },
    /// The leader wants the lease back.
    Revoke { asked: Monotonic },
    /// The follower uses no grant for this request or an earlier one.
    Release { asked: Monotonic },
    /// The holder's log is committed up to here. Unlike an empty append, it is not answered.
    Commit(Index),
    /// The leader asks a follower to tie itself to a support.
    Offer { token: u64 },
    /// The follower has done so.
    Accept { token: u64 },
    /// Follows a grant, which is renewed with the support from now on. `clock_ms` and `steady_ms` are
    /// the group's time and the leader's steady clock at one moment; the driver fills them in.
    Standing {
        asked: Monotonic,
        token: u64,
        clock_ms: u64,
        steady_ms: u64,
    },
}

impl LeaseMessage {
    /// `None` for any other message.
    #[inline]
    #[must_use]
    pub fn of(message: &Message) -> Option<Self> {
        let (asked, token) = (Monotonic(message.commit_term), message.index);
        match (message.msg_type == READ_LEASE).then_some(message.reject_hint)? {
            0 => Some(Self::Commit(Index(message.commit))),
            1 => Some(Self::Request { asked }),
            2 => Some(Self::Grant {
                asked,
                base: Index(message.index),
                length_us: message.log_term,
                clock_ms: message.request_snapshot,
            }),
            3 => Some(Self::Revoke { asked }),
            4 => Some(Self::Release { asked }),
            5 => Some(Self::Offer { token }),
            6 => Some(Self::Accept { token }),
            7 => Some(Self::Standing {
                asked,
                token,
                clock_ms: message.request_snapshot,
                steady_ms: message.log_term,
            }),
            _ => None,
        }
    }

    /// Puts the group's time and the steady clock into an outgoing message, if that is a grant.
    #[inline]
    pub fn stamp(message: &mut Message, steady_ms: u64, clock_ms: impl FnOnce() -> u64) {
        match Self::of(message) {
            Some(Self::Grant { .. }) => message.request_snapshot = clock_ms(),
            Some(Self::Standing { .. }) => {
                (message.request_snapshot, message.log_term) = (clock_ms(), steady_ms);
            }
            _ => {}
        }
    }

    fn to_message(self) -> Message {
        let mut message = Message {
            msg_type: READ_LEASE,
            ..Message::default()
        };
        (message.reject_hint, message.commit_term) = match self {
            Self::Commit(index) => {
                message.commit = index.get();
                (0, 0)
            }
            Self::Request { asked } => (1, asked.get()),
            Self::Grant {
                asked,
                base,
                length_us,
                clock_ms,
            } => {
                (message.index, message.log_term) = (base.get(), length_us);
                message.request_snapshot = clock_ms;
                (2, asked.get())
            }
            Self::Revoke { asked } => (3, asked.get()),
            Self::Release { asked } => (4, asked.get()),
            Self::Offer { token } => {
                message.index = token;
                (5, 0)
            }
            Self::Accept { token } => {
                message.index = token;
                (6, 0)
            }
            Self::Standing {
                asked,
                token,
                clock_ms,
                steady_ms,
            } => {
                (message.index, message.log_term) = (token, steady_ms);
                message.request_snapshot = clock_ms;
                (7, asked.get())
            }
        };
        message
    }
}

impl Replica {
    /// Handles a validated message of the current term.
    pub(super) fn step_read_lease(&mut self, from: ReplicaId, message: LeaseMessage) {
        match message {
            LeaseMessage::Request { asked } => self.on_lease_request(from, asked),
            LeaseMessage::Release { asked } => self.on_lease_release(from, asked),
            LeaseMessage::Accept { token } => self.on_tie_accepted(from, token),
            _ if self.leader() != Some(from) => {}
            LeaseMessage::Standing {
                asked,
                token,
                clock_ms,
                steady_ms,
            } => self.on_standing_lease(from, asked, token, clock_ms.wrapping_sub(steady_ms)),
            LeaseMessage::Grant {
                asked,
                base,
                length_us,
                clock_ms,
            } => self.on_lease_grant(asked, base, length_us, clock_ms),
            LeaseMessage::Revoke { asked } => {
                self.holder.give_up();
                self.send_lease_message(from, LeaseMessage::Release { asked });
            }
            LeaseMessage::Commit(index) if index <= self.last_index() => {
                self.raw.raft.raft_log.commit_to(index.get());
            }
            LeaseMessage::Commit(_) | LeaseMessage::Offer { .. } => {}
        }
    }

    /// Queues a message for the next `ready`. `raft` must not be given one during a write.
    pub(super) fn send_lease_message(&mut self, to: ReplicaId, message: LeaseMessage) {
        self.lease_messages.push(Message {
            from: self.id().get(),
            to: to.get(),
            term: self.raw.raft.term,
            ..message.to_message()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_their_encoding() {
        let asked = Monotonic(77);
        let grant = |clock_ms| LeaseMessage::Grant {
            asked,
            base: Index(5),
            length_us: 400_000,
            clock_ms,
        };
        let standing = |clock_ms, steady_ms| LeaseMessage::Standing {
            asked,
            token: 8,
            clock_ms,
            steady_ms,
        };
        for message in [
            LeaseMessage::Request { asked },
            grant(9),
            LeaseMessage::Revoke { asked },
            LeaseMessage::Release { asked },
            LeaseMessage::Commit(Index(3)),
            LeaseMessage::Offer { token: 8 },
            LeaseMessage::Accept { token: 8 },
            standing(1, 2),
        ] {
            let mut encoded = message.to_message();
            assert_eq!(LeaseMessage::of(&encoded), Some(message));
            LeaseMessage::stamp(&mut encoded, 4, || 10);
            let stamped = match message {
                LeaseMessage::Grant { .. } => grant(10),
                LeaseMessage::Standing { .. } => standing(10, 4),
                _ => message,
            };
            assert_eq!(LeaseMessage::of(&encoded), Some(stamped));
        }
        assert_eq!(LeaseMessage::of(&Message::default()), None);
    }
}
