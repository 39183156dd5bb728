//! The state that a node persists during bootstrap, and the rules for changing it. These rules alone prevent two
//! clusters from forming; everything else only affects how soon one forms.
//!
//! An initiator forms a cluster only with pledges from a majority of the listed nodes. Any two such majorities share a
//! node, which is pledged to one initiator at a time. A pledge ends in only three ways. The initiator declares the
//! attempt over, which it persists first, and it never forms a cluster from that attempt. Or it starts a later attempt,
//! which implies the same. Or the node becomes a member of a cluster, and never pledges again.

use super::message::{About, BootstrapVote};
use bincode::{Decode, Encode};
use ringfort_cluster::codec::{self, CodecError};
use ringfort_cluster::topology::ClusterId;
use ringfort_cluster::NodeId;

/// A node's persisted bootstrap state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Stored {
    /// The cluster that it belongs to, either as stored here or from a topology found on disk.
    pub cluster_id: Option<ClusterId>,
    pub pledge: Option<BootstrapVote>,
    /// The address of the initiator that it is pledged to. No other node may know where that cluster is.
    pub initiator_at: Option<String>,
    /// Its own attempts up to this number have ended without forming a cluster.
    pub gave_up: u64,
}

impl Stored {
    /// Encodes the state for a file.
    ///
    /// # Errors
    /// Never: it is a few numbers and an address.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        codec::encode(self)
    }

    /// Decodes the output of [`Stored::encode`].
    ///
    /// # Errors
    /// If the input has another version or is corrupt.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(bytes)
    }

    /// The number of the node's own current attempt, if any.
    pub(super) fn initiates(&self, me: NodeId) -> Option<u64> {
        let own = self.pledge.filter(|pledge| pledge.to == me);
        own.map(|pledge| pledge.attempt)
    }

    /// Starts an attempt with this node as the initiator.
    pub(super) fn initiate(&self, me: NodeId) -> Self {
        let attempt = self.gave_up.saturating_add(1);
        Self {
            pledge: Some(BootstrapVote { to: me, attempt }),
            initiator_at: None,
            ..self.clone()
        }
    }

    /// Ends its own attempt, if it has one.
    pub(super) fn give_up(&self, me: NodeId) -> Self {
        match self.initiates(me) {
            Some(attempt) => Self {
                pledge: None,
                gave_up: attempt,
                ..self.clone()
            },
            None => self.clone(),
        }
    }

    /// The state after receiving the status of another node that has no cluster.
    pub(super) fn after(&self, me: NodeId, other: &About) -> Self {
        let mut next = self.clone();
        let (id, attempt) = (other.node.id, other.initiates());
        let over = |pledge: &mut BootstrapVote| pledge.to == id && other.gave_up >= pledge.attempt;
        if next.pledge.take_if(over).is_some() {
            next.initiator_at = None;
        }
        // Of two initiators, the one with the higher id gives up.
        if next.initiates(me).is_some() && attempt.is_some() && id < me {
            next = next.give_up(me);
        }
        let may_pledge = |attempt: &u64| match next.pledge {
            None => true,
            Some(pledge) => pledge.to == id && pledge.attempt < *attempt,
        };
        let attempt = attempt.filter(|attempt| *attempt > other.gave_up);
        if let Some(attempt) = attempt.filter(may_pledge) {
            next.pledge = Some(BootstrapVote { to: id, attempt });
            next.initiator_at = Some(other.node.peer_address());
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::node;

    const ME: NodeId = NodeId(5);

    fn pledged(to: u128, attempt: u64) -> Stored {
        Stored {
            pledge: Some(BootstrapVote {
                to: NodeId(to),
                attempt,
            }),
            initiator_at: (NodeId(to) != ME).then(|| node(to).peer_address()),
            ..Stored::default()
        }
    }

    fn about(id: u128, pledge: Option<(u128, u64)>, gave_up: u64) -> About {
        About {
            node: node(id),
            incarnation: 1,
            expects: Some(3),
            cluster_id: None,
            pledge: pledge.map(|(to, attempt)| BootstrapVote {
                to: NodeId(to),
                attempt,
            }),
            gave_up,
        }
    }

    #[test]
    fn a_pledge_is_given_to_an_initiator_and_to_nobody_else() {
        let free = Stored::default();
        assert_eq!(free.after(ME, &about(3, Some((3, 1)), 0)), pledged(3, 1));
        assert_eq!(free.after(ME, &about(9, Some((9, 1)), 0)), pledged(9, 1));
        assert_eq!(free.after(ME, &about(3, Some((2, 1)), 0)), free);
        assert_eq!(free.after(ME, &about(3, None, 0)), free);
    }

    #[test]
    fn a_pledge_holds_until_its_initiator_says_that_the_attempt_is_over() {
        let bound = pledged(3, 2);
        for other in [
            about(1, Some((1, 1)), 0),
            about(2, None, 9),
            about(3, Some((3, 2)), 1),
            about(3, Some((3, 1)), 0),
        ] {
            assert_eq!(bound.after(ME, &other), bound, "{other:?}");
        }
        assert_eq!(bound.after(ME, &about(3, None, 2)), Stored::default());
        assert_eq!(bound.after(ME, &about(3, Some((3, 4)), 3)), pledged(3, 4));
        assert_eq!(
            bound.after(ME, &about(3, Some((1, 7)), 2)),
            Stored::default()
        );
    }

    #[test]
    fn an_old_word_frees_no_pledge_to_a_later_attempt() {
        let bound = pledged(3, 2);
        assert_eq!(bound.after(ME, &about(3, None, 1)), bound);
    }

    #[test]
    fn an_initiator_gives_way_to_a_lower_one_alone() {
        let mine = Stored::default().initiate(ME);
        assert_eq!(mine, pledged(5, 1));
        assert_eq!(mine.after(ME, &about(7, Some((7, 1)), 0)), mine);
        assert_eq!(mine.after(ME, &about(3, Some((2, 1)), 0)), mine);
        let given_way = Stored {
            gave_up: 1,
            ..pledged(3, 1)
        };
        assert_eq!(mine.after(ME, &about(3, Some((3, 1)), 0)), given_way);
        let again = given_way.after(ME, &about(3, None, 1)).initiate(ME);
        assert_eq!(
            again.initiates(ME),
            Some(2),
            "an attempt is never made twice"
        );
    }

    #[test]
    fn what_is_stored_comes_back() {
        let stored = Stored {
            cluster_id: Some(ClusterId(4)),
            gave_up: 3,
            ..pledged(8, 2)
        };
        assert_eq!(Stored::decode(&stored.encode().unwrap()), Ok(stored));
        assert!(Stored::decode(b"").is_err());
    }
}
