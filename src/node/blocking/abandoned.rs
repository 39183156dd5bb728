//! Blocked commands whose clients are gone. A leader learns that a little later than the client's node, and may pop an element for
//! the command meanwhile. The reply is intercepted, and the element is put back where it was.

use std::collections::BTreeMap;

use ringfort_protocol::replies::{Frame, ReplyReader};
use ringfort_protocol::{Args, OwnedArgs};

use super::BlockingHost;
use crate::forward::unblock::answer_blocked;
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;

/// Distinguishes the numbers of these commands from those of others that run again.
const ABANDONED_BIT: u64 = 1 << 62;

/// The abandoned commands of one worker's connections.
#[derive(Default)]
pub(super) struct Abandoned {
    unanswered: BTreeMap<u64, Forwarded>,
    last_number: u64,
    /// The commands that put elements back, with their databases, in the order in which the elements were taken.
    refunds: Vec<(u16, OwnedArgs)>,
}

impl Abandoned {
    /// Returns the number under which the command's reply has to arrive.
    pub fn add(&mut self, call: Forwarded) -> u64 {
        self.last_number += 1;
        let number = self.last_number | ABANDONED_BIT;
        self.unanswered.insert(number, call);
        number
    }

    #[cfg(feature = "testing")]
    pub fn is_empty(&self) -> bool {
        self.unanswered.is_empty() && self.refunds.is_empty()
    }
}

pub(super) fn is_abandoned(number: u64) -> bool {
    number & ABANDONED_BIT != 0
}

pub(super) fn on_reply(worker: &mut impl BlockingHost, number: u64, reply: &[u8]) {
    let abandoned = &mut worker.blocking().0.abandoned;
    let Some(call) = abandoned.unanswered.remove(&number) else {
        return;
    };
    let refund = refund(call.command.command.name, &call.args.as_args(), reply);
    abandoned
        .refunds
        .extend(refund.map(|it| (call.database, it)));
    // Clients often leave together, and their elements keep their order only if they return together.
    if abandoned.unanswered.is_empty() {
        put_back(worker);
    }
    answer_blocked(worker, call.target, b"");
}

/// Returns the elements that were taken so far, the last one first.
pub(super) fn put_back(worker: &mut impl BlockingHost) {
    while let Some((database, args)) = worker.blocking().0.abandoned.refunds.pop() {
        let cx = worker.cx_mut();
        let group = cx.group_of(args.as_args().at(1));
        let target = cx.io.call_back(Box::new(|reply| {
            if let Some(error) = reply.strip_prefix(b"-") {
                let error = String::from_utf8_lossy(error.trim_ascii_end());
                tracing::warn!(%error, "cannot put back an element that was popped for a disconnected client; it may be lost");
            }
        }));
        cx.flush_wanted = true;
        worker.send(
            &Invocation::internal(args.as_args(), database),
            group,
            target,
        );
    }
}

/// The command that undoes a pop, if its reply has elements. What BLMOVE and XREADGROUP take stays in the keyspace.
fn refund(name: &str, args: &Args, reply: &[u8]) -> Option<OwnedArgs> {
    let mut reader = ReplyReader::new(reply);
    let texts = std::iter::from_fn(|| reader.frame().ok()).filter_map(|frame| match frame {
        Frame::Bulk(text) | Frame::Double(text) => Some(text),
        _ => None,
    });
    let texts: Vec<&[u8]> = texts.collect();
    let (key, taken) = texts.split_first()?;
    let is_from_left = || {
        let keys = ringfort_protocol::parse_i64(args.at(2))?;
        Some(args.get(3 + keys as usize)?.eq_ignore_ascii_case(b"LEFT"))
    };
    let push: &[u8] = match name {
        "BLPOP" => b"LPUSH",
        "BLMPOP" if is_from_left()? => b"LPUSH",
        "BRPOP" | "BLMPOP" => b"RPUSH",
        "BZPOPMIN" | "BZPOPMAX" | "BZMPOP" => b"ZADD",
        _ => return None,
    };
    // A member that was added again keeps its new score. Reversed, each score precedes its member.
    let option = (push == b"ZADD").then_some(&b"NX"[..]);
    let head = [push, key].into_iter().chain(option);
    Some(OwnedArgs::new(head.chain(taken.iter().rev().copied())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pop_is_undone_at_the_end_where_it_took() {
        for (line, reply, undo) in [
            ("BLPOP a b 0", "*2 $1 b $1 x ", "LPUSH b x"),
            ("BRPOP a 0", "*2 $1 a $1 x ", "RPUSH a x"),
            ("BLMPOP 0 2 LEFT a right", "*2 $1 a *1 $1 x ", "RPUSH a x"),
            (
                "BLMPOP 0 1 a LEFT COUNT 2",
                "*2 $1 a *2 $1 x $1 y ",
                "LPUSH a y x",
            ),
            ("BZPOPMIN a 0", "*3 $1 a $1 x ,1.5 ", "ZADD a NX 1.5 x"),
            (
                "BZMPOP 0 1 a MAX",
                "*2 $1 a *2 *2 $1 x $1 2 *2 $1 y $1 1 ",
                "ZADD a NX 1 y 2 x",
            ),
            ("BLMOVE a b LEFT LEFT 0", "$1 x ", ""),
            ("BLPOP a 0", "*-1 ", ""),
            ("BLPOP a 0", "-UNKNOWN ", ""),
        ] {
            let (args, reply) = (OwnedArgs::new(line.split(' ')), reply.replace(' ', "\r\n"));
            let name = line.split(' ').next().unwrap();
            let expected = (!undo.is_empty()).then(|| OwnedArgs::new(undo.split(' ')));
            assert_eq!(
                refund(name, &args.as_args(), reply.as_bytes()),
                expected,
                "{line}"
            );
        }
    }
}
