//! Chooses how an attempt of a transaction fetches its keys and commits, and builds its
//! coordinator.

use std::collections::BTreeMap;

use ringfort_cluster::{GroupId, GroupMap};
use ringfort_commands::internal::effects::Effect;
use ringfort_commands::internal::two_phase::Effects;
use ringfort_commands::transactions::items::versioned_guards;
use ringfort_protocol::OwnedArgs;
use ringfort_store::TransactionId;

use super::coordinator::{Coordinator, Participant, Protection, Protocol, Step, STAGE_BYTES_MAX};
use super::driver::Transactions;
use super::request::TransactionRequest;
use crate::capability::Capability;
use crate::context::Context;
use crate::group::values::LockOptions;
use crate::group::wanted;
use crate::metrics::paths::Path;
use crate::multikey::cost::has_many_keys;
use crate::multikey::exec_parts::split_exec;
use crate::multikey::gathered::named_keys;
use crate::multikey::spread::split;

/// The size of the values that a script with very many undeclared keys may fetch at a time.
const FOUND_BYTES_MAX: usize = 1 << 30;

/// What a plan depends on, other than its request. Another thread may use it.
#[derive(Clone)]
pub(super) struct Cluster {
    pub map: GroupMap,
    /// Parallel commit may be used.
    pub may_stage: bool,
    /// All nodes know [`wanted::Bounds::is_untouched`].
    pub has_untouched: bool,
    /// All nodes can report their sizes in full.
    pub has_sizes: bool,
    /// Writes have keyspace events, which their coordinator has to put in order.
    pub has_events: bool,
    pub protection: Protection,
}

impl Cluster {
    pub fn of(cx: &Context) -> Self {
        Self {
            map: cx.reader.map.clone(),
            has_untouched: cx.has(Capability::UNTOUCHED_COPIES),
            has_sizes: cx.has(Capability::KEYSPACE_SIZES),
            has_events: cx.io.writes_publish()
                && cx.has(Capability::MESSAGES_IN_COMMITS)
                && !planted!(GroupsPublishParts),
            protection: protection(cx),
            may_stage: !crate::os::forces_two_phase_commit(),
        }
    }
}

/// What a transaction needs to stay whole after a power cut.
pub(super) fn protection(cx: &Context) -> Protection {
    match cx.keeps_parts() {
        true => Protection::Copies,
        false => Protection::None,
    }
}

/// The coordinator of the next attempt, and its first steps.
pub(super) fn start(
    transactions: &Transactions,
    cx: &Context,
    id: TransactionId,
    request: &mut TransactionRequest,
) -> (Coordinator, Vec<Step>) {
    let cluster = Cluster::of(cx);
    request.has_events = cluster.has_events;
    let (sealed_at, commands) = (request.sealed_at(cx), request.callers().len());
    let count = |path| cx.io.stats.count_path(path, commands);
    let may_forward = !request.is_blind_write() && sealed_at.is_none();
    let confined = may_forward
        .then(|| confine(transactions, cx, request))
        .flatten();
    request.is_confined = confined.is_some();
    if let Some((group, command)) = confined {
        count(Path::ConfinedScript);
        return Coordinator::forward(id, group, command);
    }
    let expects_conflict = cx.allows(Path::Queued)
        && (transactions.contention).expects_conflict(request, cx.monotonic());
    let mut coordinator = match by_commands(cx, id, request) {
        Some(coordinator) if coordinator.participants.len() == 1 && may_forward => {
            let whole = OwnedArgs::clone(&request.args);
            return Coordinator::forward(id, coordinator.participants[0].group, whole);
        }
        Some(coordinator) => coordinator,
        None => {
            if request.keys.is_empty() && !request.has_found_many() {
                request.keys = named_keys(&request.invocation());
            }
            let participants = participants(transactions, cx, request, request.keys_to_fetch());
            let is_optimistic = request.may_run_unlocked()
                && !expects_conflict
                && cx.allows(Path::Optimistic)
                && (participants.iter()).all(|it| cx.shared.leadership.holds_current(it.group));
            let protocol = match cluster.may_stage {
                true if request.has_found_many() => Protocol::TwoPhase,
                true if is_optimistic => Protocol::Optimistic,
                true => Protocol::Parallel,
                false => Protocol::TwoPhase,
            };
            Coordinator::new(id, participants, protocol)
        }
    };
    if request.is_exclusive {
        coordinator.make_exclusive(&cluster.map, request.exclusion(cluster.has_sizes));
    }
    (coordinator.sealed_at, coordinator.map_version) = (sealed_at, cluster.map.version());
    (coordinator.is_run, coordinator.follows_push) = (request.is_run, request.follows_push);
    if !request.is_separable {
        coordinator.protection = cluster.protection;
    }
    // A run that is repeated one command at a time has to wait.
    coordinator.is_impatient = request.is_run && request.callers()[0].is_batchable;
    coordinator.releases_readers =
        request.names_unwritten_keys() && sealed_at.is_none() && cx.allows(Path::ReleasedReaders);
    // Otherwise each attempt could wait in the queues, and then meet a conflict in yet another group.
    let has_failed_twice = request.conflicts > 0 && request.conflicts + request.attempt > 1;
    let waits_for_all = has_failed_twice || expects_conflict;
    for (path, is_taken) in [
        (Path::Transaction, true),
        (
            Path::Optimistic,
            coordinator.protocol == Protocol::Optimistic,
        ),
        (Path::ReleasedReaders, coordinator.may_release_readers()),
        (Path::Queued, expects_conflict),
    ] {
        if is_taken {
            count(path);
        }
    }
    for participant in &mut coordinator.participants {
        participant.fence = transactions.contention.fence(participant.group);
        participant.is_contended |= request.contended.contains(&participant.group) || waits_for_all;
    }
    let steps = coordinator.begin();
    (coordinator, steps)
}

/// The RF.EXECCONFINED of a request whose scripts will probably use only one group, and that group.
fn confine(
    transactions: &Transactions,
    cx: &Context,
    request: &TransactionRequest,
) -> Option<(GroupId, OwnedArgs)> {
    let group = request.claims.first()?.group;
    let is_plausible = request.runs_scripts
        && request.may_run_unlocked()
        && !request.is_exclusive
        && cx.allows(Path::ConfinedScript)
        && (named_keys(&request.invocation()).iter()).all(|it| cx.group_of(it) == group)
        && request
            .scripts()
            .all(|it| transactions.predictor.may_stay_in_group(&it));
    let command = is_plausible.then(|| request.confined())?;
    (command.as_args().payload_bytes() <= STAGE_BYTES_MAX).then_some((group, command))
}

/// The coordinator of a request whose commands can run on their groups, if it is one.
fn by_commands(
    cx: &Context,
    id: TransactionId,
    request: &TransactionRequest,
) -> Option<Coordinator> {
    let (cluster, call) = (Cluster::of(cx), request.invocation());
    if request.is_blind_write() {
        return Some(of_blind_write(cluster, id, request));
    }
    // The size of a run is bounded already.
    let is_run = request.is_run;
    if !is_run && (!cluster.may_stage || request.runs_scripts || has_many_keys(&call)) {
        return None;
    }
    let has_events = cluster.has_events && call.command.is_write;
    let split = split_exec(&call, has_events, |key| cx.group_of(key))?;
    let is_small =
        |(_, items): &(GroupId, OwnedArgs)| items.as_args().payload_bytes() <= STAGE_BYTES_MAX;
    let is_local = |(group, _): &(GroupId, OwnedArgs)| cx.shared.leadership.holds_current(*group);
    // Reads of locked keys need no log entries, and local replicas supply their large values.
    let reads_locally = !call.command.is_write && split.parts.iter().all(is_local);
    if !is_run && (!split.parts.iter().all(is_small) || reads_locally && split.parts.len() > 1) {
        return None;
    }
    let participant = |(group, items)| Participant::with_effects(group, Effects::of_items(items));
    let participants = split.parts.into_iter().map(participant).collect();
    let mut coordinator = Coordinator::of_parts(id, participants, split.layout, call.caller.proto);
    (coordinator.messages, coordinator.wants_events) = (split.messages, has_events);
    Some(coordinator)
}

/// The coordinator of an MSET.
fn of_blind_write(
    cluster: Cluster,
    id: TransactionId,
    request: &TransactionRequest,
) -> Coordinator {
    let parts = split(&request.invocation(), |key| cluster.map.group_of_key(key));
    let is_small =
        |(_, args): &(GroupId, OwnedArgs)| args.as_args().payload_bytes() <= STAGE_BYTES_MAX;
    let protocol = match cluster.may_stage && parts.iter().all(is_small) {
        true => Protocol::Parallel,
        false => Protocol::TwoPhase,
    };
    let database = request.database;
    let participants = parts.into_iter().map(|(group, args)| {
        Participant::with_effects(group, Effects::new(vec![Effect { database, args }]))
    });
    Coordinator::new(id, participants.collect(), protocol)
}

/// The coordinator of a very large request. It may be planned on any thread.
pub(super) fn two_phase(
    cluster: Cluster,
    id: TransactionId,
    request: &TransactionRequest,
    has_replica: impl Fn(GroupId) -> bool,
) -> Coordinator {
    let in_two_phases = Cluster {
        may_stage: false,
        ..cluster.clone()
    };
    let protection = cluster.protection;
    let mut coordinator = match request.is_blind_write() {
        true => of_blind_write(in_two_phases, id, request),
        false => {
            let (map, has_sizes) = (cluster.map.clone(), cluster.has_sizes);
            let participants = locks(
                cluster,
                request,
                request.keys_to_fetch(),
                false,
                has_replica,
            );
            let mut coordinator = Coordinator::new(id, participants, Protocol::TwoPhase);
            coordinator.map_version = map.version();
            if request.is_exclusive {
                coordinator.make_exclusive(&map, request.exclusion(has_sizes));
            }
            coordinator
        }
    };
    coordinator.protection = protection;
    coordinator
}

/// The participants that fetch `keys`, ordered by group.
pub(super) fn participants<'a>(
    transactions: &Transactions,
    cx: &Context,
    request: &TransactionRequest,
    keys: impl Iterator<Item = &'a [u8]> + Clone,
) -> Vec<Participant> {
    let bare = request.needs_no_entries(&transactions.predictor);
    let has_replica = |group| !request.lacks_replica && cx.shared.leadership.holds_current(group);
    let mut participants = locks(Cluster::of(cx), request, keys, bare, has_replica);
    for participant in &mut participants {
        participant.fence = transactions.contention.fence(participant.group);
    }
    participants
}

/// `bare`: large streams that have to travel are fetched without their entries.
fn locks<'a>(
    cluster: Cluster,
    request: &TransactionRequest,
    keys: impl Iterator<Item = &'a [u8]> + Clone,
    bare: bool,
    has_replica: impl Fn(GroupId) -> bool,
) -> Vec<Participant> {
    let database = (request.only_database).map_or("*".into(), |it| it.to_string());
    let group_of = |key: &[u8]| cluster.map.group_of_key(key);
    let has_replica = |group| cluster.may_stage && has_replica(group);
    let mut by_group: BTreeMap<GroupId, (Participant, Vec<_>)> = BTreeMap::new();
    let with_values = request.keys_with_values();
    let needs_value = |key: &&[u8]| {
        with_values
            .as_ref()
            .is_none_or(|it| it.binary_search(key).is_ok())
    };
    let first = keys.clone().filter(needs_value).map(|key| (key, 0));
    for (key, without_values) in
        first.chain(keys.filter(|key| !needs_value(key)).map(|key| (key, 1)))
    {
        let group = group_of(key);
        let new = || {
            let word = match bare && !has_replica(group) {
                true => wanted::bare(&database),
                false => database.clone().into_bytes(),
            };
            (Participant::new(group, OwnedArgs::new([word])), Vec::new())
        };
        let (participant, _) = by_group.entry(group).or_insert_with(new);
        participant.add_key(key);
        participant.bounds.without_values += without_values;
    }
    for guard in versioned_guards(&request.args.as_args()) {
        let lock = by_group.get_mut(&group_of(guard.key));
        lock.into_iter().for_each(|(_, guards)| guards.push(guard));
    }
    let bytes_max = match request.reads_many_values() {
        true => FOUND_BYTES_MAX / by_group.len().max(1),
        false => 0,
    };
    let is_untouched = cluster.has_untouched && request.may_leave_keys_unused();
    let participants = by_group
        .into_iter()
        .map(|(group, (mut participant, guards))| {
            participant.bounds.bytes_max = bytes_max;
            participant.bounds.is_untouched = is_untouched;
            participant.bounds.stamped = request.only_database;
            participant.lock_options = LockOptions::encode(has_replica(group), &guards);
            participant
        });
    participants.collect()
}
