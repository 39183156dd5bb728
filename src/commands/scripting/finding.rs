//! Support for scripts that may access undeclared keys. In a transaction, such keys are collected here and the
//! transaction is run again with them. If the caller checks the keys afterwards, a script continues as if they did not
//! exist, because most undeclared keys are ones that the script is about to create.

use std::cell::RefCell;

use super::listing::is_stand_in;
use super::wanted_keys::WantedKeys;

/// The reasons why a transaction's scripts could not complete.
#[derive(Default)]
pub struct Hindrances {
    /// The missing keys, without duplicates.
    pub missing: WantedKeys,
    /// A script was stopped because it lacked keys or the entries of a stream.
    pub wants: bool,
    /// A script is long-running and can be deferred.
    pub is_put_off: bool,
    /// See [`while_confined`].
    is_confined: bool,
}

thread_local! {
    /// The reasons collected so far; `None` unless such a transaction is running.
    static HINDRANCES: RefCell<Option<Hindrances>> = const { RefCell::new(None) };
    /// The keys that were assumed not to exist; `None` if the caller will not verify such assumptions.
    static ASSUMED: RefCell<Option<WantedKeys>> = const { RefCell::new(None) };
}

/// Runs a command whose scripts may assume that undeclared keys do not exist. Returns those keys, without duplicates.
/// The result is valid only if none of them exists.
pub fn while_assuming<R>(run: impl FnOnce() -> R) -> (R, WantedKeys) {
    ASSUMED.set(Some(WantedKeys::default()));
    let result = run();
    let mut assumed = ASSUMED.take().unwrap_or_default();
    assumed.dedup();
    (result, assumed)
}

/// Records that a script has completed assuming that these keys do not exist. Returns whether the result may stand
/// until that is verified.
pub(super) fn may_assume(missing: &WantedKeys) -> bool {
    ASSUMED.with_borrow_mut(|assumed| match assumed {
        Some(assumed) if !missing.iter().any(is_stand_in) => {
            assumed.extend(missing);
            true
        }
        _ => false,
    })
}

/// Runs the commands of a transaction, and returns what kept its scripts from completing.
pub fn while_finding<R>(run: impl FnOnce() -> R) -> (R, Hindrances) {
    HINDRANCES.set(Some(Hindrances::default()));
    let result = run();
    let mut met = HINDRANCES.take().unwrap_or_default();
    if !met.missing.is_empty() {
        // The transaction runs again anyway, so fetch the assumed keys too.
        ASSUMED.with_borrow(|assumed| assumed.iter().for_each(|it| met.missing.extend(it)));
    }
    met.missing.dedup();
    (result, met)
}

/// Like [`while_finding`], on the data of a group instead of copies. A script stops at the first key of another group.
pub fn while_confined<R>(run: impl FnOnce() -> R) -> (R, Hindrances) {
    HINDRANCES.set(Some(Hindrances {
        is_confined: true,
        ..Hindrances::default()
    }));
    (run(), HINDRANCES.take().unwrap_or_default())
}

pub(super) fn is_confined() -> bool {
    HINDRANCES.with_borrow(|met| met.as_ref().is_some_and(|it| it.is_confined))
}

/// Whether a script of the current transaction could not complete.
pub fn is_hindered() -> bool {
    HINDRANCES.with_borrow(|met| met.as_ref().is_some_and(|it| it.wants || it.is_put_off))
}

/// Whether the current script is part of such a transaction.
pub(super) fn is_on() -> bool {
    HINDRANCES.with_borrow(Option::is_some)
}

/// Records that the transaction has to run again with these keys.
pub(crate) fn misses(keys: &WantedKeys) {
    HINDRANCES.with_borrow_mut(|met| {
        if let Some(met) = met {
            met.wants = true;
            met.missing.extend(keys);
        }
    });
}

pub(super) fn puts_off() {
    HINDRANCES.with_borrow_mut(|met| {
        if let Some(met) = met {
            met.is_put_off = true;
        }
    });
}
