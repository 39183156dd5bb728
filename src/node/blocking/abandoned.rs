//! Blocked commands whose clients are gone. A leader learns that a little later than the client's node, and may take data for the
//! command meanwhile. Whichever of the two first has both the reply and the news puts the data back.
//!
//! Normally that is the leader: if the client left before a push was sent, the news needs half a round trip and the commit a whole one.
//! The data is then back for every command that follows the push's reply.

use std::collections::BTreeMap;

use ringfort_cluster::GroupId;
use ringfort_commands::internal::put_back::put_backs;
use ringfort_commands::Registered;
use ringfort_protocol::{Args, OwnedArgs};

use super::BlockingHost;
use crate::capability::Capability;
use crate::context::Context;
use crate::forward::handover::Handover;
use crate::forward::unblock::answer_blocked;
use crate::multikey::planner;
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;

/// Distinguishes the numbers of these commands from those of others that run again.
const ABANDONED_BIT: u64 = 1 << 62;

/// The abandoned commands of one worker's connections, and what the worker has to put back.
#[derive(Default)]
pub(super) struct Abandoned {
    /// Each with whether its connection had no other command in flight.
    unanswered: BTreeMap<u64, (Forwarded, bool)>,
    last_number: u64,
    /// The commands that put data back, with their databases, in the order in which it was taken.
    pub put_backs: Vec<(u16, OwnedArgs)>,
    /// Those that wait for the other replies, but at most until the next cycle.
    held: Vec<(u16, OwnedArgs)>,
}

impl Abandoned {
    /// Returns the number under which the command's reply has to arrive.
    pub fn add(&mut self, call: Forwarded, is_alone: bool) -> u64 {
        self.last_number += 1;
        let number = self.last_number | ABANDONED_BIT;
        self.unanswered.insert(number, (call, is_alone));
        number
    }

    pub fn release_held(&mut self) {
        self.put_backs.append(&mut self.held);
    }

    #[cfg(feature = "testing")]
    pub fn is_empty(&self) -> bool {
        self.unanswered.is_empty() && self.put_backs.is_empty() && self.held.is_empty()
    }
}

pub(super) fn is_abandoned(number: u64) -> bool {
    number & ABANDONED_BIT != 0
}

/// Whether a client's node and its leader can differ about a disconnect, and all nodes can repair that.
pub(super) fn can_put_back(cx: &Context) -> bool {
    cx.turn.is_distributed && cx.has(Capability::PUT_BACKS)
}

/// The commands that undo one whose client is gone. Empty if it was not blocked: its client may have closed only its sending side, as
/// in `echo BLPOP ... | nc`, and gets the reply.
pub(super) fn undo(
    (command, args): (&Registered, &Args),
    (reply, handover): (&[u8], &Handover),
    is_alone: bool,
) -> Vec<OwnedArgs> {
    match handover.waited.was_blocked(is_alone) {
        true => put_backs(command.command.name, args, reply, |it| {
            handover.expiry_of(it)
        }),
        false => Vec::new(),
    }
}

/// Handles a reply on the client's node.
pub(super) fn on_reply(worker: &mut impl BlockingHost, number: u64, reply: &[u8]) {
    let abandoned = &mut worker.blocking().0.abandoned;
    let Some((call, is_alone)) = abandoned.unanswered.remove(&number) else {
        return;
    };
    let (reply, handover) = Handover::split(reply);
    let line = (call.command, &call.args.as_args());
    let undo = undo(line, (reply, &handover), is_alone);
    let reply = if undo.is_empty() { reply } else { b"" };
    (abandoned.held).extend(undo.into_iter().map(|it| (call.database, it)));
    // Clients often leave together, and their elements keep their order only if they return together.
    if abandoned.unanswered.is_empty() {
        abandoned.release_held();
    }
    answer_blocked(worker, call.target, reply);
}

/// Returns the data that was taken so far, the last first.
pub(super) fn put_back<W: BlockingHost>(worker: &mut W) {
    while let Some((database, args)) = worker.blocking().0.abandoned.put_backs.pop() {
        let cx = worker.cx_mut();
        let group = cx.group_of(args.as_args().at(1));
        count_in_flight(cx, group, 1);
        cx.flush_wanted = true;
        let target = worker.call_back_later(move |worker: &mut W, reply| {
            count_in_flight(worker.cx_mut(), group, -1);
            if let Some(error) = reply.strip_prefix(b"-") {
                let error = String::from_utf8_lossy(error.trim_ascii_end());
                tracing::warn!(%error, "cannot put back an element that was popped for a disconnected client; it may be lost");
            }
        });
        let invocation = Invocation::internal(args.as_args(), database);
        let plan = planner::by_keys(worker.cx(), &invocation);
        planner::send(worker, &invocation, plan, target);
    }
}

fn count_in_flight(cx: &mut Context, group: GroupId, change: isize) {
    if let Some(place) = cx.place_here(group) {
        let count = &mut cx.groups[place].standing.put_backs;
        *count = count.saturating_add_signed(change);
    }
}
