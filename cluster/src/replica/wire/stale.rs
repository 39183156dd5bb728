//! Decides what a node does with a message that may be stale, because it is to or from a removed replica. Pure: the
//! decision relies only on increasing epochs, and on replica ids that increase and are never reused (invariant 7).

use super::Envelope;
use crate::replica::{Membership, Message};
use crate::types::ReplicaId;
use raft::eraftpb::MessageType;

/// The replica of the group on this node.
#[derive(Debug, Clone, Copy)]
pub struct Mine<'a> {
    pub id: ReplicaId,
    pub membership: &'a Membership,
}

/// What to do with a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageVerdict {
    /// Give it to the replica.
    Deliver,
    /// Drop it: it was meant for an earlier replica on this node.
    Drop,
    /// It is meant for a later replica on this node. The local replica has been removed, and must be destroyed and
    /// replaced by a tombstone.
    IAmStale,
    /// Reply that the given replica has been permanently removed.
    TellGone(ReplicaId),
    /// This node knows no such replica. The meta group knows whether there should be one.
    Unknown,
}

/// Decides what to do with a message. `tombstone` is the group's highest replica id that was destroyed on this node.
#[must_use]
pub fn judge(
    envelope: &Envelope,
    message: &Message,
    mine: Option<Mine<'_>>,
    tombstone: Option<ReplicaId>,
) -> MessageVerdict {
    let Some(mine) = mine else {
        return match tombstone {
            Some(tombstone) if envelope.to <= tombstone => MessageVerdict::TellGone(envelope.to),
            _ => MessageVerdict::Unknown,
        };
    };
    match envelope.to.cmp(&mine.id) {
        std::cmp::Ordering::Less => MessageVerdict::Drop,
        std::cmp::Ordering::Greater => MessageVerdict::IAmStale,
        std::cmp::Ordering::Equal if is_removed(envelope, message, mine.membership) => {
            MessageVerdict::TellGone(envelope.from)
        }
        std::cmp::Ordering::Equal => MessageVerdict::Deliver,
    }
}

/// Whether the sender has been removed from the group. This can be decided only for candidates: they were voters at
/// their epoch, so a later membership without them proves their removal. A new learner, which this replica may not know
/// yet, never campaigns.
fn is_removed(envelope: &Envelope, message: &Message, membership: &Membership) -> bool {
    let candidate = matches!(
        message.msg_type,
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
    );
    candidate && envelope.epoch < membership.epoch && !membership.contains(envelope.from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Epoch, GroupId};

    fn envelope(from: u64, to: u64, epoch: u64) -> Envelope {
        Envelope {
            group: GroupId(3),
            epoch: Epoch(epoch),
            from: ReplicaId(from),
            to: ReplicaId(to),
        }
    }

    fn message(msg_type: MessageType) -> Message {
        Message {
            msg_type,
            ..Default::default()
        }
    }

    fn judged(envelope: Envelope, msg_type: MessageType) -> MessageVerdict {
        let membership = Membership {
            epoch: Epoch(9),
            ..Membership::of_voters([1, 5, 6].map(ReplicaId))
        };
        let mine = Mine {
            id: ReplicaId(5),
            membership: &membership,
        };
        judge(
            &envelope,
            &message(msg_type),
            Some(mine),
            Some(ReplicaId(4)),
        )
    }

    #[test]
    fn a_message_to_an_earlier_replica_of_this_node_is_dropped() {
        let verdict = judged(envelope(1, 4, 9), MessageType::MsgAppend);
        assert_eq!(verdict, MessageVerdict::Drop);
    }

    #[test]
    fn a_message_to_a_later_replica_of_this_node_says_that_this_one_is_stale() {
        let verdict = judged(envelope(1, 7, 12), MessageType::MsgHeartbeat);
        assert_eq!(verdict, MessageVerdict::IAmStale);
    }

    #[test]
    fn a_candidate_that_was_removed_is_told_so() {
        let verdict = judged(envelope(2, 5, 8), MessageType::MsgRequestPreVote);
        assert_eq!(verdict, MessageVerdict::TellGone(ReplicaId(2)));
    }

    #[test]
    fn a_candidate_that_is_a_member_is_heard_whatever_its_epoch() {
        let verdict = judged(envelope(6, 5, 2), MessageType::MsgRequestVote);
        assert_eq!(verdict, MessageVerdict::Deliver);
    }

    #[test]
    fn a_candidate_of_a_later_epoch_is_heard_though_it_is_not_known_yet() {
        let verdict = judged(envelope(8, 5, 10), MessageType::MsgRequestVote);
        assert_eq!(verdict, MessageVerdict::Deliver);
    }

    #[test]
    fn a_newcomer_that_knows_no_epoch_is_heard() {
        let verdict = judged(envelope(8, 5, 0), MessageType::MsgAppendResponse);
        assert_eq!(verdict, MessageVerdict::Deliver);
    }

    #[test]
    fn a_group_that_is_not_here_is_answered_with_its_tombstone_or_is_unknown() {
        let message = message(MessageType::MsgAppend);
        let judged = |to, tombstone: Option<u64>| {
            judge(
                &envelope(1, to, 9),
                &message,
                None,
                tombstone.map(ReplicaId),
            )
        };
        assert_eq!(judged(4, Some(4)), MessageVerdict::TellGone(ReplicaId(4)));
        assert_eq!(judged(3, Some(4)), MessageVerdict::TellGone(ReplicaId(3)));
        assert_eq!(judged(5, Some(4)), MessageVerdict::Unknown);
        assert_eq!(judged(5, None), MessageVerdict::Unknown);
    }
}
