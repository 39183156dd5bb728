//! The cluster's function libraries, and how the FUNCTION subcommands change them. The node stores and replicates them.

mod library;
mod manage;
mod table;

use crate::state::functions::{Function, Functions};
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::CommandError;
use ringfort_protocol::{Args, Proto, Reply};
use ringfort_store::rdb::restore_functions;

use crate::state::functions::Library;
use library::name_of;

pub use table::COMMANDS;

/// The maximum size of a library's code or of a FUNCTION RESTORE payload. It exceeds what the cluster stores for all
/// libraries together.
const CODE_BYTES_MAX: usize = 1 << 20;

/// The change that one command makes to the libraries.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LibraryChange {
    /// The encoded libraries to store, by name. `None` deletes the library.
    pub items: Vec<(String, Option<Vec<u8>>)>,
    /// The reply to send once the change is applied.
    pub reply: Vec<u8>,
}

/// How FUNCTION RESTORE treats existing libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Policy {
    Append,
    Replace,
    Flush,
}

fn exists(what: &str, name: &str) -> CommandError {
    CommandError::new(format!("ERR {what} {name} already exists"))
}

impl Functions {
    /// The code of each library.
    pub fn codes(&self) -> impl Iterator<Item = &[u8]> {
        self.libraries.values().map(|library| &library.code[..])
    }

    /// Decodes the stored libraries. One that cannot be decoded was written by a newer version and is skipped.
    pub fn new<'a>(items: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Self {
        let mut all = Self::default();
        for (name, bytes) in items {
            match Library::decode(name, bytes) {
                Some(library) => all.put(Arc::new(library)),
                None => {
                    tracing::warn!("the library '{name}' cannot be read: its functions are missing")
                }
            }
        }
        all
    }

    /// Adds a library whose function names do not conflict with existing ones.
    fn put(&mut self, library: Arc<Library>) {
        for (at, function) in library.functions.iter().enumerate() {
            let name = function.name.to_ascii_lowercase();
            let place = self.functions.entry(name);
            place.or_insert((library.clone(), at));
        }
        self.libraries.insert(library.name.clone(), library);
    }

    fn remove(&mut self, name: &str) -> bool {
        let removed = self.libraries.remove(name);
        self.functions
            .retain(|_, (library, _)| library.name != name);
        removed.is_some()
    }

    /// Looks up a function and its library by name, ignoring case.
    pub fn find(&self, name: &[u8]) -> Option<(&Function, &Library)> {
        let name = std::str::from_utf8(name).ok()?;
        let (library, at) = match self.functions.get(name) {
            None => self.functions.get(&name.to_ascii_lowercase())?,
            Some(found) => found,
        };
        Some((&library.functions[*at], library))
    }

    /// The number of libraries, the number of functions, and the size of their code in bytes.
    pub fn size(&self) -> (usize, usize, usize) {
        let bytes = self.libraries.values().map(|library| library.code.len());
        (self.libraries.len(), self.functions.len(), bytes.sum())
    }

    /// Computes the change that FUNCTION LOAD, DELETE, FLUSH or RESTORE makes.
    ///
    /// # Errors
    /// The error reply for the client. Nothing changes in that case.
    pub fn change(&self, args: &Args) -> Result<LibraryChange, CommandError> {
        let (after, name) = self.after(args)?;
        let mut reply = Vec::new();
        let mut writer = Reply::new(&mut reply, Proto::Resp2);
        match name {
            Some(name) => writer.bulk(name.as_bytes()),
            None => writer.ok(),
        }
        let items = self.items_to(&after);
        Ok(LibraryChange { items, reply })
    }

    /// The libraries after one of these commands, and the name of the library that it has loaded.
    ///
    /// # Errors
    /// As for [`Functions::change`].
    pub fn after(&self, args: &Args) -> Result<(Self, Option<String>), CommandError> {
        let is = |name: &str| args.at(1).eq_ignore_ascii_case(name.as_bytes());
        if is("LOAD") {
            let (after, name) = self.load(args)?;
            Ok((after, Some(name)))
        } else if is("DELETE") {
            let mut after = self.clone();
            match after.remove(std::str::from_utf8(args.at(2)).unwrap_or_default()) {
                true => Ok((after, None)),
                false => Err(CommandError::new("ERR Library not found")),
            }
        } else if is("FLUSH") {
            Ok((Self::default(), None))
        } else {
            Ok((self.restore(args)?, None))
        }
    }

    /// The libraries that differ between `self` and `after`.
    fn items_to(&self, after: &Self) -> Vec<(String, Option<Vec<u8>>)> {
        let both = self.libraries.keys().chain(after.libraries.keys());
        let names: BTreeSet<&String> = both.collect();
        let changed = names
            .into_iter()
            .filter(|name| self.libraries.get(*name) != after.libraries.get(*name));
        changed
            .map(|name| {
                let library = after.libraries.get(name);
                (name.clone(), library.map(|library| library.encode()))
            })
            .collect()
    }

    /// Adds a library from its code. With `replace`, it may replace a library of the same name.
    fn create(&mut self, code: &[u8], replace: bool) -> Result<String, CommandError> {
        if code.len() > CODE_BYTES_MAX {
            return Err(too_long(code.len()));
        }
        let name = name_of(code)?;
        if self.libraries.contains_key(&name) && !replace {
            return Err(exists("Library", &format!("'{name}'")));
        }
        let library = Library::learn(name.clone(), code)?;
        self.remove(&name);
        self.check_names(&library)?;
        self.put(Arc::new(library));
        Ok(name)
    }

    /// Function names must be unique across libraries.
    fn check_names(&self, library: &Library) -> Result<(), CommandError> {
        let mut names = library.functions.iter().map(|function| &function.name);
        match names.find(|name| self.functions.contains_key(&name.to_ascii_lowercase())) {
            Some(name) => Err(exists("Function", name)),
            None => Ok(()),
        }
    }

    fn load(&self, args: &Args) -> Result<(Self, String), CommandError> {
        let last = args.len() - 1;
        let mut options = args.from(2).take(last - 2);
        if let Some(unknown) = options.find(|word| !word.eq_ignore_ascii_case(b"REPLACE")) {
            return Err(CommandError::new(format!(
                "ERR Unknown option given: {}",
                String::from_utf8_lossy(unknown)
            )));
        }
        let mut after = self.clone();
        let name = after.create(args.at(last), last > 2)?;
        Ok((after, name))
    }

    fn restore(&self, args: &Args) -> Result<Self, CommandError> {
        let policy = match args.get(3).map(<[u8]>::to_ascii_uppercase).as_deref() {
            None | Some(b"APPEND") => Policy::Append,
            Some(b"REPLACE") => Policy::Replace,
            Some(b"FLUSH") => Policy::Flush,
            Some(_) => return Err(CommandError::new(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            )),
        };
        let codes = restore_functions(args.at(2));
        let codes = codes.map_err(|error| CommandError::new(format!("ERR {error}")))?;
        let mut restored = Self::default();
        for code in codes {
            restored.create(&code, false)?;
        }
        if policy == Policy::Flush {
            return Ok(restored);
        }
        let mut after = self.clone();
        for name in restored.libraries.keys() {
            if after.remove(name) && policy == Policy::Append {
                return Err(exists("Library", name));
            }
        }
        for library in restored.libraries.into_values() {
            after.check_names(&library)?;
            after.put(library);
        }
        Ok(after)
    }
}

fn too_long(bytes: usize) -> CommandError {
    CommandError::new(format!(
        "ERR {bytes} bytes of code: the libraries of a cluster may have {CODE_BYTES_MAX} together"
    ))
}

#[cfg(test)]
mod tests;
