//! The definitions of all indexes of a cluster, and their stored form: the key is `DATABASE:NAME`, and the value holds
//! the arguments of FT.CREATE.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfort_commands::CommandError;

use crate::arguments::{invalid, quoted, upper};
use crate::{Definition, Result};

type Stored = BTreeMap<String, Vec<u8>>;
/// A database, and the arguments of FT.CREATE.
pub type StoredDefinition = (u16, Vec<Vec<u8>>);
/// Items to set, or with `None` to remove.
pub type StoredItems = Vec<(String, Option<Vec<u8>>)>;

#[derive(Default)]
pub struct Catalog {
    stored: Stored,
    pub databases: BTreeMap<u16, Arc<DatabaseIndexes>>,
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

pub fn stored_definitions(stored: &Stored) -> impl Iterator<Item = StoredDefinition> + '_ {
    stored.iter().filter_map(|(key, value)| {
        let config = bincode::config::standard().with_limit::<{ 64 << 20 }>();
        let (arguments, _) = bincode::decode_from_slice(value, config).ok()?;
        Some((key.split_once(':')?.0.parse().ok()?, arguments))
    })
}

/// What FT.CREATE, FT.DROPINDEX, FLUSHDB or FLUSHALL changes in the stored definitions.
///
/// # Errors
/// The command is invalid, or the index exists or is missing.
pub fn change_catalog(stored: &Stored, database: u16, command: &[Vec<u8>]) -> Result<StoredItems> {
    let prefix = format!("{database}:");
    let removals = |prefix: &str| {
        let keys = stored.keys().filter(|key| key.starts_with(prefix));
        keys.map(|key| (key.clone(), None)).collect()
    };
    let (name, arguments) = command.split_first().ok_or(CommandError::Syntax)?;
    match (&upper(name)[..], arguments) {
        ("FT.CREATE", _) => {
            let key = prefix + &Definition::parse(arguments)?.name;
            if stored.contains_key(&key) {
                return Err(CommandError::new("Index already exists"));
            }
            let value = bincode::encode_to_vec(arguments, bincode::config::standard());
            Ok(vec![(key, Some(value.map_err(invalid)?))])
        }
        ("FT.DROPINDEX", [name, ..]) => {
            let key = std::str::from_utf8(name).map(|name| prefix + name).ok();
            let key = key.filter(|key| stored.contains_key(key));
            Ok(vec![(key.ok_or(NO_INDEX_TO_DROP)?, None)])
        }
        ("FLUSHDB", _) => Ok(removals(&prefix)),
        ("FLUSHALL", _) => Ok(removals("")),
        _ => Err(CommandError::Syntax),
    }
}

impl Catalog {
    /// The catalog of `stored`. It shares with this one what has not changed.
    pub fn updated(self: &Arc<Self>, stored: &Stored) -> Arc<Self> {
        if self.stored == *stored {
            return self.clone();
        }
        let mut lists: BTreeMap<u16, Vec<Arc<Definition>>> = BTreeMap::new();
        for (database, arguments) in stored_definitions(stored) {
            let name = arguments.first().map_or(&[][..], |it| it);
            let key = format!("{database}:{}", String::from_utf8_lossy(name));
            let known = self
                .find(database, name)
                .filter(|_| self.stored.get(&key) == stored.get(&key));
            let definition = known
                .cloned()
                .or_else(|| Definition::parse(&arguments).ok().map(Arc::new));
            lists.entry(database).or_default().extend(definition);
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
        })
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
