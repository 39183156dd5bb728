//! Forwarded writes in a group's log: gives them their identities, skips those that their senders
//! have given up, and records the replies of the others.

use ringfort_commands::internal::sessions::{encode_run, ONCE, RUN_BYTES};
use ringfort_commands::scripting::PUT_OFF;
use ringfort_commands::{registry, CommandError, Registered};
use ringfort_protocol::replies::is_null;
use ringfort_protocol::{Args, Proto};
use ringfort_store::{Sessions, Timestamp, WriteId, WriteRun};

use super::scratch::recorded_bytes_max;
use super::turn::OpenTurn;
use crate::request::target::ReplyTo;

/// The last RF.ONCE of the entry being built.
#[derive(Clone, Copy)]
pub(super) struct OpenRun {
    run: WriteRun,
    /// The offset of its argument in the entry.
    at: usize,
    /// The number of commands in the entry when its last write was added.
    end: usize,
}

impl OpenTurn {
    /// Adds a write with an identity, and returns its size. `hash` is that of its first key.
    pub(super) fn queue_once(
        &mut self,
        id: WriteId,
        (database, args): (u16, &Args),
        command: &'static Registered,
        hash: u64,
        target: ReplyTo,
    ) -> Result<usize, CommandError> {
        let (before, is_resp3) = (self.writes.bytes(), target.proto == Proto::Resp3);
        let is_continued = |OpenRun { run, end, .. }: &OpenRun| {
            (*end, run.first.session, run.is_resp3) == (self.writes.len(), id.session, is_resp3)
                && run.first.sequence + u64::from(run.count) == id.sequence
                && run.count < u16::MAX
        };
        let mut open = match self.open_run.filter(is_continued) {
            Some(open) => open,
            None => self.open_run(id, is_resp3)?,
        };
        // The run is empty until this has succeeded, so it cannot cover another command.
        let added = self.add_write(database, args)?;
        self.note_write(&added, database, command, hash, target);
        (open.run.count, open.end) = (open.run.count + 1, self.writes.len());
        self.writes.built_mut()[open.at..][..RUN_BYTES].copy_from_slice(&encode_run(open.run));
        self.open_run = Some(open);
        Ok(self.writes.bytes() - before)
    }

    fn open_run(&mut self, first: WriteId, is_resp3: bool) -> Result<OpenRun, CommandError> {
        const NAME: u32 = ONCE.len() as u32;
        let run = WriteRun {
            count: 0,
            is_resp3,
            first,
        };
        let mut bytes = [0; ONCE.len() + RUN_BYTES];
        bytes[..ONCE.len()].copy_from_slice(ONCE.as_bytes());
        let args = Args::new(&bytes, &[(0, NAME), (NAME, NAME + RUN_BYTES as u32)]);
        let command = registry().find(ONCE.as_bytes()).expect("it is declared");
        let added = self.add_write(0, &args)?;
        self.note_write(&added, 0, command, 0, ReplyTo::NOBODY);
        let (at, end) = (self.writes.bytes() - RUN_BYTES, self.writes.len());
        Ok(OpenRun { run, at, end })
    }
}

/// Records the reply of the write that has just run, which is the next one of the current run.
pub(super) fn record(
    sessions: &mut Sessions,
    id: WriteId,
    (command, semantics): (&Registered, u16),
    reply: &[u8],
    now: Timestamp,
) {
    // The other replicas have not built a longer one.
    let reply = Some(reply).filter(|it| it.len() <= recorded_bytes_max(command, semantics));
    let (reply, may_block) = (reply.unwrap_or_default(), command.may_wait);
    // Such a command has changed nothing, and may run again under the same identity.
    let runs_again = reply == PUT_OFF
        || may_block && (is_null(reply) || reply.starts_with(b"-") || planted!(PopNotRecorded));
    if !runs_again {
        sessions.record(id, may_block, reply, now);
    }
    sessions.advance();
}
