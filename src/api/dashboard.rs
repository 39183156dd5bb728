//! The data of the dashboard, as a single response.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::packed::{shown, Packed};
use super::views::{ClusterView, ReplicaState, Role, ShardView};

/// The cluster, a summary of each shard, and recent client activity.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DashboardView {
    pub cluster: ClusterView,
    pub shards: Vec<ShardBrief>,
    pub activity: NodeActivity,
}

/// Summary of a shard. Nodes are identified by their index in the cluster's node list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ShardBrief {
    /// First and last slot.
    pub slots: (u16, u16),
    /// Its Raft group, whose shards have the same leader and `applied`.
    pub group: u32,
    /// Null if the shard has no known leader.
    pub leader: Option<u16>,
    /// The nodes that have a replica, including the leader.
    pub copies: Vec<u16>,
    /// The nodes whose replica cannot become leader now: it is catching up, lost, being removed or
    /// non-voting, or its node is down.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unready: Vec<u16>,
    pub bytes: u64,
    /// The leader's applied log index. Its rate of growth measures the write load of the shard's group.
    pub applied: u64,
    /// The shard has not reached its desired placement yet.
    #[serde(skip_serializing_if = "is_false")]
    pub moving: bool,
}

/// Recent client activity on one node or on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeActivity {
    /// Busiest first.
    pub keys: Vec<BusyKey>,
    /// Requests per second for all keys, from the same sample and period as `keys`. A request
    /// counts once for each key that it names.
    pub all_keys_per_sec: f64,
    /// Newest first.
    pub slow: Vec<SlowCommand>,
}

/// A hot key, detected by sampling requests.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BusyKey {
    pub key: Packed,
    pub database: u16,
    /// Estimated requests per second for this key, and how many of them are writes.
    pub per_sec: f64,
    pub writes_per_sec: f64,
}

/// A hot key as the REST API shows it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BusyKeyView {
    /// Binary data and control characters are escaped, as in `\xff`.
    pub key: String,
    /// The exact name.
    #[schema(value_type = String)]
    pub base64: Packed,
    pub database: u16,
    /// Estimated requests per second for this key, and how many of them are writes.
    pub per_sec: f64,
    pub writes_per_sec: f64,
    /// Its fraction of the requests for all keys.
    pub share: f64,
}

/// An entry of a node's SLOWLOG.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SlowCommand {
    /// ID of the node that the client was connected to.
    pub node: String,
    /// Unix time in seconds.
    pub at: u64,
    pub duration_us: u64,
    /// The command and its arguments, truncated. Binary data is escaped as `\xff`.
    pub command: String,
    /// The client's address and name.
    pub client: String,
    pub client_name: String,
}

impl DashboardView {
    /// `shards` must be in order, starting at shard 0.
    pub fn new(cluster: ClusterView, shards: &[ShardView], activity: NodeActivity) -> Self {
        let ids = cluster.nodes.iter().map(|node| node.id.as_str());
        let places: HashMap<&str, u16> = ids.zip(0..).collect();
        let brief = |shard| ShardBrief::new(shard, &places);
        Self {
            shards: shards.iter().map(brief).collect(),
            activity,
            cluster,
        }
    }
}

impl ShardBrief {
    fn new(shard: &ShardView, places: &HashMap<&str, u16>) -> Self {
        let place = |id: &String| places.get(id.as_str()).copied();
        let held = || shard.replicas.iter();
        let is_ready = |role, state| {
            matches!(role, Role::Leader | Role::Voter) && state == ReplicaState::CaughtUp
        };
        let leader = held().find(|replica| replica.role == Role::Leader);
        Self {
            slots: shard.slots,
            group: shard.group,
            leader: shard.leader.as_ref().and_then(place),
            copies: held().filter_map(|replica| place(&replica.node)).collect(),
            unready: held()
                .filter(|replica| !is_ready(replica.role, replica.state))
                .filter_map(|replica| place(&replica.node))
                .collect(),
            bytes: shard.bytes,
            applied: leader.and_then(|replica| replica.applied).unwrap_or(0),
            moving: shard.moving,
        }
    }
}

impl NodeActivity {
    /// Merges the activity of all nodes, keeping the `keys_max` busiest keys and the `slow_max`
    /// newest slow commands.
    pub fn together(
        nodes: impl IntoIterator<Item = Self>,
        keys_max: usize,
        slow_max: usize,
    ) -> Self {
        let mut keys: HashMap<(Vec<u8>, u16), BusyKey> = HashMap::new();
        let (mut slow, mut all_keys_per_sec) = (Vec::new(), 0.0);
        for node in nodes {
            all_keys_per_sec += node.all_keys_per_sec;
            slow.extend(node.slow);
            for busy in node.keys {
                let name = (busy.key.0.clone(), busy.database);
                match keys.get_mut(&name) {
                    None => drop(keys.insert(name, busy)),
                    Some(known) => {
                        known.per_sec += busy.per_sec;
                        known.writes_per_sec += busy.writes_per_sec;
                    }
                }
            }
        }
        let mut keys: Vec<BusyKey> = keys.into_values().collect();
        keys.sort_by(|a, b| {
            let by_rate = b.per_sec.total_cmp(&a.per_sec);
            by_rate.then_with(|| a.key.0.cmp(&b.key.0))
        });
        keys.truncate(keys_max);
        slow.sort_by(|a, b| b.at.cmp(&a.at).then(b.duration_us.cmp(&a.duration_us)));
        slow.truncate(slow_max);
        Self {
            keys,
            all_keys_per_sec,
            slow,
        }
    }

    /// The hot keys with their shares, which add up to at most 1.
    pub fn key_views(&self) -> impl Iterator<Item = BusyKeyView> + '_ {
        let whole = self.all_keys_per_sec.max(f64::MIN_POSITIVE);
        self.keys.iter().map(move |busy| BusyKeyView {
            key: shown(&busy.key.0),
            base64: busy.key.clone(),
            database: busy.database,
            per_sec: busy.per_sec,
            writes_per_sec: busy.writes_per_sec,
            share: busy.per_sec / whole,
        })
    }
}

fn is_false(value: &bool) -> bool {
    !*value
}

#[cfg(test)]
mod tests {
    use super::super::views::{NodeView, ReplicaView};
    use super::*;

    fn node(id: &str) -> NodeView {
        NodeView {
            id: id.into(),
            ..NodeView::default()
        }
    }

    #[test]
    fn a_shard_names_nodes_by_their_places() {
        let cluster = ClusterView {
            nodes: ["a", "b", "c"].map(node).into(),
            ..ClusterView::default()
        };
        let replica = |node: &str, role, state| ReplicaView {
            node: node.into(),
            role,
            state,
            applied: Some(7),
            ..ReplicaView::default()
        };
        let shard = ShardView {
            leader: Some("c".into()),
            bytes: 9,
            replicas: vec![
                replica("a", Role::Voter, ReplicaState::Down),
                replica("c", Role::Leader, ReplicaState::CaughtUp),
                replica("b", Role::Learner, ReplicaState::CaughtUp),
                replica("gone", Role::Voter, ReplicaState::Lost),
            ],
            ..ShardView::default()
        };
        let view = DashboardView::new(cluster, &[shard], NodeActivity::default());
        let expected = ShardBrief {
            slots: (0, 0),
            group: 0,
            leader: Some(2),
            copies: vec![0, 2, 1],
            unready: vec![0, 1],
            bytes: 9,
            applied: 7,
            moving: false,
        };
        assert_eq!(view.shards, [expected]);
    }

    #[test]
    fn what_nodes_tell_is_added_up_and_cut() {
        let key = |key: &str, per_sec| BusyKey {
            key: Packed(key.into()),
            per_sec,
            writes_per_sec: 1.0,
            ..BusyKey::default()
        };
        let slow = |at| SlowCommand {
            at,
            ..SlowCommand::default()
        };
        let first = NodeActivity {
            keys: vec![key("a", 30.0), key("b", 20.0), key("c", 1.0)],
            all_keys_per_sec: 80.0,
            slow: vec![slow(5), slow(1)],
        };
        let second = NodeActivity {
            keys: vec![key("b", 20.0)],
            all_keys_per_sec: 20.0,
            slow: vec![slow(3)],
        };
        let all = NodeActivity::together([first, second], 2, 2);
        assert_eq!(all.keys[0].key.0, b"b");
        assert_eq!(
            (all.keys[0].per_sec, all.keys[0].writes_per_sec),
            (40.0, 2.0)
        );
        assert_eq!(all.keys[1], key("a", 30.0));
        assert_eq!(all.keys.len(), 2);
        assert_eq!(all.slow, [slow(5), slow(3)]);
        let shares: Vec<f64> = all.key_views().map(|it| it.share).collect();
        assert_eq!(shares, [0.4, 0.3]);
    }
}
