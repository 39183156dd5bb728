//! The commands for which a transaction pauses between its run on copies and its commit: searches and migrations. The run records
//! what each one sees, and the connection then does the rest (`node/txn/pause.rs`).
//!
//! Both may delete keys that only the connection can determine. These follow the command's own arguments, and the transaction runs
//! again if they were not the right ones.

use std::cell::RefCell;

use ringfort_protocol::{Args, OwnedArgs};

use super::migration::{self, DumpedKey};
use super::searches::{is_search, SearchView, DROP_ARGS};
use crate::transactions::items::{with_found_keys, Item, Items};
use crate::Registered;

/// What a command sees at its place in the transaction.
pub enum View {
    Search(SearchView),
    /// For each of its keys. A missing one is `None`.
    Migration(Vec<Option<DumpedKey>>),
}

thread_local! {
    pub(super) static VIEWS: RefCell<Vec<View>> = const { RefCell::new(Vec::new()) };
}

/// Whether a packed command pauses its transaction.
pub fn pauses(command: &Registered, args: &Args) -> bool {
    is_search(command, args) || command.command.name == migration::NAME
}

/// Takes the views of the last run on this thread, one for each command that [`pauses`].
pub fn take_views() -> Vec<View> {
    VIEWS.take()
}

/// A packed transaction in which the command with the view at this index deletes `keys`. `None` if they are too many.
pub fn with_deleted(all: &Args, index: usize, keys: Vec<Vec<u8>>) -> Option<OwnedArgs> {
    let is_wanted = |it: &Item| it.command().is_some_and(|it| pauses(it.1, &it.2));
    let Item::Command { first, args, .. } = Items::new(*all).filter(is_wanted).nth(index)? else {
        return None;
    };
    let own = migration::own_args(&args).unwrap_or(DROP_ARGS);
    let mut packed = OwnedArgs::new(all.from(0).take(first - 1));
    packed.extend([(own + keys.len()).to_string()]);
    packed.extend(args.from(0).take(own));
    packed.extend(&keys);
    packed.extend(all.from(first + args.len()));
    with_found_keys(&packed.as_args(), &keys.into())
}
