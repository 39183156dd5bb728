//! Answers one Raft group's part of a search. The leader names a position that covers all acknowledged writes. Any replica
//! that has applied it can then answer from its worker's index, on a query thread.

use ringfort_commands::steps::{LockMode, StepKind};
use ringfort_store::TransactionId;
use std::sync::Arc;
use std::time::Instant;

use ringfort_cluster::{GroupId, Monotonic, SlotSet};
use ringfort_commands::search::{POSITION, SEARCH_PART};
use ringfort_protocol::OwnedArgs;
use ringfort_search::{Clock, Definition, Index, Part, TIMED_OUT};
use ringfort_store::{Keyspace, SharedDocument, Timestamp};

use super::local_index::{Demand, LocalIndex};
use super::request::{ReplicaRequest, WireRequest, BUILDING, CHANGED};
use super::{Outcome, Request, SearchHost, Work, WorkerSearch, SCAN_SLICE_NS};
use crate::context::{Context, LocalRead};
use crate::group::position::Position;
use crate::os::clock::monotonic_clock;
use crate::os::reached;
use crate::request::invocation::Invocation;
use crate::request::target::ReplyTo;

/// How long a search waits for this replica to reach the leader's position.
const CATCH_UP_US_MAX: u64 = 50_000;

/// The size of a temporary index is counted after this many documents.
const COUNTED_DOCUMENTS: usize = 256;

const NO_REPLICA: &str = "the group has moved";
const LAGGING: &str = "the replica has not caught up";
const REGROUPED: &str = "the group is being divided or joined";
const REDEFINED: &str = "the definition of the index has not reached all nodes";

/// Gets the outcome, on any thread. If it is dropped instead, the node is overloaded or stopping.
pub type Done = Box<dyn FnOnce(Outcome) + Send>;

/// Like [`Done`], but gets the index instead if it remains to be searched.
pub type Found = Box<dyn FnOnce(Result<Ready, Outcome>) + Send>;

/// What remains to be searched.
pub enum Ready {
    Indexed(Indexed),
    /// Documents of a transaction that get a temporary index, and the time by which they expire.
    Unindexed(Vec<(Vec<u8>, SharedDocument)>, Clock),
}

/// An index that was given all acknowledged writes of some groups.
pub struct Indexed {
    index: Arc<LocalIndex>,
    demands: Vec<Demand>,
}

/// A request at the worker of its group.
struct Call {
    request: Arc<Request>,
    group: GroupId,
    /// The slots that the client's node expects the group to have.
    slots: SlotSet,
    done: Found,
}

/// A call whose replica has yet to apply the leader's position.
pub(super) struct Waiting {
    call: Call,
    position: Position,
    until: Monotonic,
}

/// Asks this node's replica of a group.
pub fn ask_here<H: SearchHost>(
    host: &mut H,
    request: Arc<Request>,
    group: GroupId,
    slots: SlotSet,
    done: Found,
) {
    let call = Call {
        request,
        group,
        slots,
        done,
    };
    host.task(host.cx().worker_of(group), move |there| begin(there, call));
}

/// Asks the leader of a group, on any node.
pub fn ask_leader(
    host: &mut impl SearchHost,
    request: &Request,
    group: GroupId,
    slots: SlotSet,
    done: Done,
) {
    let wire = WireRequest::encode(request, slots);
    let args = OwnedArgs::new([SEARCH_PART.as_bytes(), &wire]);
    let target = host.cx_mut().io.call_back(Box::new(move |reply| {
        done(Outcome::Encoded(reply.to_vec()))
    }));
    host.send(
        &Invocation::internal(args.as_args(), request.database),
        group,
        target,
    );
    host.cx_mut().flush_wanted = true;
}

/// Deletes keys of one group, for FT.DROPINDEX with DD.
pub fn delete_keys(
    host: &mut impl SearchHost,
    database: u16,
    group: GroupId,
    keys: &[Vec<u8>],
    done: Done,
) {
    let args = OwnedArgs::new(std::iter::once(&b"UNLINK"[..]).chain(keys.iter().map(|it| &it[..])));
    let outcome = |reply: &[u8]| {
        if reply.starts_with(b":") {
            Outcome::Done
        } else {
            Outcome::of_error(reply)
        }
    };
    let target = host
        .cx_mut()
        .io
        .call_back(Box::new(move |reply| done(outcome(reply))));
    host.send(
        &Invocation::internal(args.as_args(), database),
        group,
        target,
    );
    host.cx_mut().flush_wanted = true;
}

/// Runs an RF.SEARCH at the leader.
pub(crate) fn answer<H: SearchHost>(
    host: &mut H,
    invocation: &Invocation,
    group: GroupId,
    target: ReplyTo,
) {
    reached("searches at the leader", 1);
    let mut reply = RemoteReply {
        post: Some(poster::<H>(host.cx())),
        target,
    };
    let done = Box::new(move |outcome: Outcome| reply.send(outcome.into_reply()));
    answer_wire(
        host,
        invocation.database,
        group,
        invocation.args.at(1),
        done,
    );
}

/// Answers a node that has found the leader's index incomplete.
pub fn answer_as_replica(host: &mut impl SearchHost, request: &ReplicaRequest, done: Done) {
    reached("searches at another node's follower", 1);
    match host.cx().reader.map.knows(request.group) {
        true => answer_wire(host, request.database, request.group, &request.wire, done),
        false => done(Outcome::retry(REGROUPED)),
    }
}

fn answer_wire(host: &mut impl SearchHost, database: u16, group: GroupId, wire: &[u8], done: Done) {
    let wire = match WireRequest::decode(wire) {
        Ok(wire) => wire,
        Err(reason) => {
            let text = format!("ERR invalid search request from another node: {reason}");
            return done(Outcome::Failed(text));
        }
    };
    let (search, cx) = host.search_parts();
    search.take_up_catalog(cx);
    let transaction = wire.transaction.0;
    let definition = match transaction.as_ref().and_then(|it| it.unindexed.as_ref()) {
        Some(unindexed) => Definition::parse(&unindexed.definition).ok().map(Arc::new),
        None => (search.catalog.find(database, wire.index.0.as_bytes())).cloned(),
    };
    let Some(definition) = definition.filter(|it| it.id == wire.index.1) else {
        return done(Outcome::retry(REDEFINED));
    };
    let request = Arc::new(Request {
        database,
        definition,
        work: wire.work,
        query: None,
        rights: wire.rights,
        deadline: Instant::now() + wire.timeout,
        memory: search.node.account(cx.live.maxmemory_bytes),
        transaction,
        instant: wire.wants_age.0.then(monotonic_clock),
        last_change: Default::default(),
    });
    let (node, asked) = (search.node.clone(), request.clone());
    let run = move |found: Result<Ready, Outcome>| match found {
        Ok(ready) => node.spawn(Box::new(move || {
            let outcome = ready.run(&request, wire.arguments, Part::default());
            done(request.encode(&outcome))
        })),
        Err(outcome) => done(outcome),
    };
    ask_here(host, asked, group, wire.slots, Box::new(run));
}

type Post<H> = Box<dyn FnOnce(Box<dyn FnOnce(&mut H) + Send>) + Send>;

/// Returns a function with which any thread can run a task on this worker.
fn poster<H: SearchHost>(cx: &Context) -> Post<H> {
    let (shared, worker) = (cx.shared.clone(), cx.number);
    Box::new(move |task| shared.task_as(worker, task))
}

/// Every forwarded command needs a reply, so one that is dropped gets an error.
struct RemoteReply<H: SearchHost> {
    post: Option<Post<H>>,
    target: ReplyTo,
}

impl<H: SearchHost> RemoteReply<H> {
    fn send(&mut self, reply: Vec<u8>) {
        let target = self.target;
        if let Some(post) = self.post.take() {
            post(Box::new(move |host| {
                host.cx_mut().io.complete(target, &reply)
            }));
        }
    }
}

impl<H: SearchHost> Drop for RemoteReply<H> {
    fn drop(&mut self) {
        self.send(b"-TRYAGAIN too many searches are waiting\r\n".to_vec());
    }
}

fn begin<H: SearchHost>(host: &mut H, call: Call) {
    let (cx, group) = (host.cx(), call.group);
    let held = cx
        .place_here(group)
        .filter(|at| cx.groups.get(*at).is_some_and(|it| it.standing.is_held));
    let Some(place) = held else {
        return (call.done)(Err(Outcome::retry(NO_REPLICA)));
    };
    let local = &cx.groups[place];
    let now = local.read_clock(cx.now());
    if let Work::Touch(keys) = &call.request.work {
        let keyspace = local.databases.keyspace(call.request.database);
        keys.iter().for_each(|key| keyspace.mark_used(key, now));
        return (call.done)(Err(Outcome::Done));
    }
    if host.local_read(place, group) == LocalRead::Now || planted!(SearchWithoutPosition) {
        let position = local.position(now);
        return wait_for(host, call, position);
    }
    let args = match &call.request.transaction {
        // Like a renewal, it names no map version: the lock keeps the group as it is.
        Some(it) => {
            StepKind::LockAll.args(TransactionId(it.id), &[&LockMode::Position.encode(), b"-"])
        }
        None => OwnedArgs::new([POSITION]),
    };
    let post = poster::<H>(cx);
    let target = host
        .cx_mut()
        .io
        .call_back(Box::new(move |reply| match Position::read(reply) {
            Some(position) => post(Box::new(move |host| wait_for(host, call, position))),
            None => (call.done)(Err(Outcome::of_error(reply))),
        }));
    host.send(&Invocation::internal(args.as_args(), 0), group, target);
    host.cx_mut().flush_wanted = true;
}

fn wait_for(host: &mut impl SearchHost, call: Call, position: Position) {
    let (search, cx) = host.search_parts();
    let until = cx.monotonic().plus_us(CATCH_UP_US_MAX);
    search.start_or_keep(
        Waiting {
            call,
            position,
            until,
        },
        cx,
    );
}

impl WorkerSearch {
    pub(super) fn start_waiting(&mut self, cx: &mut Context) {
        for waiting in std::mem::take(&mut self.waiting) {
            self.start_or_keep(waiting, cx);
        }
    }

    fn start_or_keep(&mut self, waiting: Waiting, cx: &mut Context) {
        let place = cx.place(waiting.call.group);
        if cx.groups[place].learn_commit(&waiting.position) {
            cx.mark_ready(place);
        }
        match cx.groups[place].has_reached(&waiting.position) {
            true => {
                let found = self.find_index(&waiting.call, waiting.position.clock, cx, place);
                (waiting.call.done)(found)
            }
            false if cx.monotonic() < waiting.until => self.waiting.push(waiting),
            false => (waiting.call.done)(Err(Outcome::retry(LAGGING))),
        }
    }

    fn find_index(
        &mut self,
        call: &Call,
        clock: Clock,
        cx: &mut Context,
        place: usize,
    ) -> Result<Ready, Outcome> {
        let Call { request, slots, .. } = call;
        self.take_up_catalog(cx);
        let feed = self.scan_until(cx.io.nanos() + SCAN_SLICE_NS, cx, place, request.database);
        let index =
            feed.and_then(|it| it.index(request.definition.name.as_bytes(), request.definition.id));
        let group = &cx.groups[place];
        if !group.has_keys_of(slots) || group.standing.is_misaligned {
            return Err(Outcome::retry(REGROUPED));
        }
        if let Some(unindexed) = request.unindexed() {
            let databases = &mut cx.groups[place].databases;
            let exists = databases.unobserved(unindexed.database).is_some();
            let keyspace = exists.then(|| databases.keyspace_for_indexes(unindexed.database));
            let documents = keyspace.map(|it| documents_of(it, request));
            return Ok(Ready::Unindexed(documents.unwrap_or_default(), clock));
        }
        let index = index.ok_or_else(|| Outcome::retry(REDEFINED))?.clone();
        let version = index
            .version(slots)
            .map_err(|progress| match request.work {
                Work::Summary => Outcome::Summary(progress),
                _ => Outcome::retry(BUILDING),
            })?;
        reached("searches at a follower", usize::from(!group.leads()));
        let demands = vec![Demand {
            slots: slots.clone(),
            version,
            clock,
        }];
        Ok(Ready::Indexed(Indexed { index, demands }))
    }
}

fn documents_of(keyspace: &mut Keyspace, request: &Request) -> Vec<(Vec<u8>, SharedDocument)> {
    let mut keys = Vec::new();
    let is_replaced =
        |key: &[u8]| (request.replaced().binary_search_by(|it| it[..].cmp(key))).is_ok();
    keyspace.for_each(Timestamp(0), |key, _, _| {
        if request.definition.covers(key) && !is_replaced(key) {
            keys.push(key.to_vec());
        }
    });
    let shared = |key: Vec<u8>| keyspace.share_document(&key).map(|it| (key, it));
    keys.into_iter().filter_map(shared).collect()
}

impl Ready {
    /// Adds it to those for other groups of the same map. Groups that share an index are searched in one pass.
    pub fn add_to(self, all: &mut Vec<Self>) {
        let Self::Indexed(new) = self else {
            return all.push(self);
        };
        let same = all.iter_mut().find_map(|it| match it {
            Self::Indexed(it) if Arc::ptr_eq(&it.index, &new.index) => Some(it),
            _ => None,
        });
        match same {
            Some(same) => same.demands.extend(new.demands),
            None => all.push(Self::Indexed(new)),
        }
    }

    /// Does the work, and blocks. `arguments` are those of the query, if it is not parsed yet. A part includes `earlier`.
    pub fn run(self, request: &Request, arguments: Vec<Vec<u8>>, earlier: Part) -> Outcome {
        if Instant::now() >= request.deadline {
            return Outcome::Failed(TIMED_OUT.into());
        }
        let outcome = match self {
            Self::Indexed(Indexed { index, demands }) => {
                let Some(snapshot) = index.read(&demands) else {
                    return Outcome::retry(BUILDING);
                };
                // The only group needs no proof: the search takes effect when that is read.
                if request.instant.is_some() && demands[0].slots != SlotSet::all() {
                    let change = index.changed_at();
                    if request.precedes(change) {
                        return Outcome::Failed(CHANGED.into());
                    }
                    request.last_change.get_or_init(|| change);
                }
                let mut view = snapshot.view(demands.iter().map(|it| &it.slots));
                view.remove(request.replaced());
                request.run(arguments, &view, earlier)
            }
            Self::Unindexed(documents, clock) => {
                with_index(request, documents, clock, |index, slots| {
                    request.run(arguments, &index.view([slots]), earlier)
                })
            }
        };
        outcome.unwrap_or_else(|error| Outcome::Failed(error.text().into()))
    }
}

/// Runs `search` on a temporary index, within the time and the memory of the request.
fn with_index(
    request: &Request,
    documents: Vec<(Vec<u8>, SharedDocument)>,
    clock: Clock,
    search: impl FnOnce(&Index, &SlotSet) -> ringfort_search::Result<Outcome>,
) -> ringfort_search::Result<Outcome> {
    let (mut index, budget) = (Index::new(request.definition.clone()), request.budget());
    let (memory, slots) = (request.memory.remainder(), SlotSet::all());
    for (done, (key, document)) in (1usize..).zip(documents) {
        index.set(&key, Some(document));
        if done.is_multiple_of(COUNTED_DOCUMENTS) {
            budget.spend(COUNTED_DOCUMENTS)?;
            memory.hold((index.summary().bytes as usize).saturating_sub(memory.bytes()))?;
        }
    }
    index.prepare(&slots, clock);
    search(&index, &slots)
}
