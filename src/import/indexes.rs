//! Applies the source's changes of search indexes, and tracks the indexes and aliases that the cluster could not create. One
//! of the same name, which the operator has created instead, takes the place of such an index.

use std::collections::BTreeMap;

use crate::link::{Answer, LinkError, ServerLink};
use crate::tally::{shown, ImportTally};

/// The maximum number of missing indexes that are tracked by name. Further ones count as refused.
const MISSING_MAX: usize = 1000;

/// Whether this is the name of a command of the search module. Redis 8 replicates them with an underscore in front.
pub fn is_search_command(name: &[u8]) -> bool {
    let name = name.strip_prefix(b"_").unwrap_or(name);
    name.get(..3)
        .is_some_and(|it| it.eq_ignore_ascii_case(b"FT."))
}

/// A command that changes an index or an alias, as a client would send it.
#[derive(Debug, PartialEq, Eq)]
pub struct IndexChange {
    pub database: u64,
    words: Vec<Vec<u8>>,
}

impl IndexChange {
    /// Translates the forms that Redis replicates, such as `FT._CREATEIFNX`.
    pub fn new<'a>(database: u64, words: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut words: Vec<Vec<u8>> = words.into_iter().map(Vec::from).collect();
        words.resize(words.len().max(2), Vec::new());
        let name = String::from_utf8_lossy(&words[0])
            .to_uppercase()
            .replace('_', "");
        let name = name.trim_end_matches("IFNX").trim_end_matches("IFX");
        words[0] = name.into();
        if name == "FT.DROP" || name == "FT.DROPINDEX" {
            let option = words
                .get(2)
                .map(|it| it.to_ascii_uppercase())
                .unwrap_or_default();
            let deletes = option == b"DD" || name == "FT.DROP" && !option.ends_with(b"KEEPDOCS");
            words.truncate(2);
            words[0] = b"FT.DROPINDEX".into();
            words.extend(deletes.then(|| b"DD".into()));
        }
        Self { database, words }
    }

    pub fn words(&self) -> Vec<&[u8]> {
        self.words.iter().map(Vec::as_slice).collect()
    }

    /// The index or alias that it changes.
    pub fn name(&self) -> &[u8] {
        &self.words[1]
    }

    /// Whether this reply says that its name is taken.
    pub fn is_taken(&self, answer: &Answer) -> bool {
        let is_taken = |error: &str| {
            error.ends_with("already exists") || error.ends_with("existing index name")
        };
        matches!(answer, Answer::Error(error) if is_taken(error))
    }
}

/// The reason why each index or alias is missing, by database and name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingIndexes(BTreeMap<(u64, String), String>);

impl MissingIndexes {
    /// Records an index that cannot be created.
    pub fn add(&mut self, database: u64, name: &[u8], reason: &str, tally: &mut ImportTally) {
        match self.0.len() < MISSING_MAX {
            true => drop(
                self.0
                    .insert(key(database, name), reason.replace(['\n', '\t'], " ")),
            ),
            false => tally.refuse("too many search indexes cannot be created", name, 1),
        }
    }

    /// Returns true if the change concerns a missing index or alias, and must not be sent.
    pub fn absorbs(&mut self, change: &IndexChange) -> bool {
        let key = key(change.database, change.name());
        match &change.words[0][..] {
            b"FT.DROPINDEX" | b"FT.ALIASDEL" => {
                let of_alias = alias_reason(change.name());
                self.0.retain(|_, reason| *reason != of_alias);
                self.0.remove(&key).is_some()
            }
            b"FT.ALTER" | b"FT.SYNUPDATE" => self.0.contains_key(&key),
            _ => false,
        }
    }

    /// Records the cluster's reply. A change may arrive twice, after a restart or from several masters.
    pub fn note(&mut self, change: &IndexChange, answer: &Answer, tally: &mut ImportTally) {
        let (database, name) = (change.database, change.name());
        let error = match answer {
            Answer::Error(error) if !change.is_taken(answer) => error,
            _ => {
                let is_new = change.words[0] == b"FT.CREATE" && !change.is_taken(answer);
                tally.indexes += u64::from(is_new);
                self.0.remove(&key(database, name));
                return;
            }
        };
        let is_unknown = error.starts_with("Unknown index name");
        match &change.words()[..] {
            [b"FT.ALIASADD" | b"FT.ALIASUPDATE", _, index] if is_unknown => {
                self.add(database, name, &alias_reason(index), tally)
            }
            [b"FT.CREATE" | b"FT.ALIASADD" | b"FT.ALIASUPDATE", ..] => {
                self.add(database, name, error, tally)
            }
            [b"FT.DROPINDEX", ..] if is_unknown => {}
            [b"FT.ALIASDEL", ..] if error == "Alias does not exist" => {}
            [b"FT.ALTER", ..] if error.contains("Duplicate field") => {}
            _ => tally.refuse(error, name, 1),
        }
    }

    /// A flush of one database, or of all, drops the indexes.
    pub fn flush(&mut self, database: Option<u64>) {
        self.0
            .retain(|(own, _), _| database.is_some_and(|flushed| flushed != *own));
    }

    pub fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Those whose names are in use in the cluster by now. If any are missing, it leaves database 0 selected.
    pub fn replaced(&self, link: &mut ServerLink) -> Result<Self, LinkError> {
        let mut replaced = self.clone();
        for key @ (database, name) in self.0.keys() {
            let selected = link.ask(&[b"SELECT", database.to_string().as_bytes()])?;
            let answers = [selected, link.ask(&[b"FT.INFO", name.as_bytes()])?];
            if answers.iter().any(|it| matches!(it, Answer::Error(_))) {
                replaced.0.remove(key);
            }
            link.ask(&[b"SELECT", b"0"])?;
        }
        Ok(replaced)
    }

    pub fn remove(&mut self, others: &Self) {
        self.0.retain(|key, _| !others.0.contains_key(key));
    }

    /// The name of each, and what the operator can do.
    pub fn explained(&self) -> impl Iterator<Item = (&str, String)> {
        self.0.iter().map(|((_, name), reason)| {
            let text = format!("a search index or alias cannot be created ({reason}), and the cluster has none of its name");
            (&name[..], text)
        })
    }

    /// Describes each as a loss.
    pub fn losses(&self) -> impl Iterator<Item = String> + '_ {
        self.explained()
            .map(|(name, text)| format!("{text}: '{}'", shown(name.as_bytes())))
    }

    /// One line for each.
    pub fn encode(&self) -> String {
        let lines = self
            .0
            .iter()
            .map(|((database, name), reason)| format!("{database}\t{reason}\t{name}\n"));
        lines.collect()
    }

    pub fn decode(text: &str) -> Self {
        let decode = |line: &str| {
            let (database, rest) = line.split_once('\t')?;
            let (reason, name) = rest.split_once('\t')?;
            Some(((database.parse().ok()?, name.into()), reason.into()))
        };
        Self(text.lines().filter_map(decode).collect())
    }
}

fn key(database: u64, name: &[u8]) -> (u64, String) {
    (database, String::from_utf8_lossy(name).into())
}

fn alias_reason(index: &[u8]) -> String {
    format!("it is an alias of the missing index '{}'", shown(index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicated_forms_become_those_of_a_client() {
        for (replicated, expected) in [
            (
                "_FT._CREATEIFNX i SCHEMA f TEXT",
                "FT.CREATE i SCHEMA f TEXT",
            ),
            ("FT._ALIASDELIFX a", "FT.ALIASDEL a"),
            ("FT._DROPINDEXIFX i _FORCEKEEPDOCS", "FT.DROPINDEX i"),
            ("ft.dropindex i dd", "FT.DROPINDEX i DD"),
            ("FT._DROPIFX i KEEPDOCS", "FT.DROPINDEX i"),
            ("FT._DROPIFX i", "FT.DROPINDEX i DD"),
        ] {
            assert!(is_search_command(replicated.as_bytes()));
            let change = IndexChange::new(0, replicated.split(' ').map(str::as_bytes));
            assert_eq!(change.words.join(&b' '), expected.as_bytes());
        }
    }
}
