//! Records the operations of clients, with their times and outcomes. Independent of the commands and of the checkers.

use super::time::Micros;

/// What a client knows of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperationOutcome<R> {
    /// It returned this reply at this time.
    Ok(Micros, R),
    /// It was refused, and will never take effect.
    Failed,
    /// It takes effect at most once, at any time after the call.
    Unknown,
}

/// One call of one client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation<C, R> {
    pub client: u32,
    pub command: C,
    pub called: Micros,
    pub outcome: OperationOutcome<R>,
}

/// The operations on one key, in the order of their calls.
#[derive(Debug, Clone)]
pub struct History<C, R> {
    operations: Vec<Operation<C, R>>,
}

/// An operation's index in its history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallId(usize);

impl<C, R> Default for History<C, R> {
    fn default() -> Self {
        Self {
            operations: Vec::new(),
        }
    }
}

impl<C, R> History<C, R> {
    /// Records a call. Its outcome is unknown until one is recorded.
    pub fn call(&mut self, client: u32, command: C, now: Micros) -> CallId {
        // The checkers rely on calls being recorded in time order.
        assert!(
            self.operations.last().is_none_or(|last| last.called <= now),
            "a call was noted late"
        );
        self.operations.push(Operation {
            client,
            command,
            called: now,
            outcome: OperationOutcome::Unknown,
        });
        CallId(self.operations.len() - 1)
    }

    /// Records a reply.
    pub fn answered(&mut self, call: CallId, now: Micros, reply: R) {
        self.end(call, OperationOutcome::Ok(now, reply));
    }

    /// Records that a call was refused and certainly had no effect.
    pub fn failed(&mut self, call: CallId) {
        self.end(call, OperationOutcome::Failed);
    }

    /// All operations so far.
    #[must_use]
    pub fn operations(&self) -> &[Operation<C, R>] {
        &self.operations
    }

    fn end(&mut self, call: CallId, outcome: OperationOutcome<R>) {
        let operation = &mut self.operations[call.0];
        let is_open = matches!(operation.outcome, OperationOutcome::Unknown);
        assert!(is_open, "a call ended twice");
        operation.outcome = outcome;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_unknown_until_more_is_heard() {
        let mut history = History::default();
        let one = history.call(1, "a", 10);
        let two = history.call(2, "b", 11);
        history.call(3, "c", 12);
        history.answered(one, 20, 7);
        history.failed(two);
        let outcomes: Vec<&OperationOutcome<i32>> =
            history.operations().iter().map(|op| &op.outcome).collect();
        assert_eq!(
            outcomes,
            [
                &OperationOutcome::Ok(20, 7),
                &OperationOutcome::Failed,
                &OperationOutcome::Unknown
            ]
        );
    }

    #[test]
    #[should_panic(expected = "ended twice")]
    fn a_second_answer_is_a_bug() {
        let mut history = History::default();
        let call = history.call(1, "a", 10);
        history.answered(call, 20, 7);
        history.failed(call);
    }
}
