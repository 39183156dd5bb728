//! Counts the outcomes of imported keys.

use std::collections::BTreeMap;

/// The maximum number of example keys per reason.
const EXAMPLES_MAX: usize = 3;
/// The maximum number of distinct reasons.
const REASONS_MAX: usize = 50;
/// The maximum number of characters shown of a key.
const KEY_CHARS_MAX: usize = 60;

/// Keys or commands that were refused for one reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RefusedKeys {
    pub count: u64,
    /// Some of the refused keys.
    pub examples: Vec<String>,
}

/// The outcomes of an import's keys, libraries and commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportTally {
    pub keys: u64,
    pub libraries: u64,
    pub indexes: u64,
    pub commands: u64,
    /// Keys that already existed and were left unchanged.
    pub existing: u64,
    pub existing_libraries: u64,
    /// Keys that had already expired.
    pub expired: u64,
    /// Keys with an empty value, which no key may hold.
    pub empty: u64,
    /// Keys and commands that the options filtered out.
    pub left_out: u64,
    pub refused: BTreeMap<String, RefusedKeys>,
    /// Keys that the cluster evicted during the import.
    pub evicted: u64,
    /// Additional information for the operator.
    pub remarks: Vec<String>,
}

impl ImportTally {
    /// The total number of items processed.
    pub fn seen(&self) -> u64 {
        let refused: u64 = self.refused.values().map(|of| of.count).sum();
        self.keys
            + self.libraries
            + self.indexes
            + self.commands
            + self.existing
            + self.existing_libraries
            + self.expired
            + self.empty
            + self.left_out
            + refused
    }

    /// Describes the data that should be in the cluster and is not, if there is any.
    pub fn loss(&self) -> Option<String> {
        let refused = self
            .refused
            .iter()
            .take(EXAMPLES_MAX)
            .map(|(reason, refused)| {
                let keys = refused.examples.join(", ");
                format!("{} refused ({reason}; such as '{keys}')", refused.count)
            });
        let mut parts: Vec<String> = refused.collect();
        let others = self.refused.values().skip(EXAMPLES_MAX);
        match others.map(|refused| refused.count).sum::<u64>() {
            0 => {}
            count => parts.push(format!("{count} refused for other reasons")),
        }
        if self.evicted > 0 {
            parts.push(format!(
                "at least {} evicted (maxmemory is too low)",
                self.evicted
            ));
        }
        (!parts.is_empty()).then(|| format!("keys or commands: {}", parts.join(", ")))
    }

    /// Adds the tally of another server that was imported at the same time.
    pub(crate) fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.libraries += other.libraries;
        self.indexes += other.indexes;
        self.commands += other.commands;
        self.existing += other.existing;
        self.existing_libraries += other.existing_libraries;
        self.expired += other.expired;
        self.empty += other.empty;
        self.left_out += other.left_out;
        self.evicted += other.evicted;
        for (reason, refused) in &other.refused {
            let own = self.refused.entry(reason.clone()).or_default();
            own.count += refused.count;
            own.examples.extend(refused.examples.iter().cloned());
            own.examples.truncate(EXAMPLES_MAX);
        }
        for remark in &other.remarks {
            self.remark(remark.clone());
        }
    }

    /// Records `count` refusals, with `key` as an example.
    pub(crate) fn refuse(&mut self, reason: &str, key: &[u8], count: u64) {
        let reason = match self.refused.contains_key(reason) || self.refused.len() < REASONS_MAX {
            true => reason,
            false => "other reasons",
        };
        let refused = match self.refused.get_mut(reason) {
            Some(refused) => refused,
            None => self.refused.entry(reason.to_string()).or_default(),
        };
        refused.count += count;
        if refused.examples.len() < EXAMPLES_MAX && !key.is_empty() {
            refused.examples.push(shown(key));
        }
    }

    pub(crate) fn remark(&mut self, remark: String) {
        if self.remarks.len() < REASONS_MAX && !self.remarks.contains(&remark) {
            self.remarks.push(remark);
        }
    }
}

/// Formats a key for display, escaped and truncated.
pub(crate) fn shown(key: &[u8]) -> String {
    let text = String::from_utf8_lossy(key);
    let mut shown: String = text
        .chars()
        .take(KEY_CHARS_MAX)
        .flat_map(char::escape_debug)
        .collect();
    if text.chars().nth(KEY_CHARS_MAX).is_some() {
        shown.push_str("...");
    }
    shown
}
