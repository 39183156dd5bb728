//! A bounded queue that passes admin requests from the HTTP thread to the worker that runs the
//! control plane.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};

use tokio::sync::{mpsc, oneshot};

use super::request::{OperatorAnswer, OperatorError, OperatorRequest, Refusal};

/// Maximum number of queued requests; further ones are refused.
const WAITING_MAX: usize = 64;

/// A pending response.
pub type AnswerFuture = Pin<Box<dyn Future<Output = OperatorAnswer> + Send>>;

/// A request and its response channel.
pub struct PendingAdminRequest {
    pub request: OperatorRequest,
    answer: oneshot::Sender<OperatorAnswer>,
}

impl PendingAdminRequest {
    /// Completes when the caller stops waiting.
    pub async fn gone(&mut self) {
        self.answer.closed().await;
    }

    /// Sends the response, unless the caller is gone.
    pub fn answer(self, answer: OperatorAnswer) {
        let _ = self.answer.send(answer);
    }
}

/// A node's queue of admin requests.
pub struct AdminQueue {
    requests: mpsc::Sender<PendingAdminRequest>,
    /// The receiver, until the control plane takes it.
    waiting: Mutex<Option<mpsc::Receiver<PendingAdminRequest>>>,
}

impl Default for AdminQueue {
    fn default() -> Self {
        let (requests, waiting) = mpsc::channel(WAITING_MAX);
        Self {
            requests,
            waiting: Mutex::new(Some(waiting)),
        }
    }
}

impl AdminQueue {
    /// Takes the receiver, with any requests already queued. `None` if it was taken before.
    pub fn open(&self) -> Option<mpsc::Receiver<PendingAdminRequest>> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.take()
    }

    /// Whether the receiver has been taken.
    pub fn is_open(&self) -> bool {
        let waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.is_none()
    }

    /// Submits a request. The future always resolves, even if the node shuts down.
    pub fn ask(&self, request: OperatorRequest) -> AnswerFuture {
        let lost = shutting_down(request.changes());
        match self.submit(request) {
            Ok(answer) => Box::pin(async { answer.await.unwrap_or(lost.into()) }),
            Err(error) => Box::pin(std::future::ready(error.into())),
        }
    }

    /// The same for a thread without a runtime.
    pub fn ask_blocking(&self, request: OperatorRequest) -> OperatorAnswer {
        let lost = shutting_down(request.changes());
        let answer = (self.submit(request)).and_then(|it| it.blocking_recv().map_err(|_| lost));
        answer.unwrap_or_else(OperatorAnswer::Refused)
    }

    fn submit(
        &self,
        request: OperatorRequest,
    ) -> Result<oneshot::Receiver<OperatorAnswer>, OperatorError> {
        let (answer, answered) = oneshot::channel();
        match self
            .requests
            .try_send(PendingAdminRequest { request, answer })
        {
            Ok(()) => Ok(answered),
            Err(mpsc::error::TrySendError::Full(_)) => Err(OperatorError::new(
                Refusal::Unavailable,
                "too many admin requests are pending on this node; retry later",
            )),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(shutting_down(false)),
        }
    }
}

fn shutting_down(may_have_changed: bool) -> OperatorError {
    let kind = match may_have_changed {
        true => Refusal::Unknown,
        false => Refusal::Unavailable,
    };
    OperatorError::new(kind, "this node is shutting down; use another node")
}

/// An immediate error response.
pub fn refused(kind: Refusal, reason: impl Into<String>) -> AnswerFuture {
    let error = OperatorError::new(kind, reason);
    Box::pin(std::future::ready(error.into()))
}

#[cfg(test)]
mod tests {
    use super::super::Done;
    use super::*;

    fn kind(answer: OperatorAnswer) -> Refusal {
        match answer {
            OperatorAnswer::Refused(error) => error.kind,
            other => panic!("{other:?}"),
        }
    }

    fn order() -> OperatorRequest {
        OperatorRequest::Undrain {
            node: "abcd".into(),
        }
    }

    #[tokio::test]
    async fn one_answers_also_what_was_asked_before() {
        let queue = AdminQueue::default();
        let answer = queue.ask(order());
        assert!(!queue.is_open());
        let mut asked = queue.open().unwrap();
        assert!(queue.open().is_none() && queue.is_open());
        asked
            .try_recv()
            .unwrap()
            .answer(OperatorAnswer::Done(Done::default()));
        assert_eq!(answer.await, OperatorAnswer::Done(Done::default()));
    }

    #[tokio::test]
    async fn what_is_asked_is_answered() {
        let queue = AdminQueue::default();
        let mut asked = queue.open().unwrap();
        let answer = queue.ask(OperatorRequest::Shards);
        let request = asked.recv().await.unwrap();
        assert_eq!(request.request, OperatorRequest::Shards);
        request.answer(OperatorAnswer::Shards(Vec::new()));
        assert_eq!(answer.await, OperatorAnswer::Shards(Vec::new()));
    }

    #[tokio::test]
    async fn of_an_order_that_got_no_answer_nobody_knows_what_became() {
        let queue = AdminQueue::default();
        let mut asked = queue.open().unwrap();
        let (ordered, read) = (queue.ask(order()), queue.ask(OperatorRequest::Cluster));
        drop((asked.recv().await, asked.recv().await));
        assert_eq!(kind(ordered.await), Refusal::Unknown);
        assert_eq!(kind(read.await), Refusal::Unavailable);
        drop(asked);
        assert_eq!(kind(queue.ask(order()).await), Refusal::Unavailable);
    }

    #[tokio::test]
    async fn questions_beyond_the_bound_are_refused() {
        let queue = AdminQueue::default();
        let _asked = queue.open().unwrap();
        let waiting: Vec<_> = (0..WAITING_MAX).map(|_| queue.ask(order())).collect();
        assert_eq!(kind(queue.ask(order()).await), Refusal::Unavailable);
        drop(waiting);
    }
}
