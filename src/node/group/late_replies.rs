//! The replies of staged transactions that were finished late, probably as orphans. Their coordinator
//! may have missed this group's vote, and the commit record that it then finds has no replies. Every
//! replica keeps them, because the leader often changes in such a fault. They are not replicated
//! state: without them the client gets `UNKNOWN`.

use ringfort_commands::steps::{Ending, Step};
use std::collections::VecDeque;

use ringfort_cluster::timers;
use ringfort_commands::internal::{staged, trial};
use ringfort_commands::{tally, Call};
use ringfort_protocol::{Proto, Reply, ReplyLimit};
use ringfort_store::{Databases, Timestamp, TransactionId};

/// These also bound the extra work while all transactions are slow.
const COUNT_MAX: usize = 256;
const BYTES_MAX: usize = 256 << 10;

#[derive(Default)]
pub(super) struct LateReplies(VecDeque<Finished>);

struct Finished {
    id: TransactionId,
    at: Timestamp,
    bytes: usize,
    /// In RESP2 and RESP3, unless they were too large.
    replies: Option<[Vec<u8>; 2]>,
}

impl LateReplies {
    /// To be called before a transaction step is applied.
    pub fn before_step(&mut self, databases: &mut Databases, step: &Call) {
        let age_ms = |at: Timestamp| step.now.0.saturating_sub(at.0);
        while self
            .0
            .front()
            .is_some_and(|it| age_ms(it.at) > timers::ms(timers::LATE_REPLIES_KEPT))
        {
            self.0.pop_front();
        }
        let is_late = |at| age_ms(at) >= timers::ms(timers::LATE_FINISH);
        let id = match Step::of(&step.args) {
            Some((id, Step::Finish(Ending::Commit)))
                if staged::staged_at(databases, id).is_some_and(is_late) =>
            {
                id
            }
            _ => return,
        };
        let used: usize = self.0.iter().map(|it| it.bytes).sum();
        if self.0.len() >= COUNT_MAX || used >= BYTES_MAX {
            return;
        }
        let (_uncounted, mut are_whole) = (tally::uncounted(), true);
        let replies = [Proto::Resp2, Proto::Resp3].map(|proto| {
            let (call, mut out) = (Call { proto, ..*step }, Vec::new());
            let mut reply = Reply::new(&mut out, proto);
            reply.limit_to(ReplyLimit::Unread(BYTES_MAX));
            let events = trial::write_replies(databases, &call, &mut reply);
            are_whole &= !reply.finish(0);
            out.extend(events);
            out
        });
        let bytes = match are_whole {
            true => replies.iter().map(Vec::len).sum(),
            false => BYTES_MAX + 1,
        };
        self.0.push_back(Finished {
            id,
            at: step.now,
            bytes,
            replies: (used + bytes <= BYTES_MAX).then_some(replies),
        });
    }

    /// The replies that a step asks for, if it is an RF.RESOLVE of such a transaction.
    pub fn wanted_by(&self, step: &Call) -> Option<&[u8]> {
        let (id, _) = Step::of(&step.args)
            .filter(|it| matches!(it.1, Step::Resolve(_)) && it.1.wants_replies())?;
        let replies = self.0.iter().find(|it| it.id == id)?.replies.as_ref()?;
        Some(&replies[usize::from(step.proto == Proto::Resp3)])
    }
}
