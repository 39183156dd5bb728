//! Runs the FT.* commands for a connection: sends definitions to the meta leader, and merges what the Raft groups find.

mod groups;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfort_control_plane::metadata::functions::{submit, sync_with_leader};
use ringfort_node::api::{OperatorRequest, Packed};
use ringfort_node::search::{Outcome, Request, Work};
use ringfort_node::Local;
use ringfort_node::{registry, steady_clock, CommandError, Session, Shared};
use ringfort_protocol::{OwnedArgs, Proto, Reply};
use ringfort_search::{
    unknown_index, write_info, Budget, CursorOwner, Definition, Query, Result, Statistics, Summary,
    Table, UnreadableIndex, NO_INDEX_TO_DROP,
};

/// The documents that FT.DROPINDEX with DD finds and deletes at a time.
const DELETED_AT_ONCE: usize = 5000;
const NO_RIGHTS: &str =
    "NOPERM this user has no permission for all keys with the prefixes of the index";
const UNEXPECTED: CommandError = CommandError::Fixed(&"ERR unexpected reply from another node");

/// One command.
struct Search<'a> {
    local: &'a Local,
    session: &'a Session,
    database: u16,
    args: &'a OwnedArgs,
}

/// Runs the command and returns its reply.
pub async fn run(local: &Local, session: &Session, database: u16, args: &OwnedArgs) -> Vec<u8> {
    let (search, began) = (
        Search {
            local,
            session,
            database,
            args,
        },
        Instant::now(),
    );
    let reply = search.run().await;
    let reply = reply.unwrap_or_else(|error| written(session.proto, |reply| error.write(reply)).0);
    search.count(&reply, began.elapsed());
    reply
}

/// Has the meta leader apply FT.CREATE, FT.DROPINDEX or a flush to the definitions, and returns the reply.
pub async fn change_indexes(shared: &Shared, database: u16, args: &OwnedArgs) -> Vec<u8> {
    let words = args.as_args().from(0).map(<[u8]>::to_vec);
    let command = std::iter::once(database.to_string().into_bytes())
        .chain(words)
        .map(Packed)
        .collect();
    submit(shared, OperatorRequest::Indexes { command }, "the indexes").await
}

fn written<T>(proto: Proto, write: impl FnOnce(&mut Reply) -> T) -> (Vec<u8>, T) {
    let mut out = Vec::new();
    let result = write(&mut Reply::new(&mut out, proto));
    (out, result)
}

impl Search<'_> {
    async fn run(&self) -> Result<Vec<u8>> {
        let (args, proto) = (self.args.as_args(), self.session.proto);
        let words = || args.from(0).map(<[u8]>::to_vec).collect::<Vec<_>>();
        match &args.at(0).to_ascii_uppercase()[..] {
            b"FT.CREATE" => {
                self.check_prefixes(&Definition::parse(&words()[1..])?, false)?;
                Ok(change_indexes(&self.local.shared, self.database, self.args).await)
            }
            b"FT.DROPINDEX" => self.drop_index().await,
            b"FT._LIST" => Ok(written(proto, |reply| self.list(reply)).0),
            b"FT.INFO" => self.info().await,
            b"FT.CURSOR" => self.cursor(words()).await,
            _ => {
                let (definition, words) = (self.definition().await?, words());
                let parse = || Query::parse(definition, words);
                self.query(
                    groups::offloaded(self.local, args.payload_bytes() as u64, parse).await??,
                )
                .await
            }
        }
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

    /// The index that the first argument names. It may be so new that only the meta leader knows it.
    async fn definition(&self) -> Result<Arc<Definition>> {
        let (shared, name) = (&self.local.shared, self.args.as_args().at(1));
        let find = || {
            shared
                .search
                .catalog(&shared.topology)
                .find(self.database, name)
                .cloned()
        };
        if let Some(definition) = find() {
            return Ok(definition);
        }
        let is_current = sync_with_leader(shared).await;
        if let Some(index) = self.unreadable() {
            let advice = "upgrade this node, or drop the index and create it again";
            return Err(CommandError::new(format!("ERR {index}; {advice}")));
        }
        find().ok_or_else(|| match is_current {
            true => unknown_index(name),
            false => CommandError::new("CLUSTERDOWN this node does not know the index, and cannot reach the cluster leader"),
        })
    }

    /// The index that the first argument names, if this node cannot read its definition.
    fn unreadable(&self) -> Option<UnreadableIndex> {
        let (shared, name) = (&self.local.shared, self.args.as_args().at(1));
        let catalog = shared.search.catalog(&shared.topology);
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

    fn owner(&self, index_at: usize) -> CursorOwner {
        let index = self.args.as_args().at(index_at).to_vec();
        CursorOwner {
            user: self.session.user_name().to_vec(),
            database: self.database,
            index,
        }
    }

    fn list(&self, reply: &mut Reply) {
        let catalog = self
            .local
            .shared
            .search
            .catalog(&self.local.shared.topology);
        let definitions = catalog
            .databases
            .get(&self.database)
            .map_or(&[][..], |it| &it.definitions);
        let unreadable = catalog.unreadable_in(self.database).map(|it| &it.name);
        let names = Vec::from_iter(definitions.iter().map(|it| &it.name).chain(unreadable));
        reply.set(names.len());
        names.iter().for_each(|it| reply.bulk(it.as_bytes()));
    }

    fn request(
        &self,
        definition: &Arc<Definition>,
        work: Work,
        query: Option<&Arc<Query>>,
    ) -> Request {
        let limit_ms = self.local.shared.settings.live().search_timeout_ms;
        let timeout_ms = query
            .and_then(|it| it.timeout_ms)
            .map_or(limit_ms, |it| it.min(limit_ms));
        let user = self
            .session
            .user
            .as_ref()
            .filter(|_| query.is_some() && !self.covers(definition, false));
        Request {
            database: self.database,
            definition: definition.clone(),
            work,
            query: query.cloned(),
            rights: user.and_then(|it| it.rights()).map(<[u8]>::to_vec),
            deadline: Instant::now() + Duration::from_millis(timeout_ms),
        }
    }

    async fn info(&self) -> Result<Vec<u8>> {
        let definition = self.definition().await?;
        let outcomes =
            groups::ask_all(self.local, self.request(&definition, Work::Summary, None)).await?;
        let summaries = outcomes.into_iter().map(|it| {
            if let Outcome::Summary(it) = it {
                Ok(it)
            } else {
                Err(UNEXPECTED)
            }
        });
        let summary = Summary::of_all(&summaries.collect::<Result<Vec<_>>>()?);
        Ok(written(self.session.proto, |reply| {
            write_info(&definition, &summary, reply)
        })
        .0)
    }

    async fn cursor(&self, words: Vec<Vec<u8>>) -> Result<Vec<u8>> {
        let (proto, owner) = (self.session.proto, self.owner(2));
        let search = self.local.shared.search.clone();
        groups::offloaded(self.local, u64::MAX, move || {
            let (out, result) = written(proto, |reply| {
                let mut cursors = search.cursors();
                cursors.command(&words[1..], &owner, steady_clock(), reply)
            });
            result.map(|()| out)
        })
        .await?
    }

    async fn query(&self, query: Query) -> Result<Vec<u8>> {
        let (proto, definition, owner) =
            (self.session.proto, query.definition.clone(), self.owner(1));
        let (shared, random) = (
            self.local.shared.clone(),
            self.local.worker.lock().cx.rng.next_u64(),
        );
        let (out, keys) = self
            .find(query, move |table| {
                let keys: Vec<Vec<u8>> = table.keys().map(<[u8]>::to_vec).collect();
                let (out, result) = written(proto, |reply| {
                    table.write(reply).map(|table| {
                        let mut cursors = shared.search.cursors();
                        cursors.open(table, owner, random, steady_clock(), reply)
                    })
                });
                // A cursor may never be read to its end, so its keys do not count as used.
                result
                    .map_or(Ok(keys), |opened| opened.map(|()| Vec::new()))
                    .map(|keys| (out, keys))
            })
            .await?;
        if !self.session.no_touch {
            groups::touch(self.local, keys, |keys| {
                self.request(&definition, Work::Touch(keys), None)
            })
            .await;
        }
        Ok(out)
    }

    /// Runs a query on all groups, and passes the result to `then`, on another thread if it is large.
    async fn find<T: Send + 'static>(
        &self,
        query: Query,
        then: impl FnOnce(Table) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let query = Arc::new(query);
        let mut request = self.request(&query.definition, Work::Run(None), Some(&query));
        let deadline = request.deadline;
        if query.needs_statistics() && groups::are_several(self.local) {
            let (mut all, first) = (
                Statistics::default(),
                self.request(&query.definition, Work::Statistics, Some(&query)),
            );
            for outcome in groups::ask_all(self.local, first).await? {
                let Outcome::Statistics(part) = outcome else {
                    return Err(UNEXPECTED);
                };
                all.add(part);
            }
            request.work = Work::Run(Some(all));
        }
        let outcomes = groups::ask_all(self.local, request).await?.into_iter();
        let parts = outcomes.map(|it| {
            if let Outcome::Part(it) = it {
                Ok(it)
            } else {
                Err(UNEXPECTED)
            }
        });
        let parts = parts.collect::<Result<Vec<_>>>()?;
        let bytes = if query.is_aggregation() {
            u64::MAX
        } else {
            parts.iter().map(|it| it.bytes()).sum()
        };
        groups::offloaded(self.local, bytes, move || {
            then(query.finish(parts, &Budget::until(deadline))?)
        })
        .await?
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
        if self.unreadable().is_some() && !deletes && !self.session.is_limited {
            return Ok(change_indexes(&self.local.shared, self.database, self.args).await);
        }
        let definition =
            self.definition()
                .await
                .map_err(|error| match error == unknown_index(args.at(1)) {
                    true => NO_INDEX_TO_DROP,
                    false => error,
                })?;
        self.check_prefixes(&definition, deletes)?;
        let mut has_more = deletes;
        while has_more {
            let words = [
                "FT.SEARCH",
                &definition.name,
                "*",
                "NOCONTENT",
                "LIMIT",
                "0",
                &DELETED_AT_ONCE.to_string(),
            ];
            let query = Query::parse(definition.clone(), words.map(Vec::from).into())?;
            let keys: Vec<Vec<u8>> = self
                .find(query, |table| {
                    Ok(table.keys().map(<[u8]>::to_vec).collect())
                })
                .await?;
            has_more = keys.len() == DELETED_AT_ONCE;
            groups::delete(self.local, self.database, keys).await?;
        }
        Ok(change_indexes(&self.local.shared, self.database, self.args).await)
    }
}
