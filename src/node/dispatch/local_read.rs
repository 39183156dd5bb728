//! The rules for when a linearizable read may be answered from this node's copy of a group.
//! Reads with bounded staleness have their own rule, in `worker/follower_reads.rs`.

use ringfort_cluster::{GroupId, Monotonic};

use ringfort_commands::for_each_key;

use crate::context::{Dispatcher, LocalRead};
use crate::forward::Forwarding;
use crate::group::{GroupReplica, KeyToRead};
use crate::metrics::paths::Path;
use crate::multikey::many_keys::KeyLookup;
use crate::raft::healing::Healing;
use crate::request::invocation::ClientCall;
use crate::request::reader::PreparedCommand;

/// Where a client's read is answered without going to its group's leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reader {
    /// By the replica at this place.
    Here(usize),
    /// By another worker's follower, if that may.
    OtherWorker,
}

/// The reader for a command with one key. Its connection must have nothing in flight.
#[inline(always)]
pub(crate) fn reader_of_key(
    host: &impl Dispatcher,
    call: &ClientCall,
    prepared: &PreparedCommand,
) -> Option<Reader> {
    let (cx, invocation, place) = (
        host.cx(),
        &call.invocation,
        usize::from(prepared.group_place),
    );
    if !is_eligible(host, call) {
        return None;
    } else if !invocation.command.reads_named_keys {
        return reader_of_group(host, call, prepared.group);
    }
    let key = || KeyToRead {
        database: invocation.database,
        name: (invocation.command.single_key).map_or(&[], |at| invocation.args.at(at)),
        hash: prepared.hash,
    };
    match prepared.is_here {
        _ if cx.io.is_waiting(call.conn.key()) && !planted!(ReadOvertakesWrite) => None,
        true => host
            .may_read_key(place, key())
            .then_some(Reader::Here(place)),
        false => (!cx.shared.leadership.leads(prepared.group)).then_some(Reader::OtherWorker),
    }
}

/// The reader for any command whose keys are all in `group`. It must see all writes that its connection sent before it.
pub(crate) fn reader_of_group(
    host: &impl Dispatcher,
    call: &ClientCall,
    group: GroupId,
) -> Option<Reader> {
    let (cx, invocation) = (host.cx(), &call.invocation);
    let place = cx.place_here(group).filter(|_| is_eligible(host, call))?;
    let (mut has_keys, mut are_leased) = (false, true);
    if invocation.command.reads_named_keys && !cx.groups[place].leads() {
        for_each_key(invocation.command.command, &invocation.args, |at, _| {
            has_keys = true;
            are_leased = are_leased && KeyLookup::readable(host, invocation, at).is_some();
        });
    }
    let may_read = !cx.io.is_waiting(call.conn.key())
        && (has_keys && are_leased || host.local_read(place, group) == LocalRead::Now);
    may_read.then_some(Reader::Here(place))
}

#[inline(always)]
fn is_eligible(host: &impl Dispatcher, call: &ClientCall) -> bool {
    let invocation = &call.invocation;
    !invocation.command.is_write
        && !invocation.caller.untouched
        && host.cx().allows(Path::LocalRead)
}

/// Whether one key may be read now: at the leader, or at a follower with a read lease. The caller must
/// keep the read from overtaking earlier commands of its connection.
#[inline(always)]
pub(crate) fn may_read_key(
    group: &GroupReplica,
    key: KeyToRead,
    healing: &Healing,
    forwarding: &Forwarding,
    now: Monotonic,
) -> bool {
    match local_read(group, group.id, healing, forwarding, now) {
        LocalRead::No if !group.leads() => {
            group.may_read_as_follower(key, now) && healing.may_serve(now)
        }
        read => read == LocalRead::Now,
    }
}

/// Whether the whole group may be read, which only its leader can do. `now` must not be earlier than the arrival of
/// the read. All inputs are `Sync`, so threads that do not hold the worker lock use it too.
#[inline(always)]
pub(crate) fn local_read(
    group: &GroupReplica,
    id: GroupId,
    healing: &Healing,
    forwarding: &Forwarding,
    now: Monotonic,
) -> LocalRead {
    // Without the leader lease or the node lease, another node may have accepted newer writes.
    let is_current = group.may_read(now) && healing.may_serve(now);
    // The read must not overtake commands that are still on their way to an earlier leader.
    if !is_current || forwarding.has_waiting(id) {
        LocalRead::No
    } else if group.is_locked() || group.standing.put_backs > 0 {
        LocalRead::UnlessLocked
    } else {
        LocalRead::Now
    }
}
