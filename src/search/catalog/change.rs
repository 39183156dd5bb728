//! Evaluates the commands that change indexes and aliases, on the meta leader.

use ringfort_commands::CommandError;

use super::{alias_in, decode, unknown_index, Stored, StoredItems, ALIAS, NO_INDEX_TO_DROP};
use crate::arguments::{invalid, quoted, unsupported, upper, Arguments};
use crate::definition::checked_name;
use crate::{format, Definition, Result};

/// The stored items, as a command in one database sees them.
struct Database<'a> {
    stored: &'a Stored,
    number: u16,
}

/// What an FT.* command, FLUSHDB or FLUSHALL changes in the stored definitions.
///
/// # Errors
/// The command is invalid, or a name exists or is missing.
pub fn change_catalog(stored: &Stored, database: u16, command: &[Vec<u8>]) -> Result<StoredItems> {
    let removals = |prefix: &str| {
        let keys = stored.keys().filter(|key| key.starts_with(prefix));
        keys.map(|key| (key.clone(), None)).collect()
    };
    let this = Database {
        stored,
        number: database,
    };
    let (name, arguments) = command.split_first().ok_or(CommandError::Syntax)?;
    match (&upper(name)[..], arguments) {
        ("FT.CREATE", _) => this.create(arguments),
        ("FT.ALTER", [name, rest @ ..]) => this.alter(name, Arguments(rest)),
        ("FT.DROPINDEX", [name, ..]) => this.drop_index(name),
        ("FT.ALIASADD", [alias, _]) if this.alias(alias).is_some() => {
            Err(CommandError::new("Alias already exists"))
        }
        ("FT.ALIASADD" | "FT.ALIASUPDATE", [alias, index]) => this.set_alias(alias, index),
        ("FT.ALIASDEL", [alias]) => {
            let key = this
                .alias(alias)
                .ok_or(CommandError::Fixed(&"Alias does not exist"))?;
            Ok(vec![(key.clone(), None)])
        }
        ("FLUSHDB", _) => Ok(removals(&format!("{database}:"))),
        ("FLUSHALL", _) => Ok(removals("")),
        _ => Err(CommandError::Syntax),
    }
}

impl Database<'_> {
    fn key(&self, name: &[u8]) -> Result<String> {
        Ok(format!("{}:{}", self.number, checked_name(name)?))
    }

    fn item(&self, name: &[u8]) -> Option<(&String, &Vec<u8>)> {
        self.stored.get_key_value(&self.key(name).ok()?)
    }

    fn index(&self, name: &[u8]) -> Option<(&String, &Vec<u8>)> {
        self.item(name).filter(|it| alias_in(it.0, it.1).is_none())
    }

    /// Returns its key.
    fn alias(&self, name: &[u8]) -> Option<&String> {
        self.item(name)
            .and_then(|it| alias_in(it.0, it.1).and(Some(it.0)))
    }

    /// The first word is the name.
    fn store(&self, words: &[Vec<u8>]) -> Result<StoredItems> {
        let body = bincode::encode_to_vec(words, bincode::config::standard()).map_err(invalid)?;
        Ok(vec![(
            self.key(&words[0])?,
            Some([&format::HEADER[..], &body].concat()),
        )])
    }

    fn create(&self, arguments: &[Vec<u8>]) -> Result<StoredItems> {
        let definition = Definition::parse(arguments)?;
        if self.item(definition.name.as_bytes()).is_some() {
            Err(CommandError::new("Index already exists"))
        } else {
            self.store(arguments)
        }
    }

    fn alter(&self, name: &[u8], mut args: Arguments) -> Result<StoredItems> {
        let (key, value) = self.index(name).ok_or_else(|| unknown_index(name))?;
        if !(args.takes("SCHEMA") && args.takes("ADD")) {
            return Err(unsupported("FT.ALTER option", args.value("FT.ALTER")?));
        }
        let first = args
            .0
            .first()
            .ok_or_else(|| invalid("No fields provided"))?;
        let (_, old) = decode(key, value).map_err(invalid)?;
        let new = [&old, args.0].concat();
        match Definition::parse(&new)?.extends(Definition::parse(&old)?.id) {
            true => self.store(&new),
            false => Err(invalid(format!(
                "'{}' is an option, and cannot name a field",
                quoted(first)
            ))),
        }
    }

    /// Its aliases go with it.
    fn drop_index(&self, name: &[u8]) -> Result<StoredItems> {
        let index = self.index(name).ok_or(NO_INDEX_TO_DROP)?;
        let aliases = self.stored.iter().filter(|it| {
            alias_in(it.0, it.1)
                .is_some_and(|(database, _, index)| database == self.number && index == name)
        });
        Ok(aliases
            .chain([index])
            .map(|it| (it.0.clone(), None))
            .collect())
    }

    fn set_alias(&self, alias: &[u8], index: &[u8]) -> Result<StoredItems> {
        if self.index(index).is_none() {
            Err(CommandError::new(
                "Unknown index name (or name is an alias itself)",
            ))
        } else if self.index(alias).is_some() {
            Err(CommandError::new(
                "Alias conflicts with an existing index name",
            ))
        } else {
            self.store(&[alias, ALIAS, index].map(Vec::from))
        }
    }
}
