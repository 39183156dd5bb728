//! Supplies a transaction's values from this node's replica of a group, whichever node leads it.
//! Large values are copy-on-write, so this takes constant time.

use std::collections::BTreeMap;

use ringfort_cluster::{timers, GroupId, Index, Monotonic};
use ringfort_protocol::{OwnedArgs, Proto, Reply};

use super::TxnHost;
use crate::context::Context;
use crate::group::values::{hand_over, LockReply, Stamps};
use crate::group::wanted::Bounds;
use crate::request::target::ReplyTo;

const BEHIND: &[u8] = b"-TRYAGAIN the local replica is behind\r\n";

/// The steps that wait for a worker's replicas.
#[derive(Default)]
pub(super) struct LocalCopies {
    waiting: Vec<LocalCopy>,
    /// By group, the index that the last refused step needed. No step waits for that replica until it
    /// gets there: it may need a snapshot, and each wait blocks the locked keys on all nodes.
    pub(super) missed: BTreeMap<GroupId, Index>,
}

impl LocalCopies {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

/// A [`COPY`](super::coordinator::COPY) step.
struct LocalCopy {
    group: GroupId,
    args: OwnedArgs,
    target: ReplyTo,
    until: Monotonic,
}

/// Runs a step on the worker of its group, now or once the replica has caught up.
pub(super) fn start(host: &mut impl TxnHost, group: GroupId, args: OwnedArgs, target: ReplyTo) {
    let copy = LocalCopy {
        group,
        args,
        target,
        until: host.cx().monotonic().plus(timers::LOCAL_COPY_WAIT),
    };
    host.task(host.cx().worker_of(group), move |there| {
        let (transactions, cx) = there.transactions_and_cx();
        if !copy.try_reply(cx, &mut transactions.copies.missed) {
            transactions.copies.waiting.push(copy);
        }
    });
}

/// Replies to the steps whose replicas have caught up. Called at the end of each turn.
pub(super) fn resume(host: &mut impl TxnHost) {
    let (transactions, cx) = host.transactions_and_cx();
    let LocalCopies { waiting, missed } = &mut transactions.copies;
    waiting.retain(|copy| !copy.try_reply(cx, missed));
}

impl LocalCopy {
    /// Returns false if the replica has yet to reach the state in which the keys were locked.
    fn try_reply(&self, cx: &mut Context, missed: &mut BTreeMap<GroupId, Index>) -> bool {
        let (args, place, now) = (self.args.as_args(), cx.place(self.group), cx.now());
        let is_late = cx.monotonic() > self.until;
        let (group, locked) = (&mut cx.groups[place], Stamps::read(args.at(2)));
        let mut call = group.read_call(args, 0, now, 0, Proto::Resp2);
        // At another time, other keys would have expired.
        call.now = locked.map_or(call.now, |it| it.now);
        let encoded = Stamps::encode(&group.databases, &call, group.applied().0);
        let own = Stamps::read(&encoded).expect("it was just encoded");
        // Without versions, only the stamp of a missing key proves anything.
        let is_versioned = group.databases.has_versions() || own.keys.iter().all(|it| *it == 0);
        let database = Bounds::split(args.at(3)).0.stamped;
        let is_usable = match locked {
            Some(locked) => own.keys == locked.keys,
            None => !args.from(4).any(|key| group.may_change_soon(database, key)),
        };
        if is_usable && is_versioned && group.standing.is_held && !group.standing.is_misaligned {
            let values = hand_over(&mut group.databases, &call, &mut cx.io.locked_values);
            let (values, stamps, mut reply) = (&values[..], &encoded[..], Vec::new());
            LockReply {
                values,
                stamps,
                fence: None,
            }
            .write(&mut Reply::new(&mut reply, call.proto));
            cx.io.complete_with(self.target, reply);
        } else {
            if let Some(locked) = locked.filter(|it| own.index < it.index) {
                // A new replica is empty until its first snapshot.
                let keeps_up = own.index > Index::ZERO
                    && missed.get(&self.group).is_none_or(|it| own.index >= *it);
                if keeps_up && !is_late {
                    return false;
                }
                missed.insert(self.group, locked.index);
            }
            cx.io.complete(self.target, BEHIND);
        }
        cx.flush_wanted = true;
        true
    }
}
