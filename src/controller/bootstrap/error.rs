//! The reasons why a node cannot join or form a cluster, worded for its operator.

use ringfort_cluster::topology::ClusterId;
use ringfort_cluster::NodeId;

/// A fatal error, which the operator must fix before the node can start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    #[error("the cluster rejected this node: {0}")]
    Refused(String),
    #[error("--join leads to two clusters, {0} and {1}; list nodes of one cluster only")]
    TwoClusters(ClusterId, ClusterId),
    #[error(
        "another process runs with the identity of this node, {0}: its --dir was copied. Start this node with an empty --dir"
    )]
    Twin(NodeId),
    #[error(
        "this node has already agreed to bootstrap a cluster with node {0}; start it with its previous --join, or with an empty --dir"
    )]
    Pledged(NodeId),
    #[error(
        "the node at {0} runs a release before 0.6.0, which cannot be in a cluster with this one. Stop all nodes before you start them \
         with this release, or upgrade them to 0.6.0 first"
    )]
    OldPeer(String),
    #[error("--join lists {0} addresses; the limit is {max}", max = super::JOIN_MAX)]
    TooManyAddresses(usize),
}
