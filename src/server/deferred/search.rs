//! Runs the FT.* commands for a connection: sends definitions to the meta leader, and merges what the Raft groups find.

mod cursors;
mod groups;
mod queries;
mod transaction;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfort_cluster::Monotonic;
use ringfort_control_plane::metadata::functions::{submit, sync_with_leader};
use ringfort_node::api::{OperatorRequest, Packed};
use ringfort_node::search::{Outcome, Request, Work};
use ringfort_node::{registry, Aside, CommandError, Local, Session, Shared};
use ringfort_protocol::{OwnedArgs, Proto, Reply};
use ringfort_search::{
    unknown_index, Account, Catalog, Definition, Info, Pass, Query, Result, Summary,
    UnreadableIndex, NO_INDEX_TO_DROP, RESULTS_MAX,
};

use transaction::Place;
pub use transaction::Searches;

/// The documents that FT.DROPINDEX with DD finds and deletes at a time.
const DELETED_AT_ONCE: usize = 5000;
const NO_RIGHTS: &str =
    "NOPERM this user has no permission for all keys with the prefixes of the index";
const UNEXPECTED: CommandError = CommandError::Fixed(&"ERR unexpected reply from another node");

/// One command.
#[derive(Clone, Copy)]
struct Search<'a> {
    local: &'a Local,
    session: &'a Session,
    database: u16,
    args: &'a OwnedArgs,
    /// Its timeout counts from here.
    began: Instant,
    proto: Proto,
    /// Set if it is part of a transaction.
    place: Option<&'a Place<'a>>,
    /// Set if it has to see all groups as they were at this time.
    instant: Option<Monotonic>,
}

/// Runs the command and returns its reply. `None` for a search whose documents keep changing: it has to run as a transaction.
pub async fn run(
    local: &Local,
    session: &Session,
    database: u16,
    args: &OwnedArgs,
) -> Option<Vec<u8>> {
    let search = Search::new(local, session, database, args);
    let result = Some(search.run().await).filter(|it| !queries::has_changed(it))?;
    let reply = search.reply_of(result);
    search.count(&reply, search.began.elapsed());
    Some(reply)
}

/// Has the meta leader apply an FT.* command or a flush to the definitions, and returns the reply.
pub async fn change_indexes(shared: &Shared, database: u16, args: &OwnedArgs) -> Vec<u8> {
    let words = args.as_args().from(0).map(<[u8]>::to_vec);
    let command = std::iter::once(database.to_string().into_bytes())
        .chain(words)
        .map(Packed)
        .collect();
    submit(shared, OperatorRequest::Indexes { command }, "the indexes").await
}

/// Drops the indexes of a flush that has removed its keys.
///
/// # Errors
/// The reply for its client.
pub async fn drop_indexes(shared: &Shared, flush: &Aside) -> std::result::Result<(), Vec<u8>> {
    const KEPT: &[u8] =
        b"-ERR the keys were removed, but their search indexes could not be dropped: ";
    let indexes = shared.search.catalog(&shared.topology);
    let is_of_all = flush.args.as_args().at(0).eq_ignore_ascii_case(b"FLUSHALL");
    if !(indexes.databases.keys()).any(|it| is_of_all || *it == flush.database) {
        return Ok(());
    }
    let reply = change_indexes(shared, flush.database, &flush.args).await;
    (reply.strip_prefix(b"-")).map_or(Ok(()), |error| Err([KEPT, error].concat()))
}

fn written<T>(proto: Proto, write: impl FnOnce(&mut Reply) -> T) -> (Vec<u8>, T) {
    let mut out = Vec::new();
    let result = write(&mut Reply::new(&mut out, proto));
    (out, result)
}

/// Whether work has failed because its index was altered or dropped. Its name may now stand for another one.
fn is_redefined<T>(result: &Result<T>, definition: &Definition) -> bool {
    result
        .as_ref()
        .is_err_and(|it| *it == unknown_index(definition.name.as_bytes()))
}

impl<'a> Search<'a> {
    fn new(local: &'a Local, session: &'a Session, database: u16, args: &'a OwnedArgs) -> Self {
        Self {
            local,
            session,
            database,
            args,
            began: Instant::now(),
            proto: session.proto,
            place: None,
            instant: None,
        }
    }

    fn began_at(self, began: Instant) -> Self {
        Self { began, ..self }
    }

    async fn reply(&self) -> Vec<u8> {
        self.reply_of(self.run().await)
    }

    fn reply_of(&self, result: Result<Vec<u8>>) -> Vec<u8> {
        result.unwrap_or_else(|error| written(self.proto, |reply| error.write(reply)).0)
    }

    async fn run(&self) -> Result<Vec<u8>> {
        let (args, proto) = (self.args.as_args(), self.proto);
        let words = || args.from(0).map(<[u8]>::to_vec).collect::<Vec<_>>();
        match &args.at(0).to_ascii_uppercase()[..] {
            b"FT.CREATE" => {
                self.check_prefixes(&Definition::parse(&words()[1..])?, false)?;
                Ok(self.submit(self.args).await)
            }
            b"FT.DROPINDEX" => self.drop_index().await,
            b"FT._LIST" => Ok(written(proto, |reply| self.list(reply)).0),
            b"FT.ALTER" => {
                let definition = self.definition().await?;
                self.check_prefixes(&definition, false)?;
                Ok(self.change(&definition).await)
            }
            b"FT.ALIASADD" | b"FT.ALIASUPDATE" | b"FT.ALIASDEL" => self.change_alias().await,
            b"FT.CURSOR" => self.cursor(&words()[1..]).await,
            name => loop {
                let definition = self.definition().await?;
                let result = match name {
                    b"FT.INFO" => self.info(&definition).await,
                    _ => {
                        let words = self.with_default_dialect(name, words());
                        self.query(self.parse(&definition, words).await?).await
                    }
                };
                if !is_redefined(&result, &definition) {
                    return result;
                }
            },
        }
    }

    /// Makes it the first option, so that the client's own overrides it, and other nodes and cursors need not know the setting.
    fn with_default_dialect(&self, name: &[u8], mut words: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        let dialect = self.local.shared.settings.live().search_default_dialect;
        if dialect > 1 && words.len() >= 3 && matches!(name, b"FT.SEARCH" | b"FT.AGGREGATE") {
            words.splice(3..3, ["DIALECT".into(), dialect.to_string().into()]);
        }
        words
    }

    /// Submits the command with the name of the index whose permissions were checked, in case an alias changes.
    async fn change(&self, definition: &Definition) -> Vec<u8> {
        let args = self.args.as_args();
        let words = [args.at(0), definition.name.as_bytes()]
            .into_iter()
            .chain(args.from(2));
        self.submit(&OwnedArgs::new(words)).await
    }

    /// Changes the definitions. A transaction does so after its commit.
    async fn submit(&self, args: &OwnedArgs) -> Vec<u8> {
        let Some(place) = self.place else {
            return change_indexes(&self.local.shared, self.database, args).await;
        };
        place.note_change(self.database, args);
        b"+OK\r\n".to_vec()
    }

    fn catalog(&self) -> Arc<Catalog> {
        let shared = &self.local.shared;
        match self.place {
            Some(place) => place.catalog(shared),
            None => shared.search.catalog(&shared.topology),
        }
    }

    /// It needs the permissions for the alias's old index and its new one.
    async fn change_alias(&self) -> Result<Vec<u8>> {
        for name in self
            .args
            .as_args()
            .from(1)
            .filter(|_| self.session.is_limited)
        {
            match self.resolve(name).await {
                Err(error) if error == unknown_index(name) => {}
                found => self.check_prefixes(&*found?, false)?,
            }
        }
        Ok(self.submit(self.args).await)
    }

    /// The command was counted when it was deferred, but without its outcome and duration.
    fn count(&self, reply: &[u8], took: Duration) {
        let (args, nanos) = (self.args.as_args(), took.as_nanos() as u64);
        let Some(command) = registry().called(&args, None) else {
            return;
        };
        let io = &self.local.worker.lock().cx.io;
        if let Some(error) = reply.strip_prefix(b"-") {
            io.stats.failed(command.id);
            io.stats.error_reply(error);
        }
        if io.slow.is_slow(nanos) {
            io.slow.record(
                io.slow.timed(command, &args, nanos),
                (&self.session.address, &self.session.name),
            );
        }
    }

    /// The index that the first argument names.
    async fn definition(&self) -> Result<Arc<Definition>> {
        self.resolve(self.args.as_args().at(1)).await
    }

    /// The index with this name or alias. It may be so new that only the meta leader knows it.
    async fn resolve(&self, name: &[u8]) -> Result<Arc<Definition>> {
        let shared = &self.local.shared;
        let find = || self.catalog().resolve(self.database, name).cloned();
        if let Some(definition) = find() {
            return Ok(definition);
        }
        let is_current = sync_with_leader(shared).await;
        if let Some(index) = self.unreadable(name) {
            let advice = "upgrade this node, or drop the index and create it again";
            return Err(CommandError::new(format!("ERR {index}; {advice}")));
        }
        find().ok_or_else(|| match is_current {
            true => unknown_index(name),
            false => CommandError::new("CLUSTERDOWN this node does not know the index, and cannot reach the cluster leader"),
        })
    }

    /// The index with this name, if this node cannot read its definition.
    fn unreadable(&self, name: &[u8]) -> Option<UnreadableIndex> {
        let catalog = self.catalog();
        let mut indexes = catalog.unreadable_in(self.database);
        indexes.find(|it| it.name.as_bytes() == name).cloned()
    }

    /// Whether the user may read all keys that an index can have, and with `writes` also write them.
    fn covers(&self, definition: &Definition, writes: bool) -> bool {
        let (args, user) = (
            self.args.as_args(),
            self.session
                .user
                .as_ref()
                .filter(|_| self.session.is_limited),
        );
        let rights = |command| {
            user.is_none_or(|it| {
                it.found_keys(command, &args, self.database)
                    .covers(&definition.prefixes, writes)
            })
        };
        registry().called(&args, None).is_some_and(rights)
    }

    fn check_prefixes(&self, definition: &Definition, writes: bool) -> Result<()> {
        self.covers(definition, writes)
            .then_some(())
            .ok_or(CommandError::Fixed(&NO_RIGHTS))
    }

    fn list(&self, reply: &mut Reply) {
        let catalog = self.catalog();
        let definitions = catalog
            .databases
            .get(&self.database)
            .map_or(&[][..], |it| &it.definitions);
        let unreadable = catalog.unreadable_in(self.database).map(|it| &it.name);
        let names = Vec::from_iter(definitions.iter().map(|it| &it.name).chain(unreadable));
        reply.set(names.len());
        names.iter().for_each(|it| reply.bulk(it.as_bytes()));
    }

    fn deadline(&self, query: Option<&Arc<Query>>) -> Instant {
        let limit_ms = self.local.shared.settings.live().search_timeout_ms;
        let timeout_ms = query
            .and_then(|it| it.timeout_ms)
            .map_or(limit_ms, |it| it.min(limit_ms));
        self.began + Duration::from_millis(timeout_ms)
    }

    fn account(&self) -> Arc<Account> {
        let shared = &self.local.shared;
        shared
            .search
            .account(shared.settings.live().maxmemory_bytes)
    }

    fn request(
        &self,
        definition: &Arc<Definition>,
        work: Work,
        query: Option<&Arc<Query>>,
    ) -> Request {
        let user = self
            .session
            .user
            .as_ref()
            .filter(|_| query.is_some() && !self.covers(definition, false));
        let place = self.place.filter(|_| !matches!(work, Work::Touch(_)));
        Request {
            transaction: place.map(|it| Arc::new(it.for_groups(&self.local.shared, definition))),
            database: self.database,
            definition: definition.clone(),
            work,
            query: query.cloned(),
            rights: user.and_then(|it| it.rights()).map(<[u8]>::to_vec),
            deadline: self.deadline(query),
            memory: self.account(),
            instant: self.instant,
            last_change: Default::default(),
        }
    }

    async fn info(&self, definition: &Arc<Definition>) -> Result<Vec<u8>> {
        let request = self.request(definition, Work::Summary, None);
        let outcomes = groups::ask_all(self.local, request, self.place).await?;
        let summaries = outcomes.into_iter().map(|it| {
            if let Outcome::Summary(it) = it {
                Ok(it)
            } else {
                Err(UNEXPECTED)
            }
        });
        let summary = Summary::of_all(&summaries.collect::<Result<Vec<_>>>()?);
        let (search, database, name) = (
            self.local.shared.search.clone(),
            self.database,
            definition.name.clone(),
        );
        let count = move || search.cursors().counts(database, &name);
        let info = Info {
            definition,
            summary: &summary,
            cursors: groups::offloaded(self.local, u64::MAX, count).await?,
            shows_keys: self.covers(definition, false),
        };
        Ok(written(self.proto, |reply| info.write(reply)).0)
    }

    async fn drop_index(&self) -> Result<Vec<u8>> {
        let args = self.args.as_args();
        let deletes = match args.from(2).collect::<Vec<_>>()[..] {
            // Older versions of redis-py send an empty argument.
            [] | [b""] => false,
            [option] if option.eq_ignore_ascii_case(b"DD") => true,
            _ => return Err(CommandError::Syntax),
        };
        // Its prefixes are unknown, so it takes a user without restrictions, and DD cannot find its keys.
        if self.unreadable(args.at(1)).is_some() && !deletes && !self.session.is_limited {
            return Ok(self.submit(self.args).await);
        }
        let definition =
            self.definition()
                .await
                .map_err(|error| match error == unknown_index(args.at(1)) {
                    true => NO_INDEX_TO_DROP,
                    false => error,
                })?;
        self.check_prefixes(&definition, deletes)?;
        if let Some(place) = self.place.filter(|_| deletes) {
            place.note_deleted(self.keys(&definition, RESULTS_MAX).await?)?;
        }
        let mut has_more = deletes && self.place.is_none();
        while has_more {
            let round = self.began_at(Instant::now());
            let keys = round.keys(&definition, DELETED_AT_ONCE).await?;
            has_more = keys.len() == DELETED_AT_ONCE;
            groups::delete(self.local, self.database, keys).await?;
        }
        Ok(self.change(&definition).await)
    }

    /// The keys of up to `count` documents.
    async fn keys(&self, definition: &Arc<Definition>, count: usize) -> Result<Vec<Vec<u8>>> {
        let (name, count) = (&definition.name, count.to_string());
        let words = ["FT.SEARCH", name, "*", "NOCONTENT", "LIMIT", "0", &count];
        let query = Query::parse(definition.clone(), words.map(Vec::from).into())?;
        let table = self.find(&Arc::new(query), Pass::Whole).await?;
        Ok(table.keys().map(<[u8]>::to_vec).collect())
    }
}
