//! The keys and function libraries that the cluster had before a live import with `--replace`. Each stays until the source writes
//! one of its name. The list is a set in the cluster, so that it outlasts a restart of the import.

use std::collections::HashSet;
use std::sync::Mutex;

use super::note::{done, is_import_key};
use super::state::lock;
use crate::link::{Answer, LinkError, ServerLink};
use crate::scan::{for_each_page_of_keys, pages, StoredView};

/// A set in database 0. Its members are `DATABASE KEY` and `library NAME`, and an empty one so that it always exists.
pub const OWN_KEY: &str = "ringfort:import:own";

/// A copy of that set.
pub struct OwnData(Mutex<HashSet<Vec<u8>>>);

impl OwnData {
    /// Stores the list. The cluster must be read-only.
    pub fn record(link: &mut ServerLink) -> Result<(), LinkError> {
        let mut members = vec![Vec::new()];
        members.extend(libraries(link)?.iter().map(|name| member("library", name)));
        let view = StoredView::of(link)?;
        for_each_page_of_keys(link, view, &[], &mut |_, database, keys| {
            let keys = keys.iter().filter(|key| !is_import_key(database, key));
            members.extend(keys.map(|key| member(database, key)));
            Ok(())
        })?;
        done(link, &["UNLINK", OWN_KEY])?;
        (members.chunks(1000)).try_for_each(|some| done(link, &change("SADD", some)))
    }

    /// `None` if the set is missing, as after an eviction.
    pub fn load(link: &mut ServerLink) -> Result<Option<Self>, LinkError> {
        let mut members = HashSet::new();
        pages(
            link,
            &[b"SSCAN", OWN_KEY.as_bytes()],
            &[b"COUNT", b"1000"],
            &mut |_, some| {
                members.extend(some.iter().cloned());
                Ok(())
            },
        )?;
        Ok((!members.is_empty()).then(|| Self(Mutex::new(members))))
    }

    pub fn has(&self, database: u64, key: &[u8]) -> bool {
        lock(&self.0).contains(&member(database, key))
    }

    /// Hands a key over to the source. If it was listed, returns its member, which the caller must [remove](change) from the set.
    pub fn give_up(&self, database: u64, key: &[u8]) -> Option<Vec<u8>> {
        lock(&self.0).take(&member(database, key))
    }

    /// Deletes the keys that came from the source, and the import's positions.
    pub fn remove_imported_keys(&self, link: &mut ServerLink) -> Result<(), LinkError> {
        let view = StoredView::of(link)?;
        for_each_page_of_keys(link, view, &[], &mut |link, database, keys| {
            let stays = |key: &[u8]| {
                self.has(database, key)
                    || database == 0 && KEPT.iter().any(|it| it.as_bytes() == key)
            };
            let imported = keys.iter().map(Vec::as_slice).filter(|key| !stays(key));
            match Vec::from_iter([&b"UNLINK"[..]].into_iter().chain(imported)) {
                words if words.len() > 1 => done(link, &words),
                _ => Ok(()),
            }
        })
    }

    /// Deletes the libraries that came from the source.
    pub fn remove_imported_libraries(&self, link: &mut ServerLink) -> Result<(), LinkError> {
        let mut names = libraries(link)?;
        names.retain(|name| !lock(&self.0).contains(&member("library", name)));
        (names.iter()).try_for_each(|name| done(link, &[&b"FUNCTION"[..], b"DELETE", name]))
    }
}

const KEPT: [&str; 2] = [OWN_KEY, super::note::NOTE_KEY];

/// SADD or SREM of these members.
pub fn change<'a>(command: &'a str, members: &'a [Vec<u8>]) -> Vec<&'a [u8]> {
    let words = [command.as_bytes(), OWN_KEY.as_bytes()].into_iter();
    words.chain(members.iter().map(Vec::as_slice)).collect()
}

fn member(place: impl std::fmt::Display, name: &[u8]) -> Vec<u8> {
    [format!("{place} ").as_bytes(), name].concat()
}

fn libraries(link: &mut ServerLink) -> Result<Vec<Vec<u8>>, LinkError> {
    let answers = link.ask_for_list(&[b"FUNCTION", b"LIST"])?;
    if let [Answer::Error(error)] = &answers[..] {
        return Err(LinkError::Io(std::io::Error::other(error.clone())));
    }
    let names = answers.windows(3).filter_map(|it| match it {
        [Answer::Several, Answer::Text(label), Answer::Text(name)] if label == b"library_name" => {
            Some(name.clone())
        }
        _ => None,
    });
    Ok(names.collect())
}
