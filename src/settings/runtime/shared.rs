//! Cluster values: live settings that are stored in the topology and apply to every node. Knows no
//! other node.
//!
//! A cluster value overrides the start-up value, and a node-local `CONFIG SET` overrides both until
//! the cluster sets or unsets that setting again. Each such change stores a new revision next to
//! the value, so that nodes also notice a change that repeats the stored value.

use std::collections::BTreeMap;

use super::{Row, SetError, SettingScope, Settings, State, Values, TABLE};
use crate::choices::AdminScope;
use crate::error::nearest;
use crate::table::{find, Id};

/// A setting's name and its value as an operator would write it.
pub type Named = (String, String);

/// The topology is sent to every node with each change, and all its settings share 1 MiB.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// Where the current value of a live setting comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueSource {
    /// A flag, the environment, the file, the profile or the default.
    Start,
    Cluster,
    /// A node-local `CONFIG SET`.
    Local,
}

/// The topology's items for one setting.
#[derive(Clone, Default, PartialEq, Eq)]
struct Stored {
    value: Option<Vec<u8>>,
    revision: Option<Vec<u8>>,
}

/// What this node has last seen of its cluster.
#[derive(Default)]
pub(super) struct ClusterValues {
    /// Whether it is the only node; `None` before the first topology.
    is_alone: Option<bool>,
    /// By row. Empty before the first topology.
    stored: Vec<Stored>,
    /// What `CONFIG SET` changed for the whole cluster while that was this node alone.
    for_joiners: Vec<Id>,
}

impl ClusterValues {
    pub fn has(&self, id: Id) -> bool {
        let stored = self.stored.get(id as usize);
        stored.is_some_and(|stored| stored.value.is_some())
    }

    /// Whether `CONFIG SET` changes this setting for all nodes even with `admin-scope node`.
    fn always_takes(&self, row: &Row) -> bool {
        match row.id {
            // Without a cluster value, nodes pass it on among themselves.
            Id::NotifyKeyspaceEvents => self.has(row.id),
            id => row.is_shared() && (self.is_alone != Some(true) || self.has(id)),
        }
    }
}

/// The name of the topology item that changes whenever the cluster sets or unsets `row`.
pub fn revision_name(row: &Row) -> String {
    format!("ringfort.revision.{}", row.name)
}

fn named(row: &Row, values: &Values) -> Named {
    (row.name.into(), values.text(row))
}

fn live_rows() -> impl Iterator<Item = &'static Row> {
    TABLE.iter().filter(|row| row.is_mutable())
}

impl Settings {
    /// Those of `pairs` that a `CONFIG SET` has to store in the cluster: all of them with [`AdminScope::Cluster`].
    ///
    /// # Errors
    /// As [`Settings::set`].
    pub fn shared_among(
        &self,
        pairs: &[(&str, &str)],
        scope: AdminScope,
    ) -> Result<Vec<Named>, SetError> {
        let state = self.state();
        let (rows, values) = self.changed(&state, pairs)?;
        let is_shared =
            |row: &&Row| scope == AdminScope::Cluster || state.cluster.always_takes(row);
        // Bad TLS files must be found before the cluster stores the other settings of the call.
        if rows.iter().any(|row| !row.is_tls()) {
            self.load_tls(&rows, &values)?;
        }
        let rows = rows.into_iter().filter(|row| row.has_cluster_value());
        rows.filter(is_shared)
            .map(|row| storable(row, &values))
            .collect()
    }

    /// Validates an operator's change of cluster values. Returns it with the table's names and normalized values.
    ///
    /// # Errors
    /// A message that names the setting and never repeats a secret.
    pub fn check_for_cluster(
        &self,
        set: &[Named],
        unset: &[String],
    ) -> Result<(Vec<Named>, Vec<String>), String> {
        let names = set.iter().map(|(name, _)| name).chain(unset);
        let mut rows: Vec<&Row> = Vec::new();
        for name in names {
            let row = find_live(name)?;
            if row.is_tls() {
                let name = row.name;
                return Err(format!(
                    "setting '{name}' has no cluster value: use CONFIG SET on each node"
                ));
            }
            if rows.iter().any(|known| known.id == row.id) {
                return Err(format!("setting '{}' is named twice", row.name));
            }
            rows.push(row);
        }
        let (set_rows, unset_rows) = rows.split_at(set.len());
        let pairs = set_rows.iter().zip(set);
        let pairs: Vec<_> = pairs.map(|(row, set)| (row.name, &*set.1)).collect();
        let changed = self.changed(&self.state(), &pairs);
        let set = changed.and_then(|(rows, values)| {
            let set = rows.into_iter().map(|row| storable(row, &values));
            set.collect()
        });
        let unset = unset_rows.iter().map(|row| row.name.into());
        Ok((set.map_err(for_operator)?, unset.collect()))
    }

    /// Whether there are other nodes, as far as is known.
    pub fn has_others(&self) -> bool {
        self.state().cluster.is_alone == Some(false)
    }

    /// Whether this is the only node. Before the first topology, its start-up values decide.
    pub fn is_alone(&self) -> bool {
        let is_alone = self.state().cluster.is_alone;
        is_alone.unwrap_or_else(|| self.startup().cluster.join.is_empty())
    }

    /// Has [`Settings::set_alone`] include these settings, once they have a local value.
    pub fn keep_for_joiners(&self, settings: &[Named]) {
        let kept = &mut self.state().cluster.for_joiners;
        for row in settings.iter().filter_map(|(name, _)| find(name)) {
            if !kept.contains(&row.id) {
                kept.push(row.id);
            }
        }
    }

    /// Where the current value of a setting comes from.
    pub fn source(&self, id: Id) -> ValueSource {
        source(&self.state(), id)
    }

    /// Every live setting with its value and the source of that. Secrets are not hidden.
    pub fn live_values(&self) -> Vec<(&'static Row, String, ValueSource)> {
        let state = self.state();
        let of_row = |row| (row, state.values.text(row), source(&state, row.id));
        live_rows().map(of_row).collect()
    }

    /// Applies the settings of a newer topology. `is_alone`: there is no other node. Returns the values that have changed here, with secrets hidden.
    pub fn follow_cluster(&self, items: &BTreeMap<String, Vec<u8>>, is_alone: bool) -> Vec<Named> {
        let mut guard = self.state();
        let state = &mut *guard;
        let is_first = state.cluster.is_alone.replace(is_alone).is_none();
        state.cluster.stored.resize(TABLE.len(), Stored::default());
        let mut values = state.values.clone();
        for row in live_rows().filter(|row| row.has_cluster_value()) {
            let stored = Stored {
                value: items.get(row.name).cloned(),
                revision: items.get(&revision_name(row)).cloned(),
            };
            let known = &mut state.cluster.stored[row.id as usize];
            if *known == stored {
                continue;
            }
            *known = stored;
            // The first topology was decided before this process could run a CONFIG SET.
            if is_first && state.local.contains(&row.id) {
                continue;
            }
            let value = match &known.value {
                Some(text) => row.kind.parse(&String::from_utf8_lossy(text), None),
                None => Ok(state.started.get(row.id).clone()),
            };
            // Where a later version allows more than this one, the node keeps its value.
            if let Ok(value) = value {
                values.put(row.id, value);
                state.local.retain(|id| *id != row.id);
                state.cluster.for_joiners.retain(|id| *id != row.id);
            }
        }
        self.fit_clients(&mut values);
        let new = live_rows().filter(|row| state.values.get(row.id) != values.get(row.id));
        let new: Vec<Named> = new
            .map(|row| (row.name.into(), values.shown(row)))
            .collect();
        if !new.is_empty() {
            self.take(state, values);
        }
        new
    }

    /// What `CONFIG SET` changed for all nodes while the node was alone: nodes that have joined since need them too.
    pub fn set_alone(&self) -> Vec<Named> {
        let state = self.state();
        let rows = state.local.iter().map(|id| &TABLE[*id as usize]);
        let rows = rows.filter(|row| {
            row.is_shared() && !state.cluster.has(row.id)
                || state.cluster.for_joiners.contains(&row.id)
        });
        rows.map(|row| named(row, &state.values)).collect()
    }
}

fn source(state: &State, id: Id) -> ValueSource {
    match () {
        () if state.local.contains(&id) => ValueSource::Local,
        () if state.cluster.has(id) => ValueSource::Cluster,
        () => ValueSource::Start,
    }
}

fn storable(row: &Row, values: &Values) -> Result<Named, SetError> {
    let named = named(row, values);
    match named.1.len() <= VALUE_BYTES_MAX {
        true => Ok(named),
        false => Err(SetError::Refused {
            name: named.0,
            reason: format!("a cluster value may have at most {VALUE_BYTES_MAX} bytes"),
        }),
    }
}

/// The row of a live setting.
///
/// # Errors
/// Why `name` is none, for an operator.
pub fn find_live(name: &str) -> Result<&'static Row, String> {
    let Some(row) = find(name) else {
        let hint = nearest(name).map(|near| format!("; did you mean '{near}'?"));
        let name: String = name.chars().take(100).collect();
        let hint = hint.unwrap_or_default();
        return Err(format!("unknown setting '{name}'{hint}"));
    };
    match row.scope {
        SettingScope::Live => Ok(row),
        SettingScope::Startup | SettingScope::FlagOnly => Err(format!(
            "setting '{}' is not live: each node reads it once, when it starts",
            row.name
        )),
        SettingScope::Fixed => Err(format!(
            "setting '{}' exists only for compatibility and cannot be set: {}",
            row.name, row.doc
        )),
    }
}

/// The error without the wording of `CONFIG SET`.
fn for_operator(error: SetError) -> String {
    match error {
        SetError::Unknown(name) => format!("unknown setting '{name}'"),
        SetError::Refused { name, reason } => format!("invalid value for '{name}': {reason}"),
    }
}

#[cfg(test)]
mod tests;
