//! Applies a command whose scripts may run long (docs/design/scripts.md, "A long script needs a verdict").
//!
//! Every replica runs it with an undo log. If it turns out to be long, or asks what only its leader may answer, the replica takes its writes back and pauses, until a later
//! entry says whether it counts.

use bytes::Bytes;
use ringfort_cluster::replica::EntryKind;
use ringfort_cluster::{Batch, BatchBuilder, Index, LogEntry, Old, Stamp};
use ringfort_commands::scripting::supervised::answers::{
    answered_args, has_asked_early, with_answers,
};
use ringfort_commands::scripting::supervised::{error_for, supervise, Ending, Runner, Verdict};
use ringfort_commands::scripting::{self, Said};
use ringfort_commands::transactions::items::holds_scripts;
use ringfort_commands::{registry, Call, Registered};
use ringfort_protocol::{Args, Reply};
use ringfort_store::{KeyEvents, UndoLog};

use super::replies::SuspendedCall;
use super::{GroupReplica, InFlight, PendingCommand, ReplySink};
use crate::capability::Capability;
use crate::os::reached;

/// The error of a long script whose leader has logged no verdict. Clients must not retry it by themselves: it may be endless.
const INTERRUPTED: &str =
    "ERR the script was ended because the node that ran it stopped or lost its leadership; it has changed nothing";

/// The same for a script that has waited only for its answers.
const UNANSWERED: &str = "TRYAGAIN the leader changed while the script ran; it has changed nothing";

/// A verdict has no larger effects. Every replica then runs the script.
const EFFECTS_BYTES_MAX: usize = 1 << 20;

/// A command that waits for its verdict.
pub(super) struct Undecided {
    /// The number of commands before it in its entry.
    position: u64,
    /// Only on the replica that has proposed it.
    finished: Option<Finished>,
    call: SuspendedCall,
    /// The error of the verdict that its leader has yet to log; empty if it has finished.
    unproposed: Option<String>,
    /// Its error if no verdict is committed in its term.
    interrupted: &'static str,
    /// The last entry that was searched for the verdict.
    searched: Index,
    /// The error of the verdict, once that is committed.
    error: Option<String>,
    /// What its scripts have been told: from the verdict, or from its run on the replica that has proposed it.
    answers: Option<Vec<u8>>,
    /// Its effects, likewise.
    effects: Option<Vec<u8>>,
}

/// The results of a command that has run to its end, while they are hidden.
struct Finished {
    undo: Box<UndoLog>,
    /// The other replicas have applied it without waiting for a verdict.
    is_certain: bool,
    reply: Vec<u8>,
    events: KeyEvents,
    propagation: Vec<u8>,
    messages: Vec<Said>,
}

/// Where a command is, and what is known of it.
pub(super) struct ScriptCommand {
    pub position: u64,
    /// This replica leads in the term of its entry, and has proposed that.
    pub is_proposer: bool,
    /// Its reply is needed here.
    pub is_local: bool,
    /// Set when its entry resumes.
    pub decided: Option<Box<Undecided>>,
}

#[derive(Default)]
pub(super) struct Verdicts {
    /// The log has only commands that count, as in a backup.
    pub are_settled: bool,
    /// The commands of the last entry with any that were skipped, or have got answers.
    decisive: Vec<Verdict>,
    /// The entry whose first commands came with a snapshot.
    pub begun_elsewhere: Option<Index>,
}

/// Whether a logged command runs a script.
#[inline(always)]
pub(super) fn runs_scripts(command: &Registered, args: &Args) -> bool {
    command.may_log_scripts && (command.is_writing_script || holds_scripts(command.command, args))
}

/// Whether an entry may have to wait for a verdict.
pub(super) fn has_scripts(entry: &LogEntry) -> bool {
    let mut has_any = false;
    for_each_command(entry, |_, args| {
        has_any |= (registry().called(args, None)).is_some_and(|it| runs_scripts(it, args));
    });
    has_any
}

fn for_each_command(entry: &LogEntry, mut visit: impl FnMut(u16, &Args)) {
    let batch = Batch::decode(&entry.data).ok();
    let Some(batch) = batch.filter(|_| entry.kind == EntryKind::Commands) else {
        return;
    };
    let (mut cursor, mut spans) = (batch.cursor(), Vec::new());
    while let Ok(Some(database)) = cursor.next_into(&mut spans) {
        visit(database, &Args::new(&entry.data, &spans));
        spans.clear();
    }
}

fn push(batch: &mut BatchBuilder, database: u16, args: &Args) {
    let (bytes, spans) = args.parts();
    let pushed = batch.push(database, bytes, spans, &mut Vec::new());
    pushed.expect("the entry is small, or about as large as one that was logged");
}

impl Undecided {
    /// Looks for the verdict in the committed entries that follow `own`. Returns whether it is known.
    pub(super) fn search(&mut self, own: &LogEntry, later: &[LogEntry]) -> bool {
        let new = later.partition_point(|it| it.index <= self.searched.max(own.index));
        for entry in &later[new..] {
            if self.error.is_some() {
                break;
            }
            self.searched = entry.index;
            if entry.term != own.term {
                self.error = Some(self.interrupted.into());
            }
            for_each_command(entry, |_, args| {
                let is_its = |it: &Verdict| (it.index, it.position) == (own.index.0, self.position);
                if let Some(found) =
                    Verdict::of(args).filter(|it| is_its(it) && self.error.is_none())
                {
                    self.error = Some(found.error);
                    (self.answers, self.effects) = (found.answers, found.effects);
                }
            });
        }
        self.error.is_some()
    }
}

impl GroupReplica {
    /// Applies a command that [runs scripts](runs_scripts), and leaves its reply in `scratch`.
    ///
    /// # Errors
    /// It has changed nothing yet, and its entry must pause.
    pub(super) fn decide_script(
        &mut self,
        pending: &PendingCommand,
        call: &Call,
        command: ScriptCommand,
        replies: &mut impl ReplySink,
    ) -> Result<(), Box<Undecided>> {
        if let Some(decided) = command.decided {
            self.follow_verdict(pending, call, *decided, command.is_local, replies);
            return Ok(());
        }
        debug_assert!(!self.databases.is_recording_undo());
        if call.has(Old::ScriptsNeedNoVerdict) || self.verdicts.are_settled {
            let effects = self.run_recorded(pending, call);
            self.add_effects(effects);
            return Ok(());
        }
        let runner = match command.is_proposer {
            true => Runner::Proposer,
            false => Runner::Replica,
        };
        if !pending.command.is_writing_script {
            // The commands before the transaction's first script must be undone too.
            self.databases.begin_undo();
        }
        let earlier_messages = scripting::published_count();
        let run = || (self.run_recorded(pending, call), has_asked_early());
        let ((effects, has_asked), mut ending) = supervise(runner, run);
        let undo = self.databases.end_undo();
        let is_long = matches!(ending, Ending::Long { .. });
        if ending == Ending::Short || is_long && planted!(LongScriptUnconfirmed) {
            self.add_effects(effects);
            return Ok(());
        }
        let messages = scripting::take_published_after(earlier_messages);
        let fits = |it: &Vec<u8>| {
            it.len() <= EFFECTS_BYTES_MAX && Capability::EFFECTS_IN_VERDICTS.is_in(call.semantics)
        };
        let effects = effects.filter(|it| is_long && fits(it));
        self.forget_effects();
        let (mut undo, call) = (undo.unwrap_or_default(), replies.suspend_call());
        let is_certain = ending == Ending::Long { is_certain: true };
        let answers = match &mut ending {
            Ending::Answered(answers) => Some(std::mem::take(answers)),
            _ => None,
        };
        let (finished, error) = match ending {
            Ending::Stopped(error) => {
                if !planted!(StoppedScriptNotUndone) {
                    self.databases.undo(&mut undo);
                }
                (None, error)
            }
            _ => {
                let (events, propagation) = self.take_changes();
                self.databases.undo(&mut undo);
                let finished = Finished {
                    undo,
                    is_certain,
                    reply: std::mem::take(&mut self.scratch.reply),
                    events,
                    propagation,
                    messages,
                };
                (Some(finished), String::new())
            }
        };
        self.databases.discard_reports();
        reached("scripts that waited for a verdict", 1);
        Err(Box::new(Undecided {
            position: command.position,
            finished,
            call,
            unproposed: (runner == Runner::Proposer).then_some(error),
            interrupted: if has_asked { UNANSWERED } else { INTERRUPTED },
            searched: Index::ZERO,
            error: None,
            answers,
            effects,
        }))
    }

    #[cold]
    fn follow_verdict(
        &mut self,
        pending: &PendingCommand,
        call: &Call,
        decided: Undecided,
        is_local: bool,
        replies: &mut impl ReplySink,
    ) {
        let mut error = decided.error.expect("it resumes only with a verdict");
        let answers = decided.answers;
        match decided.finished {
            Some(mut run) if error.is_empty() || run.is_certain => {
                self.databases.redo(&mut run.undo);
                self.databases.discard_reports();
                self.propagation.0.append(&mut run.propagation);
                replies.heard(is_local.then_some(pending), run.events);
                scripting::keep_published(run.messages);
                self.scratch.reply = run.reply;
                error.clear();
            }
            None if error.is_empty() => match (&answers, decided.effects) {
                (Some(answers), _) => {
                    _ = with_answers(answers, || self.run_write(pending, call, usize::MAX))
                }
                (_, Some(it)) if !is_local && self.apply_effects(&it, call).is_some() => {}
                _ => _ = self.run_write(pending, call, usize::MAX),
            },
            _ => {
                reached("scripts skipped", 1);
                error = error_for(pending.command, &error);
                self.scratch.reply.clear();
                Reply::new(&mut self.scratch.reply, call.proto).error(&error);
            }
        }
        if !error.is_empty() || answers.is_some() {
            let (index, position) = (self.applied.0.next().0, decided.position);
            self.verdicts.decisive.retain(|it| it.index == index);
            self.verdicts.decisive.push(Verdict {
                index,
                position,
                answers: answers.filter(|_| error.is_empty()),
                effects: None,
                error,
            });
        }
        replies.resume_call(decided.call);
    }

    /// Takes the events and the replication stream of the command that has just run.
    fn take_changes(&mut self) -> (KeyEvents, Vec<u8>) {
        let earlier_bytes = self.propagation.0.len();
        self.collect_propagated();
        let propagation = self.propagation.0.split_off(earlier_bytes);
        (self.databases.take_key_events(None), propagation)
    }

    /// Whether an entry is paused until a later one decides it.
    #[inline]
    pub fn awaits_verdict(&self) -> bool {
        self.pauses
            .current
            .as_ref()
            .is_some_and(|it| it.awaits_verdict())
    }

    /// Whether an entry that this leader has proposed may yet need a verdict.
    pub(crate) fn may_need_verdict(&self) -> bool {
        let has_scripts = |turn: &InFlight| {
            let commands = &turn.commands;
            // A sole voter does not keep the entry.
            let runs = |it: &PendingCommand| {
                turn.entry.is_empty()
                    || runs_scripts(it.command, &it.args_in(&turn.entry, &commands.writes))
            };
            commands
                .list
                .iter()
                .any(|it| it.command.may_log_scripts && runs(it))
        };
        self.pauses
            .current
            .as_ref()
            .is_some_and(|it| it.has_scripts)
            || self.proposals.in_flight.iter().any(has_scripts)
    }

    /// The verdict that this replica has yet to log, if it still leads in the term of the paused entry.
    pub(crate) fn unproposed_verdict(&self) -> Option<impl FnOnce(u64) -> Bytes + use<>> {
        let (entry, undecided) = self.pauses.current.as_ref()?.undecided()?;
        let leads = self.replica.is_leader() && self.replica.term() == entry.term;
        let verdict = Verdict {
            index: entry.index.0,
            position: undecided.position,
            error: undecided.unproposed.clone().filter(|_| leads)?,
            answers: undecided.answers.clone(),
            effects: undecided.effects.clone(),
        };
        let semantics = self.semantics;
        Some(move |clock_ms| {
            let mut batch = BatchBuilder::new();
            push(&mut batch, 0, &verdict.to_args().as_args());
            batch.finish(Stamp { clock_ms, seed: 0 }, semantics)
        })
    }

    pub(crate) fn note_verdict_proposed(&mut self) {
        if let Some(undecided) = self
            .pauses
            .current
            .as_mut()
            .and_then(|it| it.undecided_mut())
        {
            undecided.unproposed = None;
        }
    }

    /// The entry that has just been applied, as it can be applied without later ones: skipped commands are replaced by their verdicts, and
    /// others come with their answers. `None` if it needs no change.
    #[inline]
    pub fn without_skipped(&self, entry: &LogEntry) -> Option<LogEntry> {
        let decisive = &self.verdicts.decisive;
        decisive.last().filter(|it| it.index == entry.index.0)?;
        let (old, mut new) = (Batch::decode(&entry.data).ok()?, BatchBuilder::new());
        let mut positions = 0..;
        for_each_command(entry, |database, args| {
            let position = positions.next();
            match decisive.iter().find(|it| Some(it.position) == position) {
                Some(Verdict {
                    answers: Some(answers),
                    ..
                }) => {
                    push(&mut new, database, &answered_args(answers, args).as_args());
                }
                Some(verdict) => {
                    let (error, answers) = (String::new(), None);
                    let verdict = Verdict {
                        error,
                        answers,
                        effects: None,
                        ..*verdict
                    };
                    push(&mut new, database, &verdict.to_args().as_args());
                }
                None => push(&mut new, database, args),
            }
        });
        let data = new.finish(old.stamp(), old.semantics());
        Some(LogEntry { data, ..*entry })
    }

    /// Whether all commands of an applied entry have run here. If not, their outcomes are unknown, and the change feeds get a gap.
    #[inline]
    pub(crate) fn has_run_all_of(&self, entry: &LogEntry) -> bool {
        self.verdicts.begun_elsewhere != Some(entry.index)
    }

    /// For a replica that applies entries from [`GroupReplica::without_skipped`], and so needs no verdicts.
    pub(crate) fn expect_settled_entries(&mut self) {
        self.verdicts.are_settled = true;
    }
}

#[cfg(test)]
mod tests;
