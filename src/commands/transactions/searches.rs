//! The searches of a transaction that runs on copies. The run cannot search, so it records what the transaction has changed by the
//! place of each search. The searches follow while the transaction [pauses](super::pauses).

use ringfort_protocol::{Args, OwnedArgs, Proto, Reply};
use ringfort_store::{Databases, SharedDocument, Timestamp};

use super::packed::Packing;
use super::pauses::{View, VIEWS};
use super::{Aside, AsideTask, PausedFor, Steps};
use crate::internal::recording::{self, Progress};
use crate::run_on::run_on;
use crate::{registry, Call, CommandFamily, CommandResult, Registered, Session};

/// The arguments of `FT.DROPINDEX index DD`. In a packed transaction, the keys that it deletes follow them.
pub(super) const DROP_ARGS: usize = 3;

/// How a search's database differs from that in the groups.
pub struct SearchView {
    pub database: u16,
    /// The number of that database in the groups. `None` if it was flushed.
    pub origin: Option<u16>,
    /// Keys with their present values, or with `None` if they are no documents. They may repeat.
    pub documents: Vec<(Vec<u8>, Option<SharedDocument>)>,
    /// Whether `documents` add to those of the previous view of this database, instead of replacing them.
    pub is_delta: bool,
    /// The keys that an FT.DROPINDEX has then deleted.
    pub deleted: Vec<Vec<u8>>,
    /// The wall-clock time of the run.
    pub now: Timestamp,
    pub proto: Proto,
    progress: Progress,
}

/// Whether a call depends on the documents of an index.
#[inline]
pub fn is_search(command: &Registered, args: &Args) -> bool {
    command.command.family == CommandFamily::Search
        && (deletes_documents(command, args)
            || command.full_name.starts_with("ft.cursor|")
            || [
                "FT.SEARCH",
                "FT.AGGREGATE",
                "FT.HYBRID",
                "FT.TAGVALS",
                "FT.INFO",
            ]
            .contains(&command.command.name))
}

/// Whether a call is an FT.DROPINDEX with DD.
pub fn deletes_documents(command: &Registered, args: &Args) -> bool {
    command.command.name == "FT.DROPINDEX"
        && args.get(2).is_some_and(|it| it.eq_ignore_ascii_case(b"DD"))
}

/// Whether a client's call may be packed. Further arguments of FT.DROPINDEX would be taken for keys.
pub fn may_pack(command: &Registered, args: &Args) -> bool {
    is_search(command, args) && (!deletes_documents(command, args) || args.len() == DROP_ARGS)
}

impl Steps {
    /// A transaction with only a search, whose call is counted already.
    pub fn of_search(session: &Session, database: u16, args: OwnedArgs) -> Self {
        let (mut packing, words) = (Packing::default(), args.as_args());
        let command = registry().called(&words, None);
        packing.uncounted();
        packing.command(database, command.expect("it is a search"), words.from(0));
        packing.may_find_keys();
        let search = Aside {
            place: 0,
            database,
            args,
            task: AsideTask::Run,
        };
        Self::of_command(session, packing, PausedFor::Search(search))
    }
}

/// Takes the place of a search. The connection replaces its reply.
pub(super) fn run(
    copies: &mut Databases,
    command: &Registered,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let mut view = view_of(copies, call);
    let deletes = deletes_documents(command, &call.args) && call.len() > DROP_ARGS;
    if deletes {
        view.deleted = call.args.from(DROP_ARGS).map(<[u8]>::to_vec).collect();
    }
    VIEWS.with_borrow_mut(|views| views.push(View::Search(view)));
    if deletes {
        let args = OwnedArgs::new(std::iter::once(&b"UNLINK"[..]).chain(call.args.from(DROP_ARGS)));
        let (args, unlink) = (args.as_args(), registry().find(b"UNLINK"));
        let unlink = unlink.expect("it is a command");
        return run_on(copies, unlink, &Call { args, ..*call }, reply);
    }
    reply.ok();
    Ok(())
}

fn view_of(copies: &mut Databases, call: &Call) -> SearchView {
    let (database, progress) = (call.database, Progress::now());
    let previous = VIEWS.with_borrow(|views| {
        views.iter().rev().find_map(|view| match view {
            View::Search(it) if it.database == database => Some(it.progress),
            _ => None,
        })
    });
    let previous = previous.filter(|it| it.has_same_databases(progress));
    let keyspace = copies.keyspace_mut(database);
    let mut with_value = |key: Vec<u8>| {
        let document = keyspace.share_document(&key);
        (key, document)
    };
    let written = recording::keys_written(database, previous.unwrap_or_default());
    let mut documents = Vec::from_iter(written.into_iter().map(&mut with_value));
    if previous.is_none() {
        // The transaction's other commands see these, even if they expire before the groups are searched.
        let mut expiring = Vec::new();
        keyspace.for_each(call.now, |key, _, deadline| {
            expiring.extend(deadline.map(|_| key.to_vec()));
        });
        for key in expiring {
            documents.extend(keyspace.share_document(&key).map(|it| (key, Some(it))));
        }
    }
    SearchView {
        database,
        origin: recording::origin_of(database),
        documents,
        is_delta: previous.is_some(),
        deleted: Vec::new(),
        now: call.now,
        proto: call.proto,
        progress,
    }
}
