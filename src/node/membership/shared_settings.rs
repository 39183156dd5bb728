//! Builds the meta group commands for cluster-wide settings. They are stored in the topology, so
//! they reach every node with it and survive restarts.

use ringfort_cluster::meta::{MetaCommand, MetadataKey};
use ringfort_cluster::topology::Topology;

pub use ringfort_commands::new_password;
use ringfort_settings::{find, revision_name, Named};

use super::attributes::is_attribute;

/// The command that stores a shared setting, a node attribute, the mode of a live import or the time of a delayed flush; `None` for anything else.
pub fn keep(named: &Named) -> Option<MetaCommand> {
    let (name, value) = named;
    let name = match is_attribute(named)
        || super::live_import::is_item(named)
        || super::delayed_flush::is_item(named)
    {
        true => name,
        false => find(name).filter(|row| row.is_shared())?.name,
    };
    Some(MetaCommand::SetItem {
        map: MetadataKey::Settings,
        name: name.into(),
        value: Some(value.clone().into_bytes()),
    })
}

/// The command that sets and unsets cluster values, and whether it changes any. It always stores
/// new revisions, which end node-local overrides.
///
/// # Errors
/// A name is not a setting with a cluster value in this version.
pub fn configure(
    topology: &Topology,
    set: &[Named],
    unset: &[String],
) -> Result<(MetaCommand, bool), String> {
    let set = set.iter().map(|(name, value)| (name, Some(value)));
    let revision = topology.epoch.0.to_string().into_bytes();
    let (mut items, mut changes) = (Vec::new(), false);
    for (name, value) in set.chain(unset.iter().map(|name| (name, None))) {
        let row = find(name).filter(|row| row.has_cluster_value());
        let row =
            row.ok_or_else(|| format!("'{name}' is not a live setting on the cluster's leader"))?;
        let value = value.map(|value| value.as_bytes().to_vec());
        changes |= topology.settings.get(row.name) != value.as_ref();
        items.push((row.name.into(), value));
        items.push((revision_name(row), Some(revision.clone())));
    }
    let command = MetaCommand::SetItems {
        map: MetadataKey::Settings,
        based_on: topology.epoch,
        items,
    };
    Ok((command, changes))
}
