//! The commands for which a transaction pauses between its run on copies and its commit: searches, migrations, and those of
//! publish and subscribe. The run records what each one sees, and the connection then does the rest (`node/txn/pause.rs`).
//!
//! The first two may delete keys that only the connection can determine. These follow the command's own arguments, and the transaction
//! runs again if they were not the right ones.

use std::cell::RefCell;

use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::KeyspaceEvent;

use super::migration::{self, DumpedKey};
use super::searches::{is_search, SearchView, DROP_ARGS};
use crate::scripting::{forget_own_subscriptions, Said};
use crate::transactions::items::{may_find_keys, with_found_keys, Item, Items};
use crate::Registered;

/// `RF.PUBSUB topic change name ...`, the [mark](super::messages) of a publish or subscribe command. No group runs or logs it.
pub(super) const MARK: &str = "RF.PUBSUB";

/// What a command sees at its place in the transaction.
pub enum View {
    Search(SearchView),
    /// For each of its keys. A missing one is `None`.
    Migration(Vec<Option<DumpedKey>>),
    Messages(OwnMessages),
}

/// What a transaction has to publish for the commands since the previous such view.
pub struct OwnMessages {
    /// Each with its database and key.
    pub events: Vec<(u16, Box<[u8]>, KeyspaceEvent)>,
    pub of_scripts: Vec<Said>,
}

thread_local! {
    pub(super) static VIEWS: RefCell<Vec<View>> = const { RefCell::new(Vec::new()) };
}

/// Whether a packed command pauses its transaction.
pub fn pauses(command: &Registered, args: &Args) -> bool {
    is_search(command, args) || [migration::NAME, MARK].contains(&command.command.name)
}

/// Whether a call is a transaction with such a command.
pub fn has_pause(args: &Args) -> bool {
    let mut within = Items::new(*args).filter_map(Item::command);
    may_find_keys(args) && within.any(|(_, command, args)| pauses(command, &args))
}

/// Takes the views of the last run on this thread, one for each command that [`pauses`].
pub fn take_views() -> Vec<View> {
    forget_own_subscriptions();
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
