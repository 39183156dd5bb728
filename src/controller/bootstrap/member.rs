//! How a cluster member responds to nodes that join or rejoin. The meta group decides which nodes are admitted.

use super::founding::INITIAL_EPOCH;
use super::message::{shortened, About, BootstrapMessage, JoinAnswer};
use ringfort_cluster::meta::{MetaCommand, MetaError, MetaReply};
use ringfort_cluster::topology::{Node, Topology};
use ringfort_cluster::NodeId;

/// The state from which a member responds.
#[derive(Debug, Clone, Copy)]
pub struct MemberView<'a> {
    /// The newest topology that it knows, of a formed cluster.
    pub topology: &'a Topology,
    /// The topology from which it started, if it was pledged. This is later than the initial one if its pledge came too
    /// late.
    pub founding: Option<&'a Topology>,
    /// The node that leads the meta group, if it knows one.
    pub leader: Option<NodeId>,
    /// Whether that is this node, and it may propose.
    pub leads: bool,
}

/// What to do about a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberAnswer {
    /// Send this.
    Now(BootstrapMessage),
    /// Propose this, and send [`join_answer`] once the outcome is known.
    Propose(MetaCommand),
}

/// The outcome of the command in a [`MemberAnswer::Propose`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposalOutcome {
    /// It was applied.
    Accepted,
    /// The topology refused it for this reason, and is unchanged.
    Refused(String),
    /// It was not applied, or the outcome is unknown. Proposing it again is harmless.
    Unknown,
}

impl From<Result<MetaReply, MetaError>> for ProposalOutcome {
    /// Converts the result of applying the command.
    fn from(reply: Result<MetaReply, MetaError>) -> Self {
        match reply {
            Ok(_) => Self::Accepted,
            Err(error) => Self::Refused(error.to_string()),
        }
    }
}

/// Handles a request. `about` is this node's status. Returns `None` if the message is not a request.
#[must_use]
pub fn answer(
    request: &BootstrapMessage,
    about: &About,
    standing: MemberView<'_>,
) -> Option<MemberAnswer> {
    match request {
        BootstrapMessage::Hello { .. } => Some(MemberAnswer::Now(BootstrapMessage::HelloAnswer {
            about: about.clone(),
            others: Vec::new(),
            leader: address_of(standing),
        })),
        BootstrapMessage::Join { about: requester } => {
            Some(join(requester, about.node.id, standing))
        }
        BootstrapMessage::HelloAnswer { .. } | BootstrapMessage::JoinAnswer(_) => None,
    }
}

fn address_of(standing: MemberView<'_>) -> Option<String> {
    let leader = standing.topology.nodes.get(&standing.leader?)?;
    Some(leader.peer_address())
}

fn join(requester: &About, me: NodeId, standing: MemberView<'_>) -> MemberAnswer {
    let topology = standing.topology;
    let now = |answer| MemberAnswer::Now(BootstrapMessage::JoinAnswer(answer));
    if let Some(theirs) = requester.cluster_id.filter(|&id| id != topology.cluster_id) {
        let ours = topology.cluster_id;
        let error = MetaError::OtherCluster { theirs, ours };
        return now(refusal(&error.to_string(), topology));
    }
    // Removal is permanent, so any member can report it.
    if let Some(epoch) = topology.removed.get(&requester.node.id) {
        let error = MetaError::Removed(requester.node.id, *epoch);
        return now(refusal(&error.to_string(), topology));
    }
    // This needs no leader, because there may be none until this founder has started its replicas.
    let is_founder = |founding: &&Topology| {
        founding.epoch == INITIAL_EPOCH
            && founding.nodes.contains_key(&requester.node.id)
            && requester.node.semantics >= topology.semantics
    };
    let founding = standing.founding.filter(|_| requester.may_be_cofounder());
    if let Some(founding) = founding.filter(is_founder) {
        return now(welcome(founding));
    }
    if !standing.leads {
        return now(match address_of(standing) {
            Some(address) if standing.leader != Some(me) => JoinAnswer::Redirect { address },
            _ => JoinAnswer::TryAgain,
        });
    }
    let node = requester.node.clone();
    match topology.nodes.get(&node.id) {
        Some(known) if is_described_by(known, &node) => now(welcome(topology)),
        Some(_) => MemberAnswer::Propose(MetaCommand::Update { node }),
        None => MemberAnswer::Propose(MetaCommand::Join {
            cluster_id: requester.cluster_id,
            node,
        }),
    }
}

/// Whether the topology's record of a node matches the node's own description.
pub(crate) fn is_described_by(known: &Node, described: &Node) -> bool {
    let described = Node {
        draining: known.draining,
        suspect: false,
        ..described.clone()
    };
    *known == described
}

/// The response to a join request, given the outcome of the resulting command.
#[must_use]
pub fn join_answer(outcome: &ProposalOutcome, topology: &Topology) -> BootstrapMessage {
    BootstrapMessage::JoinAnswer(match outcome {
        ProposalOutcome::Accepted => welcome(topology),
        ProposalOutcome::Refused(reason) => refusal(reason, topology),
        ProposalOutcome::Unknown => JoinAnswer::TryAgain,
    })
}

fn welcome(topology: &Topology) -> JoinAnswer {
    match topology.encode() {
        Ok(topology) => JoinAnswer::Welcome { topology },
        Err(_) => JoinAnswer::TryAgain,
    }
}

fn refusal(reason: &str, topology: &Topology) -> JoinAnswer {
    JoinAnswer::Refused {
        cluster_id: topology.cluster_id,
        reason: shortened(reason),
    }
}
