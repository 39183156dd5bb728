//! A client's command as a transaction, or a batch of them.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashSet};
use std::ops::Deref;
use std::sync::Arc;

use ringfort_cluster::topology::ReplicaIdState;
use ringfort_cluster::{slot_of, GroupId, Monotonic, ReplicaId, Slot, SlotSet};
use ringfort_commands::cluster::SlotList;
use ringfort_commands::internal::exclusive::{is_exclusive, listings};
use ringfort_commands::internal::sessions::Receipts;
use ringfort_commands::scripting::{
    self, KeyPredictor, ScriptText, Terms, WantedKeys, FOUND_VALUES_MAX,
};
use ringfort_commands::transactions::confined::confined;
use ringfort_commands::transactions::items::{
    has_guards, holds_scripts, may_find_keys, needs_one_database, scripts_within, with_found_keys,
    Item, Items,
};
use ringfort_commands::transactions::on_copies::{may_read_more, needs_own_copies};
use ringfort_commands::transactions::packed::Packing;
use ringfort_commands::transactions::pauses::has_pause;
use ringfort_commands::{for_each_key, Merge, Registered, Run, Spread};
use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::{Args, OwnedArgs};

use super::coordinator::{CoordinatorAction, Exclusion};
use crate::capability::Capability;
use crate::context::Context;
use crate::multikey::gather::TOO_MANY_KEYS;
use crate::multikey::gathered::named_keys;
use crate::multikey::own_slots::own_slots;
use crate::reply::io::Forwarded;
use crate::request::identity::tag_of_request;
use crate::request::invocation::Invocation;
use crate::request::line::{CommandLine, Resolved};
use crate::request::target::{ReplyTo, Waiter};

/// The [`weight`] of a run or batch whose groups each run their part, and of one that runs on copies.
pub(super) const RUN_WEIGHT_MAX: usize = 8 * WEIGHT_MAX;
pub(super) const WEIGHT_MAX: usize = 1024;
const MAXMEMORY_PER_RUN: usize = 128;
/// A command with more arguments or bytes runs alone.
const BATCHED_ARGS_MAX: usize = 4096;
const BATCHED_BYTES_MAX: usize = 64 << 10;
/// Further replies of a transaction's delegated writes are not logged.
const RECEIPTS_BYTES_MAX: usize = 4 << 20;
/// The share of a batch that a script takes, in commands.
const SCRIPT_WEIGHT: usize = 16;
/// This many bytes, or arguments, weigh as much as a command.
const WEIGHT_BYTES: usize = 256;
const WEIGHT_ARGS: usize = 4;

const NOT_UPGRADED: &[u8] = b"-ERR a script cannot use whole databases here until all nodes are upgraded. No changes were made\r\n";

/// Whether a command writes without reading (MSET): its part for each group is its effect there. A
/// call that lacks a value only fails, so it does not count.
pub(super) fn is_blind_write(command: &Registered, args: &Args) -> bool {
    command.command.spread == Spread::ByKey(Merge::Ok) && args.len() % 2 == 1
}

/// The slot of a key that a request names. Requests with a common one share a batch or run in turn.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    pub slot: Slot,
    pub group: GroupId,
}

impl Claim {
    #[inline]
    pub fn new(cx: &Context, slot: Slot) -> Self {
        let group = cx.reader.map.group_of(slot);
        Self { slot, group }
    }
}

/// The state of a transaction that outlives its attempts.
pub struct TransactionRequest {
    /// Shared with the thread that runs the command.
    pub(super) line: CommandLine<Arc<OwnedArgs>>,
    /// The scripts that `args` names by digest.
    pub(crate) texts: Vec<ScriptText>,
    pub(super) database: u16,
    /// The database from which its keys are fetched. `None` stands for all.
    pub(super) only_database: Option<u16>,
    pub(super) target: ReplyTo,
    /// The keys to fetch, sorted. Empty until an attempt needs them, and for a script that has
    /// [found many](Self::has_found_many).
    pub(super) keys: Vec<Vec<u8>>,
    /// Empty for a request that is too large for a batch.
    pub(super) claims: Vec<Claim>,
    pub(super) attempt: u32,
    /// Attempts that have met a conflict. They are not counted in `attempt`.
    pub(super) conflicts: u32,
    pub(super) retry_until: Monotonic,
    /// The groups at which earlier attempts have met conflicts.
    pub(super) contended: BTreeSet<GroupId>,
    /// For SLOWLOG, over all attempts: the time of the command, and of the steps at the groups.
    pub(super) run_ns: u64,
    pub(super) steps_ns: u64,
    /// Scripts may use undeclared keys or be slow, and then run again.
    pub(super) runs_scripts: bool,
    /// It uses whole databases, so it locks all groups.
    pub(super) is_exclusive: bool,
    /// For a flush, or an EXEC that may become exclusive, at a master on the cluster port: the slots whose keys it sees.
    pub(super) own_slots: Option<SlotSet>,
    /// It may run in one transaction with other requests.
    pub(crate) is_batchable: bool,
    /// It is a packed [run](super::runs), or a batch of them, in which each group runs its part.
    pub(super) is_run: bool,
    /// See [`StageHead::follows_push`](ringfort_commands::steps::StageHead::follows_push).
    pub(super) follows_push: bool,
    /// It is a run whose writes have one key each, so any of them may be lost without the others.
    pub(super) is_separable: bool,
    /// If another node has delegated it: the replica that led its group when it arrived.
    pub(super) accepted_by: Option<ReplicaId>,
    /// Its keyspace events are published. Only a run on its keys shows them, so it is no blind write.
    pub(super) has_events: bool,
    /// It must not run on unlocked copies.
    pub(super) needs_locks: bool,
    /// Its current attempt is an RF.EXECCONFINED.
    pub(super) is_confined: bool,
    /// A local replica was too far behind, so the leaders send all values.
    pub(super) lacks_replica: bool,
    /// Its scripts have read a placeholder, or the entries of a large stream.
    needs_whole_values: bool,
    /// The requests of a batch of several. They get the replies.
    pub(super) members: Vec<TransactionRequest>,
    /// Requests that run one by one after this one.
    queued: Vec<TransactionRequest>,
}

impl Deref for TransactionRequest {
    type Target = Resolved<Arc<OwnedArgs>>;

    fn deref(&self) -> &Self::Target {
        &self.line
    }
}

impl TransactionRequest {
    pub fn new(cx: &Context, call: &Invocation, target: ReplyTo) -> Self {
        let forwarded = Forwarded::new(call, GroupId(0), target);
        Self {
            own_slots: slots_of_call(cx, call),
            ..Self::of(cx, forwarded, cx.wait_deadline())
        }
    }

    /// Does not copy the arguments.
    pub(super) fn of(cx: &Context, call: Forwarded, retry_until: Monotonic) -> Self {
        let is_batchable = is_batchable(&call.invocation());
        let mut request = Self::owning(
            call.line.into_owned(),
            call.database,
            call.target,
            retry_until,
        );
        request.note_listings();
        request.is_batchable = is_batchable;
        if is_batchable {
            request.claims = claims_of(cx, &request.invocation());
        }
        request
    }

    /// `run` is an RF.EXEC without guards whose commands split by group.
    pub(super) fn of_run(run: Forwarded, claims: Vec<Claim>, retry_until: Monotonic) -> Self {
        Self {
            claims,
            is_run: true,
            is_batchable: true,
            ..Self::plain(run.line.into_owned(), run.database, run.target, retry_until)
        }
    }

    /// A request that runs alone. Does not copy the arguments.
    pub(super) fn owning(
        line: CommandLine<OwnedArgs>,
        database: u16,
        target: ReplyTo,
        retry_until: Monotonic,
    ) -> Self {
        let spec = line.command.command;
        let is_exclusive = is_exclusive(spec, &line.args.as_args());
        Self {
            is_exclusive,
            // Computed once: there may be a million arguments.
            runs_scripts: runs_scripts(line.command, &line.args.as_args()),
            only_database: (!is_exclusive
                && needs_one_database(spec, database, &line.args.as_args()))
            .then_some(database),
            ..Self::plain(line, database, target, retry_until)
        }
    }

    /// The same for one that is known to have no scripts, and to name all its keys.
    fn plain(
        line: CommandLine<OwnedArgs>,
        database: u16,
        target: ReplyTo,
        retry_until: Monotonic,
    ) -> Self {
        Self {
            is_exclusive: false,
            runs_scripts: false,
            only_database: None,
            line: line.shared(),
            texts: Vec::new(),
            database,
            target,
            keys: Vec::new(),
            claims: Vec::new(),
            attempt: 0,
            conflicts: 0,
            retry_until,
            contended: BTreeSet::new(),
            run_ns: 0,
            steps_ns: 0,
            own_slots: None,
            is_batchable: false,
            is_run: false,
            follows_push: false,
            is_separable: false,
            accepted_by: None,
            // A blocked command mostly finds nothing, which locks can prove without a log entry.
            needs_locks: matches!(target.waiter, Waiter::Blocked(_)),
            has_events: false,
            is_confined: false,
            lacks_replica: false,
            needs_whole_values: false,
            members: Vec::new(),
            queued: Vec::new(),
        }
    }

    /// Joins requests into an RF.EXEC.
    pub fn batch(mut members: Vec<Self>) -> Self {
        if members.len() == 1 {
            return members.remove(0);
        }
        let (first, is_run) = (&members[0], members.iter().all(|it| it.is_run));
        let sizes = members.iter().map(|it| it.args.as_args().parts());
        let (bytes, words) = sizes.fold((0, 0), |sum, it| (sum.0 + it.0.len(), sum.1 + it.1.len()));
        let mut packing = Packing::with_capacity(0, words, bytes);
        members.iter().for_each(|member| member.pack(&mut packing));
        // Each member was checked against `maxmemory`.
        let packed = packing.take(true).expect("a batch has commands");
        let new = if is_run { Self::plain } else { Self::owning };
        let line = CommandLine::of(packed.args);
        let mut batch = new(line, packed.database, first.target, first.retry_until);
        (batch.is_run, batch.is_separable) = (is_run, members.iter().all(|it| it.is_separable));
        for member in &members {
            let is_new = |text: &&ScriptText| !batch.texts.iter().any(|it| it.sha == text.sha);
            let texts: Vec<_> = member.texts.iter().filter(is_new).cloned().collect();
            batch.texts.extend(texts);
            batch.claims.extend(&member.claims);
            batch.follows_push |= member.follows_push;
            batch.needs_locks |= member.needs_locks;
        }
        batch.members = members;
        batch
    }

    fn pack(&self, packing: &mut Packing) {
        if self.runs_scripts {
            packing.may_find_keys();
        }
        match self.is_run {
            true => packing.items_of(self.database, self.command, &self.args.as_args()),
            false => pack(&self.invocation(), packing),
        }
    }

    /// Its calls of scripts.
    pub(super) fn scripts(&self) -> impl Iterator<Item = Args<'_>> {
        scripts_within(self.command.command, self.database, self.args.as_args()).map(|it| it.1)
    }

    /// Its commands as an RF.EXECCONFINED, with the texts of its scripts.
    pub(super) fn confined(&self) -> OwnedArgs {
        let mut packing = Packing::default();
        self.pack(&mut packing);
        let packed = packing.take(true).expect("it has a script");
        confined(&packed.args.as_args(), |call| {
            let text = (self.texts.iter()).find(|it| it.sha.eq_ignore_ascii_case(call.at(1)));
            text.map(|it| it.put_into(call))
        })
    }

    /// The requests that get a reply: the members of a batch, or this one.
    pub(super) fn callers(&self) -> &[Self] {
        match self.members.is_empty() {
            true => std::slice::from_ref(self),
            false => &self.members,
        }
    }

    /// The group whose sessions record its delegated writes, if it has any. All were sent to it.
    pub(super) fn sealed_at(&self, cx: &Context) -> Option<GroupId> {
        self.seal_tag().map(|it| cx.reader.map.with_tag(it))
    }

    /// The tag of that group.
    pub(super) fn seal_tag(&self) -> Option<u16> {
        let mut targets = self.callers().iter().map(|it| it.target);
        targets.find_map(|it| Some(tag_of_request(it.waiter.session_request()?.request)))
    }

    /// Whether it is a delegated write whose accepting replica has been removed. The group may then
    /// have restarted empty, and lost the fence that would stop the write.
    pub(super) fn has_lost_its_replica(&self, cx: &Context) -> bool {
        let Some((group, replica)) = self.sealed_at(cx).zip(self.accepted_by) else {
            return false;
        };
        let topology = cx.shared.topology.current();
        let place = topology.place_or_parents(group);
        place.is_some_and(|it| it.replica_state(replica) == ReplicaIdState::Removed)
    }

    /// The encoded `Receipts` of its delegated writes, given the reply of the whole transaction.
    pub(super) fn receipts(&self, reply: &[u8]) -> Vec<u8> {
        let (mut replies, mut receipts) = (ReplyReader::new(reply), Vec::new());
        let is_split = self.is_packed_batch() && replies.array().is_some();
        for caller in self.callers() {
            let own = is_split
                .then(|| take_reply(&caller.invocation(), &mut replies).unwrap_or_default());
            if let Some(request) = caller.target.waiter.session_request() {
                let reply = own.as_deref().unwrap_or(reply);
                let fits = receipts.len() + reply.len() <= RECEIPTS_BYTES_MAX;
                Receipts::put(&mut receipts, request.id(), if fits { reply } else { &[] });
            }
        }
        receipts
    }

    /// Whether it is a batch in which each member has a reply of its own.
    pub(super) fn is_packed_batch(&self) -> bool {
        !self.members.is_empty()
    }

    pub(super) fn is_blind_write(&self) -> bool {
        is_blind_write(self.command, &self.args.as_args()) && !self.has_events
    }

    /// Whether a run may show that it needs more keys.
    pub(super) fn may_run_again(&self) -> bool {
        self.runs_scripts || needs_own_copies(&self.args.as_args())
    }

    /// Whether it may run on copies that are validated when it commits.
    pub(super) fn may_run_unlocked(&self) -> bool {
        let is_small = self.is_batchable || !self.members.is_empty();
        is_small && self.command.is_write && !self.needs_locks
    }

    /// Whether some of its keys may not count as used. Otherwise the groups mark them as they are fetched, which saves a message.
    pub(super) fn may_leave_keys_unused(&self) -> bool {
        const ONLY_LOOK: [&str; 9] = [
            "DEBUG",
            "EXISTS",
            "EXPIRETIME",
            "MEMORY",
            "OBJECT",
            "PEXPIRETIME",
            "PTTL",
            "TTL",
            "TYPE",
        ];
        let only_looks = |args: Args| {
            (ONLY_LOOK.iter()).any(|it| args.at(0).eq_ignore_ascii_case(it.as_bytes()))
        };
        let (command, args) = (self.command.command, self.args.as_args());
        let is_looking = |item| matches!(item, Item::Command { args, .. } if only_looks(args));
        self.runs_scripts
            || self.target.untouched
            || only_looks(args)
            || has_guards(command, &args)
            || command.keys_within.is_some() && Items::new(args).any(is_looking)
    }

    /// Whether it commonly writes only some of its keys.
    pub(super) fn names_unwritten_keys(&self) -> bool {
        match self.members.is_empty() {
            true => self.command.command.is_scripting() || self.command.may_wait,
            false => self.members.iter().all(Self::names_unwritten_keys),
        }
    }

    /// Splits a batch: returns its first member, with the others queued after it.
    pub(super) fn one_by_one(mut self) -> Self {
        self.queued = std::mem::take(&mut self.members);
        self.take_next().expect("a batch has members")
    }

    /// The request to run once this one has its reply.
    pub(super) fn take_next(&mut self) -> Option<Self> {
        let mut next = (!self.queued.is_empty()).then(|| self.queued.remove(0))?;
        next.queued = std::mem::take(&mut self.queued);
        Some(next)
    }

    /// Its arguments, with the text of its script in place of a digest.
    pub(super) fn with_texts(&self) -> OwnedArgs {
        match self.texts.first() {
            Some(text) => text.put_into(&self.args.as_args()),
            None => OwnedArgs::clone(&self.args),
        }
    }

    /// Makes a slow script run to its end, which happens on another thread.
    pub(super) fn run_to_completion(&mut self) {
        self.replace_args(scripting::as_a_whole(&self.with_texts().as_args()));
        self.texts.clear();
    }

    /// Adds a script's undeclared keys; with none it wants whole values. Returns what
    /// to do if the transaction has to start over.
    pub(super) fn add_wanted_keys(&mut self, cx: &Context, keys: &WantedKeys) -> CoordinatorAction {
        let uses_all_keys = || keys.all_groups || keys.iter().any(scripting::is_stand_in);
        if self.own_slots.is_some() && !cx.has(Capability::SLOT_LISTS) && uses_all_keys() {
            return CoordinatorAction::Failed(NOT_UPGRADED.to_vec());
        } else if keys.all_groups && self.is_packed_batch() {
            return CoordinatorAction::OneByOne;
        } else if keys.all_groups {
            (self.is_exclusive, self.only_database) = (true, None);
        } else if keys.other_databases {
            self.only_database = None;
        } else if keys.is_empty() {
            self.needs_whole_values = true;
        } else if self.is_packed_batch() {
            // Keys are listed (KEYS, SCAN) for one script at a time.
            let runs_alone =
                keys.len() > BATCHED_ARGS_MAX || keys.iter().any(scripting::is_stand_in);
            let args = (!runs_alone).then(|| with_found_keys(&self.args.as_args(), keys));
            let Some(args) = args.flatten() else {
                return CoordinatorAction::OneByOne;
            };
            self.replace_args(args);
        } else {
            let Some(args) = scripting::with_keys(&self.args.as_args(), keys) else {
                return CoordinatorAction::Failed(format!("-{TOO_MANY_KEYS}\r\n").into_bytes());
            };
            self.replace_args(args);
        }
        self.note_found_keys();
        // This is progress, so it does not count as a failed attempt.
        self.attempt = 0;
        CoordinatorAction::Retry
    }

    pub(super) fn payload_bytes(&self) -> usize {
        self.args.as_args().payload_bytes()
    }

    pub(crate) fn invocation(&self) -> Invocation<'_> {
        Invocation::for_reply(&self.target, self.line.borrowed(), self.database)
    }

    fn replace_args(&mut self, args: OwnedArgs) {
        self.line = CommandLine::expecting(self.command, args).shared();
    }

    /// What it needs of the groups, if it is exclusive. `has_sizes`: all can report their sizes in full.
    pub(super) fn exclusion(&self, has_sizes: bool) -> Exclusion {
        let (slots, is_exec) = (
            self.covered_slots(),
            self.command.command.keys_within.is_some(),
        );
        Exclusion {
            listings: listings(&self.args.as_args(), slots.is_some()),
            // A search covers all slots.
            locks_others: has_pause(&self.args.as_args()),
            needs_sizes: has_sizes && (self.runs_scripts || is_exec && slots.is_some()),
            slots,
        }
    }

    /// The slots that its commands on whole databases cover, unless those are all. They include every key that it may use.
    pub(super) fn covered_slots(&self) -> Option<SlotSet> {
        let scripts = self.is_exclusive.then(|| self.scripts())?;
        let of_scripts =
            scripts.filter_map(|it| Some(SlotList(Terms::of_call(&it)?.slots?).decode()));
        (of_scripts.chain(self.own_slots.clone())).reduce(|all, it| all.union(&it))
    }

    /// Whether its scripts wait for the result of KEYS or SCAN.
    pub(super) fn wants_listing(&self) -> bool {
        self.runs_scripts && scripting::wanted_names(&self.args.as_args()).is_some()
    }

    /// Makes it exclusive if its scripts list keys.
    pub(super) fn note_listings(&mut self) {
        if self.runs_scripts && lists_database(&self.args.as_args()) {
            (self.is_exclusive, self.only_database) = (true, None);
        }
    }

    /// Adds the listed keys that its scripts do not have yet. Returns false if there are too many.
    pub(super) fn add_listed<'a>(&mut self, names: impl Iterator<Item = &'a [u8]>) -> bool {
        let mut new = WantedKeys::default();
        let mut known: HashSet<&[u8]> = self.keys_to_fetch().collect();
        new.without_values
            .extend(names.filter(|it| known.insert(it)).map(<[u8]>::to_vec));
        new.is_empty()
            || scripting::with_keys(&self.args.as_args(), &new)
                .map(|it| self.set_args(it))
                .is_some()
    }

    /// Replaces the arguments by ones that include the listed keys.
    pub(super) fn set_args(&mut self, args: OwnedArgs) {
        self.replace_args(args);
        self.note_found_keys();
    }

    /// Sorting many keys, or loading their values, would stall the worker.
    fn note_found_keys(&mut self) {
        if !self.has_found_many() {
            self.keys = named_keys(&self.invocation());
            return;
        }
        self.keys = Vec::new();
        if !scripting::was_put_off(&self.args.as_args()) {
            self.run_to_completion();
        }
    }

    /// The keys to fetch. Those of a script that has found many may repeat.
    pub(super) fn keys_to_fetch(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let args = self.args.as_args();
        let end = if self.has_found_many() {
            Terms::found_places(&args).end
        } else {
            0
        };
        (self.keys.iter().map(Vec::as_slice)).chain((3..end).map(move |at| args.at(at)))
    }

    /// The number of undeclared keys of a script that runs alone.
    fn found_keys(&self) -> usize {
        let terms = Terms::of_call(&self.args.as_args());
        terms.and_then(|it| it.found_keys).unwrap_or(0) as usize
    }

    pub(super) fn has_found_many(&self) -> bool {
        self.found_keys() > BATCHED_ARGS_MAX
    }

    /// The keys whose values are needed, sorted. None if that is all of them.
    pub(super) fn keys_with_values(&self) -> Option<Vec<&[u8]>> {
        let args = self.args.as_args();
        if matches!(self.command.command.name, "DEL" | "UNLINK" | "EXISTS") {
            return Some(Vec::new());
        }
        let others = Terms::places_without_values(&args);
        if others.is_empty() || self.needs_whole_values {
            return None;
        }
        let mut keys: Vec<&[u8]> = (3..others.start).map(|at| args.at(at)).collect();
        keys.sort();
        Some(keys)
    }

    /// Whether it fetches the values of more than [`FOUND_VALUES_MAX`] undeclared keys. Their total size is then limited.
    pub(super) fn reads_many_values(&self) -> bool {
        let others = match self.needs_whole_values {
            true => 0,
            false => Terms::places_without_values(&self.args.as_args()).len(),
        };
        self.found_keys() - others > FOUND_VALUES_MAX as usize
    }

    /// Whether it runs only scripts that, as far as is known, read no entries of large streams.
    pub(super) fn needs_no_entries(&self, predictor: &KeyPredictor) -> bool {
        let (command, is_script) = (self.command.command, |it: &Self| {
            it.command.command.is_scripting()
        });
        let are_scripts =
            is_script(self) || self.is_packed_batch() && self.members.iter().all(is_script);
        if !are_scripts || !command.is_write() || self.needs_whole_values {
            return false;
        }
        self.scripts().all(|call| predictor.needs_no_entries(&call))
    }
}

pub(super) fn claims_of(cx: &Context, call: &Invocation) -> Vec<Claim> {
    let mut claims = Vec::new();
    for_each_key(call.command.command, &call.args, |at, _| {
        claims.push(Claim::new(cx, slot_of(call.args.at(at))));
    });
    claims
}

/// Adds a command to a packed transaction, or the commands of an EXEC without guards.
#[inline]
pub(super) fn pack(call: &Invocation, packing: &mut Packing) {
    if call.command.command.keys_within.is_none() {
        return packing.call(call.database, call.command, &call.args);
    }
    for item in Items::new(call.args) {
        match (item, item.command()) {
            (Item::Known(reply), _) => packing.known(reply),
            (_, Some((database, command, args))) => packing.call(database, command, &args),
            _ => {}
        }
    }
}

/// Takes the reply of a call that was [packed](pack) from the replies of the whole.
#[inline]
pub(super) fn take_reply<'a>(
    call: &Invocation,
    replies: &mut ReplyReader<'a>,
) -> Option<Cow<'a, [u8]>> {
    if call.command.command.keys_within.is_none() {
        return replies.value().map(Cow::Borrowed);
    }
    let items = Items::new(call.args);
    let count = items
        .filter(|it| matches!(it, Item::Known(_) | Item::Command { .. }))
        .count();
    let (header, rest) = (format!("*{count}\r\n"), replies.rest());
    (0..count).try_for_each(|_| replies.value().map(drop))?;
    let own = &rest[..rest.len() - replies.rest().len()];
    Some([header.as_bytes(), own].concat().into())
}

/// See [`TransactionRequest::own_slots`].
pub(super) fn slots_of_call(cx: &Context, call: &Invocation) -> Option<SlotSet> {
    let is_limited = call.caller.is_cluster
        && (is_exclusive(call.command.command, &call.args) || may_find_keys(&call.args));
    let (own, mut slot) = (is_limited.then(|| own_slots(cx, call.caller))??, None);
    // Its keys are in one slot, which the node may serve before it shows it as its own.
    for_each_key(call.command.command, &call.args, |at, _| {
        slot.get_or_insert_with(|| slot_of(call.args.at(at)).0);
    });
    Some(own.union(&slot.map(|it| (it, it)).into_iter().collect()))
}

/// Whether the scripts of a call list keys, for which all groups are locked.
fn lists_database(args: &Args) -> bool {
    scripting::locked_listings(args).next().is_some()
}

fn runs_scripts(command: &Registered, args: &Args) -> bool {
    command.command.is_scripting() || holds_scripts(command.command, args)
}

/// Staged commands count as data until they are applied, and `maxmemory` admits a batch as a whole. So it is a small part of that.
pub(super) fn run_weight_max(cx: &Context) -> usize {
    match cx.live.maxmemory_bytes as usize / MAXMEMORY_PER_RUN / WEIGHT_BYTES {
        _ if cx.live.maxmemory_bytes == 0 => RUN_WEIGHT_MAX,
        weight => weight.clamp(WEIGHT_MAX / 4, RUN_WEIGHT_MAX),
    }
}

/// How much of a batch a command takes, in small commands.
pub(super) fn weight(call: &Invocation) -> usize {
    let commands = if runs_scripts(call.command, &call.args) {
        SCRIPT_WEIGHT
    } else {
        1
    };
    commands
        .max(call.args.payload_bytes() / WEIGHT_BYTES)
        .max(call.args.len() / WEIGHT_ARGS)
}

/// Whether a command behaves within an RF.EXEC as it does alone, and is small.
pub(super) fn is_batchable(call: &Invocation) -> bool {
    let (command, args) = (call.command.command, &call.args);
    let locks_all_groups =
        || is_exclusive(command, args) || runs_scripts(call.command, args) && lists_database(args);
    args.len() <= BATCHED_ARGS_MAX
        && args.payload_bytes() <= BATCHED_BYTES_MAX
        && !locks_all_groups()
        // A failed guard would fail the whole batch.
        && !has_guards(command, args)
        && !matches!(command.run, Run::Meta)
        && !may_read_more(call.command, args)
        && !needs_own_copies(args)
        && !scripting::was_put_off(args)
}
