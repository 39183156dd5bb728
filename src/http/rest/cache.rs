//! The routes of the cache console. Responses of the cluster are shared between callers for a
//! moment, and filtered by each caller's permissions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::{Extension, Json};
use serde::Serialize;
use tokio::sync::Mutex;
use utoipa::ToSchema;

use ringfort_node::api::{
    shown, CacheView, IndexView, OperatorAnswer, OperatorRequest, Packed, SurveyedKey,
    BIGGEST_KEYS_MAX,
};
use ringfort_node::auth::http_login::HttpRight;

use super::failure::HttpRefusal;
use super::gate::forbidden;
use super::intake::Query;
use super::prefixes::{by_prefix, PrefixView};
use super::RequestContext;

const STATS_SHARED_FOR: Duration = Duration::from_millis(1_900);
const SURVEY_SHARED_FOR: Duration = Duration::from_millis(4_500);
const ANSWERS_MAX: usize = 8;

/// The latest responses of the cluster.
#[derive(Default)]
pub(super) struct SharedAnswers(Mutex<VecDeque<(OperatorRequest, Instant, Arc<OperatorAnswer>)>>);

impl SharedAnswers {
    async fn ask(
        &self,
        context: &RequestContext,
        request: OperatorRequest,
        shared_for: Duration,
    ) -> Result<Arc<OperatorAnswer>, HttpRefusal> {
        // Concurrent requests wait here and share the response.
        let mut answers = self.0.lock().await;
        answers.retain(|(_, until, _)| Instant::now() < *until);
        if let Some((.., answer)) = answers.iter().find(|(asked, ..)| *asked == request) {
            return Ok(answer.clone());
        }
        let answer = Arc::new(context.ask(request.clone()).await?);
        answers.truncate(ANSWERS_MAX - 1);
        answers.push_front((request, Instant::now() + shared_for, answer.clone()));
        Ok(answer)
    }
}

/// Returns the hit ratio, evictions, keys, memory, errors and latency of the cluster and of each
/// database.
#[utoipa::path(get, path = "/v1/cache", tag = "cluster",
    params(
        ("since" = Option<u64>, Query, description = "Also return the history from this Unix time in seconds; 0 for the whole hour"),
        ("database" = Option<u16>, Query, description = "The database whose history is returned; by default all together"),
    ),
    responses((status = 200, description = "The figures", body = CacheView), HttpRefusal))]
pub(super) async fn cache(
    Extension(shared): Extension<Arc<SharedAnswers>>,
    context: RequestContext,
    query: Query,
) -> Result<Json<CacheView>, HttpRefusal> {
    query.only(&["since", "database"])?;
    let since = query.text("since").map(|_| query.whole_number("since"));
    let request = OperatorRequest::Cache {
        database: chosen_database(&context, &query)?,
        since: since.transpose()?,
    };
    match &*shared.ask(&context, request, STATS_SHARED_FOR).await? {
        OperatorAnswer::Cache(view) => Ok(Json((**view).clone())),
        other => Err(HttpRefusal::other(other)),
    }
}

/// What the keys that the user may read consist of.
#[derive(Serialize, ToSchema)]
pub(super) struct KeysReport {
    /// Largest first.
    prefixes: Vec<PrefixView>,
    /// Biggest first.
    biggest: Vec<BigKeyView>,
    /// From 0 to 1. Below 1, the first pass over the keys is in progress: repeat the request.
    progress: f32,
    /// The nodes that the report lacks, each with the reason.
    missing: Vec<String>,
}

#[derive(Serialize, ToSchema)]
struct BigKeyView {
    /// Binary data and control characters are escaped, as in `\xff`.
    key: String,
    /// The exact name; null if it is longer than 512 bytes, in which case `key` is its start.
    #[schema(value_type = Option<String>)]
    base64: Option<Packed>,
    database: u16,
    /// The type, as reported by TYPE.
    kind: String,
    memory_bytes: u64,
}

/// Returns memory and hit ratio by key prefix, and the biggest keys. The nodes sample keys for two
/// minutes after each request.
#[utoipa::path(get, path = "/v1/cache/keys", tag = "keys",
    params(("database" = Option<u16>, Query, description = "Only this database; by default all")),
    responses((status = 200, description = "Prefixes and biggest keys", body = KeysReport), HttpRefusal))]
pub(super) async fn keys(
    Extension(shared): Extension<Arc<SharedAnswers>>,
    context: RequestContext,
    query: Query,
) -> Result<Json<KeysReport>, HttpRefusal> {
    query.only(&["database"])?;
    let (database, user) = (chosen_database(&context, &query)?, &context.user);
    if !user.may_by_http(HttpRight::Browse) {
        return Err(forbidden(user, "read keys", HttpRight::Browse.name()));
    }
    let answer = (shared.ask(&context, OperatorRequest::Keys, SURVEY_SHARED_FOR)).await?;
    let OperatorAnswer::Keys(survey) = &*answer else {
        return Err(HttpRefusal::other(&answer));
    };
    let is_shown = |key: &SurveyedKey| {
        database.is_none_or(|database| database == key.database)
            && match key.is_truncated {
                // A pattern may depend on the end of the name.
                true => user.may_browse_all(key.database),
                false => user.may_browse(&key.name.0, key.database),
            }
    };
    let biggest = survey.biggest.iter().filter(|big| is_shown(&big.key));
    let biggest = biggest.take(BIGGEST_KEYS_MAX).map(|big| BigKeyView {
        key: shown(&big.key.name.0),
        base64: (!big.key.is_truncated).then(|| big.key.name.clone()),
        database: big.key.database,
        kind: big.kind.clone(),
        memory_bytes: big.bytes,
    });
    Ok(Json(KeysReport {
        prefixes: by_prefix(survey.samples.iter().filter(|it| is_shown(&it.key))),
        biggest: biggest.collect(),
        progress: survey.progress,
        missing: survey.missing.clone(),
    }))
}

/// Lists the search indexes over keys that the user may read, with their size on this node.
#[utoipa::path(get, path = "/v1/cache/indexes", tag = "keys",
    params(("database" = Option<u16>, Query, description = "Only this database; by default all")),
    responses((status = 200, description = "The indexes", body = Vec<IndexView>), HttpRefusal))]
pub(super) async fn indexes(
    context: RequestContext,
    query: Query,
) -> Result<Json<Vec<IndexView>>, HttpRefusal> {
    query.only(&["database"])?;
    let (chosen, user) = (chosen_database(&context, &query)?, &context.user);
    if !user.may_by_http(HttpRight::Browse) {
        return Err(forbidden(user, "list indexes", HttpRight::Browse.name()));
    }
    let is_shown = |prefix: &[u8], database| {
        chosen.is_none_or(|it| it == database) && user.may_browse(prefix, database)
    };
    Ok(Json(context.node.indexes(&is_shown)))
}

fn chosen_database(context: &RequestContext, query: &Query) -> Result<Option<u16>, HttpRefusal> {
    let given = query.text("database");
    (given.map(|_| query.database(context.node.settings()))).transpose()
}
