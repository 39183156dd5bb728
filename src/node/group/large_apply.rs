//! Applies a write over many elements (SPOP, ZREMRANGEBYRANK, SINTERSTORE ...) on another thread,
//! on copy-on-write copies of its keys. The group applies nothing else until it is done. Reads
//! continue, and see the keys as they were. A script that waits for its verdict pauses the group in the same way.

mod applied_part;

use bytes::Bytes;
use ringfort_cluster::LogEntry;
use ringfort_commands::events::run_write;
use ringfort_commands::internal::two_phase::{prepared_in, values_in, PreparedStep};
use ringfort_commands::steps::id_of;
use ringfort_commands::{for_each_key, Call, Registered, Run};
use ringfort_protocol::{Args, Reply, ReplyLimit, Span};
use ringfort_store::{
    zero_copy_scope, AccessHistory, DetachedValue, KeyEvents, KeyHistory, Keyspace, PreparedRecord,
    PropagatedCommands, Timestamp, TransactionId, TxnRecord,
};

use super::image::Image;
use super::turn::Attached;
use super::verdicts::{has_scripts, Undecided};
use super::{once, GroupReplica, InFlight, PendingCommand, ReplySink};
use crate::reply::io::Gathered;

pub use applied_part::AppliedPart;

/// No key is expired at this time. Expired keys are copied too, so they end as they would in place.
const NO_EXPIRY: Timestamp = Timestamp(0);

/// A large write with everything it needs to run on any thread.
pub struct LargeApply {
    /// The number of the pause that it causes.
    number: u64,
    entry: Bytes,
    work: Work,
}

pub(super) struct Work {
    /// The spans of the command's arguments in its entry, or in `upload`.
    args: Vec<Span>,
    pub upload: Option<Bytes>,
    kind: WorkKind,
}

enum WorkKind {
    Write(Box<LargeWrite>),
    /// A transaction step whose values have to be decoded: from the entry, or from these effects,
    /// which were prepared earlier.
    Decode(Option<Bytes>),
}

struct LargeWrite {
    limit: ReplyLimit,
    command: &'static Registered,
    /// Without its arguments.
    call: Call<'static>,
    keyspace: Keyspace,
    /// Each key with its version.
    before: Vec<(Vec<u8>, Option<Image>, u32)>,
}

/// The result of a [`LargeApply`].
pub struct Applied {
    number: u64,
    done: Done,
}

enum Done {
    Written(Box<Written>),
    /// The step can run now, with these values.
    Decoded(Vec<Gathered>),
    /// The step only has to store this record.
    Prepared(TransactionId, PreparedRecord),
    Decided(Box<Undecided>),
    /// The commands so far have run on another replica.
    FromSnapshot,
}

struct Written {
    database: u16,
    now: Timestamp,
    command: &'static Registered,
    reply: Vec<u8>,
    /// An error stands for the reply, which was too large.
    is_incomplete: bool,
    changed: Vec<(Vec<u8>, NewValue)>,
    events: KeyEvents,
    propagation: PropagatedCommands,
    history: KeyHistory,
}

/// The value with its version; None if the key was removed.
type NewValue = Option<(DetachedValue, AccessHistory, u32)>;

/// Why a command cannot be applied now.
pub(super) enum Hindrance {
    Write(Work),
    Script(Box<Undecided>),
}

/// An entry that waits for a large write or for a verdict.
pub(super) struct Paused {
    entry: LogEntry,
    /// None if the entry was not proposed here, or its commands were abandoned.
    turn: Option<InFlight>,
    progress: Progress,
    /// A write is here until the worker takes it.
    hindrance: Option<Hindrance>,
    done: Option<Done>,
    /// Committed entries that follow it.
    queued: Vec<LogEntry>,
    /// One of those, or the entry itself, runs a script.
    pub has_scripts: bool,
}

impl Paused {
    pub fn awaits_verdict(&self) -> bool {
        self.undecided().is_some()
    }

    pub fn undecided(&self) -> Option<(&LogEntry, &Undecided)> {
        match &self.hindrance {
            Some(Hindrance::Script(undecided)) => Some((&self.entry, undecided)),
            _ => None,
        }
    }

    pub fn undecided_mut(&mut self) -> Option<&mut Undecided> {
        match &mut self.hindrance {
            Some(Hindrance::Script(undecided)) => Some(undecided),
            _ => None,
        }
    }

    /// Ends the wait for a verdict, if that is among the queued entries or among `later`.
    fn find_verdict(&mut self, later: &[LogEntry]) -> bool {
        let is_decided = |it: &mut Hindrance| match it {
            Hindrance::Script(it) => {
                it.search(&self.entry, &self.queued) || it.search(&self.entry, later)
            }
            Hindrance::Write(_) => false,
        };
        let Some(Hindrance::Script(decided)) = self.hindrance.take_if(is_decided) else {
            return false;
        };
        self.done = Some(Done::Decided(decided));
        true
    }

    fn take_entries(&mut self) -> Vec<LogEntry> {
        let mut entries = vec![self.entry.clone()];
        entries.append(&mut self.queued);
        entries
    }
}

/// The entry that waits, if there is one.
#[derive(Default)]
pub(super) struct Pauses {
    pub current: Option<Box<Paused>>,
    /// How often an entry was paused.
    count: u64,
}

impl Pauses {
    #[cold]
    fn begin(&mut self, paused: Paused) {
        self.count += 1;
        self.current = Some(Box::new(paused));
    }

    /// Fails the remaining commands of the paused entry. It is committed, so its writes are still
    /// applied, like those of an entry from another leader.
    #[cold]
    pub fn abandon(&mut self, reply: &[u8], replies: &mut impl ReplySink) {
        if let Some(paused) = &mut self.current {
            if let Some(turn) = paused.turn.take() {
                turn.fail(std::mem::take(&mut paused.progress.at), reply, replies);
            }
        }
    }
}

/// How far an entry has been applied.
#[derive(Default)]
pub(super) struct Progress {
    /// The position of the next command in its turn; 0 without a turn.
    pub at: usize,
    /// How many writes have run.
    pub writes: u64,
    /// Values for the remaining writes, the next one last.
    pub attached: Vec<Attached>,
    /// The next command, if it has waited for its verdict.
    pub decided: Option<Box<Undecided>>,
}

impl Progress {
    pub fn after(writes: u64, at: usize) -> Self {
        Self {
            at,
            writes,
            ..Self::default()
        }
    }
}

impl LargeApply {
    /// Runs the write, or the slow part of it.
    pub fn run(self) -> Applied {
        let bytes = self.work.upload.unwrap_or(self.entry);
        let _zero_copy = zero_copy_scope(&bytes);
        let args = Args::new(&bytes, &self.work.args);
        let done = match self.work.kind {
            WorkKind::Write(write) => Done::Written(Box::new(write.run(args))),
            WorkKind::Decode(None) => decode(&args),
            WorkKind::Decode(Some(prepared)) => decode(&PreparedStep::new(&prepared).args()),
        };
        let number = self.number;
        Applied { number, done }
    }
}

fn decode(step: &Args) -> Done {
    if let (Some(id), Some(record)) = (id_of(step), prepared_in(step)) {
        return Done::Prepared(id, record);
    }
    let gathered = |(database, key, held)| Gathered {
        database,
        key,
        held,
        access: None,
    };
    Done::Decoded(values_in(step).into_iter().map(gathered).collect())
}

impl LargeWrite {
    fn new(
        source: &mut Keyspace,
        command: &'static Registered,
        call: &Call,
        limit: ReplyLimit,
    ) -> Self {
        let (mut keyspace, mut before) = (source.for_offloaded_write(), Vec::new());
        for_each_key(command.command, &call.args, |at, _| {
            let key = call.args.at(at);
            // A repeated key is copied once. A missing one may be listed twice, which is harmless.
            if keyspace.contains(key, NO_EXPIRY) {
                return;
            }
            let access = source.access_of(key, NO_EXPIRY).unwrap_or_default();
            let held = source.lend(key, NO_EXPIRY);
            let version = source.marks(key, NO_EXPIRY).version;
            before.push((key.to_vec(), held.as_ref().map(Image::of), version));
            if let Some(held) = held {
                keyspace.set_held(key, held, NO_EXPIRY);
                keyspace.set_access_of(key, access, NO_EXPIRY);
                keyspace.set_version(key, version);
            }
        });
        let version = source.use_version(0);
        source.use_version(version);
        keyspace.use_version(version);
        keyspace.hear_as(source);
        let args = Args::new(&[], &[]);
        Self {
            command,
            call: Call { args, ..*call },
            keyspace,
            before,
            limit,
        }
    }

    fn run(mut self, args: Args) -> Written {
        let (call, command) = (Call { args, ..self.call }, self.command.command);
        let Run::Write(run) = command.run else {
            unreachable!("only `Run::Write` commands become large writes")
        };
        let keyspace = &mut self.keyspace;
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, call.proto);
        reply.limit_to(self.limit);
        if let Err(error) = run_write((command, run), keyspace, &call, &mut reply) {
            reply.rewind(0);
            error.write(&mut reply);
        }
        let is_incomplete = reply.finish(0);
        let mut events = KeyEvents::default();
        keyspace.take_key_events(call.database, &mut events);
        let propagation = keyspace.take_propagated();
        let history = keyspace.take_history();
        let changed = self
            .before
            .into_iter()
            .filter_map(|(key, before, old_version)| {
                let version = keyspace.marks(&key, NO_EXPIRY).version;
                let access = keyspace.access_of(&key, NO_EXPIRY).unwrap_or_default();
                let after = keyspace.take(&key, NO_EXPIRY);
                let is_same = match (&before, &after) {
                    (Some(before), Some(after)) => version == old_version && before.is_of(after),
                    (before, after) => before.is_none() && after.is_none(),
                };
                (!is_same).then(|| (key, after.map(|held| (held, access, version))))
            });
        Written {
            is_incomplete,
            database: call.database,
            now: call.now,
            command: self.command,
            reply: out,
            changed: changed.collect(),
            events,
            propagation,
            history,
        }
    }
}

impl GroupReplica {
    /// Whether an entry is partly applied.
    #[inline]
    pub fn is_paused(&self) -> bool {
        self.pauses.current.is_some()
    }

    /// A number that changes whenever the data may have changed.
    pub fn version(&self) -> u64 {
        self.applied.0 .0 + self.pauses.count
    }

    #[cold]
    pub(super) fn large_work(&mut self, pending: &PendingCommand, call: &Call) -> Work {
        let kind = if let Run::Write(_) = pending.command.command.run {
            let limit = self
                .scratch
                .limit_of_write(&self.databases, pending.command, call);
            let keyspace = self.databases.keyspace_mut(call.database);
            WorkKind::Write(Box::new(LargeWrite::new(
                keyspace,
                pending.command,
                call,
                limit,
            )))
        } else {
            match id_of(&call.args).and_then(|id| self.databases.txn_record(id)) {
                Some(TxnRecord::Prepared { effects, .. }) => WorkKind::Decode(Some(effects)),
                _ => WorkKind::Decode(None),
            }
        };
        let args = call.args.parts().1.to_vec();
        Work {
            args,
            upload: None,
            kind,
        }
    }

    /// Suspends an entry. Returns false, for [`GroupReplica::apply`].
    #[cold]
    pub(super) fn pause(
        &mut self,
        entry: &LogEntry,
        hindrance: Hindrance,
        turn: Option<InFlight>,
        progress: Progress,
    ) -> bool {
        self.pauses.begin(Paused {
            entry: entry.clone(),
            turn,
            progress,
            hindrance: Some(hindrance),
            done: None,
            queued: Vec::new(),
            has_scripts: has_scripts(entry),
        });
        false
    }

    /// Takes the large write that the paused entry waits for, to run it on another thread.
    pub fn take_work(&mut self) -> Option<LargeApply> {
        let paused = self
            .pauses
            .current
            .as_mut()
            .filter(|it| !it.awaits_verdict())?;
        let Hindrance::Write(work) = paused.hindrance.take()? else {
            return None;
        };
        Some(LargeApply {
            number: self.pauses.count,
            work,
            entry: paused.entry.data.clone(),
        })
    }

    /// Takes the result of a large write, and returns the entries to apply now, starting with the
    /// paused one. Returns none if the group's data was replaced in the meantime.
    pub fn resume(&mut self, applied: Applied) -> Vec<LogEntry> {
        let Some(paused) =
            (self.pauses.current.as_mut()).filter(|_| self.pauses.count == applied.number)
        else {
            return Vec::new();
        };
        paused.done = Some(applied.done);
        paused.take_entries()
    }

    /// If the verdict for the paused entry has been delivered, returns the entries to apply now, starting with that one.
    #[inline]
    pub fn take_decided(&mut self) -> Option<Vec<LogEntry>> {
        let paused = self.pauses.current.as_mut()?;
        paused.find_verdict(&[]).then_some(())?;
        self.replica.set_stalled(false);
        Some(paused.take_entries())
    }

    /// For a replay, which keeps the entries that follow a paused one. Returns whether that can be applied now.
    pub(crate) fn find_verdict_in(&mut self, committed: &[LogEntry]) -> bool {
        (self.pauses.current.as_mut()).is_some_and(|it| it.find_verdict(committed))
    }

    /// Whether the paused entry and those behind it are certain to be applied as they were logged.
    pub(crate) fn is_paused_without_scripts(&self) -> bool {
        self.pauses
            .current
            .as_ref()
            .is_some_and(|it| !it.has_scripts)
    }

    /// Queues an entry and returns true, unless the wait is over.
    #[cold]
    pub(super) fn queue_if_paused(&mut self, entry: &LogEntry) -> bool {
        self.forget_part_unless_of(entry);
        let Some(paused) = self.pauses.current.as_mut().filter(|it| it.done.is_none()) else {
            return false;
        };
        // Raft delivers the entries again after a replay or a forced recovery.
        if entry.index > paused.queued.last().unwrap_or(&paused.entry).index {
            paused.has_scripts = paused.has_scripts || has_scripts(entry);
            paused.queued.push(entry.clone());
        }
        true
    }

    /// Puts the result of the large write into effect, and returns where its entry continues.
    #[cold]
    pub(super) fn finish_large_write(
        &mut self,
        paused: Paused,
        replies: &mut impl ReplySink,
    ) -> (Option<InFlight>, Progress) {
        let (mut turn, mut progress) = (paused.turn, paused.progress);
        let (reply, events) = match paused.done.expect("it resumes only with a result") {
            Done::Written(written) => {
                let sessions = &mut self.databases.sessions;
                if let Some(run) = sessions.run() {
                    let reply = Some(&written.reply[..]).filter(|_| !written.is_incomplete);
                    once::record(
                        sessions,
                        run.first,
                        (written.command, self.semantics),
                        reply.unwrap_or_default(),
                        written.now,
                    );
                }
                self.store_changes(*written)
            }
            Done::Decoded(values) => {
                let attached = turn.as_mut().map(|turn| &mut turn.attached);
                let attached = attached.unwrap_or(&mut progress.attached);
                attached.insert(0, (progress.at, values));
                return (turn, progress);
            }
            Done::Decided(decided) => {
                progress.decided = Some(decided);
                return (turn, progress);
            }
            Done::FromSnapshot => return (turn, progress),
            Done::Prepared(id, record) => {
                self.databases.put_prepared(id, record);
                (b"+OK\r\n".to_vec(), KeyEvents::default())
            }
        };
        let pending = turn.as_ref().map(|turn| &turn.commands.list[progress.at]);
        if self.databases.is_heard() {
            self.collect_propagated();
            replies.heard(pending, events);
        }
        if let (Some(turn), Some(pending)) = (&turn, pending) {
            let args = pending.args_in(&paused.entry.data, &turn.commands.writes);
            replies.reply(pending, &args, &reply);
            progress.at += 1;
        }
        progress.writes += 1;
        (turn, progress)
    }

    /// Stores the keys that a write has changed. Returns its reply and its events.
    fn store_changes(&mut self, written: Written) -> (Vec<u8>, KeyEvents) {
        let keyspace = self.databases.keyspace_mut(written.database);
        // The write has a history of its own, which storing its results must not repeat.
        let version = keyspace.use_version(0);
        keyspace.append_history(written.history);
        keyspace.without_events(|keyspace| {
            for (key, value) in written.changed {
                match value {
                    Some((held, access, version)) => {
                        keyspace.set_held(&key, held, written.now);
                        keyspace.set_version(&key, version);
                        keyspace.set_access_of(&key, access, written.now);
                    }
                    None => drop(keyspace.remove(&key, written.now)),
                }
            }
        });
        keyspace.use_version(version);
        // The write has already described these changes in its echoes.
        keyspace.take_touched();
        keyspace.propagate_all(&written.propagation);
        let mut events = self.databases.take_key_events(None);
        events.events.extend(written.events.events);
        (written.reply, events)
    }

    /// The newest turn that is not fully applied. A turn without writes runs after it.
    #[inline]
    pub(super) fn last_turn(&mut self) -> Option<&mut InFlight> {
        let paused = self.pauses.current.as_mut().and_then(|it| it.turn.as_mut());
        self.proposals.in_flight.back_mut().or(paused)
    }
}

#[cfg(test)]
mod tests;
