//! The time and the memory that a query may use.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Instant;

use ringfort_commands::CommandError;

use crate::{Account, Result};

pub const TIMED_OUT: &str = "ERR Timeout limit was reached";

/// The clock is read after this many steps. A step is about one lookup.
const STEPS_PER_CHECK: usize = 4096;

pub struct Budget {
    deadline: Instant,
    steps: Cell<usize>,
    pub(crate) memory: Arc<Account>,
}

impl Budget {
    pub fn new(deadline: Instant, memory: Arc<Account>) -> Self {
        let steps = Cell::new(STEPS_PER_CHECK);
        Self {
            deadline,
            steps,
            memory,
        }
    }

    /// # Errors
    /// The deadline has passed.
    pub fn spend(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get() + steps);
        if self.steps.get() >= STEPS_PER_CHECK {
            self.steps.set(0);
            if Instant::now() >= self.deadline {
                return Err(CommandError::Fixed(&TIMED_OUT));
            }
        }
        Ok(())
    }
}
