//! The definitions of all indexes of a cluster, and their stored form: the key is `DATABASE:NAME`, and the value holds
//! the arguments of FT.CREATE in a [versioned format](crate::format). For an alias, they are `NAME ALIAS INDEX`.

mod change;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfort_commands::CommandError;

use crate::arguments::quoted;
use crate::{format, Definition};
pub use change::change_catalog;

const ALIAS: &[u8] = b"ALIAS";

type Stored = BTreeMap<String, Vec<u8>>;
/// A database, and the words of a definition.
pub type StoredDefinition = (u16, Vec<Vec<u8>>);
/// Items to set, or with `None` to remove.
pub type StoredItems = Vec<(String, Option<Vec<u8>>)>;

#[derive(Default)]
pub struct Catalog {
    stored: Stored,
    pub databases: BTreeMap<u16, Arc<DatabaseIndexes>>,
    /// The name of the index, by database and alias.
    aliases: BTreeMap<(u16, Vec<u8>), Vec<u8>>,
    /// Sorted by their stored keys.
    pub unreadable: Vec<UnreadableIndex>,
}

/// A stored definition that this program cannot use. It is kept, so it works again after an upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreadableIndex {
    /// `None` if even its key is invalid.
    pub database: Option<u16>,
    pub name: String,
    pub reason: String,
}

impl UnreadableIndex {
    fn new(key: &str, reason: String) -> Self {
        let (database, name) = split_key(key).unzip();
        Self {
            database,
            name: name.unwrap_or(key).into(),
            reason,
        }
    }
}

impl std::fmt::Display for UnreadableIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (name, reason) = (quoted(self.name.as_bytes()), &self.reason);
        write!(
            f,
            "the definition of index '{name}' cannot be read: {reason}"
        )
    }
}

/// The indexes of one database.
#[derive(Default)]
pub struct DatabaseIndexes {
    /// Sorted by name.
    pub definitions: Vec<Arc<Definition>>,
    by_prefix: BTreeMap<Vec<u8>, Vec<usize>>,
    prefix_lengths: Vec<usize>,
    /// A bit for each byte with which a covered key may start.
    first_bytes: [u64; 4],
}

/// redis-om for Node compares the whole text.
pub const NO_INDEX_TO_DROP: CommandError = CommandError::Fixed(&"Unknown index name");

/// The text suits the checks of all known client libraries.
pub fn unknown_index(name: &[u8]) -> CommandError {
    let name = quoted(name);
    CommandError::new(format!(
        "Unknown index name '{name}': no such index (index not found)"
    ))
}

/// The commands that create all stored indexes, and then their aliases.
///
/// # Errors
/// The first one that cannot be decoded.
pub fn stored_definitions(stored: &Stored) -> Result<Vec<StoredDefinition>, UnreadableIndex> {
    let (mut indexes, mut aliases) = (Vec::new(), Vec::new());
    for (key, value) in stored {
        let (database, words) =
            decode(key, value).map_err(|reason| UnreadableIndex::new(key, reason))?;
        match alias_in(key, value) {
            Some((_, alias, index)) => {
                aliases.push((database, vec![b"FT.ALIASADD".into(), alias, index]))
            }
            None => indexes.push((database, [vec![b"FT.CREATE".into()], words].concat())),
        }
    }
    Ok([indexes, aliases].concat())
}

/// The database, the name and the index of a stored item that is an alias.
fn alias_in(key: &str, value: &[u8]) -> Option<(u16, Vec<u8>, Vec<u8>)> {
    let (database, words) = decode(key, value).ok()?;
    let [alias, marker, index] = words.try_into().ok()?;
    (marker == ALIAS).then_some((database, alias, index))
}

fn split_key(key: &str) -> Option<(u16, &str)> {
    let (database, name) = key.split_once(':')?;
    Some((database.parse().ok()?, name))
}

fn decode(key: &str, value: &[u8]) -> Result<StoredDefinition, String> {
    let (database, _) = split_key(key).ok_or("it names no database")?;
    let config = bincode::config::standard().with_limit::<{ 64 << 20 }>();
    let (arguments, _) = bincode::decode_from_slice(format::body(value)?, config)
        .map_err(|_| "its encoding is invalid")?;
    Ok((database, arguments))
}

impl Catalog {
    /// The catalog of `stored`. It shares with this one what has not changed.
    pub fn updated(self: &Arc<Self>, stored: &Stored) -> Arc<Self> {
        if self.stored == *stored {
            return self.clone();
        }
        let mut lists: BTreeMap<u16, Vec<Arc<Definition>>> = BTreeMap::new();
        let (mut unreadable, mut aliases) = (Vec::new(), BTreeMap::new());
        for (key, value) in stored {
            if let Some((database, alias, index)) = alias_in(key, value) {
                aliases.insert((database, alias), index);
                continue;
            }
            match self.definition_in(key, value) {
                Ok((database, definition)) => lists.entry(database).or_default().push(definition),
                Err(reason) => unreadable.push(UnreadableIndex::new(key, reason)),
            }
        }
        let databases = lists.into_iter().map(|(database, definitions)| {
            let ids = |list: &[Arc<Definition>]| list.iter().map(|it| it.id).collect::<Vec<_>>();
            let known = self
                .databases
                .get(&database)
                .filter(|it| ids(&it.definitions) == ids(&definitions));
            (
                database,
                known
                    .cloned()
                    .unwrap_or_else(|| Arc::new(DatabaseIndexes::new(definitions))),
            )
        });
        Arc::new(Self {
            stored: stored.clone(),
            databases: databases.collect(),
            aliases,
            unreadable,
        })
    }

    /// The catalog after a command of [`change_catalog`].
    ///
    /// # Errors
    /// Those of the command.
    pub fn after(self: &Arc<Self>, database: u16, command: &[Vec<u8>]) -> crate::Result<Arc<Self>> {
        let mut stored = self.stored.clone();
        for (key, value) in change_catalog(&self.stored, database, command)? {
            match value {
                Some(value) => stored.insert(key, value),
                None => stored.remove(&key),
            };
        }
        Ok(self.updated(&stored))
    }

    /// The definition in a stored item. It is not parsed again if this catalog has it.
    fn definition_in(&self, key: &str, value: &Vec<u8>) -> Result<(u16, Arc<Definition>), String> {
        let (database, arguments) = decode(key, value)?;
        let known = arguments.first().and_then(|name| self.find(database, name));
        let definition = match known.filter(|_| self.stored.get(key) == Some(value)) {
            Some(known) => known.clone(),
            None => Arc::new(Definition::parse(&arguments).map_err(|it| it.text().to_string())?),
        };
        Ok((database, definition))
    }

    pub fn unreadable_in(&self, database: u16) -> impl Iterator<Item = &UnreadableIndex> {
        (self.unreadable.iter()).filter(move |it| it.database == Some(database))
    }

    /// The index with this name or alias.
    pub fn resolve(&self, database: u16, name: &[u8]) -> Option<&Arc<Definition>> {
        self.find(database, name)
            .or_else(|| self.find(database, self.aliases.get(&(database, name.to_vec()))?))
    }

    pub fn find(&self, database: u16, name: &[u8]) -> Option<&Arc<Definition>> {
        let indexes = self.databases.get(&database)?;
        Some(&indexes.definitions[indexes.position(name)?])
    }
}

impl DatabaseIndexes {
    fn new(definitions: Vec<Arc<Definition>>) -> Self {
        let mut indexes = Self::default();
        for (at, definition) in definitions.iter().enumerate() {
            for prefix in &definition.prefixes {
                indexes
                    .by_prefix
                    .entry(prefix.clone())
                    .or_default()
                    .push(at);
                match prefix.first() {
                    Some(byte) => indexes.first_bytes[usize::from(byte / 64)] |= 1 << (byte % 64),
                    None => indexes.first_bytes = [u64::MAX; 4],
                }
            }
        }
        let lengths: BTreeSet<usize> = indexes.by_prefix.keys().map(Vec::len).collect();
        indexes.prefix_lengths = lengths.into_iter().collect();
        Self {
            definitions,
            ..indexes
        }
    }

    pub fn position(&self, name: &[u8]) -> Option<usize> {
        (self.definitions)
            .binary_search_by(|it| it.name.as_bytes().cmp(name))
            .ok()
    }

    /// Whether any index has a prefix of `key`. Every write asks this.
    #[inline]
    pub fn covers(&self, key: &[u8]) -> bool {
        let may_start =
            |byte: &u8| self.first_bytes[usize::from(byte / 64)] >> (byte % 64) & 1 == 1;
        key.first().is_none_or(may_start) && self.covering(key).next().is_some()
    }

    /// The positions of the indexes that have a prefix of `key`, once for each such prefix.
    pub fn covering<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
        let prefixes = self.prefix_lengths.iter().map_while(|len| key.get(..*len));
        prefixes
            .filter_map(|it| self.by_prefix.get(it))
            .flatten()
            .copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `FT.CREATE idx SCHEMA a TAG`, as release 5137c27e stores it.
    const RELEASED: &[u8] = b"\x04\x03idx\x06SCHEMA\x01a\x03TAG";

    fn change(stored: &Stored, line: &str) -> StoredItems {
        let command: Vec<Vec<u8>> = line.split(' ').map(Vec::from).collect();
        change_catalog(stored, 0, &command).unwrap()
    }

    fn catalog_of(value: &[u8]) -> (Stored, Arc<Catalog>) {
        let stored = Stored::from([("0:idx".into(), value.into())]);
        let catalog = Arc::<Catalog>::default().updated(&stored);
        (stored, catalog)
    }

    #[test]
    fn a_definition_is_the_same_index_with_and_without_its_header() {
        let items = change(&Stored::new(), "FT.CREATE idx SCHEMA a TAG");
        let created = items[0].1.as_deref().unwrap();
        assert_eq!(created, [b"\xff\x01", RELEASED].concat());
        let [old, new] = [RELEASED, created].map(|it| catalog_of(it).1.find(0, b"idx").unwrap().id);
        assert_eq!(old, new);
    }

    /// Regression: such an index vanished from its node and from restores, without a message.
    #[test]
    fn a_definition_that_cannot_be_read_is_reported_and_can_be_dropped() {
        let newer = [b"\xff\x02", RELEASED].concat();
        let cases: [(&[u8], &str); 3] = [
            (&newer, "it has format version 2"),
            (&RELEASED[..9], "its encoding is invalid"),
            (b"\x04\x03idx\x06SCHEMA\x01a\x03NEW", "NEW"),
        ];
        for (value, reason) in cases {
            let (stored, catalog) = catalog_of(value);
            assert!(catalog.find(0, b"idx").is_none());
            let text = catalog.unreadable_in(0).next().unwrap().to_string();
            assert!(text.contains("'idx'") && text.contains(reason), "{text}");
            let dropped = change(&stored, "FT.DROPINDEX idx");
            assert_eq!(dropped, [("0:idx".into(), None)]);
        }
        assert!(stored_definitions(&catalog_of(&newer).0).is_err());
    }
}
