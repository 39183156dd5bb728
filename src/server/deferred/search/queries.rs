//! Runs the passes of a query on all groups, within the node's memory for searches.

use std::sync::Arc;
use std::time::Instant;

use ringfort_node::os::clock::monotonic_clock;
use ringfort_node::search::{Outcome, Request, Work, CHANGED};
use ringfort_node::{capability::Capability, CommandError};
use ringfort_protocol::Reply;
use ringfort_search::{
    Account, Budget, Definition, Part, Pass, Query, Result, Statistics, Table, CROWDED,
};
use tokio::time::{sleep, timeout_at};

use super::groups::{self, BACKOFF_MAX, BACKOFF_MIN};
use super::{Place, Search, UNEXPECTED};

/// Attempts in which a search finds the memory taken, before it tries with less. Idle cursors do not free theirs.
const CROWDED_ATTEMPTS_MAX: usize = 3;

/// Attempts in which documents change meanwhile, before a search locks the groups.
const UNLOCKED_ATTEMPTS_MAX: usize = 3;

pub fn has_changed<T>(result: &Result<T>) -> bool {
    result.as_ref().is_err_and(|it| it.text() == CHANGED)
}

pub fn lacks_memory<T>(result: &Result<T>) -> bool {
    result
        .as_ref()
        .is_err_and(|it| groups::is_memory_error(it.text()))
}

/// The bytes by which [`groups::offloaded`] decides.
fn cost(query: &Query, all: &Part) -> u64 {
    if query.has_steps() {
        u64::MAX
    } else {
        all.bytes()
    }
}

impl Search<'_> {
    pub(super) async fn parse(
        &self,
        definition: &Arc<Definition>,
        words: Vec<Vec<u8>>,
    ) -> Result<Arc<Query>> {
        let (definition, bytes) = (
            definition.clone(),
            words.iter().map(|it| it.len() as u64).sum(),
        );
        groups::offloaded(self.local, bytes, || {
            Query::parse(definition, words).map(Arc::new)
        })
        .await?
    }

    /// Fails with [`CHANGED`] if it needs locks to see all groups at one instant.
    pub(super) async fn query(&self, query: Arc<Query>) -> Result<Vec<u8>> {
        if let Some(pass) = query.cursor_pass() {
            query.note_use();
            return self.open_cursor(self.find(&query, pass).await?).await;
        }
        let can_lock = (self.local.worker.lock().cx).has(Capability::SEARCH_IN_TRANSACTIONS);
        for _ in 0..UNLOCKED_ATTEMPTS_MAX {
            let instant = (can_lock && self.place.is_none()).then(monotonic_clock);
            let result = Self { instant, ..*self }.query_once(&query).await;
            if !has_changed(&result) {
                query.note_use();
                return result;
            }
        }
        Err(CommandError::Fixed(&CHANGED))
    }

    async fn query_once(&self, query: &Arc<Query>) -> Result<Vec<u8>> {
        let table = self.find(query, Pass::Whole).await?;
        let (out, keys) = self
            .write(self.with_fields(table, false).await?, Vec::new())
            .await?;
        if !self.session.no_touch {
            groups::touch(self.local, keys, |keys| {
                self.request(&query.definition, Work::Touch(keys), None)
            })
            .await;
        }
        Ok(out)
    }

    /// Appends the reply to `out`. Also returns the keys in it.
    pub(super) async fn write(
        &self,
        table: Table,
        mut out: Vec<u8>,
    ) -> Result<(Vec<u8>, Vec<Vec<u8>>)> {
        let (proto, took) = (self.proto, self.began.elapsed());
        let budget = Budget::new(self.deadline(Some(&table.query)), self.account());
        let bytes = if table.query.has_markup() {
            u64::MAX
        } else {
            table.bytes() as u64
        };
        groups::offloaded(self.local, bytes, move || {
            let keys = table.keys().map(<[u8]>::to_vec).collect();
            table.write(took, &budget, &mut Reply::new(&mut out, proto))?;
            Ok((out, keys))
        })
        .await?
    }

    /// The result of this pass, or of one that needs less memory.
    pub(super) async fn find(&self, query: &Arc<Query>, mut pass: Pass) -> Result<Table> {
        loop {
            let smaller = match &pass {
                Pass::Whole if query.has_deferrable_fields() => Some(Pass::Outline),
                Pass::Batch(count @ 2.., after) => Some(Pass::Batch(count / 2, after.clone())),
                _ => None,
            };
            let result = self
                .when_uncrowded(query, smaller.is_some(), async || {
                    let (all, budget) = self.parts(query, &pass, self.account()).await?;
                    let (query, pass) = (query.clone(), pass.clone());
                    groups::offloaded(self.local, cost(&query, &all), move || {
                        query.finish(all, &pass, &budget)
                    })
                    .await?
                })
                .await;
            match smaller.filter(|_| lacks_memory(&result)) {
                Some(smaller) => pass = smaller,
                None => return result,
            }
        }
    }

    pub(super) async fn with_fields(&self, table: Table, can_shrink: bool) -> Result<Table> {
        let (Some(pass), query) = (table.missing_fields(), &table.query) else {
            return Ok(table);
        };
        let (all, budget) = self
            .when_uncrowded(query, can_shrink, async || {
                self.parts(query, &pass, table.memory.remainder()).await
            })
            .await?;
        groups::offloaded(self.local, cost(query, &all), move || {
            table.fill(all, &budget)
        })
        .await?
    }

    /// Repeats an attempt while other searches have the memory that it needs, but not for long if the caller `can_shrink` it.
    pub(super) async fn when_uncrowded<T>(
        &self,
        query: &Arc<Query>,
        can_shrink: bool,
        attempt: impl AsyncFn() -> Result<T>,
    ) -> Result<T> {
        let (mut turn, mut backoff, mut attempts) = (None, BACKOFF_MIN, 0);
        loop {
            let error = match attempt().await {
                Err(error) if error.text() == CROWDED => error,
                result => return result,
            };
            let deadline = self.deadline(Some(query));
            if turn.is_none() {
                turn = timeout_at(deadline.into(), self.local.shared.search.crowded.acquire())
                    .await
                    .ok();
            }
            attempts += 1;
            if can_shrink && attempts == CROWDED_ATTEMPTS_MAX
                || Instant::now() + backoff >= deadline
            {
                return Err(error);
            }
            // Searches at two nodes can take each other's memory, so they must not repeat in step.
            let jitter = self.local.worker.lock().cx.rng.fraction();
            sleep(backoff.mul_f64(jitter)).await;
            backoff = BACKOFF_MAX.min(4 * backoff);
        }
    }

    /// The merged parts of all groups, and the budget that counts them.
    pub(super) async fn parts(
        &self,
        query: &Arc<Query>,
        pass: &Pass,
        memory: Arc<Account>,
    ) -> Result<(Part, Budget)> {
        let request = |work| Request {
            memory: memory.clone(),
            ..self.request(&query.definition, work, Some(query))
        };
        let mut statistics = None;
        let has_own_part = self.place.is_some_and(Place::has_documents);
        if query.needs_statistics(pass) && (has_own_part || groups::are_several(self.local)) {
            let all: &mut Statistics = statistics.get_or_insert_default();
            for outcome in
                groups::ask_all(self.local, request(Work::Statistics), self.place).await?
            {
                let Outcome::Statistics(part) = outcome else {
                    return Err(UNEXPECTED);
                };
                all.add(part);
            }
        }
        let request = request(Work::Pass(statistics, pass.clone()));
        let budget = request.budget();
        match <[Outcome; 1]>::try_from(groups::ask_all(self.local, request, self.place).await?) {
            Ok([Outcome::Part(all)]) => Ok((all, budget)),
            _ => Err(UNEXPECTED),
        }
    }
}
