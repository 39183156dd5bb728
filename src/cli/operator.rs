//! Dispatches the admin commands, which call a cluster's HTTP API.

mod args;
mod backup;
mod client;
mod config;
mod failure;
mod kubernetes;
mod named;
mod node;
mod order;
mod plan;
mod progress;
mod recover;
mod remove;
mod shards;
mod split;
mod status;
mod table;
mod target;
mod terminal;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
pub(super) mod text;
mod top;
mod trust;
mod verify;
mod watch;

use std::io;
use std::time::Duration;

pub(super) use args::{commands, config_commands, from_matches};
pub(super) use backup::{parse_restore_point, restore_notes, AT_HELP};
pub(super) use failure::EXIT_CODES;
pub(super) use target::read_password;
pub use target::{OperatorTarget, HTTP_VARIABLE, PASSWORD_SHOWN, PASSWORD_VARIABLE, USER_VARIABLE};

use backup::BackupOrder;
use client::{HttpAnswer, OperatorClient, Timeouts};
use failure::{CommandFailure, Completion};
use kubernetes::PodEnd;
use table::Paint;
use terminal::Terminal;
use text::clean_json;

/// An admin command and its target.
#[derive(Clone, Debug)]
pub struct OperatorCommand {
    target: OperatorTarget,
    format: Format,
    order: Order,
}

/// How results are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Text,
    /// The raw API response body.
    Json,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Order {
    Status {
        watch: Option<Duration>,
        is_check: bool,
    },
    Shards {
        shard: Option<u32>,
    },
    NodeList,
    NodeShow {
        node: String,
    },
    NodeRemove(Leave),
    NodeDrain(Leave),
    NodeUndrain {
        node: String,
    },
    PlanAdd {
        count: u16,
        weight: u16,
        zone: String,
    },
    PlanRemove {
        node: String,
        is_forced: bool,
    },
    PlanReplicas {
        count: u8,
    },
    ConfigGet {
        pattern: String,
    },
    ConfigSet {
        set: Vec<(String, String)>,
    },
    ConfigUnset {
        names: Vec<String>,
    },
    Rebalance,
    Top,
    Transfer {
        shard: u32,
        to: String,
    },
    Split {
        shard: u32,
        at: Option<u16>,
        within: Duration,
    },
    Verify {
        shard: Option<u32>,
        within: Duration,
    },
    Recover {
        lost: Vec<String>,
        has_consent: bool,
    },
    Backup(BackupOrder),
    PreStop(PodEnd),
}

/// A request to drain a node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Leave {
    node: String,
    is_forced: bool,
    /// Wait until the node is empty.
    waits: bool,
    within: Option<Duration>,
}

impl Leave {
    /// The same request, with another name for the node.
    fn of(&self, node: String) -> Self {
        Self {
            node,
            ..self.clone()
        }
    }
}

/// State shared by all commands.
struct Session {
    target: OperatorTarget,
    client: OperatorClient,
    format: Format,
}

impl Session {
    fn new(target: &OperatorTarget, format: Format) -> Self {
        Self {
            target: target.clone(),
            client: OperatorClient::new(target, Timeouts::default()),
            format,
        }
    }

    fn polling_client(&self) -> OperatorClient {
        OperatorClient::for_polling(&self.target)
    }

    /// Prints a response as raw JSON or as text. A closed pipe does not change the outcome.
    fn print<T>(
        &self,
        terminal: &mut Terminal,
        answer: &HttpAnswer<T>,
        text: impl FnOnce(Paint) -> String,
    ) -> io::Result<()> {
        let text = match self.format {
            Format::Json => format!("{}\n", clean_json(&answer.body)),
            Format::Text => text(terminal.paint),
        };
        match terminal.print(&text) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            printed => printed,
        }
    }
}

/// Runs the command and returns the exit code.
pub fn run(operation: &OperatorCommand) -> u8 {
    let (mut out, mut err) = (io::stdout(), io::stderr());
    run_on(operation, &mut Terminal::new(&mut out, &mut err))
}

fn run_on(operation: &OperatorCommand, terminal: &mut Terminal) -> u8 {
    if operation.target.is_password_shown {
        // Failing to print the warning must not affect the exit code.
        let _ = terminal.note(PASSWORD_SHOWN);
    }
    match carry_out(operation, terminal) {
        Ok(outcome) => outcome.exit_code(),
        Err(failure) => {
            if !failure.is_silent() {
                let _ = terminal.note(&format!("ringfort: {failure}"));
            }
            failure.exit_code()
        }
    }
}

fn carry_out(
    operation: &OperatorCommand,
    terminal: &mut Terminal,
) -> Result<Completion, CommandFailure> {
    let session = Session::new(&operation.target, operation.format);
    let named = |node: &str| named::node(&session, node);
    match &operation.order {
        Order::Status { watch, is_check } => status::status(&session, terminal, *watch, *is_check),
        Order::Shards { shard: None } => shards::list(&session, terminal),
        Order::Shards { shard: Some(shard) } => shards::show(&session, terminal, *shard),
        Order::NodeList => node::list(&session, terminal),
        Order::NodeShow { node } => node::show(&session, terminal, &named(node)),
        Order::NodeRemove(leave) => {
            remove::leave(&session, terminal, &leave.of(named(&leave.node)), true)
        }
        Order::NodeDrain(leave) => {
            remove::leave(&session, terminal, &leave.of(named(&leave.node)), false)
        }
        Order::NodeUndrain { node } => node::undrain(&session, terminal, &named(node)),
        Order::PlanAdd {
            count,
            weight,
            zone,
        } => plan::add(&session, terminal, *count, *weight, zone),
        Order::PlanRemove { node, is_forced } => {
            plan::remove(&session, terminal, &named(node), *is_forced)
        }
        Order::PlanReplicas { count } => plan::replicas(&session, terminal, *count),
        Order::ConfigGet { pattern } => config::get(&session, terminal, pattern),
        Order::ConfigSet { set } => config::change(&session, terminal, set, &[]),
        Order::ConfigUnset { names } => config::change(&session, terminal, &[], names),
        Order::Rebalance => order::rebalance(&session, terminal),
        Order::Top => top::top(&session, terminal),
        Order::Transfer { shard, to } => order::transfer(&session, terminal, *shard, &named(to)),
        Order::Split { shard, at, within } => {
            split::split(&session, terminal, *shard, *at, *within)
        }
        Order::Verify { shard, within } => verify::verify(&session, terminal, *shard, *within),
        Order::Backup(order) => backup::carry_out(&session, terminal, order),
        Order::PreStop(end) => kubernetes::pre_stop(&session, terminal, end),
        Order::Recover { lost, has_consent } => {
            let lost: Vec<String> = lost.iter().map(|node| named(node)).collect();
            recover::recover(&session, terminal, &lost, *has_consent)
        }
    }
}
