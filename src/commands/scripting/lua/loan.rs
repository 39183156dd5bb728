//! Lends a group's data to a script on a background thread, in short time slices during which the worker waits. The
//! data may change between slices, so the lender validates the script's result.

use std::cell::Cell;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ringfort_store::{Databases, Limits};

/// The length of a time slice. The script's current command may overrun it.
const LENT_FOR: Duration = Duration::from_millis(1);
/// How often a script that waits for the data checks whether it has been killed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
struct Lent {
    databases: *const Databases,
    until: Instant,
}

// SAFETY: it stands for the `&Databases` that `Loan::lend` holds until the loan has ended.
unsafe impl Send for Lent where Databases: Sync {}

enum State {
    /// The worker has the data.
    Back,
    Lent(Lent),
    /// The data will not be lent again.
    Over,
}

/// The state that the worker and the script share.
pub struct Loan {
    state: Mutex<State>,
    changed: Condvar,
    /// The first data version that the script saw, and whether it has seen a different one since.
    version: Mutex<(Option<u64>, bool)>,
}

impl Default for Loan {
    fn default() -> Self {
        Self {
            state: Mutex::new(State::Back),
            changed: Condvar::new(),
            version: Mutex::default(),
        }
    }
}

impl Loan {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, state: State) {
        *self.state() = state;
        self.changed.notify_all();
    }

    /// Whether the script has seen no other version of the data.
    pub fn was_always_of(&self, version: u64) -> bool {
        let seen = self.version.lock();
        let (first, is_changed) = *seen.unwrap_or_else(PoisonError::into_inner);
        !is_changed && first.is_none_or(|first| first == version)
    }

    /// Lends the data and blocks until it is returned. `version` must change whenever the data does.
    pub fn lend(&self, databases: &Databases, version: u64) {
        {
            let seen = self.version.lock();
            let (first, is_changed) = &mut *seen.unwrap_or_else(PoisonError::into_inner);
            *is_changed |= *first.get_or_insert(version) != version;
        }
        let mut state = self.state();
        if matches!(*state, State::Over) {
            return;
        }
        *state = State::Lent(Lent {
            databases,
            until: Instant::now() + LENT_FOR,
        });
        self.changed.notify_all();
        while matches!(*state, State::Lent(_)) {
            let waited = self.changed.wait(state);
            state = waited.unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Ends the loan for good.
    pub fn end(&self) {
        self.set(State::Over);
    }
}

/// The script's side of a loan.
pub struct Borrower {
    loan: Arc<Loan>,
    /// Asks the worker to lend the data soon.
    ask: Box<dyn Fn()>,
    held: Cell<Option<Lent>>,
    is_over: Cell<bool>,
    /// The empty data that the script sees after the loan has ended.
    nothing: Databases,
}

impl Borrower {
    /// `databases`: how many the group has.
    pub fn new(loan: Arc<Loan>, ask: Box<dyn Fn()>, databases: usize) -> Self {
        Self {
            loan,
            ask,
            held: Cell::new(None),
            is_over: Cell::new(false),
            nothing: Databases::new(databases, (0, 0), Limits::default()),
        }
    }

    /// Borrows the data until [`Borrower::rest`] is called, waiting for it if necessary. Gives up if `is_killed`
    /// returns true.
    pub fn databases(&self, is_killed: impl Fn() -> bool) -> &Databases {
        if let Some(lent) = self.held.get() {
            // SAFETY: `Loan::lend` borrows the data until `rest` or `drop` ends the loan, and the
            // result is not used after either.
            return unsafe { &*lent.databases };
        }
        if !self.is_over.get() {
            (self.ask)();
        }
        let mut state = self.loan.state();
        loop {
            match &*state {
                State::Lent(lent) => {
                    self.held.set(Some(*lent));
                    // SAFETY: the loan is in progress, as above.
                    return unsafe { &*lent.databases };
                }
                State::Back if !is_killed() => {
                    let waited = self.loan.changed.wait_timeout(state, POLL_INTERVAL);
                    state = waited.unwrap_or_else(PoisonError::into_inner).0;
                }
                _ => {
                    self.is_over.set(true);
                    return &self.nothing;
                }
            }
        }
    }

    /// Whether the loan has ended, so that the script has since seen empty data.
    pub fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Returns the data if the time slice is over. Called between commands and while the script computes.
    ///
    /// # Safety
    /// No reference that [`Borrower::databases`] has returned may be used afterwards.
    pub unsafe fn rest(&self) {
        if self
            .held
            .get()
            .is_some_and(|lent| Instant::now() >= lent.until)
        {
            self.held.set(None);
            self.loan.set(State::Back);
        }
    }
}

impl Drop for Borrower {
    fn drop(&mut self) {
        self.loan.end();
    }
}
