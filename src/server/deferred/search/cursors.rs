//! Opens cursors on this node, and reads those of any node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use ringfort_control_plane::replica_search;
use ringfort_node::auth::http_login::DEFAULT_USER;
use ringfort_node::capability::Capability;
use ringfort_node::{registry, steady_clock, CommandError};
use ringfort_protocol::Reply;
use ringfort_search::{
    CursorAnswer, CursorCall, CursorId, CursorOwner, CursorPage, CursorRequest, Members, Pass,
    Query, Result, Table, CROWDED, TIMED_OUT,
};

use super::queries::lacks_memory;
use super::{groups, is_redefined, Place, Search};

const NOT_FOUND: CommandError = CommandError::Fixed(&"Cursor not found");
const UNREACHABLE: &str = "TRYAGAIN the node that has the cursor does not answer";
const PAGE_LOST: &str = "UNKNOWN the node that has the cursor does not answer, and a page may be lost; run the query again";
const RACED: &str = "TRYAGAIN another client has read the cursor during the transaction";
const UNKNOWN_CURSOR: &str = "Cursor does not exist";

/// What a transaction has done with cursors. They change only after its commit, because it may abort or run again.
pub(super) type CursorUses = BTreeMap<CursorId, CursorUse>;

pub(super) struct CursorUse {
    request: CursorRequest,
    /// The version that the cursor has unless another client has changed it.
    version: u64,
    rows_read: usize,
    /// It was read to its end, or deleted.
    is_closed: bool,
    /// The places of the commands that have read it.
    pub places: Vec<usize>,
}

impl Search<'_> {
    /// Returns the reply with the first page.
    pub(super) async fn open_cursor(&self, table: Table) -> Result<Vec<u8>> {
        let (shared, owner) = (self.local.shared.clone(), self.owner(1));
        let members = match table.member_bytes() {
            Some(bytes) => Some(self.members(&table.query, bytes).await?),
            None => None,
        };
        let seed = (
            shared.node_id().get(),
            self.local.worker.lock().cx.rng.next_u64() as u32,
        );
        let open = move || {
            shared
                .search
                .cursors()
                .open(table, members, owner, seed, steady_clock())
        };
        let id = groups::offloaded(self.local, u64::MAX, open).await??;
        let request = CursorRequest {
            id,
            owner: self.owner(1),
            call: CursorCall::Peek(None),
        };
        let page = self.read(&request).await;
        if page.is_err() {
            // If this fails too, the cursor expires.
            let _ = self.call(&request, CursorCall::Delete).await;
        }
        page
    }

    /// The documents that match now, which take about `bytes`.
    async fn members(&self, query: &Arc<Query>, bytes: usize) -> Result<Members> {
        let attempt = async || {
            let (search, memory) = (self.local.shared.search.clone(), self.account());
            let check = move || search.cursors().check_room_for_members(bytes, &memory);
            groups::offloaded(self.local, u64::MAX, check).await??;
            let memory = self.account();
            let (all, _) = self.parts(query, &Pass::Members, memory.clone()).await?;
            groups::offloaded(self.local, all.bytes(), || Members::new(all, memory)).await
        };
        self.when_uncrowded(query, false, attempt).await
    }

    /// FT.CURSOR.
    pub(super) async fn cursor(&self, arguments: &[Vec<u8>]) -> Result<Vec<u8>> {
        let request = CursorRequest::parse(arguments, self.owner(2))?;
        if let Some(place) = self.place {
            return self.cursor_in(place, request).await;
        } else if request.call != CursorCall::Delete {
            return self.read(&request).await;
        }
        match self.call(&request, CursorCall::Delete).await? {
            CursorAnswer::Closed => Ok(b"+OK\r\n".to_vec()),
            _ => Err(CommandError::Fixed(&UNKNOWN_CURSOR)),
        }
    }

    /// FT.CURSOR in a transaction.
    async fn cursor_in(&self, place: &Place<'_>, mut request: CursorRequest) -> Result<Vec<u8>> {
        let used = |it: &CursorUse| (it.rows_read, it.is_closed);
        let used = place.cursors.borrow().get(&request.id).map(used);
        let (skipped, is_closed) = used.unwrap_or_default();
        if let CursorCall::Peek(count) = request.call {
            request.call = CursorCall::PeekPast(skipped, count);
            return match is_closed {
                true => Err(NOT_FOUND),
                false => self.read(&request).await,
            };
        }
        match self.call(&request, CursorCall::PeekPast(0, None)).await? {
            CursorAnswer::LaterPage(page, _) if !is_closed => {
                place.use_cursor(&request, &page, |it| it.is_closed = true);
                Ok(b"+OK\r\n".to_vec())
            }
            _ => Err(CommandError::Fixed(&UNKNOWN_CURSOR)),
        }
    }

    /// Changes a cursor as a transaction that has committed has used it. After an error, its pages must not be returned.
    pub(super) async fn finish_cursor(&self, used: &CursorUse) -> Result<()> {
        let advance = CursorCall::Advance(used.version, used.rows_read);
        if used.rows_read > 0 && self.call(&used.request, advance).await? == CursorAnswer::Conflict
        {
            return Err(CommandError::Fixed(&RACED));
        }
        if used.is_closed {
            // If this fails, the cursor expires.
            let _ = self.call(&used.request, CursorCall::Delete).await;
        }
        Ok(())
    }

    /// A cursor has the rows that its user may read, so only users who may read all keys share theirs.
    fn owner(&self, index_at: usize) -> CursorOwner {
        let (name, args) = (self.session.user_name(), self.args.as_args());
        let user = self
            .session
            .user
            .as_ref()
            .filter(|_| self.session.is_limited);
        let command = registry().called(&args, None);
        let reads_all = user.is_none_or(|user| {
            command.is_some_and(|it| {
                user.found_keys(it, &args, self.database)
                    .covers(&[vec![]], false)
            })
        });
        CursorOwner {
            user: match reads_all {
                _ if !Capability::SHARED_CURSORS.is_in(self.local.shared.topology.semantics()) => {
                    name.to_vec()
                }
                true => DEFAULT_USER.to_vec(),
                // No name has a line break.
                false => [name, b"\n"].concat(),
            },
            database: self.database,
            index: args.at(index_at).to_vec(),
        }
    }

    async fn read(&self, peek: &CursorRequest) -> Result<Vec<u8>> {
        while Instant::now() < self.deadline(None) {
            let (mut page, is_last) = match self.call(peek, peek.call.clone()).await? {
                CursorAnswer::Page(page) => (page, false),
                CursorAnswer::LaterPage(page, is_last) => (page, is_last),
                _ => return Err(NOT_FOUND),
            };
            let definition = self.resolve(page.index.0.as_bytes()).await?;
            if !definition.extends(page.index.1) {
                return Err(NOT_FOUND);
            }
            let query = self
                .parse(&definition, std::mem::take(&mut page.arguments))
                .await?;
            match self.step(peek, (page, is_last), &query).await {
                result if is_redefined(&result, &definition) => {}
                Ok(None) => {}
                Ok(Some(reply)) => return Ok(reply),
                Err(error) => return Err(error),
            }
        }
        Err(CommandError::Fixed(&TIMED_OUT))
    }

    /// Returns the reply for the page, unless the cursor has needed more rows, or another client was faster.
    async fn step(
        &self,
        peek: &CursorRequest,
        (mut page, is_last): (CursorPage, bool),
        query: &Arc<Query>,
    ) -> Result<Option<Vec<u8>>> {
        let mut count = page.row_count();
        let place = (self.place).filter(|_| matches!(peek.call, CursorCall::PeekPast(..)));
        if let Some(pass) = page.next_batch.take() {
            let batch = self.find(query, pass).await?.into_batch();
            match self
                .call(peek, CursorCall::Append(page.version, batch))
                .await?
            {
                CursorAnswer::Full if count > 0 => {}
                CursorAnswer::Full => return Err(CommandError::Fixed(&CROWDED)),
                answer => {
                    if let Some(place) = place.filter(|_| answer == CursorAnswer::Changed) {
                        place.use_cursor(peek, &page, |it| it.version += 1);
                    }
                    return Ok(None);
                }
            }
        }
        let table = loop {
            match self
                .with_fields(page.table(count, query.clone(), self.account()), count > 1)
                .await
            {
                result if lacks_memory(&result) && count > 1 => count /= 2,
                result => break result?,
            }
        };
        // An export must not make every key look recently used, so the keys are not touched.
        let (mut out, _keys) = self.write(table, b"*2\r\n".to_vec()).await?;
        let is_closed = match place {
            Some(place) => place.use_cursor(peek, &page, |it| {
                it.rows_read += count;
                it.is_closed = is_last && count == page.row_count();
                it.places.push(place.index);
                it.is_closed
            }),
            None => match (self.call(peek, CursorCall::Advance(page.version, count))).await? {
                CursorAnswer::Changed => false,
                CursorAnswer::Closed => true,
                _ => return Ok(None),
            },
        };
        let id = if is_closed { 0 } else { peek.id.0 };
        Reply::new(&mut out, self.proto).int(id as i64);
        Ok(Some(out))
    }

    /// Makes a call for the cursor that `to` names, at the node that has it.
    async fn call(&self, to: &CursorRequest, call: CursorCall) -> Result<CursorAnswer> {
        let (shared, topology) = (&self.local.shared, self.local.shared.topology.current());
        let failure = if matches!(call, CursorCall::Advance(..)) {
            &PAGE_LOST
        } else {
            &UNREACHABLE
        };
        let request = CursorRequest {
            id: to.id,
            owner: to.owner.clone(),
            call,
        };
        let mut result = Ok(CursorAnswer::NotFound);
        for node in topology
            .nodes
            .values()
            .filter(|it| to.id.may_be_on(it.id.get()))
        {
            let (request, search) = (request.clone(), shared.search.clone());
            let answer = if node.id == shared.node_id() {
                Some(
                    groups::offloaded(self.local, u64::MAX, move || {
                        search.cursors().answer(request, steady_clock())
                    })
                    .await?,
                )
            } else {
                replica_search::ask_cursor(shared, node, request, self.deadline(None)).await
            };
            match answer {
                Some(CursorAnswer::NotFound) => {}
                Some(answer) => return Ok(answer),
                None => result = Err(CommandError::Fixed(failure)),
            }
        }
        result
    }
}

impl Place<'_> {
    fn use_cursor<T>(
        &self,
        request: &CursorRequest,
        page: &CursorPage,
        change: impl FnOnce(&mut CursorUse) -> T,
    ) -> T {
        let unused = || CursorUse {
            request: request.clone(),
            version: page.version,
            rows_read: 0,
            is_closed: false,
            places: Vec::new(),
        };
        change((self.cursors.borrow_mut().entry(request.id)).or_insert_with(unused))
    }
}
