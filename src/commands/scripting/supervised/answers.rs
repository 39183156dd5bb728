//! What a script learns that differs between nodes: about subscribers, the node itself, and how keys are stored and used. The leader that
//! has proposed the script answers, and logs its answers in a [verdict](super::Verdict). Other replicas wait for that.
//!
//! The answers of a command are the replies to its scripts' questions, concatenated.

use std::cell::RefCell;
use std::sync::Arc;

use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_store::Databases;

use super::{Runner, CURRENT};
use crate::report::DatabaseSize;
use crate::scripting::{with_script, ClusterPort};
use crate::{registry, run_on, Call, CommandError, CommandResult, Registered, Topic};

/// The first semantics version in which scripts get answers. Before, PUBLISH returns 0, and other questions get a substitute or an error.
pub const ANSWERS_SINCE: u16 = 12;
pub(in crate::scripting) const ANSWERED: &str = "RF.ANSWERED";

/// The size of the answers that one verdict may have.
const BYTES_MAX: usize = 16 << 20;
const TOO_MANY: &[u8] = b"-ERR a script may get 16 MB of replies about its node at most\r\n";

/// The node that runs a script. It answers as the port by which the script has come: with `None`, the plain port.
pub trait AnsweringNode: Send + Sync {
    /// What PUBLISH or SPUBLISH would return.
    fn receivers(&self, port: Option<ClusterPort>, topic: Topic, channel: &[u8]) -> u64;

    /// Refuses a command while there are older nodes. The semantics version of a call on copies does not show that.
    ///
    /// # Errors
    /// The refusal.
    fn require_upgrade(&self, _command: &Registered) -> CommandResult {
        Ok(())
    }

    /// Runs a command that uses no keys. `databases` are those that INFO shows.
    ///
    /// # Errors
    /// Those of the command.
    fn run(
        &self,
        port: Option<ClusterPort>,
        command: (&Registered, &Call),
        databases: Vec<DatabaseSize>,
        reply: &mut Reply,
    ) -> CommandResult;
}

/// Stands in on a thread that belongs to no node.
struct Nobody;

impl AnsweringNode for Nobody {
    fn receivers(&self, _: Option<ClusterPort>, _: Topic, _: &[u8]) -> u64 {
        0
    }

    fn run(
        &self,
        _: Option<ClusterPort>,
        _: (&Registered, &Call),
        _: Vec<DatabaseSize>,
        _: &mut Reply,
    ) -> CommandResult {
        Err(CommandError::new("ERR the script runs outside of a node"))
    }
}

thread_local! {
    static NODE: RefCell<Arc<dyn AnsweringNode>> = RefCell::new(Arc::new(Nobody));
    /// The answers of a verdict, and how many of their bytes have been used.
    static LOGGED: RefCell<Option<(Vec<u8>, usize)>> = const { RefCell::new(None) };
}

/// Sets whom this thread's scripts ask.
pub fn set_answering_node(node: Arc<dyn AnsweringNode>) {
    NODE.set(node);
}

/// Whom this thread's scripts ask, for a thread that runs scripts on its behalf.
pub fn answering_node() -> Arc<dyn AnsweringNode> {
    NODE.with_borrow(Arc::clone)
}

/// Runs a command whose scripts get the `answers` that its leader has got.
pub fn with_answers<T>(answers: &[u8], command: impl FnOnce() -> T) -> T {
    LOGGED.set(Some((answers.to_vec(), 0)));
    let result = command();
    LOGGED.set(None);
    result
}

/// Writes the reply to a question, which must be empty so far. Returns false if this replica has to wait for a verdict.
/// `is_early`: the scripts have not run so long that they need one anyway.
pub(in crate::scripting) fn ask(
    is_early: bool,
    reply: &mut Reply,
    question: impl FnOnce(&dyn AnsweringNode, &mut Reply) -> CommandResult,
) -> bool {
    if take_logged(reply) {
        return true;
    }
    let answer = |reply: &mut Reply| {
        if let Err(error) = NODE.with_borrow(|it| question(&**it, reply)) {
            reply.rewind(0);
            error.write(reply);
        }
    };
    CURRENT.with_borrow_mut(|current| {
        let Some(it) = (current.as_mut()).filter(|it| it.runner != Runner::Coordinator) else {
            answer(reply);
            return true;
        };
        it.has_asked_early |= is_early && it.answers.is_none();
        let answers = it.answers.get_or_insert_default();
        if it.runner == Runner::Replica {
            return false;
        }
        answer(reply);
        if it.is_full || answers.len() + reply.since(0).len() > BYTES_MAX {
            it.is_full = true;
            reply.rewind(0);
            reply.raw(TOO_MANY);
        } else {
            answers.extend_from_slice(reply.since(0));
        }
        true
    })
}

/// Whether the supervised command has needed a verdict for a question before it needed one for its length. All replicas agree on this.
pub fn has_asked_early() -> bool {
    CURRENT.with_borrow(|current| current.as_ref().is_some_and(|it| it.has_asked_early))
}

/// Writes the next logged answer. Returns false unless the command runs [`with_answers`].
fn take_logged(reply: &mut Reply) -> bool {
    LOGGED.with_borrow_mut(|logged| {
        let Some((answers, used)) = logged else {
            return false;
        };
        let next = ReplyReader::new(&answers[*used..]).value();
        *used += next.map_or(0, <[u8]>::len);
        reply.raw(next.unwrap_or(TOO_MANY));
        true
    })
}

/// The command that stands for a logged one and its answers, in a log without verdicts.
pub fn answered_args(answers: &[u8], command: &Args) -> OwnedArgs {
    let head = [ANSWERED.as_bytes(), answers];
    OwnedArgs::new(head.into_iter().chain(command.from(0)))
}

/// RF.ANSWERED answers command...
pub(in crate::scripting) fn answered(
    databases: &mut Databases,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let logged = (call.args.part(2, call.len() - 2)).ok_or(CommandError::Syntax)?;
    let command = registry().called(&logged, None);
    let command = (command.filter(|it| it.may_log_scripts)).ok_or(CommandError::Syntax)?;
    let whole = with_script(&logged, databases).filter(|_| command.is_writing_script);
    let args = whole.as_ref().map_or(logged, OwnedArgs::as_args);
    with_answers(call.arg(1), || {
        run_on(databases, command, &Call { args, ..*call }, reply)
    })
}
