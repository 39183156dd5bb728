//! A group's sessions: the replies of the writes that other nodes have forwarded, until those nodes
//! confirm that they have them (docs/design/writes.md, "A write is applied exactly once"). Knows no
//! commands.
//!
//! Which writes are recorded depends on the log alone. Their replies may differ between replicas,
//! as that of an OBJECT IDLETIME within EXEC does, so a digest leaves them out.

use super::{Databases, Timestamp};

/// The key under which a snapshot stores the sessions, in the `wall` keyspace.
pub const SESSIONS_KEY: &[u8] = b"sessions";

/// Beyond this, the session that has been idle longest is dropped.
const SESSIONS_MAX: usize = 4096;
/// Beyond this, the outcome of further writes is not recorded.
const RECORDS_MAX: usize = 1 << 20;
/// Beyond this, writes are recorded without their replies.
pub const REPLY_BYTES_MAX: usize = 64 << 20;
/// Larger buffers are freed when they are mostly empty.
const KEPT_BYTES_MAX: usize = 16 << 10;

/// The identity of a forwarded write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteId {
    /// Random, and different for each worker of each process.
    pub session: u64,
    /// Increases with each command of the session. It roughly follows the sender's wall clock, so
    /// that one number can stand for all sessions that were dropped.
    pub sequence: u64,
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome<'a> {
    /// It was applied, with this reply.
    Applied(&'a [u8]),
    NotApplied,
    /// Its record or its reply may have been dropped.
    Unknown,
}

/// Consecutive commands of a log entry that have consecutive identities.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteRun {
    pub count: u16,
    /// Their replies are in RESP3.
    pub is_resp3: bool,
    pub first: WriteId,
}

/// The sessions of one group.
#[derive(Default)]
#[repr(C)]
pub struct Sessions {
    /// The remainder of the run that is being applied. It ends with its entry.
    run: WriteRun,
    /// Ordered by id.
    sessions: Vec<Session>,
    /// The highest sequence number of any session that was dropped.
    forgotten: u64,
    records: usize,
    reply_bytes: usize,
}

#[derive(Default)]
struct Session {
    id: u64,
    used_at: u64,
    /// The highest sequence number seen in this session.
    latest: u64,
    /// Writes up to this number are no longer applied.
    fence: u64,
    /// Writes up to this number may have been applied without leaving a record.
    forgotten: u64,
    records: Vec<Record>,
    /// The replies of `records`, in the same order.
    replies: Vec<u8>,
}

#[derive(Clone, Copy)]
struct Record {
    sequence: u64,
    /// 0 if the reply is not stored.
    reply_bytes: u32,
    /// A blocking command may be applied long after later ones, and is acknowledged separately.
    may_block: bool,
}

impl Sessions {
    /// The next commands of the entry have these identities.
    pub fn begin_run(&mut self, run: WriteRun) {
        self.run = run;
    }

    /// The rest of the current run, if the next command of the entry belongs to one.
    #[inline(always)]
    pub fn run(&self) -> Option<WriteRun> {
        (self.run.count > 0).then_some(self.run)
    }

    /// Moves on to the next command of the run.
    pub fn advance(&mut self) {
        assert!(self.run.count > 0, "invariant 21: a write has one identity");
        self.run.count -= 1;
        self.run.first.sequence = self.run.first.sequence.wrapping_add(1);
    }

    /// Whether a write may still be applied.
    pub fn admits(&self, id: WriteId) -> bool {
        let at = self.find(id.session);
        id.sequence > at.map_or(self.forgotten, |at| self.sessions[at].fence)
    }

    /// Records that a write was applied. An empty `reply` stands for one that is not available.
    pub fn record(&mut self, id: WriteId, may_block: bool, reply: &[u8], now: Timestamp) {
        let at = self.touch(id, now);
        let session = &mut self.sessions[at];
        if self.records >= RECORDS_MAX {
            session.forgotten = session.forgotten.max(id.sequence);
            return;
        }
        let fits = self.reply_bytes + reply.len() <= REPLY_BYTES_MAX;
        let reply = if fits { reply } else { &[] };
        session.records.push(Record {
            sequence: id.sequence,
            reply_bytes: reply.len() as u32,
            may_block,
        });
        session.replies.extend_from_slice(reply);
        self.records += 1;
        self.reply_bytes += reply.len();
        assert!(
            id.sequence <= session.latest,
            "invariant 21: a dropped session is covered by its last write"
        );
    }

    /// Drops the records whose replies have arrived: those before `below`, but of blocking commands
    /// only those before `blocking_below` and those in `answered`, which must be sorted.
    pub fn acknowledge(
        &mut self,
        below: WriteId,
        blocking_below: u64,
        answered: &[u64],
        now: Timestamp,
    ) {
        let at = self.touch(below, now);
        let Session {
            records, replies, ..
        } = &mut self.sessions[at];
        let (count, mut from, mut to) = (records.len(), 0, 0);
        records.retain(|it| {
            let reply = from..from + it.reply_bytes as usize;
            from = reply.end;
            let stays = match it.may_block {
                true => {
                    it.sequence >= blocking_below && answered.binary_search(&it.sequence).is_err()
                }
                false => it.sequence >= below.sequence,
            };
            if stays {
                replies.copy_within(reply, to);
                to += it.reply_bytes as usize;
            }
            stays
        });
        assert_eq!(
            from,
            replies.len(),
            "invariant 21: each reply has its record"
        );
        replies.truncate(to);
        replies.shrink_to(KEPT_BYTES_MAX.max(2 * to));
        records.shrink_to((KEPT_BYTES_MAX / size_of::<Record>()).max(2 * records.len()));
        self.records -= count - records.len();
        self.reply_bytes -= from - to;
        assert!(
            self.records > 0 || self.reply_bytes == 0,
            "invariant 21: no reply outlives its record"
        );
    }

    /// Makes the outcomes of a session's writes up to `last` final. Returns the number that its
    /// next writes must exceed, and the outcomes of those in `wanted`.
    pub fn settle(
        &mut self,
        last: WriteId,
        wanted: &[u64],
        now: Timestamp,
    ) -> (u64, Vec<WriteOutcome<'_>>) {
        let at = self.touch(last, now);
        let session = &mut self.sessions[at];
        session.fence = session.fence.max(last.sequence);
        let session = &self.sessions[at];
        assert!(!self.admits(last), "invariant 21: an outcome is final");
        let mut replies: Vec<(u64, &[u8])> =
            (session.replies().map(|(it, reply)| (it.sequence, reply))).collect();
        replies.sort_unstable_by_key(|it| it.0);
        let outcome = |sequence: &u64| match replies.binary_search_by_key(sequence, |it| it.0) {
            Ok(at) if !replies[at].1.is_empty() => WriteOutcome::Applied(replies[at].1),
            Err(_) if *sequence > session.forgotten => WriteOutcome::NotApplied,
            _ => WriteOutcome::Unknown,
        };
        (session.fence, wanted.iter().map(outcome).collect())
    }

    /// Whether any session was last used before `time`.
    pub fn has_unused_since(&self, time: Timestamp) -> bool {
        self.sessions.iter().any(|it| it.used_at < time.0)
    }

    /// Drops the sessions that were last used before `time`.
    pub fn expire(&mut self, time: Timestamp) {
        for at in (0..self.sessions.len()).rev() {
            if self.sessions[at].used_at < time.0 {
                self.remove(at);
            }
        }
    }

    fn find(&self, session: u64) -> Result<usize, usize> {
        self.sessions.binary_search_by_key(&session, |it| it.id)
    }

    /// The index of a session, which is created if necessary.
    fn touch(&mut self, id: WriteId, now: Timestamp) -> usize {
        let at = (self.find(id.session)).unwrap_or_else(|_| self.create(id.session));
        let session = &mut self.sessions[at];
        (session.used_at, session.latest) = (now.0, session.latest.max(id.sequence));
        at
    }

    #[cold]
    fn create(&mut self, id: u64) -> usize {
        // The session may have existed before, and been dropped.
        let session = Session {
            id,
            fence: self.forgotten,
            forgotten: self.forgotten,
            ..Session::default()
        };
        if self.sessions.len() >= SESSIONS_MAX {
            let oldest = (0..self.sessions.len()).min_by_key(|&at| self.sessions[at].used_at);
            self.remove(oldest.expect("there are sessions"));
        }
        let at = self
            .find(id)
            .expect_err("invariant 21: a session exists once");
        self.sessions.insert(at, session);
        at
    }

    fn remove(&mut self, at: usize) {
        let session = self.sessions.remove(at);
        self.forgotten = self.forgotten.max(session.latest);
        self.records -= session.records.len();
        self.reply_bytes -= session.replies.len();
    }

    /// The value of [`SESSIONS_KEY`], if there is anything to store. `src/durability/README.md` has
    /// the format.
    pub(super) fn encode(&self, with_replies: bool) -> Option<Vec<u8>> {
        if self.sessions.is_empty() && self.forgotten == 0 {
            return None;
        }
        let mut out = self.forgotten.to_le_bytes().to_vec();
        for it in &self.sessions {
            let count = it.records.len() as u64;
            let head = [it.id, it.used_at, it.latest, it.fence, it.forgotten, count];
            out.extend(head.map(u64::to_le_bytes).as_flattened());
            for (record, reply) in it.replies() {
                let reply = if with_replies { reply } else { &[] };
                out.extend(record.sequence.to_le_bytes());
                out.push(record.may_block.into());
                out.extend((reply.len() as u32).to_le_bytes());
                out.extend_from_slice(reply);
            }
        }
        Some(out)
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut all = Self {
            forgotten: u64::from_le_bytes(take(&mut bytes)?),
            ..Self::default()
        };
        while !bytes.is_empty() {
            let mut number = || take(&mut bytes).map(u64::from_le_bytes);
            let mut session = Session {
                id: number()?,
                used_at: number()?,
                latest: number()?,
                fence: number()?,
                forgotten: number()?,
                ..Session::default()
            };
            for _ in 0..number()? {
                let record = Record {
                    sequence: u64::from_le_bytes(take(&mut bytes)?),
                    may_block: take(&mut bytes)? != [0],
                    reply_bytes: u32::from_le_bytes(take(&mut bytes)?),
                };
                let reply;
                (reply, bytes) = bytes.split_at_checked(record.reply_bytes as usize)?;
                session.records.push(record);
                session.replies.extend_from_slice(reply);
            }
            all.records += session.records.len();
            all.reply_bytes += session.replies.len();
            all.sessions.push(session);
        }
        Some(all)
    }
}

impl Session {
    fn replies(&self) -> impl Iterator<Item = (&Record, &[u8])> {
        let mut rest = &self.replies[..];
        self.records.iter().map(move |record| {
            let reply;
            (reply, rest) = rest.split_at(record.reply_bytes as usize);
            (record, reply)
        })
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (head, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*head)
}

impl Databases {
    /// Takes the sessions out of the records of a snapshot.
    pub(super) fn recall_sessions(&mut self) {
        if let Ok(Some(bytes)) = self.wall.peek_str(SESSIONS_KEY, Timestamp(0)) {
            self.sessions = bytes.with_bytes(Sessions::decode).unwrap_or_default();
            self.wall.remove(SESSIONS_KEY, Timestamp(0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::WriteOutcome::{Applied, NotApplied, Unknown};
    use super::*;

    const NOW: Timestamp = Timestamp(1000);

    fn id(session: u64, sequence: u64) -> WriteId {
        WriteId { session, sequence }
    }

    #[test]
    fn a_settled_write_has_its_reply_or_is_never_applied() {
        let mut sessions = Sessions::default();
        sessions.record(id(1, 12), false, b":2\r\n", NOW);
        sessions.record(id(1, 10), false, b":1\r\n", NOW);
        sessions.record(id(2, 11), false, b"+OK\r\n", NOW);
        assert!(sessions.admits(id(1, 11)));
        let expected = vec![Applied(b":1\r\n"), NotApplied, Applied(b":2\r\n")];
        for last in [13, 11] {
            let settled = sessions.settle(id(1, last), &[10, 11, 12], NOW);
            assert_eq!(settled, (13, expected.clone()));
        }
        assert!(!sessions.admits(id(1, 11)));
        assert!(sessions.admits(id(1, 14)) && sessions.admits(id(2, 12)));
    }

    #[test]
    fn a_blocking_command_keeps_its_record_until_it_is_acknowledged_itself() {
        let mut sessions = Sessions::default();
        for (sequence, may_block) in [(5, false), (1, true), (2, true), (3, true), (6, false)] {
            sessions.record(id(1, sequence), may_block, &[sequence as u8; 3], NOW);
        }
        sessions.acknowledge(id(1, 6), 2, &[3], NOW);
        assert_eq!((sessions.records, sessions.reply_bytes), (2, 6));
        let (_, outcomes) = sessions.settle(id(1, 7), &[2, 6], NOW);
        assert_eq!(outcomes, [Applied(&[2; 3]), Applied(&[6; 3])]);
    }

    #[test]
    fn a_write_of_an_expired_session_is_unknown_and_not_applied_again() {
        let mut sessions = Sessions::default();
        sessions.record(id(1, 10), false, b":1\r\n", NOW);
        sessions.record(id(2, 5), false, b":1\r\n", Timestamp(2000));
        assert!(!sessions.has_unused_since(NOW) && sessions.has_unused_since(Timestamp(1001)));
        sessions.expire(Timestamp(1001));
        assert!(!sessions.admits(id(1, 10)) && sessions.admits(id(2, 6)));
        let settled = sessions.settle(id(1, 12), &[10, 11], NOW);
        assert_eq!(settled, (12, vec![Unknown, NotApplied]));
        // A node whose clock is behind learns which numbers it may use.
        assert_eq!(sessions.settle(id(3, 2), &[], NOW).0, 10);
        assert_eq!(sessions.records, 1);
    }

    #[test]
    fn what_exceeds_a_bound_becomes_unknown() {
        let mut sessions = Sessions::default();
        sessions.record(id(1, 1), false, &vec![0; REPLY_BYTES_MAX + 1], NOW);
        let last = RECORDS_MAX as u64 + 1;
        (2..=last).for_each(|it| sessions.record(id(1, it), false, b"+", NOW));
        let (_, outcomes) = sessions.settle(id(1, last + 1), &[1, 2, last, last + 1], NOW);
        assert_eq!(outcomes, [Unknown, Applied(b"+"), Unknown, NotApplied]);
        for session in 2..=SESSIONS_MAX as u64 + 1 {
            sessions.acknowledge(id(session, 1), 1, &[], Timestamp(2000));
        }
        assert_eq!(sessions.sessions.len(), SESSIONS_MAX);
        assert_eq!((sessions.records, sessions.reply_bytes), (0, 0));
        assert_eq!(sessions.settle(id(1, last + 2), &[2], NOW).1, [Unknown]);
    }

    #[test]
    fn sessions_are_decoded_as_they_were_and_digests_ignore_replies() {
        let [mut one, other] = [&b":1\r\n"[..], b":10\r\n"].map(|reply| {
            let mut sessions = Sessions::default();
            sessions.record(id(7, 3), true, reply, NOW);
            sessions.settle(id(2, 9), &[], NOW);
            sessions
        });
        assert_eq!(one.encode(false), other.encode(false));
        let bytes = one.encode(true).unwrap();
        assert_eq!(Sessions::decode(&bytes[..bytes.len() - 1]).map(drop), None);
        one = Sessions::decode(&bytes).unwrap();
        assert!(one.encode(true) == Some(bytes) && !one.admits(id(2, 9)));
        assert_eq!(one.settle(id(7, 4), &[3], NOW).1, [Applied(b":1\r\n")]);
    }
}
