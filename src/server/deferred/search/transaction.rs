//! Runs the searches of a paused transaction, which has locked all groups. Each one sees the groups without the keys that the
//! transaction has changed by then, these keys as they were then, and the indexes as the transaction has defined them by then.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use ringfort_node::search::serve::Ready;
use ringfort_node::search::{InTransaction, SharedDocument, Unindexed};
use ringfort_node::txn::pause::Resume;
use ringfort_node::{Aside, AsideTask, CommandError, Local, SearchView, Session, Shared, Steps};
use ringfort_protocol::{OwnedArgs, ReplyLimit};
use ringfort_search::{Catalog, Clock, Definition, Result, RESULTS_MAX};

use super::cursors::CursorUses;
use super::{written, Search};

const TOO_MANY_DOCUMENTS: CommandError = CommandError::Fixed(
    &"ERR the index has too many documents to delete in a transaction; drop it outside of MULTI",
);

/// The commands that change definitions, other than flushes.
const CHANGES: [&str; 6] = [
    "FT.CREATE",
    "FT.ALTER",
    "FT.DROPINDEX",
    "FT.ALIASADD",
    "FT.ALIASUPDATE",
    "FT.ALIASDEL",
];

type Documents = BTreeMap<Vec<u8>, Option<SharedDocument>>;

/// The searches of one EXEC.
pub struct Searches {
    began: Instant,
    /// The attempt that has last run again to delete documents.
    deleting: Option<[u8; 16]>,
    /// An index for which the last attempt was abandoned, and its database.
    unbuilt: Option<(u16, Arc<Definition>)>,
    run: Run,
}

/// What the searches of one run of the transaction have seen and done so far.
#[derive(Default)]
struct Run {
    id: [u8; 16],
    databases: BTreeMap<u16, Documents>,
    changes: RefCell<Vec<(u16, OwnedArgs)>>,
    cursors: RefCell<CursorUses>,
    /// How many of the asides after the commit stand before the last search.
    asides_passed: usize,
    /// By place. An FT.DROPINDEX has one only if it has failed.
    replies: BTreeMap<usize, Vec<u8>>,
    /// What is left for further ones. `None` before the first.
    room: Option<ReplyLimit>,
}

/// The state of a transaction at the place of a search.
pub(super) struct Place<'a> {
    id: [u8; 16],
    /// The index of its reply in that of EXEC.
    pub index: usize,
    view: &'a SearchView,
    documents: &'a Documents,
    /// The transaction's changes of definitions so far, with their databases. They are made after the commit.
    changes: &'a RefCell<Vec<(u16, OwnedArgs)>>,
    pub cursors: &'a RefCell<CursorUses>,
    /// The documents that an FT.DROPINDEX has found.
    found: RefCell<Vec<Vec<u8>>>,
    /// The index, if it is still being built.
    pub unbuilt: RefCell<Option<Arc<Definition>>>,
}

impl Searches {
    pub fn begin() -> Self {
        Self {
            began: Instant::now(),
            deleting: None,
            unbuilt: None,
            run: Run::default(),
        }
    }

    /// Forgets the previous run. `id` is the owner of the locks.
    pub fn start_run(&mut self, id: [u8; 16]) {
        self.run = Run {
            id,
            ..Run::default()
        };
    }

    /// Runs the next search, whose view has the index `at`. Returns how the pause ends if the transaction has to run again.
    pub async fn search(
        &mut self,
        (local, session, steps): (&Local, &Session, &Steps),
        at: usize,
        call: &Aside,
        mut view: SearchView,
    ) -> Option<Resume> {
        let run = &mut self.run;
        let documents = run.databases.entry(view.database).or_default();
        if !view.is_delta {
            documents.clear();
        }
        documents.extend(std::mem::take(&mut view.documents));
        let place = Place {
            id: run.id,
            index: call.place,
            view: &view,
            documents,
            changes: &run.changes,
            cursors: &run.cursors,
            found: RefCell::default(),
            unbuilt: RefCell::default(),
        };
        let mut asides = steps.after[run.asides_passed..].iter().peekable();
        while let Some(aside) = asides.next_if(|it| it.place < call.place) {
            place.foresee(local, session, aside).await;
        }
        // The aside of an FT.DROPINDEX is foreseen by its search.
        let drops = asides.next_if(|it| it.place == call.place).is_some();
        run.asides_passed = steps.after.len() - asides.len();
        let search = place.search(local, session, call);
        let reply = search.reply().await;
        if let Some(definition) = place.unbuilt.take() {
            if search.began_at(self.began).deadline(None) > Instant::now() {
                self.unbuilt = Some((call.database, definition));
                return Some(Resume::Abandon);
            }
        }
        let (found, has_failed) = (place.found.take(), reply.starts_with(b"-"));
        // Under the same locks, documents only go away, by expiry or eviction.
        let may_be_fewer = self.deleting == Some(run.id) && !has_failed;
        let deleted = BTreeSet::from_iter(&view.deleted);
        if !found.iter().all(|it| deleted.contains(it))
            || found.len() < deleted.len() && !may_be_fewer
        {
            self.deleting = Some(run.id);
            return Some(Resume::Delete(at, found));
        }
        // After a lost lock, the transaction starts over.
        if !reply.starts_with(b"-RF.") && (has_failed || !drops) {
            search.count(&reply, search.began.elapsed());
        }
        if has_failed || !drops {
            let all = || local.worker.lock().cx.io.own_reply_limit();
            let reply = run.room.get_or_insert_with(all).charge(reply);
            run.replies.insert(call.place, reply);
        }
        None
    }

    /// The last run has committed. Advances its cursors, and returns its replies by place.
    pub async fn finish(self, local: &Local, session: &Session) -> BTreeMap<usize, Vec<u8>> {
        let (mut replies, args) = (self.run.replies, OwnedArgs::default());
        for used in self.run.cursors.into_inner().into_values() {
            let search = Search::new(local, session, session.database, &args);
            if let Err(error) = search.finish_cursor(&used).await {
                let reply = written(session.proto, |reply| error.write(reply)).0;
                replies.extend(used.places.iter().map(|it| (*it, reply.clone())));
            }
        }
        replies
    }

    /// Waits for the index that the last attempt has found incomplete. Returns false if there is none.
    pub async fn await_index(&mut self, local: &Local, session: &Session) -> bool {
        let Some((database, definition)) = self.unbuilt.take() else {
            return false;
        };
        let args = OwnedArgs::new(["FT.INFO", &definition.name]);
        let search = Search::new(local, session, database, &args).began_at(self.began);
        // The next attempt reports any error.
        let _ = search.keys(&definition, 0).await;
        true
    }
}

impl Place<'_> {
    fn search<'a>(&'a self, local: &'a Local, session: &'a Session, call: &'a Aside) -> Search<'a> {
        Search {
            proto: self.view.proto,
            place: Some(self),
            ..Search::new(local, session, call.database, &call.args)
        }
    }

    /// Notes what an aside will do to the definitions.
    async fn foresee(&self, local: &Local, session: &Session, aside: &Aside) {
        let name = aside.args.as_args().at(0);
        if aside.task == AsideTask::DropIndexes {
            self.note_change(aside.database, &aside.args);
        } else if (CHANGES.iter()).any(|it| name.eq_ignore_ascii_case(it.as_bytes())) {
            // If it fails, it notes nothing.
            self.search(local, session, aside).reply().await;
        }
    }

    pub(super) fn note_change(&self, database: u16, args: &OwnedArgs) {
        self.changes.borrow_mut().push((database, args.clone()));
    }

    /// Notes the documents that an FT.DROPINDEX has to delete.
    pub(super) fn note_deleted(&self, keys: Vec<Vec<u8>>) -> Result<()> {
        if keys.len() == RESULTS_MAX {
            return Err(TOO_MANY_DOCUMENTS);
        }
        self.found.replace(keys);
        Ok(())
    }

    pub(super) fn catalog(&self, shared: &Shared) -> Arc<Catalog> {
        let mut catalog = shared.search.catalog(&shared.topology);
        for (database, args) in &*self.changes.borrow() {
            let words = Vec::from_iter(args.as_args().from(0).map(<[u8]>::to_vec));
            let changed = catalog.after(*database, &words);
            catalog = changed.unwrap_or(catalog);
        }
        catalog
    }

    /// Whether the groups have keys of its database, which they have not after a flush.
    pub(super) fn uses_groups(&self) -> bool {
        self.view.origin.is_some()
    }

    pub(super) fn has_documents(&self) -> bool {
        !self.documents.is_empty()
    }

    /// What the groups have to know.
    pub(super) fn for_groups(&self, shared: &Shared, definition: &Definition) -> InTransaction {
        let (database, name) = (self.view.database, definition.name.as_bytes());
        let kept = shared.search.catalog(&shared.topology);
        let is_kept = (kept.find(database, name)).is_some_and(|it| it.id == definition.id);
        let origin = self.view.origin.filter(|it| *it != database || !is_kept);
        let replaced = self.documents.keys().filter(|it| definition.covers(it));
        InTransaction {
            id: self.id,
            replaced: replaced.cloned().collect(),
            unindexed: origin.map(|database| Unindexed {
                database,
                definition: definition.arguments.clone(),
            }),
        }
    }

    /// The transaction's own documents.
    pub(super) fn own_part(&self, definition: &Definition) -> Option<Ready> {
        let covered = self.documents.iter().filter(|it| definition.covers(it.0));
        let documents = covered.filter_map(|(key, it)| Some((key.clone(), it.clone()?)));
        let documents = Some(Vec::from_iter(documents)).filter(|it| !it.is_empty())?;
        let (shard, wall) = (self.view.now, self.view.now);
        Some(Ready::Unindexed(documents, Clock { shard, wall }))
    }
}
