//! `ringfort node remove` and `node drain`: starts a drain and waits until the node is empty. The
//! cluster stores all state, so an interrupted run can be repeated.

use std::time::{Duration, Instant};

use serde_json::json;

use super::failure::{CommandFailure, Completion};
use super::node::path;
use super::order::said;
use super::plan::{removal_path, summary};
use super::progress::{DrainProgress, DrainState};
use super::status::address;
use super::terminal::Terminal;
use super::text::{clean, duration, short};
use super::watch::{observe, Observation, Stop};
use super::{Leave, Session};
use ringfort_http::api::{ClusterView, Done, NodeState, NodeView, PlanView, Refusal};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the cluster may be unreachable, as during an election or a node restart.
const UNREACHABLE_MAX: Duration = Duration::from_secs(60);
/// A drain request is idempotent, so it is retried when its outcome is unknown.
const ATTEMPTS_MAX: u32 = 3;
/// After this many polls that show the node as up, the drain is assumed to be cancelled.
const TAKEN_BACK_AFTER: u32 = 5;
/// After this long without progress, the cluster's problems are shown.
const STILL_FOR: Duration = Duration::from_secs(30);
const PROBLEMS_SHOWN_MAX: usize = 20;

/// Drains a node. With `lets_go`, also removes it once it is empty.
pub(super) fn leave(
    session: &Session,
    terminal: &mut Terminal,
    leave: &Leave,
    lets_go: bool,
) -> Result<Completion, CommandFailure> {
    let left = match lets_go {
        true => remove(session, terminal, leave),
        false => drain(session, terminal, leave),
    };
    left.map_err(unread)
}

fn remove(
    session: &Session,
    terminal: &mut Terminal,
    leave: &Leave,
) -> Result<Completion, CommandFailure> {
    let node = match begin(session, terminal, leave) {
        // An interrupted earlier run may have completed the removal.
        Err(CommandFailure::Refused {
            kind: Refusal::NotFound,
            ..
        }) if is_id(&leave.node) => {
            let done = session.client.delete::<Done>(&path(&leave.node))?;
            terminal.print(&format!("{}\n", said(&done.value)))?;
            return Ok(Completion::Done);
        }
        begun => begun?,
    };
    if !leave.waits {
        let id = short(&node.id, 8);
        terminal.print(&format!(
            "The node is draining. Run `ringfort node remove {id}` to remove it once it is empty.\n"
        ))?;
        return Ok(Completion::Done);
    }
    Following::new(session, &node, true).follow(terminal, leave.within, &Stop::catch()?)
}

fn drain(
    session: &Session,
    terminal: &mut Terminal,
    leave: &Leave,
) -> Result<Completion, CommandFailure> {
    let node = begin(session, terminal, leave)?;
    if !leave.waits {
        terminal.print("The node is draining. Run `ringfort status` to see the progress.\n")?;
        return Ok(Completion::Done);
    }
    Following::new(session, &node, false).follow(terminal, leave.within, &Stop::catch()?)
}

/// An output error stops the command but not the drain, so the outcome is unknown.
fn unread(failure: CommandFailure) -> CommandFailure {
    match failure {
        CommandFailure::Output(error) => CommandFailure::Unknown(format!(
            "cannot write the output: {error}. The operation continues: check `ringfort status` and rerun the command"
        )),
        failure => failure,
    }
}

/// Whether it is an ID or an ID prefix, the only way to name a node that was removed.
fn is_id(node: &str) -> bool {
    node.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Prints the planned moves and starts the drain.
fn begin(
    session: &Session,
    terminal: &mut Terminal,
    leave: &Leave,
) -> Result<NodeView, CommandFailure> {
    let node = session.client.get::<NodeView>(&path(&leave.node))?.value;
    let name = format!("Node {} ({})", short(&node.id, 8), address(&node));
    if matches!(node.state, NodeState::Draining | NodeState::Drained) {
        terminal.print(&format!(
            "{name} is already draining; waiting for it to finish.\n"
        ))?;
    } else {
        let plan = session
            .client
            .get::<PlanView>(&removal_path(&node.id, leave.is_forced))?
            .value;
        if let Some(reason) = &plan.refused {
            return Err(CommandFailure::refused(clean(reason)));
        }
        terminal.print(&format!("{name} is draining: {}.\n", summary(&plan)))?;
        if let Some(warning) = &plan.warning {
            terminal.note(&format!("Afterwards, {}", clean(warning)))?;
        }
    }
    order_drain(session, &node.id, leave.is_forced)?;
    Ok(node)
}

fn order_drain(session: &Session, id: &str, is_forced: bool) -> Result<(), CommandFailure> {
    let mut attempt = 1;
    loop {
        match session.client.post::<Done>(
            &format!("{}/drain", path(id)),
            &json!({ "force": is_forced }),
        ) {
            Ok(_) => return Ok(()),
            Err(CommandFailure::Unknown(_)) if attempt < ATTEMPTS_MAX => attempt += 1,
            Err(failure) => return Err(failure),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Tracks a draining node.
struct Following<'a> {
    session: &'a Session,
    id: &'a str,
    /// Remove the node once it is empty.
    lets_go: bool,
    /// The removal was requested, but its outcome is unknown.
    was_let_go: bool,
    seen_up: u32,
    silent_since: Option<Instant>,
    shown: Vec<String>,
}

impl<'a> Following<'a> {
    fn new(session: &'a Session, node: &'a NodeView, lets_go: bool) -> Self {
        Self {
            session,
            id: &node.id,
            lets_go,
            was_let_go: false,
            seen_up: 0,
            silent_since: None,
            shown: Vec::new(),
        }
    }

    fn follow(
        mut self,
        terminal: &mut Terminal,
        within: Option<Duration>,
        stop: &Stop,
    ) -> Result<Completion, CommandFailure> {
        let client = self.session.polling_client();
        let observations = observe(POLL_INTERVAL, move || {
            client.get::<ClusterView>("/v1/cluster")
        });
        let end = within.and_then(|within| Instant::now().checked_add(within));
        let mut progress = DrainProgress::new(terminal, Instant::now());
        loop {
            let done = match observations.next_until(stop, end) {
                // A single node's view does not show which replicas the others hold.
                Observation::Something(Ok(answer)) if answer.value.seen_by.is_some() => {
                    let failure =
                        CommandFailure::Unreachable("the cluster has no reachable leader".into());
                    self.bear(terminal, &progress, failure)?
                }
                Observation::Something(Ok(answer)) => {
                    self.poll(terminal, &mut progress, &answer.value)?
                }
                Observation::Something(Err(failure)) => self.bear(terminal, &progress, failure)?,
                Observation::Stopped => {
                    progress.end();
                    terminal.note(&format!("Interrupted. {}", self.goes_on()))?;
                    return Ok(Completion::Interrupted);
                }
                Observation::Late => {
                    let within = duration(within.unwrap_or_default());
                    return Err(CommandFailure::Unknown(format!(
                        "timed out after {within}. {}",
                        self.goes_on()
                    )));
                }
            };
            if let Some(message) = done {
                progress.end();
                terminal.print(&format!("{message}\n"))?;
                return Ok(Completion::Done);
            }
        }
    }

    fn goes_on(&self) -> String {
        let id = short(self.id, 8);
        let what = if self.lets_go { "remove" } else { "drain" };
        format!(
            "The drain continues in the background: `ringfort node {what} {id}` resumes waiting{}, `ringfort node undrain {id}` cancels it.",
            if self.lets_go { " and finishes the removal" } else { "" }
        )
    }

    /// Handles one poll result. Returns the final message when done.
    fn poll(
        &mut self,
        terminal: &mut Terminal,
        progress: &mut DrainProgress,
        cluster: &ClusterView,
    ) -> Result<Option<String>, CommandFailure> {
        self.silent_since = None;
        let id = short(self.id, 8);
        let Some(node) = cluster.nodes.iter().find(|node| node.id == self.id) else {
            return match self.lets_go {
                true => Ok(Some(format!("Node {id} was removed."))),
                false => Err(CommandFailure::refused(format!(
                    "node {id} has already been removed from the cluster"
                ))),
            };
        };
        self.seen_up = if node.state == NodeState::Up {
            self.seen_up + 1
        } else {
            0
        };
        if self.seen_up >= TAKEN_BACK_AFTER {
            return Err(CommandFailure::refused(format!(
                "the drain of node {id} was cancelled by an undrain request"
            )));
        }
        let step = DrainState::of(node, &cluster.moves);
        let now = Instant::now();
        progress.show(terminal, step, now)?;
        if node.state == NodeState::Drained || (node.state == NodeState::Down && step.is_last()) {
            return match self.lets_go {
                true => self.let_go(terminal, progress),
                false => Ok(Some(format!("Node {id} is drained. Run `ringfort node undrain {id}` to return it to service."))),
            };
        }
        if progress.still_for(now) >= STILL_FOR {
            for problem in &cluster.problems {
                self.say_once(terminal, progress, &format!("! {}", clean(problem)))?;
            }
        }
        Ok(None)
    }

    fn let_go(
        &mut self,
        terminal: &mut Terminal,
        progress: &DrainProgress,
    ) -> Result<Option<String>, CommandFailure> {
        let id = short(self.id, 8);
        match self.session.client.delete::<Done>(&path(self.id)) {
            Ok(done) if done.value.message.is_empty() => {
                Ok(Some(format!("Node {id} was removed.")))
            }
            Ok(done) => Ok(Some(said(&done.value))),
            Err(CommandFailure::Refused {
                kind: Refusal::NotFound,
                ..
            }) => Ok(Some(format!("Node {id} was removed."))),
            // The node is drained, but is still needed.
            Err(CommandFailure::Refused {
                kind: Refusal::Conflict,
                reason,
            }) => {
                self.say_once(terminal, progress, &reason)?;
                Ok(None)
            }
            // The next poll shows the outcome.
            Err(CommandFailure::Unknown(_) | CommandFailure::Unreachable(_)) => {
                self.was_let_go = true;
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Tolerates a failed poll: leaders change and nodes restart.
    fn bear(
        &mut self,
        terminal: &mut Terminal,
        progress: &DrainProgress,
        failure: CommandFailure,
    ) -> Result<Option<String>, CommandFailure> {
        if !failure.may_pass() {
            return Err(failure);
        }
        let reason = failure.to_string();
        let now = Instant::now();
        let since = *self.silent_since.get_or_insert(now);
        if now.duration_since(since) >= UNREACHABLE_MAX {
            return Err(match self.was_let_go {
                true => CommandFailure::Unknown(format!("the removal was requested, but then {reason}\nCheck `ringfort status` on another node.")),
                false => CommandFailure::Unreachable(format!("{reason}\n{}", self.goes_on())),
            });
        }
        let line = reason.lines().next().unwrap_or_default();
        self.say_once(terminal, progress, &format!("Retrying: {line}"))?;
        Ok(None)
    }

    fn say_once(
        &mut self,
        terminal: &mut Terminal,
        progress: &DrainProgress,
        line: &str,
    ) -> Result<(), CommandFailure> {
        if self.shown.len() < PROBLEMS_SHOWN_MAX && !self.shown.iter().any(|shown| shown == line) {
            self.shown.push(line.to_string());
            progress.note(terminal, line)?;
        }
        Ok(())
    }
}
