//! The HELP subcommand of containers, generated from the command table in Redis' format.

use ringfort_protocol::Reply;

use super::{registry, Call, CommandError, CommandResult, Host};
use crate::framework::spec::{Arg, ArgKind, Arity, Command, Flags, Run};

/// The HELP entry that all containers share.
pub const HELP: Command = Command {
    name: "HELP",
    summary: "Describes the subcommands.",
    arity: Arity::Exact(2),
    flags: Flags::LOADING.and(Flags::STALE),
    run: Run::Admin(help),
    ..Command::BASE
};

fn help(_: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    let Some(container) = registry().find(call.arg(0)) else {
        return Err(CommandError::Syntax);
    };
    let lines = lines(container.command);
    reply.array(lines.len());
    lines.iter().for_each(|line| reply.simple(line));
    Ok(())
}

fn lines(container: &Command) -> Vec<String> {
    let mut lines = vec![format!(
        "{} <subcommand> ..., where the subcommand is one of:",
        container.name
    )];
    if !matches!(container.run, Run::Container) {
        lines.push("(no subcommand)".into());
        lines.push(format!("    {}", container.summary));
    }
    let others = container
        .subcommands
        .iter()
        .filter(|sub| sub.name != "HELP");
    for sub in others {
        let arguments: String = sub
            .args
            .iter()
            .map(|arg| format!(" {}", usage(arg)))
            .collect();
        lines.push(format!("{}{arguments}", sub.name));
        lines.push(format!("    {}", sub.summary));
    }
    lines.push("HELP".into());
    lines.push("    Prints this help.".into());
    lines
}

/// The usage syntax of an argument: `[TYPE (NORMAL|PUBSUB)]`, `<key> [<key> ...]`.
fn usage(arg: &Arg) -> String {
    let plain = match arg.kind {
        ArgKind::PureToken => String::new(),
        ArgKind::OneOf => {
            let choices: Vec<String> = arg.args.iter().map(usage).collect();
            format!("({})", choices.join("|"))
        }
        ArgKind::Block => {
            let parts: Vec<String> = arg.args.iter().map(usage).collect();
            parts.join(" ")
        }
        _ => format!("<{}>", arg.name),
    };
    let one = match arg.token {
        Some(token) if plain.is_empty() => token.to_string(),
        Some(token) => format!("{token} {plain}"),
        None => plain.clone(),
    };
    let several = match (arg.multiple, arg.multiple_token) {
        (true, true) => format!("{one} [{one} ...]"),
        (true, false) => format!("{one} [{plain} ...]"),
        _ => one,
    };
    if arg.optional {
        format!("[{several}]")
    } else {
        several
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_written_as_people_know_it() {
        const ON_OFF: &[Arg] = &[Arg::word("on", "ON"), Arg::word("off", "OFF")];
        for (arg, text) in [
            (Arg::key("key"), "<key>"),
            (Arg::string("x").optional().multiple(), "[<x> [<x> ...]]"),
            (
                Arg::one_of("mode", ON_OFF).after("TYPE").optional(),
                "[TYPE (ON|OFF)]",
            ),
            (Arg::int("n").after("SAMPLES").optional(), "[SAMPLES <n>]"),
            (Arg::int("id").after("ID").multiple(), "ID <id> [<id> ...]"),
            (
                Arg::string("p").after("PREFIX").multiple_token(),
                "PREFIX <p> [PREFIX <p> ...]",
            ),
            (Arg::word("now", "NOW").optional(), "[NOW]"),
        ] {
            let usage: String = usage(&arg);
            assert_eq!(usage, text);
        }
    }

    #[test]
    fn every_container_describes_its_subcommands() {
        for registered in &registry().commands {
            let command = registered.command;
            if command.subcommands.is_empty() {
                continue;
            }
            let lines = lines(command);
            for sub in command.subcommands {
                assert!(
                    lines.iter().any(|line| line.starts_with(sub.name)),
                    "{}",
                    sub.name
                );
            }
            assert_eq!(lines.last().unwrap(), "    Prints this help.");
        }
    }

    #[test]
    fn every_command_is_described_in_one_short_sentence() {
        fn check(command: &Command) {
            let (summary, complexity) = (command.summary, command.complexity);
            let name = command.name;
            assert!(summary.ends_with('.'), "{name}: {summary}");
            assert!(!summary.contains(". "), "{name}: {summary}");
            assert!(summary.len() <= 100, "{name}: {summary}");
            assert!(!complexity.ends_with('.'), "{name}: {complexity}");
            assert!(complexity.len() <= 100, "{name}: {complexity}");
            command.subcommands.iter().for_each(check);
        }
        let all = registry().commands.iter();
        all.for_each(|registered| check(registered.command));
    }
}
