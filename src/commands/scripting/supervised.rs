//! Runs a command whose scripts can be stopped after they have written, because their writes can be undone or discarded
//! (docs/design/scripts.md, "A long script needs a verdict").
//!
//! *Work* estimates the time and memory that scripts take, in Lua instructions. It depends only on the log. The two limits
//! are part of the semantics version, and the factor between them allows for small differences in the estimate.

pub mod answers;

use std::cell::RefCell;

use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::{canonical_int, Databases};

use crate::{Call, CommandResult, Registered};

/// The first semantics version in which a long script takes effect only after a verdict.
pub const VERDICTS_SINCE: u16 = 11;
/// Up to this work, a leader replies without a verdict.
const UNCONFIRMED_WORK_MAX: i64 = 2_500_000;
/// Up to this work, a script takes effect whatever the verdict. That is about 50 ms, or 40 MB.
pub(super) const CERTAIN_WORK_MAX: i64 = 2 * UNCONFIRMED_WORK_MAX;

pub(super) const VERDICT: &str = "RF.VERDICT";

/// Who runs the scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runner {
    /// The leader that has proposed their entry. It runs them until they end or are killed.
    Proposer,
    /// Any other replica. It stops when it needs a verdict.
    Replica,
    /// A transaction, on copies of their keys.
    Coordinator,
}

/// How the scripts of a command have ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    /// Their writes stand.
    Short,
    /// Their writes must wait for a verdict. With `is_certain`, they take effect whatever it says.
    Long { is_certain: bool },
    /// They have got these [`answers`]. Their writes must wait for a verdict that has them.
    Answered(Vec<u8>),
    /// Their writes must be undone. This is the text of the error; it is empty for a [`Runner::Replica`].
    Stopped(String),
}

/// The state of the command that this thread supervises.
struct Supervision {
    runner: Runner,
    /// Of the scripts that have ended.
    work: i64,
    error: Option<String>,
    /// Set once they have asked a question. A [`Runner::Replica`] gets no answers.
    answers: Option<Vec<u8>>,
    /// An answer did not fit, so they get no further ones.
    is_full: bool,
    has_asked_early: bool,
}

thread_local! {
    static CURRENT: RefCell<Option<Supervision>> = const { RefCell::new(None) };
}

/// Supervises the scripts that `command` runs. On a replica, the first one [begins an undo log](Databases::begin_undo).
pub fn supervise<T>(runner: Runner, command: impl FnOnce() -> T) -> (T, Ending) {
    CURRENT.set(Some(Supervision {
        runner,
        work: 0,
        error: None,
        answers: None,
        is_full: false,
        has_asked_early: false,
    }));
    let result = command();
    let Supervision {
        work,
        error,
        answers,
        ..
    } = CURRENT.take().expect("supervisions do not nest");
    let is_certain = work <= CERTAIN_WORK_MAX;
    let ending = match (runner, error, answers) {
        (Runner::Replica, _, answers) if !is_certain || answers.is_some() => {
            Ending::Stopped(String::new())
        }
        (_, Some(error), _) => Ending::Stopped(error),
        (_, None, Some(answers)) => Ending::Answered(answers),
        (Runner::Proposer, ..) if work > UNCONFIRMED_WORK_MAX => Ending::Long { is_certain },
        _ => Ending::Short,
    };
    (result, ending)
}

/// The text of the reply to a command that was [stopped](Ending::Stopped) with `error`.
pub fn error_for(command: &Registered, error: &str) -> String {
    // Clients recognize by its first word that they may retry.
    match command.command.is_scripting() || error.starts_with("TRYAGAIN ") {
        true => error.into(),
        false => format!("EXECABORT Transaction discarded because of: {error}"),
    }
}

/// A script's view of its supervision.
#[derive(Clone, Copy)]
pub(super) struct Supervised {
    pub runner: Runner,
    /// The work of the earlier scripts of its command.
    pub earlier_work: i64,
    /// One of those was stopped, so its writes will be undone too.
    pub is_in_vain: bool,
}

/// `None` unless this thread supervises a command.
pub(super) fn current() -> Option<Supervised> {
    CURRENT.with_borrow(|current| {
        current.as_ref().map(|it| Supervised {
            runner: it.runner,
            earlier_work: it.work,
            is_in_vain: it.error.is_some(),
        })
    })
}

/// Records the end of a supervised script. `error` is set if its writes must not stand.
pub(super) fn script_ended(work: i64, error: Option<String>) {
    CURRENT.with_borrow_mut(|current| {
        if let Some(it) = current {
            it.work = it.work.saturating_add(work);
            it.error = it.error.take().or(error);
        }
    });
}

/// What became of a long command, or of one that has asked questions, on the leader that has proposed it.
///
/// ```text
/// RF.VERDICT index position error [answers]
/// RF.VERDICT index position "" "" effects
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Of the command's entry.
    pub index: u64,
    /// The number of commands before it in that entry.
    pub position: u64,
    /// The text of its reply if it was stopped, and empty if it has finished.
    pub error: String,
    /// The [`answers`] that its scripts have got, if they have asked.
    pub answers: Option<Vec<u8>>,
    /// Or else the [`effects`](super::effects) of its script, so that neither followers nor a replay have to run that.
    pub effects: Option<Vec<u8>>,
}

impl Verdict {
    pub fn to_args(&self) -> OwnedArgs {
        let (index, position) = (self.index.to_string(), self.position.to_string());
        let mut args = OwnedArgs::new([VERDICT, &index, &position, &self.error]);
        match &self.effects {
            Some(effects) => args.extend([&[][..], effects]),
            None => args.extend(&self.answers),
        }
        args
    }

    /// `None` for any other command.
    pub fn of(args: &Args) -> Option<Self> {
        let number = |at| u64::try_from(canonical_int(args.get(at)?)?).ok();
        args.get(0).filter(|name| *name == VERDICT.as_bytes())?;
        Some(Self {
            index: number(1)?,
            position: number(2)?,
            error: String::from_utf8_lossy(args.get(3)?).into_owned(),
            answers: args.get(4).filter(|_| args.len() == 5).map(<[u8]>::to_vec),
            effects: args.get(5).map(<[u8]>::to_vec),
        })
    }
}

/// RF.VERDICT. A replica looks ahead for it, so it has done its job by the time that it is applied.
pub(super) fn verdict(_: &mut Databases, _: &Call, reply: &mut Reply) -> CommandResult {
    reply.ok();
    Ok(())
}
