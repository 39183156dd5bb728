//! Scripts that may turn to keys that nobody has named. Within a transaction this hears of such keys, and is run again with them. Where somebody looks afterwards
//! what they hold, the scripts go on as if there were nothing: most turn to keys that they are about to make.

use std::cell::RefCell;

use super::listing::is_stand_in;

/// What has kept scripts of a transaction from taking place.
#[derive(Default)]
pub struct Hindrances {
    /// Keys that were missing, each once.
    pub missing: Vec<Vec<u8>>,
    /// One was ended for want of keys, or of the entries of a stream.
    pub wants: bool,
    /// One of them takes long, and may be put off.
    pub is_put_off: bool,
}

thread_local! {
    /// Those so far; none where no such transaction runs.
    static HINDRANCES: RefCell<Option<Hindrances>> = const { RefCell::new(None) };
    /// Keys that were taken for missing; none where nobody will look whether they are.
    static ASSUMED: RefCell<Option<Vec<Vec<u8>>>> = const { RefCell::new(None) };
}

/// Runs a command whose scripts may come to their end without keys that they turn to. Gives these keys, each once: what has come of it holds only if
/// nothing is there.
pub fn while_assuming<R>(run: impl FnOnce() -> R) -> (R, Vec<Vec<u8>>) {
    ASSUMED.set(Some(Vec::new()));
    let result = run();
    let mut assumed = ASSUMED.take().unwrap_or_default();
    assumed.sort_unstable();
    assumed.dedup();
    (result, assumed)
}

/// A script has come to its end as if these keys were missing. Whether that may stand until somebody has looked.
pub(super) fn may_assume(missing: &[Vec<u8>]) -> bool {
    ASSUMED.with_borrow_mut(|assumed| match assumed {
        Some(assumed) if !missing.iter().any(|key| is_stand_in(key)) => {
            assumed.extend_from_slice(missing);
            true
        }
        _ => false,
    })
}

/// Runs the commands of a transaction. Gives what its scripts have met with.
pub fn while_finding<R>(run: impl FnOnce() -> R) -> (R, Hindrances) {
    HINDRANCES.set(Some(Hindrances::default()));
    let result = run();
    let mut met = HINDRANCES.take().unwrap_or_default();
    if !met.missing.is_empty() {
        // It runs again in any case.
        ASSUMED.with_borrow(|assumed| met.missing.extend(assumed.iter().flatten().cloned()));
    }
    met.missing.sort_unstable();
    met.missing.dedup();
    (result, met)
}

/// Whether the script that begins is within such a transaction.
pub(super) fn is_on() -> bool {
    HINDRANCES.with_borrow(Option::is_some)
}

pub(super) fn misses(keys: &[Vec<u8>]) {
    HINDRANCES.with_borrow_mut(|met| {
        if let Some(met) = met {
            met.wants = true;
            met.missing.extend_from_slice(keys);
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
