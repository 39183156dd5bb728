//! Reports this node's live settings, and compares the reports of all nodes. Secrets are never
//! included.

use std::cmp::Reverse;

use ringfort_cluster::topology::{Node, Topology};
use ringfort_settings::{Id, Row, ValueSource, HIDDEN, TABLE};
use sha2::{Digest, Sha256};

use crate::api::{ConfigView, NodeName, NodeSetting, SettingView, ValueInUse};
use crate::auth::cluster_password::{keeps_default, password_hash};
use crate::state::NodeState;

/// Every live setting of this node.
pub fn node_settings(shared: &NodeState) -> Vec<NodeSetting> {
    let topology = shared.topology.current();
    let setting = |(row, text, source): (&Row, String, ValueSource)| {
        let mut setting = NodeSetting {
            name: row.name.into(),
            value: shown(row, &text),
            source: source.into(),
            digest: String::new(),
        };
        if row.id == Id::Requirepass {
            // The effective password is the `default` user's, which `cluster_password` compares.
            let is_set = !shared.users_now().default_user().has_no_password();
            setting.value = if is_set { HIDDEN } else { "" }.into();
            if keeps_default(&topology) || password_hash(&topology).is_some() {
                setting.source = ValueSource::Cluster.into();
            }
        } else if row.kind.is_secret() {
            let salted = Sha256::new().chain_update(topology.cluster_id.0.to_le_bytes());
            let digest = salted.chain_update(text).finalize();
            setting.digest = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        }
        setting
    };
    let settings = shared.settings.live_values().into_iter();
    let replicas = TABLE.iter().find(|row| row.id == Id::Replicas);
    let replicas = replicas.map(|row| (row, topology.replicas.to_string(), ValueSource::Cluster));
    settings.chain(replicas).map(setting).collect()
}

/// Compares what the nodes have reported; `None` stands for a node that has not.
pub fn config_view(
    topology: &Topology,
    mut reports: Vec<(Node, Option<Vec<NodeSetting>>)>,
) -> ConfigView {
    reports.sort_by(|(a, _), (b, _)| (&a.host, a.port).cmp(&(&b.host, b.port)));
    let view_of = |row: &Row| {
        let of_nodes = reports.iter().filter_map(|(node, settings)| {
            let mut settings = settings.iter().flatten();
            Some((node, settings.find(|setting| setting.name == row.name)?))
        });
        setting_view(row, topology, of_nodes)
    };
    let rows = TABLE
        .iter()
        .filter(|row| row.is_mutable() || row.id == Id::Replicas);
    let missing = reports.iter().filter(|(_, settings)| settings.is_none());
    ConfigView {
        settings: rows.map(view_of).collect(),
        unanswered: missing.map(|(node, _)| name_of(node)).collect(),
    }
}

fn setting_view<'a>(
    row: &Row,
    topology: &Topology,
    of_nodes: impl Iterator<Item = (&'a Node, &'a NodeSetting)>,
) -> SettingView {
    let mut groups: Vec<(&NodeSetting, Vec<NodeName>)> = Vec::new();
    for (node, setting) in of_nodes {
        match groups.iter_mut().find(|(known, _)| *known == setting) {
            Some((_, nodes)) => nodes.push(name_of(node)),
            None => groups.push((setting, vec![name_of(node)])),
        }
    }
    groups.sort_by_key(|(_, nodes)| Reverse(nodes.len()));
    // Each node has its own certificate files.
    let differs = !row.is_tls()
        && groups.windows(2).any(|pair| {
            let (a, b) = (pair[0].0, pair[1].0);
            a.value != b.value || a.digest != b.digest
        });
    let in_use = |(setting, nodes): (&NodeSetting, _)| ValueInUse {
        value: setting.value.clone(),
        source: setting.source,
        nodes,
    };
    let stored = topology.settings.get(row.name);
    SettingView {
        name: row.name.into(),
        cluster_value: match row.id {
            Id::Replicas => Some(topology.replicas.to_string()),
            _ => stored.map(|text| shown(row, &String::from_utf8_lossy(text))),
        },
        differs,
        values: groups.into_iter().map(in_use).collect(),
    }
}

fn shown(row: &Row, text: &str) -> String {
    match row.kind.is_secret() && !text.is_empty() {
        true => HIDDEN.into(),
        false => text.into(),
    }
}

fn name_of(node: &Node) -> NodeName {
    NodeName {
        id: node.id.to_string(),
        address: match node.host.contains(':') {
            true => format!("[{}]:{}", node.host, node.port),
            false => format!("{}:{}", node.host, node.port),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::SettingSource::{self, Cluster, Local, Start};
    use ringfort_cluster::topology::NodePorts;
    use ringfort_cluster::NodeId;

    /// Nodes on ports 1, 2, ... with these values, sources and digests, and one without a report.
    fn compare(name: &str, values: &[(&str, SettingSource, &str)]) -> (SettingView, ConfigView) {
        let report = |(value, source, digest): &(&str, SettingSource, &str)| {
            Some(vec![NodeSetting {
                name: name.into(),
                value: value.to_string(),
                source: *source,
                digest: digest.to_string(),
            }])
        };
        let node = |plain: u16| {
            let ports = NodePorts {
                plain,
                cluster: 0,
                peer: 0,
                http: 0,
            };
            Node::new(NodeId(plain.into()), "h", ports)
        };
        let reports = values.iter().map(report).chain([None]);
        let mut topology = Topology::default();
        let secret = b"hush".to_vec();
        topology.settings.insert("masterauth".into(), secret);
        let view = config_view(&topology, (1..).map(node).zip(reports).collect());
        let setting = view.settings.iter().find(|setting| setting.name == name);
        (setting.unwrap().clone(), view)
    }

    #[test]
    fn values_differ_and_sources_do_not_count() {
        let values = [("5", Local, ""), ("0", Start, ""), ("0", Start, "")];
        let (setting, view) = compare("timeout", &values);
        assert!(setting.differs);
        let groups = setting.values.iter();
        let groups: Vec<_> = groups.map(|it| (&*it.value, it.nodes.len())).collect();
        assert_eq!(groups, [("0", 2), ("5", 1)]);
        assert_eq!(view.unanswered[0].address, "h:4");
        let (setting, _) = compare("timeout", &[("0", Local, ""), ("0", Cluster, "")]);
        assert!(!setting.differs && setting.values.len() == 2);
    }

    #[test]
    fn secrets_are_compared_and_never_shown() {
        let values = [(HIDDEN, Cluster, "digest1"), (HIDDEN, Local, "digest2")];
        let (setting, view) = compare("masterauth", &values);
        assert!(setting.differs);
        assert_eq!(setting.cluster_value.as_deref(), Some(HIDDEN));
        let all = format!("{view:?}");
        assert!(!all.contains("hush") && !all.contains("digest"));
    }
}
