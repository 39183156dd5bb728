//! Opens cursors on this node, and reads those of any node.

use std::sync::Arc;
use std::time::Instant;

use ringfort_control_plane::replica_search;
use ringfort_node::capability::Capability;
use ringfort_node::{steady_clock, CommandError};
use ringfort_protocol::Reply;
use ringfort_search::{
    CursorAnswer, CursorCall, CursorOwner, CursorPage, CursorRequest, Members, Pass, Query, Result,
    Table, CROWDED, TIMED_OUT,
};

use super::queries::lacks_memory;
use super::{groups, is_redefined, Search};

const NOT_FOUND: CommandError = CommandError::Fixed(&"Cursor not found");
const UNREACHABLE: &str = "TRYAGAIN the node that has the cursor does not answer";
const PAGE_LOST: &str = "UNKNOWN the node that has the cursor does not answer, and a page may be lost; run the query again";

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
        if request.call != CursorCall::Delete {
            return self.read(&request).await;
        }
        match self.call(&request, CursorCall::Delete).await? {
            CursorAnswer::Closed => Ok(b"+OK\r\n".to_vec()),
            _ => Err(CommandError::new("Cursor does not exist")),
        }
    }

    fn owner(&self, index_at: usize) -> CursorOwner {
        CursorOwner {
            user: self.session.user_name().to_vec(),
            database: self.database,
            index: self.args.as_args().at(index_at).to_vec(),
        }
    }

    async fn read(&self, peek: &CursorRequest) -> Result<Vec<u8>> {
        while Instant::now() < self.deadline(None) {
            let CursorAnswer::Page(mut page) = self.call(peek, peek.call.clone()).await? else {
                return Err(NOT_FOUND);
            };
            let definition = self.resolve(page.index.0.as_bytes()).await?;
            if !definition.extends(page.index.1) {
                return Err(NOT_FOUND);
            }
            let query = self
                .parse(&definition, std::mem::take(&mut page.arguments))
                .await?;
            match self.step(peek, page, &query).await {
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
        mut page: CursorPage,
        query: &Arc<Query>,
    ) -> Result<Option<Vec<u8>>> {
        let mut count = page.row_count();
        if let Some(pass) = page.next_batch.take() {
            let batch = self.find(query, pass).await?.into_batch();
            match self
                .call(peek, CursorCall::Append(page.version, batch))
                .await?
            {
                CursorAnswer::Full if count > 0 => {}
                CursorAnswer::Full => return Err(CommandError::Fixed(&CROWDED)),
                _ => return Ok(None),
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
        let id = match self
            .call(peek, CursorCall::Advance(page.version, count))
            .await?
        {
            CursorAnswer::Changed => peek.id.0,
            CursorAnswer::Closed => 0,
            _ => return Ok(None),
        };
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
            } else if Capability::STREAMED_SEARCH.is_in(shared.topology.semantics()) {
                replica_search::ask_cursor(shared, node, request, self.deadline(None)).await
            } else {
                continue;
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
